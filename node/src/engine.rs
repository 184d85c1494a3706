//! The logic of a node, without sockets, files and clocks. [`Engine`] contains the replica of the
//! protocol, the store, and the requests of clients.
//!
//! The event loop in `server.rs` first passes new events to the engine ([`Engine::command`],
//! [`Engine::received`], [`Engine::synced`], [`Engine::tick`]). Then it calls [`Engine::turn_by`]
//! once, and does the I/O in the returned [`Effects`].
//!
//! Every node serves its own clients:
//! - A write joins the node's open batch (`own_batches.rs`). The leader puts the batch into a log
//!   entry (`leading.rs`). When the node has applied the entry, the client gets its reply
//!   (`apply.rs`).
//! - A read is confirmed by the leader, and served from the node's store (`reads.rs`). If an
//!   earlier write of its connection is not applied yet, it joins a batch instead, so that it sees
//!   the write.
//! - While there is no leader, a new request waits, by default for at most one second. Then the
//!   client gets an error, which means that the request was not executed (`held_requests.rs`).

mod apply;
pub mod arguments;
pub mod batch;
pub mod clients;
mod confirmed_reads;
mod data_limit;
pub mod divergence;
pub mod entry;
mod held_requests;
mod leading;
mod log_time;
mod long_task;
mod own_batches;
mod reads;
mod requests;
mod snapshot_install;
pub mod transactions;

use config::Behaviour;
use monitoring::status::LAG_SLOTS_MAX;
use paxos::{
    Ballot, BatchId, Change, ChangeRefusal, Configuration, Envelope, HandoverRefusal, NodeId, Note,
    Now, Output, Position, Record, Replica, Slot,
};
use rand::{RngCore, SeedableRng, rngs::SmallRng};
use rules::rule;

use self::apply::UnappliedSlots;
pub use self::apply::{ProposalOutcome, UnsupportedStoreVersion};
use self::arguments::Arguments;
use self::batch::BATCH_STEPS_MAX;
use self::clients::{ClientId, Clients};
use self::data_limit::DataLimit;
use self::divergence::DivergenceCheck;
use self::leading::{Leading, WriteThrottle};
use self::log_time::LogTimeTracker;
use self::long_task::LentStore;
pub use self::long_task::{FinishedTask, LongTask};
use self::own_batches::OwnBatches;
use self::reads::{PendingReads, ReadPath, WaitingRead};
pub use self::snapshot_install::RestoredState;
pub use crate::store::ProcessId;
use crate::store::{BatchName, Store};

/// The work with files and sockets that `server.rs` has to do after one iteration.
#[derive(Default)]
pub struct Effects {
    /// Records to append to the journal. After their sync, call [`Engine::synced`] with `position`.
    pub records: Vec<Record>,
    pub position: Position,
    /// The replica's state before the first of these `records`, stored as records (a checkpoint).
    /// If the journal begins a new segment for `records`, it writes this checkpoint first.
    pub checkpoint: Vec<Record>,
    /// Messages to the peers, which can be sent before `records` are synced.
    pub sends: Vec<Envelope>,
    /// Connections with replies to write.
    pub dirty: Vec<ClientId>,
    pub snapshot_for: Vec<NodeId>,
    pub notes: Vec<Note>,
    /// Whether the next iteration has work to do already, so that it need not wait for an event.
    pub more: bool,
    /// A task on the store that would block the event loop for too long. Run it on another thread,
    /// then pass it to [`Engine::take_store_back`].
    pub long_task: Option<LongTask>,
    /// The number of the configuration that has removed this node, which then has to stop.
    pub tombstone: Option<u32>,
}

/// Counters and durations for the metrics. A read is counted when it is answered.
#[derive(Debug, Default)]
pub struct Counts {
    /// Reads that were confirmed by a quorum round or executed in a batch.
    pub reads_served: u64,
    pub reads_leased: u64,
    /// Reads that this node served as a follower.
    pub reads_followed: u64,
    /// How often this node has sent one of its batches again.
    pub batches_resent: u64,
    /// Batches of this node whose clients lost their connection without an answer.
    pub batches_unknown: u64,
    /// Entries and batches in the log that had no effect (`store/order.rs`).
    pub entries_void: u64,
    pub batches_void: u64,
    pub held_refused: u64,
    /// For each batch of this node: microseconds until it was applied, and request count.
    pub committed: Vec<(u64, u32)>,
    /// For each applied slot, how long this took. Filled only if `stopwatch` is set.
    pub applied_us: Vec<u64>,
    /// A clock in microseconds. If it is set, the engine measures how long it takes to apply a
    /// slot.
    pub stopwatch: Option<fn() -> u64>,
}

