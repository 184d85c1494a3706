//! Scripted runs in which the history forks: n1 restarts with a stale disk while n2 is down, and n2
//! is the only witness of the records that n1 lost. When n2 returns, it needs a snapshot. The seed
//! varies the timing and the settings. Random runs never fork the history, because the checker
//! would report that as a violation.

use api::last_copy::InstallBlocker;
use bytes::Bytes;
use journal::Disk;
use node::snapshot::backup;
use paxos::NodeId;
use workload::history::Action;

use super::identities::Backup;
use super::machine::{Machine, Process};
use super::plan::{FEATURES, Plan};
use super::seeds::Omissions;
use super::simulation::{Run, Simulation};
use super::{MS, SECOND};

const STALE: NodeId = NodeId(1);
const WITNESS: NodeId = NodeId(2);
const THIRD: NodeId = NodeId(3);
const SEEDS: u64 = 4;
/// The number of keys in the store of the witness, n2, when it goes down.
const KEYS: u64 = 20;

/// What happens when the witness returns to a cluster that has forked.
#[derive(Clone, Copy, Debug)]
enum Scenario {
    Plain,
    /// The witness loses power after rejecting the stale node, which is down from then on.
    PowerCutAfterRejection,
    /// The witness reaches the stale node only after it has installed the snapshot.
    SnapshotBeforeHandshake,
    /// At first, the witness has enough disk space to receive the snapshot, but not to also save a
    /// copy of its current state.
    WithoutSpace,
}

fn three_quiet_nodes(plan: &mut Plan) {
    (plan.nodes, plan.spares, plan.clients, plan.gateways) = (3, 0, 1, 0);
    (plan.has_single_faults, plan.hints, plan.bulk_bytes_per_s) = (false, true, 0);
    (plan.sync_us, plan.file_us, plan.client_timeout_us) = ((80, 2_000), (50, 5_000), SECOND);
    plan.behaviour.snapshot_every_bytes = 16 << 10;
    plan.behaviour.redirect = false;
}

impl Simulation {
    fn scripted(seed: u64) -> Simulation {
        let omissions = Omissions::parse(&format!("without={}", FEATURES.join(",")))
            .expect("the options are valid");
        let run = Run { seed, omissions, ..Run::default() };
        let mut simulation = Simulation::with_plan(run, three_quiet_nodes);
        simulation.clients_enabled = false;
        simulation.bring_up(&[STALE, WITNESS, THIRD]);
        simulation.write("first", 1);
        simulation.until("all nodes have caught up", Simulation::has_converged);
        simulation
    }

    #[track_caller]
    fn until(&mut self, what: &str, holds: impl Fn(&Simulation) -> bool) {
        let end_us = self.time_us + 20 * SECOND;
        self.run_while(|simulation| simulation.time_us < end_us && !holds(simulation));
        assert_eq!(self.checker.violation, None, "seed {}", self.seed);
        assert!(holds(self), "seed {}: timed out waiting until {what}", self.seed);
    }

    fn machine(&mut self, node: NodeId) -> &mut Machine {
        self.machines.get_mut(&node).expect("the machine exists")
    }

    fn witness(&self) -> &Process {
        self.process(WITNESS).expect("the witness is running")
    }

    fn take_down(&mut self, node: NodeId) {
        self.power_cut(node);
        self.machine(node).refusal_reason = Some("stopped by the script".to_owned());
    }

    fn bring_up(&mut self, nodes: &[NodeId]) {
        for node in nodes {
            self.machine(*node).refusal_reason = None;
            self.start(*node);
        }
        self.until("the nodes are running", |it| {
            nodes.iter().all(|node| it.process(*node).is_some())
        });
    }

    fn set_cut(&mut self, a: NodeId, b: NodeId) {
        self.cut.extend([(a, b), (b, a)]);
    }

    /// Writes `count` keys, and waits until each write is acknowledged.
    fn write(&mut self, prefix: &str, count: u64) {
        for number in 0..count {
            let key = Bytes::from(format!("{prefix}{number}"));
            let before = self.clients.acknowledged_count;
            for attempt in 0.. {
                assert!(attempt < 20, "seed {}: no write was acknowledged", self.seed);
                self.until("there is a leader", |it| it.leaders().len() == 1);
                let value = format!("{:01000}", self.time_us);
                self.ask_leader(&key, Action::Set(value.into()));
                self.until("the client has a reply", |it| !it.clients.waits(0));
                if self.clients.acknowledged_count > before {
                    break;
                }
                self.run_for(200 * MS);
            }
        }
    }

