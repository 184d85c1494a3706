//! A small cluster must elect a leader quickly from any initial state. One test tries every
//! combination of promises and logs that three nodes can have on disk (PITFALLS 63). The other
//! starts many clusters whose nodes all act in lockstep (PITFALLS 21).

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::harness::cluster::Cluster;
use crate::harness::seeds::{catch_panic, number};
use paxos::{Ballot, BatchId, Configuration, NodeId, Record, Settings, Slot, Value};

const MS: u64 = 1_000;
/// All nodes tick at the same moment, every 5 ms.
const TICK_MS: u64 = 5;
const IDS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

// ---- all initial states -------------------------------------------------------------------------

/// Time limit for an election, in milliseconds. The nodes first wait up to 200 ms for a heartbeat.
/// They may then have to wait for leases granted before startup to expire. The first election may
/// fail, so the limit also covers a second one.
const ELECTION_DEADLINE_MS: u64 = 600;

/// What a node has on disk for one slot. `Open` is an accepted entry, with the number of its ballot
/// (1 or 2). `Chosen` is an entry that the node knows to be chosen. Its ballot is 0 if the node did
/// not accept the entry but only learned it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Held {
    Nothing,
    Open(usize),
    Chosen(usize),
}

/// What a node has on disk at startup: its promised ballot (0 means none) and its log of two slots.
#[derive(Clone, Copy, Debug)]
struct Disk {
    promised: usize,
    slots: [Held; 2],
}

/// Which values were proposed before startup, and under which ballots. Ballot 1 belongs to n1,
/// ballot 2 to n2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum History {
    /// Commands in both slots.
    Commands,
    /// Slot 1 has a new configuration. The second slot is empty.
    Change,
    /// Slot 1 has a new configuration. Ballot 2 was started under this configuration.
    Changed,
}

#[test]
#[ignore = "slow"]
fn pitfall_63_cluster_elects_a_leader_quickly_from_any_initial_state() {
    let mut starts = Vec::new();
    for history in [History::Commands, History::Change, History::Changed] {
        let disks = disks(history);
        for one in &disks {
            for two in &disks {
                let three = disks.iter().map(|three| [*one, *two, *three]);
                starts.extend(
                    three.filter(|disks| is_possible(history, disks)).map(|d| (history, d)),
                );
            }
        }
    }
    let next = AtomicUsize::new(0);
    let longest_ms = std::thread::scope(|scope| {
        let work = || {
            let mut longest_ms = 0;
            while let Some((history, disks)) = starts.get(next.fetch_add(1, Ordering::Relaxed)) {
                longest_ms = longest_ms.max(leader_after_ms(*history, disks));
            }
            longest_ms
        };
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("a worker thread panicked; see its message above"))
            .max()
    });
    println!("{} starts, at most {longest_ms:?} ms without a leader", starts.len());
    assert!(starts.len() > 5_000, "only {} starts", starts.len());
}

/// Returns every disk content that is possible for a single node.
fn disks(history: History) -> Vec<Disk> {
    use Held::{Chosen, Nothing, Open};
    let all = [Nothing, Open(1), Open(2), Chosen(0), Chosen(1), Chosen(2)];
    let mut disks = Vec::new();
    for promised in 0..=2 {
        for first in all {
            for second in all {
                let disk = Disk { promised, slots: [first, second] };
                let keeps_promise = disk.slots.iter().all(|held| match held {
                    Nothing => true,
                    Open(ballot) | Chosen(ballot) => *ballot <= promised,
                });
                let knows_change = matches!(first, Chosen(_));
                let fits = match history {
                    History::Commands => true,
                    History::Change => second == Nothing,
                    // Ballot 2 belongs to the new configuration, which is chosen in slot 1. The
                    // ballot is therefore used only above slot 1, and only nodes that know the new
                    // configuration can promise it.
                    History::Changed => {
                        !matches!(first, Open(2) | Chosen(2))
                            && !matches!(second, Open(1) | Chosen(1))
                            && (knows_change || promised < 2 && second == Nothing)
                    }
                };
                if keeps_promise && fits {
                    disks.push(disk);
                }
            }
        }
    }
    disks
}

