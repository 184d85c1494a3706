//! Tests the rules for the data on a node's disk: how far the log may be trimmed, which snapshots a
//! node may use, how it handles a failed fsync, and what it must remember about its peers' disks.
//! Each test is one exact sequence of events. `broken_rules.rs` shows that each test fails when its
//! rule is broken.

pub(crate) mod follower;
pub(crate) mod last_copy;
pub(crate) mod owners;
pub(crate) mod repair;
pub(crate) mod replay;
pub(crate) mod shared_tables;

use std::sync::Arc;

use bytes::Bytes;
use faulty_disk::{FailedSync, FaultyDisk};
use follower::{DUE_BYTES, Follower, OPTIONS, members};
use journal::{Disk, Journal};
use node::consensus::RestoredState;
use node::disk::log_writer::{Append, Appender};
use node::log::entry::Head;
use node::peers::{DiskHistory, for_journal};
use node::snapshot::{Done, Files, SnapshotTask, load_newest};
use node::wire::{FileId, Hello, JournalRecord, Lane};
use paxos::{Ballot, Configuration, Message, NodeId, Position, Slot};
use store::{Applying, Store};

use crate::exactly_once::order::{entry, name};

/// PITFALLS 7: the log is trimmed only below the second newest snapshot. If the newest snapshot is
/// corrupt, the older one and the log after it still contain everything.
#[test]
pub(crate) fn corrupt_newest_snapshot_loses_no_slot() {
    let mut follower = Follower::new();
    follower.learn(1..11);
    follower.take_snapshot();
    follower.learn(11..31);
    let newest = follower.take_snapshot();
    follower.learn(31..36);
    assert!(follower.node.replica.first_available() >= Slot(11), "nothing was trimmed");
    let (slot, hash) = (follower.node.first_unapplied(), follower.node.data.store.state_hash());
    assert_eq!(slot, Slot(36));

    let length = follower.snapshot_disk.contents(&newest).len() as u64;
    follower.snapshot_disk.flip(&newest, length / 2, 1);
    let follower = follower.restart();
    assert_eq!(follower.node.first_unapplied(), slot, "slots were lost with the corrupt snapshot");
    assert_eq!(follower.node.data.store.state_hash(), hash);
}

/// Entries that are short but slow, such as calls of scripts, hardly grow the journal.
#[test]
pub(crate) fn slow_entries_get_a_snapshot_that_keeps_the_log() {
    let mut follower = Follower::new();
    let learn = |follower: &mut Follower, slots, took_s| {
        follower.learn(slots);
        follower.metrics.apply_seconds.observe(took_s);
        (0..100).for_each(|_| assert!(follower.run_tasks().expect("the disk is healthy")));
        let files = follower.snapshot_disk.list().expect("list");
        let slots = files.iter().filter_map(|name| name.strip_prefix("snapshot-")?.parse().ok());
        (slots.max().map(Slot), follower.node.replica.first_available())
    };
    let untrimmed = follower.node.replica.first_available();
    assert_eq!(learn(&mut follower, 1..11, 1.5), (None, untrimmed));
    assert_eq!(learn(&mut follower, 11..21, 0.6), (Some(Slot(21)), untrimmed));
    assert_eq!(learn(&mut follower, 21..31, 1.5), (Some(Slot(21)), untrimmed));
    assert_eq!(learn(&mut follower, 31..41, 0.6), (Some(Slot(41)), untrimmed));
    assert_eq!(learn(&mut follower, 41..51, 2.5), (Some(Slot(51)), untrimmed));

    follower = follower.restart();
    assert_eq!(learn(&mut follower, 51..61, 2.5), (Some(Slot(61)), untrimmed));

    // The journal's growth trims only up to the snapshot from which it was counted.
    follower.learn(61..71);
    follower.take_snapshot();
    assert_eq!(follower.node.replica.first_available(), Slot(51));

    // A log that is much larger than the data does not wait for that growth.
    let flush = entry(Head { stamp_ms: 1, ..Head::default() }, name(3, 1, 70), "FLUSHALL");
    follower.receive(Message::Chosen { first: Slot(71), values: vec![flush] });
    follower.run_iteration();
    let (newest, first_available) = learn(&mut follower, 72..73, 2.5);
    assert_eq!(newest, Some(Slot(73)));
    assert!((65..=71).contains(&first_available.0), "trimmed up to {first_available}");
    let state = follower.state();
    assert_eq!(follower.restart().state(), state);
}

