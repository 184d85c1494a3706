//! Simulates a cluster for one seed: clients send requests while faults of all kinds are injected,
//! and then the faults stop.
//!
//! Each seed first draws its own settings (swarm testing): the number of nodes, the election
//! strategy, and the kinds and frequency of faults. This improves coverage: for example, a run
//! without partitions reaches states that partitions would prevent. After the last fault, the
//! cluster must recover within a time limit: it has a single leader, it makes progress, all members
//! have the same log, and every client has received its reply.

mod changes;
mod fault_free;
mod faults;
mod plan;

use std::collections::{BTreeMap, BTreeSet};

use paxos::{Envelope, NodeId, Settings};

use plan::Plan;

pub use plan::FEATURES;

use super::chance::Chance;
use super::clock::{Clock, TRUE_SPEED_PPM};
use super::cluster::{Cluster, LeasedRead};
use super::coverage::{Coverage, Rare};
use super::disk::Snapshot;
use super::harness_bug::HarnessBug;
use super::seeds::{InjectedFault, Omissions, RunResult, catch_panic};

/// Clock speeds in ppm. The slowest clock is 20% slower than the fastest one, which is the drift
/// bound.
const SPEEDS_PPM: [u64; 3] = [890_000, TRUE_SPEED_PPM, 1_110_000];
const MS: u64 = 1_000;
const SECOND: u64 = 1_000_000;
const TICK_US: u64 = 5 * MS;
/// Time limit for recovery after the last fault.
const RECOVERY_US_MAX: u64 = 15 * SECOND;
/// How long the recovered cluster is observed. Its leader must not be replaced during this time.
const OBSERVATION_US: u64 = 600 * MS;

#[derive(Debug)]
enum Event {
    Deliver(Envelope),
    /// A node handles a tick. Ticks scheduled before the node's last restart are ignored.
    Tick {
        node: NodeId,
        incarnation: u64,
    },
    SyncCompleted {
        node: NodeId,
        incarnation: u64,
        end: usize,
    },
    StartSnapshot(NodeId),
    SnapshotSynced {
        node: NodeId,
        incarnation: u64,
        snapshot: Snapshot,
    },
    SnapshotArrives {
        to: NodeId,
        snapshot: Snapshot,
    },
    Install {
        to: NodeId,
        incarnation: u64,
        snapshot: Snapshot,
    },
    Propose,
    Read,
    /// Second step of a leased read: the leader has already read its store, and now checks that it
    /// still holds the lease.
    CheckLease(LeasedRead),
    Fault,
    Change,
    /// An operator gives the address of a current voter to nodes whose configuration is so old that
    /// all the members they know have been removed.
    Introduce,
    Restart(NodeId),
    Disconnected {
        node: NodeId,
        peer: NodeId,
    },
    Connected {
        node: NodeId,
        peer: NodeId,
    },
    CanAcceptAgain(NodeId),
}

/// The result of a run with one seed.
pub type Outcome = RunResult<Coverage>;

/// The arguments of a simulation run.
#[derive(Clone, Debug, Default)]
pub struct Run {
    pub seed: u64,
    pub bug: Option<HarnessBug>,
    pub omissions: Omissions,
    pub trace_lines_max: Option<usize>,
}

pub fn run(run: Run) -> Outcome {
    let mut simulation = Simulation::new(run);
    let panicked = catch_panic(|| simulation.simulate());
    Outcome {
        violation: simulation.cluster.checker.violation.take().or(panicked),
        trace: simulation.cluster.trace.lines.iter().cloned().collect(),
        steps: simulation.steps,
        injected_faults: simulation.injected_faults,
        clients: 1,
        virtual_us: simulation.cluster.time_us,
        acknowledged: simulation.cluster.checker.acknowledged_count() as u64,
        recovery_us: simulation.recovery_us,
        plan: format!("{:?}", simulation.plan),
        coverage: simulation.cluster.coverage,
    }
}

