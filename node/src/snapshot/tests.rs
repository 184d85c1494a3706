//! Tests of snapshot files on a simulated disk with fault injection, and of nodes that install
//! snapshots.

use std::sync::Arc;

use bytes::Bytes;
use faulty_disk::FaultyDisk;
use journal::{Disk, Entry, Journal, Options};
use paxos::{
    Configuration, Envelope, Member, Message, NodeId, Now, OnDisk, Output, Record, Replica,
    Settings, Slot,
};

use super::durable::DiskPacing;
use super::{Done, FileId, Files, PartSender, SnapshotTask, Snapshots, WorkerQueues, load_newest};
use crate::consensus::Effects;
use crate::consensus::RestoredState;
use crate::disk::log_writer::{Append, Appender};
use crate::engine::Engine;
use crate::engine::tests::write as log_entry;
use crate::log::order::ProcessId;
use crate::status::metrics::Metrics;
use crate::wire::{self, JournalRecord, PeerDisks, TransferMessage};
use store::Store;

pub(super) const NOW: Now = Now { mono_us: 1_000_000, wall_ms: 1_000_000 };

/// Returns the tasks that write a snapshot of a store with `value_bytes` of values.
pub(super) fn tasks(below: Slot, value_bytes: usize) -> Vec<SnapshotTask> {
    let mut store = Store::new();
    let applying = store::Applying { slot: 1, time_ms: 1, seed: 0 };
    for (number, value) in vec![b'v'; value_bytes].chunks(100_000).enumerate() {
        store.apply(applying, &[b"SET", format!("key{number}").as_bytes(), value]);
    }
    vec![SnapshotTask::write(RestoredState {
        below,
        store,
        ..RestoredState::empty(Configuration::default())
    })]
}

pub(super) fn names(disk: &dyn Disk) -> Vec<String> {
    disk.list().expect("list the directory")
}

/// PITFALLS 11, 59: a failed snapshot must leave no file behind, because that file would keep a
/// full disk full.
#[test]
fn snapshot_that_runs_out_of_space_leaves_no_file() {
    let disk = FaultyDisk::new(1);
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    disk.set_capacity(Some(2 << 20));
    let mut files = Files::new(Arc::clone(&shared));
    for below in [10, 20, 30] {
        let done: Vec<Done> =
            tasks(Slot(below), 4 << 20).into_iter().filter_map(|task| files.work(task)).collect();
        assert!(matches!(done[..], [Done::WriteFailed { .. }]), "{} reports", done.len());
        assert_eq!(names(&*shared), Vec::<String>::new());
    }
    // Receive only the first part of each of three files. Each file is newer than the one before,
    // and its partial file replaces the older one.
    for below in [40, 50, 60] {
        let bytes = Bytes::from(vec![1; 1 << 20]);
        let file = FileId { below: Slot(below), bytes: 8 << 20, sum: 1 };
        let part = |offset| SnapshotTask::Receive { file, offset, bytes: bytes.clone() };
        let received = files.work(part(0));
        assert!(matches!(received, Some(Done::Received { have, .. }) if have == 1 << 20));
        assert_eq!(names(&*shared).len(), 1);
    }
    // When there is free space again, the snapshot can be written.
    disk.set_capacity(None);
    assert!(matches!(
        written(&mut files, tasks(Slot(70), 4 << 20)),
        Done::Written { below: Slot(70), .. }
    ));
}

/// PITFALLS 70: the sender fails halfway through a snapshot file, and the next sender has an older
/// file. The node must accept the older file, because there may be no node that can send the rest
/// of the newer one.
#[test]
fn older_snapshot_from_another_peer_replaces_a_partial_newer_one() {
    let source = FaultyDisk::new(1);
    let mut files = Files::new(Arc::new(source.clone()));
    assert!(matches!(written(&mut files, tasks(Slot(50), 300_000)), Done::Written { .. }));
    let name = names(&source).pop().expect("the file");
    let contents = Bytes::from(source.contents(&name));
    let checked = files.work(SnapshotTask::Check { below: Slot(50) });
    let Some(Done::Checked { result: Ok(older), .. }) = checked else {
        panic!("verification failed")
    };

    let disk = FaultyDisk::new(2);
    let mut files = Files::new(Arc::new(disk.clone()));
    let part = |file, offset, bytes| SnapshotTask::Receive { file, offset, bytes };
    let half = Bytes::from(vec![1; 1_000]);
    let newer = FileId { below: Slot(60), bytes: 8 << 20, sum: 1 };
    let received = files.work(part(newer, 0, half));
    assert!(matches!(received, Some(Done::Received { have: 1_000, .. })));
    let (head, tail) = (contents.slice(..100_000), contents.slice(100_000..));
    let received = files.work(part(older, 0, head));
    assert!(matches!(received, Some(Done::Received { have: 100_000, .. })));
    let received = files.work(part(older, 100_000, tail));
    assert!(matches!(received, Some(Done::Received { .. })));
    let verified = files.work(SnapshotTask::Verify(older));
    let Some(Done::Verified { file, .. }) = verified else { panic!("verification failed") };
    assert_eq!(file, older);
    assert_eq!(names(&disk), [name]);
}

