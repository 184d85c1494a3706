//! The batches of this node. The node collects the writes of its clients in an open batch, gives
//! the batch the next number, and sends it to the leader. A leader sends its batches to itself.
//!
//! The node keeps a batch until its own store has executed it. Until then, it sends the batch again
//! to each new leader, after a new connection, and after a timeout. The store executes only the
//! first copy, and only in order (`store/order.rs`). So every write gets its true answer.
//!
//! There are two exceptions, in which the node closes the client's connection without an answer:
//! the waiting time is over, or a snapshot from a peer covers the batch.

use std::collections::VecDeque;

use paxos::{Ballot, Envelope, Message, NodeId, Now};
use rules::rule;

use super::arguments::Arguments;
use super::batch::{BATCH_STEPS_MAX, Batch, BatchBuilder, STEP_BYTES};
use super::clients::{Call, OwnedCommand, RequestId};
use super::transactions::Exec;
use super::{Engine, IterationBudget};
use crate::command::{Estimate, once_number};
use crate::resp::Reply;
use crate::store::{BatchName, ProcessId};

/// Maximum number of sent batches that are not executed yet. While a node has this many, its open
/// batch grows, which raises the throughput. The number also limits the memory of the leader.
const SENT_MAX: usize = 4;
/// A write that may have reached a leader waits at least this long for its answer, even if
/// `hold_ms` is shorter. An error would be harmless, but a closed connection leaves the client in
/// doubt.
const WAITING_US_MIN: u64 = 10_000_000;
/// Each byte of the sent batches prolongs the timeout for sending again by this time. A batch
/// travels to the leader, and from there to several followers, perhaps over a link of 8 Mbit/s.
const TRAVEL_US_PER_BYTE: u64 = 4;
/// The timeout for sending again doubles at most this often. Copies would fill a very slow link.
const DOUBLINGS_MAX: u32 = 3;

#[derive(Debug)]
pub(super) struct BatchedRequest {
    pub(super) id: RequestId,
    pub(super) kind: RequestKind,
}

#[derive(Debug)]
pub(super) enum RequestKind {
    Write,
    /// A read. It is not written to the log: only this node executes it, after earlier writes.
    Read(OwnedCommand),
    /// A transaction. The batch contains it as one command.
    Exec(Box<Exec>),
}

#[derive(Debug, Default)]
struct OpenBatch {
    commands: BatchBuilder,
    requests: Vec<BatchedRequest>,
    /// Length of the longest value that the writes can create.
    longest_bytes: usize,
    /// The session and the number of each `ONCE` command.
    once: Vec<(u64, u64)>,
    /// When the first request joined the batch.
    opened_us: Option<u64>,
}

#[derive(Debug)]
struct SentBatch {
    batch: Batch,
    requests: Vec<BatchedRequest>,
    longest_bytes: usize,
    once: Vec<(u64, u64)>,
    first_sent_us: u64,
}

#[derive(Debug, Default)]
pub(super) struct OwnBatches {
    /// The name that the open batch will get.
    next: BatchName,
    open: OpenBatch,
    /// The batches that are not executed yet, oldest first.
    sent: VecDeque<SentBatch>,
    /// The leader that has got all batches in `sent`. `None` if they must be sent again.
    sent_to: Option<Ballot>,
    /// When the oldest batch in `sent` was last sent, or when the batch before it was executed.
    sent_us: u64,
    /// How often the timeout for sending again was doubled, because no batch was executed.
    doublings: u32,
    /// When this node was last in contact with a leader that reached a quorum.
    contact_us: u64,
}

impl OwnBatches {
    pub(super) fn new(first: BatchName) -> OwnBatches {
        OwnBatches { next: first, ..OwnBatches::default() }
    }

    /// Adds a command to the open batch. If `received` holds its arguments and they are long, they
    /// are not copied now.
    pub(super) fn add_command(&mut self, call: Call<'_>, received: &Arguments) {
        self.open.once.extend(once_number(call.spec, call.argv));
        match call.owned() {
            Some(command) => self.open.commands.push_parts(
                vec![command.arguments.clone()],
                command.argument_count(),
                command.payload_bytes(),
            ),
            None => self.open.commands.push_from(call.argv, received),
        }
    }

    /// Like `add_command`, for the log command of a transaction.
    pub(super) fn add_transaction(
        &mut self,
        parts: Vec<Arguments>,
        argument_count: usize,
        arguments_bytes: usize,
    ) {
        self.open.commands.push_parts(parts, argument_count, arguments_bytes);
    }

