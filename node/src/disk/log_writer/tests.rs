use bytes::Bytes;
use faulty_disk::{FailedSync, FaultyDisk};
use journal::Options;
use paxos::{Ballot, Configuration, NodeId, Now, OnDisk, Output, Record, Settings, Slot, Value};

use super::*;
use crate::engine::tests::write;
use crate::wire::JournalRecord;

const OPTIONS: Options = Options {
    segment_bytes: 16 << 10,
    reserve_bytes: 16 << 10,
    group_bytes_max: 64 << 10,
    keep_free_bytes: 0,
    keeps_trimmed: false,
};

/// PITFALLS 2: the next fsync fails, with or without losing the data in the page cache. The sync
/// thread must report the failure once and exit. It must not retry the fsync, and must not report
/// any further records as durable.
#[test]
fn failed_sync_is_reported_and_stops_the_sync_thread() {
    for manner in [FailedSync::KeepsDirty, FailedSync::DropsDirty] {
        let disk = FaultyDisk::new(1);
        let journal = Journal::create(Arc::new(disk.clone()), OPTIONS, &[]).expect("create");
        let syncer = LogWriter::start(journal, Arc::default(), |_| ()).expect("a thread");
        let until = |holds: &dyn Fn() -> bool| {
            let began = Instant::now();
            while !holds() {
                assert!(began.elapsed() < Duration::from_secs(120), "timed out");
                std::thread::sleep(Duration::from_millis(1));
            }
        };
        append(&syncer, 1);
        until(&|| syncer.state.synced() == Position(1));
        disk.fail_sync_after(0, manner);
        append(&syncer, 2);
        until(&|| syncer.state.failure().is_some());
        let failure = syncer.state.failure().expect("the failure was reported");
        assert!(failure.contains("sync"), "{failure}");
        let syncs = || (disk.counts().data_syncs, disk.counts().directory_syncs);
        let syncs_then = syncs();
        append(&syncer, 3);
        until(&|| syncer.thread.as_ref().is_some_and(JoinHandle::is_finished));
        assert_eq!(syncer.state.synced(), Position(1), "{manner:?}");
        assert_eq!(syncs(), syncs_then, "the fsync was retried, {manner:?}");
        assert_eq!(syncer.state.failure(), Some(failure), "{manner:?}");
    }
}

fn record(slot: u64, payload_bytes: usize) -> JournalRecord {
    let value = Value::Batch { id: Default::default(), payload: vec![7; payload_bytes].into() };
    JournalRecord::Log(Record::Chosen { slot: Slot(slot), value })
}

fn append(syncer: &LogWriter, position: u64) {
    syncer.append(Append {
        records: vec![record(position, 8)],
        checkpoint: Bytes::new(),
        position: Position(position),
        must_write: false,
        trim_below: None,
    });
}

/// PITFALLS 59: a node that is told to stop must stop, even if its disk has no space for the
/// pending records. The disk may be too full either for a new segment or for the write itself.
#[test]
fn full_disk_does_not_block_shutdown() {
    for what in ["a new segment", "a write"] {
        let disk = FaultyDisk::new(1);
        let journal = Journal::create(Arc::new(disk.clone()), OPTIONS, &[]).expect("create");
        let mut syncer = LogWriter::start(journal, Arc::default(), |_| ()).expect("a thread");
        match what {
            "a write" => disk.set_write_allowance(Some(0)),
            _ => disk.set_capacity(Some(disk.used_bytes())),
        }
        let began = Instant::now();
        for position in 1.. {
            syncer.append(Append {
                records: vec![record(position, 900)],
                checkpoint: Bytes::new(),
                position: Position(position),
                must_write: false,
                trim_below: None,
            });
            if syncer.state.blocked.load(Relaxed) {
                break;
            }
            assert!(
                began.elapsed() < Duration::from_secs(120),
                "no space for {what}: the disk never filled up"
            );
            std::thread::sleep(Duration::from_millis(1));
        }
        let (ended, has_ended) = channel();
        std::thread::spawn(move || {
            syncer.finish();
            ended.send(()).expect("the test is waiting");
        });
        let has_ended = has_ended.recv_timeout(Duration::from_secs(120));
        assert!(has_ended.is_ok(), "no space for {what}: the sync thread never stopped");
    }
}

/// Returns true if a node with an empty log and this disk state processes the message.
fn admits(state: &SyncState, message: &Message) -> bool {
    let (settings, now) = (Settings::new(NodeId(1), 1, 1), Now::default());
    let (configuration, on_disk) = (Configuration::default(), OnDisk::default());
    let output = &mut Output::default();
    let replica = Replica::start(settings, configuration, on_disk, now, output);
    state.admits(message, &replica)
}