impl Counts {
    /// Counts a read that was answered without a log entry.
    fn add_read(&mut self, path: ReadPath) {
        *match path {
            ReadPath::Round => &mut self.reads_served,
            ReadPath::Lease => &mut self.reads_leased,
            ReadPath::Follower => &mut self.reads_followed,
        } += 1;
    }
}

/// Limits the work for clients in one iteration. The rest waits for the next iteration, so that the
/// event loop can handle messages from peers and send heartbeats in time (PITFALLS 46).
///
/// The limits count work instead of time, so that an iteration does the same work on every machine
/// and in the simulator. Each limit is about one millisecond on a slow core.
struct IterationBudget {
    /// Steps that are left in this iteration to apply chosen slots. A step is about half a
    /// microsecond of work ([`batch`]).
    apply_steps: usize,
    /// Steps that are left to propose batches. A batch uses up the steps that are needed to apply
    /// it.
    propose_steps: usize,
    reply_bytes: usize,
    retries: usize,
}

impl IterationBudget {
    fn full() -> IterationBudget {
        IterationBudget {
            apply_steps: 2 * BATCH_STEPS_MAX,
            propose_steps: BATCH_STEPS_MAX,
            reply_bytes: 512 << 10,
            retries: 1024,
        }
    }
}

pub struct Engine {
    pub replica: Replica,
    output: Output,
    /// The journal position after the last record of the replica, which may not be synced yet.
    position: Position,
    /// The replica's checkpoint after the record at `position`. The event loop also writes records
    /// of its own, about the disks of peers. If such a record begins a new journal segment, this
    /// checkpoint is written first.
    pub checkpoint: Vec<Record>,
    pub store: Store,
    lent: LentStore,
    unapplied: UnappliedSlots,
    pub clients: Clients,
    /// Whether the next iteration must continue to accept waiting requests, because the limit for
    /// one iteration was reached.
    retries_more: bool,
    /// The buffer that holds the arguments of the current request, and perhaps other requests. Can
    /// be empty if the request arrived in one read of the socket, because it is then short enough
    /// to copy. Use it only for [`Arguments::new`] and [`Arguments::part`], because it can also
    /// contain headers of requests.
    pub received: Arguments,
    own: OwnBatches,
    reads: PendingReads,
    leading: Leading,
    throttle: Option<WriteThrottle>,
    /// Whether the leader has chosen many more slots than this node knows.
    is_far_behind: bool,
    /// Whether this node takes no more entries, because its disk is full and the others have space.
    is_stuck_on_full_disk: bool,
    /// The new outcomes of this node's proposals.
    outcomes: Vec<(BatchId, ProposalOutcome)>,
    log_time: LogTimeTracker,
    data_limit: DataLimit,
    /// Compares the hashes of the newest states of all nodes, to detect a node with different data.
    pub divergence: DivergenceCheck,
    pub counts: Counts,
    behaviour: Behaviour,
    random: SmallRng,
}

impl Engine {
    /// Creates the engine, and applies the chosen slots that loading has put into `output`.
    pub fn new(
        replica: Replica,
        loaded: RestoredState,
        behaviour: Behaviour,
        process: ProcessId,
        output: Output,
        now: Now,
    ) -> Engine {
        let RestoredState { below, configuration, mut store } = loaded;
        store.set_version(configuration.store_version);
        let mut random = SmallRng::seed_from_u64(process.nonce);
        let reads = PendingReads::new(random.next_u64());
        let own = OwnBatches::new(BatchName { node: replica.id(), process, number: 0 });
        let mut clients = Clients::default();
        clients.limit_bytes(behaviour.clients_bytes_max);
        let mut engine = Engine {
            position: Position(0),
            checkpoint: replica.checkpoint(),
            replica,
            output,
            store,
            lent: LentStore::default(),
            unapplied: UnappliedSlots::new(below, configuration),
            clients,
            retries_more: false,
            received: Arguments::default(),
            own,
            reads,
            leading: Leading::default(),
            throttle: None,
            is_far_behind: false,
            is_stuck_on_full_disk: false,
            outcomes: Vec::new(),
            log_time: LogTimeTracker::new(now),
            data_limit: DataLimit::default(),
            divergence: DivergenceCheck::default(),
            counts: Counts::default(),
            behaviour,
            random,
        };
        engine.divergence.add((below.previous(), engine.store.state_hash()));
        engine.unapplied.chosen.extend(std::mem::take(&mut engine.output.applicable));
        engine.apply_all(now);
        engine
    }

    // ---- new events ---------------------------------------------------------------------------

    pub fn received(&mut self, now: Now, envelope: Envelope) {
        self.reads.note_clock(&envelope);
        self.replica.step(now, envelope, &mut self.output);
    }

    pub fn synced(&mut self, now: Now, position: Position) {
        self.replica.durable(now, position, &mut self.output);
    }

