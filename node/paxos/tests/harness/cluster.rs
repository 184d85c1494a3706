//! A simulated cluster: real replicas with a simulated network, disks and clocks.
//!
//! Nothing happens automatically. A driver (a script, or the seeded simulator) decides which
//! message arrives, which node ticks, which disk finishes an fsync, and which node loses power.
//! After each replica call, the cluster does the event loop's work: append, send, apply, reply. The
//! [`Checker`] verifies every step.

mod event_loop;
mod reading;
mod running;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use paxos::{
    Ballot, BatchId, Change, ChangeRejection, Configuration, Deposed, Envelope, Member, Message,
    NodeId, Note, Now, OnDisk, Output, ReadId, Record, Rejection, Replica, Role, Settings, Slot,
    TransferRejection, Value,
};

use super::checker::Checker;
use super::clock::Clock;
use super::coverage::{Coverage, Rare};
use super::describe;
use super::disk::{Disk, Snapshot};
use super::harness_bug::HarnessBug;
use super::store::Store;

pub use self::reading::LeasedRead;

pub type TransferResult = Result<NodeId, TransferRejection>;

/// A node's running process. All of this state is lost in a crash.
#[derive(Debug)]
pub struct Process {
    pub replica: Replica,
    pub incarnation: u64,
    pub store: Store,
    /// The batches that this process proposed and whose clients are still waiting for a reply, each
    /// with the ballot under which it was proposed.
    pub pending: BTreeMap<BatchId, Ballot>,
    /// Reads whose clients are waiting for a reply, each with the last slot that the result must
    /// include.
    pub reads: BTreeMap<ReadId, Slot>,
    /// Confirmed reads that have not been served yet, each with the slot that the store must apply
    /// first.
    ready: Vec<(ReadId, Slot)>,
    /// A checkpoint: the replica's current state, expressed as journal records. If the replica's
    /// next records start a new journal segment, the checkpoint is written first.
    checkpoint: Vec<Record>,
}

#[derive(Debug)]
pub struct Node {
    pub clock: Clock,
    pub disk: Disk,
    pub process: Option<Process>,
    pub settings: Settings,
    /// Maximum number of record groups per journal segment.
    pub segment_groups: usize,
    /// The longest lease that this node may have granted, in microseconds. The value survives
    /// restarts.
    pub longest_lease_us: u64,
    /// Whether the node was removed from the cluster. A removed node never restarts.
    pub has_tombstone: bool,
}

/// The events of a run, one per line. Recorded only if `enabled`.
#[derive(Debug, Default)]
pub struct Trace {
    pub enabled: bool,
    /// Maximum number of lines to keep; 0 means no limit.
    pub lines_max: usize,
    pub lines: VecDeque<String>,
}

impl Trace {
    pub fn line(&mut self, line: impl FnOnce() -> String) {
        if self.enabled {
            self.lines.push_back(line());
            if self.lines_max > 0 && self.lines.len() > self.lines_max {
                self.lines.pop_front();
            }
        }
    }
}

#[derive(Debug)]
pub struct Cluster {
    pub time_us: u64,
    pub nodes: BTreeMap<NodeId, Node>,
    pub checker: Checker,
    pub coverage: Coverage,
    pub trace: Trace,
    /// Sent messages. The test takes them from here and decides when they arrive.
    pub outbox: Vec<Envelope>,
    /// Snapshot transfers to start, as (sender, receiver).
    pub snapshots_wanted: Vec<(NodeId, NodeId)>,
    pub configuration: Configuration,
    pub bug: Option<HarnessBug>,
    /// Number of processes started so far. Each new process gets this number as its incarnation.
    incarnations: u64,
    reads: u64,
    /// Whether a test may corrupt a snapshot even if the journal no longer holds the entries that
    /// the snapshot covers. The node must then fetch those entries from its peers. Must be false in
    /// runs that remove members, because the peers that hold the entries may be gone.
    pub allows_log_gap: bool,
    /// Nodes with a gap in their log: only the older snapshot is readable, and the journal is
    /// missing slots above it.
    nodes_with_log_gap: BTreeSet<NodeId>,
}

