//! A deterministic in-memory disk with fault injection, for the tests of every crate that writes to
//! disk.
//!
//! For each block of a file, the disk keeps the content that readers see (the page cache) and every
//! version that could survive a power failure: the content at the last fsync, and one version for
//! each later write to the block. A crash picks a version for each block independently, so a later
//! write can survive even though an earlier write to another block is lost. A torn block is a mix
//! of two versions. Versions of file names and file lengths are picked in the same way.
//!
//! ```
//! use faulty_disk::FaultyDisk;
//! use journal::Disk;
//! let disk = FaultyDisk::new(1);
//! let file = disk.create("a").unwrap();
//! file.write_at(0, b"hello").unwrap();
//! file.sync_data().unwrap();
//! disk.crash_keeping_nothing();
//! assert!(disk.open("a").is_err(), "the directory was never synced");
//! ```

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

mod state;

use journal::{Disk, DiskFile, Owner};

use self::state::{Inode, NameChange, Random, State};

/// A handle to a simulated disk. All clones refer to the same disk.
#[derive(Clone, Debug)]
pub struct FaultyDisk {
    state: Arc<Mutex<State>>,
}

/// A change that has not been fsynced yet. A crash may keep it or lose it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unsynced {
    /// Writes to one block of a file. The block was written `versions` times since the file's last
    /// fsync.
    Block { file: String, block: u64, bytes: usize, versions: usize },
    /// Changes to the length of a file. The length changed `versions` times since the file's last
    /// fsync.
    Length { file: String, versions: usize },
    /// A file name that was created, changed or removed.
    Name { change: String },
}

/// Which version of an [`Unsynced`] change is on disk after a crash. Version 0 is the state at the
/// last fsync; version n is the state after the nth write since then. For a file name change, 0
/// means lost and 1 means kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kept {
    /// The state after this many writes.
    Version(usize),
    /// A torn block: the bytes before offset `at` come from version `head`, the others from version
    /// `tail`.
    Torn { head: usize, at: usize, tail: usize },
}

/// What a failed fsync does to the unsynced data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailedSync {
    /// The data stays in the cache, and a later fsync can still write it.
    KeepsDirty,
    /// Readers still see the data, but it is never written to the disk, even if a later fsync
    /// succeeds (as on ext4).
    DropsDirty,
}

/// The errno that Linux returns for a bad sector.
const EIO: i32 = 5;
const SECTOR_BYTES: u64 = 4096;

impl FaultyDisk {
    /// Creates an empty disk with blocks of 4096 bytes. The seed affects only [`Disk::random_u64`].
    pub fn new(seed: u64) -> FaultyDisk {
        FaultyDisk::with_block_bytes(seed, 4096)
    }

    pub fn with_block_bytes(seed: u64, block_bytes: usize) -> FaultyDisk {
        assert!(block_bytes > 0, "the block size must not be 0");
        let state = State { block_bytes, random: Random(seed), ..State::default() };
        FaultyDisk { state: Arc::new(Mutex::new(state)) }
    }

    /// Sets [`Disk::owner`].
    pub fn owned_by(self, owner: Owner) -> FaultyDisk {
        self.state().owner = Some(owner);
        self
    }

    /// Returns an independent copy of the disk in its current state.
    pub fn fork(&self) -> FaultyDisk {
        FaultyDisk { state: Arc::new(Mutex::new(self.state().clone())) }
    }

    // -- Crashes

    /// Simulates a process crash, as opposed to a machine crash: no data is lost, and none becomes
    /// durable. File handles opened before the crash return errors afterward.
    pub fn kill(&self) {
        self.state().restart();
    }

    /// Simulates a power failure. For each unsynced change, `choose` decides which version
    /// survives.
    pub fn crash_with(&self, choose: &mut dyn FnMut(&Unsynced) -> Kept) {
        let state = &mut *self.state();
        state.restart();
        for change in std::mem::take(&mut state.name_changes) {
            let text = format!("{change:?}");
            if choose(&Unsynced::Name { change: text }) != Kept::Version(0) {
                change.apply(&mut state.durable_names);
            }
        }
        let names: BTreeMap<usize, String> = (state.names.iter())
            .chain(&state.durable_names)
            .map(|(name, inode)| (*inode, name.clone()))
            .collect();
        state.names = state.durable_names.clone();
        for (index, inode) in state.inodes.iter_mut().enumerate() {
            // A file that lost its name in the crash can no longer be opened, so drop its content.
            match names.get(&index) {
                Some(name) => {
                    inode.persist(choose, name);
                    inode.cached.clone_from(&inode.durable);
                }
                None => *inode = Inode::default(),
            }
        }
    }