struct Simulation {
    plan: Plan,
    chance: Chance,
    settings_chance: Chance,
    /// If true, a node ticks only when its next timer is due, like the real event loop. If false,
    /// all nodes tick at short, fixed intervals.
    ticks_on_demand: bool,
    omissions: Omissions,
    /// Number of random faults generated so far, including those omitted from a shrunk run.
    faults_drawn: u64,
    /// The faults that were injected.
    injected_faults: Vec<InjectedFault>,
    cluster: Cluster,
    queue: BTreeMap<(u64, u64), Event>,
    sequence: u64,
    steps: u64,
    cut: BTreeSet<(NodeId, NodeId)>,
    /// For each link, the latest arrival time of all messages sent so far.
    last_arrival_us: BTreeMap<(NodeId, NodeId), u64>,
    paused_until: BTreeMap<NodeId, u64>,
    /// Paused nodes that also lose their incoming messages, each with the start of the pause.
    suspended: BTreeMap<NodeId, u64>,
    /// For each disk with an fsync in progress, the time at which it started.
    syncing_since_us: BTreeMap<NodeId, u64>,
    hung: BTreeSet<NodeId>,
    fault_free: bool,
    are_clients_active: bool,
    proposed: u64,
    recovery_us: u64,
}

impl Simulation {
    fn new(run: Run) -> Simulation {
        let mut chance = Chance::new(run.seed);
        let mut plan = Plan::draw(&mut chance, run.seed);
        plan.omit(&run.omissions);
        let window = *chance.pick(&[1, 4, 32, 256]);
        let chunk_bytes = *chance.pick(&[1, 100, 256 << 10]);
        let priorities = chance.one_in(4);
        let strategy = plan.strategy;
        let seed = run.seed;
        let plain = plan.mixed_leases;
        let mut cluster = Cluster::new((plan.voters, plan.learners, plan.spares), |id| {
            let mut settings = Settings::new(id, 0, seed ^ u64::from(id.0));
            settings.election = strategy;
            settings.lease_terms.lease_us = plan.lease_us;
            settings.takes_part_in_leases = !plain || id.0 % 2 == 1;
            settings.limits.window_slots = window;
            settings.limits.chunk_bytes = chunk_bytes;
            settings.priority = if priorities { id.0 % 2 } else { 0 };
            settings
        });
        cluster.bug = run.bug;
        cluster.trace.enabled = run.trace_lines_max.is_some();
        cluster.trace.lines_max = run.trace_lines_max.unwrap_or(0);
        let drift = chance.one_in(3);
        let wall = chance.one_in(4);
        let segment_groups = *chance.pick(&[4, 50, usize::MAX]);
        for node in cluster.nodes.values_mut() {
            node.segment_groups = segment_groups;
            node.clock = Clock {
                offset_us: chance.below(100 * SECOND),
                speed_ppm: if drift { *chance.pick(&SPEEDS_PPM) } else { TRUE_SPEED_PPM },
                wall_offset_ms: if wall {
                    chance.below(730 * 86_400_000) as i64 - 365 * 86_400_000
                } else {
                    0
                },
            };
        }
        Simulation {
            plan,
            chance,
            settings_chance: Chance::new(seed ^ 0x7a11),
            ticks_on_demand: seed % 2 == 1,
            omissions: run.omissions,
            faults_drawn: 0,
            injected_faults: Vec::new(),
            cluster,
            queue: BTreeMap::new(),
            sequence: 0,
            steps: 0,
            cut: BTreeSet::new(),
            last_arrival_us: BTreeMap::new(),
            paused_until: BTreeMap::new(),
            suspended: BTreeMap::new(),
            syncing_since_us: BTreeMap::new(),
            hung: BTreeSet::new(),
            fault_free: false,
            are_clients_active: true,
            proposed: 0,
            recovery_us: 0,
        }
    }

