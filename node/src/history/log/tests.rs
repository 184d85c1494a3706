use std::sync::Arc;

use faulty_disk::FaultyDisk;
use journal::{Group, Journal, Options};
use paxos::Ballot;

use super::*;
use crate::engine::tests::write;

fn set(value: &str) -> Value {
    write(1, &["SET", "k", value])
}

fn accepted(slot: u64, value: &str) -> Record {
    Record::Accepted { slot: Slot(slot), ballot: Ballot::ZERO, value: set(value) }
}

fn chosen_range(from: u64, below: u64) -> Record {
    Record::ChosenRange { from: Slot(from), below: Slot(below) }
}

/// Returns a disk whose journal has one group for each record.
fn journal_with(records: impl IntoIterator<Item = Record>) -> FaultyDisk {
    let disk = FaultyDisk::new(0);
    let options = Options { segment_bytes: 4 << 20, reserve_bytes: 0, ..Options::default() };
    let mut journal = Journal::create(Arc::new(disk.clone()), options, &[]).unwrap();
    for record in records {
        let label = match record {
            Record::Accepted { slot, .. } | Record::Chosen { slot, .. } => slot.0,
            _ => 0,
        };
        let mut bytes = Vec::new();
        JournalRecord::Log(record).encode(&mut bytes);
        journal.append(Group { records: &[(label, &bytes)], checkpoint: &[] }).unwrap();
    }
    journal.sync().unwrap();
    disk
}

fn read(disk: &FaultyDisk, from: u64, cursor: Cursor) -> (Piece, Vec<Value>) {
    let (piece, bytes) = read_piece(disk, &[], Slot(from), cursor);
    let (mut input, mut values) = (&bytes[..], Vec::new());
    while !input.is_empty() {
        let record = JournalRecord::decode(&mut input).unwrap().log();
        let Some(Record::Chosen { slot, value }) = record else { panic!("{record:?}") };
        assert_eq!(slot.0, from + values.len() as u64);
        values.push(value);
    }
    assert_eq!(piece.next_slot, from + values.len() as u64);
    (piece, values)
}

#[test]
fn only_chosen_values_are_sent() {
    let disk = journal_with([
        accepted(1, "superseded"),
        accepted(2, "never chosen"),
        accepted(1, "one"),
        accepted(3, "three"),
        chosen_range(1, 2),
        Record::Chosen { slot: Slot(2), value: set("two") },
        chosen_range(2, 4),
        accepted(4, "only accepted"),
    ]);
    let expected = ["one", "two", "three"].map(set);
    assert_eq!(read(&disk, 1, Cursor::start_of(1)).1, expected);
    assert_eq!(read(&disk, 3, Cursor::start_of(1)).1, expected[2..]);
}

/// The node installed a snapshot at slot 3, so it never learned what was chosen in slot 2.
#[test]
fn piece_ends_at_a_gap() {
    let disk = journal_with([
        accepted(1, "one"),
        accepted(2, "unknown"),
        chosen_range(1, 2),
        accepted(3, "three"),
        chosen_range(3, 4),
    ]);
    let (piece, values) = read(&disk, 1, Cursor::start_of(1));
    assert_eq!((values, piece.error), (vec![set("one")], None));
}

fn long_value(slot: u64) -> String {
    format!("<{slot}>{}", "v".repeat(500_000))
}

/// Each entry is marked as chosen three entries later, often in the next segment.
fn long_journal() -> FaultyDisk {
    let entry = |slot: u64| [accepted(slot, &long_value(slot)), chosen_range(1, slot.max(3) - 2)];
    journal_with((1..=43).flat_map(entry))
}

#[test]
fn each_piece_continues_at_the_cursor_of_the_previous_one() {
    let disk = long_journal();
    let (mut all, mut cursor) = (Vec::new(), Cursor::start_of(1));
    for _ in 0..3 {
        let (piece, values) = read(&disk, all.len() as u64 + 1, cursor);
        cursor = Cursor { segment: piece.cursor[0], offset: piece.cursor[1] };
        all.extend(values);
    }
    assert!(all.into_iter().eq((1..=40).map(|slot| set(&long_value(slot)))));
}

#[test]
fn piece_ends_before_a_corrupt_record_or_a_missing_segment() {
    let second = |disk: &FaultyDisk| {
        let names = disk.list().unwrap().into_iter();
        names.filter(|name| name.starts_with("segment-")).find(|name| name.ends_with('2')).unwrap()
    };
    let disk = long_journal();
    disk.flip(&second(&disk), 100_000, 1);
    let (piece, _) = read(&disk, 1, Cursor::start_of(1));
    assert!(piece.next_slot < 9 && piece.error.is_some(), "{piece:?}");
    disk.lose(&second(&disk));
    assert!(read(&disk, 1, Cursor::start_of(1)).0.next_slot < 9);
}