    pub fn crash_keeping_nothing(&self) {
        self.crash_with(&mut |_| Kept::Version(0));
    }

    pub fn crash_keeping_all(&self) {
        self.crash_with(&mut |unsynced| Kept::Version(unsynced.versions()));
    }

    /// Simulates a power failure in which a random subset of the unsynced changes reaches the disk.
    /// The seed also selects one of several patterns, such as losing nearly all changes.
    pub fn crash(&self, seed: u64) {
        let mut random = Random(seed);
        let mode = random.below(8);
        self.crash_with(&mut |unsynced| unsynced.pick(mode, &mut random));
    }

    /// Returns all changes that a crash may lose, in the order in which [`FaultyDisk::crash_with`]
    /// passes them to `choose`.
    pub fn unsynced(&self) -> Vec<Unsynced> {
        let mut all = Vec::new();
        self.fork().crash_with(&mut |unsynced| {
            all.push(unsynced.clone());
            Kept::Version(0)
        });
        all
    }

    // -- Fault injection

    /// Allows `count` more changes (writes, fsyncs, name changes). After that, every change fails
    /// without any effect, until the next [`FaultyDisk::kill`] or crash.
    pub fn stop_after(&self, count: u64) {
        self.state().changes_left = Some(count);
    }

    /// Lets the next `count` fsyncs (of a file or the directory) succeed, and fails the one after
    /// them.
    pub fn fail_sync_after(&self, count: u64, mode: FailedSync) {
        self.state().fail_sync = Some((count, mode));
    }

    /// Limits the total size of all files. `None` means no limit. The limit may be below the
    /// current size.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state().capacity = bytes;
    }

    /// Makes `free_bytes` return this value, even if it is wrong. This simulates another process
    /// filling the disk between the journal's call to `free_bytes` and its write.
    pub fn claim_free(&self, bytes: Option<u64>) {
        self.state().claimed_free = bytes;
    }

    /// Limits how many more bytes can be written. After that, every write fails because the disk is
    /// full. Overwriting existing bytes fails too, as on a copy-on-write file system. `None`
    /// removes the limit.
    pub fn set_write_allowance(&self, bytes: Option<u64>) {
        self.state().write_allowance = bytes;
    }

    /// Simulates bit rot: inverts the bits of `mask` in one byte, in the cache and on disk.
    pub fn flip(&self, name: &str, offset: u64, mask: u8) {
        self.corrupt(name, |bytes| bytes[offset as usize] ^= mask);
    }

    /// Replaces bytes of a file, in the cache and on disk.
    pub fn overwrite(&self, name: &str, offset: u64, with: &[u8]) {
        let start = offset as usize;
        self.corrupt(name, |bytes| bytes[start..start + with.len()].copy_from_slice(with));
    }

    /// Shortens a file, in the cache and on disk.
    pub fn truncate(&self, name: &str, len: u64) {
        self.corrupt(name, |bytes| bytes.truncate(len as usize));
    }

    /// Removes a file, in the cache and on disk.
    pub fn lose(&self, name: &str) {
        let state = &mut *self.state();
        let lost = state.inode_of(name).expect("the file must exist");
        state.names.remove(name);
        state.durable_names.retain(|_, inode| *inode != lost);
        state.name_changes.retain(|change| change.inode != lost);
    }

    /// Creates or replaces a file, in the cache and on disk.
    pub fn put(&self, name: &str, bytes: &[u8]) {
        let state = &mut *self.state();
        let (cached, durable) = (bytes.to_vec(), bytes.to_vec());
        let inode = Inode { block_bytes: state.block_bytes, cached, durable, ..Inode::default() };
        state.names.insert(name.to_owned(), state.inodes.len());
        state.durable_names.insert(name.to_owned(), state.inodes.len());
        state.inodes.push(inode);
    }

    /// Marks the sector that contains this byte as bad. As on Linux, reads and partial writes of
    /// the sector fail, but overwriting the entire sector repairs it.
    pub fn fail_reads_at(&self, name: &str, offset: u64) {
        let mut state = self.state();
        let inode = state.inode_of(name).expect("the file must exist");
        state.unreadable.insert((inode, offset / SECTOR_BYTES));
    }

    // -- Inspection

    /// Returns the content that a reader of the file sees.
    pub fn contents(&self, name: &str) -> Vec<u8> {
        let state = self.state();
        let inode = state.inode_of(name).expect("the file must exist");
        state.inodes[inode].cached.clone()
    }

    pub fn used_bytes(&self) -> u64 {
        self.state().used_bytes()
    }

    pub fn counts(&self) -> Counts {
        self.state().counts
    }

    fn corrupt(&self, name: &str, change: impl Fn(&mut Vec<u8>)) {
        let mut state = self.state();
        let inode = state.inode_of(name).expect("the file must exist");
        let inode = &mut state.inodes[inode];
        assert!(
            inode.blocks.is_empty(),
            "only synced data can be corrupted, but {name} has unsynced changes"
        );
        change(&mut inode.cached);
        change(&mut inode.durable);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }
}

