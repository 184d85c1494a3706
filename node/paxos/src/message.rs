//! The messages between nodes. The order of their variants and fields is a part of the byte format
//! (`node/src/wire.rs`).
//!
//! The message names follow *Paxos Made Simple* (phase 1a/1b, 2a/2b) and the lecture *Implementing
//! Replicated Logs with Paxos* (Ousterhout & Ongaro, 2013). The Success message of the lecture is
//! called [`Message::Chosen`] here.

use borsh::io::{self, ErrorKind, Read};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;

use crate::ballot::{Ballot, NodeId, Slot};
use crate::configuration::Configuration;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Envelope {
    pub from: NodeId,
    pub to: NodeId,
    pub message: Message,
}

/// Identifies one batch of commands: a random number of the proposing process, and a counter. A
/// batch keeps its id when another leader proposes it again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct BatchId {
    pub incarnation: u64,
    pub counter: u64,
}

/// The content of a slot. The papers call it "value v".
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub enum Value {
    /// An entry without effect. A new leader fills gaps with no-ops, and adds one at the end.
    Noop,
    /// Client commands, as bytes that only the `node` crate interprets.
    Batch { id: BatchId, payload: Bytes },
    /// A new configuration (stop sign). It is in effect for the slots above this entry.
    Configuration { id: BatchId, configuration: Configuration },
}

impl Value {
    /// Approximate number of bytes that a `Chosen` message adds to each value.
    pub const CHOSEN_OVERHEAD_BYTES: usize = 32;

    /// The size of this value in memory and on the wire, in bytes.
    pub fn len_bytes(&self) -> usize {
        match self {
            Value::Noop => 1,
            Value::Batch { payload, .. } => 17 + payload.len(),
            Value::Configuration { configuration, .. } => {
                33 + 64 * configuration.members.len() + 4 * configuration.removed.len()
            }
        }
    }

    pub fn batch_id(&self) -> Option<BatchId> {
        match self {
            Value::Noop => None,
            Value::Batch { id, .. } | Value::Configuration { id, .. } => Some(*id),
        }
    }
}

/// The state of an entry at an acceptor: accepted under a ballot, or known to be chosen. `Chosen`
/// is greater than every ballot, because a chosen entry never changes again. Ousterhout & Ongaro
/// write this as acceptedProposal = ∞.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub enum Accepted {
    Under(Ballot),
    Chosen,
}

/// A log entry that an acceptor reports in a [`Message::Promise`]. `value` is `None` if the Prepare
/// lists the same slot and ballot, because the candidate then has the value already.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct PromisedEntry {
    pub slot: Slot,
    pub accepted: Accepted,
    pub value: Option<Value>,
}

/// The state that a node reports about itself. The election decides mainly from these reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct Heartbeat {
    /// Number of this heartbeat, counted from the start of the sending process.
    pub sequence: u64,
    /// Number of the newest heartbeat that the sender got from the receiver of this message; 0 if
    /// there is none. It proves that the link works in both directions.
    pub echo: u64,
    /// Time since the arrival of the heartbeat that `echo` names. Used for the round-trip time.
    pub echo_age_us: u64,
    /// Highest ballot that the sender has promised.
    pub promised: Ballot,
    /// The ballot under which the sender leads now. `None` if it does not lead.
    pub leading: Option<Ballot>,
    /// The working leader, as far as the sender knows, or the sender's successor in a transfer. A
    /// candidate names itself if its phase 1 takes long, so that no other node starts an election.
    pub happy_with: Option<NodeId>,
    /// True if the sender can accept proposals now. False, for example, while its disk hangs.
    pub can_accept: bool,
    /// True if the sender's disk is nearly full. A leader also sends true if it cannot reach a
    /// quorum of voters with disk space. Nodes with nearly full disks then accept proposals too.
    pub full: bool,
    /// The sender's wall clock.
    pub wall_ms: u64,
    /// True if the sender's store is far behind its log, or needs time for a snapshot.
    pub store_lags: bool,
    /// True if the sender wants to learn of each chosen slot at once, also if it has no proposal in it.
    pub wants_reports: bool,
    /// Maximum size of the data in the sender's memory; 0 for no limit.
    pub data_bytes_max: u64,
    /// Maximum size of a command that the sender has memory for; 0 for no limit.
    pub command_bytes_max: u64,
    /// True if the sender reaches a quorum that can accept, and does not have to catch up first.
    pub quorum_connected: bool,
    /// Nodes from and to which heartbeats have recently arrived.
    pub connected: Vec<NodeId>,
    /// The first slot that is not chosen yet, as far as the sender knows.
    pub first_unchosen: Slot,
    /// All slots below this one are chosen; 0 if the sender does not lead. The receiver may mark
    /// only those entries as chosen that it has accepted *under the sender's ballot*.
    pub chosen_below: Slot,
    /// The sender's priority in elections.
    pub priority: u32,
    /// How long a lease grant of the sender lasts, in microseconds; 0 if it grants no leases.
    pub lease_us: u64,
    /// True if the sender leads and asks the receiver for a lease grant.
    pub asks_grant: bool,
    /// True if the sender leads and its election was not planned. Only monitoring uses this field.
    pub is_failover: bool,
    /// `node/src/wire.rs` encodes this field, because release 0.2 does not know it.
    #[borsh(skip)]
    pub pace: Pace,
}

