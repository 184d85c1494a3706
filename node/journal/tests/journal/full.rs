//! Full-disk tests: nothing is lost, and the journal resumes once space is available. PITFALLS 11,
//! 59 and 66.

use faulty_disk::FaultyDisk;
use journal::{Error, Journal, Options};

use crate::support::{SMALL, append, append_by, checkpoint, create, open, shared};

/// Appends and syncs groups until the disk is full or `id` reaches `until`. Returns the next id and
/// whether the disk was full.
fn fill(journal: &mut Journal, mut id: u64, until: u64) -> (u64, bool) {
    while id < until {
        match append(journal, id, 1, 900) {
            Ok(()) => id += 1,
            Err(Error::Full { .. }) => return (id, true),
            Err(error) => panic!("group {id}: {error}"),
        }
        match journal.sync() {
            Ok(()) => {}
            Err(Error::Full { .. }) => return (id, true),
            Err(error) => panic!("sync of group {id}: {error}"),
        }
    }
    (id, false)
}

/// Checks that a journal that hit a full disk resumes as soon as there is space, both in the same
/// process and after a crash.
fn check_replay(disk: &FaultyDisk, journal: Journal, id: u64, why: &str) {
    let mut journal = journal;
    let crashed = disk.fork();
    crashed.crash(id);
    let opened = match open(&crashed) {
        // On a full disk even an overwrite can fail, in which case opening the journal returns
        // `Full`.
        Err(Error::Full { .. }) => {
            crashed.kill();
            crashed.set_write_allowance(None);
            open(&crashed)
        }
        opened => opened,
    };
    let (_, replayed, _) = opened.unwrap_or_else(|error| panic!("{why}: {error}"));
    assert!([id - 1, id].contains(&replayed.next_id()), "{why}: {replayed:?}, next is {id}");

    disk.set_capacity(None);
    disk.set_write_allowance(None);
    disk.claim_free(None);
    let (end, full) = fill(&mut journal, id, id + 40);
    assert!(!full && end == id + 40, "{why}: still reports a full disk at group {end}");
    assert!(journal.can_grow());
    drop(journal);
    disk.crash_keeping_nothing();
    assert_eq!(open(disk).unwrap().1.next_id(), id + 40, "{why}");
}

// The journal zero-fills each new segment file. This test runs out of space at many different
// offsets in that file. Existing segment files never grow, so they need no such test.
#[test]
fn journal_continues_after_the_disk_was_full_for_a_new_file() {
    let steps = (0..600).chain((600..40_000).step_by(193)).chain(16_300..16_400);
    let mut full_count = 0;
    for room in steps {
        let disk = FaultyDisk::new(room);
        let mut journal = create(&disk);
        disk.set_capacity(Some(disk.used_bytes() + room));
        // The disk still reports plenty of free space, as if another process took it after the
        // journal's check.
        disk.claim_free(Some(1 << 30));
        let (id, full) = fill(&mut journal, 1, 40);
        full_count += u64::from(full);
        check_replay(&disk, journal, id, &format!("{room} bytes left"));
    }
    assert!(full_count > 300, "the disk was full only {full_count} times");
}

// A copy-on-write file system may run out of space at any byte of a write, even if the file does
// not grow.
#[test]
pub(crate) fn journal_continues_after_the_disk_was_full_in_any_write() {
    let steps = (0..1_100).chain((1_100..30_000).step_by(71));
    let mut full_count = 0;
    for allowance in steps {
        let disk = FaultyDisk::with_block_bytes(allowance, 512);
        let mut journal = create(&disk);
        disk.set_write_allowance(Some(allowance));
        let (id, full) = fill(&mut journal, 1, 40);
        full_count += u64::from(full);
        check_replay(&disk, journal, id, &format!("{allowance} bytes writable"));
    }
    assert!(full_count > 1_000, "the disk was full only {full_count} times");
}

#[test]
fn journal_can_be_created_after_the_disk_was_full() {
    for room in (0..300).chain((300..40_000).step_by(97)) {
        let disk = FaultyDisk::new(room);
        disk.set_capacity(Some(room));
        disk.claim_free(Some(1 << 30));
        match Journal::create(shared(&disk), SMALL, &checkpoint(1)) {
            Ok(_) => assert!(room >= SMALL.segment_bytes),
            Err(Error::Full { .. }) => {}
            Err(error) => panic!("{room} bytes: {error}"),
        }
        disk.set_capacity(None);
        drop(create(&disk));
    }
}

