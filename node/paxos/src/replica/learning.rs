//! Learns which entries are chosen, and delivers them to the event loop in slot order.

use rules::rule;

use super::Replica;
use crate::ballot::{Ballot, NodeId, Slot};
use crate::message::{Envelope, Message, Value};
use crate::output::{Deposed, Note, Output, Record};
use crate::proposer::Proposer;
use crate::settings::{Limits, Now};

impl Replica {
    /// Records a chosen value. If this node is the leader and the value proves that a leader with a
    /// higher ballot exists, this node ends its own ballot first (PITFALLS 111).
    pub(super) fn learn(&mut self, slot: Slot, value: Value) {
        let leading = self.proposer.leading();
        let is_superseded = leading.is_some_and(|leading| leading.is_superseded_by(slot, &value));
        if rule!(SupersededLeaderStops, is_superseded) {
            self.end_ballot(Deposed::Superseded);
        }
        if slot < self.learner.first_unchosen {
            return;
        }
        if self.acceptor.learn(slot, &value) {
            self.record(Record::Chosen { slot, value });
        }
    }

    /// If this node is the leader, immediately tells `peer` which slots are chosen. The peer would
    /// otherwise learn this only from the next Accept or heartbeat.
    pub fn report_chosen(&self, peer: NodeId, output: &mut Output) {
        let Some(leading) = self.proposer.leading() else { return };
        let message = Message::ChosenBelow { ballot: leading.ballot, below: leading.chosen_below };
        let known = self.election.peers.get(&peer).map_or(Slot::ZERO, |known| known.first_unchosen);
        let is_peer = peer != self.settings.id && self.configuration.contains(peer);
        if is_peer && known < leading.chosen_below {
            output.now.push(Envelope { from: self.settings.id, to: peer, message });
        }
    }

    /// Handles an announcement from the leader of `ballot` that all slots below `below` are chosen.
    pub(super) fn on_chosen_below(&mut self, ballot: Ballot, below: Slot) {
        let first_unchosen = self.learner.first_unchosen;
        let count = self.acceptor.mark_chosen_below(ballot, below, first_unchosen);
        if count > 0 {
            self.output.notes.push(Note::MarkedChosen { count });
        }
    }

    /// Delivers chosen entries to the event loop in slot order.
    ///
    /// A follower delivers only a limited number of entries per call into the replica. Otherwise,
    /// after a long snapshot transfer, the event loop would process millions of entries at once and
    /// send no heartbeats in the meantime. A leader or candidate needs all entries immediately.
    pub(super) fn deliver_chosen(&mut self) {
        let limits = match self.proposer {
            Proposer::Following => Some(self.settings.limits),
            Proposer::Preparing(_) | Proposer::Leading(_) => None,
        };
        self.deliver_within(limits);
    }

    pub(super) fn deliver_within(&mut self, limits: Option<Limits>) {
        let mut bytes = self.output.applicable.iter().map(|(_, value)| value.len_bytes()).sum();
        while self.has_more_chosen()
            && limits
                .is_none_or(|limits| limits.may_deliver_more(self.output.applicable.len(), bytes))
        {
            let slot = self.learner.first_unchosen;
            let Some(value) = self.acceptor.entry(slot).map(|entry| entry.value.clone()) else {
                return;
            };
            bytes += value.len_bytes();
            self.catch_up.progress_us = self.now.mono_us;
            self.output.lost.extend(self.learner.deliver(&value));
            if let Value::Configuration { configuration, .. } = &value {
                let made_for = configuration.slot;
                assert!(
                    made_for == slot,
                    "a configuration created for slot {made_for} was chosen in slot {slot}"
                );
                self.adopt_configuration(configuration.clone());
            }
            self.output.applicable.push((slot, value));
        }
    }

    /// True if more chosen entries are ready for delivery. See [`Replica::deliver_next_chunk`].
    pub fn has_more_chosen(&self) -> bool {
        self.learner.has_store && self.acceptor.is_chosen(self.learner.first_unchosen)
    }

    /// Delivers the next chosen entries to the event loop, up to the per-call limit. Call this once
    /// the previous ones have been applied.
    pub fn deliver_next_chunk(&mut self, now: Now, output: &mut Output) {
        self.call(now, output, |replica| {
            if replica.has_more_chosen() {
                replica.deliver_chosen();
                replica.after_step();
            }
        });
    }
}
