//! Tests a node that replaces its store with a peer's snapshot of the same size. The node drops the
//! old store before it loads the new one. The tests check its behavior between these two steps, and
//! how much memory the replacement takes.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

use crate::exactly_once::cluster::Cluster;
use crate::snapshot_driver::SnapshotDriver;
use config::Behaviour;
use journal::{Disk, RealDisk};
use node::consensus::{Effects, RestoredState};
use node::engine::Engine;
use node::log::order::ProcessId;
use node::settings;
use node::snapshot::{Done, Files, SnapshotTask, load_newest};
use node::wire::TransferMessage;
use paxos::{Configuration, Envelope, Member, Message, NodeId, Now, OnDisk, Output, Replica, Slot};
use store::{Applying, Store};

// ---- between two stores
// ---------------------------------------------------------------------------

/// Returns a cluster whose last node needs the leader's snapshot and has already dropped its store
/// to make room for it. Also returns that node's index and the snapshot.
fn without_a_store() -> (Cluster, usize, RestoredState) {
    let mut cluster = Cluster::new(3);
    cluster.make_leader(0);
    let (writer, reader) = (cluster.client(0), cluster.client(2));
    cluster.ask(0, writer, "SET k old");
    cluster.wait(300);
    assert_eq!(cluster.ask(2, reader, "GET k"), "$old");
    cluster.partition(2);
    cluster.ask(0, writer, "SET k new");
    let loaded = cluster.snapshot(0);
    cluster.drop_store(2, &loaded);
    cluster.heal();
    cluster.wait(300);
    (cluster, 2, loaded)
}

fn install(cluster: &mut Cluster, index: usize, loaded: RestoredState) {
    let now = cluster.now(index);
    cluster.nodes[index].install(now, loaded);
    cluster.assert_equal();
}

/// While a node has no store, it must reject requests rather than report existing keys as missing.
#[test]
fn node_without_a_store_rejects_requests() {
    let (mut cluster, index, loaded) = without_a_store();
    let reader = cluster.client(index);
    let replies = cluster.ask(index, reader, "GET k; EXISTS k; DBSIZE; KEYS *; DEL k");
    assert_eq!(replies.matches("-CLUSTERDOWN This node is behind").count(), 5, "{replies}");
    install(&mut cluster, index, loaded);
    assert_eq!(cluster.ask(index, reader, "GET k"), "$new");
}

/// A follower drops its store while reads are waiting for their read index. The follower must serve
/// these reads from the new store.
#[test]
fn waiting_reads_are_served_from_the_new_store() {
    let mut cluster = Cluster::new(3);
    cluster.make_leader(0);
    let (writer, reader) = (cluster.client(0), cluster.client(2));
    cluster.wait(300);
    cluster.partition(2);
    cluster.ask(0, writer, "SET k new");
    cluster.send(2, reader, "GET k; EXISTS k");
    cluster.step();
    let loaded = cluster.snapshot(0);
    cluster.drop_store(2, &loaded);
    cluster.heal();
    cluster.wait(300);
    assert_eq!(cluster.replies(2, reader), "");
    install(&mut cluster, 2, loaded);
    assert_eq!(cluster.replies(2, reader), "$new :1");
}

/// Another node is isolated, so the node without a store is needed for a quorum. It must accept
/// entries, but it must not become the leader, although its id is the highest.
#[test]
fn node_without_a_store_accepts_but_does_not_lead() {
    let (mut cluster, index, loaded) = without_a_store();
    cluster.partition(1);
    let writer = cluster.client(0);
    assert_eq!(cluster.ask(0, writer, "SET k 1; INCR k"), "+OK :2");
    cluster.heal();
    cluster.wait(1_000);
    cluster.partition(0);
    assert_eq!(cluster.leader(), 1);
    let writer = cluster.client(1);
    assert_eq!(cluster.ask(1, writer, "INCR k"), ":3");
    assert!(!cluster.nodes[index].replica.has_store());
    cluster.heal();
    install(&mut cluster, index, loaded);
}

/// A leader is isolated and deposed, and then installs a snapshot from the new leader. The snapshot
/// shows that one client's write was not executed, so the node forwards it to the new leader.
/// Another client is watching a key that the snapshot changes, so its transaction aborts.
#[test]
fn deposed_leader_resumes_its_requests_with_its_new_store() {
    let mut cluster = Cluster::new(3);
    cluster.make_leader(0);
    let (writer, watching_client) = (cluster.client(0), cluster.client(0));
    assert_eq!(cluster.ask(0, watching_client, "WATCH k; MULTI; INCR k"), "+OK +OK +QUEUED");
    cluster.partition(0);
    cluster.send(0, writer, "APPEND k +own; GET k");
    let (leader, other) = cluster.client_of_leader();
    assert_eq!(cluster.ask(leader, other, "SET k new"), "+OK");
    let loaded = cluster.snapshot(leader);
    cluster.drop_store(0, &loaded);
    cluster.heal();
    cluster.wait(300);
    cluster.send(0, watching_client, "EXEC");
    install(&mut cluster, 0, loaded);
    assert_eq!(cluster.replies(0, writer), ":7 $new+own");
    assert_eq!(cluster.replies(0, watching_client), "*-1");
}

