//! Phase 2: the leader proposes values for many slots concurrently and counts the votes.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use rules::{required, rule};

use crate::ballot::{Ballot, NodeId, Slot};
use crate::configuration::Configuration;
use crate::message::{BatchId, Value};
use crate::quorum::Tally;
use crate::settings::{Limits, transmit_us};

/// Invariants:
/// - Every slot below `chosen_below` is chosen.
/// - `in_flight` has no gap between `chosen_below` and `next_slot`.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Leading {
    pub(crate) ballot: Ballot,
    /// The configuration whose voters can vote on this ballot. It stays the same for the life of
    /// the ballot.
    pub(crate) configuration: Configuration,
    /// A new configuration that the leader will propose once no slot is in flight. The leader
    /// proposes nothing else until that configuration is chosen.
    pub(crate) next_configuration: Option<(BatchId, Configuration)>,
    pub(crate) next_slot: Slot,
    /// Every slot below this one is chosen. Accepts and heartbeats report it to the followers.
    pub(crate) chosen_below: Slot,
    /// The slot of this leader's first new entry, a no-op. All entries from earlier leaders are in
    /// lower slots, so reads wait until this slot is chosen.
    pub(crate) own_slot: Slot,
    pub(crate) in_flight: BTreeMap<Slot, Proposal>,
    pub(crate) in_flight_bytes: usize,
    /// When this leader last made progress: a slot was chosen, or one was proposed while no other
    /// was in flight.
    pub(crate) progress_us: u64,
    /// The leadership transfer in progress, if any. During a transfer, the leader proposes nothing
    /// new and does not use its lease.
    pub(crate) transfer: Option<Transfer>,
    /// The most recent slots that were chosen under this ballot but have not been accepted by every
    /// member yet.
    pub(crate) chosen: BTreeMap<Slot, ChosenSlot>,
}

/// A proposed slot that is not chosen yet.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Proposal {
    value: Value,
    tally: Tally,
    /// True if a quorum has accepted the value. It is chosen once all lower slots are chosen too.
    has_quorum: bool,
    first_sent_us: u64,
    sent_us: u64,
}

/// A slot that was chosen under this ballot, but that some member has not accepted yet.
#[derive(Clone, Debug, Hash)]
pub(crate) struct ChosenSlot {
    tally: Tally,
    sent_us: u64,
    transmit_us: u64,
}

/// A leadership transfer that is waiting for all slots in flight to be chosen.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Transfer {
    pub(crate) to: NodeId,
    pub(crate) deadline_us: u64,
}

impl Leading {
    /// Maximum number of slots in `chosen`.
    const CHOSEN_MAX: usize = 4096;

    pub(crate) fn in_flight_count(&self) -> u64 {
        self.next_slot.0 - self.chosen_below.0
    }

    pub(crate) fn check_invariants(&self, first_unchosen: Slot) {
        let Leading { chosen_below, next_slot, .. } = *self;
        assert!(
            chosen_below <= first_unchosen,
            "the leader reports slot {first_unchosen} as chosen, but has not delivered it"
        );
        assert!(first_unchosen <= next_slot, "the leader's next free slot {next_slot} is chosen");
        let mut expected = chosen_below;
        let mut bytes = 0;
        for (slot, proposal) in &self.in_flight {
            assert_eq!(*slot, expected, "the slots in flight have a gap");
            assert!(
                *slot > chosen_below || !proposal.has_quorum,
                "the lowest slot in flight, {slot}, has a quorum but is not chosen"
            );
            assert!(
                slot.next() == next_slot || !matches!(proposal.value, Value::Configuration { .. }),
                "the leader has proposed a slot above the configuration in slot {slot}"
            );
            expected = slot.next();
            bytes += proposal.value.len_bytes();
        }
        assert_eq!(expected, next_slot, "the slots in flight do not end at the next free slot");
        assert_eq!(bytes, self.in_flight_bytes, "the in-flight byte count is wrong");
        if let Some((slot, _)) = self.chosen.last_key_value() {
            assert!(*slot < chosen_below, "slot {slot} is listed as chosen too early");
        }
        assert!(
            self.transfer.is_none() || !self.change_is_in_progress(),
            "a leadership transfer and a configuration change are in progress at the same time"
        );
    }

    // ---- proposals ----------------------------------------------------------------------------

