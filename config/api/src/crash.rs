//! Reports about a request that repeatedly crashes a node. `paxos-node crashes` prints a
//! [`CrashReport`], even while the node is down.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A request's position in the replicated log. A transaction or script counts as one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    pub slot: u64,
    /// The id of the node that received the request from its client.
    pub node: u64,
    /// How many times that node had been started when it received the request.
    pub start: u64,
    /// The sequence number of the request's batch. Numbering restarts each time the node starts.
    pub batch: u64,
    /// The zero-based index of the request in the batch.
    pub index: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrashReport {
    /// The request that repeatedly crashes the node, if any.
    pub crash: Option<Crash>,
    /// The highest slot that this node has ever fully applied, across restarts. Clients get no
    /// replies to the requests in a slot until the slot is fully applied.
    pub applied_slot: u64,
    /// Slots applied before this time may be missing from `applied_slot`, because the machine
    /// rebooted. In milliseconds since the Unix epoch.
    pub uncertain_before_ms: u64,
    /// The requests that this node skips.
    pub skipped: Vec<Position>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crash {
    pub position: Position,
    #[serde(deserialize_with = "crate::format::read_name")]
    pub command: String,
    /// The wall-clock time of the log entry, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    pub cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    OutOfMemory,
    Panic,
    /// A fatal signal raised by the process itself, such as SIGSEGV.
    Signal(u8),
    /// Another process killed the node.
    Killed,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Position { slot, node, start, batch, index } = self;
        write!(f, "{slot}.{node}.{start}.{batch}.{index}")
    }
}

#[derive(Debug, thiserror::Error)]
#[error("a request position consists of five numbers, such as 4711.2.1.30.0")]
pub struct InvalidPosition;

impl FromStr for Position {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<Position, InvalidPosition> {
        let numbers: Result<Vec<u64>, _> = text.split('.').map(str::parse).collect();
        match numbers.as_deref() {
            Ok(&[slot, node, start, batch, index]) => {
                Ok(Position { slot, node, start, batch, index })
            }
            _ => Err(InvalidPosition),
        }
    }
}

impl fmt::Display for Crash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.cause {
            Cause::OutOfMemory => write!(f, "killed by the kernel's OOM killer"),
            Cause::Panic => write!(f, "terminated by a panic"),
            Cause::Signal(number) => write!(f, "terminated by signal {number}"),
            Cause::Killed => write!(f, "killed by another process"),
        }?;
        let Position { slot, node, .. } = self.position;
        write!(f, " during {:.24} in slot {slot}, from a client of node {node}", self.command)
    }
}
