//! The disk abstraction, and its implementation on a real directory. All of the journal's fsync
//! calls go through this module. For tests, the `faulty_disk` crate provides a simulated disk that
//! can crash.
//!
//! The journal relies only on these guarantees:
//! * File contents are durable after `sync_data`, and file names after `sync_dir`. Until then, a
//!   crash may lose any part of them.
//! * A crash cannot corrupt durable bytes that are being overwritten with identical bytes.
//!
//! After a failed fsync, the contents of the disk are unknown even if a second fsync succeeds,
//! because the kernel may have dropped the dirty pages.

use std::collections::hash_map::RandomState;
use std::fs::{self, File, OpenOptions};
use std::hash::{BuildHasher, Hasher};
use std::io::{self, Write};
use std::num::NonZeroU64;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{
    Advice, AtFlags, Dir, FallocateFlags, FlockOperation, Mode, OFlags, StatxFlags, fadvise,
    fallocate, flock, fstatvfs, openat, renameat, statx, unlinkat,
};
use rustix::io::Errno;

use crate::error::{Error, Result};
use crate::owner::Owner;

/// The largest sector size supported. A disk loses or corrupts data in units of whole sectors.
pub(crate) const SECTOR_BYTES: u64 = 4096;

/// A flat directory of files.
pub trait Disk: Send + Sync {
    /// Returns the names of all files, in no particular order.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Creates a new, empty file. Fails if the file exists.
    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>>;
    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>>;
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes all earlier file creations, renames and removals durable.
    fn sync_dir(&self) -> io::Result<()>;
    /// Returns the space available for new files, or 0 if the file system is out of inodes.
    fn free_bytes(&self) -> io::Result<u64>;
    /// Returns a fresh random number that clients cannot guess. The journal salts its checksums
    /// with it, so a client cannot craft a value that looks like valid journal data.
    fn random_u64(&self) -> u64;
    /// Returns the file's path, for use in error messages.
    fn path(&self, name: &str) -> PathBuf;
    /// Returns the node that all files must belong to. With `None`, files written by any node are
    /// accepted.
    fn owner(&self) -> Option<Owner>;

    fn stat(&self, name: &str) -> io::Result<FileStat> {
        Ok(FileStat { inode: 0, bytes: self.open(name)?.len()? })
    }

    /// Returns false if the directory was removed, moved or replaced after it was opened.
    fn is_in_place(&self) -> bool {
        true
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileStat {
    pub inode: u64,
    pub bytes: u64,
}

#[expect(clippy::len_without_is_empty, reason = "no caller needs it")]
pub trait DiskFile: Send {
    fn len(&self) -> io::Result<u64>;
    /// Fills `bytes` with the data at `offset`. Fails with `UnexpectedEof` if the file is too
    /// short.
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;
    /// Asks the operating system to prefetch `bytes` bytes starting at `offset`, so that a later
    /// `read_at` does not have to wait for the disk.
    fn read_ahead(&self, _offset: u64, _bytes: u64) {}
    /// Disables the operating system's read-ahead for this file. With larger reads, one bad sector
    /// can make its neighbors unreadable too.
    fn stop_read_ahead(&self) {}
    /// Writes all of `bytes`. On failure, any part of them may have been written.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Truncates the file to this length.
    fn truncate(&self, bytes: u64) -> io::Result<()>;
    /// Makes the file's contents and length durable.
    fn sync_data(&self) -> io::Result<()>;
    /// Returns true if another process holds a read lock on the file, in which case the caller must
    /// not modify it.
    fn is_locked_by_reader(&self) -> io::Result<bool> {
        Ok(false)
    }

    /// Extends an empty file to this length and allocates disk space for it. The new bytes read as
    /// zeroes.
    fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.write_zeroes(0, bytes)
    }

    /// Returns the approximate size of the file's holes (ranges without allocated disk space), such
    /// as a sparse copy leaves behind.
    fn hole_bytes(&self) -> io::Result<u64> {
        Ok(0)
    }

    /// Allocates disk space for the file's holes without changing its contents.
    fn fill_holes(&self) -> io::Result<()> {
        Ok(())
    }

    /// Zeroes the byte range `from..to`.
    fn write_zeroes(&self, from: u64, to: u64) -> io::Result<()> {
        const ZEROES: &[u8] = &[0; 64 * 1024];
        let mut offset = from;
        while offset < to {
            let count = (to - offset).min(ZEROES.len() as u64);
            self.write_at(offset, &ZEROES[..count as usize])?;
            offset += count;
        }
        Ok(())
    }
}

impl dyn Disk + '_ {
    /// Returns a closure that wraps an I/O error with the failed operation and the path of the file
    /// `name`. An empty name refers to the directory.
    pub(crate) fn error(&self, action: &str, name: &str) -> impl FnOnce(io::Error) -> Error {
        move |source| Error::io(action, &self.path(name))(source)
    }