    fn simulate(&mut self) {
        for id in self.cluster.ids() {
            self.start(id);
            if self.plan.snapshot_every_us > 0 {
                let phase_us = self.chance.below(self.plan.snapshot_every_us);
                self.after(phase_us, Event::StartSnapshot(id));
            }
        }
        self.after(0, Event::Propose);
        if self.plan.read_every_us > 0 {
            self.after(0, Event::Read);
        }
        self.after(self.plan.fault_every_us, Event::Fault);
        if self.plan.change_every_us > 0 {
            self.after(self.plan.change_every_us, Event::Change);
        }
        let end_us = self.plan.faults_us;
        self.run_while(|simulation| simulation.cluster.time_us < end_us);
        self.stop_faults();
        if self.has_violation() {
            return;
        }
        self.expect_progress();
        self.expect_convergence();
        self.expect_stable_leader();
    }

    fn has_violation(&self) -> bool {
        self.cluster.checker.violation.is_some()
    }

    /// Runs until `should_continue` returns false or there is a violation.
    fn run_while(&mut self, mut should_continue: impl FnMut(&Simulation) -> bool) {
        self.collect();
        while !self.has_violation() && should_continue(self) {
            let Some(((at_us, _), event)) = self.queue.pop_first() else { return };
            self.cluster.time_us = self.cluster.time_us.max(at_us);
            self.steps += 1;
            self.handle(event);
            self.collect();
        }
    }

    // ---- events -------------------------------------------------------------------------------

    fn after(&mut self, delay_us: u64, event: Event) {
        self.sequence += 1;
        self.queue.insert((self.cluster.time_us + delay_us, self.sequence), event);
    }

    /// Returns the time until the node's next tick. With half of the seeds, a node ticks only when
    /// its next timer is due, like the real event loop. The other seeds verify that more frequent
    /// ticks also work.
    fn tick_delay_us(&self, node: NodeId) -> u64 {
        let (now, replica) = (self.cluster.now(node), self.cluster.replica(node));
        match replica.filter(|_| self.ticks_on_demand) {
            Some(replica) => replica.next_due_us(now).saturating_sub(now.mono_us).max(TICK_US),
            None => TICK_US,
        }
    }

    fn handle(&mut self, event: Event) {
        if let Some(node) = event.handling_node()
            && let Some(&until_us) = self.paused_until.get(&node)
        {
            if until_us > self.cluster.time_us {
                if self.suspended.contains_key(&node) && matches!(event, Event::Deliver(_)) {
                    return;
                }
                let wait_us = until_us - self.cluster.time_us;
                return self.after(wait_us, event);
            }
            self.wake(node);
        }
        match event {
            Event::Deliver(envelope) => {
                if !self.cut.contains(&(envelope.from, envelope.to)) {
                    self.cluster.deliver(envelope);
                }
            }
            Event::Tick { node, incarnation } => {
                if self.incarnation(node) == Some(incarnation) {
                    self.watch_disk(node);
                    self.cluster.tick(node);
                    self.after(self.tick_delay_us(node), Event::Tick { node, incarnation });
                }
            }
            Event::SyncCompleted { node, incarnation, end } => {
                self.complete_sync(node, incarnation, end)
            }
            Event::StartSnapshot(node) => self.start_snapshot(node),
            Event::SnapshotSynced { node, incarnation, snapshot } => {
                if self.incarnation(node) == Some(incarnation) {
                    self.cluster.snapshot_synced(node, snapshot);
                }
            }
            Event::SnapshotArrives { to, snapshot } => {
                if let Some(incarnation) = self.incarnation(to) {
                    let delay_us = self.chance.between(MS, 40 * MS);
                    self.after(delay_us, Event::Install { to, incarnation, snapshot });
                }
            }
            Event::Install { to, incarnation, snapshot } => {
                match self.incarnation(to) == Some(incarnation) {
                    true => self.cluster.install(to, snapshot),
                    false => self.cluster.coverage.count(Rare::InstallInterrupted),
                }
            }
            Event::Propose => self.propose(),
            Event::Read => self.read(),
            Event::CheckLease(leased_read) => {
                if !self.cluster.finish_leased_read(leased_read) && self.are_clients_active {
                    self.cluster.read_by_quorum(leased_read.node);
                }
            }
            Event::Fault => self.fault(),
            Event::Change => self.change(),
            Event::Introduce => self.introduce(),
            Event::Restart(node) => {
                self.upgrade(node);
                self.start(node);
            }
            Event::Disconnected { node, peer } => {
                if self.cluster.is_up(node) {
                    self.cluster.disconnected(node, peer);
                }
            }
            Event::Connected { node, peer } => self.cluster.connected(node, peer),
            Event::CanAcceptAgain(node) => self.cluster.set_can_accept(node, true),
        }
    }

