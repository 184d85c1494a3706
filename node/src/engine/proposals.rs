//! Collects requests in an open batch, and keeps proposed batches until their outcome is known.

use std::collections::BTreeMap;

use paxos::{BatchId, Now};
use rand::RngCore;

use super::arguments::Arguments;
use super::batch::{Batch, BatchBuilder, STEP_BYTES};
use super::clients::{Call, ClientRequest, HeldRequest, OwnedCommand, RequestId};
use super::transactions::Exec;
use super::{BATCH_STEPS_MAX, Engine, IterationBudget, ProposalOutcome};
use crate::command::Estimate;

/// With this many slots in flight, a small batch waits for more requests, for a higher throughput.
const SLOTS_BEFORE_WAITING: u64 = 4;

const BATCH_BYTES_MAX: usize = 1 << 20;
/// Approximate size of a journal record without its payload.
const RECORD_BYTES: usize = 128;

/// Limits how many bytes this leader proposes, while a peer catches up over a slow link (PITFALLS
/// 68) or the log takes too much memory. The batches are also smaller then, because later requests
/// would wait too long behind a large batch.
#[derive(Clone, Copy, Debug)]
struct WriteThrottle {
    /// Number of bytes that may be proposed now. The last batch may make it negative.
    bytes: i64,
    batch_bytes_max: usize,
}

#[derive(Debug)]
pub(super) struct ProposedRequest {
    pub(super) id: RequestId,
    /// Hash slot of the request's first key. A `MOVED` reply needs it.
    pub(super) hash_slot: u16,
    /// The session id and the number of a `ONCE` command, by which a retry is recognized.
    pub(super) once: Option<(u64, u64)>,
    pub(super) kind: RequestKind,
}

#[derive(Debug)]
pub(super) enum RequestKind {
    Write,
    /// A read. It is not written to the log: only this node executes it, after earlier writes.
    Read(OwnedCommand),
    /// A transaction. The payload of the batch contains it as one command.
    Exec(Box<Exec>),
}

#[derive(Debug, Default)]
pub(super) struct OpenBatch {
    commands: BatchBuilder,
    pub(super) requests: Vec<ProposedRequest>,
    /// Length of the longest value that the writes can create.
    longest_bytes: usize,
    /// Whether to propose the batch even without commands, for its time stamp.
    mark_wanted: bool,
}

#[derive(Debug)]
pub(super) struct InFlight {
    pub(super) requests: Vec<ProposedRequest>,
    longest_bytes: usize,
    pub(super) proposed_us: u64,
}

#[derive(Debug, Default)]
pub(super) struct Proposals {
    pub(super) open: OpenBatch,
    pub(super) in_flight: BTreeMap<BatchId, InFlight>,
    /// The highest `longest_bytes` in `in_flight`.
    in_flight_longest_bytes: usize,
    throttle: Option<WriteThrottle>,
    /// When this node last lost its leadership.
    pub(super) deposed_us: u64,
    pub(super) outcomes: Vec<(BatchId, ProposalOutcome)>,
}

impl Proposals {
    /// Adds a command to the open batch. If `received` holds its arguments and they are long, they
    /// are not copied now.
    pub(super) fn add_command(&mut self, call: Call<'_>, received: &Arguments) {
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

    /// Adds a request to the open batch. For a write, call [`Proposals::add_command`] first; for a
    /// transaction, [`Proposals::add_transaction`].
    pub(super) fn add_request(&mut self, request: ProposedRequest, estimate: Estimate) {
        self.open.commands.add_steps(estimate.steps);
        self.open.longest_bytes = self.open.longest_bytes.max(estimate.longest_bytes);
        self.open.requests.push(request);
    }

    pub(super) fn is_full(&self) -> bool {
        let OpenBatch { commands, requests, .. } = &self.open;
        let bytes_max = self.throttle.map_or(BATCH_BYTES_MAX, |throttle| throttle.batch_bytes_max);
        commands.len_bytes() >= bytes_max || commands.steps() + requests.len() >= BATCH_STEPS_MAX
    }

    /// Returns the length of the longest value that the unapplied writes can create.
    pub(super) fn longest_bytes(&self) -> usize {
        self.in_flight_longest_bytes.max(self.open.longest_bytes)
    }

    /// Whether this `ONCE` command is proposed but not applied. A leader applies all entries of
    /// earlier leaders before it takes requests, so it checks only its own batches.
    pub(super) fn has_once(&self, once: (u64, u64)) -> bool {
        let in_flight = self.in_flight.values().flat_map(|batch| &batch.requests);
        in_flight.chain(&self.open.requests).any(|request| request.once == Some(once))
    }

    pub(super) fn remove(&mut self, id: BatchId) -> Option<InFlight> {
        let in_flight = self.in_flight.remove(&id)?;
        let lengths = self.in_flight.values().map(|batch| batch.longest_bytes);
        self.in_flight_longest_bytes = lengths.max().unwrap_or(0);
        Some(in_flight)
    }
}

impl Engine {
    /// Returns the new outcomes of this node's configuration changes and lost batches.
    pub fn take_outcomes(&mut self) -> Vec<(BatchId, ProposalOutcome)> {
        std::mem::take(&mut self.proposals.outcomes)
    }

