//! Tests of skipping corruption: a caller that can recover lost records elsewhere may open the
//! journal and replay what follows the corrupt part.

use faulty_disk::FaultyDisk;
use journal::{Disk, Entry, Error, Group, Journal, Owner, Rejection, Replayer};

use crate::support::{SMALL, all_files, create, shared};

/// A replayer that tolerates all corruption and keeps the labels that follow the last corrupt part.
#[derive(Default)]
struct LenientReplayer {
    labels: Vec<u64>,
    corruption_count: usize,
    lost_label: u64,
}

impl Replayer for LenientReplayer {
    fn visit(&mut self, entry: Entry<'_>) -> Result<(), Rejection> {
        if let Entry::Record { label, .. } = entry {
            self.labels.push(label);
        }
        Ok(())
    }

    fn on_corruption(&mut self, _: Error) -> Result<(), Error> {
        self.labels.clear();
        self.corruption_count += 1;
        Ok(())
    }

    fn finish(&mut self) -> Result<u64, Error> {
        Ok(self.lost_label)
    }
}

/// Appends a record that consists of the letter `text` repeated 1,500 times.
fn append(journal: &mut Journal, label: u64, text: u8) {
    journal.append(Group { records: &[(label, &[text; 1_500])], checkpoint: b"state" }).unwrap();
}

/// Returns a sealed journal with one group per label. The records are filled with the letters a, b,
/// c and so on.
fn journal_with(labels: impl IntoIterator<Item = u64>) -> FaultyDisk {
    journal_on(FaultyDisk::new(1), labels)
}

fn journal_on(disk: FaultyDisk, labels: impl IntoIterator<Item = u64>) -> FaultyDisk {
    let mut journal = create(&disk);
    for (label, text) in labels.into_iter().zip(b'a'..) {
        append(&mut journal, label, text);
        journal.sync().unwrap();
    }
    journal.seal().unwrap();
    disk.kill();
    disk
}

fn corrupt_record(disk: &FaultyDisk, text: u8) {
    for name in disk.list().unwrap() {
        if let Some(at) = disk.contents(&name).windows(100).position(|bytes| bytes == [text; 100]) {
            return disk.flip(&name, at as u64 + 700, 1);
        }
    }
    panic!("no record contains this letter");
}

fn open(disk: &FaultyDisk, lost_label: u64) -> Result<(Journal, LenientReplayer), Error> {
    let mut lenient = LenientReplayer { lost_label, ..LenientReplayer::default() };
    let (journal, _) = Journal::open_with_replayer(shared(disk), SMALL, &mut lenient)?;
    Ok((journal, lenient))
}

#[test]
fn replay_returns_all_groups_after_the_last_corruption() {
    let intact = journal_with(1..=20);
    for first in 1..=20 {
        for last in first..=20 {
            let disk = intact.fork();
            for label in std::collections::BTreeSet::from([first, last]) {
                corrupt_record(&disk, b'a' + label - 1);
            }
            for _ in 0..2 {
                let (_, lenient) = open(&disk, 0).unwrap();
                assert_eq!(lenient.labels, Vec::from_iter(u64::from(last) + 1..=20));
                assert_eq!(lenient.corruption_count, 1 + usize::from(first < last));
                disk.kill();
            }
        }
    }
}

#[test]
pub(crate) fn record_is_not_read_if_a_lost_one_may_have_replaced_it() {
    let disk = journal_with([7, 7, 8]);
    corrupt_record(&disk, b'b');
    let mut texts = Vec::new();
    let visit = |bytes: &[u8]| {
        texts.push(bytes[0]);
        Ok(())
    };
    open(&disk, 7).unwrap().0.reader().read(1..=9, visit).unwrap();
    assert_eq!(texts, [b'c']);
}

#[test]
pub(crate) fn corrupt_segment_stays_until_its_lost_labels_are_trimmed() {
    let disk = journal_with([99].into_iter().chain(1..20));
    corrupt_record(&disk, b'a');
    let (mut journal, _) = open(&disk, 99).unwrap();
    assert_eq!(journal.trim(99).unwrap(), 0);
    assert!(journal.trim(100).unwrap() > 0);
    journal::read(&disk, &mut |_| Ok(())).unwrap();
}

/// Groups c and d are incomplete, and their headers are the only evidence that the corrupt group b
/// was synced. A successful open would erase those headers, so opening must fail.
#[test]
pub(crate) fn corruption_just_before_an_incomplete_write_is_rejected() {
    let disk = FaultyDisk::new(1);
    let mut journal = create(&disk);
    for texts in ["a", "b", "cd"] {
        texts.bytes().for_each(|text| append(&mut journal, 1, text));
        journal.sync().unwrap();
    }
    disk.kill();
    corrupt_record(&disk, b'b');
    corrupt_record(&disk, b'c');
    corrupt_record(&disk, b'd');
    let before = all_files(&disk);
    assert!(open(&disk, 1).is_err_and(|error| error.is_corruption()));
    assert!(before == all_files(&disk));
}

#[test]
pub(crate) fn lost_last_sector_is_detected_after_a_seal_is_echoed() {
    let disk = FaultyDisk::new(1);
    let mut journal = create(&disk);
    for text in b'a'..=b'd' {
        append(&mut journal, 1, text);
        assert!(journal.seal().unwrap() && journal.duplicate_seal().unwrap());
    }
    assert!(!journal.duplicate_seal().unwrap());
    disk.kill();
    assert_eq!(open(&disk, 1).unwrap().1.labels, [1; 4]);
    disk.kill();
    disk.overwrite("segment-000000000001", 8_192, &[0; 4_096]);
    assert_eq!(open(&disk, 1).unwrap().1.corruption_count, 1);
}