/// Returns whether a real cluster could have written these contents to its three disks.
fn is_possible(history: History, disks: &[Disk; 3]) -> bool {
    // A node writes its new ballot to disk before it sends any message about it.
    let begun = |ballot: usize| disks.iter().any(|disk| disk.promised == ballot);
    let owner = |ballot: usize| disks[ballot - 1].promised >= ballot;
    let promised = |ballot: usize| disks.iter().filter(|disk| disk.promised >= ballot).count();
    let accepted = |slot: usize, ballot: usize| {
        let has = |disk: &&Disk| matches!(disk.slots[slot], Held::Open(b) | Held::Chosen(b) if b == ballot);
        disks.iter().filter(has).count()
    };
    let is_chosen = |slot: usize| (1..=2).any(|ballot| accepted(slot, ballot) >= 2);
    let is_known = |slot: usize| disks.iter().any(|d| matches!(d.slots[slot], Held::Chosen(_)));
    (1..=2).all(|ballot| !begun(ballot) || owner(ballot))
        // An entry is accepted only under a ballot that a quorum has promised.
        && (0..2).all(|slot| (1..=2).all(|b| accepted(slot, b) == 0 || promised(b) >= 2))
        && (0..2).all(|slot| !is_known(slot) || is_chosen(slot))
        // Skip states with a chosen slot above a slot that is not chosen, because the checker
        // cannot handle them.
        && (!is_known(1) || is_chosen(0))
        && (history != History::Changed || !begun(2) || is_chosen(0))
}

fn leader_after_ms(history: History, disks: &[Disk; 3]) -> u64 {
    let mut cluster = Cluster::new((3, 0, 0), |id| Settings::new(id, 0, u64::from(id.0)));
    write_disks(&mut cluster, history, disks);
    let start = format!("{history:?} {disks:?}");
    assert_eq!(cluster.checker.violation, None, "impossible initial state: {start}");
    IDS.into_iter().for_each(|id| cluster.start(id));
    let leads = |cluster: &Cluster| {
        let leaders = cluster.leaders();
        let opens =
            |id: NodeId| cluster.replica(id).is_some_and(|replica| replica.is_ready_to_serve());
        leaders.len() == 1 && opens(leaders[0].0)
    };
    while !leads(&cluster) {
        step(&mut cluster);
        assert_eq!(cluster.checker.violation, None, "{start}");
        assert!(cluster.time_us <= ELECTION_DEADLINE_MS * MS, "no leader: {start}");
    }
    cluster.time_us / MS
}