    /// Adds a request to the open batch. For a write, call [`OwnBatches::add_command`] first; for a
    /// transaction, [`OwnBatches::add_transaction`].
    pub(super) fn add_request(&mut self, now_us: u64, request: BatchedRequest, estimate: Estimate) {
        self.open.opened_us.get_or_insert(now_us);
        self.open.commands.add_steps(estimate.steps);
        self.open.longest_bytes = self.open.longest_bytes.max(estimate.longest_bytes);
        self.open.requests.push(request);
    }

    /// Returns the length of the longest value that this node's unapplied writes can create.
    pub(super) fn longest_bytes(&self) -> usize {
        let sent = self.sent.iter().map(|sent| sent.longest_bytes);
        sent.fold(self.open.longest_bytes, usize::max)
    }

    /// Whether a batch contains the `ONCE` command with this session and number.
    pub(super) fn has_once(&self, once: (u64, u64)) -> bool {
        self.open.once.contains(&once) || self.sent.iter().any(|sent| sent.once.contains(&once))
    }

    pub(super) fn sent_count(&self) -> usize {
        self.sent.len()
    }

    pub(super) fn has_open_requests(&self) -> bool {
        !self.open.requests.is_empty()
    }

    fn take_oldest_if(&mut self, is_done: impl FnOnce(BatchName) -> bool) -> Option<SentBatch> {
        is_done(self.sent.front()?.batch.name).then(|| self.sent.pop_front())?
    }

    fn sent_bytes(&self) -> u64 {
        self.sent.iter().map(|sent| sent.batch.len_bytes() as u64).sum()
    }

    /// Call this function when a connection to `peer` has opened, because earlier messages may be
    /// lost.
    pub(super) fn connected(&mut self, peer: NodeId) {
        self.sent_to.take_if(|leader| leader.node == peer);
    }

    /// Removes the requests of the sent batches. The batches stay, but without commands, because
    /// the store needs their numbers.
    fn take_sent_requests(&mut self) -> Vec<BatchedRequest> {
        let mut requests = Vec::new();
        for sent in &mut self.sent {
            requests.append(&mut sent.requests);
            rule!(
                GivenUpBatchIsEmptied,
                sent.batch = BatchBuilder::default().finish(sent.batch.name)
            );
        }
        requests
    }
}

impl Engine {
    /// Whether the open batch takes no more requests.
    pub(super) fn batch_is_full(&self) -> bool {
        let OpenBatch { commands, requests, .. } = &self.own.open;
        commands.len_bytes() >= self.batch_bytes_max()
            || commands.steps() + requests.len() >= BATCH_STEPS_MAX
    }

    /// Sends the batches that the leader lacks, and then the open batch. Returns true if the open
    /// batch was sent, so that there is room for more requests.
    pub(super) fn send_batches(&mut self, now: Now, budget: &mut IterationBudget) -> bool {
        let Some(leader) = self.serving_leader(now) else { return false };
        if self.own.sent_to.replace(leader) != Some(leader) {
            self.own.sent_us = now.mono_us;
            for index in 0..rule!(BatchesAreSentAgain, self.own.sent.len()) {
                self.counts.batches_resent += 1;
                self.send_batch(leader, self.own.sent[index].batch.clone());
            }
        }
        let own = &mut self.own;
        if !own.has_open_requests() || own.sent.len() >= SENT_MAX || budget.propose_steps == 0 {
            return false;
        }
        let bytes = own.sent_bytes() + own.open.commands.len_bytes() as u64;
        if !own.sent.is_empty() && bytes > self.behaviour.window_bytes / 2 {
            return false;
        }
        if !own.open.commands.copy_more(budget.propose_steps * STEP_BYTES) {
            budget.propose_steps = 0;
            return false;
        }
        let OpenBatch { commands, requests, longest_bytes, once, .. } =
            std::mem::take(&mut own.open);
        let batch = commands.finish(own.next);
        own.next.number += 1;
        if own.sent.is_empty() {
            own.sent_us = now.mono_us;
        }
        let first_sent_us = now.mono_us;
        own.sent.push_back(SentBatch {
            batch: batch.clone(),
            requests,
            longest_bytes,
            once,
            first_sent_us,
        });
        self.send_batch(leader, batch);
        true
    }

    fn send_batch(&mut self, leader: Ballot, batch: Batch) {
        let from = self.replica.id();
        if leader.node == from {
            return self.leading.take(batch);
        }
        let message = Message::Forward { ballot: leader, batch: batch.into_bytes() };
        self.output.now.push(Envelope { from, to: leader.node, message });
    }