    /// Requests a time mark: a batch that is proposed even without commands, for its time stamp.
    pub fn want_mark(&mut self) {
        self.proposals.open.mark_wanted = true;
    }

    /// Throttles writes. `throttle` holds how many more bytes may be proposed, and the maximum size
    /// of a batch. Call this regularly while writes must be throttled; `None` ends the throttling.
    pub fn throttle_writers(&mut self, throttle: Option<(u64, usize)>) {
        let left = self.proposals.throttle.map_or(0, |throttle| throttle.bytes);
        self.proposals.throttle = throttle.map(|(more_bytes, batch_bytes_max)| {
            let more_bytes = more_bytes as i64;
            // Limit how many unused bytes add up. Otherwise a burst of writes could follow.
            let bytes = (left + more_bytes).min(more_bytes.max(batch_bytes_max as i64));
            WriteThrottle { bytes, batch_bytes_max }
        });
    }

    /// Proposes the open batch, if this node is the leader and the batch does not have to wait.
    pub(super) fn propose(&mut self, now: Now, budget: &mut IterationBudget) {
        let Some(stamp_ms) = self.log_time_ms(now) else { return };
        let OpenBatch { commands, requests, mark_wanted, .. } = &self.proposals.open;
        if requests.is_empty() && !mark_wanted || budget.propose_steps == 0 {
            return;
        }
        // A batch without requests is not throttled, because waiting reads may need its time stamp.
        let is_throttled = self.proposals.throttle.is_some_and(|throttle| throttle.bytes <= 0);
        if is_throttled && !requests.is_empty() {
            if *mark_wanted {
                self.propose_mark_alone(now, budget);
            }
            return;
        }
        let len_bytes = commands.len_bytes();
        let waits_for_more = self.replica.pending_count() >= SLOTS_BEFORE_WAITING
            && len_bytes < BATCH_BYTES_MAX / 16;
        if waits_for_more || !self.replica.has_room_for(len_bytes) {
            return;
        }
        let copied_max = budget.propose_steps * STEP_BYTES;
        if !self.proposals.open.commands.copy_more(copied_max) {
            budget.propose_steps = 0;
            return;
        }
        let OpenBatch { mut commands, requests, longest_bytes, .. } =
            std::mem::take(&mut self.proposals.open);
        budget.propose_steps = budget.propose_steps.saturating_sub(1 + commands.steps());
        commands.behind_ms = self.log_time.clock.map_or(0, |clock| clock.behind_ms);
        commands.limits = self.limits();
        let payload = commands.finish(stamp_ms, self.random.next_u64());
        if let Some(throttle) = &mut self.proposals.throttle {
            throttle.bytes -= (payload.len() + RECORD_BYTES) as i64;
        }
        let proposed = self.replica.propose(now, payload, &mut self.output);
        let id = proposed.expect("this node leads, and the replica has room for this batch");
        self.proposals.in_flight_longest_bytes =
            self.proposals.in_flight_longest_bytes.max(longest_bytes);
        let in_flight = InFlight { requests, longest_bytes, proposed_us: now.mono_us };
        self.proposals.in_flight.insert(id, in_flight);
    }

    /// Proposes a time mark while the requests of the open batch are throttled. These requests stay
    /// in the open batch.
    fn propose_mark_alone(&mut self, now: Now, budget: &mut IterationBudget) {
        let mark = OpenBatch { mark_wanted: true, ..OpenBatch::default() };
        let throttled = std::mem::replace(&mut self.proposals.open, mark);
        self.propose(now, budget);
        // The mark is still wanted if the replica could not take it now.
        let mark_wanted = self.proposals.open.mark_wanted;
        self.proposals.open = OpenBatch { mark_wanted, ..throttled };
    }

    /// Turns the requests of the open batch into waiting requests for the next leader.
    pub(super) fn hold_open_batch(&mut self, now: Now) {
        self.proposals.deposed_us = now.mono_us;
        let OpenBatch { commands, requests, .. } = std::mem::take(&mut self.proposals.open);
        let payload = commands.finish(0, 0);
        let is_own = "the batch is valid, because this node has encoded it";
        let mut batch = Batch::read(&payload).expect(is_own);
        let memory = Arguments::Payload(payload.clone());
        let mut argv = Vec::new();
        let mut held = Vec::new();
        for ProposedRequest { id, kind, .. } in requests {
            if !matches!(kind, RequestKind::Read(_)) {
                batch.next_command(&mut argv).expect(is_own);
            }
            let request = match kind {
                RequestKind::Read(command) => ClientRequest::Command(command),
                RequestKind::Exec(exec) => ClientRequest::Exec(exec),
                RequestKind::Write => ClientRequest::Command(OwnedCommand::new(&argv, &memory)),
            };
            held.push(HeldRequest { id, request });
        }
        self.hold_again(held);
    }
}
