//! Client reads: under a lease, with a quorum round, or at a follower.

use paxos::{Ballot, NodeId, Now, Output, ReadId, Rejection, Replica, Slot};

use super::Cluster;
use crate::harness::coverage::Rare;
use crate::harness::harness_bug::HarnessBug;

/// A read under the leader's lease, after its first step: the leader has read its store, but has
/// not yet checked that it still holds the lease.
#[derive(Clone, Copy, Debug)]
pub struct LeasedRead {
    pub node: NodeId,
    incarnation: u64,
    ballot: Ballot,
    read: ReadId,
    begun_us: u64,
    /// The last slot whose writes the read must include.
    floor: Slot,
    /// The last slot that the leader had applied when it read its store.
    seen: Slot,
    /// Whether the leader held a lease when it read the store. Used only by the mutant
    /// `LeaseCheckedBeforeRead`.
    held: bool,
}

impl Cluster {
    /// Performs a client read: under the lease if there is one, otherwise with a quorum round.
    pub fn read(&mut self, id: NodeId) -> Option<Result<ReadId, Rejection>> {
        if let Some(leased_read) = self.leased_read(id)
            && self.finish_leased_read(leased_read)
        {
            return Some(Ok(leased_read.read));
        }
        self.read_by_quorum(id)
    }

    /// Starts a leased read by reading the store. `finish_leased_read` must confirm the read
    /// afterward.
    pub fn leased_read(&mut self, id: NodeId) -> Option<LeasedRead> {
        let process = self.process(id)?;
        let ballot = process.replica.lease_read_ballot()?;
        let leased_read = LeasedRead {
            node: id,
            incarnation: process.incarnation,
            ballot,
            read: ReadId(self.reads + 1),
            begun_us: self.time_us,
            floor: self.checker.read_floor(),
            seen: process.store.applied_below.previous(),
            held: process.replica.holds_lease(self.now(id), ballot),
        };
        self.reads += 1;
        Some(leased_read)
    }

    /// Finishes a leased read by checking that the leader still holds the lease. Returns false if
    /// it does not, in which case the read needs a quorum round.
    pub fn finish_leased_read(&mut self, leased_read: LeasedRead) -> bool {
        let LeasedRead { node: id, ballot, read, mut floor, mut seen, .. } = leased_read;
        let now = self.now(id);
        let Some(process) = self.process(id) else { return false };
        if process.incarnation != leased_read.incarnation {
            return false;
        }
        let replica = &process.replica;
        let held = match self.bug {
            Some(HarnessBug::LeaseCheckedBeforeRead) => leased_read.held,
            Some(HarnessBug::LeaseOfAnyBallot) => {
                replica.lease_read_ballot().is_some_and(|ballot| replica.holds_lease(now, ballot))
            }
            _ => replica.holds_lease(now, ballot),
        };
        if self.bug == Some(HarnessBug::LeaseCheckedBeforeRead) {
            floor = self.checker.read_floor();
            seen = process.store.applied_below.previous();
        }
        if !held {
            self.coverage.count(Rare::LeaseRejected);
            self.trace.line(|| format!("{id} has no lease for read {}", read.0));
            return false;
        }
        let in_steps = leased_read.begun_us < self.time_us;
        self.coverage.count(if in_steps { Rare::LeasedReadInSteps } else { Rare::LeasedRead });
        self.trace.line(|| format!("{id} serves read {} at slot {seen}, leased", read.0));
        self.checker.read_served(id, floor, seen, seen);
        true
    }

    /// Returns whether the client of this read is still waiting for the reply.
    pub fn is_read_pending(&self, id: NodeId, read: ReadId) -> bool {
        self.process(id).is_some_and(|process| process.reads.contains_key(&read))
    }

    /// Starts a client read at a follower, which serves it from its own store.
    pub fn read_at_follower(&mut self, id: NodeId) -> Option<Result<ReadId, Rejection>> {
        let result = self.begin_read(id, Replica::read_at_follower)?;
        if result.is_ok() {
            self.coverage.count(Rare::FollowerRead);
        }
        Some(result)
    }

    pub fn read_by_quorum(&mut self, id: NodeId) -> Option<Result<ReadId, Rejection>> {
        self.begin_read(id, Replica::read)
    }

    fn begin_read(
        &mut self,
        id: NodeId,
        begin: impl FnOnce(&mut Replica, Now, ReadId, &mut Output) -> Result<(), Rejection>,
    ) -> Option<Result<ReadId, Rejection>> {
        let now = self.now(id);
        self.reads += 1;
        let read = ReadId(self.reads);
        let floor = self.checker.read_floor();
        let process = self.node(id).process.as_mut()?;
        let mut output = Output::default();
        let result = begin(&mut process.replica, now, read, &mut output);
        if result.is_ok() {
            process.reads.insert(read, floor);
        }
        self.process_output(id, output);
        Some(result.map(|()| read))
    }
}
