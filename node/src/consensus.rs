//! The node's consensus logic, with no sockets, files or clocks. [`Consensus`] owns the Paxos
//! replica. It gets the data thread's batches into the log, and delivers chosen slots back to that
//! thread. `exchange.rs` defines the messages between the two threads.

mod chosen;
mod data_limit;
pub mod divergence;
mod leading;
mod log_time;
pub mod marker;
mod own_batches;
mod read_rounds;
pub mod replay_check;
mod service;
mod snapshots;
pub mod wall_clock;

use std::sync::Arc;

use bytes::Bytes;
use config::Behaviour;
use paxos::{
    Ballot, BatchId, Change, ChangeRejection, Configuration, Envelope, JournalRead, NodeId, Note,
    Now, Output, Position, Record, Replica, TransferRejection,
};
use rand::{RngCore, SeedableRng, rngs::SmallRng};
use rules::rule;

use self::chosen::ChosenLog;
pub use self::chosen::{ProposalOutcome, UnsupportedStoreVersion};
use self::data_limit::DataLimit;
use self::divergence::DivergenceCheck;
use self::leading::{Leading, WriteThrottle};
use self::log_time::LogTimeTracker;
use self::marker::Marker;
use self::own_batches::OwnBatches;
use self::read_rounds::ReadRounds;
use self::replay_check::ReplayCheck;
use self::service::Lag;
pub use self::snapshots::{AcceptedTail, RestoredState};
use self::wall_clock::WallClock;
use crate::exchange::{ConsensusStatus, Event, Report, State, ToConsensus, ToData};
use crate::log::order::{BatchName, ProcessId};
use crate::{settings, wire};

/// The I/O that the caller must perform after one iteration.
#[derive(Default)]
pub struct Effects {
    /// Records to append to the journal. Once they are fsynced, call [`Consensus::synced`] with
    /// `position`.
    pub records: Vec<Record>,
    pub position: Position,
    /// A majority-confirmed state hash. It is written to the journal after `records`.
    pub confirmed: Option<State>,
    /// The records that make up a marker, which summarizes all earlier records (`marker.rs`). They
    /// are written to the journal last. Usually empty.
    pub marker: Vec<Record>,
    /// Slot bounds that are written with `checkpoint`, so that the checkpoint also serves as a
    /// marker (`marker.rs`).
    pub marker_slots: Option<Marker>,
    /// The replica's state before the first of `records`, encoded as records. If `records` start a
    /// new journal segment, this checkpoint is written first.
    pub checkpoint: Bytes,
    /// Messages to peers. They may be sent before `records` are fsynced.
    pub sends: Vec<Envelope>,
    pub snapshot_for: Vec<NodeId>,
    pub journal_reads: Vec<JournalRead>,
    pub notes: Vec<Note>,
    /// Whether to wake the data thread. If no local client is waiting for the chosen slots, the
    /// thread is woken only once per tick, because waking it costs more than applying a slot.
    pub wakes_data: bool,
    /// Whether work is already pending, so that the next iteration should run without waiting for
    /// an event.
    pub more: bool,
}

impl Effects {
    /// Whether this iteration writes to the journal.
    pub fn has_records(&self) -> bool {
        !self.records.is_empty() || self.confirmed.is_some() || !self.marker.is_empty()
    }
}

/// A cached result of [`Replica::checkpoint`]. Every journal write needs the checkpoint in case it
/// starts a new segment, but the checkpoint rarely changes.
pub struct Checkpoint {
    records: Vec<Record>,
    pub encoded: Bytes,
}

impl Checkpoint {
    fn of(replica: &Replica) -> Checkpoint {
        let records = replica.checkpoint();
        Checkpoint { encoded: wire::encode_records(&records, &[]), records }
    }
}

/// Counters for the metrics.
#[derive(Debug, Default)]
pub struct Counters {
    /// Number of times this node resent one of its batches.
    pub batches_resent: u64,
    /// Local batches whose clients were disconnected without a reply.
    pub batches_unknown: u64,
    /// Log entries and batches that had no effect, such as duplicates (`log/order.rs`).
    pub entries_void: u64,
    pub batches_void: u64,
}