/// PITFALLS 6, 7: a node trims its log once a snapshot file has its final name, so a file must not
/// get that name until it has been read back and verified.
#[test]
fn snapshot_that_fails_verification_is_not_published() {
    let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(1));
    let mut files = Files::new(Arc::clone(&disk));
    // The state hash includes the store version, so this file reads back as a different state.
    let other_version =
        Configuration { store_version: store::STORE_VERSION_NEWEST, ..Configuration::default() };
    let done = Vec::from_iter(files.work(SnapshotTask::write(RestoredState {
        below: Slot(10),
        ..RestoredState::empty(other_version)
    })));
    assert!(matches!(done[..], [Done::WriteFailed { .. }]), "{} reports", done.len());
    assert_eq!(names(&*disk), Vec::<String>::new());

    assert!(matches!(written(&mut files, tasks(Slot(20), 1_000)), Done::Written { .. }));
    let found = load_newest(&*disk).expect("readable");
    assert_eq!(found.newest.expect("a snapshot exists").below, Slot(20));
}

/// Writing a snapshot is slow, and other tasks must not wait for it to finish. If a peer's snapshot
/// replaces the store, the copy of the old store must be freed first.
#[test]
fn later_tasks_run_while_a_snapshot_is_written() {
    let file = FileId { below: Slot(50), bytes: 8 << 20, sum: 1 };
    for is_replaced in [false, true] {
        let disk = FaultyDisk::new(1);
        let (sender, later) = std::sync::mpsc::channel();
        sender.send(SnapshotTask::Receive { file, offset: 0, bytes: Bytes::new() }).expect("send");
        if is_replaced {
            sender.send(SnapshotTask::Load(file)).expect("send");
        }
        let (task, mut done) = (tasks(Slot(10), 4 << 20).remove(0), Vec::new());
        Files::new(Arc::new(disk.clone())).work_and_serve(task, &later, &mut |one| done.push(one));
        match is_replaced {
            true => assert!(matches!(done[..], [Done::Received { .. }, Done::LoadFailed { .. }])),
            false => assert!(matches!(done[..], [Done::Received { .. }, Done::Written { .. }])),
        }
        let own_files = names(&disk).iter().filter(|name| name.starts_with("snapshot")).count();
        assert_eq!(own_files, usize::from(!is_replaced));
    }
}

impl Snapshots {
    /// Runs a tick, and lets the data thread respond immediately.
    pub(super) fn tick_with_data(&mut self, now: Now, engine: &mut Engine, journal_bytes: u64) {
        self.tick(now, engine, &NullSender, journal_bytes);
        engine.run_data_iteration(now, &mut Default::default());
        self.follow_data_thread(now, engine);
    }
}

/// Runs all tasks and returns their single result.
pub(super) fn written(files: &mut Files, tasks: Vec<SnapshotTask>) -> Done {
    let mut done: Vec<Done> = tasks.into_iter().filter_map(|task| files.work(task)).collect();
    assert_eq!(done.len(), 1, "a snapshot reports exactly one result");
    done.remove(0)
}

/// Writes a complete snapshot file with `value_bytes` of values. It covers the slots below `below`.
pub(super) fn write_snapshot(disk: &FaultyDisk, below: u64, value_bytes: usize) {
    let mut files = Files::new(Arc::new(disk.clone()));
    let done = written(&mut files, tasks(Slot(below), value_bytes));
    assert!(matches!(done, Done::Written { .. }));
}

