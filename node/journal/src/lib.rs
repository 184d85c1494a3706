//! The durable log: append, sync, replay, trim. Records are plain bytes.
//!
//! ```text
//! segment-000000000007   [header | checkpoint | group | group | … ]          all synced
//! segment-000000000008   [header | checkpoint | group | group | seal | … 0 0 0 0 ]   active segment
//! spare-000000000003     full size, ready to become the next segment
//! lock                   names the process that owns the directory
//! ```
//!
//! A [`Group`] consists of records that are written together. After a crash, replay returns all of
//! them or none. One [`Journal::sync`] makes all appended groups durable.
//!
//! When a group does not fit into the active segment, a spare file becomes the next segment. It
//! begins with a *checkpoint*: the caller's state that must survive when the older records are
//! deleted. Each record has a number as its label. [`Journal::trim`] removes the oldest segments in
//! which all labels are below a limit. Their files become spare files.
//!
//! The journal guarantees:
//! * Opening replays every group that a successful `sync` covered, in order. If it cannot, it fails
//!   and reports file and offset. Only a [`Replayer`] can let it continue behind the damage.
//! * Groups that were not synced may be lost in a crash. If one of them is lost, replay leaves out
//!   all later groups too. It never returns a part of a group, old bytes of a recycled file, or
//!   groups that an earlier replay has cut off.
//! * A sector that the disk cannot read costs only the groups in it. A segment of another [`Owner`]
//!   counts as damaged.
//! * If the active segment is removed, cut or replaced, later groups go into a new segment.
//! * If the directory is renamed, unmounted or deleted, the journal reports a full disk until the
//!   directory is back. This is no failure.
//! * Opening allocates the disk space that a sparse copy has lost, or does so when there is space.
//! * After a failed sync every call fails until a restart.
//! * When the disk is full, `append` and `sync` return [`Error::Full`] and lose nothing. They work
//!   again as soon as there is space. Small, necessary records can use a reserve until then.
//! * The journal needs memory only for the largest group and a sparse index, even if lengths on
//!   disk are corrupt.
//!
//! A [`Reader`] finds synced records by their labels. The journal has no threads; the caller syncs
//! and reads on its own threads.
//!
//! Known limitation: nothing on disk says that the newest groups were synced. If the disk loses
//! exactly these groups, replay takes them for an unfinished write and reports no error.
//! [`Journal::seal`] and [`Journal::echo_seal`] reduce this risk, so an idle caller should call them.

#![forbid(unsafe_code)]

mod active;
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

pub use disk::{Disk, DiskFile, FileStat, RealDisk, is_full};
pub use error::{Error, is_unreadable, unless_full};
pub use frame::Entry;
pub use journal::{Group, Journal, Leeway, Stats};
pub use owner::Owner;
pub use pool::Options;
pub use reader::Reader;
pub use replay::{Refusal, ReplaySummary, Replayer, Visit, read, salvage};
#[cfg(debug_assertions)]
pub use rule::{Rule, break_rules, broken_rules};
