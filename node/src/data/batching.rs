//! Collects client writes in the open batch and hands it to the consensus thread. The requests of a
//! *sent* batch wait here until the batch comes back in a chosen slot.

mod long_writes;

use std::collections::VecDeque;

use config::Behaviour;
use paxos::Now;
use store::resp::Command;

use self::long_writes::LongWrite;
use super::clients::{ClientId, Exec, OwnedCommand, RequestId, Resume};
use crate::exchange::{PatchReply, ToConsensus, UsersReply};
use crate::log::batch::{BatchBuilder, Mode, SMALL_BATCHES_PER_BATCH};

/// A batch is full once applying it takes this many [steps](store::STEP_BYTES) (units of work),
/// about one millisecond. This bounds how long one client's pipeline can delay the others.
pub(super) const STEPS_MAX: usize = 2 * 1024;
/// A batch with this many commands is sent without waiting for more. With larger batches, the nodes
/// would work one after another instead of in parallel.
const GATHERED_COMMANDS_MAX: usize = 64;
/// A batch waits for more requests only if batches can complete within this time. With network disks
/// or distant nodes, waiting would add a second round to each write and save little CPU time.
const GATHER_US_MAX: u64 = 1_000;
/// Maximum memory that a new batch preallocates for its commands.
const RESERVED_BYTES_MAX: usize = 128 << 10;
/// A write with more bytes than this is *large*.
pub(super) const LARGE_BYTES: usize = 64 << 10;
/// Lower bound of [`Batches::large_bytes_max`].
const LARGE_BYTES_MIN: usize = 256 << 10;

#[derive(Debug)]
pub(super) struct BatchedRequest {
    pub(super) id: RequestId,
    pub(super) kind: RequestKind,
}

#[derive(Debug)]
pub(super) enum RequestKind {
    Write,
    /// A chunk whose first command cannot grow the data set, but whose later commands may. If the
    /// leader rejects the chunk, the first command is retried alone.
    MixedChunk(OwnedCommand),
    /// A chunk that has no separate first command, and consists only of blocks (commands or
    /// complete transactions).
    Blocks,
    /// A read. It is not written to the log: only this node executes it, after the preceding
    /// writes.
    Read(OwnedCommand),
    /// A transaction, encoded in the batch as one command.
    Exec(Box<Exec>),
    Update(Update),
    /// An operator's request concerning the users (`users.rs`).
    Users(UsersReply),
    /// A part of an operator's undo (`patches.rs`).
    Patch(PatchReply),
}

/// A change to this node's subscriber counts (`pubsub.rs`).
#[derive(Debug)]
pub(super) struct Update {
    pub(super) epoch: u64,
    pub(super) cause: UpdateCause,
}

#[derive(Debug)]
pub(super) enum UpdateCause {
    /// The node initiated the update itself.
    Node,
    Command(OwnedCommand),
    Resume(Box<Resume>),
}

/// Local bookkeeping for one of this node's batches.
#[derive(Debug, Default)]
struct Contents {
    requests: Vec<BatchedRequest>,
    /// How many commands the batch's chunks contain in addition to their first commands.
    further_count: usize,
    /// Total cost of all requests in steps (units of work), as far as it is known in advance.
    steps: usize,
    /// Total size of the large writes.
    large_bytes: usize,
    sent_bytes: usize,
    sent_us: u64,
    /// How much of the window the batch takes once it is sent, in small batches.
    window_share: u64,
}

impl Contents {
    fn command_count(&self) -> usize {
        self.requests.len() + self.further_count
    }
}

#[derive(Debug, Default)]
pub(super) struct Batches {
    /// The commands of the open batch.
    commands: BatchBuilder,
    open: Contents,
    /// See [`ConsensusStatus::batch_bytes_max`](crate::exchange::ConsensusStatus::batch_bytes_max).
    bytes_max: usize,
    long_write: Option<LongWrite>,
    /// Sent batches that have not been executed yet, oldest first.
    sent: VecDeque<Contents>,
    /// Once the batches contain this many bytes of large writes, further large writes must wait.
    /// This bounds the delay for small writes, which have to wait behind them in the log. The limit
    /// grows as long as large writes complete quickly, so it stays low only on a slow link.
    large_bytes_max: usize,
    /// Number of times the consensus thread has abandoned the sent batches.
    abandon_count: u64,
    /// Latency of the last executed batch, from sending to execution.
    last_took_us: u64,
    /// The shortest latency among recent batches: what the disks and the network take without any
    /// queueing. It rises by a sixteenth with each batch that takes longer.
    shortest_took_us: Option<u64>,
}