#[test]
fn full_disk_accepts_promises_and_trimming_frees_space() {
    let options = Options { reserve_bytes: 2 * SMALL.segment_bytes, ..SMALL };
    let disk = FaultyDisk::new(7);
    let mut journal = Journal::create(shared(&disk), options, &checkpoint(1)).unwrap();
    while journal.prepare(1 << 20).unwrap() {}
    disk.set_capacity(Some(8 * SMALL.segment_bytes));
    let mut id = 1;
    while journal.can_grow() {
        append(&mut journal, id, 1, 300).unwrap();
        id += 1;
    }
    journal.sync().unwrap();
    assert!(journal.stats().spares >= 2);
    // Fill the disk in two steps. The first step uses up `urgent_bytes`, the space set aside for
    // requests that were accepted before `can_grow` became false. The second step uses up the space
    // set aside for requests that free space, such as deletions.
    for is_left in [true, false] {
        let warned_at = id;
        while (journal.headroom().urgent_bytes > 0) == is_left
            && append(&mut journal, id, 1, 300).is_ok()
        {
            id += 1;
        }
        assert!(id > warned_at + 4, "{} groups, {is_left}", id - warned_at);
    }
    let error = append(&mut journal, id, 1, 300).unwrap_err();
    assert!(error.is_full() && error.to_string().contains("no space left"), "{error}");
    assert!(journal.stats().spares >= 2, "ordinary groups used the reserve");

    // Fill the two reserved segments.
    let mut promises = 0;
    while append_by(Journal::append_reserved, &mut journal, id, 1, 300).is_ok() {
        journal.sync().unwrap();
        assert!(
            !journal.can_grow() && journal.headroom().urgent_bytes == 0,
            "the reserve must not count as space for new requests"
        );
        id += 1;
        promises += 1;
    }
    assert!(promises > 50, "only {promises} promises fit in the reserve");
    let crashed = disk.fork();
    crashed.crash_keeping_nothing();
    assert_eq!(open(&crashed).unwrap().1.next_id(), id);

    // The disk is still full. Trim the old segments, as a node does after a snapshot.
    assert!(!journal.can_grow());
    assert!(journal.trim(id - 1).unwrap() > 4);
    assert!(journal.can_grow() && journal.stats().spares >= 2);
    let (_, full) = fill(&mut journal, id, id + 12);
    assert!(!full);
}

// The disk fills up while the journal has no spare file in reserve. The journal then has no room
// for new requests, but the records of requests that were already accepted must still fit in the
// active segment.
#[test]
fn full_disk_without_reserve_accepts_records_of_earlier_requests() {
    for first_segment in [true, false] {
        let disk = FaultyDisk::new(7);
        let mut journal = create(&disk);
        let mut id = 1;
        if !first_segment {
            // The disk reports enough space to replace the reserved spare file, so the next segment
            // takes that file. Another process then uses up the space before the replacement is
            // created.
            assert!(journal.prepare(SMALL.segment_bytes).unwrap());
            disk.set_capacity(Some(disk.used_bytes()));
            disk.claim_free(Some(1 << 30));
            for bytes in [9_000, 4_000] {
                append(&mut journal, id, 1, bytes).unwrap();
                id += 1;
            }
            disk.claim_free(None);
        }
        disk.set_capacity(Some(disk.used_bytes()));
        let stats = journal.stats();
        assert_eq!((stats.segments == 1, stats.spares), (first_segment, 0));
        assert!(!journal.can_grow());

        assert!(journal.headroom().urgent_bytes > 0, "no space for earlier requests, {stats:?}");
        journal.sync().unwrap();
        drop(journal);
        disk.kill();
        let mut journal = open(&disk).unwrap().0;
        let urgent_bytes = journal.headroom().urgent_bytes;
        assert!(urgent_bytes > 0, "no space for earlier requests after a restart, {stats:?}");
        append(&mut journal, id, 1, urgent_bytes as usize).unwrap();
        journal.sync().unwrap();
        // The rest of the segment is set aside for requests that delete keys, so a small record
        // must still fit.
        assert_eq!(journal.headroom().urgent_bytes, 0);
        append(&mut journal, id + 1, 1, 1_000).unwrap();
        journal.sync().unwrap();
        drop(journal);
        disk.crash_keeping_nothing();
        assert_eq!(open(&disk).unwrap().1.next_id(), id + 2);
    }
}