    /// True if the leader may propose a value of `bytes` bytes now. Any size is allowed if no slot
    /// is in flight, because a value larger than `limits.window_bytes` could otherwise never be
    /// proposed.
    pub(crate) fn has_room_for(&self, bytes: usize, limits: Limits) -> bool {
        if self.transfer.is_some() {
            return false;
        }
        if rule!(NothingProposedAboveConfiguration, self.change_is_in_progress()) {
            return false;
        }
        let slots = self.in_flight_count();
        let fits = self.in_flight_bytes + bytes <= limits.window_bytes;
        slots < limits.window_slots && (slots == 0 || required!(BytesInFlightAreLimited, fits))
    }

    /// Adds the next slot to the slots in flight.
    pub(crate) fn propose(&mut self, slot: Slot, value: Value, now_us: u64) {
        self.next_slot = slot.next();
        if self.in_flight.is_empty() {
            self.progress_us = now_us;
        }
        self.in_flight_bytes += value.len_bytes();
        let proposal = Proposal {
            value,
            tally: Tally::default(),
            has_quorum: false,
            first_sent_us: now_us,
            sent_us: now_us,
        };
        self.in_flight.insert(slot, proposal);
    }

    /// Counts the vote from `from`. Returns true if it completes the slot's quorum.
    pub(crate) fn on_accepted(&mut self, from: NodeId, slot: Slot) -> bool {
        if let Some(chosen) = self.chosen.get_mut(&slot) {
            chosen.tally.add(from);
            if self.configuration.members.keys().all(|member| chosen.tally.contains(*member)) {
                self.chosen.remove(&slot);
            }
            return false;
        }
        let Some(proposal) = self.in_flight.get_mut(&slot) else { return false };
        proposal.tally.add(from);
        let completes_quorum =
            !proposal.has_quorum && proposal.tally.has_quorum(&self.configuration);
        proposal.has_quorum |= completes_quorum;
        completes_quorum
    }

    /// Removes the lowest slot in flight if it is chosen. Returns the slot and the time since it
    /// was proposed, in microseconds.
    pub(crate) fn take_next_chosen(&mut self, now_us: u64) -> Option<(Slot, u64)> {
        let slot = self.chosen_below;
        let is_chosen = rule!(
            SlotsAreChosenInOrder,
            self.in_flight.get(&slot)?.has_quorum,
            instead_of = self.in_flight.values().any(|proposal| proposal.has_quorum)
        );
        if !is_chosen {
            return None;
        }
        let proposal = self.in_flight.remove(&slot)?;
        self.chosen_below = slot.next();
        self.in_flight_bytes -= proposal.value.len_bytes();
        self.progress_us = now_us;
        let travel_us = transmit_us(proposal.value.len_bytes());
        let chosen =
            ChosenSlot { tally: proposal.tally, sent_us: proposal.sent_us, transmit_us: travel_us };
        self.chosen.insert(slot, chosen);
        if self.chosen.len() > Self::CHOSEN_MAX {
            self.chosen.pop_first();
        }
        Some((slot, now_us.saturating_sub(proposal.first_sent_us)))
    }

    pub(crate) fn not_accepted_by(&self, peer: NodeId) -> Vec<(Slot, Value)> {
        let open = self.in_flight.iter().filter(|(_, proposal)| !proposal.tally.contains(peer));
        open.map(|(slot, proposal)| (*slot, proposal.value.clone())).collect()
    }

    /// Returns the Accepts that must be resent, as (recipient, slot, value).
    pub(crate) fn take_unacknowledged(
        &mut self,
        peers: &[NodeId],
        now_us: u64,
        resend_us: u64,
    ) -> Vec<(NodeId, Slot, Value)> {
        let mut unacknowledged = Vec::new();
        let mut bytes = 0;
        for (&slot, proposal) in &mut self.in_flight {
            // Values are sent one after another, so the reply for this slot may take as long as
            // transmitting all values up to and including this one. Resending the value any earlier
            // would only delay the other values.
            bytes += proposal.value.len_bytes();
            if now_us.saturating_sub(proposal.sent_us) < resend_us + transmit_us(bytes) {
                continue;
            }
            proposal.sent_us = now_us;
            let silent = peers.iter().filter(|peer| !proposal.tally.contains(**peer));
            unacknowledged.extend(silent.map(|peer| (*peer, slot, proposal.value.clone())));
        }
        unacknowledged
    }

    pub(super) fn has_votes_of_others(&self, own: NodeId) -> bool {
        let mut others = self.configuration.members.keys().filter(|node| **node != own);
        others.any(|node| self.in_flight.values().any(|proposal| proposal.tally.contains(*node)))
    }