/// An old snapshot file is kept as a spare file. The next snapshot must be able to reuse its disk
/// space, even if the disk has no other free space.
#[test]
fn next_snapshot_reuses_the_space_of_an_old_one() {
    let disk = FaultyDisk::new(1);
    let mut files = Files::new(Arc::new(disk.clone()));
    let name = |below| super::file::name_of(Slot(below));
    for below in [10, 20] {
        assert!(matches!(written(&mut files, tasks(Slot(below), 700_000)), Done::Written { .. }));
    }
    let recycle = |below, newest| SnapshotTask::Recycle {
        below: Slot(below),
        newest_bytes: disk.contents(&name(newest)).len() as u64,
    };
    assert!(files.work(recycle(10, 20)).is_none());
    disk.set_capacity(Some(disk.used_bytes()));
    assert!(matches!(written(&mut files, tasks(Slot(30), 700_000)), Done::Written { .. }));
    assert_eq!(names(&disk), [name(20), name(30)]);

    // The next snapshot is smaller than the spare file whose space it reuses, so the file must be
    // truncated. The next spare file must be truncated to the size of the newest snapshot.
    files.work(recycle(20, 30));
    assert!(matches!(written(&mut files, tasks(Slot(40), 300_000)), Done::Written { .. }));
    assert!(disk.contents(&name(40)).len() < 301_000);
    files.work(recycle(30, 40));
    let kept: Vec<usize> = names(&disk).iter().map(|name| disk.contents(name).len()).collect();
    assert_eq!((kept.len(), kept[0]), (2, kept[1]));
    let found = load_newest(&disk).expect("readable");
    assert_eq!((found.newest.expect("a snapshot exists").below, found.files.len()), (Slot(40), 1));

    // The spare file must be removed if the disk is full or a file is being received.
    assert!(files.work(SnapshotTask::Remove { below: None }).is_none());
    assert_eq!(names(&disk), [name(40)]);
    disk.set_capacity(None);
    assert!(matches!(written(&mut files, tasks(Slot(50), 300_000)), Done::Written { .. }));
    files.work(recycle(40, 50));
    assert_eq!(names(&disk).len(), 2);
    let file = FileId { below: Slot(60), bytes: 8 << 20, sum: 1 };
    let part = SnapshotTask::Receive { file, offset: 0, bytes: Bytes::from_static(b"x") };
    assert!(matches!(files.work(part), Some(Done::Received { have: 1, .. })));
    assert_eq!(names(&disk).len(), 2, "the spare file withholds space from an incoming file");
    files.work(recycle(50, 50));
    assert_eq!(names(&disk).len(), 1, "only the incoming file is left");
}

/// PITFALLS 7: the power fails while an old snapshot file is being overwritten. The two newest
/// files must stay readable at every point.
#[test]
fn power_cut_while_an_old_file_is_reused_keeps_two_readable_files() {
    let before = FaultyDisk::new(1);
    [10, 20, 30].into_iter().for_each(|below| write_snapshot(&before, below, 150_000));
    for changes in 0.. {
        let mut has_written = false;
        for seed in 0..24 {
            let disk = before.fork();
            let mut files = Files::new(Arc::new(disk.clone()));
            disk.stop_after(changes);
            files.work(SnapshotTask::Recycle { below: Slot(10), newest_bytes: 100_000 });
            let done = written(&mut files, tasks(Slot(40), 150_000));
            has_written = matches!(done, Done::Written { .. });
            disk.crash(seed);
            let newest = load_newest(&disk).expect("readable").newest.expect("a snapshot exists");
            assert!(newest.below >= Slot(if has_written { 40 } else { 30 }), "after {changes}");
            assert_eq!(newest.store.len(), 2);
            for below in [10, 20, 30] {
                match super::file::load(&disk, Slot(below)) {
                    Ok(loaded) => assert_eq!(loaded.below, Slot(below), "after {changes} changes"),
                    Err(error) => assert_eq!(below, 10, "{error}, after {changes} changes"),
                }
            }
        }
        if has_written {
            assert!(changes > 8, "only {changes} changes");
            return;
        }
    }
}

#[test]
fn snapshot_with_the_name_of_another_is_not_loaded() {
    let disk = FaultyDisk::new(1);
    write_snapshot(&disk, 10, 1_000);
    disk.rename(&super::file::name_of(Slot(10)), &super::file::name_of(Slot(20))).expect("rename");
    let found = load_newest(&disk).expect("the directory is readable");
    assert!(found.newest.is_none(), "the log from slot 10 is missing");
    let (_, error) = &found.unreadable[0];
    assert!(error.to_string().contains("below 10, but its name says 20"), "{error}");
}