    /// Like `error`, but for operations on a spare file, which holds no records. If that file or
    /// the directory was deleted, no data is lost but the journal cannot grow, so "not found" maps
    /// to [`Error::Full`].
    pub(crate) fn spare_error(&self, action: &str, name: &str) -> impl FnOnce(io::Error) -> Error {
        move |source| match source.kind() {
            io::ErrorKind::NotFound => self.full(action, name, 0),
            _ => self.error(action, name)(source),
        }
    }

    /// Writes to the open file `file`, whose name is `name`. Returns [`Error::Full`] if the disk is
    /// out of space, which can happen even for an overwrite on a copy-on-write file system. The
    /// caller can retry the same write later.
    pub(crate) fn write(&self, file: (&str, &dyn DiskFile), at: u64, bytes: &[u8]) -> Result<()> {
        let (name, file) = file;
        file.write_at(at, bytes).map_err(|source| {
            let action = format!("write {} bytes at byte {at} of", bytes.len());
            match is_full(&source) {
                true => self.full(&action, name, bytes.len() as u64),
                false => self.error(&action, name)(source),
            }
        })
    }

    pub(crate) fn full(&self, action: &str, name: &str, needed_bytes: u64) -> Error {
        let action = format!("{action} {}", self.path(name).display());
        Error::Full { doing: action, needed_bytes, free_bytes: self.free_bytes().unwrap_or(0) }
    }
}

pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

const LOCK_NAME: &str = "lock";

/// A directory on the local file system. Only one process at a time can own it.
///
/// All file operations are relative to an open directory handle. They therefore keep reaching the
/// same files if the path is renamed or lazily unmounted, and never touch whatever replaced it.
#[derive(Debug)]
pub struct RealDisk {
    /// Used only for messages and for [`Disk::is_in_place`].
    directory: PathBuf,
    /// An open handle to the journal's directory or its parent, and the path of the journal's
    /// directory relative to that handle.
    base: (File, PathBuf),
    /// The directory's handle. An fsync on it makes file creations, renames and removals durable.
    directory_file: File,
    /// The directory lock. `None` if this process only reads the files.
    lock: Option<Lock>,
    owner: Option<Owner>,
}

/// The lock file, open and locked. The kernel releases the lock when the process exits, even if it
/// crashes.
#[derive(Debug)]
struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing the file is not enough, because a child process that was just forked may still
        // hold a copy of the descriptor. If unlocking fails, the lock is released when the child
        // closes its copy.
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

impl RealDisk {
    /// Opens and locks an existing directory. If it is already locked, the error identifies the
    /// process that holds the lock.
    pub fn open(directory: impl Into<PathBuf>) -> Result<RealDisk> {
        let mut disk = RealDisk::open_to_read(directory)?;
        disk.lock = Some(lock(&disk.directory.join(LOCK_NAME))?);
        Ok(disk)
    }

    /// Opens a directory that another process may own, without taking its lock.
    pub fn open_to_read(directory: impl Into<PathBuf>) -> Result<RealDisk> {
        let directory = directory.into();
        let directory_file =
            File::open(&directory).map_err(Error::io("open the directory", &directory))?;
        let base =
            directory_file.try_clone().map_err(Error::io("open the directory", &directory))?;
        let base = (base, PathBuf::from("."));
        Ok(RealDisk { directory, base, directory_file, lock: None, owner: None })
    }

    /// Like [`RealDisk::open`], but first creates the directory if it is missing, with mode 0700.
    pub fn create(directory: impl Into<PathBuf>) -> Result<RealDisk> {
        let directory = directory.into();
        make_directory(&directory).map_err(Error::io("create the directory", &directory))?;
        RealDisk::open(directory)
    }