/// PITFALLS 6: the log and the snapshots are on one disk. A node writes a snapshot, or installs one
/// from a peer, and then trims its log. The test simulates a crash after each write, each fsync and
/// each directory change.
///
/// A power failure can lose any part of the unsynced data. After each one, the node must start with
/// either its previous state or the state of the installed snapshot.
#[test]
#[ignore = "slow"]
pub(crate) fn state_is_complete_after_a_crash_at_any_step_of_a_snapshot() {
    let disk = FaultyDisk::new(1);
    drop(Journal::create(Arc::new(disk.clone()), OPTIONS, &[]).expect("create"));
    disk.kill();
    let mut follower = Follower::start(disk.clone(), disk.clone());
    follower.learn(1..11);
    follower.take_snapshot();
    follower.learn(11..21);
    follower.take_snapshot();
    follower.learn(21..31);
    let before = follower.state();
    drop(follower);
    disk.kill();
    let segments = |disk: &FaultyDisk| {
        disk.list().expect("list").iter().filter(|name| name.starts_with("segment-")).count()
    };

    let (file, bytes) = file_of(b"of a peer");
    for (installs, reached) in [(false, before.0), (true, Slot(50))] {
        // Runs the node until its disk stops after `changes` disk operations. Returns the number of
        // operations performed, whether the log was trimmed, the state, and the disk.
        let live = |changes: u64| {
            let disk = disk.fork();
            let mut follower = Follower::start(disk.clone(), disk.clone());
            let (changes_before, segments_before) = (disk.counts().changes, segments(&disk));
            disk.stop_after(changes);
            match installs {
                true => {
                    let done = receive(&mut follower.files, file, &bytes);
                    follower.tasks.results.send(done).expect("the receiver exists");
                }
                false => follower.journal_bytes += DUE_BYTES,
            }
            let lives = (0..100).all(|_| matches!(follower.run_tasks(), Ok(true)));
            let state = follower.state();
            drop(follower);
            let trimmed = segments(&disk) < segments_before;
            (disk.counts().changes - changes_before, lives && trimmed, state, disk)
        };
        let (needed, is_trimmed, after, _) = live(u64::MAX);
        assert!(is_trimmed && needed > 10, "trimmed: {is_trimmed}, {needed} changes");
        assert_eq!(after.0, reached);
        for changes in 0..=needed {
            let (.., disk) = live(changes);
            for seed in 0..12 {
                let disk = disk.fork();
                match seed {
                    0 => disk.crash_keeping_nothing(),
                    1 => disk.crash_keeping_all(),
                    _ => disk.crash(seed),
                }
                let state = Follower::start(disk.clone(), disk).state();
                assert!(
                    state == before || state == after,
                    "{changes} changes, crash {seed}: {state:?} is neither {before:?} nor {after:?}"
                );
            }
        }
    }
}

/// Returns the task that writes a snapshot of a store with one key.
fn write_tasks(below: u64, value: &[u8], configuration: Configuration) -> Vec<SnapshotTask> {
    let mut store = Store::new();
    store.apply(Applying { slot: 1, time_ms: 1, seed: 0 }, &[b"SET", b"key", value]);
    vec![SnapshotTask::write(RestoredState {
        below: Slot(below),
        store,
        ..RestoredState::empty(configuration)
    })]
}

fn work(files: &mut Files, tasks: Vec<SnapshotTask>) -> Vec<Done> {
    tasks.into_iter().filter_map(|task| files.work(task)).collect()
}

