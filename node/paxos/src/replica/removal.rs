//! Handles the removal of a node by a configuration change.

use rules::{required, rule};

use super::Replica;
use crate::ballot::{NodeId, Slot};
use crate::message::Message;
use crate::output::Note;
use crate::quorum::Tally;

/// Tracks this node's own removal. A removed node keeps running until a quorum of the new voters
/// has the configuration change on disk.
#[derive(Clone, Debug, Default)]
pub(super) struct Removal {
    /// When this node last asked the members whether they have the configuration change that
    /// removed it.
    pub(super) announced_us: u64,
    /// The members that have confirmed that they have this node's removal on disk.
    pub(super) confirmed_by: Tally,
    /// All slots below this one are chosen, according to the members' replies.
    pub(super) chosen_below: Slot,
    /// True once the event loop has been told that this node may stop.
    pub(super) is_reported: bool,
}

impl Replica {
    /// True if the newest configuration that this node knows has removed it.
    pub fn is_removed(&self) -> bool {
        self.configuration.removed.contains(&self.settings.id)
    }

    /// If this node has been removed, asks all members how much of the log they have on disk. It
    /// also asks learners, and voters that have already replied, because any of them may have since
    /// learned of a chosen slot above the configuration change, which would confirm the removal.
    pub(super) fn announce_removal(&mut self) {
        let since_us = self.since_us(self.membership.removal.announced_us);
        if !self.is_removal_pending() || since_us < self.settings.timing.resend_us {
            return;
        }
        self.membership.removal.announced_us = self.now.mono_us;
        if self.report_removal() {
            return;
        }
        for member in self.other_members() {
            // An empty `Chosen` message carries no entries. It only prompts the member to reply
            // with `Learned`.
            let first = self.configuration.slot.next();
            self.send(member, Message::Chosen { first, values: Vec::new() });
        }
    }

    /// Handles a peer's `Learned` reply while this node waits for its own removal to be confirmed.
    /// The peer has all slots below `first_unchosen` on disk.
    pub(super) fn on_removal_known(&mut self, from: NodeId, first_unchosen: Slot) {
        if !self.is_removal_pending() {
            return;
        }
        if first_unchosen <= self.configuration.slot {
            return self.send_missing(from);
        }
        let removal = &mut self.membership.removal;
        removal.confirmed_by.add(from);
        removal.chosen_below = removal.chosen_below.max(first_unchosen);
        self.announce_new_leader(from);
        self.report_removal();
    }

    fn is_removal_pending(&self) -> bool {
        self.is_removed() && !self.membership.removal.is_reported
    }

    /// Tells the event loop that this removed node may stop, provided that a quorum of the new
    /// voters has the configuration on disk and no leadership transfer is in progress. Returns true
    /// if the event loop was told.
    fn report_removal(&mut self) -> bool {
        let number = self.configuration.number;
        let removal = &mut self.membership.removal;
        // A chosen slot above the configuration change also confirms the removal: a quorum of the
        // new voters accepted that slot, and each of them had made the change durable first. This
        // matters because those voters may since have been removed too, and may never reply.
        let is_later_slot_chosen = removal.chosen_below > self.configuration.slot.next();
        let is_known = removal.confirmed_by.has_quorum(&self.configuration)
            || rule!(LaterSlotConfirmsRemoval, is_later_slot_chosen);
        if !required!(RemovalWaitsForQuorum, is_known) || self.released.is_some() {
            return false;
        }
        removal.is_reported = true;
        self.output.tombstone = Some(number);
        self.output.notes.push(Note::Removed { number });
        true
    }

    /// Returns the last slot that a removed member may read: the slot of its removal.
    pub(super) fn removal_slot(&self, member: NodeId) -> Slot {
        self.membership.removed_in.get(&member).copied().unwrap_or(self.configuration.slot)
    }

    /// Handles a message from a removed member. The message has no effect on votes or elections
    /// (PITFALLS 24). This node replies with the log entries from which the member learns of its
    /// removal.
    pub(super) fn on_removed_member(&mut self, from: NodeId, message: &Message) {
        let first_unchosen = match message {
            Message::Heartbeat(heartbeat) => heartbeat.first_unchosen,
            Message::Prepare { from_slot, .. } => *from_slot,
            Message::Learned { first_unchosen } | Message::CatchUp { first_unchosen } => {
                *first_unchosen
            }
            _ => return,
        };
        if first_unchosen <= self.configuration.slot {
            self.election.peer_or_new(from).first_unchosen = first_unchosen.max(Slot::FIRST);
            self.send_missing(from);
        }
    }
}