    /// Like [`RealDisk::create`], but keeps a handle to `parent`, so that the directory `name` can
    /// be deleted and recreated while this value exists.
    pub fn create_in(parent: &Path, name: &str) -> Result<RealDisk> {
        let disk = RealDisk::create(parent.join(name))?;
        let parent = File::open(parent).map_err(Error::io("open the directory", parent))?;
        Ok(RealDisk { base: (parent, name.into()), ..disk })
    }

    /// Opens the file `name` with `flags`. An empty name opens the directory itself.
    fn open_with(&self, name: &str, flags: OFlags) -> io::Result<File> {
        let (base, path) = &self.base;
        Ok(openat(base, path.join(name), flags | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR)?.into())
    }

    /// Sets [`Disk::owner`].
    pub fn owned_by(self, owner: Owner) -> RealDisk {
        RealDisk { owner: Some(owner), ..self }
    }
}

/// Durably creates a directory and any missing parents.
fn make_directory(directory: &Path) -> io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    let parent = directory.parent().filter(|parent| *parent != Path::new(""));
    let parent = parent.unwrap_or(Path::new("."));
    make_directory(parent)?;
    match fs::DirBuilder::new().mode(0o700).create(directory) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    File::open(parent)?.sync_all()
}

/// Locks the lock file and writes this process's PID into it, so that other processes can report
/// who holds the lock.
fn lock(path: &Path) -> Result<Lock> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(0o600);
    let mut file = options.open(path).map_err(Error::io("open the lock file", path))?;
    let own = std::process::id();
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(Errno::WOULDBLOCK) => {
            let owner = io::read_to_string(&file).ok().filter(|owner| !owner.is_empty());
            let owner = owner.unwrap_or_else(|| "(unknown)".to_owned());
            return Err(Error::Locked { file: path.to_owned(), owner, own });
        }
        Err(errno) => return Err(Error::io("lock", path)(errno.into())),
    }
    // Writing the PID may fail on a full disk. The lock works without it.
    if file.set_len(0).is_ok() {
        let _ = file.write_all(own.to_string().as_bytes());
    }
    Ok(Lock(file))
}

