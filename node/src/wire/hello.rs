//! The frames with which a node identifies itself: the handshake and the pulse.

use std::fmt;
use std::io::{self, Read};

use borsh::{BorshDeserialize, BorshSerialize};
use paxos::{Ballot, NodeId, Slot};

use super::Versions;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub enum Lane {
    /// Heartbeats, votes and all other short messages.
    Control,
    /// Large values, batches that followers forward, entries for followers that lag, and snapshots.
    Bulk,
}

impl Lane {
    /// The connections between two nodes.
    pub const ALL: [Lane; 2] = [Lane::Control, Lane::Bulk];
}

config::words!(Lane { Control = "control", Bulk = "bulk" });

/// The last moment at which the cluster had an active leader, as far as the sender knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct Led {
    /// The log time (see `log/time.rs`) when the cluster last had an active leader.
    pub log_ms: u64,
    /// Microseconds from the last activity of a leader until this message was sent.
    pub ago_us: u64,
}

/// Describes the sender of a handshake frame, and says which node it wants to reach.
#[derive(Clone, Debug, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct Hello {
    pub versions: Versions,
    pub cluster: [u8; 16],
    pub id: NodeId,
    pub incarnation: u64,
    /// The node that the sender wants to reach. Any other node refuses the connection, because the
    /// sender may have used an outdated address (PITFALLS 76).
    pub to: NodeId,
    pub lane: Lane,
    /// Number of processes that were started on the sender's data directory. An old copy of the
    /// directory has a lower number (PITFALLS 10).
    pub starts: u64,
    /// Random number of the sender's process. Two processes on copies of one data directory have
    /// different numbers (PITFALLS 9).
    pub process: u64,
    /// The random numbers of the previous processes on this data directory, newest first. Unused
    /// elements are 0.
    pub former: [u64; 8],
    /// The sender's highest promise when its process was started.
    pub promised: Ballot,
    /// The last slot for which the sender had an entry when its process was started.
    pub last_slot: Slot,
    /// The newest store version that the sender supports.
    pub store_version_newest: Option<u32>,
    /// The last log time that the sender knows. A node that has just started sets its log clock
    /// from it.
    pub led: Option<Led>,
}

/// A sign of life of one process, which it sends with its heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct Pulse {
    pub node: NodeId,
    /// These two fields are the same as in the process's [`Hello`].
    pub starts: u64,
    pub process: u64,
    /// Rises with the monotonic clock of the machine.
    pub number: u64,
    /// A random number. It differs even between clones of a virtual machine.
    pub mark: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[derive(BorshSerialize, BorshDeserialize)]
pub enum RefusalCode {
    ForeignCluster,
    NotAMember,
    WrongIncarnation,
    WrongKey,
    Misdirected,
    NoCommonVersion,
    SecondProcess,
    /// The sender seems to run on an old copy of the data directory.
    OlderCopy,
    /// A reason that this release does not know, because a newer release sent it. It is never sent,
    /// so new reasons go before it.
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
#[borsh(init = clean)]
pub struct Refusal {
    #[borsh(deserialize_with = "read_code")]
    pub code: RefusalCode,
    pub text: String,
}

/// Maximum length of a refusal's text in bytes. The whole refusal must fit into a handshake frame.
const TEXT_LEN_MAX: usize = 600;

impl Refusal {
    pub fn new(code: RefusalCode, text: impl Into<String>) -> Refusal {
        let mut refusal = Refusal { code, text: text.into() };
        refusal.clean();
        refusal
    }

    /// Shortens the text and replaces its control characters, because it may come from another
    /// machine and is shown on terminals.
    fn clean(&mut self) {
        self.text = self.text.replace(char::is_control, " ");
        while self.text.len() > TEXT_LEN_MAX {
            self.text.pop();
        }
    }
}

fn read_code(bytes: &mut impl Read) -> io::Result<RefusalCode> {
    Ok(borsh::from_slice(&[u8::deserialize_reader(bytes)?]).unwrap_or(RefusalCode::Other))
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
