//! Tests write throttling while a peer catches up from a snapshot. The network link to that peer
//! has far less bandwidth than the clients' write rate.

use std::sync::Arc;

use faulty_disk::FaultyDisk;
use node::wire::TransferMessage;
use paxos::NodeId;

use super::cluster::Cluster;
use crate::snapshot_driver::SnapshotDriver;

const SNAPSHOT_INTERVAL_BYTES: u64 = 16 << 10;
const VALUE_BYTES: u64 = 1_000;
/// Bytes that the link carries in one step of 5 ms. This is 20 KB per second.
const STEP_BYTES: usize = 100;
const STEPS_MAX: usize = 4_000;

/// Sends and receives snapshots for one node.
struct SnapshotEndpoint {
    index: usize,
    driver: SnapshotDriver,
}

impl SnapshotEndpoint {
    fn of(index: usize) -> SnapshotEndpoint {
        let disk = Arc::new(FaultyDisk::new(index as u64));
        SnapshotEndpoint {
            index,
            driver: SnapshotDriver::new(disk, SNAPSHOT_INTERVAL_BYTES, Vec::new()),
        }
    }

    fn tick(&mut self, cluster: &mut Cluster, journal_bytes: u64) {
        let now = cluster.now(self.index);
        self.driver.tick(now, &mut cluster.nodes[self.index], journal_bytes);
    }

    fn receive(&mut self, cluster: &Cluster, from: usize, part: TransferMessage) {
        let (now, node) = (cluster.now(self.index), &cluster.nodes[self.index]);
        self.driver.receive(now, NodeId(from as u32 + 1), part, node);
    }
}

/// Trims the log of `other` to the same first slot as the log of `leader`. Otherwise the lagging
/// peer could fetch the older entries from `other` and would not need a snapshot.
fn trim_to_match(cluster: &mut Cluster, leader: usize, other: usize) {
    let first_kept = cluster.nodes[leader].replica.first_kept();
    let (replica, output) = cluster.nodes[other].replica_mut();
    replica.trim(first_kept.min(replica.first_unchosen()), output);
}

/// PITFALLS 68: while a snapshot is being sent, the log is retained for the receiver, up to a
/// limit. At that limit, writers are throttled. Otherwise the receiver would need another snapshot
/// every time it finished installing one.
#[test]
pub(crate) fn throttled_writers_let_a_peer_catch_up_with_one_snapshot() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let (behind, third) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.wait(200);
    cluster.partition(behind);
    let (mut sender, mut receiver) = (SnapshotEndpoint::of(leader), SnapshotEndpoint::of(behind));
    let value = "v".repeat(VALUE_BYTES as usize);
    let client = cluster.client(leader);
    let mut written = 0;
    for number in 0..60 {
        cluster.ask(leader, client, &format!("SET kept{number} {value}"));
        written += VALUE_BYTES;
        (0..4).for_each(|_| sender.tick(&mut cluster, written));
    }
    let first_missing = cluster.nodes[behind].first_unapplied();
    assert!(
        cluster.nodes[leader].replica.first_kept() > first_missing,
        "the log still contains all entries, so no snapshot is needed"
    );
    trim_to_match(&mut cluster, leader, third);

    cluster.heal();
    let writers: Vec<_> = (0..10).map(|_| cluster.client(leader)).collect();
    let (mut carried, mut slowed) = (0, false);
    for _ in 0..STEPS_MAX {
        for writer in &writers {
            let is_free = !cluster.nodes[leader]
                .data
                .clients
                .table
                .get(*writer)
                .expect("the client is connected")
                .has_pending();
            if is_free {
                let replies = cluster.replies(leader, *writer);
                written += VALUE_BYTES * replies.matches("+OK").count() as u64;
                cluster.send(leader, *writer, &format!("SET k {value}"));
            }
        }
        cluster.step();
        trim_to_match(&mut cluster, leader, third);
        let [at_leader, at_peer] = [leader, behind].map(|at| cluster.nodes[at].first_unapplied());
        if at_peer.0 + 20 > at_leader.0 {
            assert!(slowed, "the peer caught up without the writers being throttled");
            return;
        }
        if at_peer < cluster.nodes[leader].replica.first_kept() {
            assert_eq!(at_peer, first_missing, "the peer needs a second snapshot");
            // The peer is still missing entries, so request a snapshot again. In a real node, the
            // replica repeats this request until the peer has caught up.
            let (now, node) = (cluster.now(leader), &cluster.nodes[leader]);
            sender.driver.wanted(now, NodeId(behind as u32 + 1), node);
        }
        sender.tick(&mut cluster, written);
        receiver.tick(&mut cluster, 0);
        slowed |= sender.driver.snapshots.peers_causing_throttle().next().is_some();
        carried += STEP_BYTES;
        let outbox = &sender.driver.outbox.0;
        while outbox.borrow().front().is_some_and(|it| borsh::object_length(it).unwrap() <= carried)
        {
            let part = outbox.borrow_mut().pop_front().unwrap();
            carried -= borsh::object_length(&part).unwrap();
            receiver.receive(&cluster, leader, part);
        }
        if outbox.borrow().is_empty() {
            carried = 0;
        }
        for part in receiver.driver.outbox.0.take() {
            sender.receive(&cluster, behind, part);
        }
    }
    panic!("the peer did not catch up");
}