impl Cluster {
    /// Creates a cluster. `spares` is the number of additional nodes that are running but are not
    /// members yet. They know the initial configuration.
    pub fn new(
        (voters, learners, spares): (u32, u32, u32),
        settings: impl Fn(NodeId) -> Settings,
    ) -> Cluster {
        let member = |role| Member {
            role,
            incarnation: 0,
            public_key: Vec::new(),
            peer_address: String::new(),
            client_address: String::new(),
            http_address: String::new(),
            name: String::new(),
        };
        let members = (1..=voters + learners)
            .map(|id| (NodeId(id), member(if id <= voters { Role::Voter } else { Role::Learner })));
        let configuration =
            Configuration { members: members.collect(), store_version: 1, ..Default::default() };
        let ids: Vec<NodeId> = (1..=voters + learners + spares).map(NodeId).collect();
        let node = |id: NodeId| Node {
            clock: Clock::TRUE,
            disk: Disk::default(),
            process: None,
            settings: settings(id),
            segment_groups: usize::MAX,
            longest_lease_us: 0,
            has_tombstone: false,
        };
        Cluster {
            time_us: 0,
            nodes: ids.iter().map(|id| (*id, node(*id))).collect(),
            checker: Checker::new(configuration.clone(), ids.iter().copied()),
            coverage: Coverage::default(),
            trace: Trace::default(),
            outbox: Vec::new(),
            snapshots_wanted: Vec::new(),
            configuration,
            bug: None,
            incarnations: 0,
            reads: 0,
            allows_log_gap: spares == 0,
            nodes_with_log_gap: BTreeSet::new(),
        }
    }