/// Counters since the disk was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Number of writes, fsyncs and file name changes.
    pub changes: u64,
    pub data_syncs: u64,
    pub directory_syncs: u64,
    pub written_bytes: u64,
    pub largest_read_bytes: u64,
    pub read_ahead_bytes: u64,
}

impl Unsynced {
    pub fn versions(&self) -> usize {
        match self {
            Unsynced::Block { versions, .. } | Unsynced::Length { versions, .. } => *versions,
            Unsynced::Name { .. } => 1,
        }
    }

    fn pick(&self, mode: u64, random: &mut Random) -> Kept {
        let versions = self.versions() as u64;
        let any = random.below(versions + 1) as usize;
        let other = random.below(versions + 1) as usize;
        let mostly = |all: bool| Kept::Version(if all { versions as usize } else { 0 });
        match (mode, self) {
            (0, _) => Kept::Version(0),
            (1, _) => Kept::Version(versions as usize),
            (2, _) => mostly(random.below(8) > 0),
            (3, _) => mostly(random.below(8) == 0),
            (4 | 5, _) | (_, Unsynced::Length { .. } | Unsynced::Name { .. }) => Kept::Version(any),
            (_, Unsynced::Block { bytes, .. }) => {
                // Tear the block either at a 512-byte sector boundary or at any byte. Real disks do
                // not tear within a sector, so the latter is the stricter test.
                let unit = if mode == 6 { 512 } else { 1 };
                let at = random.below(*bytes as u64 / unit + 1) * unit;
                Kept::Torn { head: any, at: at as usize, tail: other }
            }
        }
    }
}

impl Disk for FaultyDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.state().names.keys().cloned().collect())
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let mut state = self.state();
        state.change()?;
        if state.names.contains_key(name) {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, format!("{name} exists")));
        }
        let inode = state.inodes.len();
        let block_bytes = state.block_bytes;
        state.inodes.push(Inode { block_bytes, ..Inode::default() });
        state.change_name(NameChange { from: None, to: Some(name.to_owned()), inode });
        let generation = state.generation;
        Ok(Box::new(FaultyFile { state: self.state.clone(), inode, generation }))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let state = self.state();
        let (inode, generation) = (state.inode_of(name)?, state.generation);
        Ok(Box::new(FaultyFile { state: self.state.clone(), inode, generation }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state();
        state.change()?;
        let inode = state.inode_of(from)?;
        let (from, to) = (Some(from.to_owned()), Some(to.to_owned()));
        state.change_name(NameChange { from, to, inode });
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.state();
        state.change()?;
        let inode = state.inode_of(name)?;
        state.change_name(NameChange { from: Some(name.to_owned()), to: None, inode });
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut state = self.state();
        state.change()?;
        state.counts.directory_syncs += 1;
        state.next_sync().map_err(sync_fails)?;
        state.durable_names = state.names.clone();
        state.name_changes.clear();
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let state = self.state();
        let capacity = state.capacity.unwrap_or(1 << 50);
        Ok(state.claimed_free.unwrap_or(capacity.saturating_sub(state.used_bytes())))
    }

    fn random_u64(&self) -> u64 {
        self.state().random.next()
    }

    fn path(&self, name: &str) -> PathBuf {
        PathBuf::from("/faulty").join(name)
    }

    fn owner(&self) -> Option<Owner> {
        self.state().owner
    }

    fn stat(&self, name: &str) -> io::Result<journal::FileStat> {
        let state = self.state();
        let inode = state.inode_of(name)?;
        Ok(journal::FileStat {
            inode: inode as u64,
            bytes: state.inodes[inode].cached.len() as u64,
        })
    }
}