    /// Call this function when the store executes a batch. Returns the requests of this node that
    /// wait for it.
    pub(super) fn take_executed(&mut self, now: Now, name: BatchName) -> Vec<BatchedRequest> {
        let own = &mut self.own;
        let Some(sent) = own.take_oldest_if(|oldest| oldest == name) else {
            return Vec::new();
        };
        (own.sent_us, own.doublings) = (now.mono_us, 0);
        let took_us = now.mono_us.saturating_sub(sent.first_sent_us);
        self.counts.committed.push((took_us, sent.requests.len() as u32));
        sent.requests
    }

    /// Called at each tick. Sends the batches again if a message may be lost, and gives up when the
    /// waiting time is over. It runs only while this node has no contact with a working leader, or
    /// is paused. So a slow leader leaves no client in doubt.
    pub(super) fn check_own_batches(&mut self, now: Now) {
        let (own, leads) = (&mut self.own, self.replica.leading().is_some());
        let travel_us = own.sent_bytes() * TRAVEL_US_PER_BYTE;
        let timeout_us = (self.behaviour.resend_ms * 1_000 + travel_us) << own.doublings;
        if !leads && !own.sent.is_empty() && now.mono_us >= own.sent_us + timeout_us {
            own.doublings = DOUBLINGS_MAX.min(own.doublings + 1);
            (own.sent_to, own.sent_us) = (None, now.mono_us);
        }
        let oldest = own.sent.iter().find(|sent| !sent.requests.is_empty());
        let since_us = oldest.map(|sent| sent.first_sent_us).or(own.open.opened_us);
        let waiting_us = WAITING_US_MIN.max(self.behaviour.hold_ms * 1_000);
        if since_us.is_some_and(|since_us| now.mono_us >= since_us.max(own.contact_us) + waiting_us)
        {
            // Without their commands, the batches do no harm if they reach a leader minutes later.
            self.counts.batches_unknown += own.sent.len() as u64;
            let sent = own.take_sent_requests();
            self.close_without_answer(sent);
            self.refuse_open_batch(self.why_overdue(now));
        }
        if self.serves(now) && self.replica.is_heard_by_leader(now) {
            self.own.contact_us = now.mono_us;
        }
    }

    /// Call this function when a snapshot has replaced the store. The replies to the batches that
    /// it covers are lost.
    pub(super) fn drop_covered_batches(&mut self) {
        let next = self.store.order.next_of(self.replica.id());
        let is_covered = |name: BatchName| {
            next.is_some_and(|next| next.process == name.process && name.number < next.number)
        };
        while let Some(sent) = self.own.take_oldest_if(is_covered) {
            self.counts.batches_unknown += 1;
            self.close_without_answer(sent.requests);
        }
    }

    /// Call this function when the store has applied the removal of this node. No later entry can
    /// execute its batches, because no leader of the new configuration takes them.
    pub(super) fn refuse_batches_after_removal(&mut self) {
        let sent = self.own.take_sent_requests();
        self.own.sent.clear();
        self.refuse_batched(sent, super::held_requests::REMOVED);
        self.refuse_open_batch(super::held_requests::REMOVED);
    }

    pub(super) fn refuse_open_batch(&mut self, why: &'static str) {
        let open = std::mem::take(&mut self.own.open);
        self.refuse_batched(open.requests, why);
    }

    /// Refuses requests that will certainly not be executed, and the requests that wait behind
    /// them.
    fn refuse_batched(&mut self, requests: Vec<BatchedRequest>, why: &'static str) {
        let reply = Reply::error(why);
        for BatchedRequest { id, .. } in requests {
            self.clients.complete(id, &reply);
            for held in self.clients.take_held(id.client_id) {
                self.refuse_held(&held, &reply);
            }
        }
    }

    fn close_without_answer(&mut self, requests: Vec<BatchedRequest>) {
        for request in requests {
            self.clients.close_with_unknown_outcome(request.id.client_id);
        }
    }

    /// Returns true if the log has batches of another process of this node that is not older than
    /// this one. Then the machine was cloned, or its disk is an older copy. The node has to stop,
    /// because its own batches would be void.
    pub fn runs_twice(&self) -> bool {
        let own: ProcessId = self.own.next.process;
        let next = self.store.order.next_of(self.replica.id());
        next.is_some_and(|next| next.process != own && next.process.start >= own.start)
    }
}
