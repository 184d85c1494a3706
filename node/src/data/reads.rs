//! Linearizable reads, served from the local store without a log entry. A read must first be
//! *confirmed*: the node ensures that its store contains all writes that were acknowledged before
//! the read arrived. A leader's lease proves this immediately. A gateway can check it while the
//! read is being served. Otherwise the consensus thread runs one *round* for all waiting reads. The
//! read is then served (`confirmed_reads.rs`).
//!
//! A confirmed read is stamped with the leader's clock. If it finds a key that has expired by that
//! clock but not yet in the log, it waits for a time mark (a log entry with a new timestamp), so
//! that all nodes agree on which keys exist.

mod confirmed;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use config::Behaviour;
use paxos::Now;
use rules::rule;
use store::resp::gateway::Tentative;

use self::confirmed::ConfirmedReads;
pub(super) use self::confirmed::{ReadPath, Wait, WaitingRead};
use super::clients::{ClientId, ClientRequest, ClientTable, Clients, RequestId};
use crate::exchange::{Leadership, Lease};

#[derive(Debug, Default)]
pub(super) struct PendingReads {
    /// Unconfirmed reads for which no round has started yet.
    waiting: Vec<WaitingRead>,
    in_rounds: BTreeMap<u64, Vec<WaitingRead>>,
    last_round: u64,
    pub(super) confirmed: ConfirmedReads,
}