    /// Writes until the other nodes have trimmed the entries that the witness is missing. Then
    /// restarts the third node, so that it forgets the state hashes of the trimmed slots.
    fn leave_witness_behind(&mut self) {
        let last_slot =
            self.process(THIRD).expect("the third node is running").node.first_unapplied().0
                + 2 * KEYS;
        let is_trimmed = |it: &Process| it.node.replica.first_available().0 > last_slot;
        for round in 0.. {
            assert!(round < 100, "seed {}: the log was not trimmed", self.seed);
            self.write("later", 10);
            if self.up().all(|(_, process)| is_trimmed(process)) {
                break;
            }
        }
        self.run_for(SECOND);
        self.take_down(THIRD);
        self.bring_up(&[THIRD]);
        self.write("later", 1);
    }

    /// Forks the history: the cluster continues without some acknowledged writes, which remain only
    /// on the witness while it is down.
    fn fork(&mut self) {
        self.take_down(THIRD);
        let copy = self.machines[&STALE].backup();
        self.write("lost", KEYS - 1);
        // The witness has accepted the last write, but may not know that it is chosen.
        self.take_down(STALE);
        self.take_down(WITNESS);
        self.checker.allows_fork = true;
        self.machine(STALE).restore(copy);
        self.bring_up(&[STALE, THIRD]);
        self.leave_witness_behind();
    }

    /// Makes the witness fall behind without forking the history, and leaves it down. Returns an
    /// earlier copy of n1's disk, which the witness would recognize as stale.
    fn lag(&mut self) -> Backup {
        let copy = self.machines[&STALE].backup();
        self.write("kept", KEYS - 1);
        self.run_for(2 * SECOND);
        self.take_down(WITNESS);
        self.leave_witness_behind();
        copy
    }

    /// Waits until the running stale node is rejected, and lets it exit as a real node does.
    fn await_fence(&mut self) {
        let is_fenced = |process: &Process| process.connections.fence.reason().is_some();
        self.until("the stale node is fenced", |it| it.process(STALE).is_some_and(is_fenced));
        self.take_down(STALE);
    }

    fn await_install(&mut self) {
        self.until("the witness has the later writes", |it| {
            !it.witness().node.data.store.peek(b"later0").is_empty()
        });
    }

    /// Returns the number of keys in the file to which the witness saved its state before
    /// installing a snapshot, or `None` if it reports no such file.
    fn saved_keys(&self) -> Option<u64> {
        let reported = self.witness().snapshots.last_copy_file()?;
        let name = reported.file_name()?.to_str()?;
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join(name);
        std::fs::write(&path, self.machines[&WITNESS].snapshots.contents(name)).expect("write");
        Some(backup::check(&path).expect("the file is a valid backup").facts.keys)
    }
}

/// Runs a fork scenario. Returns the number of keys in the copy of its state that the witness saved
/// before installing a snapshot.
fn run_fork(seed: u64, scenario: Scenario) -> Option<u64> {
    let mut simulation = Simulation::scripted(seed);
    simulation.fork();
    match scenario {
        Scenario::Plain => {}
        Scenario::PowerCutAfterRejection => simulation.set_cut(WITNESS, THIRD),
        Scenario::SnapshotBeforeHandshake => simulation.set_cut(WITNESS, STALE),
        Scenario::WithoutSpace => {
            let largest = |node| {
                let disk = &simulation.machines[&node].snapshots;
                disk.list().expect("list").iter().map(|name| disk.contents(name).len()).max()
            };
            let snapshot_bytes = largest(THIRD).expect("a snapshot") as u64;
            let disk = &simulation.machines[&WITNESS].snapshots;
            disk.set_capacity(Some(disk.used_bytes() + snapshot_bytes + (8 << 10)));
        }
    }
    // The witness must get its snapshot from the third node.
    simulation.at(STALE, |process, now| _ = process.node.transfer_leadership(now, Some(THIRD)));
    simulation.run_for(SECOND);
    simulation.bring_up(&[WITNESS]);
    if let Scenario::SnapshotBeforeHandshake = scenario {
        simulation.await_install();
        simulation.heal_links();
    }
    simulation.await_fence();
    if let Scenario::PowerCutAfterRejection = scenario {
        simulation.take_down(WITNESS);
        simulation.heal_links();
        simulation.bring_up(&[WITNESS]);
    }
    if let Scenario::WithoutSpace = scenario {
        simulation.until("the install is blocked", |it| {
            it.witness().snapshots.install_blocker() == Some(InstallBlocker::NoSpace)
        });
        simulation.run_for(10 * SECOND);
        assert!(!simulation.witness().node.data.store.peek(b"lost0").is_empty(), "seed {seed}");
        simulation.restore_space(WITNESS);
    }
    simulation.await_install();
    simulation.write("last", 1);
    simulation.run_for(SECOND);
    assert!(
        simulation.witness().node.data.store.peek(b"lost0").is_empty(),
        "the history did not fork"
    );
    assert_eq!(simulation.witness().snapshots.install_blocker(), None);
    simulation.saved_keys()
}