/// A node with a nearly full disk processes messages whose values free space, and ignores messages
/// whose values increase the data size.
#[test]
fn full_disk_admits_only_messages_that_add_no_data() {
    let accept = |command: &[&[u8]]| {
        let value = write(1, command);
        Message::Accept { ballot: Ballot::ZERO, slot: Slot::FIRST, value, chosen_below: Slot::ZERO }
    };
    let state = SyncState::default();
    state.set_full(true);
    assert!(admits(&state, &accept(&[b"DEL", b"k"])));
    assert!(admits(&state, &accept(&[b"FLUSHALL"])));
    assert!(!admits(&state, &accept(&[b"SET", b"k", b"v"])));
    assert!(!admits(&state, &accept(&[b"APPEND", b"k", b"v"])));
    state.set_full(false);
    assert!(admits(&state, &accept(&[b"SET", b"k", b"v"])));
}

/// A node with a full disk that is needed for a quorum must accept new values, even if they
/// increase the data size. However, it must not use the disk space reserved for deletions.
#[test]
fn needed_node_with_a_full_disk_accepts_values_in_flight() {
    let value = write(1, &["SET", "key", "job"]);
    assert_eq!(value.len_bytes(), 152, "the sizes below depend on this one");
    let (ballot, slot) = (Ballot::ZERO, Slot::FIRST);
    let messages = [
        Message::Chosen { first: slot, values: vec![value.clone()] },
        Message::Accept { ballot, slot, value, chosen_below: Slot::ZERO },
    ];
    let state = SyncState::default();
    let taken = || messages.each_ref().map(|message| admits(&state, message));
    state.set_headroom(Headroom { urgent_bytes: 1_120, deferrable_bytes: 410 });
    state.set_full(true);
    assert_eq!(taken(), [false, false]);
    state.set_participates_when_full(true);
    assert_eq!(taken(), [true, true]);
    let count = (0..100).take_while(|_| taken()[1]).count();
    assert!(
        (5..10).contains(&count),
        "{count} more in one iteration, each of which would fit on its own"
    );
    state.add_unsynced(300, 1);
    assert_eq!(taken(), [false, true], "deferrable records leave space for urgent ones");
    state.add_unsynced(700, 1);
    assert_eq!(taken(), [false, false], "pending records use up the space");
}

/// PITFALLS 44, 45, 59: peers keep resending messages to a node whose disk hangs or is full. These
/// messages must not exhaust its memory. The node still processes messages that require no journal
/// record.
#[test]
fn messages_do_not_pile_up_behind_a_stalled_disk() {
    let value = write(1, &["DEL", "k"]);
    let accept = Message::Accept {
        ballot: Ballot::ZERO,
        slot: Slot::FIRST,
        value: value.clone(),
        chosen_below: Slot::ZERO,
    };
    let chosen = Message::Chosen { first: Slot::FIRST, values: vec![value] };
    let prepare = Message::Prepare {
        ballot: Ballot::ZERO,
        from_slot: Slot::FIRST,
        holds: Vec::new(),
        release: None,
    };
    let state = SyncState::default();
    let taken = |state: &SyncState| {
        [&accept, &chosen, &prepare, &Message::Ping].map(|message| admits(state, message))
    };
    assert_eq!(taken(&state), [true, true, true, true]);
    state.set_full(true);
    assert_eq!(taken(&state), [true, true, true, true], "none of the values adds data");
    state.settle(
        &SyncOutcome { waits_for_space: true, full: true, ..SyncOutcome::default() },
        true,
        1,
    );
    assert_eq!(
        taken(&state),
        [false, false, true, true],
        "a node with a full disk may still promise"
    );
    state.settle(&SyncOutcome::default(), false, 1);
    state.add_unsynced(UNSYNCED_BYTES_MAX, 1);
    assert_eq!(taken(&state), [false, false, false, true], "the disk hangs");
    let synced_bytes = UNSYNCED_BYTES_MAX;
    let settled = SyncOutcome { synced: Some(Position(7)), synced_bytes, ..SyncOutcome::default() };
    state.settle(&settled, false, 2);
    assert_eq!(taken(&state), [true, true, true, true]);
}

#[test]
fn disk_with_many_bytes_to_write_gets_more_time() {
    let can_write = |bytes, after_us| {
        let state = SyncState::default();
        state.add_unsynced(bytes, 1);
        state.can_write(1 + after_us)
    };
    assert!(can_write(100, UNSYNCED_US_MAX - 1));
    assert!(!can_write(100, UNSYNCED_US_MAX + 10));
    assert!(can_write(32 << 20, 2_000_000), "32 MiB at 16 MB/s");
    assert!(!can_write(32 << 20, 3_000_000), "the disk hangs");
    // A leader whose disk hangs must not get more time just because clients keep writing.
    let state = SyncState::default();
    state.add_unsynced(100, 1);
    state.add_unsynced(32 << 20, 2);
    assert!(!state.can_write(UNSYNCED_US_MAX + 10));
}
