use faulty_disk::FaultyDisk;
use journal::Group;
use paxos::{Ballot, Member, NodeId, Record, Value};
use store::{STORE_VERSION_NEWEST, STORE_VERSION_OLDEST};

use super::*;
use crate::disk::identity::PREVIOUS_COUNT;
use crate::engine::tests::entry;
use crate::log::entry::Head;
use crate::peers::{DiskHistory, VotingState};
use crate::snapshot::{Files, SnapshotError, SnapshotTask};
use crate::wire::{self, Hello, Lane, Versions};

fn accepted(slot: u64, round: u64) -> Record {
    let ballot = Ballot { configuration: 0, round, node: NodeId(1) };
    Record::Accepted { slot: Slot(slot), ballot, value: Value::Noop }
}

/// PITFALLS 17: an accepted entry also implies that the node promised the entry's ballot. When
/// loading discards the entry, it must keep the promise.
#[test]
fn discarded_entry_keeps_its_promise() {
    let journal = journal_with(&[accepted(1, 7), accepted(2, 3), Record::TrimmedBelow(Slot(10))]);
    let snapshots = FaultyDisk::new(2);
    write_snapshot(&snapshots, 10);
    let node = start(&journal, &snapshots).engine;
    assert_eq!((node.replica.promised().round, node.replica.log_memory_bytes()), (7, 0));
}

const OPTIONS: Options = Options {
    segment_bytes: 16 << 10,
    reserve_bytes: 16 << 10,
    group_bytes_max: 64 << 10,
    keep_free_bytes: 0,
    keeps_trimmed: false,
};

fn now() -> Now {
    Now { mono_us: 1_000_000, wall_ms: 1_000_000 }
}

fn members() -> Configuration {
    let members = (1..=3).map(|id| (NodeId(id), Member::default())).collect();
    Configuration { members, ..Configuration::default() }
}

/// Writes a snapshot of an empty store.
fn write_snapshot(disk: &FaultyDisk, below: u64) {
    Files::new(Arc::new(disk.clone())).work(SnapshotTask::write(RestoredState {
        below: Slot(below),
        ..RestoredState::empty(members())
    }));
}

/// Writes a snapshot of the node's current state.
fn snapshot_of(node: &mut Engine, disk: &FaultyDisk) {
    Files::new(Arc::new(disk.clone())).work(SnapshotTask::write(node.snapshot()));
}

fn origin(journal: &FaultyDisk, snapshots: &FaultyDisk) -> LoadParams {
    LoadParams {
        name: "n1".to_owned(),
        journal: Arc::new(journal.clone()),
        options: OPTIONS,
        snapshots: Arc::new(snapshots.clone()),
        initial: members(),
        settings: Settings::new(NodeId(1), 7, 0),
        granted_us: 0,
        behaviour: Behaviour::default(),
        process: ProcessId { start: 2, nonce: 0 },
        skipped: Vec::new(),
    }
}

fn journal_with(records: &[Record]) -> FaultyDisk {
    let disk = FaultyDisk::new(1);
    let mut journal = Journal::create(Arc::new(disk.clone()), OPTIONS, &[]).expect("create");
    for record in records {
        let bytes = wire::encode_records(std::slice::from_ref(record), &[]);
        let label = record.slot().map_or(0, |slot| slot.0);
        let group = Group { records: &[(label, &bytes)], checkpoint: &[] };
        journal.append(group).expect("append");
    }
    journal.sync().expect("sync");
    disk
}

fn start(journal: &FaultyDisk, snapshots: &FaultyDisk) -> LoadedNode {
    journal.kill();
    load(origin(journal, snapshots), now(), &mut |_| ()).unwrap_or_else(|error| panic!("{error:#}"))
}

