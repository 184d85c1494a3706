//! Tests of when a node writes a snapshot, and which old and corrupt files it removes.

use std::sync::Arc;

use faulty_disk::FaultyDisk;
use paxos::{NodeId, Now, Slot};

use super::schedule::{Schedule, Sizes};
use super::tests::{
    NOW, NullSender, installed, learn, names, new_node, snapshots, snapshots_found, tasks,
    write_snapshot, written,
};
use super::{Done, FileId, Files, SnapshotTask, Snapshots, load_newest};
use crate::consensus::Effects;
use crate::engine::Engine;

/// Two snapshot files are corrupt at startup. The node must keep them until it has written a new
/// snapshot, and then remove them.
#[test]
fn corrupt_files_found_at_startup_are_removed_after_the_next_snapshot() {
    let disk = FaultyDisk::new(1);
    [10, 20, 30].into_iter().for_each(|below| write_snapshot(&disk, below, 1_000));
    let name = |below| super::file::name_of(Slot(below));
    [20, 30].into_iter().for_each(|below| disk.flip(&name(below), 500, 1));
    assert_eq!(load_newest(&disk).expect("the oldest file is intact").files.len(), 1);
    let (mut snapshots, worker) = snapshots_found(&disk, vec![10], 1 << 30);
    assert_eq!(names(&disk), [10, 20, 30].map(name));

    let mut engine = new_node();
    learn(&mut engine, 1..60, 10);
    engine.run_iteration(NOW, &mut Effects::default());
    let mut files = Files::new(Arc::new(disk.clone()));
    let done = written(&mut files, tasks(Slot(40), 1_000));
    worker.results.send(done).expect("the event loop is running");
    snapshots.tick_with_data(NOW, &mut engine, 0);
    worker.received.try_iter().for_each(|task| drop(files.work(task)));
    assert_eq!(names(&disk), [10, 40].map(name));
}

/// The node has three snapshot files, because it was sending the oldest one when it completed the
/// newest one. The next snapshot fails, for example because the disk has no space for it. The node
/// must then free the space of the oldest file.
#[test]
fn failed_snapshot_frees_the_space_of_the_oldest_file() {
    let disk = FaultyDisk::new(1);
    [10, 20, 30].into_iter().for_each(|below| write_snapshot(&disk, below, 1_000));
    let (mut snapshots, tasks) = snapshots_found(&disk, vec![10, 20, 30], 1 << 30);
    let failed = Done::WriteFailed { below: Slot(40), error: "no space".to_owned() };
    tasks.results.send(failed).expect("the event loop is running");
    snapshots.tick_with_data(NOW, &mut new_node(), 0);
    let is_oldest =
        |task: &SnapshotTask| matches!(task, SnapshotTask::Recycle { below: Slot(10), .. });
    assert!(tasks.received.try_iter().any(|task| is_oldest(&task)));
}

/// PITFALLS 59: while the disk is full, the node must not reserve disk space for the next snapshot.
#[test]
fn full_disk_keeps_no_spare_file() {
    let disk = FaultyDisk::new(1);
    let (mut snapshots, tasks) = snapshots(&disk, 1 << 30);
    let mut engine = new_node();
    learn(&mut engine, 1..60, 10);
    engine.run_iteration(NOW, &mut Effects::default());
    let mut files = Files::new(Arc::new(disk.clone()));
    let mut tick = |below: Option<u64>, is_full| {
        for task in below.map_or(Vec::new(), |below| self::tasks(Slot(below), 1_000)) {
            files.work(task).into_iter().for_each(|done| tasks.results.send(done).expect("send"));
        }
        engine.set_can_accept(true, is_full);
        snapshots.tick_with_data(NOW, &mut engine, 0);
        tasks.received.try_iter().for_each(|task| drop(files.work(task)));
        names(&disk).iter().any(|name| name.starts_with("spare"))
    };
    let kept = [Some(10), Some(20), Some(30)].map(|below| tick(below, false));
    assert_eq!(kept, [false, false, true]);
    assert!(!tick(None, true), "the disk is full, so the spare file must be removed");
    assert!(!tick(Some(40), true));
    assert!(tick(Some(50), false));
}

