//! Tests of snapshot transfers over a slow link, in virtual time. Three nodes run the real snapshot
//! code on simulated disks.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use faulty_disk::FaultyDisk;
use journal::Disk;
use paxos::{Envelope, Message, NodeId, Now, Slot};

use super::file::verify;
use super::tests::{learn, node_with_snapshot, snapshots_found, write_snapshot};
use super::{Done, FileId, Files, PART_BYTES_MAX, PartSender, Snapshots, WorkerQueues};
use crate::consensus::Effects;
use crate::engine::Engine;
use crate::wire::TransferMessage;

const TICK_US: u64 = 50_000;
const SECOND: u64 = 1_000_000;
const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);

/// Parts that a node has sent, but that are not on the simulated link yet.
#[derive(Default)]
pub(super) struct Outbox(pub(super) RefCell<Vec<(NodeId, TransferMessage)>>);

impl PartSender for Outbox {
    fn send(&self, to: NodeId, message: TransferMessage) {
        self.0.borrow_mut().push((to, message));
    }

    fn queued_bytes(&self, _to: NodeId) -> usize {
        0
    }
}

struct Machine {
    disk: FaultyDisk,
    engine: Engine,
    snapshots: Snapshots,
    tasks: WorkerQueues,
    files: Files,
    outbox: Outbox,
    installed: u32,
    journal_bytes: u64,
}

impl Machine {
    fn new(id: NodeId, disk: &FaultyDisk) -> Machine {
        let names = disk.list().expect("list");
        let slots = names.iter().filter_map(|name| name.strip_prefix("snapshot-")?.parse().ok());
        let slots: Vec<u64> = slots.collect();
        let below = slots.iter().max().map_or(Slot::FIRST, |below| Slot(*below));
        let (snapshots, tasks) = snapshots_found(disk, slots, 1 << 30);
        Machine {
            disk: disk.clone(),
            engine: node_with_snapshot(id, below),
            snapshots,
            tasks,
            files: Files::new(Arc::new(disk.clone())),
            outbox: Outbox::default(),
            installed: 0,
            journal_bytes: 0,
        }
    }
}

struct World {
    now_us: u64,
    machines: BTreeMap<NodeId, Machine>,
    /// Capacity of each link between two nodes, in bytes per second in each direction.
    rate: u64,
    /// Parts in flight, ordered by arrival time: time, sender, receiver, content.
    in_flight: VecDeque<(u64, NodeId, NodeId, TransferMessage)>,
    busy_until_us: BTreeMap<(NodeId, NodeId), u64>,
    cut: bool,
    /// A node that is partitioned from the others.
    partitioned: Option<NodeId>,
    /// The node whose snapshot parts are corrupted in transit, by flipping one bit of each. `None`
    /// for no corruption.
    corrupt_sender: Option<NodeId>,
    sent_bytes: u64,
}

impl World {
    /// Creates three nodes. Node A has a snapshot with `value_bytes` of values, which covers the
    /// slots below 50. The other nodes have no snapshot and an empty log.
    fn new(rate: u64, value_bytes: usize) -> World {
        let disks = [1, 2, 3].map(FaultyDisk::new);
        write_snapshot(&disks[0], 50, value_bytes);
        let machines = [A, B, C].into_iter().zip(&disks);
        let machines = machines.map(|(id, disk)| (id, Machine::new(id, disk))).collect();
        World {
            now_us: SECOND,
            machines,
            rate,
            in_flight: VecDeque::new(),
            busy_until_us: BTreeMap::new(),
            cut: false,
            partitioned: None,
            corrupt_sender: None,
            sent_bytes: 0,
        }
    }

    fn now(&self) -> Now {
        Now { mono_us: self.now_us, wall_ms: 1_000_000 }
    }

    fn at(&mut self, id: NodeId) -> &mut Machine {
        self.machines.get_mut(&id).expect("one of the three nodes")
    }

    fn below(&self, id: NodeId) -> u64 {
        self.machines[&id].engine.first_unapplied().0
    }

