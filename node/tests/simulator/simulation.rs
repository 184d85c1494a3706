//! Simulates one cluster from one seed, in virtual time. Whole nodes run on faulty disks while
//! clients send requests and faults of every kind are injected. A fault-free recovery phase
//! follows.
//!
//! All random choices derive from the seed, so a failing seed fails the same way every time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use node::snapshot::Done;
use paxos::{Configuration, NodeId, Now};
use workload::check::{Limits, Verdict, linearizable};
use workload::encodings;
use workload::history::{self, Action, History};

use super::MS;
use super::actors::Actors;
use super::broken::Broken;
use super::chance::Chance;
use super::checker::Checker;
use super::clients::Clients;
use super::coverage::{Coverage, Rare};
use super::feed::Feed;
use super::gateways::{Direction, Gateways};
use super::identities::Backup;
use super::iterations::describe;
use super::machine::{Connection, Machine, Process};
use super::plan::Plan;
use super::seeds::{InjectedFault, Omissions, RunResult, catch_panic};
use super::setup::{configuration, formatted};

pub enum Event {
    Deliver {
        from: NodeId,
        /// Identifies the process that sent the frame.
        nonce: u64,
        to: NodeId,
        frame: Bytes,
    },
    /// Runs an iteration of the consensus thread. It handles the collected input, or work that the
    /// last iteration could not finish.
    Iteration {
        node: NodeId,
        nonce: u64,
    },
    /// Runs an iteration of the data thread.
    DataIteration {
        node: NodeId,
        nonce: u64,
    },
    Tick {
        node: NodeId,
        nonce: u64,
    },
    /// Appends the pending records. A `Sync` event follows. If the disk has no space, both events
    /// are repeated later.
    Append {
        node: NodeId,
        nonce: u64,
    },
    Sync {
        node: NodeId,
        nonce: u64,
    },
    ReadJournal {
        node: NodeId,
        nonce: u64,
    },
    FileTask {
        node: NodeId,
        nonce: u64,
    },
    FileTaskDone {
        node: NodeId,
        nonce: u64,
        done: Done,
    },
    Connected {
        node: NodeId,
        peer: NodeId,
    },
    Disconnected {
        node: NodeId,
        peer: NodeId,
    },
    Request {
        node: NodeId,
        nonce: u64,
        connection: Connection,
        bytes: Bytes,
    },
    HangUp {
        node: NodeId,
        nonce: u64,
        connection: Connection,
    },
    Reply {
        connection: Connection,
        bytes: Bytes,
    },
    Closed {
        connection: Connection,
    },
    Act {
        client: usize,
    },
    ClientTimeout {
        client: usize,
        replies: u64,
    },
    /// Starts a new group of blocked clients and subscribers (`actors.rs`).
    Round,
    ActorSends {
        connection: Connection,
    },
    ActorLeaves {
        connection: Connection,
    },
    /// Lets the feed clients (`feed.rs`) send their next commands.
    Feed,
    /// Ends a gateway's current event-loop iteration and flushes its output.
    GatewayFlush {
        gateway: usize,
    },
    GatewayTick {
        gateway: usize,
    },
    /// Bytes arrive on one of a gateway's connections.
    Flow {
        connection: Connection,
        direction: Direction,
    },
    /// A signal tells the process to stop.
    Stop {
        node: NodeId,
        nonce: u64,
    },
    Fault,
    /// Connects `hub` to all other nodes, and cuts all links between the other nodes.
    Constrain {
        hub: NodeId,
    },
    /// An operator changes the members or the cluster settings.
    Change,
    /// An operator gives the address of a current voter to nodes that do not have the latest
    /// configuration.
    Introduce,
    PowerCut {
        node: NodeId,
        nonce: u64,
    },
    /// A disk stops after a few more writes, and then the power fails.
    CutInWrite {
        node: NodeId,
        nonce: u64,
    },
    Scrub {
        node: NodeId,
        nonce: u64,
    },
    Start {
        node: NodeId,
    },
    RestoreSpace {
        node: NodeId,
    },
    /// A new process retries its handshakes.
    Handshake {
        node: NodeId,
        nonce: u64,
    },
    /// The node's disks lose their newest records.
    MakeStale {
        node: NodeId,
    },
}

/// The arguments of a simulation run.
#[derive(Clone, Debug, Default)]
pub struct Run {
    pub seed: u64,
    pub broken: Option<Broken>,
    pub omissions: Omissions,
    pub trace_lines_max: Option<usize>,
}