/// While this node is receiving a snapshot file from a peer, it must not write a snapshot of its
/// own. The received file covers more slots, and its parts must not wait for the snapshot thread.
#[test]
fn node_writes_no_snapshot_while_it_receives_one() {
    let disk = FaultyDisk::new(1);
    let (mut snapshots, tasks) = snapshots(&disk, 1);
    let mut engine = new_node();
    learn(&mut engine, 1..60, 10);
    engine.run_iteration(NOW, &mut Effects::default());
    let offered = FileId { below: Slot(100), bytes: 8 << 20, sum: 1 };
    let offer = super::TransferMessage::Offer { file: offered, first_kept: Slot(90) };
    snapshots.received(NOW, NodeId(1), offer, &engine.replica, &NullSender);
    tasks.results.send(Done::Received { file: offered, have: 0 }).expect("send");
    let mut tasks_after = |us| {
        let now = Now { mono_us: NOW.mono_us + us, ..NOW };
        snapshots.tick_with_data(now, &mut engine, 100);
        tasks
            .received
            .try_iter()
            .map(|task| matches!(task, SnapshotTask::Write(_)))
            .collect::<Vec<_>>()
    };
    assert_eq!(tasks_after(0), [false], "only the task for the offer");
    assert_eq!(tasks_after(900_000), [false; 0]);
    assert_eq!(tasks_after(1_100_000), [true], "no further part arrived");
}

/// A peer's snapshot is installed while the node is writing its own. The old store is dropped, and
/// the node's own snapshot with it. The node must write no snapshot until the new store is loaded,
/// and afterwards must start the next one when it is due.
#[test]
fn node_writes_snapshots_after_an_install_interrupted_one() {
    let mut engine = new_node();
    let learn_and_iterate = |engine: &mut Engine, slots, value_bytes| {
        learn(engine, slots, value_bytes);
        engine.run_iteration(NOW, &mut Effects::default());
    };
    learn_and_iterate(&mut engine, 1..9, 1 << 20);
    let (mut snapshots, tasks) = snapshots(&FaultyDisk::new(1), 1);
    snapshots.tick_with_data(NOW, &mut engine, 10);
    for (done, journal_bytes) in installed(100).into_iter().zip([20, 30]) {
        tasks.results.send(done).expect("send");
        snapshots.tick_with_data(NOW, &mut engine, journal_bytes);
        engine.run_iteration(NOW, &mut Effects::default());
    }
    learn_and_iterate(&mut engine, 100..109, 100);
    while tasks.received.try_recv().is_ok() {}
    snapshots.tick_with_data(NOW, &mut engine, 1_000_000);
    let begins =
        |task| matches!(task, SnapshotTask::Write(snapshot) if snapshot.state.below == Slot(109));
    assert!(
        std::iter::from_fn(|| tasks.received.try_recv().ok()).any(begins),
        "no further snapshot was started"
    );
}

/// While the node is writing a snapshot, it receives a peer's snapshot that covers no new slots.
/// The node must still finish writing its own.
#[test]
fn useless_install_does_not_cancel_the_local_snapshot() {
    let mut engine = new_node();
    learn(&mut engine, 1..4, 10);
    engine.run_iteration(NOW, &mut Effects::default());
    let (mut snapshots, tasks) = snapshots(&FaultyDisk::new(1), 1);
    let mut taken: Vec<SnapshotTask> = Vec::new();
    let mut tick = |engine: &mut Engine| {
        snapshots.tick_with_data(NOW, engine, 10);
        taken.extend(std::iter::from_fn(|| tasks.received.try_recv().ok()));
    };
    tick(&mut engine);
    let [verified, _] = installed(2);
    tasks.results.send(verified).expect("send");
    tick(&mut engine);
    assert!(matches!(taken[..], [SnapshotTask::Write(_), ..]) && snapshots.writing.is_some());
    assert!(!taken.iter().any(|task| matches!(task, SnapshotTask::Load(_))));
}

/// A snapshot is due when the journal has grown by a certain size. Bytes that were written before a
/// restart count too, so that a node that restarts often still writes snapshots.
#[test]
fn journal_bytes_before_a_restart_count_for_the_next_snapshot() {
    for (found_bytes, begins) in [(0, false), (900, true)] {
        let mut engine = new_node();
        learn(&mut engine, 1..3, 10);
        engine.run_iteration(NOW, &mut Effects::default());
        let (snapshots, tasks) = snapshots(&FaultyDisk::new(1), 1_000);
        let mut snapshots = snapshots.with_uncovered_bytes(found_bytes);
        snapshots.tick_with_data(NOW, &mut engine, 100);
        assert_eq!(tasks.received.try_recv().is_ok(), begins, "{found_bytes}");
    }
}

