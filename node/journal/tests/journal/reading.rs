//! Tests with long journals: reading records by label, and trimming many segments.

use faulty_disk::FaultyDisk;
use journal::{Disk, Group, Journal, Options, Reader};

use crate::support::{SMALL, append, create, open, shared};

/// Returns the first byte of each record with this label.
fn read(reader: &Reader, label: u64) -> Vec<u8> {
    let mut found = Vec::new();
    let visit = |bytes: &[u8]| {
        found.push(bytes[0]);
        Ok(())
    };
    reader.read(label..=label, visit).unwrap();
    found
}

/// Two label sequences interleave and overlap, as they do on a node that is catching up.
#[test]
fn reader_finds_all_synced_records_of_a_label_in_order() {
    let (disk, options) = (FaultyDisk::new(1), Options { segment_bytes: 1 << 20, ..SMALL });
    let mut journal = Journal::create(shared(&disk), options, &[]).unwrap();
    for label in 1..=100 {
        let records = [(label + 60, &[1; 10_000][..]), (0, &[9]), (label, &[2; 10_000])];
        journal.append(Group { records: &records, checkpoint: &[] }).unwrap();
    }
    assert_eq!(read(&journal.reader(), 100), [1], "the second record is not synced");
    journal.sync().unwrap();
    let (reopened, _) = Journal::open(shared(&disk.fork()), options, &mut |_| Ok(())).unwrap();
    for reader in [journal.reader(), reopened.reader()] {
        for (labels, expected) in [(1..61, &[2][..]), (61..101, &[1, 2]), (101..161, &[1])] {
            for label in labels {
                assert_eq!(read(&reader, label), expected, "label {label}");
            }
        }
        assert_eq!((reader.run_from(3), reader.run_from(161)), (Some(3..=13), None));
    }
    assert_eq!(journal.trim(161).unwrap(), 1);
    assert_eq!(journal.reader().run_from(3), None);
}

/// Trimmed files must be reused or deleted gradually, because creating a file slows down fsyncs,
/// and deleting many files at once would stall the next fsync.
#[test]
fn files_of_a_long_journal_are_reused_or_deleted_one_by_one() {
    let disk = FaultyDisk::new(1);
    let mut journal = create(&disk);
    let files = || disk.list().unwrap().len();
    for id in 1..=80 {
        append(&mut journal, id, 1, 10_000).unwrap();
    }
    let before = files();
    assert_eq!(journal.trim(31).unwrap(), 30);
    assert_eq!(open(&disk.fork()).unwrap().1.ids[0], 31);
    for id in 81..=105 {
        append(&mut journal, id, 1, 10_000).unwrap();
        assert_eq!(files(), before, "a file was created or deleted");
    }
    journal.trim(105).unwrap();
    assert!(files() >= before - 8, "{} of {before} files are left", files());
    while journal.prepare(1 << 20).unwrap() {}
    assert_eq!(files(), 6);
}