    pub fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    pub fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).expect("the node belongs to this cluster")
    }

    pub fn is_up(&self, id: NodeId) -> bool {
        self.nodes[&id].process.is_some()
    }

    pub fn process(&self, id: NodeId) -> Option<&Process> {
        self.nodes[&id].process.as_ref()
    }

    pub fn replica(&self, id: NodeId) -> Option<&Replica> {
        self.process(id).map(|process| &process.replica)
    }

    /// Returns all nodes that consider themselves leader, each with its ballot.
    pub fn leaders(&self) -> Vec<(NodeId, Ballot)> {
        let leading = |id: &NodeId| Some((*id, self.replica(*id)?.leading()?));
        self.nodes.keys().filter_map(leading).collect()
    }

    pub fn now(&self, id: NodeId) -> Now {
        self.nodes[&id].clock.now(self.time_us)
    }

    // ---- processes --------------------------------------------------------------------------

    /// Starts a node's process, which loads its state from disk.
    pub fn start(&mut self, id: NodeId) {
        assert!(!self.is_up(id), "{id} is already running");
        if self.bug != Some(HarnessBug::ReuseIncarnation)
            || self.incarnations < self.nodes.len() as u64
        {
            self.incarnations += 1;
        }
        let incarnation = match self.bug {
            Some(HarnessBug::ReuseIncarnation) => u64::from(id.0),
            _ => self.incarnations,
        };
        let now = self.now(id);
        let initial = self.configuration.clone();
        let bug = self.bug;
        let node = self.node(id);
        if node.has_tombstone {
            return;
        }
        let snapshot = node.disk.snapshots.last();
        let configuration = snapshot.map_or(initial, |snapshot| snapshot.configuration.clone());
        let store = snapshot.map_or(Store::EMPTY, |snapshot| Store {
            applied_below: snapshot.below,
            hash: snapshot.hash,
        });
        let mut records = node.disk.records();
        match bug {
            Some(HarnessBug::ForgetPromise) => {
                records.retain(|record| !matches!(record, Record::Promised(_)))
            }
            Some(HarnessBug::ForgetAccepted) => {
                records.retain(|record| !matches!(record, Record::Accepted { .. }));
            }
            Some(HarnessBug::ReuseRounds) => {
                records.retain(
                    |record| !matches!(record, Record::Promised(ballot) if ballot.node == id),
                );
            }
            _ => {}
        }
        let granted_us = node.longest_lease_us;
        let on_disk = OnDisk {
            snapshot_below: store.applied_below,
            records,
            granted_us,
            ..OnDisk::default()
        };
        let mut settings = node.settings.clone();
        settings.incarnation = incarnation;
        settings.seed = settings.seed.wrapping_add(incarnation);
        let mut output = Output::default();
        let replica = Replica::start(settings, configuration, on_disk, now, &mut output);
        let Configuration { number, slot, .. } = *replica.configuration();
        let is_missing_slots = replica.first_unchosen() <= slot;
        node.process = Some(Process {
            checkpoint: replica.checkpoint(),
            replica,
            incarnation,
            store,
            pending: BTreeMap::new(),
            reads: BTreeMap::new(),
            ready: Vec::new(),
        });
        // A node that knows a configuration must also know all chosen entries up to that
        // configuration's slot. Otherwise it could never lead: it would have to propose values for
        // the missing slots, but ballots of the new configuration are not valid for those slots.
        if is_missing_slots && !self.nodes_with_log_gap.contains(&id) {
            self.checker
                .fail(format!("{id} knows configuration {number}, but not all slots below it"));
        }
        self.checker.restarted(id, store.applied_below);
        self.trace.line(|| format!("{id} starts"));
        self.process_output(id, output);
        self.exchange_store_versions(id);
    }

    /// Simulates a power failure on a node. The first `kept_groups` unsynced record groups in its
    /// journal are kept, and the rest are lost.
    pub fn crash(&mut self, id: NodeId, kept_groups: usize) {
        let node = self.node(id);
        let Some(process) = node.process.take() else { return };
        let unsynced = node.disk.unsynced_count();
        let written_out = node.disk.lose_power(kept_groups);
        self.checker.synced(id, &written_out);
        self.coverage.count(Rare::Restarted);
        if process.replica.leading().is_some() {
            self.coverage.count(Rare::RestartWhileLeading);
        }
        if process.replica.preparing().is_some() {
            self.coverage.count(Rare::RestartWhilePreparing);
        }
        if unsynced > 0 && kept_groups > 0 {
            self.coverage.count(Rare::RecordsSurvived);
        }
        if unsynced > kept_groups {
            self.coverage.count(Rare::RecordsLost);
        }
        let lost = unsynced.saturating_sub(kept_groups);
        self.trace.line(|| {
            let lost =
                if lost > 0 { format!(", {lost} unsynced groups lost") } else { String::new() };
            format!("{id} crashes{lost}")
        });
    }

    /// Makes the newest snapshot of a stopped node unreadable. If the journal is missing slots
    /// above the older snapshot, the node must fetch them from its peers. Only one node may have
    /// such a gap, because chosen entries could be lost if several did.
    pub fn corrupt_newest_snapshot(&mut self, id: NodeId) {
        let allows_log_gap = id == NodeId(1) && self.nodes.len() > 1 && self.allows_log_gap;
        let node = self.node(id);
        let [.., older, newest] = node.disk.snapshots.as_slice() else { return };
        let below = older.below;
        let configuration = older.configuration.number;
        let has_log_gap = !node.disk.journal_has_chosen(below..newest.below);
        if node.process.is_some() || (has_log_gap && !allows_log_gap) {
            return;
        }
        node.disk.snapshots.pop();
        self.checker.snapshot_corrupted(id, below, configuration);
        self.coverage.count(Rare::OldSnapshotUsed);
        if has_log_gap {
            self.coverage.count(Rare::LogGap);
            self.nodes_with_log_gap.insert(id);
        }
        self.trace
            .line(|| format!("{id}'s newest snapshot is corrupt; the one below {below} remains"));
    }

    /// Exchanges supported store versions between a new process and the running ones.
    fn exchange_store_versions(&mut self, id: NodeId) {
        let newest = self.nodes[&id].settings.store_version_newest;
        self.checker.set_supported_store_version(id, newest);
        for peer in self.ids() {
            if peer == id || !self.is_up(peer) {
                continue;
            }
            let theirs = self.nodes[&peer].settings.store_version_newest;
            self.call(id, |replica, _, _| replica.set_peer_store_version(peer, Some(theirs)));
            self.call(peer, |replica, _, _| replica.set_peer_store_version(id, Some(newest)));
        }
    }

    // ---- process events ---------------------------------------------------------------------

    /// Calls the replica of node `id` once, then processes its output as the event loop would.
    fn call<T>(
        &mut self,
        id: NodeId,
        act: impl FnOnce(&mut Replica, Now, &mut Output) -> T,
    ) -> Option<T> {
        let now = self.now(id);
        let process = self.node(id).process.as_mut()?;
        let mut output = Output::default();
        let result = act(&mut process.replica, now, &mut output);
        self.process_output(id, output);
        // Deliver all remaining chosen slots now. The real event loop does this in its next
        // iterations.
        while let Some(process) = self.node(id).process.as_mut()
            && process.replica.has_more_chosen()
        {
            let mut output = Output::default();
            process.replica.deliver_next_chunk(now, &mut output);
            self.process_output(id, output);
        }
        Some(result)
    }

    pub fn tick(&mut self, id: NodeId) {
        let late_us = if self.bug == Some(HarnessBug::HeartbeatStampedLate) { 30_000 } else { 0 };
        self.call(id, |replica, mut now, output| {
            now.mono_us += late_us;
            replica.tick(now, output);
        });
    }

    pub fn deliver(&mut self, envelope: Envelope) {
        let (from, to) = (envelope.from, envelope.to);
        if !self.is_up(to) {
            return;
        }
        self.trace.line(|| format!("{from} → {to} {}", describe::message(&envelope.message)));
        match &envelope.message {
            Message::Chosen { .. } => self.coverage.count(Rare::ChosenByMessage),
            Message::Promise { to_slot, entries, .. } => {
                if to_slot.is_some() {
                    self.coverage.count(Rare::ChunkedPromise);
                }
                if entries.iter().any(|entry| entry.value.is_none()) {
                    self.coverage.count(Rare::PromiseOmitted);
                }
            }
            _ => {}
        }
        let is_heartbeat = matches!(envelope.message, Message::Heartbeat(_));
        let is_early = is_heartbeat && self.bug == Some(HarnessBug::GrantStampedEarly);
        let early_us = if is_early { 30_000 } else { 0 };
        self.call(to, |replica, mut now, output| {
            now.mono_us = now.mono_us.saturating_sub(early_us);
            replica.step(now, envelope, output);
        });
    }

    pub fn take_over(&mut self, id: NodeId) {
        self.call(id, |replica, now, output| replica.take_over(now, output));
    }

    pub fn connected(&mut self, id: NodeId, peer: NodeId) {
        let newest = self.nodes[&peer].settings.store_version_newest;
        self.call(id, |replica, now, output| {
            replica.set_peer_store_version(peer, Some(newest));
            replica.connected(now, peer, output);
        });
    }

    pub fn disconnected(&mut self, id: NodeId, peer: NodeId) {
        self.trace.line(|| format!("{id} loses its connection to {peer}"));
        self.call(id, |replica, now, output| replica.disconnected(now, peer, output));
    }

    pub fn set_can_accept(&mut self, id: NodeId, can_accept: bool) {
        if !can_accept {
            self.coverage.count(Rare::CannotAccept);
        }
        self.call(id, |replica, _, _| replica.set_can_accept(can_accept));
    }

    /// Proposes a client's write. Returns `None` if the node is down.
    pub fn propose(&mut self, id: NodeId, payload: &str) -> Option<Result<BatchId, Rejection>> {
        let now = self.now(id);
        let process = self.node(id).process.as_mut()?;
        let mut output = Output::default();
        let result = process.replica.propose(now, payload.to_owned().into(), &mut output);
        match result {
            Ok(batch) => {
                let ballot = process.replica.leading().unwrap_or_default();
                if process.pending.insert(batch, ballot).is_some() {
                    self.checker.fail(format!("{id} used the same batch id twice"));
                }
            }
            Err(Rejection::WindowFull) => self.coverage.count(Rare::WindowFull),
            Err(Rejection::NotLeading { .. }) => {}
        }
        self.process_output(id, output);
        Some(result)
    }

    /// Asks the leader `id` to transfer its leadership.
    pub fn transfer_leadership(
        &mut self,
        id: NodeId,
        to: Option<NodeId>,
    ) -> Option<TransferResult> {
        self.call(id, |replica, now, output| replica.transfer_leadership(now, to, output))
    }

    /// Asks the leader `id` for a configuration change, as an operator does.
    pub fn change(
        &mut self,
        id: NodeId,
        change: &Change,
    ) -> Option<Result<BatchId, ChangeRejection>> {
        let now = self.now(id);
        let process = self.node(id).process.as_mut()?;
        let mut output = Output::default();
        let result = process.replica.change(now, change, &mut output);
        match &result {
            Ok(batch) => {
                let ballot = process.replica.leading().unwrap_or_default();
                process.pending.insert(*batch, ballot);
            }
            Err(_) => self.coverage.count(Rare::ChangeRejected),
        }
        self.process_output(id, output);
        Some(result)
    }

    /// Simulates an operator telling node `id` to fetch newer log entries from `peer`.
    pub fn request_catch_up(&mut self, id: NodeId, peer: NodeId) {
        self.trace.line(|| format!("{id} catches up from {peer} at an operator's request"));
        self.call(id, |replica, _, output| replica.catch_up_from(peer, output));
    }

    pub fn has_tombstone(&self, id: NodeId) -> bool {
        self.nodes[&id].has_tombstone
    }

    /// Stops a node permanently, because configuration `number` removed it.
    pub fn write_tombstone(&mut self, id: NodeId, number: u32) {
        self.checker.removed(id, number);
        let node = self.node(id);
        node.has_tombstone = true;
        node.process = None;
    }

    /// Returns all members, and the removed nodes that have not stopped yet.
    pub fn members(&self) -> Vec<NodeId> {
        let configuration = self.checker.configuration();
        let concerns = |id: &NodeId| {
            configuration.contains(*id)
                || (configuration.removed.contains(id) && !self.has_tombstone(*id))
        };
        self.nodes.keys().copied().filter(concerns).collect()
    }

    // ---- disks ------------------------------------------------------------------------------

    /// Completes a journal fsync that covers all record groups with an index below `end`.
    pub fn sync(&mut self, id: NodeId, end: usize) {
        let node = self.node(id);
        if node.process.is_none() {
            return;
        }
        let (records, position) = node.disk.sync(end);
        self.checker.synced(id, &records);
        if self.bug == Some(HarnessBug::SpeakBeforeSync) {
            return;
        }
        if let Some(position) = position {
            self.call(id, |replica, now, output| replica.durable(now, position, output));
        }
    }

    /// Returns the current state of the store, to be written as a snapshot.
    pub fn snapshot(&self, id: NodeId) -> Option<Snapshot> {
        let process = self.process(id)?;
        Some(Snapshot {
            below: process.store.applied_below,
            hash: process.store.hash,
            configuration: match self.bug {
                Some(HarnessBug::SnapshotOfTheFirstMembers) => self.configuration.clone(),
                _ => process.replica.configuration().clone(),
            },
        })
    }

    /// Adds a synced snapshot of the node's store to its disk, and trims the log entries that the
    /// previous snapshot covers.
    pub fn snapshot_synced(&mut self, id: NodeId, snapshot: Snapshot) {
        let below = snapshot.below;
        let configuration = snapshot.configuration.number;
        let bug = self.bug;
        let node = self.node(id);
        if node.process.is_none() {
            return;
        }
        node.disk.keep_snapshot(snapshot);
        let mut first_kept = match node.disk.snapshots.as_slice() {
            [older, _newest] => older.below,
            _ => Slot::FIRST,
        };
        if bug == Some(HarnessBug::TrimWithoutSnapshot) {
            let replica = node.process.as_ref().map(|process| &process.replica);
            first_kept = replica.map_or(first_kept, Replica::first_unchosen);
        }
        self.checker.snapshot_synced(id, below, configuration);
        self.trace.line(|| format!("{id} has a snapshot below {below}, trims below {first_kept}"));
        self.call(id, |replica, _, output| replica.trim(first_kept, output));
    }

    /// Drops the store before a peer's snapshot is loaded, because there is not enough memory for
    /// two stores.
    pub fn give_up_store(&mut self, id: NodeId) {
        self.call(id, Replica::discard_store);
    }

    /// Loads a synced snapshot from a peer and reports it to the replica.
    pub fn install(&mut self, id: NodeId, snapshot: Snapshot) {
        let Some(process) = self.node(id).process.as_mut() else { return };
        let below = snapshot.below;
        if below <= process.store.applied_below {
            // Report the snapshot to the replica even though it is outdated, to test that the
            // replica ignores late and duplicate snapshots (PITFALLS 69).
            self.coverage.count(Rare::SnapshotIgnored);
        } else {
            process.store = Store { applied_below: below, hash: snapshot.hash };
            self.coverage.count(Rare::SnapshotInstalled);
            if self.bug != Some(HarnessBug::InstallBeforeSync) {
                self.node(id).disk.keep_snapshot(snapshot.clone());
                self.checker.snapshot_synced(id, below, snapshot.configuration.number);
            }
            self.checker.installed(id, below);
        }
        self.trace.line(|| format!("{id} installs a snapshot below {below}"));
        let configuration = snapshot.configuration;
        self.call(id, |replica, now, output| replica.install(now, below, configuration, output));
    }

    /// Returns true if all running members have applied all chosen entries and have the same state.
    pub fn has_converged(&self) -> bool {
        let stores: BTreeSet<(Slot, u64)> = self
            .members()
            .into_iter()
            .filter_map(|id| self.process(id))
            .map(|process| (process.store.applied_below, process.store.hash))
            .collect();
        stores.len() == 1
            && stores.first().is_some_and(|(below, _)| *below > self.checker.last_chosen())
    }
}
