//! The interface of `paxos-node history`. Hosts send a snapshot and the log after it, and a process
//! on the operator's machine replays them.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::backup::BackupFacts;
use crate::format::read_name;

/// A point in the log, written `SLOT.STEP`. Each command in a log entry is a step, counting from 1,
/// and so is each whole transaction or script. Step 0 advances the time, which expires keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Point {
    pub slot: u64,
    pub step: u64,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}.{}", self.slot, self.step))
    }
}

impl FromStr for Point {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Point, Self::Err> {
        let (slot, step) = text.split_once('.').unwrap_or((text, "0"));
        match (slot.parse(), step.parse()) {
            (Ok(slot @ 1..), Ok(step)) => Ok(Point { slot, step }),
            _ => Err("expected a position from `paxosctl history`, such as 4711.2"),
        }
    }
}

/// How far back a node's own files reach without a gap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reach {
    /// The time of the oldest state that can be rebuilt, in milliseconds since the Unix epoch.
    pub since_ms: Option<u64>,
    /// The size of the files that the node keeps only as history.
    pub bytes: u64,
}

/// The report of `paxos-node history index`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Index {
    #[serde(deserialize_with = "read_name")]
    pub cluster: String,
    #[serde(deserialize_with = "read_name")]
    pub cluster_uuid: String,
    /// Oldest first.
    pub bases: Vec<Base>,
    /// The journal has no entry for this slot or any later one.
    pub end_slot: u64,
}

/// A state from which a replay can start: a snapshot, or the empty store before slot 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    /// The first slot to replay.
    pub below: u64,
    /// The time of the last write, or of the first log entry if this is the cluster's first state.
    pub time_ms: u64,
}

/// The header of the output of `paxos-node history log`: consecutive chosen entries, and the state
/// hashes that a majority has confirmed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    pub bytes: u64,
    /// The first slot after the piece.
    pub next_slot: u64,
    /// Where this host's next piece starts in its journal: a segment and an offset.
    pub cursor: [u64; 2],
    /// Why the host cannot read any further, if it is not just the end of its log.
    pub error: Option<String>,
}

/// What `paxos-node history replay` does. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Query {
    List(Filter),
    /// Write a backup of the state just before this step.
    Before(Point),
    /// Write a backup of the state just before the first entry that is later than `time_ms`.
    At {
        time_ms: u64,
        /// A slot from which all entries are known to be later, even if they do not exist yet.
        later_from_slot: Option<u64>,
    },
    /// Plan an undo. The input has [`undo::Instruction`]s after the base.
    Undo(UndoQuery),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UndoQuery {
    /// The writes to undo. If there is none, `filter` selects them. Its patterns always apply.
    pub points: Vec<Point>,
    pub filter: Filter,
    /// No write from this slot onward is selected, because the operator has not seen it.
    pub end_slot: u64,
    /// Add the old value of each conflict under its name with this suffix.
    pub copy_suffix: Option<String>,
    pub operator: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Filter {
    pub since_ms: u64,
    pub until_ms: Option<u64>,
    /// Any of the users, commands or key patterns must match. An empty list matches everything.
    pub users: Vec<String>,
    pub commands: Vec<String>,
    pub patterns: Vec<String>,
    pub only_removed: bool,
    pub with_values: bool,
    /// The number of keys to name for each write. The others are only counted.
    pub keys_max: u64,
}

/// A line that `paxos-node history replay` prints.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Output {
    /// The base is intact. No other line precedes this one.
    Loaded,
    Write(Write),
    /// The replay has reached the end of the query. If it asked for a backup, the file follows.
    Finished(Option<BackupFacts>),
    /// The entry exists, but it ends before the step that the query names.
    NoSuchStep {
        last: Point,
    },
    /// The input ended first. This is the time of its last entry.
    EndOfInput {
        time_ms: u64,
    },
}

/// A write, or an expiry. If it has many keys, it is repeated with the next ones.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Write {
    pub point: Point,
    pub time_ms: u64,
    /// `None` for an expiry.
    pub request: Option<Request>,
    pub keys: Vec<Key>,
    /// The number of matching keys beyond [`Filter::keys_max`].
    pub omitted_keys: u64,
    /// About how much data it removed or overwrote in the matching keys, up to this line. What a
    /// pop returns to its client does not count.
    pub lost_bytes: u64,
}

/// All strings are [`printable`](crate::format::printable).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    pub user: String,
    pub command: String,
    /// The other commands that a transaction or a script executed.
    pub calls: Vec<String>,
    /// Each command with its arguments, if [`Filter::with_values`] is set.
    pub arguments: Vec<Vec<String>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Key {
    pub db: u8,
    /// The [`printable`](crate::format::printable) name.
    pub key: String,
    pub effect: Effect,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Effect {
    Written,
    Removed,
    /// The request removed the key and created it again.
    Recreated,
    Expired,
    FieldsExpired,
}

/// Prints the same name as in JSON.
impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
