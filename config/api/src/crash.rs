//! What a node knows about a request that crashes it. `paxos-node crashes` prints a [`CrashReport`],
//! also while the node is down.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The place of one request in the log. A transaction or a script is one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    pub slot: u64,
    /// The id of the node whose client has sent the request.
    pub node: u64,
    /// How often that node had been started.
    pub start: u64,
    /// The number of the batch, among the batches of that start.
    pub batch: u64,
    /// The number of earlier requests in the batch.
    pub index: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrashReport {
    /// The request that ends the node again and again, if there is one.
    pub crash: Option<Crash>,
    /// The highest slot that any process of this node has applied completely. Clients get no reply
    /// from a slot before that.
    pub applied_slot: u64,
    /// `applied_slot` may lack slots from before this time, because the machine was restarted. In
    /// milliseconds since 1970.
    pub uncertain_before_ms: u64,
    /// The requests that this node leaves out.
    pub skipped: Vec<Position>,
    /// The toolkit reads this field only from a node without `paxos-node diagnose`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<DataRefusal>,
}

/// The last process has refused its data, and another start would end in the same way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataRefusal {
    /// The error of the process, with its remedy.
    pub reason: String,
    /// False if the files are whole. Then another release may be able to use them.
    pub is_damage: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crash {
    pub position: Position,
    #[serde(deserialize_with = "crate::format::read_name")]
    pub command: String,
    /// The wall time of the log entry, in milliseconds since 1970.
    pub time_ms: u64,
    pub cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    OutOfMemory,
    Panic,
    /// A fault of the program, such as SIGSEGV.
    Signal(u8),
    /// Another process has ended the node.
    Killed,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Position { slot, node, start, batch, index } = self;
        write!(f, "{slot}.{node}.{start}.{batch}.{index}")
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the position of a request has five numbers, such as 4711.2.1.30.0")]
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
            Cause::OutOfMemory => write!(f, "killed by the kernel for lack of memory"),
            Cause::Panic => write!(f, "ended by a panic"),
            Cause::Signal(number) => write!(f, "ended by signal {number}"),
            Cause::Killed => write!(f, "killed by another process"),
        }?;
        let Position { slot, node, .. } = self.position;
        write!(f, " during {:.24} in slot {slot}, from a client of node {node}", self.command)
    }
}
