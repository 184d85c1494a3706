//! Catch-up: sends chosen entries to peers that are missing them, and requests the entries that
//! this node is missing.

use std::ops::Range;

use rules::rule;

use super::Replica;
use crate::ballot::{NodeId, Slot};
use crate::election::Sent;
use crate::message::{Message, Value};
use crate::output::{JournalRead, Output};

#[derive(Clone, Debug)]
pub(super) struct CatchUp {
    /// When this node last learned that another slot is chosen.
    pub(super) progress_us: u64,
    pub(super) requested_us: u64,
    /// The recipient and send time of the last request for a newer configuration.
    pub(super) requested_configuration: Option<(NodeId, u64)>,
}

impl Replica {
    /// Records that `peer` knows all slots below `first_unchosen` to be chosen. A delayed message
    /// with a lower slot is ignored.
    pub(super) fn record_peer_progress(&mut self, peer: NodeId, first_unchosen: Slot) {
        if peer != self.settings.id {
            let peer = self.election.peer_or_new(peer);
            peer.first_unchosen = peer.first_unchosen.max(first_unchosen);
        }
    }

    /// If this node is the leader, sends `peer` the next chosen entries that it is missing.
    pub(super) fn bring_up_to_date(&mut self, peer: NodeId) {
        let Some(leading) = self.proposer.leading() else { return };
        let Some(known) = self.election.peers.get(&peer) else { return };
        let slot = known.first_unchosen;
        if !rule!(LaggingMembersGetEntries, slot < self.learner.first_unchosen) {
            return;
        }
        // If the peer is the target of a leadership transfer, send its missing entries without the
        // usual resend delay.
        let is_successor = leading.transfer.is_some_and(|transfer| transfer.to == peer);
        let resend_us = if is_successor { 0 } else { self.settings.timing.resend_us };
        if leading.must_send_chosen(peer, slot, self.now.mono_us, resend_us) {
            self.send_missing(peer);
        }
    }

    /// Sends the peer one `Chosen` message with entries that it is missing. The next message is
    /// sent when the peer replies. If the entries have been trimmed, asks the event loop to send a
    /// snapshot instead.
    pub(super) fn send_missing(&mut self, peer: NodeId) {
        let (now_us, resend_us) = (self.now.mono_us, self.settings.timing.resend_us);
        let after_removal = self.removal_slot(peer).next();
        let Some(known) = self.election.peers.get_mut(&peer) else { return };
        let first = known.first_unchosen.max(Slot::FIRST);
        // A removed member receives only the entries that it needs to learn of its removal.
        let is_removed = self.configuration.removed.contains(&peer);
        let known_until = self.learner.first_unchosen;
        let until = if is_removed { known_until.min(after_removal) } else { known_until };
        if first >= until {
            return;
        }
        if first < self.evicted.slots().start {
            let requested_us = known.snapshot_us;
            if requested_us
                .is_none_or(|requested_us| now_us.saturating_sub(requested_us) >= resend_us)
            {
                known.snapshot_us = Some(now_us);
                self.output.snapshot_for.push(peer);
            }
            return;
        }
        let is_receiving =
            |sent: Sent<Slot>| first < sent.content && sent.is_in_transit(now_us, resend_us);
        if known.sent_chosen.is_some_and(is_receiving) {
            return;
        }
        if first < self.acceptor.first_kept {
            let read = self.journal_read(peer, first..until.min(self.acceptor.first_kept));
            return self.output.journal_reads.push(read);
        }
        let entries = first.until(until).map_while(|slot| self.acceptor.entry(slot));
        let (values, _) = self.first_chunk(entries.map(|entry| entry.value.clone()));
        self.send_chosen(peer, first, values);
    }

    pub(super) fn journal_read(&self, node: NodeId, slots: Range<Slot>) -> JournalRead {
        JournalRead { node, slots, enough_bytes: self.settings.limits.chunk_bytes }
    }

    /// Returns the prefix of `values` that fills one `Chosen` message, and the total size of that
    /// prefix.
    fn first_chunk(&self, values: impl IntoIterator<Item = Value>) -> (Vec<Value>, usize) {
        let mut chunk = Vec::new();
        let mut bytes = 0;
        for value in values {
            bytes += Value::CHOSEN_OVERHEAD_BYTES + value.len_bytes();
            chunk.push(value);
            if bytes >= self.settings.limits.chunk_bytes {
                break;
            }
        }
        (chunk, bytes)
    }

    /// Sends as many of the chosen `values` as fit in one message. The first value belongs to slot
    /// `first`.
    pub(super) fn send_chosen(&mut self, peer: NodeId, first: Slot, values: Vec<Value>) {
        let (values, bytes) = self.first_chunk(values);
        let Some(known) = self.election.peers.get_mut(&peer) else { return };
        let end = Slot(first.0 + values.len() as u64);
        known.sent_chosen = Sent::new(end, bytes, self.now.mono_us);
        // It is safe to send entries that are not durable locally yet, because a quorum has them on
        // disk.
        self.send(peer, Message::Chosen { first, values });
    }

    /// If this node has not learned any new entries for a while, requests more from the peer with
    /// the longest chosen log.
    pub(super) fn request_missing(&mut self) {
        let last_us = self.catch_up.progress_us.max(self.catch_up.requested_us);
        let is_stuck = self.since_us(last_us) >= 2 * self.settings.timing.resend_us;
        if self.leading().is_some() || !is_stuck {
            return;
        }
        let connected = self.election.connected(self.now.mono_us);
        let longest = connected.map(|(node, peer)| (peer.first_unchosen, node)).max();
        if let Some((_, peer)) = longest.filter(|(known, _)| *known > self.learner.first_unchosen) {
            self.catch_up.requested_us = self.now.mono_us;
            self.request_entries(peer);
        }
    }

    pub(super) fn request_configuration(&mut self, peer: NodeId) {
        let retry_interval_us = self.settings.timing.resend_us / 4;
        let last = self.catch_up.requested_configuration;
        if last.is_none_or(|(requested_peer, at_us)| {
            requested_peer != peer || self.since_us(at_us) >= retry_interval_us
        }) {
            self.catch_up.requested_configuration = Some((peer, self.now.mono_us));
            self.request_entries(peer);
        }
    }

    pub(super) fn request_entries(&mut self, peer: NodeId) {
        self.send(peer, Message::CatchUp { first_unchosen: self.learner.first_unchosen });
    }

    /// Requests missing entries from `peer`, which an operator specified. This helps a node that
    /// was offline while all the members it knows were replaced.
    pub fn catch_up_from(&mut self, peer: NodeId, output: &mut Output) {
        if peer != self.settings.id {
            self.call(self.now, output, |replica| replica.request_entries(peer));
        }
    }
}