/// The result of a run.
pub type Outcome = RunResult<Coverage>;

pub struct Simulation {
    pub(super) seed: u64,
    pub(super) plan: Plan,
    pub(super) broken: Option<Broken>,
    pub(super) omissions: Omissions,
    /// Number of random faults generated so far, including those omitted from a shrunk run.
    /// `injected_faults` holds the faults that were actually injected.
    pub(super) faults_drawn: u64,
    pub(super) injected_faults: Vec<InjectedFault>,
    pub(super) chance: Chance,
    pub(super) machines: BTreeMap<NodeId, Machine>,
    pub(super) clients: Clients,
    pub(super) actors: Actors,
    pub(super) gateways: Gateways,
    pub(super) feed: Feed,
    pub(super) checker: Checker,
    pub(super) coverage: Coverage,
    pub(super) time_us: u64,
    pub(super) queue: BTreeMap<(u64, u64), Event>,
    pub(super) cut: BTreeSet<(NodeId, NodeId)>,
    pub(super) last_arrival_us: BTreeMap<(NodeId, NodeId), u64>,
    /// For each slow link, the time until which it is busy with bulk data.
    pub(super) bulk_free_us: BTreeMap<(NodeId, NodeId), u64>,
    pub(super) paused_until_us: BTreeMap<NodeId, u64>,
    /// The paused nodes that also lose the messages sent to them.
    pub(super) suspended: BTreeSet<NodeId>,
    /// Nodes that have lost fsynced data. The remaining voters always form a quorum without them.
    pub(super) lost_data: BTreeSet<NodeId>,
    /// Nodes whose files were corrupted at some point in the run. Unlike the nodes in `lost_data`,
    /// they may form a majority.
    pub(super) corrupted: BTreeSet<NodeId>,
    /// Configuration changes that were requested from leaders. Each item has the new configuration,
    /// and the coverage event to count if it is chosen.
    pub(super) requested_changes: Vec<(Configuration, Option<Rare>)>,
    /// The nodes whose disks were made stale, each with a backup of its up-to-date disks from
    /// before the loss.
    pub(super) current_dirs: BTreeMap<NodeId, Backup>,
    /// For each `(node, peer)`, the time from which `peer` replies to the startup handshakes of
    /// `node`.
    pub(super) replies_from_us: BTreeMap<(NodeId, NodeId), u64>,
    /// For each `(node, peer)`, the time until which `node` does not reconnect after `peer`
    /// rejected it.
    pub(super) rejected_until_us: BTreeMap<(NodeId, NodeId), u64>,
    /// Whether the next node that installs a snapshot loses power.
    pub(super) cut_next_install: bool,
    /// Whether the next node that has dropped its store to install a snapshot loses power.
    pub(super) cut_next_storeless: bool,
    /// Whether to corrupt the next snapshot file that a node checks before sending it to a peer.
    pub(super) corrupt_next_checked: bool,
    pub(super) corrupt_snapshots: BTreeSet<(NodeId, String)>,
    pub(super) is_recovering: bool,
    pub(super) clients_enabled: bool,
    pub(super) recovery_us: u64,
    pub(super) configuration: Configuration,
    sequence: u64,
    steps: u64,
    pub(super) connections: u64,
    pub(super) last_reply_us: BTreeMap<Connection, u64>,
    /// Connections on which a deliberately buggy node has already replied to the current request
    /// too early. The later, correct reply is not delivered.
    pub(super) muted: BTreeSet<Connection>,
    /// Commands with an unknown outcome that a client will resend. A correct client never does
    /// this; it is one of the injected bugs that the checks must catch.
    pub(super) resends: Vec<Vec<Vec<u8>>>,
    trace: VecDeque<String>,
    trace_lines_max: usize,
}

pub(super) const TICK_US: u64 = 5 * MS;
/// Interval in µs at which the journal does its background work while the node writes nothing, as
/// in a real node.
pub(super) const IDLE_US: u64 = 100 * MS;
pub(super) const FULL_PAUSE_US: u64 = 50 * MS;

pub fn run(run: Run) -> Outcome {
    run_with(run, |_| {})
}