pub struct Consensus {
    pub replica: Replica,
    output: Output,
    /// The journal position after the replica's last record, which may not be fsynced yet.
    position: Position,
    /// The replica's checkpoint as of `position`. It is exposed because the consensus thread also
    /// writes records about the peers' disks. If such a record starts a new journal segment, this
    /// checkpoint must be written first.
    pub checkpoint: Checkpoint,
    /// When the next marker (a summary of the journal, see `marker.rs`) is due. `None` if a marker
    /// already covers the latest records.
    marker_due_us: Option<u64>,
    pub to_data: ToData,
    /// See [`Effects::wakes_data`].
    wakes_data: bool,
    /// The data thread's latest report on its progress and memory usage.
    pub report: Report,
    log: ChosenLog,
    own: OwnBatches,
    rounds: ReadRounds,
    leading: Leading,
    throttle: Option<WriteThrottle>,
    /// The contents of the snapshot being prepared, and whether the data thread has delivered its
    /// copy of the store for it.
    copy: Option<(RestoredState, bool)>,
    /// Whether memory is so full that further writes must wait until this node finishes its
    /// snapshot or catches up.
    pub is_waiting_for_memory: bool,
    lag: Lag,
    /// When this node was last in contact with a leader that could commit this node's writes.
    contact_us: u64,
    is_stopping: bool,
    /// Outcomes of this node's configuration proposals, not yet collected by the caller.
    outcomes: Vec<(BatchId, ProposalOutcome)>,
    log_time: LogTimeTracker,
    wall_clock: WallClock,
    data_limit: DataLimit,
    /// Compares recent state hashes across nodes to detect divergence.
    pub divergence: DivergenceCheck,
    pub replay: ReplayCheck,
    pub counts: Counters,
    behaviour: Behaviour,
    random: SmallRng,
}

impl Consensus {
    /// `loaded` is the state restored from a snapshot, and `output` holds the chosen slots that
    /// follow it. Those slots become the first events for the data thread.
    pub fn new(
        replica: Replica,
        loaded: &RestoredState,
        behaviour: Behaviour,
        process: ProcessId,
        output: Output,
        now: Now,
    ) -> Consensus {
        let mut random = SmallRng::seed_from_u64(process.nonce);
        let mut consensus = Consensus {
            position: Position(0),
            checkpoint: Checkpoint::of(&replica),
            own: OwnBatches::new(BatchName { node: replica.id(), process, number: 0 }),
            replica,
            output,
            marker_due_us: None,
            to_data: ToData::default(),
            wakes_data: false,
            report: Report::default(),
            log: ChosenLog::after(loaded),
            rounds: ReadRounds::new(random.next_u64()),
            leading: Leading::default(),
            throttle: None,
            copy: None,
            is_waiting_for_memory: false,
            lag: Lag::default(),
            contact_us: 0,
            is_stopping: false,
            outcomes: Vec::new(),
            log_time: LogTimeTracker::new(now),
            wall_clock: WallClock::default(),
            data_limit: DataLimit::default(),
            divergence: DivergenceCheck::default(),
            replay: ReplayCheck::default(),
            counts: Counters::default(),
            behaviour,
            random,
        };
        consensus.replica.set_command_bytes_max(consensus.behaviour.command_bytes());
        consensus.deliver_chosen(now);
        consensus
    }

    // ---- inputs -------------------------------------------------------------------------------

    pub fn received(&mut self, now: Now, envelope: Envelope) {
        self.rounds.note_clock(&envelope);
        self.replica.step(now, envelope, &mut self.output);
    }

    pub fn synced(&mut self, now: Now, position: Position) {
        self.replica.durable(now, position, &mut self.output);
    }

    pub fn take_from_data(&mut self, now: Now, message: &mut ToConsensus) {
        self.report = message.report;
        self.log.forget_applied(self.report.first_unapplied);
        for state in message.states.drain(..) {
            self.add_state(state);
        }
        for (give_ups, batch) in message.batches.drain(..) {
            self.own.add(now, give_ups, batch);
        }
        self.rounds.requested = message.round.take().or(self.rounds.requested);
        if std::mem::take(&mut message.wants_time_mark) {
            self.request_entry();
        }
        if let Some(store) = message.store_copy.take() {
            self.take_store_copy(store);
        }
    }

    /// Ensures that another entry is appended to the log, even if no client writes.
    pub(crate) fn request_entry(&mut self) {
        match self.serves_as_leader() {
            true => self.request_time_mark(),
            false => self.own.request_entry(),
        }
    }

    pub fn connected(&mut self, now: Now, peer: NodeId) {
        self.divergence.resend_all();
        // Propose a fresh timestamp, because the newly connected peer needs the current log time.
        // An idle leader proposes almost nothing, so the latest timestamp in the log may be old.
        if self.serves_as_leader() {
            self.request_time_mark();
        }
        self.own.connected(peer);
        self.replica.connected(now, peer, &mut self.output);
    }