    fn incarnation(&self, node: NodeId) -> Option<u64> {
        self.cluster.process(node).map(|process| process.incarnation)
    }

    /// Collects the results of the last step: messages to send, disks to sync, snapshots to
    /// transfer.
    fn collect(&mut self) {
        for envelope in std::mem::take(&mut self.cluster.outbox) {
            self.transmit(envelope);
        }
        for (from, to) in std::mem::take(&mut self.cluster.snapshots_wanted) {
            if let Some(snapshot) = self.cluster.nodes[&from].disk.snapshots.last().cloned()
                && !self.cut.contains(&(from, to))
            {
                let delay_us = self.chance.between(MS, 100 * MS);
                self.after(delay_us, Event::SnapshotArrives { to, snapshot });
            }
        }
        for node in self.cluster.ids() {
            self.begin_sync(node);
        }
    }

    fn transmit(&mut self, envelope: Envelope) {
        let link = (envelope.from, envelope.to);
        let lossy = !self.fault_free;
        if self.cut.contains(&link) || (lossy && self.chance.ppm(self.plan.loss_ppm)) {
            return;
        }
        if lossy && self.chance.ppm(self.plan.duplicate_ppm) {
            let delay_us = self.chance.below(300 * MS);
            self.after(delay_us, Event::Deliver(envelope.clone()));
        }
        let (low, high) = if self.fault_free { (40, 300) } else { self.plan.delay_us };
        let mut delay_us = self.chance.between(low, high);
        if lossy && self.chance.ppm(self.plan.slow_ppm) {
            delay_us += self.chance.below(SECOND);
        }
        let mut arrival_us = self.cluster.time_us + delay_us;
        if self.plan.in_order {
            let last_us = self.last_arrival_us.entry(link).or_default();
            arrival_us = arrival_us.max(*last_us);
            *last_us = arrival_us;
        }
        self.after(arrival_us - self.cluster.time_us, Event::Deliver(envelope));
    }

    fn begin_sync(&mut self, node: NodeId) {
        let disk = &self.cluster.nodes[&node].disk;
        let Some(incarnation) = self.incarnation(node) else { return };
        if disk.unsynced_count() == 0 || self.syncing_since_us.contains_key(&node) {
            return;
        }
        let end = disk.end();
        let (low, high) = if self.fault_free { (80, 200) } else { self.plan.sync_us };
        let mut delay_us = self.chance.between(low, high);
        if !self.fault_free && self.chance.ppm(self.plan.stall_ppm) {
            delay_us += self.chance.below(2 * SECOND);
        }
        self.syncing_since_us.insert(node, self.cluster.time_us);
        self.after(delay_us, Event::SyncCompleted { node, incarnation, end });
    }

    /// Simulates the detection of a stalled disk. Once an fsync has been running for 500 ms, marks
    /// the node as unable to accept entries until the fsync completes.
    fn watch_disk(&mut self, node: NodeId) {
        let hangs = self
            .syncing_since_us
            .get(&node)
            .is_some_and(|since_us| self.cluster.time_us - since_us >= 500 * MS);
        let was_hung = self.hung.contains(&node);
        if hangs && !was_hung {
            self.hung.insert(node);
            self.cluster.set_can_accept(node, false);
        } else if was_hung && !hangs {
            self.hung.remove(&node);
            self.cluster.set_can_accept(node, true);
        }
    }

