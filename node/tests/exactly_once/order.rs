//! Tests which log entries and batches are void (have no effect), and that snapshots preserve the
//! ordering state that decides this. Some tests construct the log by hand, because real leaders
//! produce such a log only after several failures.

use std::sync::Arc;

use faulty_disk::FaultyDisk;
use journal::{Disk, RealDisk};
use node::consensus::RestoredState;
use node::log::batch::BatchBuilder;
use node::log::entry::{Entry, Head};
use node::log::order::{BatchName, ProcessId};
use node::snapshot::{backup, load_newest};
use paxos::{Ballot, BatchId, Configuration, Envelope, Message, NodeId, Slot, Value};

use super::cluster::{Cluster, configuration};

/// Returns the name that identifies a batch. As in `Cluster`, the nonce of the node's process
/// equals its start count.
pub(crate) fn name(node: u32, start: u64, number: u64) -> BatchName {
    BatchName { node: NodeId(node), process: ProcessId { start, nonce: start }, number }
}

/// Returns a log entry with one batch. The commands in `lines` are separated by "; ".
pub(crate) fn entry(head: Head, name: BatchName, lines: &str) -> Value {
    let mut batch = BatchBuilder::default();
    lines.split("; ").for_each(|line| batch.push(&line.split(' ').collect::<Vec<_>>(), true));
    Value::Batch { id: BatchId::default(), payload: Entry::encode(head, &[batch.finish(name)]) }
}

fn head(round: u64, stamp_ms: u64) -> Head {
    Head {
        ballot: Ballot { configuration: 0, round, node: NodeId(2) },
        stamp_ms,
        ..Head::default()
    }
}

/// Returns a cluster whose first node has applied this log.
fn with_log(values: Vec<Value>) -> Cluster {
    let mut cluster = Cluster::new(3);
    let end = Slot(values.len() as u64 + 1);
    cluster.partition(0);
    let message = Message::Chosen { first: Slot::FIRST, values };
    cluster.deliver(Envelope { from: NodeId(2), to: NodeId(1), message });
    cluster.step();
    assert_eq!(cluster.nodes[0].first_unapplied(), end);
    cluster
}

/// Applies batches from node 3, each given as a start count, a batch number and a letter to append
/// to the same key. Returns the key's final value.
fn appended(batches: &[(u64, u64, char)]) -> String {
    let append = |&(start, number, letter): &(u64, u64, char)| {
        entry(head(1, 1), name(3, start, number), &format!("APPEND k {letter}"))
    };
    let cluster = with_log(batches.iter().map(append).collect());
    String::from_utf8_lossy(cluster.nodes[0].data.store.peek(b"k")).into_owned()
}

/// An old leader's entry is chosen after a new leader's first entry, or after a new configuration.
/// The late entry must be void, including its timestamp, which would otherwise expire the lock.
#[test]
pub(crate) fn entry_from_an_older_ballot_is_void_including_its_timestamp() {
    let id = BatchId::default();
    let mark = Value::Batch { id, payload: Entry::encode(head(2, 1_000), &[]) };
    let next = Configuration { number: 1, slot: Slot(2), ..configuration(3) };
    for fence in [mark, Value::Configuration { id, configuration: next }] {
        let lock = entry(head(1, 1_000), name(3, 1, 0), "SET lock me PX 500");
        let late = entry(head(1, 9_000), name(3, 1, 1), "SET late v");
        let RestoredState { store, order, .. } = with_log(vec![lock, fence, late]).snapshot(0);
        assert_eq!((store.peek(b"lock"), store.len(), store.time_ms()), (&b"me"[..], 1, 1_000));
        assert_eq!(order.next_of(NodeId(3)), Some(name(3, 1, 1)), "the batch can be resent");
    }
}

#[test]
pub(crate) fn duplicate_batch_in_the_log_is_void() {
    assert_eq!(appended(&[(1, 0, 'a'), (1, 0, 'x'), (1, 1, 'b'), (1, 0, 'x'), (1, 1, 'x')]), "ab");
}