    /// Tells node `from` that node `to` needs a snapshot. The protocol repeats this while a node
    /// lags.
    fn want(&mut self, from: NodeId, to: NodeId) {
        let (now, first_missing) = (self.now(), self.machines[&to].engine.first_unapplied());
        let machine = self.at(from);
        let message = Message::Learned { first_unchosen: first_missing };
        machine.engine.received(now, Envelope { from: to, to: from, message });
        if first_missing < Slot(50) {
            machine.snapshots.offer_to(now, to, &machine.engine.replica, &machine.outbox);
        }
    }

    fn step(&mut self) {
        self.now_us += TICK_US;
        let now = self.now();
        while self.in_flight.front().is_some_and(|(arrival_us, ..)| *arrival_us <= now.mono_us) {
            let (_, from, to, part) = self.in_flight.pop_front().unwrap();
            if !self.cut
                && self.partitioned.is_none_or(|partitioned| ![from, to].contains(&partitioned))
            {
                let Machine { engine, snapshots, outbox, .. } = self.at(to);
                snapshots.received(now, from, part, &engine.replica, outbox);
            }
        }
        for machine in self.machines.values_mut() {
            while let Ok(task) = machine.tasks.received.try_recv() {
                if let Some(done) = machine.files.work(task) {
                    machine.installed += u32::from(matches!(done, Done::RestoredState { .. }));
                    machine.tasks.results.send(done).expect("the event loop is running");
                }
            }
            let Machine { engine, snapshots, outbox, journal_bytes, .. } = machine;
            snapshots.tick(now, engine, outbox, *journal_bytes);
            engine.run_iteration(now, &mut Effects::default());
        }
        for from in [A, B, C] {
            let sent = self.at(from).outbox.0.take();
            for (to, part) in sent {
                let len_bytes = borsh::object_length(&part).expect("a length") as u64;
                self.sent_bytes += len_bytes;
                let rate = self.rate;
                let busy_until_us = self.busy_until_us.entry((from, to)).or_default();
                let begins_us = (*busy_until_us).max(now.mono_us);
                *busy_until_us = begins_us + len_bytes * SECOND / rate;
                let part = if self.corrupt_sender == Some(from) { corrupted(part) } else { part };
                self.in_flight.push_back((*busy_until_us, from, to, part));
            }
        }
        self.in_flight.make_contiguous().sort_by_key(|(arrival_us, ..)| *arrival_us);
    }

    /// Lets node `from` send a snapshot to B until `holds` is true, and returns how many seconds it
    /// took. Fails after `seconds`.
    fn until(&mut self, seconds: u64, from: NodeId, holds: impl Fn(&World) -> bool) -> u64 {
        let start_us = self.now_us;
        while !holds(self) {
            assert!(self.now_us < start_us + seconds * SECOND, "not reached within {seconds} s");
            self.want(from, B);
            self.step();
        }
        (self.now_us - start_us) / SECOND
    }

    fn cut(&mut self, seconds: u64) {
        self.cut = true;
        self.in_flight.clear();
        self.busy_until_us.clear();
        let end_us = self.now_us + seconds * SECOND;
        while self.now_us < end_us {
            self.step();
        }
        self.cut = false;
    }

    /// Restarts B on the same disk.
    fn restart_b(&mut self) {
        let disk = self.machines[&B].disk.clone();
        disk.crash_keeping_all();
        super::load_newest(&disk).expect("B starts");
        self.machines.insert(B, Machine::new(B, &disk));
    }
}

/// If the message carries file content, flips one bit of it.
fn corrupted(part: TransferMessage) -> TransferMessage {
    match part {
        TransferMessage::Part { file, offset, bytes } => {
            let mut bytes = bytes.to_vec();
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            TransferMessage::Part { file, offset, bytes: bytes.into() }
        }
        _ => part,
    }
}

fn arrived(world: &World) -> u64 {
    let names = world.machines[&B].disk.list().expect("list");
    let of = |name: &String| world.machines[&B].disk.contents(name).len() as u64;
    names.iter().filter(|name| name.starts_with("incoming-")).map(of).sum()
}

/// PITFALLS 68: a slow transfer must not be aborted while it is making progress.
#[test]
fn a_large_state_arrives_over_a_slow_link() {
    let mut world = World::new(20_000, 4_000_000);
    let seconds = world.until(400, A, |world| world.below(B) == 50);
    assert!(seconds > 150, "the transfer took only {seconds} s");
    assert!(world.sent_bytes < 4_400_000, "{} bytes were sent", world.sent_bytes);
}