/// Like [`run`], but `change` modifies the plan first.
pub fn run_with(run: Run, change: impl FnOnce(&mut Plan)) -> Outcome {
    let mut simulation = Simulation::with_plan(run, change);
    let panicked = catch_panic(|| simulation.simulate());
    let mut coverage = simulation.coverage;
    coverage.merge(&simulation.clients.coverage);
    Outcome {
        violation: simulation.checker.violation.take().or(panicked),
        coverage,
        trace: simulation.trace.into(),
        plan: format!("{:?}", simulation.plan),
        injected_faults: simulation.injected_faults,
        clients: simulation.plan.clients,
        steps: simulation.steps,
        acknowledged: simulation.clients.acknowledged_count as u64,
        virtual_us: simulation.time_us,
        recovery_us: simulation.recovery_us,
    }
}

/// Runs a seed and returns the names of the key encodings and random commands that never took
/// effect during the run.
pub fn missing_commands(seed: u64) -> BTreeSet<String> {
    let mut simulation = Simulation::with_plan(Run { seed, ..Run::default() }, |_| {});
    simulation.simulate();
    let mut missing = BTreeSet::from_iter(simulation.clients.variety.untested_commands());
    missing.extend(encodings::all().map(|encoding| encoding.suffix.to_owned()));
    for operation in &simulation.clients.history {
        if let (Some(encoding), Action::Incr | Action::Set(_), history::Outcome::Ok(_)) =
            (encodings::of(&operation.key), &operation.action, &operation.outcome)
        {
            missing.remove(encoding.suffix);
        }
    }
    missing
}

impl Simulation {
    pub(super) fn with_plan(run: Run, change: impl FnOnce(&mut Plan)) -> Simulation {
        let mut chance = Chance::new(run.seed);
        let mut plan = Plan::of(run.seed, run.broken, &run.omissions, &mut chance);
        change(&mut plan);
        let mut configuration = configuration(plan.nodes);
        // Start some runs at the oldest store version, like a cluster whose upgrade has not been
        // finished.
        if run.seed % 11 < 3 {
            configuration.store_version = store::STORE_VERSION_OLDEST;
        }
        let mut machines = BTreeMap::new();
        for id in &(1..=plan.nodes + plan.spares).map(NodeId).collect::<Vec<_>>() {
            machines.insert(*id, formatted(&mut chance, &plan, *id, run.seed));
        }
        Simulation {
            seed: run.seed,
            clients: Clients::new(&plan, run.broken),
            actors: Actors::default(),
            gateways: Gateways::default(),
            feed: Feed::default(),
            checker: Checker::new(configuration.clone()),
            plan,
            broken: run.broken,
            omissions: run.omissions,
            faults_drawn: 0,
            injected_faults: Vec::new(),
            chance,
            machines,
            coverage: Coverage::default(),
            time_us: 0,
            queue: BTreeMap::new(),
            cut: BTreeSet::new(),
            last_arrival_us: BTreeMap::new(),
            bulk_free_us: BTreeMap::new(),
            paused_until_us: BTreeMap::new(),
            suspended: BTreeSet::new(),
            lost_data: BTreeSet::new(),
            corrupted: BTreeSet::new(),
            requested_changes: Vec::new(),
            current_dirs: BTreeMap::new(),
            replies_from_us: BTreeMap::new(),
            rejected_until_us: BTreeMap::new(),
            cut_next_install: false,
            cut_next_storeless: false,
            corrupt_next_checked: false,
            corrupt_snapshots: BTreeSet::new(),
            is_recovering: false,
            clients_enabled: true,
            recovery_us: 0,
            configuration,
            sequence: 0,
            steps: 0,
            connections: 0,
            last_reply_us: BTreeMap::new(),
            muted: BTreeSet::new(),
            resends: Vec::new(),
            trace: VecDeque::new(),
            trace_lines_max: run.trace_lines_max.unwrap_or(0),
        }
    }

    fn simulate(&mut self) {
        for id in self.ids() {
            self.start(id);
        }
        self.await_starts();
        self.start_gateways();
        for client in 0..self.clients.all.len() {
            self.clients.all[client].server = self.draw_server();
            self.after(0, Event::Act { client });
        }
        if self.plan.has_actors {
            self.after(0, Event::Round);
        }
        if self.plan.has_actors && self.plan.gateways > 0 {
            self.after(0, Event::Feed);
        }
        match self.plan.has_single_faults {
            true => self.run_with_single_faults(),
            false => self.run_with_faults(),
        }
        if !self.has_violation() {
            self.run_recovery_phase();
        }
        self.count_chosen_changes();
        // The history is checked even if the run ended early, because even a short history can
        // reveal a violation.
        self.check_history();
    }