/// PITFALLS 46: the journal and the snapshots share a disk. A large snapshot must be fsynced in
/// small pieces, so that a journal fsync waits for at most one piece.
#[test]
fn a_large_snapshot_is_synced_piece_by_piece() {
    let disk = FaultyDisk::new(1);
    let mut files = Files::new(Arc::new(disk.clone()));
    files.pace = Some(DiskPacing::FAST_DISK);
    assert!(matches!(written(&mut files, tasks(Slot(10), 4 << 20)), Done::Written { .. }));
    let syncs = disk.counts().data_syncs;
    assert!(syncs >= 16, "only {syncs} syncs");
}

/// If a snapshot file is corrupt at any position, reading it must return an error that names the
/// file. It must not panic, or use more memory than the file's size.
#[test]
fn a_corrupt_file_is_an_error() {
    let disk = FaultyDisk::new(1);
    write_snapshot(&disk, 20, 300);
    let name = names(&disk).pop().expect("the file");
    let length = disk.contents(&name).len() as u64;
    for offset in 0..length {
        for mask in [0x01, 0x80] {
            disk.flip(&name, offset, mask);
            let (_, error) =
                load_newest(&disk).unwrap().unreadable.pop().expect("a flipped bit is detected");
            assert!(error.to_string().contains("byte"), "{error}");
            disk.flip(&name, offset, mask);
        }
    }
    for cut in 0..length {
        let fork = disk.fork();
        fork.truncate(&name, cut);
        assert!(
            load_newest(&fork).unwrap().newest.is_none(),
            "truncated at byte {cut} of {length}"
        );
    }
    assert!(load_newest(&disk).unwrap().newest.is_some());
}

fn configuration() -> Configuration {
    let members = (1..=3).map(|id| (NodeId(id), Member::default())).collect();
    Configuration { members, ..Configuration::default() }
}

/// Returns node 2 of a three-node cluster, with an empty disk.
pub(super) fn new_node() -> Engine {
    new_node_of(NodeId(2))
}

pub(super) fn new_node_of(id: NodeId) -> Engine {
    node_with_snapshot(id, Slot::FIRST)
}

/// Returns a node that has started from an empty snapshot of the slots below `below`.
pub(super) fn node_with_snapshot(id: NodeId, below: Slot) -> Engine {
    let mut output = Output::default();
    let on_disk = OnDisk { snapshot_below: below, ..OnDisk::default() };
    let replica =
        Replica::start(Settings::new(id, 7, 0), configuration(), on_disk, NOW, &mut output);
    let loaded = RestoredState { below, ..RestoredState::empty(configuration()) };
    Engine::new(replica, loaded, config::Behaviour::default(), ProcessId::default(), output, NOW)
}

pub(super) fn snapshots(disk: &FaultyDisk, every_bytes: u64) -> (Snapshots, WorkerQueues) {
    snapshots_found(disk, Vec::new(), every_bytes)
}

/// Creates the `Snapshots` of a node that found snapshot files for these slots at startup.
pub(super) fn snapshots_found(
    disk: &FaultyDisk,
    found: Vec<u64>,
    every_bytes: u64,
) -> (Snapshots, WorkerQueues) {
    let bytes = |below| disk.contents(&super::file::name_of(Slot(below))).len() as u64;
    let found = found.into_iter().map(|below| (Slot(below), bytes(below))).collect();
    let metrics = Arc::new(Metrics::new("0", "0"));
    Snapshots::new(Arc::new(disk.clone()), every_bytes, found, metrics)
}

/// Lets the node learn from another node that these slots are chosen. Each slot sets its own key.
pub(super) fn learn(engine: &mut Engine, slots: std::ops::Range<u64>, value_bytes: usize) {
    let value = |counter: u64| {
        log_entry(counter, &["SET".to_owned(), format!("k{counter}"), "v".repeat(value_bytes)])
    };
    let first = Slot(slots.start);
    let message = Message::Chosen { first, values: slots.map(value).collect() };
    let to = engine.replica.id();
    let from = NodeId(to.0 % 3 + 1);
    engine.received(NOW, Envelope { from, to, message });
}

/// A `PartSender` that drops every message.
pub(super) struct NullSender;

impl PartSender for NullSender {
    fn send(&self, _to: NodeId, _message: TransferMessage) {}

    fn queued_bytes(&self, _to: NodeId) -> usize {
        0
    }
}

/// Returns what the snapshot thread reports after verifying and loading a peer's snapshot.
pub(super) fn installed(below: u64) -> [Done; 2] {
    let (below, in_effect) = (Slot(below), configuration());
    let file = FileId { below, bytes: 9, sum: 1 };
    let configuration = Box::new(in_effect.clone());
    let loaded = Box::new(RestoredState { below, ..RestoredState::empty(in_effect) });
    [Done::Verified { file, configuration }, Done::RestoredState { file, loaded }]
}