impl Batches {
    pub(super) fn limit_bytes(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// Adds a command to the open batch. See [`BatchBuilder::push_encoded`].
    pub(super) fn add_command(&mut self, mode: Mode, encoded: &[&[u8]], may_grow: bool) {
        let bytes_before = self.commands.len_bytes();
        self.commands.push_encoded(mode, encoded, may_grow);
        let bytes = self.commands.len_bytes() - bytes_before;
        self.open.large_bytes += if bytes > LARGE_BYTES { bytes } else { 0 };
    }

    /// Returns the command that was last added to the open batch.
    pub(super) fn last_command(&self) -> Command<'_> {
        self.commands.last_command()
    }

    /// Adds a request to the open batch. For a write or a transaction, add its command first.
    pub(super) fn add_request(&mut self, id: RequestId, kind: RequestKind, steps: usize) {
        self.open.steps += 1 + steps;
        self.open.requests.push(BatchedRequest { id, kind });
    }

    /// Adds the count and cost of the last chunk's remaining commands (all but its first) to the
    /// open batch's totals.
    pub(super) fn add_further_commands(&mut self, count: usize, steps: usize) {
        self.open.further_count += count;
        self.open.steps += steps;
    }

    /// Adds `steps` units of work to the open batch's cost, for the request that was just added.
    pub(super) fn add_steps(&mut self, steps: usize) {
        self.open.steps += steps;
    }

    fn all(&self) -> impl Iterator<Item = &Contents> {
        self.sent.iter().chain([&self.open])
    }

    pub(super) fn has_update_of(&self, id: ClientId) -> bool {
        self.updates().any(|update| update.id.client_id == id)
    }

    pub(super) fn has_updates(&self) -> bool {
        self.updates().next().is_some()
    }