fn hello(starts: u64, remembered: VotingState) -> Hello {
    let mut previous_processes = [0; PREVIOUS_COUNT];
    previous_processes[0] = starts - 1;
    Hello {
        versions: Versions::OURS,
        cluster: [0; 16],
        id: NodeId(1),
        incarnation: 0,
        to: NodeId(2),
        lane: Lane::Control,
        starts,
        process: starts,
        previous_processes,
        promised: remembered.promised,
        last_slot: remembered.last_slot,
        store_version_newest: None,
        leader_activity: None,
    }
}

/// PITFALLS 7 and 10: a node's newest snapshot is corrupt, so it falls back to the older one. Its
/// journal still holds all its promises, so peers must not consider its disk stale. This must also
/// hold if the node stopped right after installing the snapshot, when the journal has no record
/// beyond it.
#[test]
fn node_that_falls_back_to_the_older_snapshot_is_not_stale() {
    let ballot = Ballot { configuration: 0, round: 7, node: NodeId(1) };
    let installed = [Record::Promised(ballot), Record::TrimmedBelow(Slot(20))];
    let voted = (10..=24).map(|slot| accepted(slot, 7)).collect::<Vec<_>>();
    // The snapshot covers slots up to 19, but the journal ends at slot 15. This happens if the
    // snapshot file was fsynced before the journal records.
    let ahead_of_its_journal = (10..=15).map(|slot| accepted(slot, 7)).collect::<Vec<_>>();
    for records in [&installed[..], &voted, &ahead_of_its_journal] {
        let journal = journal_with(records);
        let snapshots = FaultyDisk::new(2);
        write_snapshot(&snapshots, 10);
        write_snapshot(&snapshots, 20);
        let intact = start(&journal, &snapshots);
        assert_eq!(intact.snapshots.last().map(|(below, _)| *below), Some(Slot(20)));
        // `memory` is what a peer remembers about this node's disk. Whenever this node restarts,
        // the peer checks its first message against that history.
        let memory = DiskHistory::default();
        let first = hello(1, VotingState::of(&intact.engine.replica));
        memory.check(&first, "here").expect("the peer has no history yet");
        memory.record_process(&first);
        let VotingState { promised, last_slot } = VotingState::durable(&intact.engine.replica);
        memory.record_durable(promised, last_slot);
        drop(intact);

        let length = snapshots.contents("snapshot-00000000000000000020").len() as u64;
        snapshots.flip("snapshot-00000000000000000020", length / 2, 1);
        let fallen_back = start(&journal, &snapshots);
        assert_eq!(fallen_back.snapshots.last().map(|(below, _)| *below), Some(Slot(10)));
        let again = hello(2, VotingState::of(&fallen_back.engine.replica));
        memory.check(&again, "here").unwrap_or_else(|error| panic!("{error}"));
        // The node no longer has the entries below slot 10. Its log must begin at this slot or
        // later, so that the node does not vote on earlier slots.
        assert!(fallen_back.engine.replica.first_kept() >= Slot(10));
    }
}

fn load_error(journal: &FaultyDisk, snapshots: &FaultyDisk) -> (String, anyhow::Error) {
    journal.kill();
    let before = [journal.fork(), snapshots.fork()];
    let error =
        load(origin(journal, snapshots), now(), &mut |_| ()).err().expect("it must not start");
    for (disk, before) in [journal, snapshots].into_iter().zip(before) {
        let names = disk.list().expect("list");
        assert_eq!(names.len(), before.list().expect("list").len());
        for name in names {
            assert_eq!(disk.contents(&name), before.contents(&name), "{name} was modified");
        }
    }
    (format!("{error:#}"), error)
}

