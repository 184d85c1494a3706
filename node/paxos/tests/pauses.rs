//! After a pause, a process must not suspect other nodes merely because it received no messages
//! while paused. The test covers every replica method, because any of them can be the first call
//! after the pause (PITFALLS 104). The node's own lease does expire during a pause (PITFALLS 80).

use std::collections::BTreeSet;

use crate::harness::cluster::Cluster;
use paxos::{
    Change, Configuration, Envelope, JournalRead, Message, NodeId, Now, Output, Position, ReadId,
    Replica, Slot,
};

const MS: u64 = 1_000;
const LEADER: NodeId = NodeId(1);
const FOLLOWER: NodeId = NodeId(2);
const OTHER: NodeId = NodeId(3);
/// Length of the simulated pause. It is longer than all timeouts and leases.
const PAUSE_MS: u64 = 5_000;

type EntryPoint = (&'static str, fn(&mut Replica, Now, &mut Output));

/// All replica methods that take the current time and may mutate the replica.
const ENTRY_POINTS: [EntryPoint; 15] = [
    ("step", |replica, now, output| {
        let envelope = Envelope { from: OTHER, to: replica.id(), message: Message::Ping };
        replica.step(now, envelope, output);
    }),
    ("tick", Replica::tick),
    ("durable", |replica, now, output| replica.durable(now, Position(0), output)),
    ("deliver_next_chunk", Replica::deliver_next_chunk),
    ("finish_journal_read", |replica, now, output| {
        let read = JournalRead { node: OTHER, slots: Slot::FIRST..Slot::FIRST, enough_bytes: 1 };
        replica.finish_journal_read(now, &read, Vec::new(), output);
    }),
    ("propose", |replica, now, output| {
        let _ = replica.propose(now, "y".into(), output);
    }),
    ("read", |replica, now, output| {
        let _ = replica.read(now, ReadId(1), output);
    }),
    ("take_over", |replica, now, output| {
        replica.take_over(now, output);
    }),
    ("disconnected", |replica, now, output| replica.disconnected(now, OTHER, output)),
    ("connected", |replica, now, output| replica.connected(now, OTHER, output)),
    ("discard_store", Replica::discard_store),
    ("install", |replica, now, output| {
        replica.install(now, Slot::FIRST, Configuration::default(), output);
    }),
    ("change", |replica, now, output| {
        let _ = replica.change(now, &Change::Remove(NodeId(9)), output);
    }),
    ("transfer_leadership", |replica, now, output| {
        let _ = replica.transfer_leadership(now, None, output);
    }),
    ("read_at_follower", |replica, now, output| {
        let _ = replica.read_at_follower(now, ReadId(1), output);
    }),
];

#[test]
fn first_call_after_a_pause_suspects_no_other_node() {
    for (name, enter) in ENTRY_POINTS {
        for id in [LEADER, FOLLOWER] {
            let (mut replica, now) = paused(id);
            let connected = |replica: &Replica| {
                let views = replica.peer_views(now);
                views.into_iter().filter(|peer| peer.connected).count()
            };
            assert_eq!(
                connected(&replica),
                0,
                "{name} at {id}: peers still count as connected after the pause"
            );
            assert_eq!(
                replica.lease_remaining_us(now),
                0,
                "{name} at {id}: the lease did not expire during the pause"
            );
            let mut output = Output::default();
            enter(&mut replica, now, &mut output);
            assert_eq!(
                connected(&replica),
                2,
                "{name} at {id}: the node suspects other nodes after its own pause"
            );
            assert_eq!(
                replica.lease_remaining_us(now),
                0,
                "{name} at {id}: an expired lease is valid again"
            );
            // These methods are meant to end the leadership, so the check below skips them.
            let ends = ["take_over", "transfer_leadership", "discard_store"];
            if id == LEADER && !ends.contains(&name) {
                assert!(replica.leading().is_some(), "{name}: the leader stepped down");
                replica.tick(now, &mut output);
                assert!(
                    replica.leading().is_some(),
                    "{name}: the leader stepped down at the next tick"
                );
            }
        }
    }
}

/// Scans the source code for all methods that take the current time and may mutate the replica.
/// `ENTRY_POINTS` must list each of them.
#[test]
fn entry_points_list_all_methods_that_take_the_time() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/src");
    let submodules =
        std::fs::read_dir(format!("{directory}/replica")).expect("read the replica directory");
    let submodules = submodules.map(|entry| entry.expect("a file").path());
    let files = submodules.chain([format!("{directory}/replica.rs").into()]);
    let mut found = BTreeSet::new();
    for file in files {
        let text = std::fs::read_to_string(&file).expect("a source file");
        for function in text.split("    pub fn ").skip(1) {
            let (name, rest) = function.split_once(['(', '<']).expect("a function name");
            let arguments = rest.split_once('{').map_or(rest, |(arguments, _)| arguments);
            if arguments.contains("&mut self") && arguments.contains("now: Now") {
                found.insert(name.to_owned());
            }
        }
    }
    let listed: BTreeSet<String> =
        ENTRY_POINTS.iter().map(|(name, _)| (*name).to_owned()).collect();
    assert_eq!(found, listed);
}

/// A replica treats the time between two ticks, minus the normal heartbeat interval, as a pause of
/// its own process, and does not count it as silence from its peers. Without the subtraction, a
/// node on a slow host, where every tick is late, would never suspect a dead leader.
#[test]
fn node_with_late_ticks_still_suspects_a_dead_leader() {
    for tick_ms in [5, 30, 60] {
        let mut cluster = cluster_with_leader();
        cluster.crash(LEADER, 0);
        cluster.run(3_000, tick_ms, &[]);
        assert_eq!(cluster.leaders().len(), 1, "a tick every {tick_ms} ms");
    }
}

/// Returns the replica of node `id` after a pause, and the current time. The leader has proposed an
/// entry that is not chosen yet.
fn paused(id: NodeId) -> (Replica, Now) {
    let mut cluster = cluster_with_leader();
    assert!(
        cluster
            .replica(LEADER)
            .expect("the node is running")
            .lease_remaining_us(cluster.now(LEADER))
            > 0
    );
    cluster.propose(LEADER, "x").expect("the node is running").expect("the node is leader");
    cluster.time_us += MS * PAUSE_MS;
    (cluster.replica(id).expect("the node is running").clone(), cluster.now(id))
}

fn cluster_with_leader() -> Cluster {
    let mut cluster = Cluster::three_nodes(100);
    cluster.take_over(LEADER);
    cluster.run(200, 5, &[]);
    cluster
}