    /// True if slots are in flight but none has been chosen for too long. The timeout is
    /// `stalled_us` plus the time to transmit the lowest slot's value three times, because the
    /// Accept may be queued behind two older messages that carry the same value.
    pub(crate) fn is_stalled(&self, now_us: u64, stalled_us: u64) -> bool {
        let Some((_, next)) = self.in_flight.first_key_value() else { return false };
        let timeout_us = stalled_us + transmit_us(3 * next.value.len_bytes());
        now_us.saturating_sub(self.progress_us) >= timeout_us
    }

    pub(crate) fn extend_deadlines(&mut self, pause_us: u64, now_us: u64) {
        self.progress_us = (self.progress_us + pause_us).min(now_us);
        if let Some(transfer) = &mut self.transfer {
            transfer.deadline_us += pause_us;
        }
    }

    /// Given that `value` is chosen in `slot`, returns true if a leader with a higher ballot must
    /// have proposed it. That is the case if this node proposed nothing in the slot, or proposed a
    /// different value that has no quorum. (A new leader re-proposes every value that may have been
    /// chosen under a lower ballot.)
    pub(crate) fn is_superseded_by(&self, slot: Slot, value: &Value) -> bool {
        let other = |proposal: &Proposal| !proposal.has_quorum && proposal.value != *value;
        slot >= self.next_slot || self.in_flight.get(&slot).is_some_and(other)
    }

    // ---- configuration changes ----------------------------------------------------------------

    /// True if a new configuration is waiting to be proposed or is in flight.
    pub(crate) fn change_is_in_progress(&self) -> bool {
        let newest = self.in_flight.last_key_value().map(|(_, proposal)| &proposal.value);
        self.next_configuration.is_some() || matches!(newest, Some(Value::Configuration { .. }))
    }

    /// Returns the pending configuration once all lower slots are chosen. The caller must propose
    /// it in the next slot.
    pub(crate) fn take_change(&mut self, first_unchosen: Slot) -> Option<(BatchId, Configuration)> {
        let is_next = self.in_flight.is_empty()
            && self.next_slot == first_unchosen
            && first_unchosen > self.own_slot;
        if rule!(ConfigurationWaitsForLowerSlots, !is_next) {
            return None;
        }
        let (id, mut configuration) = self.next_configuration.take()?;
        configuration.slot = self.next_slot;
        Some((id, configuration))
    }

    // ---- leadership transfer ------------------------------------------------------------------

    /// True if no slot is in flight, and `peer` has all chosen entries. `first_unchosen` is the
    /// first slot that the peer does not know to be chosen.
    pub(crate) fn is_caught_up(&self, peer: NodeId, first_unchosen: Slot) -> bool {
        let mut later = self.chosen.range(first_unchosen..).map(|(_, chosen)| chosen);
        self.in_flight.is_empty()
            && self.chosen_below.0 <= first_unchosen.0 + Self::CHOSEN_MAX as u64
            && later.all(|chosen| chosen.tally.contains(peer))
    }

    /// True if the leader must send `peer` the value that was chosen in `slot`. False if the peer
    /// has accepted that value under this ballot, or if the Accept may still be in transit. The
    /// latter avoids sending the value twice to a slow follower.
    pub(crate) fn must_send_chosen(
        &self,
        peer: NodeId,
        slot: Slot,
        now_us: u64,
        resend_us: u64,
    ) -> bool {
        self.chosen.get(&slot).is_none_or(|chosen| {
            let is_overdue =
                now_us.saturating_sub(chosen.sent_us) >= resend_us + chosen.transmit_us;
            !chosen.tally.contains(peer) && is_overdue
        })
    }

    /// For the model checker: hashes which members have accepted each slot's value.
    pub(crate) fn hash_deliveries<H: Hasher>(&self, hasher: &mut H) {
        self.chosen.iter().for_each(|(slot, chosen)| (slot, &chosen.tally).hash(hasher));
        self.in_flight.iter().for_each(|(slot, proposal)| (slot, &proposal.tally).hash(hasher));
    }

    pub(super) fn hash_state<H: Hasher>(&self, hasher: &mut H) {
        let Leading { ballot, next_configuration, next_slot, chosen_below, own_slot, .. } = self;
        (ballot, next_configuration, next_slot, chosen_below, own_slot).hash(hasher);
        self.configuration.number.hash(hasher);
        self.transfer.map(|transfer| transfer.to).hash(hasher);
        for (slot, proposal) in &self.in_flight {
            // Once a slot has a quorum, further votes have no effect.
            let open = (!proposal.has_quorum).then_some(&proposal.tally);
            (slot, &proposal.value, open).hash(hasher);
        }
    }
}