impl PendingReads {
    /// Returns the number of rounds in progress, plus 1 if confirmed reads are waiting.
    pub(super) fn count(&self) -> usize {
        self.in_rounds.len() + usize::from(!self.confirmed.is_empty())
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn last_closed_round(&self) -> u64 {
        self.in_rounds.keys().next().map_or(self.last_round, |oldest| oldest - 1)
    }

    /// Removes a closed connection's reads. This can leave a confirmation round without reads.
    pub(super) fn forget(&mut self, id: ClientId) {
        for reads in self.in_rounds.values_mut().chain([&mut self.waiting]) {
            reads.retain(|read| read.id.client_id != id);
        }
        self.confirmed.remove(id);
    }

    /// Removes and returns the reads of round `last` and all earlier rounds.
    fn take_rounds(&mut self, last: u64) -> impl Iterator<Item = WaitingRead> + use<> {
        let later = self.in_rounds.split_off(&(last + 1));
        std::mem::replace(&mut self.in_rounds, later).into_values().flatten()
    }

    fn take_unconfirmed(&mut self) -> impl Iterator<Item = WaitingRead> + use<> {
        self.take_rounds(self.last_round).chain(std::mem::take(&mut self.waiting))
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = RequestId> {
        let unconfirmed = self.in_rounds.values().flatten().chain(&self.waiting);
        unconfirmed.chain(self.confirmed.iter()).map(|read| read.id)
    }

    pub(super) fn check_invariants(&self) {
        for round in self.in_rounds.keys() {
            assert!(
                *round <= self.last_round,
                "reads are waiting for round {round}, which has not started"
            );
        }
        self.confirmed.check_invariants();
    }

    pub(super) fn add(&mut self, id: RequestId, request: ClientRequest, seed: u64) {
        self.waiting.push(WaitingRead {
            id,
            request,
            path: ReadPath::Round,
            accepted_us: 0,
            clock_ms: 0,
            seed,
            retry_after: None,
            is_long: false,
        });
    }

    /// Whether all unconfirmed reads are barriers, which only wait for up-to-date user accounts.
    pub(super) fn are_only_barriers(&self) -> bool {
        self.waiting.iter().all(|read| matches!(read.request, ClientRequest::Barrier))
    }

    /// Treats the reads of the connections that allow tentative replies as confirmed, and tells their
    /// gateways what to check. That includes their reads in earlier rounds, which must stay ahead.
    pub(super) fn leave_to_gateways(
        &mut self,
        now: Now,
        Leadership { ballot, needed_count, clock, .. }: Leadership,
        clients: &mut ClientTable,
    ) {
        // A barrier or a blocking command may not lead to any reply. Both run alone on their
        // connection.
        let round_for = |read: &WaitingRead, clients: &ClientTable| {
            let client = clients.get(read.id.client_id)?;
            let is_alone = matches!(read.request, ClientRequest::Barrier)
                || client.is_exclusive(read.id.sequence);
            client.gateway_round.filter(|_| !is_alone)
        };
        if !self.waiting.iter().any(|read| round_for(read, clients).is_some()) {
            return;
        }
        let (clock_ms, mut connections) = (clock.ms(now.mono_us), Vec::new());
        let earlier =
            self.in_rounds.values_mut().filter(|_| rule!(TentativeReadOvertakesNoRead, true));
        for reads in earlier.chain([&mut self.waiting]) {
            for read in reads.extract_if(.., |read| round_for(read, clients).is_some()) {
                if connections.last().is_none_or(|(id, _)| *id != read.id.client_id) {
                    connections.extend(round_for(&read, clients).map(|it| (read.id.client_id, it)));
                }
                let (path, accepted_us) = (ReadPath::Gateway, now.mono_us);
                self.confirmed.push(WaitingRead { path, clock_ms, accepted_us, ..read });
            }
        }
        for (id, round) in connections {
            clients.mark_tentative(id, Tentative { round, ballot, needed_count });
        }
    }

    /// Confirms the waiting reads using the lease, or else starts a new round for all of them and
    /// returns its number.
    ///
    /// `now` is later than the reads' arrival. If the lease is valid at that time, no newer leader
    /// can have chosen a value before they arrived (PITFALLS 29).
    pub(super) fn confirm_waiting(&mut self, now: Now, lease: Option<Lease>) -> Option<u64> {
        if self.waiting.is_empty() {
            return None;
        }
        for read in &mut self.waiting {
            read.accepted_us = now.mono_us;
        }
        let is_valid = |lease: &Lease| {
            rule!(LeaseIsCheckedAfterArrival, now.mono_us < lease.until_us, instead_of = true)
        };
        if let Some(lease) = lease.filter(is_valid) {
            let reads = self.take_unconfirmed();
            self.confirm(reads, lease.clock.ms(now.mono_us), ReadPath::Lease);
            return None;
        }
        self.last_round += 1;
        self.in_rounds.insert(self.last_round, std::mem::take(&mut self.waiting));
        Some(self.last_round)
    }

    /// Confirms the reads of a round and of all earlier rounds. This keeps each connection's reads
    /// in order even if the leader's replies are reordered.
    pub(super) fn confirm_round(&mut self, round: u64, clock_ms: u64, leads: bool) {
        let reads = self.take_rounds(round);
        self.confirm(reads, clock_ms, if leads { ReadPath::Round } else { ReadPath::Follower });
    }

    pub(super) fn waits_for_round(&self, round: u64) -> bool {
        self.in_rounds.contains_key(&round)
    }

    fn confirm(&mut self, reads: impl Iterator<Item = WaitingRead>, clock_ms: u64, path: ReadPath) {
        reads.for_each(|read| self.confirmed.push(WaitingRead { path, clock_ms, ..read }));
    }

    /// Returns all reads to their connections' wait queues, to be routed again or rejected.
    pub(super) fn restart_all(&mut self, clients: &mut Clients) {
        restart(clients, self.take_unconfirmed().chain(self.confirmed.take_all()));
    }

    pub(super) fn restart_unconfirmed(&mut self, clients: &mut Clients) {
        restart(clients, self.take_unconfirmed());
    }

    /// Whether a read has waited too long for the leader.
    pub(super) fn has_overdue(
        &self,
        clients: &ClientTable,
        behaviour: &Behaviour,
        now: Now,
    ) -> bool {
        let (hold_us, resend_us) = (behaviour.hold_ms * 1_000, behaviour.resend_ms * 1_000);
        // A read may have used up `hold_us` while waiting behind other requests or a long write.
        // Still give the leader at least `resend_us` to reply.
        let is_overdue = |read: &WaitingRead| {
            now.mono_us >= read.accepted_us + resend_us
                && clients.get(read.id.client_id).is_none_or(|client| {
                    now.mono_us >= client.pending_request(read.id.sequence).arrived_us + hold_us
                })
        };
        let oldest_round = self.in_rounds.values().filter(|it| !it.is_empty()).take(1).flatten();
        oldest_round.chain(self.confirmed.waiting_for_timestamp()).any(is_overdue)
    }
}

/// Requeues reads for a retry, which is safe because they change no data.
fn restart(clients: &mut Clients, reads: impl Iterator<Item = WaitingRead>) {
    let mut reads = Vec::from_iter(reads);
    // Sort newest first, so that each request is inserted at the front of its queue, which is
    // cheap.
    reads.sort_by_key(|read| (read.id.client_id, Reverse(read.id.sequence)));
    for WaitingRead { id, request, .. } in reads {
        clients.restart(id, request);
    }
}
