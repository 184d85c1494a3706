//! The frames that a node uses to identify itself: the handshake and the pulse.

use std::fmt;
use std::io::{self, Read};

use borsh::{BorshDeserialize, BorshSerialize};
use paxos::{Ballot, NodeId, Slot};

use super::Versions;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub enum Lane {
    /// Heartbeats, votes and all other small messages.
    Control,
    /// Large values, batches forwarded by followers, entries for lagging followers, and snapshots.
    Bulk,
}

impl Lane {
    /// All lanes. A node opens one connection per lane to each peer.
    pub const ALL: [Lane; 2] = [Lane::Control, Lane::Bulk];
}

config::words!(Lane { Control = "control", Bulk = "bulk" });

/// The last moment at which the cluster had an active leader, as far as the sender knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct LeaderActivity {
    /// The log time (see `log/time.rs`) when the cluster last had an active leader.
    pub log_ms: u64,
    /// Microseconds between the last leader activity and the sending of this message.
    pub ago_us: u64,
}

/// A handshake message. It describes the sender and names the node it wants to reach.
#[derive(Clone, Debug, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct Hello {
    pub versions: Versions,
    pub cluster: [u8; 16],
    pub id: NodeId,
    pub incarnation: u64,
    /// The node that the sender wants to reach. Any other node rejects the connection, because the
    /// sender may have used an outdated address (PITFALLS 76).
    pub to: NodeId,
    pub lane: Lane,
    /// How many times a node has been started on the sender's data directory. A stale copy of the
    /// directory has a lower count (PITFALLS 10).
    pub starts: u64,
    /// A random nonce that identifies this run of the sender. Two processes on copies of the same
    /// data directory have different nonces (PITFALLS 9).
    pub process: u64,
    /// The nonces of the previous runs on this data directory, newest first. Unused elements are 0.
    pub previous_processes: [u64; 8],
    /// The sender's highest promise at process startup.
    pub promised: Ballot,
    /// The last slot for which the sender had an entry at process startup.
    pub last_slot: Slot,
    /// The newest store version that the sender supports.
    pub store_version_newest: Option<u32>,
    /// The latest log time known to the sender. A newly started node sets its log clock from it.
    pub leader_activity: Option<LeaderActivity>,
}

/// A liveness token that identifies one process and is sent with its heartbeats
/// (`peers/duplicates.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct Pulse {
    pub node: NodeId,
    /// These two fields are the same as in the process's [`Hello`].
    pub starts: u64,
    pub process: u64,
    /// Increases with the machine's monotonic clock.
    pub number: u64,
    /// A random number that differs even between clones of a virtual machine.
    pub mark: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[derive(BorshSerialize, BorshDeserialize)]
pub enum RejectionCode {
    ForeignCluster,
    NotAMember,
    WrongIncarnation,
    WrongKey,
    Misdirected,
    NoCommonVersion,
    SecondProcess,
    /// The rejected node appears to be running on a stale copy of its data directory.
    StaleDisk,
    /// An unknown reason, received from a newer release. It is never sent, so add new reasons
    /// before it.
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
#[borsh(init = clean)]
pub struct Rejection {
    #[borsh(deserialize_with = "read_code")]
    pub code: RejectionCode,
    pub text: String,
}

/// Maximum length of a rejection's text in bytes. The whole rejection must fit in a handshake
/// frame.
const TEXT_LEN_MAX: usize = 600;

impl Rejection {
    pub fn new(code: RejectionCode, text: impl Into<String>) -> Rejection {
        let mut rejection = Rejection { code, text: text.into() };
        rejection.clean();
        rejection
    }

    /// Truncates the text and replaces control characters, because it may come from another machine
    /// and is printed to terminals.
    fn clean(&mut self) {
        self.text = self.text.replace(char::is_control, " ");
        while self.text.len() > TEXT_LEN_MAX {
            self.text.pop();
        }
    }
}

fn read_code(bytes: &mut impl Read) -> io::Result<RejectionCode> {
    Ok(borsh::from_slice(&[u8::deserialize_reader(bytes)?]).unwrap_or(RejectionCode::Other))
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