/// Loading rejects data from a newer release and leaves it unchanged. The error names the version
/// and the next step. The newer data can be a record, the whole journal or a snapshot. If the
/// newest snapshot is from a newer release, the node does not fall back to an older one.
#[test]
fn data_from_a_newer_release_is_rejected_and_left_unchanged() {
    let words = ["newer than", "the newest that this release reads", "release that wrote it"];
    let says = |text: &str, words: &[&str]| {
        for word in words {
            assert!(text.contains(word), "`{word}` is missing: {text}");
        }
    };
    let good = journal_with(&[accepted(1, 7)]);
    let snapshots = FaultyDisk::new(2);
    write_snapshot(&snapshots, 1);
    drop(start(&good, &snapshots));

    let journal = FaultyDisk::new(1);
    let mut writer = Journal::create(Arc::new(journal.clone()), OPTIONS, &[]).expect("create");
    let bytes = [wire::RECORD_VERSION + 1, 1];
    writer.append(Group { records: &[(1, &bytes)], checkpoint: &[] }).expect("append");
    writer.sync().expect("sync");
    drop(writer);
    let (text, _) = load_error(&journal, &snapshots);
    says(&text, &words);
    let version = format!("record version {}", wire::RECORD_VERSION + 1);
    says(&text, &["segment-000000000001", "at byte", &version]);

    let newer = good.fork();
    let name = "segment-000000000001";
    let mut header = newer.contents(name)[..60].to_vec();
    header[8..12].copy_from_slice(&9_u32.to_le_bytes());
    let crc = crc32fast::hash(&header[..56]);
    header[56..].copy_from_slice(&crc.to_le_bytes());
    newer.overwrite(name, 0, &header);
    let (text, _) = load_error(&newer, &snapshots);
    says(&text, &[name, "format version 9", "the release that wrote it"]);

    let older_and_newer = snapshots.fork();
    write_snapshot(&older_and_newer, 20);
    let name = "snapshot-00000000000000000020";
    let mut file = older_and_newer.contents(name);
    let length = u32::from_le_bytes(file[1..5].try_into().expect("four bytes")) as usize;
    file[9] = 99;
    let mut crc = crc32fast::Hasher::new();
    crc.update(&0_u64.to_le_bytes());
    crc.update(&file[..5]);
    crc.update(&file[9..9 + length]);
    file[5..9].copy_from_slice(&crc.finalize().to_le_bytes());
    older_and_newer.overwrite(name, 0, &file);
    let (text, error) = load_error(&good, &older_and_newer);
    says(&text, &words);
    says(&text, &[name, "file version 99"]);
    let cause = error.downcast_ref::<SnapshotError>();
    assert!(matches!(cause, Some(SnapshotError::OtherVersion { .. })), "{text}");
}

const RAISED: u64 = 100;
const LAST: u64 = 140;

/// Returns a log of `LAST` slots. If `raises` is true, slot `RAISED` holds a configuration that
/// raises the store version to the newest one.
fn a_log(raises: bool) -> Vec<Record> {
    let raised = Configuration {
        number: 1,
        slot: Slot(RAISED),
        store_version: STORE_VERSION_NEWEST,
        ..members()
    };
    let value = |slot: u64| {
        let id = paxos::BatchId { incarnation: 5, counter: slot };
        if slot == RAISED && raises {
            return Value::Configuration { id, configuration: raised.clone() };
        }
        let is_raised = raises && slot > RAISED;
        let ballot = Ballot { configuration: is_raised.into(), ..Ballot::ZERO };
        // The batch numbers are consecutive, so a node that restarts from a snapshot executes the
        // later batches only if the snapshot preserved the batch ordering state.
        let number = slot - 1 - u64::from(is_raised);
        entry(
            Head { ballot, stamp_ms: 1_000 + slot, ..Head::default() },
            (1, number),
            [["INCR", "n"]],
        )
    };
    (1..=LAST).map(|slot| Record::Chosen { slot: Slot(slot), value: value(slot) }).collect()
}

/// Starts a node whose binary supports the newest store version.
fn start_newer(journal: &FaultyDisk, snapshots: &FaultyDisk) -> Engine {
    journal.kill();
    let mut origin = origin(journal, snapshots);
    origin.settings.store_version_newest = STORE_VERSION_NEWEST;
    load(origin, now(), &mut |_| ()).unwrap_or_else(|error| panic!("{error:#}")).engine
}

