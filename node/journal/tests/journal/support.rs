//! Shared test helpers: small journals in which every group contains its own id.

use std::sync::Arc;

use faulty_disk::FaultyDisk;
use journal::{Disk, Entry, Error, Group, Journal, Options, ReplaySummary};

pub(crate) const SMALL: Options = Options {
    segment_bytes: 16 * 1024,
    reserve_bytes: 16 * 1024,
    group_bytes_max: 64 * 1024,
    keep_free_bytes: 0,
    keeps_trimmed: false,
};

pub(crate) fn shared(disk: &FaultyDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

/// Appends a group of records that tests can recognize on replay. Each record is labeled `id` and
/// contains `id`, its own index, and the number of records in the group.
pub(crate) fn append(
    journal: &mut Journal,
    id: u64,
    records: u64,
    bytes: usize,
) -> Result<(), Error> {
    append_by(Journal::append, journal, id, records, bytes)
}

pub(crate) fn append_by(
    how: fn(&mut Journal, Group<'_>) -> Result<(), Error>,
    journal: &mut Journal,
    id: u64,
    records: u64,
    bytes: usize,
) -> Result<(), Error> {
    let bodies: Vec<Vec<u8>> = (0..records).map(|index| body(id, index, records, bytes)).collect();
    let records: Vec<(u64, &[u8])> = bodies.iter().map(|body| (id, body.as_slice())).collect();
    how(journal, Group { records: &records, checkpoint: &checkpoint(id) })
}

/// Returns the checkpoint that these tests store before group `next_id`. It consists of `next_id`
/// and some padding.
pub(crate) fn checkpoint(next_id: u64) -> Vec<u8> {
    let mut bytes = next_id.to_le_bytes().to_vec();
    bytes.resize(8 + (next_id % 40) as usize, 0xcc);
    bytes
}

fn body(id: u64, index: u64, count: u64, bytes: usize) -> Vec<u8> {
    let mut body: Vec<u8> = [id, index, count].iter().flat_map(|n| n.to_le_bytes()).collect();
    body.extend((0..bytes).map(|at| (id as usize + at) as u8));
    body
}

/// The result of a replay.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Replayed {
    /// Ids of the replayed groups, in order.
    pub(crate) ids: Vec<u64>,
    /// For each replayed checkpoint, the id of the first group after it.
    pub(crate) checkpoints: Vec<u64>,
    left: u64,
}

impl Replayed {
    pub(crate) fn visit(&mut self, entry: Entry<'_>) {
        match entry {
            Entry::Checkpoint(bytes) => {
                let next = u64::from_le_bytes(bytes[..8].try_into().unwrap());
                assert_eq!(bytes, checkpoint(next), "a checkpoint changed");
                if let Some(last) = self.ids.last() {
                    assert!(next > *last, "checkpoint of group {next} follows group {last}");
                }
                self.checkpoints.push(next);
            }
            Entry::Record { label, bytes } => {
                let number = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().unwrap());
                let (id, index, count) = (number(0), number(8), number(16));
                assert_eq!(label, id);
                assert_eq!(bytes, body(id, index, count, bytes.len() - 24), "a record changed");
                if self.left == 0 {
                    assert_eq!(index, 0, "group {id} does not start with its first record");
                    self.ids.push(id);
                    self.left = count;
                }
                assert_eq!(self.ids.last(), Some(&id), "group {id} starts inside another group");
                assert_eq!(index, count - self.left, "records of group {id} out of order");
                self.left -= 1;
            }
        }
    }

    /// Checks that all groups are complete and have consecutive ids, starting with the id in the
    /// first checkpoint.
    pub(crate) fn check(&self) {
        assert_eq!(self.left, 0, "the last group was only partially replayed");
        let first = self.checkpoints[0];
        let wanted: Vec<u64> = (first..first + self.ids.len() as u64).collect();
        assert_eq!(self.ids, wanted, "groups are missing, duplicated or out of order");
    }

    /// Returns the id after the last replayed group.
    pub(crate) fn next_id(&self) -> u64 {
        self.checkpoints[0] + self.ids.len() as u64
    }
}

pub(crate) fn open(disk: &FaultyDisk) -> Result<(Journal, Replayed, ReplaySummary), Error> {
    open_with(disk, SMALL)
}

pub(crate) fn open_with(
    disk: &FaultyDisk,
    options: Options,
) -> Result<(Journal, Replayed, ReplaySummary), Error> {
    let mut replayed = Replayed::default();
    let (journal, summary) = Journal::open(shared(disk), options, &mut |entry| {
        replayed.visit(entry);
        Ok(())
    })?;
    replayed.check();
    Ok((journal, replayed, summary))
}

/// Asserts that the journal cannot be opened, and returns the error.
pub(crate) fn open_error(disk: &FaultyDisk, why: &str) -> Error {
    match open(disk) {
        Err(error) => error,
        Ok((_, replayed, _)) => panic!("{why}: opened, with groups {:?}", replayed.ids),
    }
}

pub(crate) fn create(disk: &FaultyDisk) -> Journal {
    Journal::create(shared(disk), SMALL, &checkpoint(1)).unwrap()
}

/// Returns the names and contents of all files on the disk.
pub(crate) fn all_files(disk: &FaultyDisk) -> Vec<(String, Vec<u8>)> {
    let mut names = disk.list().unwrap();
    names.sort();
    names.into_iter().map(|name| (name.clone(), disk.contents(&name))).collect()
}