// ---- memory
// ---------------------------------------------------------------------------------------

const KEYS: usize = 60_000;
const OWN_BELOW: Slot = Slot(50);
const BELOW: Slot = Slot(100);

/// A node started from the newest snapshot in its data directory. It runs on the test's thread.
struct Machine {
    id: NodeId,
    node: Engine,
    driver: SnapshotDriver,
}

impl Machine {
    fn start(id: NodeId, directory: &Path) -> Machine {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(directory).expect("a directory"));
        let found = load_newest(&*disk).expect("intact files");
        let (loaded, behaviour) = (found.newest.expect("a file"), Behaviour::default());
        let on_disk = OnDisk { snapshot_below: loaded.below, ..OnDisk::default() };
        let mut output = Output::default();
        let settings = settings::settings(&behaviour, id, 7);
        let replica = Replica::start(settings, members(), on_disk, now(0), &mut output);
        let node = Engine::new(replica, loaded, behaviour, ProcessId::default(), output, now(0));
        Machine { id, node, driver: SnapshotDriver::new(disk, 1 << 40, found.files) }
    }

    fn step(&mut self, now: Now, from: NodeId, parts: VecDeque<TransferMessage>) {
        for part in parts {
            self.driver.receive(now, from, part, &self.node);
        }
        self.driver.tick(now, &mut self.node, 0);
        self.node.run_iteration(now, &mut Effects::default());
    }
}

fn now(tick: u64) -> Now {
    Now { mono_us: 1_000_000 + tick * 5_000, wall_ms: 1_000_000 }
}

fn members() -> Configuration {
    let members = (1..=3).map(|id| (NodeId(id), Member::default())).collect();
    Configuration { members, ..Configuration::default() }
}

/// Writes a snapshot with many keys to a new directory. Returns the memory that the keys use, in
/// bytes.
fn write_snapshot(directory: &Path, below: Slot, value: &str) -> usize {
    let mut store = Store::new();
    let applying = Applying { slot: 1, time_ms: 1, seed: 0 };
    for number in 0..KEYS {
        let value = format!("{value}{number:0400}");
        store.apply(applying, &[b"SET", format!("key{number}").as_bytes(), value.as_bytes()]);
    }
    let bytes = store.memory_bytes();
    let mut files = Files::new(Arc::new(RealDisk::create(directory).expect("a directory")));
    assert!(matches!(
        files.work(SnapshotTask::write(RestoredState {
            below,
            store,
            ..RestoredState::empty(members())
        })),
        Some(Done::Written { .. })
    ));
    bytes
}

/// A node's data may use half of the machine's memory. If the node needed memory for a second store
/// while installing a snapshot, the kernel would kill it. The received file would still be complete
/// after the restart, so the node would try to install it again and be killed again.
#[test]
#[ignore = "slow"]
fn two_stores_are_never_in_memory_at_once() {
    let directory = tempfile::tempdir().expect("a directory");
    let directories = ["ahead", "behind"].map(|name| directory.path().join(name));
    let store_bytes = write_snapshot(&directories[0], BELOW, "new");
    write_snapshot(&directories[1], OWN_BELOW, "old");
    let mut ahead = Machine::start(NodeId(1), &directories[0]);
    let mut behind = Machine::start(NodeId(2), &directories[1]);
    assert_eq!((behind.node.first_unapplied(), behind.node.data.store.len()), (OWN_BELOW, KEYS));
    let mut ticks = 0;
    let peak = crate::fuzz_input::memory::peak_of(|| {
        while behind.node.first_unapplied() < BELOW {
            ticks += 1;
            assert!(ticks < 10_000, "the snapshot was not installed");
            let now = now(ticks);
            let message = Message::Learned { first_unchosen: OWN_BELOW };
            let (from, to) = (behind.id, ahead.id);
            ahead.node.received(now, Envelope { from, to, message });
            ahead.driver.wanted(now, behind.id, &ahead.node);
            let [to_behind, to_ahead] = [&ahead, &behind].map(|node| node.driver.outbox.0.take());
            behind.step(now, ahead.id, to_behind);
            ahead.step(now, behind.id, to_ahead);
        }
    });
    assert_eq!(behind.node.data.store.state_hash(), ahead.node.data.store.state_hash());
    assert!(peak < store_bytes * 6 / 10, "{peak} extra bytes for {store_bytes} bytes of data");
}
