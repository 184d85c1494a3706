//! Tests with corrupt bytes in the journal. If a synced group is corrupt, opening fails with an
//! error that names the file and the offset. If the corrupt group is the last one and may be
//! unsynced, the journal discards it instead. (PITFALLS 3, 58 and 61)

use faulty_disk::FaultyDisk;
use journal::{Disk, Error};

use crate::support::{Replayed, all_files, append, create, open, open_error};

/// A disk with a journal of two segments. The first segment is full and closed, the second is
/// active.
struct Sample {
    disk: FaultyDisk,
    closed: &'static str,
    active: &'static str,
    /// Start offsets of the groups in the active segment. The first group is the checkpoint. The
    /// last element is the end of the last group.
    starts: Vec<u64>,
    /// Id of the first group in the active segment.
    first_id: u64,
}

fn sample() -> Sample {
    let disk = FaultyDisk::new(3);
    let mut journal = create(&disk);
    let mut id = 1;
    while journal.stats().segments < 2 {
        append(&mut journal, id, 2, 700).unwrap();
        journal.sync().unwrap();
        id += 1;
    }
    let first_id = id - 1;
    for bytes in [10, 0, 33] {
        append(&mut journal, id, 2, bytes).unwrap();
        journal.sync().unwrap();
        id += 1;
    }
    drop(journal);
    disk.crash_keeping_nothing();
    let active = "segment-000000000002";
    let contents = disk.contents(active);
    let mut starts = vec![4096];
    loop {
        let at = *starts.last().unwrap() as usize;
        if &contents[at..at + 4] != b"GRP1" {
            break;
        }
        let body_bytes = u32::from_le_bytes(contents[at + 8..at + 12].try_into().unwrap());
        starts.push((at as u64 + 48 + u64::from(body_bytes)).next_multiple_of(8));
    }
    assert_eq!(starts.len(), 6, "checkpoint and four groups at {starts:?}");
    Sample { disk, closed: "segment-000000000001", active, starts, first_id }
}

/// Asserts that opening the journal fails with a `Corrupt` error that names this file, and that no
/// file is modified. Returns the offset reported in the error.
fn assert_rejected(disk: &FaultyDisk, name: &str, why: &str) -> u64 {
    let before = all_files(disk);
    let error = open_error(disk, why);
    let Error::Corrupt { file, offset, .. } = &error else { panic!("{why}: {error}") };
    assert!(file.ends_with(name), "{why}: {error}");
    assert!(before == all_files(disk), "{why}: something was written after {error}");
    *offset
}

#[test]
pub(crate) fn corrupt_synced_group_is_an_error_and_corrupt_last_group_is_discarded() {
    let Sample { disk, active, starts, first_id, .. } = sample();
    let (tail, end) = (starts[4], starts[5]);
    for at in (0..60).chain(4096..end) {
        let disk = disk.fork();
        disk.flip(active, at, 0xff);
        let why = format!("byte {at} of {active} flipped");
        if at < tail {
            let group = starts.iter().rev().find(|start| **start <= at);
            // Opening may succeed if the byte is padding, because no checksum covers padding.
            if let Some(group) = group
                && open(&disk).is_ok()
            {
                let next = starts.iter().find(|start| *start > group).unwrap();
                assert!(at + 8 > *next, "{why}, but opening did not detect it");
                assert_eq!(open(&disk).unwrap().1.next_id(), first_id + 4, "{why}");
                continue;
            }
            assert_eq!(assert_rejected(&disk, active, &why), group.copied().unwrap_or(0), "{why}");
        } else {
            let (_, replayed, summary) =
                open(&disk).unwrap_or_else(|error| panic!("{why}: {error}"));
            let kept = first_id + 3 + u64::from(summary.truncated_at.is_none() && at + 8 > end);
            assert!([first_id + 3, kept].contains(&replayed.next_id()), "{why}: {replayed:?}");
        }
    }
}

/// `salvage` returns all groups except the corrupt one, even though the journal cannot be opened.
#[test]
fn salvage_returns_all_intact_groups() {
    let Sample { disk, active, starts, first_id, .. } = sample();
    disk.flip(active, starts[2] + 60, 0xff);
    open_error(&disk, "a synced group is corrupt");
    let mut found = Replayed::default();
    journal::salvage(&disk, &mut |entry| found.visit(entry)).unwrap();
    let intact: Vec<u64> = (1..first_id + 4).filter(|id| *id != first_id + 1).collect();
    assert_eq!(found.ids, intact);
}

