//! Mutants: bugs deliberately injected into nodes, disks and clients. The checks must catch every
//! one of them, or passing them proves nothing.

use std::io;
use std::path::PathBuf;

use faulty_disk::FaultyDisk;
use journal::{Disk, DiskFile};

/// Each bug must be caught within this many seeds.
pub const SEEDS_MAX: u64 = 400;

/// A bug that is deliberately injected into a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Broken {
    /// The journal's disk acknowledges an fsync without performing it.
    JournalNotSynced,
    /// The snapshot disk acknowledges an fsync without performing it. The node then trims its log
    /// even though a crash can still destroy the snapshot.
    SnapshotsNotSynced,
    /// The node treats records as durable as soon as they are appended, without waiting for the
    /// fsync.
    SpeaksBeforeSync,
    /// When the node crashes, its disk also loses the last group of records that was fsynced.
    ForgetsLastSync,
    /// A leader replies to a `SET` before the write's slot is chosen.
    RepliesBeforeApply,
    /// A leader serves reads without checking that it is still the leader.
    ReadsWithoutRound,
    /// A node whose disk was lost starts as if it had just been formatted.
    LostDiskStarts,
    /// A node starts on the disk of another node.
    ForeignDiskStarts,
    /// Nodes accept a connection from any process that claims to be a member.
    CopiesAdmitted,
    /// A follower serves reads from its own store, which may be stale, although the client expects
    /// linearizable reads.
    FollowerServesStaleReads,
    /// A node reports that it can accept new entries although its disk is too slow.
    SlowDiskTakesPart,
    /// A node reports that it can accept new entries although its disk is full.
    FullDiskTakesPart,
    /// A leader that is told to stop does not transfer its leadership first.
    StopsWithoutTransfer,
    /// A node no longer hears from its leader, but its heartbeats keep naming that leader in
    /// `working_leader`.
    HappyForever,
    /// A client retries a command with an unknown outcome, so the command may be executed twice.
    ResendsBlindly,
    /// A client does not watch the key that its transaction depends on.
    WatchesNothing,
}

impl Broken {
    /// All bugs, each with a seed known to expose it. The seeds only save time: if one no longer
    /// exposes its bug, the test searches for another.
    pub const ALL: [(Broken, u64); 16] = [
        (Broken::JournalNotSynced, 2),
        (Broken::SnapshotsNotSynced, 17),
        (Broken::SpeaksBeforeSync, 1),
        (Broken::ForgetsLastSync, 5),
        (Broken::RepliesBeforeApply, 0),
        (Broken::ReadsWithoutRound, 2),
        (Broken::LostDiskStarts, 15),
        (Broken::ForeignDiskStarts, 6),
        (Broken::CopiesAdmitted, 35),
        (Broken::FollowerServesStaleReads, 0),
        (Broken::SlowDiskTakesPart, 22),
        (Broken::FullDiskTakesPart, 33),
        (Broken::StopsWithoutTransfer, 48),
        (Broken::HappyForever, 3),
        (Broken::ResendsBlindly, 3),
        (Broken::WatchesNothing, 9),
    ];

    /// Returns the seeds to try for this bug, starting with the known one.
    pub fn seeds(self) -> impl Iterator<Item = u64> {
        let known = Broken::ALL.into_iter().filter(move |(broken, _)| *broken == self);
        known.map(|(_, seed)| seed).chain(0..SEEDS_MAX)
    }
}

/// A disk on which fsync does nothing.
pub struct LyingDisk(pub FaultyDisk);

impl Disk for LyingDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(LyingFile(self.0.create(name)?)))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(LyingFile(self.0.open(name)?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.0.free_bytes()
    }

    fn random_u64(&self) -> u64 {
        self.0.random_u64()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path(name)
    }

    fn owner(&self) -> Option<journal::Owner> {
        self.0.owner()
    }
}

struct LyingFile(Box<dyn DiskFile>);

impl DiskFile for LyingFile {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, bytes)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, bytes)
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.0.truncate(bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }
}