fn hashes(node: &Engine) -> Vec<(u64, u128)> {
    node.divergence.own().map(|(slot, hash)| (slot.0, hash)).collect()
}

/// After a restart, each slot is applied with the store version that is in effect at that slot. The
/// snapshot may be older or newer than the slot that raises the version.
#[test]
fn each_slot_is_applied_with_the_version_in_effect() {
    let log = a_log(true);
    let nowhere = FaultyDisk::new(2);
    let full_replay = start_newer(&journal_with(&log), &nowhere);
    assert_eq!(
        (full_replay.data.store.version(), full_replay.first_unapplied()),
        (STORE_VERSION_NEWEST, Slot(LAST + 1))
    );
    let expected = hashes(&full_replay);
    assert_eq!(expected.iter().map(|(slot, _)| *slot).collect::<Vec<_>>(), [64, 128]);
    // In both logs, the oldest version is in effect until slot `RAISED`, so the states after slot 64 are
    // equal. Only one log then raises the version, so the states after slot 128 differ.
    let never_raised = start(&journal_with(&a_log(false)), &nowhere).engine;
    assert_eq!(hashes(&never_raised)[0], expected[0]);
    assert_ne!(hashes(&never_raised)[1], expected[1]);

    for taken_after in [1, 63, RAISED - 1, RAISED, RAISED + 1, 127] {
        let snapshots = FaultyDisk::new(2);
        let mut node =
            start_newer(&journal_with(&log[..taken_after as usize]), &FaultyDisk::new(3));
        snapshot_of(&mut node, &snapshots);
        let tail = &log[taken_after as usize..];
        let Value::Configuration { configuration, .. } = (match &log[RAISED as usize - 1] {
            Record::Chosen { value, .. } => value.clone(),
            other => panic!("{other:?}"),
        }) else {
            panic!("expected a configuration entry")
        };
        let known = [&[Record::Configuration(configuration)], tail].concat();
        for records in [tail, &known] {
            let node = start_newer(&journal_with(records), &snapshots);
            assert_eq!(node.first_unapplied(), Slot(LAST + 1));
            let (what, since) = (hashes(&node), taken_after);
            let newer: Vec<_> =
                expected.iter().filter(|(slot, _)| *slot > since).copied().collect();
            assert_eq!(what, newer, "from a snapshot taken after slot {since}");
            assert_eq!(node.data.store.state_hash(), full_replay.data.store.state_hash());
        }
    }
}

/// A node has fallen back to an old snapshot but already knows a newer configuration. Its next
/// snapshot must contain the configuration in effect at the snapshot's slot, not the latest known
/// one. Otherwise a node starting from this snapshot would apply the following slots with the wrong
/// store version.
#[test]
fn snapshot_has_the_configuration_in_effect_at_its_slot() {
    let log = a_log(true);
    let snapshots = FaultyDisk::new(2);
    let mut node = start_newer(&journal_with(&log[..10]), &FaultyDisk::new(3));
    snapshot_of(&mut node, &snapshots);
    // The journal has no entries up to slot 120, because a newer snapshot covered them. That
    // snapshot is lost. The journal still has a record of the newer configuration.
    let Record::Chosen { value: Value::Configuration { configuration, .. }, .. } =
        &log[RAISED as usize - 1]
    else {
        panic!("expected a configuration entry")
    };
    let known = [Record::TrimmedBelow(Slot(121)), Record::Configuration(configuration.clone())];
    let mut node = start_newer(&journal_with(&known), &snapshots);
    assert_eq!((node.configuration().number, node.first_unapplied()), (1, Slot(11)));
    let again = FaultyDisk::new(4);
    snapshot_of(&mut node, &again);
    let taken = snapshot::load_newest(&again).expect("it can be read").newest.expect("a file");
    assert_eq!((taken.below, taken.configuration.number), (Slot(11), 0));
    assert_eq!([taken.store.version(), node.data.store.version()], [STORE_VERSION_OLDEST; 2]);
}