/// Normally a node writes a snapshot when its journal has grown by a certain size. On a full disk
/// the journal barely grows, but the node must write a snapshot anyway, because that lets it trim
/// its log and free disk space.
#[test]
fn a_full_disk_makes_a_snapshot_due() {
    let mut engine = new_node();
    let learn_and_iterate = |engine: &mut Engine, slots| {
        learn(engine, slots, 600_000);
        engine.run_iteration(NOW, &mut Effects::default());
    };
    let (mut snapshots, tasks) = snapshots(&FaultyDisk::new(1), 1 << 30);
    let begins_at = |engine: &mut Engine, snapshots: &mut Snapshots, after_us| {
        let now = Now { mono_us: NOW.mono_us + after_us, ..NOW };
        snapshots.tick_with_data(now, engine, 100);
        std::iter::from_fn(|| tasks.received.try_recv().ok()).find_map(|task| match task {
            SnapshotTask::Write(snapshot) => {
                let below = snapshot.state.below;
                let written = Done::Written { below, bytes: 9, started_us: 0 };
                tasks.results.send(written).expect("send");
                Some(below)
            }
            _ => None,
        })
    };
    learn_and_iterate(&mut engine, 1..3);
    assert_eq!(begins_at(&mut engine, &mut snapshots, 0), None);
    engine.set_can_accept(true, true);
    assert_eq!(begins_at(&mut engine, &mut snapshots, 0), Some(Slot(3)));
    learn_and_iterate(&mut engine, 3..5);
    assert_eq!(begins_at(&mut engine, &mut snapshots, 1_000_000), None, "not again so soon");
    assert_eq!(begins_at(&mut engine, &mut snapshots, 6_000_000), Some(Slot(5)));
    assert_eq!(begins_at(&mut engine, &mut snapshots, 7_000_000), None);
    assert_eq!(engine.replica.first_kept(), Slot(3));
    engine.set_can_accept(true, false);
    learn_and_iterate(&mut engine, 5..7);
    assert_eq!(begins_at(&mut engine, &mut snapshots, 20_000_000), None);
}

/// Clients fill a store with `data_bytes` and overwrite it nine times. Returns the peak write
/// amplification: all bytes written to disk, relative to those written to the journal. Fails if the
/// disk fills up.
fn write_ratio(data_bytes: u64, disk_bytes: u64) -> f64 {
    let (disk, mut schedule) = (FaultyDisk::new(1), Schedule::new(256 << 20));
    // The sizes and journal positions of the three newest snapshots, newest first.
    let (mut files, mut positions) = ([0; 3], [0; 3]);
    let (mut snapshot_bytes, mut ratio_max) = (0, 0.0_f64);
    for journal_bytes in (1..10 * data_bytes).step_by(32 << 20) {
        let used = files.iter().sum::<u64>() + journal_bytes - positions[1];
        let free = disk_bytes.checked_sub(used).expect("the journal has space");
        disk.set_capacity(Some(free));
        schedule.note_journal(journal_bytes);
        let data = data_bytes.min(journal_bytes);
        let sizes = Sizes { data, newest_file: files[0], all_files: files[0] + files[1] };
        if schedule.has_grown_enough(sizes, &disk) {
            assert!(data <= free + files[2], "no space for the snapshot");
            schedule.snapshot_begins(0);
            files = [data, files[0], files[1]];
            positions = [journal_bytes, positions[0], positions[1]];
            snapshot_bytes += data;
            ratio_max = ratio_max.max(1.0 + snapshot_bytes as f64 / journal_bytes as f64);
        }
    }
    ratio_max
}

#[test]
fn disk_sizes_of_the_guide_suffice_for_large_stores() {
    for data_bytes in [1 << 28, 2 << 30, 20 << 30, 200 << 30] {
        let [_, _, ratio] =
            [3, 4, 6].map(|times| write_ratio(data_bytes, times * data_bytes + (2 << 30)));
        assert!((1.9..2.6).contains(&ratio), "{ratio:.2} times at {data_bytes} bytes");
    }
}