/// Appends and fsyncs the pending records, as the sync thread may do at any moment.
fn write(appender: &mut Appender) -> Result<(), journal::Error> {
    appender.append_waiting()?;
    if appender.needs_sync() {
        appender.sync()?;
    }
    appender.settle().map(|_| ())
}

/// Runs one iteration of the node and passes its records to the appender.
fn run_iteration(engine: &mut Engine, appender: &mut Appender) {
    let mut effects = Effects::default();
    engine.run_iteration(NOW, &mut effects);
    appender.enqueue(
        Append::of(&mut effects, &PeerDisks::default()).expect("the iteration produced records"),
    );
}

/// PITFALLS 6, 61, 100: the journal must record that slots are trimmed before it deletes their
/// entries. This must hold after a power failure at any moment. Otherwise the node would believe
/// that it never accepted anything in these slots.
#[test]
fn trim_is_recorded_before_journal_entries_are_deleted() {
    let segment_bytes = 16 << 10;
    let options = Options {
        segment_bytes,
        reserve_bytes: 0,
        group_bytes_max: 1 << 20,
        keep_free_bytes: 0,
        keeps_trimmed: false,
    };
    let mut trims = 0;
    let mut changes = 0;
    loop {
        let disk = FaultyDisk::new(1);
        let journal = Journal::create(Arc::new(disk.clone()), options, &[]).expect("create");
        let mut appender = Appender::new(journal);
        let mut engine = new_node();
        for slot in 1..=20 {
            learn(&mut engine, slot..slot + 1, 4 << 10);
            run_iteration(&mut engine, &mut appender);
            write(&mut appender).expect("the disk is healthy");
        }
        let (mut snapshots, tasks) = snapshots(&FaultyDisk::new(2), 1 << 30);
        for done in installed(100) {
            tasks.results.send(done).expect("send");
        }

        disk.stop_after(changes);
        snapshots.tick(NOW, &mut engine, &NullSender, 0);
        let mut result = write(&mut appender);
        run_iteration(&mut engine, &mut appender);
        if result.is_ok() {
            result = write(&mut appender);
        }
        disk.crash_keeping_all();

        let (mut kept, mut trimmed_below) = (Vec::new(), 0);
        journal::read(&disk, &mut |entry| {
            let (Entry::Checkpoint(bytes) | Entry::Record { bytes, .. }) = entry;
            let records = wire::decode_records(bytes)?;
            for record in records.into_iter().filter_map(JournalRecord::log) {
                match record {
                    Record::Chosen { slot, .. } => kept.push(slot.0),
                    Record::TrimmedBelow(below) => trimmed_below = below.0,
                    _ => {}
                }
            }
            Ok(())
        })
        .expect("the journal can be read");
        trims += u64::from(kept.len() < 20);
        for slot in 1..=20 {
            assert!(
                kept.contains(&slot) || slot < trimmed_below,
                "slot {slot} is gone, but the recorded trim is below {trimmed_below}, {changes} \
                 changes"
            );
        }
        if result.is_ok() {
            break;
        }
        changes += 1;
    }
    assert!(changes > 3 && trims > 1, "{changes} changes, {trims} runs with deleted entries");
}

/// A peer's snapshot is installed in the same iteration in which the replica learns slots that the
/// snapshot covers. Afterwards, the store and the replica must be at the same slot (PITFALLS 69).
#[test]
fn install_with_unapplied_chosen_slots_keeps_store_and_replica_in_step() {
    for below in 1..=6 {
        let mut engine = new_node();
        let values = (1..=4).map(|slot| log_entry(slot, &["INCR", "n"])).collect();
        let message = Message::Chosen { first: Slot::FIRST, values };
        engine.received(NOW, Envelope { from: NodeId(1), to: NodeId(2), message });
        if engine.discard_store(NOW, Slot(below), &configuration()) {
            engine.install(
                NOW,
                RestoredState { below: Slot(below), ..RestoredState::empty(configuration()) },
            );
        }
        let mut effects = Effects::default();
        engine.run_iteration(NOW, &mut effects);
        let first_unapplied = Slot(below.max(5));
        assert_eq!(engine.first_unapplied(), first_unapplied, "a snapshot below {below}");
        assert_eq!(engine.replica.first_unchosen(), first_unapplied);
    }
}