/// Writes the given content to the three disks. The checker verifies every record, so the records
/// are written in an order that a real cluster could produce.
fn write_disks(cluster: &mut Cluster, history: History, disks: &[Disk; 3]) {
    let next = Configuration { number: 1, slot: Slot(1), ..cluster.configuration.clone() };
    let id = |slot: usize| BatchId { incarnation: 77, counter: slot as u64 };
    let is_change = |slot: usize| slot == 0 && history != History::Commands;
    // Both ballots propose the same value in a slot, because the later leader adopted the earlier
    // leader's value.
    let value = |slot: usize| match is_change(slot) {
        true => Value::Configuration { id: id(slot), configuration: next.clone() },
        false => Value::Batch { id: id(slot), payload: "x".into() },
    };
    let ballot = |ballot: usize| Ballot {
        configuration: u32::from(history == History::Changed && ballot == 2),
        round: ballot as u64,
        node: NodeId(ballot as u32),
    };
    // Tell the checker which store version each node supports.
    IDS.into_iter().for_each(|id| cluster.checker.set_supported_store_version(id, 1));
    let mut write = |at: usize, record: Record| {
        let records = [record];
        let disk = &mut cluster.nodes.get_mut(&IDS[at]).expect("the node exists").disk;
        disk.append(&records);
        disk.sync(disk.end());
        cluster.checker.written(IDS[at], &records);
        cluster.checker.synced(IDS[at], &records);
    };
    let each = || disks.iter().enumerate();
    let accept = |slot: usize, under: usize, write: &mut dyn FnMut(usize, Record)| {
        for (at, disk) in each() {
            if matches!(disk.slots[slot], Held::Open(b) | Held::Chosen(b) if b == under) {
                let (slot, value) = (Slot(slot as u64 + 1), value(slot));
                write(at, Record::Accepted { slot, ballot: ballot(under), value });
            }
        }
    };
    let learn = |slot: usize, write: &mut dyn FnMut(usize, Record)| {
        for (at, disk) in each() {
            if matches!(disk.slots[slot], Held::Chosen(_)) {
                write(at, Record::Chosen { slot: Slot(slot as u64 + 1), value: value(slot) });
                if is_change(slot) {
                    write(at, Record::Configuration(next.clone()));
                }
            }
        }
    };
    let promise = |number: usize, write: &mut dyn FnMut(usize, Record)| {
        for (at, _) in each().filter(|(_, disk)| disk.promised >= number) {
            write(at, Record::Promised(ballot(number)));
        }
    };
    // Write the promises for ballot 1. Skip the nodes that later promised ballot 2, because the
    // higher promise replaces the lower one.
    for (at, _) in each().filter(|(_, disk)| disk.promised == 1) {
        write(at, Record::Promised(ballot(1)));
    }
    accept(0, 1, &mut write);
    accept(1, 1, &mut write);
    if history == History::Changed {
        learn(0, &mut write);
    }
    promise(2, &mut write);
    accept(0, 2, &mut write);
    accept(1, 2, &mut write);
    if history != History::Changed {
        learn(0, &mut write);
    }
    learn(1, &mut write);
    // Cut the power to all nodes. The test restarts them with the records written above.
    cluster.nodes.values_mut().for_each(|node| drop(node.disk.lose_power(0)));
}

// ---- nodes in lockstep --------------------------------------------------------------------------

/// `make test` runs only a few seeds, to stay fast. `cargo xtask sim` runs more.
const SEEDS_QUICK: u64 = 100;
const SEEDS_MAX: u64 = 1_000;

#[test]
#[ignore = "slow"]
fn pitfall_21_nodes_in_lockstep_elect_a_leader() {
    let seeds = number("SEEDS").map_or(SEEDS_QUICK, |seeds| seeds.min(SEEDS_MAX));
    let from = number("FROM").unwrap_or(0);
    for seed in from..from + seeds {
        assert!(
            catch_panic(|| elect_twice(seed)).is_none(),
            "seed {seed} failed:\n  FROM={seed} SEEDS=1 cargo test -p paxos -- --include-ignored pitfall_21"
        );
    }
}

fn elect_twice(seed: u64) {
    for nodes in [3, 5] {
        let mut cluster =
            Cluster::new((nodes, 0, 0), |id| Settings::new(id, 0, seed ^ u64::from(id.0) << 32));
        for id in cluster.ids() {
            cluster.start(id);
        }
        elect(&mut cluster, seed);
        // Stop the leader. All other nodes received its last message at the same moment, so their
        // election timeouts start together.
        let (leader, _) = cluster.leaders()[0];
        cluster.crash(leader, 0);
        elect(&mut cluster, seed);
    }
}

/// Advances time by one second, after which there must be exactly one leader.
fn elect(cluster: &mut Cluster, seed: u64) {
    let before = cluster.checker.started_ballot_count();
    let until_us = cluster.time_us + 1_000 * MS;
    while cluster.time_us < until_us {
        step(cluster);
    }
    let begun = cluster.checker.started_ballot_count() - before;
    assert_eq!(cluster.checker.violation, None, "seed {seed}");
    assert_eq!(cluster.leaders().len(), 1, "seed {seed}");
    // Each node may start one ballot, because they may all start an election at the same moment.
    // None of them should need a second one.
    assert!(begun <= cluster.ids().len(), "seed {seed}: {begun} ballots");
}

/// Simulates one millisecond in which all nodes act at the same time: all messages arrive, then all
/// disks sync.
fn step(cluster: &mut Cluster) {
    cluster.run_without_ticks(&[]);
    if (cluster.time_us / MS).is_multiple_of(TICK_MS) {
        cluster.ids().into_iter().for_each(|id| cluster.tick(id));
    }
}