    fn check_history(&mut self) {
        let operations = std::mem::take(&mut self.clients.history);
        let history = History { operations };
        // A seed's result must not depend on machine load, so the search is bounded by the number
        // of states and the time limit is effectively infinite.
        let time = std::time::Duration::from_secs(3_600);
        let limits = Limits { ok_min: 1, time, ..Limits::default() };
        match linearizable(&history, limits) {
            Verdict::Holds => {}
            Verdict::Violated(text) => self.checker.fail(format!("not linearizable: {text}")),
            // The linearizability check was inconclusive. That is an error only after the recovery
            // phase, because by then enough operations have succeeded to reach a verdict.
            Verdict::Unknown(text) if self.is_recovering => {
                self.checker.fail(format!("inconclusive: {text}"))
            }
            Verdict::Unknown(_) => {}
        }
        self.clients.history = history.operations;
    }

    pub(super) fn has_violation(&self) -> bool {
        self.checker.violation.is_some()
    }

    pub(super) fn ids(&self) -> Vec<NodeId> {
        self.machines.keys().copied().collect()
    }

    pub(super) fn process(&self, node: NodeId) -> Option<&Process> {
        self.machines[&node].process.as_ref()
    }

    pub(super) fn now(&self, node: NodeId) -> Now {
        self.machines[&node].now(self.time_us)
    }

    pub(super) fn trace(&mut self, line: impl FnOnce() -> String) {
        if self.trace_lines_max == 0 {
            return;
        }
        if self.trace.len() == self.trace_lines_max {
            self.trace.pop_front();
        }
        self.trace.push_back(format!("{:>10} {}", self.time_us, line()));
    }

    // ---- events -------------------------------------------------------------------------------

    pub(super) fn after(&mut self, delay_us: u64, event: Event) {
        self.sequence += 1;
        self.queue.insert((self.time_us + delay_us, self.sequence), event);
    }

    /// Runs the simulation until `should_continue` returns false or a check fails.
    pub(super) fn run_while(&mut self, mut should_continue: impl FnMut(&Simulation) -> bool) {
        while !self.has_violation() && should_continue(self) {
            let Some(((at_us, _), event)) = self.queue.pop_first() else { return };
            self.time_us = self.time_us.max(at_us);
            self.steps += 1;
            let node = event.target_node();
            let changes_data = matches!(
                event,
                Event::DataIteration { .. } | Event::Request { .. } | Event::HangUp { .. }
            );
            self.handle(event);
            // An injected bug must be caught by its observable effect, not by an internal
            // assertion.
            if self.broken.is_none()
                && let Some(process) = node.and_then(|node| self.process(node))
            {
                match changes_data {
                    true => process.node.check_invariants(),
                    false => process.node.replica.check_invariants(),
                }
            }
            if let Some(text) = self.clients.violation.take() {
                self.checker.fail(text);
            }
        }
    }

    /// Returns the time until a node's next tick. With odd seeds, nodes sleep until their next
    /// deadline, as real nodes do. The remaining seeds show that more frequent ticks are also
    /// correct.
    fn tick_pause_us(&self, node: NodeId) -> u64 {
        let now = self.now(node);
        match self.process(node).filter(|_| self.seed % 2 == 1) {
            Some(process) => process.next_tick_us(now).saturating_sub(now.mono_us).max(TICK_US),
            None => TICK_US,
        }
    }