    pub fn connected(&mut self, now: Now, peer: NodeId) {
        self.divergence.resend_all();
        // Propose a new time stamp, because the new peer needs the current time of the log. An idle
        // leader proposes almost nothing, so the latest time stamp in the log may be old.
        if self.serves_as_leader() {
            self.want_mark();
        }
        self.own.connected(peer);
        self.replica.connected(now, peer, &mut self.output);
    }

    pub fn disconnected(&mut self, now: Now, peer: NodeId) {
        self.replica.disconnected(now, peer, &mut self.output);
    }

    /// Proposes a configuration change. [`Engine::take_outcomes`] returns its outcome.
    pub fn change(&mut self, now: Now, change: &Change) -> Result<BatchId, ChangeRefusal> {
        self.replica.change(now, change, &mut self.output)
    }

    /// Returns the new outcomes of this node's proposals.
    pub fn take_outcomes(&mut self) -> Vec<(BatchId, ProposalOutcome)> {
        std::mem::take(&mut self.outcomes)
    }

    /// Asks `peer` for log entries that this node lacks. `peer` need not be the leader.
    pub fn ask(&mut self, peer: NodeId) {
        self.replica.ask(peer, &mut self.output);
    }

    /// Starts a planned transfer of the leadership: see `Replica::hand_over`.
    pub fn hand_over(&mut self, now: Now, to: Option<NodeId>) -> Result<NodeId, HandoverRefusal> {
        self.replica.hand_over(now, to, &mut self.output)
    }

    /// Does everything that depends on time, such as heartbeats and timeouts. Call this function at
    /// the time that [`Engine::next_due_us`] returns, but not more often than every 5 ms.
    pub fn tick(&mut self, now: Now) {
        self.detect_pause(now);
        let stamp = rule!(
            HeartbeatIsStampedBeforeSending,
            now,
            instead_of = Now { mono_us: now.mono_us + 30_000, ..now }
        );
        self.replica.tick(stamp, &mut self.output);
        self.update_data_limit(now);
        // Try the confirmed reads of slow clients again. These clients may have read earlier
        // replies since the last tick.
        let confirmed = &mut self.reads.confirmed;
        confirmed.ready.append(&mut confirmed.set_aside);
        self.update_leader_seen(now);
        let lag_max = Slot(self.replica.first_unchosen().0 + LAG_SLOTS_MAX);
        self.is_far_behind = self.replica.leader_first_unchosen() > lag_max;
        self.refuse_overdue_reads(now);
        self.refuse_held_for(now, self.behaviour.hold_ms * 1_000);
        self.check_own_batches(now);
        self.mark_deadline(now);
    }

    /// Returns when the next [`Engine::tick`] is due, by the monotonic clock.
    pub fn next_due_us(&self, now: Now) -> u64 {
        let has_work =
            self.clients.holding_count() > 0 || !self.reads.confirmed.set_aside.is_empty();
        let due_us = self.replica.next_due_us(now).min(self.next_mark_us(now));
        if has_work { now.mono_us } else { due_us }
    }

    // ---- state for other modules --------------------------------------------------------------

    pub fn configuration(&self) -> &Configuration {
        self.replica.configuration()
    }

    /// Returns the ballot of the leader, if the leader works and this node has applied its first
    /// entry. After that entry, no entry of an earlier leader can take effect.
    fn serving_leader(&self, now: Now) -> Option<Ballot> {
        let ballot = self.store.order.ballot();
        let serves = match self.replica.leading() {
            Some(own) => own == ballot && self.serves_as_leader(),
            None => {
                let leader = self.replica.happy_with(now).filter(|id| *id != self.replica.id());
                leader.is_some() && self.replica.leader_ballot() == Some(ballot)
            }
        };
        serves.then_some(ballot)
    }

    /// Whether this node accepts new requests. A follower that cannot apply the log soon accepts
    /// none: its writes would be executed, but it could not answer them.
    fn serves(&self, now: Now) -> bool {
        let keeps_up = !self.is_far_behind && !self.is_stuck_on_full_disk;
        self.serving_leader(now).is_some_and(|leader| keeps_up || leader.node == self.replica.id())
    }

    /// Returns the number of batches, reads and tasks on the store that are in progress.
    pub fn pending_count(&self) -> usize {
        self.own.sent_count() + self.reads.count() + usize::from(self.has_lent_store())
    }

    /// Returns the replica and its output, for code that trims the log or installs a snapshot.
    pub fn replica_mut(&mut self) -> (&mut Replica, &mut Output) {
        (&mut self.replica, &mut self.output)
    }

    // ---- one iteration ------------------------------------------------------------------------

    /// Runs one iteration in a simulation. The time does not change during the iteration, and long
    /// tasks run inside this function.
    pub fn turn(&mut self, now: Now, effects: &mut Effects) {
        self.turn_by(&mut || now, effects);
        if let Some(task) = effects.long_task.take() {
            self.take_store_back(now, task.run());
            effects.more = true;
        }
    }