/// The sender reads each part on its event loop, so a part's length is capped regardless of what
/// the receiver asks for, and the kernel reads the next part ahead.
#[test]
fn sender_reads_only_a_limited_part_at_once() {
    let mut world = World::new(1 << 50, 8_000_000);
    world.until(10, A, |world| arrived(world) > 0);
    let now = world.now();
    let Machine { disk, engine, snapshots, outbox, .. } = world.at(A);
    let (file, _) = verify(disk, "snapshot-00000000000000000050").expect("the file is intact");
    let read_ahead_bytes = disk.counts().read_ahead_bytes;
    let fetch = TransferMessage::Fetch { file, offset: 0, length: u64::MAX };
    snapshots.received(now, B, fetch, &engine.replica, outbox);
    let (_, reply) = outbox.0.take().pop().expect("a reply");
    let TransferMessage::Part { bytes, .. } = reply else { panic!("the reply is not a part") };
    assert_eq!(bytes.len() as u64, PART_BYTES_MAX);
    assert_eq!(disk.counts().read_ahead_bytes - read_ahead_bytes, PART_BYTES_MAX);
}

/// The receiver has installed a file. Then the offer of a newer file arrives, from a node that still
/// has the log entries in between. The receiver must not fetch that file.
#[test]
fn late_offer_is_ignored_if_the_log_suffices() {
    let mut world = World::new(1_000_000, 100_000);
    world.until(60, A, |world| world.below(B) == 50);
    let now = world.now();
    let Machine { engine, snapshots, outbox, .. } = world.at(B);
    let file = FileId { below: Slot(70), bytes: 1_000, sum: 1 };
    for (first_kept, fetches) in [(Slot(50), false), (Slot(51), true)] {
        let offer = TransferMessage::Offer { file, first_kept };
        snapshots.received(now, A, offer, &engine.replica, outbox);
        assert_eq!(snapshots.is_installing(), fetches);
    }
}

/// The sender restarts in the middle of a transfer. It then knows nothing about the transfer, and
/// also has a newer snapshot.
#[test]
fn transfer_resumes_after_a_sender_restart() {
    let mut world = World::new(100_000, 4_000_000);
    world.until(60, A, |world| arrived(world) > 2_000_000);
    world.cut(3);
    let disk = world.machines[&A].disk.clone();
    write_snapshot(&disk, 60, 4_000_000);
    world.machines.insert(A, Machine::new(A, &disk));
    world.until(60, A, |world| world.below(B) == 50);
    assert!(world.sent_bytes < 4_400_000, "{} bytes were sent", world.sent_bytes);
}

/// A snapshot transfer resumes after lost connections and after a receiver restart. Only parts that
/// were in flight are resent.
#[test]
fn transfer_resumes_where_it_stopped() {
    let mut world = World::new(100_000, 4_000_000);
    world.until(60, A, |world| arrived(world) > 1_000_000);
    world.cut(4);
    world.until(60, A, |world| arrived(world) > 2_000_000);
    world.restart_b();
    world.until(60, A, |world| arrived(world) > 2_500_000);
    // Cut the link for longer than the transfer's timeout.
    world.cut(15);
    world.until(60, A, |world| world.below(B) == 50);
    // The file has 4 MB. When the receiver restarted, the last frame on its disk was incomplete.
    // The receiver keeps only complete frames, so this frame was sent twice.
    assert!(world.sent_bytes < 5_500_000, "{} bytes were sent", world.sent_bytes);
}

/// The sender fails halfway through the file. Another peer has an identical file, and must send
/// only the second half.
#[test]
fn transfer_switches_to_a_peer_with_the_same_file() {
    let mut world = World::new(100_000, 4_000_000);
    let name = "snapshot-00000000000000000050";
    let copy = world.machines[&A].disk.contents(name);
    let disk = FaultyDisk::new(4);
    disk.create(name).expect("create").write_at(0, &copy).expect("write");
    world.machines.insert(C, Machine::new(C, &disk));
    world.until(60, A, |world| arrived(world) > 2_000_000);
    world.partitioned = Some(A);
    world.until(60, C, |world| world.below(B) == 50);
    assert!(world.sent_bytes < 4_400_000, "{} bytes were sent", world.sent_bytes);
}