/// PITFALLS 6: a node reads back each new snapshot file, and renames it to its final name only if
/// the state hash matches. Here, a wrong store version causes a hash mismatch, although all of the
/// file's checksums are correct.
#[test]
pub(crate) fn snapshot_with_a_wrong_state_hash_is_discarded() {
    let disk = FaultyDisk::new(1);
    let mut files = Files::new(Arc::new(disk.clone()));
    let done = work(&mut files, write_tasks(10, b"a value", members()));
    assert!(matches!(done[..], [Done::Written { .. }]));
    let other_version = Configuration { store_version: store::STORE_VERSION_NEWEST, ..members() };
    let done = work(&mut files, write_tasks(20, b"a value", other_version));
    let [Done::WriteFailed { error, .. }] = &done[..] else {
        panic!("the wrong snapshot was accepted")
    };
    assert!(error.contains("state hash"), "{error}");
    assert_eq!(disk.list().expect("list"), ["snapshot-00000000000000000010"]);
}

/// Creates a snapshot of a store that contains `value`, and returns the file's id and content, for
/// a simulated peer to send. The snapshot covers the slots below 50.
fn file_of(value: &[u8]) -> (FileId, Bytes) {
    let disk = FaultyDisk::new(1);
    let mut files = Files::new(Arc::new(disk.clone()));
    work(&mut files, write_tasks(50, value, members()));
    let checked = files.work(SnapshotTask::Check { below: Slot(50) });
    let Some(Done::Checked { result: Ok(file), .. }) = checked else {
        panic!("the snapshot is invalid")
    };
    (file, disk.contents("snapshot-00000000000000000050").into())
}

/// PITFALLS 6: a peer offers one file and sends another. The other file is valid and has the same
/// length, but holds a different state. It must not be installed.
#[test]
pub(crate) fn received_file_that_differs_from_the_offer_is_not_installed() {
    let ((offered, good), (other, bytes)) = (file_of(b"this one"), file_of(b"that one"));
    assert!(offered.bytes == other.bytes && offered.sum != other.sum);
    let disk = FaultyDisk::new(2);
    let mut files = Files::new(Arc::new(disk.clone()));
    let mut receive = |bytes: Bytes| {
        let received = files.work(SnapshotTask::Receive { file: offered, offset: 0, bytes });
        assert!(matches!(received, Some(Done::Received { have, .. }) if have == offered.bytes));
        files.work(SnapshotTask::Verify(offered))
    };
    let Some(Done::ReceiveFailed { bad: true, error, .. }) = receive(bytes) else {
        panic!("it was installed")
    };
    assert!(error.contains("differs from the file that the sender offered"), "{error}");
    assert_eq!(disk.list().expect("list"), Vec::<String>::new());
    assert!(matches!(receive(good), Some(Done::Verified { .. })));
}

/// PITFALLS 2: a failed fsync is final. The data that was waiting for it is never reported as
/// durable, not even after the next fsync. The test simulates kernels that keep the dirty pages
/// after a failed fsync, and kernels that drop them.
#[test]
pub(crate) fn data_of_a_failed_sync_is_never_reported_as_durable() {
    for failure_mode in [FailedSync::KeepsDirty, FailedSync::DropsDirty] {
        let disk = FaultyDisk::new(1);
        let journal = Journal::create(Arc::new(disk.clone()), OPTIONS, &[]).expect("create");
        let mut appender = Appender::new(journal);
        let mut write = |position| {
            appender.enqueue(Append {
                records: vec![JournalRecord::Log(paxos::Record::TrimmedBelow(Slot(position)))],
                checkpoint: Bytes::new(),
                position: Position(position),
                must_write: false,
                trim_below: None,
            });
            appender.append_waiting()?;
            while !appender.sync()? {}
            appender.settle()
        };
        let settled = write(1).expect("the disk is healthy");
        assert_eq!(settled.synced, Some(Position(1)));
        disk.fail_sync_after(0, failure_mode);
        for position in 2..6 {
            match write(position) {
                Err(error) => assert!(
                    !error.is_full(),
                    "the failed fsync counts as a full disk, so it would be retried: {error}"
                ),
                Ok(settled) => {
                    panic!("{:?} is reported as durable, {failure_mode:?}", settled.synced)
                }
            }
        }
    }
}