/// How fast a node would be as the leader: see `election/slowness.rs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub enum Pace {
    #[default]
    Unknown,
    /// The time in which a quorum answers this node.
    RoundTripUs(u64),
    /// The node has given up its leadership within the last hour, because it was slow.
    Resigned,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub enum Message {
    /// Phase 1a: a candidate asks for a promise of `ballot` for all slots from `from_slot` on.
    /// Acceptors leave out the values of the entries in `holds`, because the candidate has them.
    Prepare {
        ballot: Ballot,
        from_slot: Slot,
        holds: Vec<(Slot, Ballot)>,
        /// The ballot that the previous leader gave up in a transfer to this candidate. Lease
        /// grants to that ballot do not block this Prepare.
        release: Option<Ballot>,
    },
    /// Phase 1b: an acceptor promises `ballot` and reports its entries. A long report is sent in
    /// chunks. Each chunk lists every entry from `from_slot` up to, but not including, `to_slot`.
    /// `to_slot` is `None` in the last chunk. So the candidate notices if a chunk is missing.
    Promise {
        ballot: Ballot,
        from_slot: Slot,
        to_slot: Option<Slot>,
        #[borsh(deserialize_with = "read_list")]
        entries: Vec<PromisedEntry>,
        first_unchosen: Slot,
        /// Wall-clock time of the acceptor. A new leader uses the times in the promises to set the
        /// clock of the log (DESIGN §3, Time in the log).
        wall_ms: u64,
    },
    /// The acceptor has promised a higher ballot, so it refuses a message of `ballot`.
    Nack { ballot: Ballot, promised: Ballot },
    /// The acceptor refuses a message of `ballot`, because the message concerns trimmed slots, or
    /// because the candidate lacks too many entries for a Promise. The node that started `ballot`
    /// may have to catch up, and to begin a new ballot.
    Behind { ballot: Ballot, first_kept: Slot, first_unchosen: Slot },
    /// Phase 2a: the leader of `ballot` proposes `value`. For `chosen_below`, see [`Heartbeat`].
    Accept { ballot: Ballot, slot: Slot, value: Value, chosen_below: Slot },
    /// Phase 2b: the sender has accepted the value. `first_unchosen` is the first slot that it does
    /// not know to be chosen, so the leader sees which entries the sender may lack.
    Accepted { ballot: Ballot, slot: Slot, first_unchosen: Slot },
    /// The state of the sender, at regular intervals.
    Heartbeat(Heartbeat),
    /// Asks for a heartbeat. A node sends this message when its connection to the leader closes, to
    /// find out quickly which nodes are reachable.
    Ping,
    /// Chosen values of the slots from `first` on. Any node that knows these values may send them.
    Chosen {
        first: Slot,
        #[borsh(deserialize_with = "read_list")]
        values: Vec<Value>,
    },
    /// The answer to `Chosen`: the sender has every slot below `first_unchosen` on disk, and knows
    /// that it is chosen.
    Learned { first_unchosen: Slot },
    /// Asks for the chosen entries from `first_unchosen` on, or for a snapshot if they are trimmed.
    CatchUp { first_unchosen: Slot },
    /// A leader without a lease asks whether the receiver still promises `ballot`. It serves its
    /// reads after a quorum of answers. `round` is the number of this quorum round.
    Confirm { ballot: Ballot, round: u64 },
    /// The answer to `Confirm`: the sender still promises `ballot`.
    Confirmed { ballot: Ballot, round: u64 },
    /// A lease grant to the leader of `ballot`, in answer to its heartbeat `sequence`. For
    /// `length_us`, by its own clock, the sender blocks the higher ballots of all other nodes.
    Grant { ballot: Ballot, sequence: u64, length_us: u64 },
    /// The leader of `ballot` transfers its leadership to the receiver. It will never hold a lease
    /// for `ballot` again. It knows that every slot below `first_unchosen` is chosen.
    Release { ballot: Ballot, first_unchosen: Slot },
    /// A follower asks the leader for the read index: the slot that the follower must apply before
    /// it serves its read number `read`.
    ReadIndex { read: u64 },
    /// The answer to `ReadIndex`. `slot` is `None` if the sender does not lead. `clock_ms` is the
    /// leader's log time, which only the `node` crate writes and reads.
    ReadFrom { read: u64, slot: Option<Slot>, clock_ms: u64 },
    /// A follower passes commands of its clients to the leader of `ballot`. Only the `node` crate
    /// interprets the bytes, and sends them again if they are lost.
    Forward { ballot: Ballot, batch: Bytes },
    /// The leader of `ballot` reports chosen slots to a follower whose clients wait for them. For
    /// `below`, see `chosen_below` in [`Heartbeat`].
    ChosenBelow { ballot: Ballot, below: Slot },
    /// An `Accept` that only names its value, because the value is large and the receiver has
    /// reported it in its promise. If the receiver no longer holds it, it ignores this message. The
    /// leader then repeats it as an `Accept`.
    AcceptHeld { ballot: Ballot, slot: Slot, id: BatchId },
}