/// The receiver is isolated for longer than the transfer's timeout. The first peer to reconnect has
/// a different snapshot file. The receiver must keep its partial file, because the original sender
/// reconnects soon after.
#[test]
fn partial_file_is_kept_when_another_peer_reconnects_first() {
    let mut world = World::new(100_000, 4_000_000);
    let disk = FaultyDisk::new(4);
    write_snapshot(&disk, 60, 4_000_000);
    world.machines.insert(C, Machine::new(C, &disk));
    world.until(60, A, |world| arrived(world) > 2_000_000);
    world.cut(6);
    world.partitioned = Some(A);
    for _ in 0..3 * SECOND / TICK_US {
        world.want(C, B);
        world.step();
    }
    world.partitioned = None;
    assert!(arrived(&world) > 2_000_000, "{} bytes are left", arrived(&world));
    world.until(60, A, |world| world.below(B) == 50);
    assert!(world.sent_bytes < 4_500_000, "{} bytes were sent", world.sent_bytes);
}

/// The sender of a partial snapshot file never comes back. After a few seconds, the receiver must
/// accept the snapshot file of another peer.
#[test]
fn partial_file_is_replaced_if_its_sender_stays_down() {
    let mut world = World::new(100_000, 4_000_000);
    let disk = FaultyDisk::new(4);
    write_snapshot(&disk, 60, 1_000_000);
    world.machines.insert(C, Machine::new(C, &disk));
    world.until(60, A, |world| arrived(world) > 2_000_000);
    world.partitioned = Some(A);
    let seconds = world.until(60, C, |world| world.below(B) == 60);
    assert!(seconds < 25, "took {seconds} s, but sending the file takes only 15 s");
}

/// Node A writes two more snapshots while B is fetching an older one from it. Node A retains that
/// file and the log after it, and removes the file when the transfer ends, because the next
/// snapshot may need the space.
#[test]
fn oldest_snapshot_is_removed_when_a_transfer_ends() {
    let mut world = World::new(100_000, 1_000_000);
    world.until(60, A, |world| arrived(world) > 100_000);
    let disk = world.machines[&A].disk.clone();
    for below in [60, 70] {
        learn(&mut world.at(A).engine, below - 10..below, 10);
        world.at(A).journal_bytes += 1 << 30;
        world.until(5, A, |world| world.machines[&A].snapshots.newest_below() == Slot(below));
    }
    let oldest = "snapshot-00000000000000000050";
    world.until(60, A, |_| !disk.list().expect("list").iter().any(|name| name == oldest));
    assert_eq!(world.below(B), 50);
    assert_eq!(world.machines[&A].engine.replica.first_kept(), Slot(50));
}

/// Creates a node A whose newest snapshot file, snapshot-60, was corrupted after it was written.
/// Node A has applied all slots below `below`.
fn with_corrupt_snapshot(below: u64) -> (World, FaultyDisk) {
    let mut world = World::new(1_000_000, 1_000_000);
    let disk = world.machines[&A].disk.clone();
    write_snapshot(&disk, 60, 1_000_000);
    disk.flip("snapshot-00000000000000000060", 500_000, 1);
    world.machines.insert(A, Machine::new(A, &disk));
    let machine = world.at(A);
    learn(&mut machine.engine, 60..below, 10);
    machine.engine.run_iteration(Now { mono_us: SECOND, wall_ms: 1 }, &mut Effects::default());
    (world, disk)
}

/// The newest snapshot file was corrupted after it was written. The node must send the second
/// newest file, and no part of the corrupt one.
#[test]
fn corrupt_file_is_not_sent() {
    let (mut world, disk) = with_corrupt_snapshot(70);
    world.until(60, A, |world| world.below(B) == 50);
    assert!(world.sent_bytes < 1_200_000, "{} bytes were sent", world.sent_bytes);
    // Wait until the node has written a new snapshot and removed the corrupt file.
    let corrupted = "snapshot-00000000000000000060";
    world.until(200, A, |_| !disk.list().expect("list").iter().any(|name| name == corrupted));
    let mut names = disk.list().expect("list");
    names.sort();
    assert_eq!(names, [50, 70].map(|below| format!("snapshot-{below:020}")));
}

