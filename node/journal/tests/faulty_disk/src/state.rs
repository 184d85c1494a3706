//! The state of a [`FaultyDisk`](super::FaultyDisk): the cached content that readers see, and the
//! durable content that survives a power failure. An fsync or a simulated crash copies changes from
//! the cache to the durable content.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::{Counts, FailedSync, Kept, Unsynced};

#[derive(Clone, Debug, Default)]
pub(super) struct State {
    pub(super) block_bytes: usize,
    /// All files ever created. Removed files stay in the list, so that their open handles keep
    /// working.
    pub(super) inodes: Vec<Inode>,
    pub(super) names: BTreeMap<String, usize>,
    pub(super) durable_names: BTreeMap<String, usize>,
    pub(super) name_changes: Vec<NameChange>,
    /// Number of simulated crashes. File handles that were opened before the last crash return
    /// errors.
    pub(super) generation: u64,
    pub(super) random: Random,
    pub(super) changes_left: Option<u64>,
    pub(super) fail_sync: Option<(u64, FailedSync)>,
    pub(super) capacity: Option<u64>,
    pub(super) claimed_free: Option<u64>,
    pub(super) write_allowance: Option<u64>,
    pub(super) owner: Option<journal::Owner>,
    /// The inode and sector number of each bad sector.
    pub(super) unreadable: BTreeSet<(usize, u64)>,
    pub(super) counts: Counts,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Inode {
    pub(super) block_bytes: usize,
    pub(super) cached: Vec<u8>,
    pub(super) durable: Vec<u8>,
    /// For each block written since the last fsync: its content after each write.
    pub(super) blocks: BTreeMap<usize, Vec<Vec<u8>>>,
    pub(super) lengths: Vec<usize>,
}

/// The creation, renaming or removal of a file. `from` is `None` for a new file, and `to` is `None`
/// for a removed file.
#[derive(Clone, Debug)]
pub(super) struct NameChange {
    pub(super) from: Option<String>,
    pub(super) to: Option<String>,
    pub(super) inode: usize,
}

impl State {
    pub(super) fn inode_of(&self, name: &str) -> io::Result<usize> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, format!("{name} does not exist"));
        self.names.get(name).copied().ok_or_else(missing)
    }

    /// Called before each change to the disk. Returns an error once the limit set by `stop_after`
    /// is reached.
    pub(super) fn change(&mut self) -> io::Result<()> {
        if self.changes_left == Some(0) {
            return Err(io::Error::other("simulated fault: the disk accepts no more changes"));
        }
        self.changes_left = self.changes_left.map(|left| left - 1);
        self.counts.changes += 1;
        Ok(())
    }

    pub(super) fn change_name(&mut self, change: NameChange) {
        self.name_changes.push(change.clone());
        change.apply(&mut self.names);
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.names.values().map(|inode| self.inodes[*inode].cached.len() as u64).sum()
    }

    /// Counts an fsync. Returns an error if this is the fsync that the test wants to fail.
    pub(super) fn next_sync(&mut self) -> Result<(), FailedSync> {
        let Some((left, mode)) = self.fail_sync else { return Ok(()) };
        self.fail_sync = left.checked_sub(1).map(|left| (left, mode));
        if left == 0 { Err(mode) } else { Ok(()) }
    }

    pub(super) fn restart(&mut self) {
        self.generation += 1;
        self.changes_left = None;
        self.fail_sync = None;
    }
}

impl Inode {
    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let end = offset + bytes.len();
        if end > self.cached.len() {
            self.cached.resize(end, 0);
            self.lengths.push(end);
        }
        self.cached[offset..end].copy_from_slice(bytes);
        let block_bytes = self.block_bytes;
        for block in offset / block_bytes..=(end - 1) / block_bytes {
            let start = block * block_bytes;
            let image = &self.cached[start..(start + block_bytes).min(self.cached.len())];
            self.blocks.entry(block).or_default().push(image.to_vec());
        }
    }

    pub(super) fn allocate(&mut self, len: usize) {
        assert!(self.cached.is_empty(), "only an empty file can be allocated");
        self.cached.resize(len, 0);
        self.lengths.push(len);
    }

    /// Shortens the file. If the file grows again later, the new part contains zeroes.
    pub(super) fn truncate(&mut self, len: usize) {
        let block_bytes = self.block_bytes;
        assert!(len <= self.cached.len(), "a file can only be truncated to a smaller size");
        self.cached.truncate(len);
        self.lengths.push(len);
        self.blocks.retain(|block, _| block * block_bytes < len);
        if let Some(versions) = self.blocks.get_mut(&(len / block_bytes)) {
            versions.iter_mut().for_each(|bytes| bytes.truncate(len % block_bytes));
        }
    }

    /// Makes this file's unsynced changes durable, on an fsync or a crash. If a block or the file
    /// length changed several times, `choose` selects the version that becomes durable: see
    /// [`Kept`].
    pub(super) fn persist(&mut self, choose: &mut dyn FnMut(&Unsynced) -> Kept, name: &str) {
        let block_bytes = self.block_bytes;
        let lengths = std::mem::take(&mut self.lengths);
        if !lengths.is_empty() {
            let question = Unsynced::Length { file: name.to_owned(), versions: lengths.len() };
            if let Kept::Version(version) = choose(&question) {
                lengths[..version].iter().for_each(|length| self.durable.resize(*length, 0));
            }
        }
        for (block, versions) in std::mem::take(&mut self.blocks) {
            let start = block * block_bytes;
            let kept = choose(&Unsynced::Block {
                file: name.to_owned(),
                block: block as u64,
                bytes: block_bytes,
                versions: versions.len(),
            });
            let end = (start + block_bytes).min(self.durable.len());
            if start >= end {
                continue;
            }
            let now = &mut self.durable[start..end];
            // Each of `versions` is the content of the block after one write. If the file ended
            // inside the block, the version is shorter and the rest of the block is left unchanged.
            let put = |version: usize, now: &mut [u8]| {
                if let Some(version) = version.checked_sub(1).map(|index| &versions[index]) {
                    let count = version.len().min(now.len());
                    now[..count].copy_from_slice(&version[..count]);
                }
            };
            match kept {
                Kept::Version(version) => put(version, now),
                Kept::Torn { head, at, tail } => {
                    let at = at.min(now.len());
                    let mut torn = now.to_vec();
                    put(head, &mut torn);
                    put(tail, now);
                    now[..at].copy_from_slice(&torn[..at]);
                }
            }
        }
    }
}

impl NameChange {
    pub(super) fn apply(self, names: &mut BTreeMap<String, usize>) {
        if let Some(from) = self.from {
            // If the crash lost an earlier rename, `from` may now name a different file, which must
            // not be renamed or removed.
            if names.get(&from) != Some(&self.inode) {
                return;
            }
            names.remove(&from);
        }
        names.extend(self.to.map(|to| (to, self.inode)));
    }
}

/// The SplitMix64 generator (Steele, Lea and Flood, 2014). It is good enough for fault injection.
#[derive(Clone, Debug, Default)]
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub(super) fn below(&mut self, count: u64) -> u64 {
        self.next() % count
    }
}