/// Decodes a list of log entries. An entry of 1 byte takes about 100 bytes in memory, so the limit
/// for the length of a message is not enough.
fn read_list<T: BorshDeserialize>(bytes: &mut impl Read) -> io::Result<Vec<T>> {
    let count = u32::deserialize_reader(bytes)?;
    if count > Message::ENTRIES_MAX {
        let text =
            format!("a list has {count} entries, but at most {} are allowed", Message::ENTRIES_MAX);
        return Err(io::Error::new(ErrorKind::InvalidData, text));
    }
    (0..count).map(|_| T::deserialize_reader(bytes)).collect()
}

impl Message {
    /// A message with more log entries is refused. `Limits::chunk_bytes` keeps them far shorter.
    pub const ENTRIES_MAX: u32 = 1 << 16;

    /// True for the messages that a removed member needs: to learn of its removal, to announce it, and
    /// to transfer its leadership. The receiver must drop its other messages, because its key may be stolen.
    pub fn is_allowed_after_removal(&self) -> bool {
        use Message::{CatchUp, Chosen, Heartbeat, Learned, Prepare, Release};
        matches!(
            self,
            Heartbeat(_)
                | Prepare { .. }
                | Learned { .. }
                | CatchUp { .. }
                | Chosen { .. }
                | Release { .. }
        )
    }

    pub fn kind(&self) -> &'static str {
        match self {
            Message::Prepare { .. } => "prepare",
            Message::Promise { .. } => "promise",
            Message::Nack { .. } => "nack",
            Message::Behind { .. } => "behind",
            Message::Accept { .. } => "accept",
            Message::Accepted { .. } => "accepted",
            Message::Heartbeat(_) => "heartbeat",
            Message::Ping => "ping",
            Message::Chosen { .. } => "chosen",
            Message::Learned { .. } => "learned",
            Message::CatchUp { .. } => "catch_up",
            Message::Confirm { .. } => "confirm",
            Message::Confirmed { .. } => "confirmed",
            Message::Grant { .. } => "grant",
            Message::Release { .. } => "release",
            Message::ReadIndex { .. } => "read_index",
            Message::ReadFrom { .. } => "read_from",
            Message::Forward { .. } => "forward",
            Message::ChosenBelow { .. } => "chosen_below",
            Message::AcceptHeld { .. } => "accept_held",
        }
    }

    /// The names of all message kinds. The metrics show a counter for each, even if it is 0.
    pub const KINDS: [&'static str; 20] = [
        "prepare",
        "promise",
        "nack",
        "behind",
        "accept",
        "accepted",
        "heartbeat",
        "ping",
        "chosen",
        "learned",
        "catch_up",
        "confirm",
        "confirmed",
        "grant",
        "release",
        "read_index",
        "read_from",
        "forward",
        "chosen_below",
        "accept_held",
    ];
}
