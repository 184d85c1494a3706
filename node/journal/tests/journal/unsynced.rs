//! Tests with crashes that keep some of the unsynced writes and lose the others (PITFALLS 4 and
//! 56).

use faulty_disk::{FaultyDisk, Kept, Unsynced};
use journal::{Error, Journal};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::seeds;
use crate::support::{append, create, open};

/// Creates a journal with three synced groups, followed by groups of the given sizes that are
/// written but not synced. If `sealed`, a seal (a marker that all earlier groups are synced)
/// separates the two. Returns the disk and the next group id.
fn journal_with_a_tail(block_bytes: usize, sealed: bool, unsynced: &[usize]) -> (FaultyDisk, u64) {
    let disk = FaultyDisk::with_block_bytes(5, block_bytes);
    let mut journal = create(&disk);
    while journal.prepare(1 << 20).unwrap() {}
    for id in 1..4 {
        append(&mut journal, id, 1, 100).unwrap();
        journal.sync().unwrap();
    }
    // If the journal is not sealed here, reopening it writes a seal over the first unsynced group.
    // If it is sealed, reopening writes nothing, so the next new group starts exactly where the
    // first unsynced group started.
    if sealed {
        journal.seal().unwrap();
    }
    let mut id = 4;
    for bytes in unsynced {
        append(&mut journal, id, 1, *bytes).unwrap();
        id += 1;
    }
    disk.stop_after(1);
    assert!(
        matches!(journal.sync(), Err(Error::Io { .. })),
        "only the write may succeed, not the sync"
    );
    (disk, id)
}

/// Opens the journal after a crash and appends new groups. Discarded groups must not reappear, not
/// even after a new group of the same size.
fn check_afterwards(disk: &FaultyDisk, bytes: &[usize], appended: u64) {
    let (mut journal, replayed, _) =
        open(disk).expect("an incomplete write must not count as corruption");
    let next_id = replayed.next_id();
    assert!((4..=appended).contains(&next_id), "{replayed:?}");
    disk.crash_keeping_nothing();
    let (_, again, _) = open(&disk.fork()).expect("replayed groups must be durable");
    assert_eq!(again.next_id(), next_id);
    drop(journal);

    journal = open(disk).expect("the journal was opened before").0;
    // Give the new group the size of the lost group that it overwrites, so that it ends exactly
    // where the next lost group starts on disk. The journal must not return that lost group.
    let size = bytes.get(next_id as usize - 4).copied().unwrap_or(9);
    append(&mut journal, next_id, 1, size).unwrap();
    journal.sync().unwrap();
    drop(journal);
    disk.crash_keeping_all();
    let (_, replayed, _) = open(disk).unwrap();
    assert_eq!(replayed.next_id(), next_id + 1, "a discarded group reappeared");
}

#[test]
pub(crate) fn journal_opens_after_a_crash_with_any_subset_of_unsynced_blocks() {
    // Sizes of three groups that are written together and span at least seven blocks.
    let sizes = [1000, 700, 1300];
    for sealed in [false, true] {
        every_subset(&sizes, sealed);
    }
}

fn every_subset(sizes: &[usize], sealed: bool) {
    let (disk, appended) = journal_with_a_tail(512, sealed, sizes);
    let blocks = disk.unsynced().len();
    assert!((7..=10).contains(&blocks), "{:?}", disk.unsynced());
    let mut surviving_group_counts = [0; 4];
    for subset in 0..1_u32 << blocks {
        let disk = disk.fork();
        let mut index = 0;
        disk.crash_with(&mut |unsynced| {
            assert!(matches!(unsynced, Unsynced::Block { .. }), "{unsynced:?}");
            index += 1;
            Kept::Version((subset >> (index - 1)) as usize & 1)
        });
        surviving_group_counts[open(&disk.fork()).unwrap().1.next_id() as usize - 4] += 1;
        check_afterwards(&disk, sizes, appended);
    }
    assert!(surviving_group_counts.iter().all(|count| *count > 0), "{surviving_group_counts:?}");
}

#[test]
fn journal_opens_after_a_crash_with_random_unsynced_writes() {
    for seed in seeds::selected(300) {
        seeds::run("random_unsynced_writes", seed, crash_with_random_writes);
    }
}

fn crash_with_random_writes(seed: u64) {
    let mut random = SmallRng::seed_from_u64(seed);
    let groups: usize = random.random_range(1..6);
    let sizes: Vec<usize> = (0..groups).map(|_| random.random_range(0..2_000)).collect();
    let block_bytes = if random.random_bool(0.5) { 4096 } else { 512 };
    let (disk, appended) = journal_with_a_tail(block_bytes, random.random_bool(0.5), &sizes);
    disk.crash_with(&mut |unsynced| {
        let kind: u8 = random.random_range(0..4);
        let at: usize = random.random_range(0..=4_096);
        match (kind, unsynced) {
            (0, _) => Kept::Version(0),
            (1, _) => Kept::Version(unsynced.versions()),
            (2, Unsynced::Block { versions, .. }) => Kept::Torn { head: *versions, at, tail: 0 },
            (_, Unsynced::Block { versions, .. }) => Kept::Torn { head: 0, at, tail: *versions },
            _ => Kept::Version(1),
        }
    });
    check_afterwards(&disk, &sizes, appended);
}

/// Fills segments with groups of equal size, so that in a recycled file each new group ends exactly
/// where an old group starts.
fn fill_segments(journal: &mut Journal, mut id: u64, segments: u64) -> u64 {
    let until = journal.stats().segments + segments;
    while journal.stats().segments < until {
        append(journal, id, 1, 64).unwrap();
        journal.sync().unwrap();
        id += 1;
    }
    id
}

// PITFALLS 4: a recycled segment file still contains old groups. Opening must never return them.
#[test]
pub(crate) fn old_groups_in_a_recycled_file_never_reappear() {
    let disk = FaultyDisk::with_block_bytes(5, 512);
    let mut journal = create(&disk);
    let mut id = fill_segments(&mut journal, 1, 3);
    assert!(journal.trim(id - 1).unwrap() >= 2);
    let spares = journal.stats().spares;
    assert!(spares >= 3, "{spares} spares: nothing was recycled");
    // Continue through the recycled files, with a crash after every group.
    for _ in 0..400 {
        append(&mut journal, id, 1, 64).unwrap();
        journal.sync().unwrap();
        id += 1;
        drop(journal);
        let beyond = disk.fork();
        beyond.crash(id);
        assert_eq!(open(&beyond).unwrap().1.next_id(), id);
        disk.kill();
        journal = open(&disk).unwrap().0;
        if journal.stats().segments > 2 {
            journal.trim(id - 1).unwrap();
        }
    }
    let newest = journal.stats();
    drop(journal);
    let stale = (0..40)
        .map(|number| format!("segment-{number:012}"))
        .filter(|name| journal::Disk::open(&disk, name).is_ok())
        .map(|name| disk.contents(&name).chunks(8).filter(|c| c.starts_with(b"GRP1")).count())
        .sum::<usize>();
    let live = open(&disk).unwrap().1.ids.len() + newest.segments as usize;
    assert!(
        stale > live + 20,
        "{stale} groups in the files, {live} of them valid: no old groups were left"
    );
}