#[test]
fn zeroed_end_loses_only_its_groups_and_truncated_file_is_rejected() {
    let Sample { disk, active, starts, first_id, .. } = sample();
    let end = *starts.last().unwrap();
    let len = disk.contents(active).len();
    for at in 4096..=end {
        // Zero the segment from `at` onward, as if the last writes had been lost.
        let zeroed = disk.fork();
        zeroed.overwrite(active, at, &vec![0; len - at as usize]);
        if at < starts[1] - 8 {
            assert_rejected(&zeroed, active, &format!("all zero from {at} on"));
        } else if at >= starts[1] {
            let (_, replayed, _) = open(&zeroed).unwrap();
            let intact = starts[2..].iter().filter(|end| **end <= at).count() as u64;
            // The group that contains `at` may still be intact, if only its padding or bytes that
            // were already zero were overwritten.
            let found = replayed.next_id() - first_id;
            assert!(
                found == intact || found == intact + 1,
                "zero from {at}: {found}, {intact} intact"
            );
        }
        // Segments are preallocated to their full size, so a crash never truncates one. A truncated
        // file is therefore an error.
        let short = disk.fork();
        short.truncate(active, at);
        assert_rejected(&short, active, &format!("truncated to {at} bytes"));
    }
}

#[test]
fn zeroes_before_a_synced_group_are_reported_as_corruption() {
    let Sample { disk, active, starts, .. } = sample();
    for pair in starts[..5].windows(2) {
        for at in (pair[0]..pair[1] - 8).step_by(8) {
            let disk = disk.fork();
            disk.overwrite(active, at, &vec![0; (pair[1] - at) as usize]);
            let why = format!("zeroes in {at}..{}", pair[1]);
            assert_eq!(assert_rejected(&disk, active, &why), pair[0], "{why}");
        }
    }
}

#[test]
pub(crate) fn corruption_anywhere_in_a_closed_segment_is_an_error() {
    let Sample { disk, closed, .. } = sample();
    let contents = disk.contents(closed);
    let end = contents.iter().rposition(|byte| *byte != 0).unwrap() as u64;
    let mut rejected = 0;
    for at in (0..60).chain((4096..end).step_by(7)) {
        let disk = disk.fork();
        disk.flip(closed, at, 0x10);
        // Opening may succeed only if the changed byte is padding.
        if contents[at as usize] == 0 && open(&disk).is_ok() {
            continue;
        }
        assert_rejected(&disk, closed, &format!("byte {at} of {closed} flipped"));
        rejected += 1;
    }
    assert!(rejected > 1000, "{rejected}");
}

// A seal proves that the last group was synced. The journal writes one when it is opened and when
// it is idle. After that, corruption in the last group is an error too.
#[test]
fn corrupt_last_group_is_an_error_after_a_seal() {
    let Sample { disk, active, starts, first_id, .. } = sample();
    let last = starts[4];
    let doubtful = disk.fork();
    doubtful.flip(active, last + 60, 1);
    assert_eq!(open(&doubtful).unwrap().1.next_id(), first_id + 3);

    let (journal, _, _) = open(&disk).unwrap();
    drop(journal);
    disk.crash_keeping_nothing();
    let reopened = disk.fork();
    reopened.flip(active, last + 60, 1);
    assert_eq!(assert_rejected(&reopened, active, "corruption after a seal"), last);

    let (mut journal, replayed, _) = open(&disk).unwrap();
    append(&mut journal, replayed.next_id(), 1, 5).unwrap();
    assert!(journal.seal().unwrap());
    assert!(!journal.seal().unwrap(), "the journal wrote a second seal without a new group");
    drop(journal);
    disk.crash_keeping_nothing();
    let contents = disk.contents(active);
    let rotten = contents.iter().rposition(|byte| *byte == 4).unwrap() as u64;
    disk.flip(active, rotten.min(last + 200), 1);
    assert_rejected(&disk, active, "corruption after an idle seal");
}

#[test]
fn restarts_without_new_groups_write_nothing() {
    let disk = FaultyDisk::new(3);
    let mut journal = create(&disk);
    append(&mut journal, 1, 1, 1).unwrap();
    journal.seal().unwrap();
    drop(journal);
    disk.kill();
    drop(open(&disk).unwrap());
    let before = all_files(&disk);
    for _ in 0..100 {
        disk.kill();
        let (mut journal, _, _) = open(&disk).unwrap();
        assert!(!journal.seal().unwrap());
        journal.sync().unwrap();
    }
    assert!(before == all_files(&disk), "restarts without new groups changed the files");
}