#[test]
#[ignore = "slow"]
fn witness_of_a_fork_saves_all_acknowledged_writes() {
    use Scenario::*;
    for scenario in [Plain, PowerCutAfterRejection, SnapshotBeforeHandshake, WithoutSpace] {
        for seed in 0..SEEDS {
            assert_eq!(run_fork(seed, scenario), Some(KEYS), "{scenario:?}, seed {seed}");
        }
    }
}

#[cfg(debug_assertions)]
#[test]
fn mutants_of_the_last_copy_are_detected() {
    for rule in [node::Rule::LastCopyIsSaved, node::Rule::LastCopyHasAcceptedEntries] {
        node::break_rules(&[rule]);
        let found = (0..SEEDS).find(|seed| run_fork(*seed, Scenario::Plain) != Some(KEYS));
        node::break_rules(&[]);
        let seed = found.unwrap_or_else(|| panic!("{rule:?} was not detected"));
        let name = format!("{rule:?} (whole node)");
        eprintln!("mutant: {name:36} seed {seed}: acknowledged writes are on no disk");
    }
}

/// The checker stays enabled, so this run also shows that no write is lost.
#[test]
fn witness_that_only_lags_saves_its_state_and_keeps_the_cluster_available() {
    for seed in 0..SEEDS {
        let mut simulation = Simulation::scripted(seed);
        let copy = simulation.lag();
        simulation.take_down(STALE);
        let current = simulation.machines[&STALE].backup();
        simulation.current_dirs.insert(STALE, current);
        simulation.machine(STALE).restore(copy);
        // Cut this link, because the third node could otherwise fence the stale node before the
        // witness gets its handshake.
        simulation.set_cut(STALE, THIRD);
        for node in [WITNESS, STALE] {
            simulation.machine(node).refusal_reason = None;
            simulation.start(node);
        }
        simulation.until("the stale node is fenced", |it| it.current_dirs.is_empty());
        simulation.take_down(STALE);
        simulation.until("the witness is running", |it| it.process(WITNESS).is_some());
        simulation.await_install();
        simulation.write("last", 3);
        assert!(!simulation.witness().node.data.store.peek(b"kept0").is_empty());
        assert_eq!(simulation.saved_keys(), Some(KEYS), "seed {seed}");

        let file = simulation.witness().snapshots.last_copy_file().expect("the file is reported");
        let name = file.file_name().and_then(|name| name.to_str()).expect("a name");
        simulation.machines[&WITNESS].snapshots.remove(name).expect("remove");
        simulation.until("the file is no longer reported", |it| {
            it.witness().snapshots.last_copy_file().is_none()
        });
    }
}

#[test]
fn node_that_catches_up_while_a_peer_is_down_reports_and_keeps_nothing() {
    for seed in 0..SEEDS {
        let mut simulation = Simulation::scripted(seed);
        simulation.lag();
        simulation.take_down(STALE);
        simulation.bring_up(&[WITNESS]);
        simulation.await_install();
        simulation.write("last", 3);
        assert_eq!(simulation.saved_keys(), None, "seed {seed}");
        let has_copy = |it: &Simulation| {
            let names = it.machines[&WITNESS].snapshots.list().expect("list");
            names.iter().any(|name| name.ends_with(".paxos"))
        };
        assert!(has_copy(&simulation), "seed {seed}");
        simulation.bring_up(&[STALE]);
        simulation.until("the provisional copy is deleted", |it| !has_copy(it));
    }
}
