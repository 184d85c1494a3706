//! Linearizable reads on a follower. The leader tells the follower which slot it must apply before
//! serving the read.

use std::collections::BTreeMap;

use rules::rule;

use super::{Rejection, Replica};
use crate::ballot::{NodeId, Slot};
use crate::message::Message;
use crate::output::{Output, ReadId};
use crate::read_index::Requester;
use crate::settings::Now;

#[derive(Clone, Debug, Default)]
pub(super) struct FollowerReads {
    /// Reads that are waiting for the leader's reply.
    requested: BTreeMap<ReadId, IndexRequest>,
    /// Reads for which the leader has returned a read index (the slot to apply first). Each read
    /// waits until this node knows that the slot is chosen.
    indexed: Vec<(ReadId, Slot)>,
}

#[derive(Clone, Copy, Debug)]
struct IndexRequest {
    leader: NodeId,
    first_sent_us: u64,
    sent_us: u64,
}

impl FollowerReads {
    pub(super) fn check_invariants(&self, first_unchosen: Slot) {
        for (id, slot) in &self.indexed {
            assert!(
                *slot >= first_unchosen,
                "{id:?} is still waiting for slot {slot}, which is already chosen"
            );
        }
    }
}

impl Replica {
    /// Asks the leader for the read index: the slot that this follower must apply before serving
    /// the read. The read later appears in `Output::reads` or `Output::reads_rejected`. `id` must
    /// be unique even across restarts, because the reply to an old read may arrive late.
    pub fn read_at_follower(
        &mut self,
        now: Now,
        id: ReadId,
        output: &mut Output,
    ) -> Result<(), Rejection> {
        self.call(now, output, |replica| {
            let leader =
                replica.working_leader(replica.now).filter(|leader| *leader != replica.settings.id);
            let Some(leader) = leader else {
                return Err(Rejection::NotLeading { leader: replica.leader() });
            };
            let now_us = replica.now.mono_us;
            let request = IndexRequest { leader, first_sent_us: now_us, sent_us: now_us };
            replica.follower_reads.requested.insert(id, request);
            replica.send(leader, Message::ReadIndex { read: id.0 });
            Ok(())
        })
    }

    /// Discards all pending follower reads with an id up to and including `up_to`.
    pub fn forget_reads_at_follower(&mut self, up_to: ReadId) {
        self.follower_reads.requested.retain(|id, _| *id > up_to);
        self.follower_reads.indexed.retain(|(id, _)| *id > up_to);
    }

    /// Replies to a follower's request for the read index: immediately if this leader holds a valid
    /// lease, otherwise after a quorum round.
    pub(super) fn on_read_index(&mut self, from: NodeId, read: u64) {
        let requester = Requester::Peer(from, read);
        let Some(leading) = self.proposer.leading() else {
            return self.reply_to_read(requester, None);
        };
        let (ballot, slot) = (leading.ballot, self.current_read_index(leading.own_slot));
        if self.holds_lease(self.now, ballot) {
            return self.reply_to_read(requester, Some(slot));
        }
        self.read_index.add(requester, slot);
    }

    /// Returns the slot that must be applied before a read that arrives now can be served. It is at
    /// least `own_slot`, this leader's first new entry, because that entry is above all writes that
    /// earlier leaders acknowledged (PITFALLS 32).
    pub(super) fn current_read_index(&self, own_slot: Slot) -> Slot {
        let last_chosen = self.learner.first_unchosen.previous();
        last_chosen.max(rule!(ReadWaitsForOwnEntry, own_slot))
    }

    pub(super) fn on_read_from(&mut self, from: NodeId, read: u64, slot: Option<Slot>) {
        let id = ReadId(read);
        let reads = &mut self.follower_reads;
        if reads.requested.get(&id).is_none_or(|request| request.leader != from) {
            return;
        }
        reads.requested.remove(&id);
        match slot {
            Some(slot) => reads.indexed.push((id, slot)),
            None => self.output.reads_rejected.push(id),
        }
    }

    /// Hands the event loop the follower reads whose read index is now known to be chosen, so that
    /// it can serve them.
    pub(super) fn serve_follower_reads(&mut self) {
        let first_unchosen = self.learner.first_unchosen;
        let indexed = &mut self.follower_reads.indexed;
        self.output.reads.extend(indexed.extract_if(.., |(_, slot)| *slot < first_unchosen));
    }

    /// Tells the requester (this node's event loop or a follower) that it may serve the read once
    /// `slot` is applied. `None` rejects the read, because this node is no longer the leader.
    pub(super) fn reply_to_read(&mut self, requester: Requester, slot: Option<Slot>) {
        match (requester, slot) {
            (Requester::Own(id), Some(slot)) => self.output.reads.push((id, slot)),
            (Requester::Own(id), None) => self.output.reads_rejected.push(id),
            (Requester::Peer(to, read), slot) => {
                self.send(to, Message::ReadFrom { read, slot, clock_ms: 0 });
            }
        }
    }

    /// Resends read index requests that have no reply yet. Rejects a read if the leader changes or
    /// does not reply in time.
    pub(super) fn resend_read_requests(&mut self) {
        let (now_us, resend_us) = (self.now.mono_us, self.settings.timing.resend_us);
        let leader = self.working_leader(self.now);
        let mut due = Vec::new();
        self.follower_reads.requested.retain(|id, request| {
            let waited_us = now_us.saturating_sub(request.first_sent_us);
            let is_over = leader != Some(request.leader) || waited_us >= 2 * resend_us;
            if is_over {
                self.output.reads_rejected.push(*id);
            } else if now_us.saturating_sub(request.sent_us) >= resend_us / 2 {
                request.sent_us = now_us;
                due.push((*id, request.leader));
            }
            !is_over
        });
        for (id, leader) in due {
            self.send(leader, Message::ReadIndex { read: id.0 });
        }
    }
}
