//! The dialog between `paxosctl undo` and the replay that plans it. Both send lines of JSON. All
//! names are [`printable`](crate::format::printable).

use serde::{Deserialize, Serialize};

use crate::history::Point;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Instruction {
    /// This many bytes of the log follow.
    Replay(u64),
    /// Print a [`Line::Key`] for each key if `true`, and then a [`Line::Plan`].
    Plan(bool),
    /// Print a [`Line::Round`], the next patches, and a [`Line::End`].
    Patch,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Line {
    Key(Key),
    Plan(Box<Plan>),
    Round {
        /// At most this many keys are still wrong.
        key_count: usize,
        conflict_count: usize,
    },
    /// The argument of [`Request::Patch`](crate::admin::Request::Patch).
    Patch(String),
    End,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Plan {
    /// The number of selected writes that have changed a selected key, and the first few of them.
    pub write_count: usize,
    pub writes: Vec<Write>,
    /// The time of the first and the last of these, in milliseconds since the Unix epoch.
    pub times_ms: [u64; 2],
    /// The positions in the query at which there is no write.
    pub unknown: Vec<Point>,
    /// If the query names a position in the middle of an undo, where that begins.
    pub undo_start: Option<Point>,
    /// The first patch of this undo, if the log has one.
    pub first_patch: Option<Point>,
    pub conflict_count: usize,
    /// The first few conflicts.
    pub conflicts: Vec<Key>,
    /// A conflict whose copy cannot be added, because that name is in use.
    pub blocked_copy: Option<String>,
    pub copy_count: usize,
    /// Largest first. They cover all keys except conflicts.
    pub groups: Vec<Group>,
    /// How many keys come back with a deadline.
    pub expiring_count: usize,
    /// The later write that has itself replaced or removed the most keys, and their number.
    pub superseding: Option<(Write, usize)>,
    pub byte_change: i64,
    pub free_bytes: u64,
    /// Whether the cluster's store version applies patches.
    pub is_supported: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Write {
    pub point: Point,
    pub user: String,
    pub command: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Key {
    /// `None` for a library of functions.
    pub db: Option<u8>,
    pub name: String,
    pub effect: Effect,
    pub element_change: i64,
    /// For a conflict, the later write that causes it, and a clause that says how.
    pub conflict: Option<(Write, String)>,
}

/// The keys with the same effect whose names are equal up to the first colon.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Group {
    pub db: Option<u8>,
    /// The name of a single key, or else a pattern.
    pub pattern: String,
    pub effect: Effect,
    pub key_count: usize,
    pub element_change: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Effect {
    Conflict,
    /// The key is missing, and comes back.
    Restore,
    Change,
    Remove,
}

/// Prints the same name as in JSON.
impl std::fmt::Display for Effect {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(f)
    }
}