    /// Runs one iteration of the event loop. Calls `clock` at the start, and again before the lease
    /// confirms reads, because the lease must be valid after the reads have arrived.
    pub fn turn_by(&mut self, clock: &mut dyn FnMut() -> Now, effects: &mut Effects) {
        let now = clock();
        self.detect_pause(now);
        self.clients.now_us = now.mono_us;
        if self.unapplied.chosen.is_empty() {
            self.replica.deliver_next_chunk(now, &mut self.output);
        }
        let mut budget = IterationBudget::full();
        if std::mem::take(&mut self.retries_more) {
            self.retry_held(now, &mut budget);
        }
        loop {
            let sent = self.send_batches(now, &mut budget);
            let proposed = self.propose(now, &mut budget);
            let settled = self.settle(now, effects);
            let applied = self.apply_backlog(now, &mut budget);
            let opened = self.open_leadership(now);
            let confirmed = self.confirm_reads(now, clock);
            let served = self.serve_confirmed(&mut budget);
            if !(sent || proposed || settled || applied || opened || confirmed || served) {
                break;
            }
            self.retry_held(now, &mut budget);
        }
        effects.more = false;
        self.lend_store(now, effects);
        self.report_chosen(&mut effects.sends);
        effects.more |= self.has_more(&budget);
        effects.position = self.position;
        self.clients.take_dirty(&mut effects.dirty);
    }

    /// Returns true if the next iteration has work to do already, so that it need not wait for an
    /// event.
    fn has_more(&self, budget: &IterationBudget) -> bool {
        let is_idle = self.unapplied.chosen.is_empty();
        let for_store =
            if is_idle { self.replica.has_more_chosen() } else { budget.apply_steps == 0 };
        let to_read = budget.reply_bytes == 0 && !self.reads.confirmed.ready.is_empty();
        let has_batches = self.own.has_open_requests() || self.leading.has_batches();
        let to_propose = budget.propose_steps == 0 && has_batches;
        let has_store = !self.has_lent_store();
        has_store && (for_store || to_read) || to_propose || self.retries_more
    }

    /// Processes the replica's output. Returns true if this may have created new work.
    fn settle(&mut self, now: Now, effects: &mut Effects) -> bool {
        let mut output = std::mem::take(&mut self.output);
        let progress = !output.applicable.is_empty()
            || !output.reads.is_empty()
            || !output.reads_refused.is_empty()
            || !output.forwarded.is_empty()
            || !output.notes.is_empty();
        self.take_chosen(&mut output);
        for (from, batch) in output.forwarded {
            self.take_forwarded(from, batch);
        }
        self.complete_read_indexes(now, &mut output.now);
        self.append_records(output.records, effects);
        effects.sends.extend(output.now);
        effects.snapshot_for.extend(output.snapshot_for);
        effects.tombstone = effects.tombstone.or(output.tombstone);
        if let Some(clock_ms) = output.leader_clock_ms {
            self.log_time.quorum_clock = Now { mono_us: now.mono_us, wall_ms: clock_ms };
        }
        self.end_rounds(now, output.reads, &output.reads_refused);
        self.outcomes.extend(output.lost.into_iter().map(|id| (id, ProposalOutcome::Lost)));
        self.outcomes.extend(output.unknown.into_iter().map(|id| (id, ProposalOutcome::Unknown)));
        effects.notes.extend(output.notes);
        progress
    }

    /// Adds `records` to `effects`, with the checkpoint from before these records.
    ///
    /// A new journal segment first syncs the checkpoint, then `records`. The node may crash in
    /// between. If the checkpoint contained a configuration from `records`, the restarted node
    /// would know this configuration, but not that its slot is chosen. A cluster of one node could
    /// then never elect a leader again.
    fn append_records(&mut self, records: Vec<Record>, effects: &mut Effects) {
        if records.is_empty() {
            return;
        }
        self.position.0 += records.len() as u64;
        let before = std::mem::replace(&mut self.checkpoint, self.replica.checkpoint());
        if effects.records.is_empty() {
            effects.checkpoint = before;
        }
        effects.records.extend(records);
    }

    /// Takes the chosen entries from `output`. If this node's leadership has ended, first drops the
    /// batches that it has not proposed: their nodes send them to the next leader.
    fn take_chosen(&mut self, output: &mut Output) {
        if output.notes.iter().any(|note| matches!(note, Note::Deposed { led: true, .. })) {
            self.log_time.clock = None;
            self.leading = Leading::default();
        }
        self.unapplied.chosen.extend(std::mem::take(&mut output.applicable));
    }
}

#[cfg(test)]
pub(crate) mod tests;