impl Disk for RealDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::new(self.open_with("", OFlags::RDONLY | OFlags::DIRECTORY)?)? {
            // Skip names that are not UTF-8: the journal never creates such files.
            match entry?.file_name().to_str() {
                Ok("." | "..") | Err(_) => {}
                Ok(name) => names.push(name.to_owned()),
            }
        }
        Ok(names)
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(RealFile(self.open_with(name, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)?)))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let access = if self.lock.is_some() { OFlags::RDWR } else { OFlags::RDONLY };
        Ok(Box::new(RealFile(self.open_with(name, access)?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let (base, path) = &self.base;
        Ok(renameat(base, path.join(from), base, path.join(to))?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let (base, path) = &self.base;
        Ok(unlinkat(base, path.join(name), AtFlags::empty())?)
    }

    fn sync_dir(&self) -> io::Result<()> {
        // If the directory was removed and recreated, `directory_file` still refers to the old one,
        // so fsync the new directory instead.
        let opened = self.directory_file.metadata()?.ino();
        if self.stat("").is_ok_and(|now| now.inode != opened) {
            match self.open_with("", OFlags::RDONLY) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                directory => return directory?.sync_all(),
            }
        }
        self.directory_file.sync_all()
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let stats = fstatvfs(&self.directory_file)?;
        // A file system that allocates inodes on demand reports zero total inodes.
        let is_out_of_inodes = stats.f_files > 0 && stats.f_favail == 0;
        Ok(if is_out_of_inodes { 0 } else { stats.f_bavail.saturating_mul(stats.f_frsize) })
    }

    fn random_u64(&self) -> u64 {
        // `RandomState` is seeded by the kernel, so even the hash of an empty input is random.
        RandomState::new().build_hasher().finish()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn owner(&self) -> Option<Owner> {
        self.owner
    }

    fn stat(&self, name: &str) -> io::Result<FileStat> {
        // Do not request the file's timestamps, because that makes Linux update them on the next
        // write.
        let (base, path) = &self.base;
        match statx(base, path.join(name), AtFlags::empty(), StatxFlags::INO | StatxFlags::SIZE) {
            Ok(found) => Ok(FileStat { inode: found.stx_ino, bytes: found.stx_size }),
            Err(Errno::NOSYS) => {
                let found = self.open_with(name, OFlags::PATH)?.metadata()?;
                Ok(FileStat { inode: found.ino(), bytes: found.len() })
            }
            Err(errno) => Err(errno.into()),
        }
    }

    fn is_in_place(&self) -> bool {
        match (self.directory_file.metadata(), fs::metadata(&self.directory)) {
            (Ok(opened), Ok(now)) => (opened.dev(), opened.ino()) == (now.dev(), now.ino()),
            _ => false,
        }
    }
}

struct RealFile(File);

impl RealFile {
    /// Allocates disk space for the first `bytes` bytes. Returns false if the file system does not
    /// support `fallocate`.
    fn try_allocate(&self, bytes: u64) -> io::Result<bool> {
        loop {
            match fallocate(&self.0, FallocateFlags::empty(), 0, bytes) {
                Err(Errno::INTR) => {}
                Err(Errno::OPNOTSUPP) => return Ok(false),
                result => return Ok(result.map(|()| true)?),
            }
        }
    }
}

impl DiskFile for RealFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(bytes, offset)
    }

    fn read_ahead(&self, offset: u64, bytes: u64) {
        // Ignore errors: this is only a hint, and reads are merely slower without it.
        let _ = fadvise(&self.0, offset, NonZeroU64::new(bytes), Advice::WillNeed);
    }

    fn stop_read_ahead(&self) {
        // Drop the file's cached pages first: the page cache may hold a large read-ahead chunk that
        // failed as a whole because of one bad sector.
        let _ = fadvise(&self.0, 0, None, Advice::DontNeed);
        let _ = fadvise(&self.0, 0, None, Advice::Random);
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.0.set_len(bytes)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        if self.try_allocate(bytes)? { Ok(()) } else { self.write_zeroes(0, bytes) }
    }

    fn hole_bytes(&self) -> io::Result<u64> {
        let found = self.0.metadata()?;
        Ok(found.len().saturating_sub(found.blocks() * 512))
    }

    fn fill_holes(&self) -> io::Result<()> {
        const ZEROES: [u8; SECTOR_BYTES as usize] = [0; SECTOR_BYTES as usize];
        let bytes = self.len()?;
        if !self.try_allocate(bytes)? {
            // Without `fallocate`, fill the holes by rewriting every all-zero sector. This is
            // crash-safe, because the bytes do not change.
            let mut sector = ZEROES;
            for offset in (0..bytes).step_by(sector.len()) {
                if self.read_at(offset, &mut sector).is_ok() && sector == ZEROES {
                    self.write_at(offset, &sector)?;
                }
            }
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn is_locked_by_reader(&self) -> io::Result<bool> {
        match flock(&self.0, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => flock(&self.0, FlockOperation::Unlock).map(|()| false).map_err(Into::into),
            Err(Errno::WOULDBLOCK) => Ok(true),
            Err(errno) => Err(errno.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // PITFALLS 9: if two processes open the same directory, the second one is rejected with an
    // error that names both.
    #[test]
    fn second_owner_is_rejected_and_error_names_both_processes() {
        let directory = tempfile::tempdir().unwrap();
        let first = RealDisk::open(directory.path()).unwrap();
        let message = RealDisk::open(directory.path()).unwrap_err().to_string();
        let pid = std::process::id();
        assert!(message.contains(&format!("in use by process {pid}")), "{message}");
        assert!(message.contains(&format!("this is process {pid}")), "{message}");
        drop(first);
        RealDisk::open(directory.path()).unwrap();
    }

    #[test]
    fn file_operations_preserve_written_data() {
        let directory = tempfile::tempdir().unwrap();
        let disk = RealDisk::create(directory.path().join("a/b")).unwrap();
        let file = disk.create("x").unwrap();
        file.allocate(100_000).unwrap();
        file.write_at(70_000, b"hello").unwrap();
        file.sync_data().unwrap();
        disk.rename("x", "y").unwrap();
        disk.sync_dir().unwrap();
        let file = disk.open("y").unwrap();
        assert_eq!(file.len().unwrap(), 100_000);
        let mut bytes = [9; 7];
        file.read_at(69_999, &mut bytes).unwrap();
        assert_eq!(&bytes, b"\0hello\0");
        assert!(file.read_at(99_999, &mut bytes).is_err());
        file.truncate(70_002).unwrap();
        file.sync_data().unwrap();
        assert_eq!(file.len().unwrap(), 70_002);
        assert!(disk.create("y").is_err());
        assert!(disk.free_bytes().unwrap() > 0);
        assert_ne!(disk.random_u64(), disk.random_u64());
    }
}