fn sync_fails(_: FailedSync) -> io::Error {
    io::Error::other("simulated fault: this sync fails")
}

struct FaultyFile {
    state: Arc<Mutex<State>>,
    inode: usize,
    generation: u64,
}

impl FaultyFile {
    fn state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.state.lock().expect("the lock is not poisoned");
        match state.generation == self.generation {
            true => Ok(state),
            false => Err(io::Error::other(
                "simulated crash: the process that opened this file has exited",
            )),
        }
    }
}

impl DiskFile for FaultyFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.state()?.inodes[self.inode].cached.len() as u64)
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let mut state = self.state()?;
        let (start, end) = (offset as usize, offset as usize + bytes.len());
        state.counts.largest_read_bytes = state.counts.largest_read_bytes.max(bytes.len() as u64);
        let read =
            (self.inode, offset / SECTOR_BYTES)..(self.inode, (end as u64).div_ceil(SECTOR_BYTES));
        if state.unreadable.range(read).next().is_some() {
            return Err(io::Error::from_raw_os_error(EIO));
        }
        let cached = &state.inodes[self.inode].cached;
        let short = || io::Error::from(io::ErrorKind::UnexpectedEof);
        bytes.copy_from_slice(cached.get(start..end).ok_or_else(short)?);
        Ok(())
    }

    fn read_ahead(&self, _offset: u64, bytes: u64) {
        if let Ok(mut state) = self.state() {
            state.counts.read_ahead_bytes += bytes;
        }
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.state()?;
        state.change()?;
        let end = offset + bytes.len() as u64;
        let splits_bad_sector = |at: u64| {
            !at.is_multiple_of(SECTOR_BYTES)
                && state.unreadable.contains(&(self.inode, at / SECTOR_BYTES))
        };
        if splits_bad_sector(offset) || splits_bad_sector(end) {
            return Err(io::Error::from_raw_os_error(EIO));
        }
        let replaced = (self.inode, offset / SECTOR_BYTES)..(self.inode, end / SECTOR_BYTES);
        state.unreadable.retain(|sector| !replaced.contains(sector));
        let (offset, len) = (offset as usize, state.inodes[self.inode].cached.len());
        let growth = (offset + bytes.len()).saturating_sub(len) as u64;
        let room = state.capacity.map_or(u64::MAX, |all| all.saturating_sub(state.used_bytes()));
        let mut allowed = bytes.len() as u64 - growth.saturating_sub(room).min(bytes.len() as u64);
        if let Some(allowance) = &mut state.write_allowance {
            allowed = allowed.min(*allowance);
            *allowance -= allowed;
        }
        state.inodes[self.inode].write(offset, &bytes[..allowed as usize]);
        state.counts.written_bytes += allowed;
        if allowed < bytes.len() as u64 {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "no space left"));
        }
        Ok(())
    }

    /// Changes only the file's length, without writing any blocks. If there is not enough space,
    /// the call fails but the file still consumes all remaining space, as on ext4.
    fn allocate(&self, bytes: u64) -> io::Result<()> {
        let mut state = self.state()?;
        state.change()?;
        let room = state.capacity.map_or(u64::MAX, |all| all.saturating_sub(state.used_bytes()));
        state.inodes[self.inode].allocate(bytes.min(room) as usize);
        if room < bytes {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "no space left"));
        }
        Ok(())
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        let mut state = self.state()?;
        state.change()?;
        state.inodes[self.inode].truncate(bytes as usize);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.state()?;
        state.change()?;
        state.counts.data_syncs += 1;
        let result = state.next_sync();
        let inode = &mut state.inodes[self.inode];
        match result {
            Ok(()) => inode.persist(&mut |unsynced| Kept::Version(unsynced.versions()), ""),
            Err(FailedSync::KeepsDirty) => {}
            Err(FailedSync::DropsDirty) => inode.blocks.clear(),
        }
        result.map_err(sync_fails)
    }
}

#[cfg(test)]
mod tests;
