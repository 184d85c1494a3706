//! Each connection's confirmed reads, and the queues in which connections wait to be served.

use std::collections::VecDeque;

use paxos::Slot;
use rustc_hash::FxHashMap;
use store::{Reading, Store};

use crate::data::clients::{ClientId, ClientRequest, OwnedCommand, RequestId};

#[derive(Debug)]
pub(in crate::data) struct WaitingRead {
    pub(in crate::data) id: RequestId,
    /// A command, a barrier (`users.rs`), or the blocks of a speculative chunk (`speculation.rs`).
    pub(in crate::data) request: ClientRequest,
    pub(in crate::data) path: ReadPath,
    /// When the node started confirming the read.
    pub(in crate::data) accepted_us: u64,
    /// The leader's log time when the read was confirmed.
    pub(in crate::data) clock_ms: u64,
    /// The random seed for all attempts. Otherwise a script would get a new draw whenever it took a
    /// long branch.
    pub(in crate::data) seed: u64,
    /// Set if the read found a key that has expired by `clock_ms` but not yet by the log's
    /// timestamps. The read is retried when this slot is applied. It must not wait until the log
    /// reaches the expiry time: if this slot extends the key's TTL, the leader never proposes an
    /// entry to advance the log time.
    pub(in crate::data) retry_after: Option<Slot>,
    /// Set if the read turned out to be too long for the data thread.
    pub(in crate::data) is_long: bool,
}

impl WaitingRead {
    /// Returns the read's time and random seed. The time determines which keys have expired.
    pub(in crate::data) fn reading(&self, store: &Store) -> Reading {
        Reading { clock_ms: self.clock_ms.max(store.time_ms()), seed: self.seed }
    }

    pub(in crate::data) fn command(&self) -> Option<&OwnedCommand> {
        match &self.request {
            ClientRequest::Command(command) => Some(command),
            _ => None,
        }
    }
}

/// How a read is confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::data) enum ReadPath {
    /// By the leader's quorum round.
    Round,
    /// By the leader's lease.
    Lease,
    /// By this follower's read index request to the leader.
    Follower,
    /// By a gateway's own round, after this leader has replied.
    Gateway,
}

/// What a connection's next read is waiting for. Each variant has a queue in [`ConfirmedReads`].
#[derive(Clone, Copy, Debug)]
pub(in crate::data) enum Wait {
    Turn,
    /// The client must read earlier replies. Each tick retries the read.
    Client,
    /// The read needs a newer timestamp in the log. See [`WaitingRead::retry_after`].
    TimeMark,
    /// The read is a background task (`background.rs`).
    BackgroundTask,
}

/// The queue of the connections that have not had a turn yet.
const NEW: usize = 4;
/// A new connection with more reads than this is a pipeline, and overtakes no other connection.
const FEW_READS: usize = 8;

/// Each connection in `reads` is in exactly one of the `queues`.
#[derive(Debug, Default)]
pub(in crate::data) struct ConfirmedReads {
    reads: FxHashMap<ClientId, VecDeque<WaitingRead>>,
    queues: [VecDeque<ClientId>; 5],
    was_new_served_last: bool,
}

impl ConfirmedReads {
    pub(in crate::data) fn push(&mut self, read: WaitingRead) {
        let reads = self.reads.entry(read.id.client_id).or_default();
        if reads.is_empty() {
            self.queues[NEW].push_back(read.id.client_id);
        }
        reads.push_back(read);
    }

    /// Removes and returns the next connection's reads, in round-robin order. Every other turn goes
    /// to a new connection, so that a single read does not wait for a long reply to each pipeline.
    pub(in crate::data) fn pop_next_ready(&mut self) -> Option<VecDeque<WaitingRead>> {
        let [turns, .., new] = &mut self.queues;
        while (turns.is_empty() || !self.was_new_served_last)
            && let Some(id) = new.pop_front()
        {
            if self.reads[&id].len() <= FEW_READS {
                self.was_new_served_last = true;
                return self.reads.remove(&id);
            }
            turns.push_back(id);
        }
        self.was_new_served_last = false;
        self.reads.remove(&turns.pop_front()?)
    }

    /// Puts back a connection's remaining reads.
    pub(in crate::data) fn put_back(&mut self, reads: VecDeque<WaitingRead>, wait: Wait) {
        let Some(id) = reads.front().map(|read| read.id.client_id) else { return };
        self.reads.insert(id, reads);
        self.queues[wait as usize].push_back(id);
    }

    pub(in crate::data) fn first_of(&self, id: ClientId) -> &WaitingRead {
        &self.reads[&id][0]
    }

    /// Removes the reads of a connection that has closed, or whose background task has finished.
    pub(in crate::data) fn remove(&mut self, id: ClientId) -> VecDeque<WaitingRead> {
        for ids in &mut self.queues {
            ids.retain(|other| *other != id);
        }
        self.reads.remove(&id).unwrap_or_default()
    }

    /// Requeues the connections that are waiting for this reason. Their reads may have to wait
    /// again.
    pub(in crate::data) fn retry(&mut self, wait: Wait) {
        let ids = std::mem::take(&mut self.queues[wait as usize]);
        self.queues[Wait::Turn as usize].extend(ids);
    }

    /// Returns the first read of each connection that is waiting for a newer timestamp in the log.
    pub(in crate::data) fn waiting_for_timestamp(&self) -> impl Iterator<Item = &WaitingRead> {
        self.queues[Wait::TimeMark as usize].iter().filter_map(|id| self.reads.get(id)?.front())
    }

    pub(in crate::data) fn has_ready(&self) -> bool {
        !self.queues[Wait::Turn as usize].is_empty() || !self.queues[NEW].is_empty()
    }

    pub(in crate::data) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    pub(in crate::data) fn take_all(&mut self) -> impl Iterator<Item = WaitingRead> + use<> {
        std::mem::take(self).reads.into_values().flatten()
    }

    pub(in crate::data) fn iter(&self) -> impl Iterator<Item = &WaitingRead> {
        self.reads.values().flatten()
    }

    pub(in crate::data) fn check_invariants(&self) {
        let mut queued = Vec::from_iter(self.queues.iter().flatten());
        let mut reading = Vec::from_iter(self.reads.keys());
        queued.sort_unstable();
        reading.sort_unstable();
        assert_eq!(queued, reading, "each connection with confirmed reads must be in one queue");
        for (id, reads) in &self.reads {
            assert!(!reads.is_empty(), "{id:?} is in a queue without a confirmed read");
            let is_in_order = reads.iter().is_sorted_by_key(|read| read.id.sequence);
            assert!(is_in_order, "the confirmed reads of {id:?} are out of order");
        }
    }
}