// Trimming must work on a full disk even if the last segment is full, the reserve is used up, and
// there is no spare file for a new segment.
#[test]
fn trim_works_when_the_disk_and_the_reserve_are_full() {
    for last_bytes in 0..200 {
        let disk = FaultyDisk::new(7);
        let mut journal = create(&disk);
        while journal.prepare(1 << 20).unwrap() {}
        disk.set_capacity(Some(disk.used_bytes()));
        let mut id = 1;
        // Fill the segment to its end with smaller and smaller groups.
        for bytes in [1_000, last_bytes, 0] {
            while append_by(Journal::append_reserved, &mut journal, id, 1, bytes).is_ok() {
                id += 1;
            }
        }
        journal.seal().unwrap();
        assert_eq!((journal.stats().spares, journal.can_grow()), (0, false));
        drop(journal);
        disk.kill();
        let (mut journal, replayed, _) = open(&disk).unwrap();
        assert_eq!(replayed.next_id(), id);
        journal.seal().unwrap();
        assert!(journal.trim(replayed.checkpoints[2]).unwrap() > 0, "wedged, {last_bytes}");
        journal.seal().unwrap();
        append(&mut journal, id, 1, 10).unwrap();
        journal.sync().unwrap();
        drop(journal);
        disk.crash_keeping_nothing();
        assert_eq!(open(&disk).unwrap().1.next_id(), id + 1);
    }
}

#[test]
fn full_disk_keeps_no_incomplete_segment_file() {
    let disk = FaultyDisk::new(7);
    let mut journal = create(&disk);
    while journal.prepare(1 << 20).unwrap() {}
    let before = disk.used_bytes();
    disk.set_capacity(Some(before + 9_000));
    disk.claim_free(Some(1 << 30));
    let (_, full) = fill(&mut journal, 1, 1_000);
    assert!(full);
    assert_eq!(disk.used_bytes(), before, "an incomplete file was left on the full disk");
}

// PITFALLS 66: a group may be larger than a segment, but not larger than `group_bytes_max`.
#[test]
fn large_group_gets_its_own_segment_and_too_large_one_is_rejected() {
    let disk = FaultyDisk::new(7);
    let mut journal = create(&disk);
    append(&mut journal, 1, 1, 10).unwrap();
    // Size of a group with one empty record: group header (48), label and length of the record
    // (12), and the three numbers in `support::body` (24).
    let frame = 48 + 12 + 24;
    for (id, bytes) in [(2, 16 * 1024), (3, SMALL.group_bytes_max as usize - frame)] {
        append(&mut journal, id, 1, bytes).unwrap();
    }
    let before = disk.counts().changes;
    let error = append(&mut journal, 4, 1, SMALL.group_bytes_max as usize - frame + 1).unwrap_err();
    assert_eq!(
        error.to_string(),
        "cannot append 65544 bytes to the journal at once: at most 65536 bytes are allowed"
    );
    assert_eq!(disk.counts().changes, before, "the rejected group was partially written");
    // The journal still accepts other groups. A group that is larger than a segment gets its own
    // oversized file. Trimming deletes such files, so that only files of normal size remain.
    append(&mut journal, 4, 1, 10).unwrap();
    journal.sync().unwrap();
    for id in 5..9 {
        append(&mut journal, id, 1, 9_000).unwrap();
    }
    journal.sync().unwrap();
    drop(journal);
    disk.crash_keeping_nothing();
    let (mut journal, replayed, _) = open(&disk.fork()).unwrap();
    assert_eq!(replayed.ids, [1, 2, 3, 4, 5, 6, 7, 8]);
    drop(journal);
    journal = open(&disk).unwrap().0;
    journal.trim(5).unwrap();
    let stats = journal.stats();
    assert_eq!(stats.bytes, (stats.segments + stats.spares) * SMALL.segment_bytes, "{stats:?}");
}
