//! The journal: a segmented write-ahead log that supports append, fsync, replay and trim. Records
//! are opaque bytes.
//!
//! ```text
//! segment-000000000007   [header | checkpoint | group | group | … ]          all fsynced
//! segment-000000000008   [header | checkpoint | group | group | seal | … 0 0 0 0 ]   active segment
//! spare-000000000003     preallocated, ready to become the next segment
//! lock                   holds the PID of the process that owns the directory
//! ```
//!
//! A [`Group`] is a set of records that are written atomically: after a crash, replay returns
//! either all of them or none. A single [`Journal::sync`] makes all appended groups durable.
//!
//! When a group does not fit in the active segment, a spare file becomes the next segment. Each
//! segment starts with a *checkpoint*: the caller's state that must survive the deletion of older
//! records. Each record has a numeric *label*. [`Journal::trim`] removes the oldest segments whose
//! labels are all below a given limit, and recycles their files as spares. With
//! [`Options::keeps_trimmed`], the files first stay where they are, as history for [`read_from`].
//!
//! The journal guarantees the following:
//! * Opening it replays, in order, every group that a successful `sync` covered. If that is
//!   impossible, it fails and reports the file and offset. Only a [`Replayer`] can make it continue
//!   past corruption.
//! * Groups that were not fsynced may be lost in a crash. If one is lost, replay drops all later
//!   groups too. It never returns a partial group, stale data from a recycled file, or groups that
//!   an earlier replay discarded.
//! * An unreadable sector destroys only the groups in that sector. A segment with a different
//!   [`Owner`] is treated as corrupt.
//! * If the active segment is removed, truncated or replaced, later groups go to a new segment.
//! * If the directory is renamed, unmounted or deleted, the journal reports a full disk until the
//!   directory is back. This is not a fatal error.
//! * If the files are a sparse copy, their disk space is reallocated on opening, or as soon as
//!   space is available.
//! * After a failed fsync, every call fails until the process restarts.
//! * When the disk is full, `append` and `sync` return [`Error::Full`] without losing data, and
//!   succeed again as soon as there is space. In the meantime, small essential records can use a
//!   reserve.
//! * Memory use is bounded by the largest group plus a sparse index, even if lengths on disk are
//!   corrupt.
//!
//! A [`Reader`] looks up durable records by label. The journal spawns no threads: fsyncs and reads
//! run on the caller's threads.
//!
//! Known limitation: nothing on disk records that the newest groups were fsynced. If the disk loses
//! exactly those groups, replay mistakes this for a torn write and reports no error.
//! [`Journal::seal`] and [`Journal::duplicate_seal`] reduce this risk, so call them when idle.

#![forbid(unsafe_code)]

mod active;
mod cursor;
mod disk;
mod error;
mod frame;
mod index;
mod journal;
mod owner;
mod pool;
mod reader;
mod replay;
#[cfg(debug_assertions)]
mod rule;
mod segment;
mod segment_reader;

pub use cursor::{Cursor, read_checkpoint, read_from};
pub use disk::{Disk, DiskFile, FileStat, RealDisk, is_full};
pub use error::{Error, ignore_disk_full, is_unreadable};
pub use frame::Entry;
pub use journal::{Group, Headroom, Journal, Stats};
pub use owner::Owner;
pub use pool::Options;
pub use reader::Reader;
pub use replay::{Rejection, ReplaySummary, Replayer, Visit, read, salvage, segment_numbers};
#[cfg(debug_assertions)]
pub use rule::{Rule, break_rules, broken_rules};