    fn complete_sync(&mut self, node: NodeId, incarnation: u64, end: usize) {
        if self.incarnation(node) == Some(incarnation) {
            self.syncing_since_us.remove(&node);
            self.cluster.sync(node, end);
        }
    }

    fn start_snapshot(&mut self, node: NodeId) {
        self.after(self.plan.snapshot_every_us, Event::StartSnapshot(node));
        let newest = self.cluster.nodes[&node].disk.snapshots.last().map(|snapshot| snapshot.below);
        if let Some(snapshot) = self.cluster.snapshot(node)
            && newest.is_none_or(|newest| snapshot.below > newest)
            && let Some(incarnation) = self.incarnation(node)
        {
            let delay_us = self.chance.between(MS, 60 * MS);
            self.after(delay_us, Event::SnapshotSynced { node, incarnation, snapshot });
        }
    }

    // ---- clients ------------------------------------------------------------------------------

    /// Returns the node that a client contacts: usually a leader, sometimes any node.
    fn pick_client_target(&mut self) -> NodeId {
        let leaders = self.cluster.leaders();
        if leaders.is_empty() || self.chance.one_in(8) {
            let ids = self.cluster.ids();
            return *self.chance.pick(&ids);
        }
        self.chance.pick(&leaders).0
    }

    fn propose(&mut self) {
        let delay_us = self.chance.between(1, 2 * self.plan.propose_every_us);
        self.after(delay_us, Event::Propose);
        if !self.are_clients_active && !self.has_undecided_batch() {
            return;
        }
        let node = self.pick_client_target();
        for _ in 0..self.chance.between(1, 4) {
            if !self.paused_until.contains_key(&node) {
                self.proposed += 1;
                let payload = format!("w{}", self.proposed);
                self.cluster.propose(node, &payload);
            }
        }
    }

    fn read(&mut self) {
        let delay_us = self.chance.between(1, 2 * self.plan.read_every_us);
        self.after(delay_us, Event::Read);
        let node = self.pick_client_target();
        if !self.are_clients_active || self.paused_until.contains_key(&node) {
            return;
        }
        let follows = self.cluster.replica(node).is_some_and(|replica| replica.leading().is_none());
        if follows && self.chance.one_in(2) {
            self.cluster.read_at_follower(node);
        } else if self.chance.one_in(2)
            && let Some(leased_read) = self.cluster.leased_read(node)
        {
            let delay_us = self.chance.below(150 * MS);
            self.after(delay_us, Event::CheckLease(leased_read));
        } else {
            self.cluster.read(node);
        }
    }

    fn start(&mut self, node: NodeId) {
        if self.cluster.is_up(node) {
            return;
        }
        self.cluster.start(node);
        let phase_us = self.chance.below(TICK_US);
        if let Some(incarnation) = self.incarnation(node) {
            self.after(phase_us, Event::Tick { node, incarnation });
        }
        if self.plan.reports_connection_changes {
            for peer in self.cluster.ids() {
                if peer != node {
                    let delay_us = self.chance.below(3 * MS);
                    self.after(delay_us, Event::Connected { node: peer, peer: node });
                    self.after(delay_us, Event::Connected { node, peer });
                }
            }
        }
    }
}

impl Event {
    /// Returns the node that handles this event, or `None` if no single node does. If this node is
    /// paused, the event is deferred.
    fn handling_node(&self) -> Option<NodeId> {
        match self {
            Event::Deliver(envelope) => Some(envelope.to),
            Event::Tick { node, .. }
            | Event::SyncCompleted { node, .. }
            | Event::StartSnapshot(node)
            | Event::SnapshotSynced { node, .. }
            | Event::Disconnected { node, .. }
            | Event::Connected { node, .. }
            | Event::CanAcceptAgain(node) => Some(*node),
            Event::CheckLease(leased_read) => Some(leased_read.node),
            Event::SnapshotArrives { to, .. } | Event::Install { to, .. } => Some(*to),
            Event::Propose
            | Event::Read
            | Event::Fault
            | Event::Change
            | Event::Introduce
            | Event::Restart(_) => None,
        }
    }
}