/// After a node restarts, batches that it sent before the restart are executed only until its first
/// new batch is executed.
#[test]
pub(crate) fn batches_of_an_earlier_process_are_void_after_a_new_one() {
    let before = [(1, 0, 'a'), (2, 1, 'x'), (1, 1, 'b'), (2, 0, 'c')];
    let after = [(1, 2, 'x'), (1, 0, 'x'), (2, 1, 'd')];
    assert_eq!(appended(&[&before[..], &after].concat()), "abcd");
}

/// A node's first batch reaches the leader only after that node has restarted. The first batch
/// after the restart has the same number, but its client must not receive the reply to the old
/// batch.
#[test]
fn restarted_node_does_not_send_replies_from_a_batch_of_its_previous_process() {
    let (mut cluster, _, follower) = Cluster::with_follower();
    cluster.lose_forwards();
    for line in ["INCRBY n 10", "INCR n"] {
        cluster.restart(follower);
        cluster.wait(100);
        let client = cluster.client(follower);
        cluster.send(follower, client, line);
        cluster.step();
        if let [old, new] = &cluster.lost.clone()[..] {
            cluster.lose(|_| false);
            [old, new, old].into_iter().for_each(|sent| cluster.deliver(sent.clone()));
            assert_eq!(cluster.ask(follower, client, "GET n"), ":11 $11");
            return;
        }
    }
    panic!("each process must send one batch: {:?}", cluster.lost);
}

/// The node under test runs with start count 1 and nonce 1. A batch with its node id, a different
/// nonce and a start count of at least 1 must come from a duplicate process.
#[test]
fn node_detects_a_batch_from_its_clone_or_from_a_newer_disk() {
    for (start, nonce, runs_twice) in [(0, 7, false), (1, 1, false), (1, 7, true), (2, 7, true)] {
        let name = BatchName { process: ProcessId { start, nonce }, ..name(1, 0, 0) };
        let cluster = with_log(vec![entry(head(1, 1), name, "SET k v")]);
        assert_eq!(cluster.nodes[0].has_duplicate_process(), runs_twice, "{name:?}");
    }
}

/// A snapshot must include the batch ordering state. Without it, the restarted node would treat the
/// other follower's next batch as void.
#[test]
pub(crate) fn order_survives_a_restart_from_a_snapshot() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let (client, third) = (cluster.client(follower), 3 - leader - follower);
    assert_eq!(cluster.ask(follower, client, "INCR n"), ":1");
    cluster.wait(50);
    let loaded = cluster.snapshot(third);
    cluster.restart_from(third, loaded);
    assert_eq!(cluster.ask(follower, client, "INCR n"), ":2");
    let client = cluster.client(third);
    assert_eq!(cluster.ask(third, client, "INCR n"), ":3");
    cluster.assert_equal();
}

/// The backup contains higher ballots and start counts than the new cluster has reached. They must
/// not make the new cluster's writes void.
#[test]
pub(crate) fn restored_cluster_can_write() {
    let (mut old, _, follower) = Cluster::with_follower();
    (0..6).for_each(|_| old.restart(follower));
    (0..3).for_each(|index| old.make_leader(index));
    let client = old.client(follower);
    assert_eq!(old.ask(follower, client, "INCR n"), ":1");
    old.wait(200);
    let mut new = Cluster::new(3);
    restore(&mut old, &mut new);
    new.leader();
    let client = new.client(follower);
    assert_eq!(new.ask(follower, client, "INCR n"), ":2");
}

/// Restarts the three nodes of `new`, which has not run yet, from a backup of `old`.
pub(super) fn restore(old: &mut Cluster, new: &mut Cluster) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let source: Arc<dyn Disk> =
        Arc::new(RealDisk::open(dir.path()).expect("the directory can be opened"));
    let below = backup::write(&mut old.nodes[0], &source).expect("a snapshot");
    let written = dir.path().join(format!("snapshot-{:020}", below.0));
    std::fs::rename(written, dir.path().join("backup-1")).expect("rename");
    let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(1));
    let journal: Arc<dyn Disk> = Arc::new(FaultyDisk::new(2));
    backup::install(
        dir.path(),
        (&journal, crate::rules::follower::OPTIONS),
        &disk,
        &configuration(3),
    )
    .expect("install");
    for index in 0..3 {
        new.restart_from(index, load_newest(&*disk).expect("readable").newest.expect("a snapshot"));
    }
}