const FIRST: &str = "segment-000000000001";
const SECOND: &str = "segment-000000000002";

fn salvaged(disk: &FaultyDisk) -> Vec<u64> {
    let mut found = LenientReplayer::default();
    journal::salvage(disk, &mut |entry| found.visit(entry).unwrap()).unwrap();
    found.labels
}

#[test]
pub(crate) fn unreadable_sector_loses_no_more_than_an_overwritten_one() {
    let intact = journal_with(1..=11);
    for name in [FIRST, SECOND] {
        for offset in (0..SMALL.segment_bytes).step_by(4_096) {
            let (changed, unreadable) = (intact.fork(), intact.fork());
            changed.overwrite(name, offset, &[0xff; 4_096]);
            unreadable.fail_reads_at(name, offset);
            assert_eq!(salvaged(&unreadable), salvaged(&changed), "{name} at {offset}");
            let replayed = |disk| open(disk, 0).ok().map(|(_, lenient)| lenient.labels);
            // If the end of the journal is overwritten, replay cannot tell that from an incomplete
            // write and discards it. If the end is unreadable, opening must fail instead.
            let expected = replayed(&changed).filter(|labels| labels.contains(&11));
            assert_eq!(replayed(&unreadable), expected, "{name} at {offset}");
        }
    }
}

#[test]
fn segment_with_an_unreadable_unused_sector_is_reported_and_closed() {
    let disk = journal_with([1]);
    disk.fail_reads_at(FIRST, 15_000);
    let (mut journal, lenient) = open(&disk, 0).unwrap();
    assert_eq!(lenient.labels, [1]);
    assert_eq!(journal.reader().take_corrupt_segments(), [FIRST]);
    append(&mut journal, 2, b'b');
    assert_eq!(journal.trim(2).unwrap(), 1);
}

#[test]
pub(crate) fn journal_writes_over_unreadable_sectors() {
    for offset in [4_096, 8_192] {
        let disk = journal_with([1]);
        let (mut journal, _) = open(&disk, 0).unwrap();
        journal.prepare(u64::MAX).unwrap();
        for name in disk.list().unwrap() {
            disk.fail_reads_at(&name, offset);
        }
        for label in 2..=12 {
            append(&mut journal, label, b'x');
            journal.sync().unwrap();
        }
        assert_eq!(journal.reader().take_corrupt_segments()[0], FIRST);
        disk.crash_keeping_nothing();
        assert!(open(&disk, 1).unwrap().1.labels.ends_with(&Vec::from_iter(2..=12)));
    }
}

#[test]
pub(crate) fn segment_of_another_owner_is_never_replayed() {
    let ours = Owner { cluster: [1; 16], node: 1, incarnation: 1 };
    let others = [
        Owner { cluster: [2; 16], ..ours },
        Owner { node: 2, ..ours },
        Owner { incarnation: 2, ..ours },
    ];
    for other in others {
        let disk = journal_on(FaultyDisk::new(1).owned_by(ours), 1..=11);
        let foreign = journal_on(FaultyDisk::new(2).owned_by(other), 101..=111);
        disk.put(FIRST, &foreign.contents(FIRST));
        assert_eq!(open(&disk, 0).unwrap().1.labels, [8, 9, 10, 11]);
        assert_eq!(salvaged(&disk), [8, 9, 10, 11]);
        disk.put(SECOND, &foreign.contents(SECOND));
        let error = open(&disk, 0)
            .err()
            .expect("opening must fail if the journal's end is unknown")
            .to_string();
        assert!(error.contains(SECOND) && error.contains(&other.to_string()), "{error}");
    }
    let from_previous_release = journal_with([1]).owned_by(ours);
    assert_eq!(open(&from_previous_release, 0).unwrap().1.labels, [1]);
}

const LOSSES: [fn(&FaultyDisk); 3] = [
    |disk| disk.lose(FIRST),
    |disk| disk.truncate(FIRST, 5_000),
    |disk| disk.put(FIRST, &journal_with([]).contents(FIRST)),
];

#[test]
pub(crate) fn groups_after_the_loss_of_the_active_segment_are_durable() {
    for lose in LOSSES {
        let disk = journal_with([1]);
        let (mut journal, _) = open(&disk, 0).unwrap();
        lose(&disk);
        append(&mut journal, 2, b'b');
        journal.sync().unwrap();
        disk.crash_keeping_nothing();
        let (_, lenient) = open(&disk, 1).unwrap();
        assert_eq!((lenient.labels, lenient.corruption_count), (vec![2], 1));
        assert_eq!(journal.reader().take_corrupt_segments(), [FIRST]);
    }
}

#[test]
pub(crate) fn failed_read_reports_its_segment_once() {
    for lose in LOSSES {
        let disk = journal_with(1..=11);
        let reader = open(&disk, 0).unwrap().0.reader();
        lose(&disk);
        for expected in [vec![FIRST], vec![]] {
            reader.read(1..=1, |_| Ok(())).unwrap_err();
            assert_eq!(reader.take_corrupt_segments(), expected);
        }
    }
}