    fn updates(&self) -> impl Iterator<Item = &BatchedRequest> {
        let requests = self.all().flat_map(|batch| &batch.requests);
        requests.filter(|request| matches!(request.kind, RequestKind::Update(_)))
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = RequestId> {
        self.all().flat_map(|batch| &batch.requests).map(|request| request.id)
    }

    fn large_bytes(&self) -> usize {
        self.all().map(|batch| batch.large_bytes).sum()
    }

    /// Whether a write of this size has to wait until earlier large writes are executed.
    pub(super) fn must_hold_large_write(&self, bytes: usize) -> bool {
        bytes > LARGE_BYTES && self.large_bytes() >= self.large_bytes_max.max(LARGE_BYTES_MIN)
    }

    /// Whether the open batch should wait for more requests, since every batch costs messages and
    /// fsyncs on all nodes. It waits until it has as many commands as are in flight, or until the
    /// in-flight batches are executed. This needs no timer, and never delays a request when no
    /// batch is in flight.
    fn should_wait_for_more(&self) -> bool {
        let in_flight = self.sent.iter().map(Contents::command_count).sum::<usize>();
        self.shortest_took_us.is_none_or(|us| us < GATHER_US_MAX)
            && self.open.command_count() < GATHERED_COMMANDS_MAX.min(in_flight)
    }

    pub(super) fn sent_count(&self) -> usize {
        self.sent.len()
    }

    pub(super) fn last_took_us(&self) -> u64 {
        self.last_took_us
    }

    pub(super) fn check_invariants(&self, window_batches: u64) {
        let shares: u64 = self.sent.iter().rev().skip(1).map(|batch| batch.window_share).sum();
        let window = window_batches * SMALL_BATCHES_PER_BATCH;
        assert!(shares < window, "the sent batches exceed the window");
        assert!(self.sent.iter().all(|batch| !batch.requests.is_empty()), "a sent batch is empty");
    }

    /// Whether the open batch accepts no more requests.
    pub(super) fn is_full(&self) -> bool {
        let Batches { commands, open, .. } = self;
        !open.requests.is_empty()
            && (commands.len_bytes() >= self.bytes_max || open.steps >= STEPS_MAX)
    }

    /// Hands the open batch to the consensus thread, unless it is waiting for more requests or too
    /// many batches are in flight. Returns true if the batch was sent, which makes room for more
    /// requests.
    pub(super) fn send(
        &mut self,
        now: Now,
        behaviour: &Behaviour,
        to_consensus: &mut ToConsensus,
    ) -> bool {
        if self.should_wait_for_more() && !self.is_full() {
            return false;
        }
        let Batches { commands, open, sent, abandon_count, bytes_max, .. } = self;
        let shares: u64 = sent.iter().map(|batch| batch.window_share).sum();
        if open.requests.is_empty() || shares >= behaviour.window_batches * SMALL_BATCHES_PER_BATCH
        {
            return false;
        }
        let bytes = sent.iter().map(|sent| sent.sent_bytes).sum::<usize>() + commands.len_bytes();
        if !sent.is_empty() && bytes as u64 > behaviour.window_bytes / 2 {
            return false;
        }
        (open.sent_bytes, open.sent_us) = (commands.len_bytes(), now.mono_us);
        let times = SMALL_BATCHES_PER_BATCH as usize;
        let is_small =
            times * open.steps < STEPS_MAX && open.sent_bytes < LARGE_BYTES.min(*bytes_max / times);
        open.window_share = if is_small { 1 } else { SMALL_BATCHES_PER_BATCH };
        // The next batch will probably be about the same size. Preallocate to avoid repeated
        // copying as it grows.
        let requests = Vec::with_capacity(open.requests.len());
        let next_commands = BatchBuilder::with_capacity(open.sent_bytes.min(RESERVED_BYTES_MAX));
        sent.push_back(std::mem::replace(open, Contents { requests, ..Contents::default() }));
        to_consensus.batches.push((*abandon_count, std::mem::replace(commands, next_commands)));
        true
    }

    /// Removes the oldest sent batch and returns its requests. Call this when the store executes
    /// that batch.
    pub(super) fn remove_executed(
        &mut self,
        now: Now,
        behaviour: &Behaviour,
    ) -> Vec<BatchedRequest> {
        let sent =
            self.sent.pop_front().expect("this node's batches are sent before they are executed");
        let took_us = now.mono_us.saturating_sub(sent.sent_us);
        self.last_took_us = took_us;
        let raised_us = self.shortest_took_us.map_or(took_us, |us| us + us / 16 + 1);
        self.shortest_took_us = Some(took_us.min(raised_us));
        if sent.large_bytes > 0 {
            let more_bytes = self.large_bytes_max + sent.large_bytes;
            self.large_bytes_max = match took_us < behaviour.resend_ms * 1_000 {
                true => more_bytes.min(behaviour.window_bytes as usize),
                false => 0,
            };
        }
        sent.requests
    }

    /// Removes the oldest sent batch, which will not be applied on this node, and returns its
    /// requests.
    pub(super) fn remove_lost(&mut self) -> Vec<BatchedRequest> {
        self.sent.pop_front().expect("only a sent batch can be lost").requests
    }

    /// Removes all sent batches after the consensus thread has abandoned them, and returns their
    /// requests.
    pub(super) fn remove_sent(&mut self) -> Vec<BatchedRequest> {
        self.abandon_count += 1;
        self.sent.drain(..).flat_map(|sent| sent.requests).collect()
    }

    /// Empties the open batch, and returns its requests.
    pub(super) fn remove_open(&mut self) -> Vec<BatchedRequest> {
        // The open batch may contain parts of a split write, so that write has to start over.
        self.long_write = None;
        self.commands = BatchBuilder::default();
        std::mem::take(&mut self.open).requests
    }
}

/// Returns the cost of a command's arguments alone, in steps (units of work). Each batch has a step
/// budget, so this cost also bounds the memory used by a batch's reads.
pub(super) fn argument_steps(word_count: usize, bytes: usize) -> usize {
    word_count + bytes / store::STEP_BYTES
}