    fn handle(&mut self, event: Event) {
        if let Some(node) = event.target_node()
            && let Some(&until_us) = self.paused_until_us.get(&node)
        {
            if until_us > self.time_us {
                if self.suspended.contains(&node) && matches!(event, Event::Deliver { .. }) {
                    return;
                }
                return self.after(until_us - self.time_us, event);
            }
            self.wake(node);
        }
        if let Some((node, nonce)) = event.target_process()
            && self.machines[&node].nonce() != Some(nonce)
        {
            return;
        }
        match event {
            Event::Deliver { from, nonce, to, frame } => {
                if !self.cut.contains(&(from, to)) && self.is_admitted(from, nonce, to) {
                    self.trace(|| describe(from, to, &frame));
                    self.at(to, |process, now| process.receive(now, to, from, &frame));
                }
            }
            Event::Tick { node, nonce } => {
                self.tick(node);
                self.after(self.tick_pause_us(node), Event::Tick { node, nonce });
            }
            Event::Iteration { node, .. } => self.run_iteration(node),
            Event::DataIteration { node, .. } => self.run_data_iteration(node),
            Event::Append { node, nonce } => self.append(node, nonce),
            Event::Sync { node, nonce } => self.sync(node, nonce),
            Event::ReadJournal { node, .. } => self.read_journal(node),
            Event::FileTask { node, nonce } => self.run_file_task(node, nonce),
            Event::FileTaskDone { node, done, .. } => {
                self.count_done(node, &done);
                self.at(node, |process, _| process.finish_file_task(done));
            }
            Event::Connected { node, peer } => {
                let nonce =
                    self.machines[&peer].nonce().filter(|_| !self.cut.contains(&(peer, node)));
                if nonce.is_some_and(|nonce| self.is_admitted(peer, nonce, node)) {
                    let peer_time = self.reported_time(peer, node);
                    self.at(node, |process, now| {
                        process.node.adopt_peer_time(peer_time);
                        process.node.connected(now, peer);
                    });
                }
            }
            Event::Disconnected { node, peer } => {
                self.at(node, |process, now| process.peer_lost(now, peer));
            }
            Event::Request { node, connection, bytes, .. } => {
                self.request(node, connection, &bytes);
            }
            Event::HangUp { node, connection, .. } => {
                self.at(node, |process, _| process.hang_up(connection));
            }
            Event::Reply { connection, bytes } => self.reply(connection, &bytes),
            Event::Closed { connection } => self.closed(connection),
            Event::Act { client } => self.act(client),
            Event::ClientTimeout { client, replies } => self.on_timeout(client, replies),
            Event::Round => self.begin_round(),
            Event::ActorSends { connection } => self.actor_sends(connection),
            Event::ActorLeaves { connection } => self.actor_leaves(connection),
            Event::Feed => self.step_feed(),
            Event::GatewayFlush { gateway } => self.flush_gateway(gateway),
            Event::GatewayTick { gateway } => self.tick_gateway(gateway),
            Event::Flow { connection, direction } => self.flow(connection, direction),
            Event::Stop { node, .. } => self.at(node, |process, now| process.begin_shutdown(now)),
            Event::Fault => self.fault(),
            Event::Constrain { hub } => self.constrained(hub),
            Event::Change => self.change(),
            Event::Introduce => self.introduce(),
            Event::PowerCut { node, .. } => self.power_cut(node),
            Event::CutInWrite { .. } if self.is_recovering => {}
            Event::CutInWrite { node, .. } => self.cut_in_write(node),
            Event::Scrub { node, .. } => _ = self.scrub(node),
            Event::Start { node } => self.start(node),
            Event::RestoreSpace { node } => self.restore_space(node),
            Event::MakeStale { node } if self.is_recovering => {
                self.trace(|| format!("{node} keeps its disk"))
            }
            Event::MakeStale { node } => self.make_stale(node),
            Event::Handshake { node, nonce } => self.query_witnesses(node, nonce),
        }
    }
}

impl Event {
    /// Returns the node that handles this event. If that node is paused, the event is deferred,
    /// except that frames sent to a suspended node are lost.
    pub(super) fn target_node(&self) -> Option<NodeId> {
        match self {
            Event::Deliver { to, .. } => Some(*to),
            Event::Tick { node, .. }
            | Event::Iteration { node, .. }
            | Event::DataIteration { node, .. }
            | Event::Append { node, .. }
            | Event::Sync { node, .. }
            | Event::ReadJournal { node, .. }
            | Event::FileTask { node, .. }
            | Event::FileTaskDone { node, .. }
            | Event::Connected { node, .. }
            | Event::Disconnected { node, .. }
            | Event::Request { node, .. }
            | Event::HangUp { node, .. }
            | Event::Stop { node, .. } => Some(*node),
            _ => None,
        }
    }

    /// Returns the node that handles this event, and the nonce of the process that the event is
    /// meant for. If that process has exited, the event is ignored.
    fn target_process(&self) -> Option<(NodeId, u64)> {
        match self {
            Event::Tick { node, nonce }
            | Event::Iteration { node, nonce }
            | Event::DataIteration { node, nonce }
            | Event::Append { node, nonce }
            | Event::Sync { node, nonce }
            | Event::ReadJournal { node, nonce }
            | Event::FileTask { node, nonce }
            | Event::FileTaskDone { node, nonce, .. }
            | Event::Request { node, nonce, .. }
            | Event::HangUp { node, nonce, .. }
            | Event::Stop { node, nonce }
            | Event::CutInWrite { node, nonce }
            | Event::Scrub { node, nonce }
            | Event::PowerCut { node, nonce } => Some((*node, *nonce)),
            _ => None,
        }
    }
}
