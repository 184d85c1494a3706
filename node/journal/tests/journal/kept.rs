//! Tests of trimmed segments that are kept as history.

use std::ops::ControlFlow;

use faulty_disk::FaultyDisk;
use journal::{Cursor, Journal, Options};

use crate::support::{Replayed, SMALL, append, checkpoint, open, open_with, shared};

const KEEPING: Options = Options { keeps_trimmed: true, ..SMALL };

/// Returns a journal with the groups 1 to 120, trimmed below 80.
fn trimmed(disk: &FaultyDisk) -> Journal {
    let mut journal = Journal::create(shared(disk), KEEPING, &checkpoint(1)).unwrap();
    for id in 1..=120 {
        append(&mut journal, id, 1, 1_000).unwrap();
        journal.sync().unwrap();
        assert!(id != 100 || journal.trim(80).unwrap() > 3);
    }
    settle(&mut journal);
    journal
}

fn settle(journal: &mut Journal) {
    while journal.prepare(1 << 20).unwrap() {}
}

/// Returns the ids of all groups in the segment files.
fn history(disk: &FaultyDisk) -> Vec<u64> {
    let (oldest, mut replayed) = (journal::segment_numbers(disk).unwrap()[0], Replayed::default());
    journal::read_from(disk, Cursor::start_of(oldest), &mut |_, entry| {
        replayed.visit(entry);
        ControlFlow::Continue(())
    })
    .unwrap();
    replayed.check();
    replayed.ids
}

#[test]
fn kept_segments_survive_a_restart_unread_until_they_are_released() {
    let disk = FaultyDisk::new(0);
    drop(trimmed(&disk));
    disk.crash_keeping_nothing();
    let (mut journal, replayed, _) = open_with(&disk, KEEPING).unwrap();
    assert!(replayed.ids[0] > 60, "{replayed:?}");
    let mut salvaged = Replayed::default();
    journal::salvage(&disk, &mut |entry| salvaged.visit(entry)).unwrap();
    assert!(salvaged.ids[0] > 60, "{salvaged:?}");
    settle(&mut journal);
    assert_eq!(history(&disk), Vec::from_iter(1..=120));

    journal.reader().release_below(u64::MAX);
    settle(&mut journal);
    assert_eq!(history(&disk), replayed.ids);
}

#[test]
fn journal_that_keeps_nothing_recycles_the_kept_segments() {
    let disk = FaultyDisk::new(0);
    drop(trimmed(&disk));
    let (_journal, replayed, _) = open(&disk).unwrap();
    assert_eq!(history(&disk), replayed.ids);
}