/// The node has applied nothing since the corrupt snapshot, so the new snapshot covers the same
/// slots and replaces the corrupt file. The node must keep the new file.
#[test]
fn new_snapshot_of_the_same_slots_replaces_the_corrupt_file() {
    let (mut world, disk) = with_corrupt_snapshot(60);
    let newest = "snapshot-00000000000000000060";
    world.until(200, A, |_| verify(&disk, newest).is_ok());
    // The node removes corrupt files after it has written the new snapshot.
    (0..20).for_each(|_| world.step());
    let mut names = disk.list().expect("list");
    names.sort();
    assert_eq!(names, ["snapshot-00000000000000000050", newest]);
    verify(&disk, newest).expect("the new snapshot is readable");
}

/// A file is corrupted while it is being sent. The receiver must detect and report this. The sender
/// must then verify the file and send a different one.
#[test]
fn file_that_becomes_corrupt_is_not_sent_again() {
    let mut world = World::new(200_000, 1_000_000);
    let disk = world.machines[&A].disk.clone();
    write_snapshot(&disk, 60, 1_000_000);
    world.machines.insert(A, Machine::new(A, &disk));
    world.until(60, A, |world| arrived(world) > 300_000);
    disk.flip("snapshot-00000000000000000060", 900_000, 1);
    world.until(60, A, |world| world.below(B) >= 50);
    assert!(world.sent_bytes < 2_300_000, "{} bytes were sent", world.sent_bytes);
}

/// Everything that node A sends is corrupted in transit. The receiver must install none of it, give
/// no file its final name, and report each corrupt file. It must then accept another peer's file.
#[test]
fn file_corrupted_in_transit_is_rejected_and_fetched_from_another_peer() {
    let mut world = World::new(1_000_000, 1_000_000);
    let disk = FaultyDisk::new(4);
    write_snapshot(&disk, 50, 1_000_000);
    world.machines.insert(C, Machine::new(C, &disk));
    world.corrupt_sender = Some(A);
    world.until(60, A, |world| world.sent_bytes > 2_500_000);
    assert_eq!(world.below(B), 1, "a corrupt snapshot was installed");
    let names = world.machines[&B].disk.list().expect("list");
    assert!(names.iter().all(|name| name.starts_with("incoming-")), "{names:?}");
    assert_eq!(world.machines[&B].installed, 0);
    // The snapshot file on node A's disk must still be readable.
    assert!(super::load_newest(&world.machines[&A].disk).expect("readable").newest.is_some());
    world.until(60, C, |world| world.below(B) == 50);
    assert_eq!(world.machines[&B].installed, 1);
    let hash = |id| {
        let found =
            super::load_newest(&world.machines[&id].disk).expect("the snapshot can be read");
        found.newest.expect("a snapshot exists").store.state_hash()
    };
    assert_eq!((hash(B), world.machines[&B].engine.data.store.state_hash()), (hash(C), hash(C)));
}

/// Node A completes a new snapshot while it is verifying the previous one. It must offer the
/// verified file right away. If it verified each newer file first, a node under heavy load might
/// never offer any.
#[test]
fn checked_file_is_offered_although_a_newer_one_is_complete() {
    let mut world = World::new(1_000_000, 100_000);
    world.want(A, B);
    let now = world.now();
    let Machine { disk, tasks, engine, snapshots, outbox, .. } = world.at(A);
    write_snapshot(disk, 60, 100_000);
    learn(engine, 50..60, 10);
    engine.run_iteration(now, &mut Effects::default());
    let written = Done::Written { below: Slot(60), bytes: 100_000, started_us: 0 };
    tasks.results.send(written).expect("the event loop is running");
    snapshots.tick(now, engine, outbox, 0);
    // Run without calling `want` again, so that the offer can only come from the finished
    // verification.
    (0..40).for_each(|_| world.step());
    assert_eq!(world.below(B), 50);
}