#[test]
fn missing_and_renamed_segments_are_rejected() {
    use journal::Disk;
    let Sample { disk, closed, active, .. } = sample();
    let lost = disk.fork();
    lost.remove(closed).unwrap();
    let message = open_error(&lost, "without its first segment").to_string();
    assert!(message.contains(closed) && message.contains("is missing"), "{message}");
    assert!(message.contains(active), "{message}");

    let lost = disk.fork();
    lost.remove(active).unwrap();
    let message = open_error(&lost, "without its newest segment").to_string();
    assert!(message.contains(active) && message.contains("is missing"), "{message}");

    let swapped = disk.fork();
    swapped.remove(active).unwrap();
    swapped.rename(closed, active).unwrap();
    let message = open_error(&swapped, "a segment under another name").to_string();
    assert!(message.ends_with("the header belongs to segment 1"), "{message}");

    let gone = disk.fork();
    gone.remove(active).unwrap();
    gone.remove(closed).unwrap();
    assert!(matches!(open_error(&gone, "without any segment"), Error::NotCreated { .. }));
}

#[test]
fn newer_format_is_rejected_and_nothing_is_changed() {
    let Sample { disk, active, .. } = sample();
    let mut header = disk.contents(active)[..60].to_vec();
    header[8] = 9;
    let crc = crc32fast::hash(&header[..56]);
    header[56..60].copy_from_slice(&crc.to_le_bytes());
    disk.overwrite(active, 0, &header);
    let before = all_files(&disk);
    let message = open_error(&disk, "format 9").to_string();
    assert!(
        message.contains("format version 9, but this release reads only version 2"),
        "{message}"
    );
    assert!(before == all_files(&disk));
}

// PITFALLS 58: a segment header claims that only later segments are needed. The journal must reject
// the header, or it would delete a segment that it still needs.
#[test]
fn impossible_oldest_segment_in_a_header_deletes_nothing() {
    for first in [0_u64, 1_000, u64::MAX] {
        let Sample { disk, active, .. } = sample();
        let mut header = disk.contents(active)[..60].to_vec();
        header[48..56].copy_from_slice(&first.to_le_bytes());
        let crc = crc32fast::hash(&header[..56]);
        header[56..60].copy_from_slice(&crc.to_le_bytes());
        disk.overwrite(active, 0, &header);
        let before = all_files(&disk);
        let message = open_error(&disk, "the header needs only later segments").to_string();
        assert!(message.contains(&format!("lists {first} as the oldest segment")), "{message}");
        assert!(before == all_files(&disk));
    }
}

// PITFALLS 61: if the disk cannot read a byte of the journal, opening must fail, even if the byte
// is in the last group. Otherwise the journal would discard the group as an incomplete write.
#[test]
fn unreadable_byte_is_an_error() {
    let Sample { disk, active, closed, starts, .. } = sample();
    let active_places = [30, starts[4], starts[2]].map(|at| (active, at));
    for (name, at) in active_places.into_iter().chain([(closed, 9_000)]) {
        let disk = disk.fork();
        disk.fail_reads_at(name, at);
        let error = open_error(&disk, "an unreadable byte");
        assert!(error.corrupt_file().is_some_and(|path| path.ends_with(name)), "{error}");
    }
}

#[test]
fn corrupt_length_reads_no_more_than_a_segment() {
    let Sample { disk, active, starts, .. } = sample();
    let segment_bytes = disk.contents(active).len() as u64;
    for start in &starts[..5] {
        for length in [u32::MAX, 1 << 31, 1 << 24, segment_bytes as u32] {
            let disk = disk.fork();
            disk.overwrite(active, start + 8, &length.to_le_bytes());
            let _ = open(&disk);
            let largest = disk.counts().largest_read_bytes;
            assert!(largest <= segment_bytes, "read {largest} bytes at once for {length}");
        }
    }
}

/// Spare files hold no data, so an operator who needs disk space may remove them. The running
/// journal must replace them.
#[test]
fn open_journal_replaces_removed_or_truncated_spare_files() {
    let faults: [fn(&FaultyDisk, &str); 2] =
        [|disk, name| disk.lose(name), |disk, name| disk.truncate(name, 100)];
    for (fault, is_idle) in faults.into_iter().flat_map(|fault| [(fault, true), (fault, false)]) {
        let disk = FaultyDisk::new(1);
        let mut journal = create(&disk);
        while journal.stats().spares == 0 {
            journal.prepare(1).unwrap();
        }
        for name in disk.list().unwrap().iter().filter(|name| name.starts_with("spare-")) {
            fault(&disk, name);
        }
        while is_idle && journal.prepare(1_000).unwrap() {}
        let mut id = 1;
        while journal.stats().segments < 2 {
            append(&mut journal, id, 1, 500).unwrap();
            journal.sync().unwrap();
            id += 1;
        }
        drop(journal);
        disk.crash_keeping_nothing();
        assert_eq!(open(&disk).unwrap().1.next_id(), id);
    }
}