/// Simulates a peer that offers a snapshot file and sends the part that this node is missing.
/// Returns the result.
fn receive(files: &mut Files, file: FileId, bytes: &Bytes) -> Done {
    let offered = files
        .work(SnapshotTask::Receive { file, offset: 0, bytes: Bytes::new() })
        .expect("a result");
    let Done::Received { have: offset, .. } = offered else { return offered };
    let bytes = bytes.slice(offset as usize..);
    let received = files.work(SnapshotTask::Receive { file, offset, bytes }).expect("a result");
    let Done::Received { .. } = received else { return received };
    files.work(SnapshotTask::Verify(file)).expect("a result")
}

/// PITFALLS 2: if any fsync of a snapshot fails, the node stops. After a restart, the node must not
/// trust this snapshot file even though it is readable, because a power failure could still destroy
/// it.
#[test]
pub(crate) fn snapshot_with_a_failed_sync_is_never_trusted() {
    // A large file is fsynced several times while it is being received, not only at the end, so the
    // test also covers these earlier fsyncs.
    let (file, bytes) = file_of(&vec![b'v'; 3 << 20]);
    for failure_mode in [FailedSync::KeepsDirty, FailedSync::DropsDirty] {
        for syncs in 0.. {
            let disk = FaultyDisk::new(2);
            disk.fail_sync_after(syncs, failure_mode);
            let mut files = Files::new(Arc::new(disk.clone()));
            let mut stops = 0;
            loop {
                match receive(&mut files, file, &bytes) {
                    Done::Verified { .. } => break,
                    Done::SyncFailed { error } => {
                        assert!(error.contains("sync"), "{error}");
                        stops += 1;
                        disk.kill();
                        load_newest(&disk).expect("the node restarts");
                        files = Files::new(Arc::new(disk.clone()));
                    }
                    // This attempt failed, so the peer resends the file.
                    _ => {}
                }
            }
            disk.crash_keeping_nothing();
            let found = load_newest(&disk).expect("it can be read").newest;
            let below = found.map(|loaded| loaded.below);
            assert_eq!(
                below,
                Some(Slot(50)),
                "{failure_mode:?} at fsync {syncs}: the state was lost"
            );
            if stops == 0 {
                assert!(syncs > 3, "only {syncs} fsyncs");
                break;
            }
        }
    }
}

/// PITFALLS 2: an fsync fails while the node is writing its own snapshot. The result must report
/// the failed fsync.
#[test]
pub(crate) fn failed_sync_of_a_local_snapshot_is_reported() {
    for syncs in 0.. {
        let disk = FaultyDisk::new(1);
        disk.fail_sync_after(syncs, FailedSync::DropsDirty);
        let mut files = Files::new(Arc::new(disk.clone()));
        let done = work(&mut files, write_tasks(10, b"a value", members()));
        match &done[..] {
            [Done::SyncFailed { .. }] => assert_eq!(disk.list().expect("list"), [""; 0]),
            [Done::Written { .. }] if syncs > 1 => break,
            _ => panic!("{} results, {syncs} fsyncs", done.len()),
        }
    }
}

/// PITFALLS 10: a node persists each peer's start count, so that it still rejects a stale copy of
/// that peer's disk after a restart.
#[test]
pub(crate) fn stale_disk_is_recognized_after_a_restart() {
    let hello = |starts| Hello {
        versions: node::wire::Versions::OURS,
        cluster: [0; 16],
        id: NodeId(2),
        incarnation: 7,
        to: NodeId(1),
        lane: Lane::Control,
        starts,
        process: starts,
        previous_processes: std::array::from_fn(|back| starts.saturating_sub(back as u64 + 1)),
        promised: Ballot::ZERO,
        last_slot: Slot::ZERO,
        store_version_newest: None,
        leader_activity: None,
    };
    let (before, after) = (DiskHistory::default(), DiskHistory::default());
    before.record_process(&hello(5));
    let journal = for_journal([((NodeId(2), 7), &before)].into_iter()).changed;
    journal.iter().for_each(|disk| after.restore(disk));
    let rejection = after.check(&hello(4), "here").expect_err("the disk is stale");
    assert!(rejection.to_string().contains("has counted 4 starts"), "{rejection}");
    after.check(&hello(6), "here").expect("the next start is accepted");
}