    pub fn disconnected(&mut self, now: Now, peer: NodeId) {
        self.replica.disconnected(now, peer, &mut self.output);
    }

    /// Proposes a configuration change. [`Consensus::take_outcomes`] returns its outcome.
    pub fn change(&mut self, now: Now, change: &Change) -> Result<BatchId, ChangeRejection> {
        self.replica.change(now, change, &mut self.output)
    }

    /// Returns the outcomes of configuration proposals that finished since the last call.
    pub fn take_outcomes(&mut self) -> Vec<(BatchId, ProposalOutcome)> {
        std::mem::take(&mut self.outcomes)
    }

    /// Asks `peer`, which need not be the leader, for this node's missing log entries.
    pub fn request_entries(&mut self, peer: NodeId) {
        self.replica.catch_up_from(peer, &mut self.output);
    }

    /// Starts a leadership transfer. See `Replica::transfer_leadership`.
    pub fn transfer_leadership(
        &mut self,
        now: Now,
        to: Option<NodeId>,
    ) -> Result<NodeId, TransferRejection> {
        self.replica.transfer_leadership(now, to, &mut self.output)
    }

    /// Runs everything that is driven by time, such as heartbeats and timeouts. Call this at the
    /// time returned by [`Consensus::next_due_us`], but no more than once every 5 ms.
    pub fn tick(&mut self, now: Now) {
        self.detect_pause(now);
        self.replica.set_wants_reports(self.report.has_listeners);
        self.replica.set_store_lags(self.store_lags() || self.is_waiting_for_memory);
        let stamp = rule!(
            HeartbeatIsStampedBeforeSending,
            now,
            instead_of = Now { mono_us: now.mono_us + 30_000, ..now }
        );
        self.replica.tick(stamp, &mut self.output);
        self.update_data_limit(now);
        self.update_leader_seen(now);
        self.forget_rounds_up_to(self.report.last_closed_round);
        self.check_own_batches(now);
        self.follow_wall_clocks(now);
        self.request_time_mark_if_due(now);
        self.log.has_ticked = true;
    }

    /// Evicts old entries from the in-memory log. Call this on every tick, and serve
    /// [`Effects::journal_reads`].
    pub fn evict(&mut self) {
        let tail_bytes = settings::log_tail_bytes(&self.behaviour);
        self.replica.evict(self.report.first_unapplied, tail_bytes, &mut self.output);
    }

    /// Returns when the next [`Consensus::tick`] is due, on the monotonic clock.
    pub fn next_due_us(&self, now: Now) -> u64 {
        let due_us = self.replica.next_due_us(now).min(self.next_mark_us(now));
        if self.store_lags() { now.mono_us } else { due_us }
    }

    // ---- state for other modules --------------------------------------------------------------

    pub fn configuration(&self) -> &Configuration {
        self.replica.configuration()
    }

    /// Returns the leader's ballot if the leader is live and this node has seen that leader's first
    /// log entry. After that entry, no entry from an earlier leader can take effect.
    fn serving_leader(&self, now: Now) -> Option<Ballot> {
        let ballot = self.log.order.ballot();
        let is_serving = match self.replica.leading() {
            Some(own) => own == ballot && self.serves_as_leader(),
            None => {
                let leader = self.replica.working_leader(now).filter(|id| *id != self.replica.id());
                leader.is_some() && self.replica.leader_ballot() == Some(ballot)
            }
        };
        (is_serving && self.replica.has_store()).then_some(ballot)
    }

    fn consensus_status(&self, now: Now) -> ConsensusStatus {
        let redirects = self.behaviour.redirect && self.replica.leading().is_none();
        // Clients must not be redirected to a dead leader (PITFALLS 39).
        let live_leader = redirects.then(|| self.replica.working_leader(now)).flatten();
        let member = live_leader.and_then(|leader| self.configuration().members.get(&leader));
        ConsensusStatus {
            service: self.service(now),
            leader: self.replica.leader().or(self.to_data.consensus_status.leader),
            members: self.client_addresses(),
            learners: self.learners(),
            redirect_to: member.map(|member| member.client_address.clone()),
            disks_are_full: self.rejects_growth(),
            own_bytes_max: self.own_bytes_max(),
            others_bytes_max: self.data_limit.peers_bytes_max,
            command_bytes_max: Some(self.command_bytes_max()),
            others_listen: self.replica.peers_that_want_reports(now).next().is_some(),
            batch_bytes_max: self.batch_bytes_max(),
        }
    }

