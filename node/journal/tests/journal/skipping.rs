//! A caller that can get lost records back lets the journal open behind its damage.

use faulty_disk::FaultyDisk;
use journal::{Disk, Entry, Error, Group, Journal, Refusal, Replayer};

use crate::support::{SMALL, create, everything, shared};

/// Accepts all damage, and keeps the labels after the last one.
#[derive(Default)]
struct Lenient {
    labels: Vec<u64>,
    damage_count: usize,
    lost_label: u64,
}

impl Replayer for Lenient {
    fn visit(&mut self, entry: Entry<'_>) -> Result<(), Refusal> {
        if let Entry::Record { label, .. } = entry {
            self.labels.push(label);
        }
        Ok(())
    }

    fn damaged(&mut self, _: Error) -> Result<(), Error> {
        self.labels.clear();
        self.damage_count += 1;
        Ok(())
    }

    fn finish(&mut self) -> Result<u64, Error> {
        Ok(self.lost_label)
    }
}

/// The record consists of 1 500 times the letter `text`.
fn append(journal: &mut Journal, label: u64, text: u8) {
    journal.append(Group { records: &[(label, &[text; 1_500])], checkpoint: b"state" }).unwrap();
}

/// Returns a sealed journal with one group for each label. Their texts are a, b, c and so on.
fn journal_with(labels: impl IntoIterator<Item = u64>) -> FaultyDisk {
    let disk = FaultyDisk::new(1);
    let mut journal = create(&disk);
    for (label, text) in labels.into_iter().zip(b'a'..) {
        append(&mut journal, label, text);
        journal.sync().unwrap();
    }
    journal.seal().unwrap();
    disk.kill();
    disk
}

fn damage(disk: &FaultyDisk, text: u8) {
    for name in disk.list().unwrap() {
        if let Some(at) = disk.contents(&name).windows(100).position(|bytes| bytes == [text; 100]) {
            return disk.flip(&name, at as u64 + 700, 1);
        }
    }
    panic!("no record has this text");
}

fn open(disk: &FaultyDisk, lost_label: u64) -> Result<(Journal, Lenient), Error> {
    let mut lenient = Lenient { lost_label, ..Lenient::default() };
    let (journal, _) = Journal::open_for(shared(disk), SMALL, &mut lenient)?;
    Ok((journal, lenient))
}

#[test]
fn replay_returns_all_groups_behind_the_last_damage() {
    let whole = journal_with(1..=20);
    for first in 1..=20 {
        for last in first..=20 {
            let disk = whole.fork();
            for label in std::collections::BTreeSet::from([first, last]) {
                damage(&disk, b'a' + label - 1);
            }
            for _ in 0..2 {
                let (_, lenient) = open(&disk, 0).unwrap();
                assert_eq!(lenient.labels, Vec::from_iter(u64::from(last) + 1..=20));
                assert_eq!(lenient.damage_count, 1 + usize::from(first < last));
                disk.kill();
            }
        }
    }
}

#[test]
pub(crate) fn record_is_not_read_if_a_lost_one_may_have_replaced_it() {
    let disk = journal_with([7, 7, 8]);
    damage(&disk, b'b');
    let mut texts = Vec::new();
    let visit = |bytes: &[u8]| {
        texts.push(bytes[0]);
        Ok(())
    };
    open(&disk, 7).unwrap().0.reader().read(1..=9, visit).unwrap();
    assert_eq!(texts, [b'c']);
}

#[test]
pub(crate) fn damaged_segment_stays_until_its_lost_labels_are_trimmed() {
    let disk = journal_with([99].into_iter().chain(1..20));
    damage(&disk, b'a');
    let (mut journal, _) = open(&disk, 99).unwrap();
    assert_eq!(journal.trim(99).unwrap(), 0);
    assert!(journal.trim(100).unwrap() > 0);
    journal::read(&disk, &mut |_| Ok(())).unwrap();
}

/// Only the headers of the unfinished groups c and d show that b was synced, and opening erases such headers.
#[test]
pub(crate) fn damage_directly_before_an_unfinished_write_is_refused() {
    let disk = FaultyDisk::new(1);
    let mut journal = create(&disk);
    for texts in ["a", "b", "cd"] {
        texts.bytes().for_each(|text| append(&mut journal, 1, text));
        journal.sync().unwrap();
    }
    disk.kill();
    damage(&disk, b'b');
    damage(&disk, b'c');
    damage(&disk, b'd');
    let before = everything(&disk);
    assert!(open(&disk, 1).is_err_and(|error| error.is_damage()));
    assert!(before == everything(&disk));
}

#[test]
pub(crate) fn lost_last_sector_is_noticed_after_the_echo_of_a_seal() {
    let disk = FaultyDisk::new(1);
    let mut journal = create(&disk);
    for text in b'a'..=b'd' {
        append(&mut journal, 1, text);
        assert!(journal.seal().unwrap() && journal.echo_seal().unwrap());
    }
    assert!(!journal.echo_seal().unwrap());
    disk.kill();
    assert_eq!(open(&disk, 1).unwrap().1.labels, [1; 4]);
    disk.kill();
    disk.overwrite("segment-000000000001", 8_192, &[0; 4_096]);
    assert_eq!(open(&disk, 1).unwrap().1.damage_count, 1);
}