    fn learners(&self) -> Vec<u32> {
        let configuration = self.configuration();
        configuration
            .members
            .keys()
            .filter(|id| !configuration.is_voter(**id))
            .map(|id| id.0)
            .collect()
    }

    /// Returns each member's id and client address. This runs in every iteration, so the list is
    /// rebuilt only when it changes.
    fn client_addresses(&self) -> Arc<[(u32, String)]> {
        let members = self.configuration().members.iter();
        let current = members.map(|(id, member)| (id.0, &member.client_address));
        let known = &self.to_data.consensus_status.members;
        if current.clone().eq(known.iter().map(|(id, address)| (*id, address))) {
            return Arc::clone(known);
        }
        current.map(|(id, address)| (id, address.clone())).collect()
    }

    /// Returns the replica and its output, for code that trims the log.
    pub fn replica_mut(&mut self) -> (&mut Replica, &mut Output) {
        (&mut self.replica, &mut self.output)
    }

    /// Queues an event for the data thread and wakes it immediately.
    fn notify_data(&mut self, event: Event) {
        self.to_data.events.push(event);
        self.wakes_data = true;
    }

    // ---- one iteration ------------------------------------------------------------------------

    pub fn run_iteration(&mut self, now: Now, effects: &mut Effects) {
        self.detect_pause(now);
        if !self.store_lags() {
            self.replica.deliver_next_chunk(now, &mut self.output);
            effects.journal_reads.extend(self.replica.own_journal_read());
        }
        loop {
            self.send_batches(now);
            let proposed = self.propose(now);
            let processed_output = self.process_output(now, effects);
            let started_leading = self.start_leadership(now);
            let began_round = self.begin_round(now);
            if !(proposed || processed_output || started_leading || began_round) {
                break;
            }
        }
        self.record_confirmed(now, effects);
        self.record_marker(now, effects);
        self.report_chosen(&mut effects.sends);
        self.update_service(now);
        let consensus_status = self.consensus_status(now);
        effects.wakes_data |=
            consensus_status != self.to_data.consensus_status || self.has_slots_to_wake_for();
        effects.wakes_data |= std::mem::take(&mut self.wakes_data);
        (self.to_data.consensus_status, self.to_data.lease) = (consensus_status, self.lease(now));
        self.to_data.leadership = self.leadership(now);
        self.to_data.confirmed_ballot = self.confirmed_ballot(now);
        effects.more = self.replica.has_more_chosen() && !self.store_lags();
        effects.position = self.position;
    }

    /// Processes the replica's output. Returns true if this may have created new work.
    fn process_output(&mut self, now: Now, effects: &mut Effects) -> bool {
        let has_chosen = !self.output.applicable.is_empty();
        self.deliver_chosen(now);
        let mut output = std::mem::take(&mut self.output);
        let progress = has_chosen || !output.forwarded.is_empty() || !output.notes.is_empty();
        for (from, batch) in output.forwarded {
            self.take_forwarded(from, batch);
        }
        self.complete_read_indexes(now, &mut output.now);
        self.append_records(output.records, effects);
        effects.sends.extend(output.now);
        effects.snapshot_for.extend(output.snapshot_for);
        effects.journal_reads.extend(output.journal_reads);
        if let Some(clock_ms) = output.leader_clock_ms {
            self.log_time.quorum_clock = Now { mono_us: now.mono_us, wall_ms: clock_ms };
        }
        self.end_rounds(now, output.reads, output.reads_rejected);
        self.outcomes.extend(output.lost.into_iter().map(|id| (id, ProposalOutcome::Lost)));
        self.outcomes.extend(output.unknown.into_iter().map(|id| (id, ProposalOutcome::Unknown)));
        effects.notes.extend(output.notes);
        progress
    }

    /// Adds `records` to `effects`, along with the checkpoint that precedes them.
    ///
    /// A new journal segment fsyncs the checkpoint first and `records` afterwards, and the node may
    /// crash in between. If the checkpoint contained a configuration from `records`, the restarted
    /// node would know that configuration but not that its slot is chosen. A single-node cluster
    /// could then never elect a leader again.
    fn append_records(&mut self, records: Vec<Record>, effects: &mut Effects) {
        if records.is_empty() {
            return;
        }
        self.position.0 += records.len() as u64;
        if effects.records.is_empty() {
            effects.checkpoint = self.checkpoint.encoded.clone();
        }
        if !self.replica.has_checkpoint(&self.checkpoint.records) {
            self.checkpoint = Checkpoint::of(&self.replica);
        }
        effects.records.extend(records);
    }
}
