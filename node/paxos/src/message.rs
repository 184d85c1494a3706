//! The messages that nodes exchange. The order of the variants and fields is part of the wire
//! format (`node/src/wire.rs`).
//!
//! Message names follow *Paxos Made Simple* (phases 1a/1b and 2a/2b) and the lecture *Implementing
//! Replicated Logs with Paxos* (Ousterhout & Ongaro, 2013). The lecture's Success message is called
//! [`Message::Chosen`] here.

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

/// Identifies a batch of commands by the proposing process's random incarnation number and a
/// counter. A batch keeps its id when another leader re-proposes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct BatchId {
    pub incarnation: u64,
    pub counter: u64,
}

/// The contents of a slot: "value v" in the papers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub enum Value {
    /// An entry with no effect. A new leader fills gaps with no-ops, and appends one more at the
    /// end of the log.
    Noop,
    /// Client commands, as opaque bytes that only the `node` crate interprets.
    Batch { id: BatchId, payload: Bytes },
    /// A new cluster configuration (a "stop sign" in the Paxos literature). It governs the slots
    /// above this entry.
    Configuration { id: BatchId, configuration: Configuration },
}

impl Value {
    /// Approximate per-value overhead in a `Chosen` message, in bytes.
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
/// listed the same slot and ballot, which means that the candidate already has the value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct PromisedEntry {
    pub slot: Slot,
    pub accepted: Accepted,
    pub value: Option<Value>,
}

/// A node's periodic status message. Heartbeats are the main input to leader election.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct Heartbeat {
    /// The sequence number of this heartbeat, counted from the start of the sender's process.
    pub sequence: u64,
    /// The sequence number of the recipient's newest heartbeat that the sender has received, or 0
    /// if there is none. This echo proves that the connection works in both directions.
    pub echo: u64,
    /// Time since the heartbeat identified by `echo` arrived. Used to compute the round-trip time.
    pub echo_age_us: u64,
    /// Highest ballot that the sender has promised.
    pub promised: Ballot,
    /// The sender's ballot if it is currently the leader, otherwise `None`.
    pub leading: Option<Ballot>,
    /// The node that the sender considers a working leader (alive and able to reach a quorum).
    /// During a leadership transfer, this is the sender's successor. A candidate whose phase 1 is
    /// taking a long time reports its own id, so that no other node starts an election.
    pub working_leader: Option<NodeId>,
    /// True if the sender can currently accept proposals. False while its disk is stalled, for
    /// example.
    pub can_accept: bool,
    /// True if the sender's disk is nearly full. A leader also sets this flag if it cannot reach a
    /// quorum of voters with free disk space. Followers with nearly full disks then resume
    /// accepting proposals.
    pub full: bool,
    /// The sender's wall-clock time.
    pub wall_ms: u64,
    /// True if the sender's store (the state machine) is far behind in applying the log, or needs
    /// time for a snapshot.
    pub store_lags: bool,
    /// True if the sender wants the leader to notify it of every chosen slot immediately, even if
    /// the slot holds no command from the sender's clients.
    pub wants_reports: bool,
    /// Maximum size of the sender's in-memory data, or 0 for no limit.
    pub data_bytes_max: u64,
    /// Maximum command size that the sender has memory for, or 0 for no limit.
    pub command_bytes_max: u64,
    /// True if the sender can reach a quorum that can accept proposals, and would not have to catch
    /// up before becoming leader.
    pub quorum_connected: bool,
    /// The nodes with which the sender has recently exchanged heartbeats in both directions.
    pub connected: Vec<NodeId>,
    /// The first slot that the sender does not know to be chosen.
    pub first_unchosen: Slot,
    /// All slots below this one are chosen. 0 if the sender is not the leader. The recipient may
    /// mark as chosen only the entries that it accepted *under the sender's ballot*.
    pub chosen_below: Slot,
    /// The sender's election priority.
    pub priority: u32,
    /// The length of the sender's lease grants in microseconds, or 0 if it does not grant leases.
    pub lease_us: u64,
    /// True if the sender is the leader and requests a lease grant from the recipient.
    pub requests_grant: bool,
    /// True if the sender is the leader and its election was unplanned. Used only for monitoring.
    pub is_failover: bool,
    /// Encoded at the end of the frame, in `node/src/wire.rs`.
    #[borsh(skip)]
    pub pace: Pace,
}

/// How fast a node would be as leader. See `election/slowness.rs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub enum Pace {
    #[default]
    Unknown,
    /// The time it takes for a quorum to reply to this node.
    RoundTripUs(u64),
    /// The node resigned as leader within the last hour because it was slow.
    Resigned,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub enum Message {
    /// Phase 1a: a candidate requests a promise of `ballot` for all slots at or above `from_slot`.
    /// Acceptors omit the values of the entries in `holds`, because the candidate already has them.
    Prepare {
        ballot: Ballot,
        from_slot: Slot,
        holds: Vec<(Slot, Ballot)>,
        /// The ballot that the previous leader released when it transferred leadership to this
        /// candidate. Lease grants to that ballot do not block this Prepare.
        release: Option<Ballot>,
    },
    /// Phase 1b: an acceptor promises `ballot` and reports its entries. A long list of entries is
    /// split into chunks, one per message. Each chunk lists every entry from `from_slot` up to, but
    /// not including, `to_slot`, which is `None` in the last chunk. This lets the candidate detect
    /// a missing chunk.
    Promise {
        ballot: Ballot,
        from_slot: Slot,
        to_slot: Option<Slot>,
        #[borsh(deserialize_with = "read_list")]
        entries: Vec<PromisedEntry>,
        first_unchosen: Slot,
        /// The acceptor's wall-clock time. A new leader uses the times in the promises to
        /// initialize the clock that timestamps log entries (DESIGN §3, Time in the log).
        wall_ms: u64,
    },
    /// The acceptor rejects a message for `ballot` because it has promised a higher ballot.
    Nack { ballot: Ballot, promised: Ballot },
    /// The acceptor rejects a message for `ballot` because the message refers to trimmed slots, or
    /// because the candidate is missing more entries than a Promise may carry. The ballot's
    /// proposer may have to catch up and start a new ballot.
    Behind { ballot: Ballot, first_kept: Slot, first_unchosen: Slot },
    /// Phase 2a: the leader of `ballot` proposes `value`. For `chosen_below`, see [`Heartbeat`].
    Accept { ballot: Ballot, slot: Slot, value: Value, chosen_below: Slot },
    /// Phase 2b: the sender has accepted the value. `first_unchosen` is the first slot that it does
    /// not know to be chosen, which tells the leader which entries the sender may be missing.
    Accepted { ballot: Ballot, slot: Slot, first_unchosen: Slot },
    /// The sender's state, sent periodically.
    Heartbeat(Heartbeat),
    /// Requests a heartbeat. A node sends this when its connection to the leader closes, to find
    /// out quickly which nodes are reachable.
    Ping,
    /// The chosen values of consecutive slots, starting at `first`. Any node that knows them may
    /// send them.
    Chosen {
        first: Slot,
        #[borsh(deserialize_with = "read_list")]
        values: Vec<Value>,
    },
    /// The reply to `Chosen`: the sender has every slot below `first_unchosen` on disk and knows
    /// that it is chosen.
    Learned { first_unchosen: Slot },
    /// Requests the chosen entries starting at `first_unchosen`, or a snapshot if they have been
    /// trimmed.
    CatchUp { first_unchosen: Slot },
    /// A leader without a lease asks whether `ballot` is still the recipient's promised ballot. It
    /// serves its pending reads once a quorum has replied. `round` identifies this quorum round.
    Confirm { ballot: Ballot, round: u64 },
    /// The reply to `Confirm`: `ballot` is still the sender's promised ballot.
    Confirmed { ballot: Ballot, round: u64 },
    /// A lease grant to the leader of `ballot`, in reply to its heartbeat `sequence`. The sender
    /// blocks higher ballots from all other nodes for `length_us`, measured on its own clock.
    Grant { ballot: Ballot, sequence: u64, length_us: u64 },
    /// The leader of `ballot` transfers leadership to the recipient, and will never hold a lease
    /// for `ballot` again. It knows that every slot below `first_unchosen` is chosen.
    Release { ballot: Ballot, first_unchosen: Slot },
    /// A follower asks the leader for the read index: the slot that the follower must apply before
    /// it serves the read with the id `read`.
    ReadIndex { read: u64 },
    /// The reply to `ReadIndex`. `slot` is `None` if the sender is not the leader. `clock_ms` is
    /// the time on the leader's clock for timestamping log entries. Only the `node` crate sets and
    /// reads it.
    ReadFrom { read: u64, slot: Option<Slot>, clock_ms: u64 },
    /// A follower forwards its clients' commands to the leader of `ballot`. The `node` crate
    /// interprets `batch`, and resends the commands if the message is lost.
    Forward { ballot: Ballot, batch: Bytes },
    /// The leader of `ballot` tells a follower that all slots below `below` are chosen, because
    /// that follower's clients are waiting for those slots. `below` has the same meaning as
    /// `chosen_below` in [`Heartbeat`].
    ChosenBelow { ballot: Ballot, below: Slot },
    /// An `Accept` that carries only the id of its value. The leader uses it for a large value that
    /// the recipient listed in its promise and thus already has. A recipient that no longer holds
    /// the value ignores this message, and the leader then sends a full `Accept`.
    AcceptHeld { ballot: Ballot, slot: Slot, id: BatchId },
}

/// Decodes a list of log entries, and rejects it if it has too many. Limiting the message size is
/// not enough, because an entry of 1 byte on the wire takes about 100 bytes in memory.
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
    /// Maximum number of log entries in a message. Longer messages are rejected.
    /// `Limits::chunk_bytes` keeps real messages far below this.
    pub const ENTRIES_MAX: u32 = 1 << 16;

    /// True for the message types that a removed member must be able to send in order to learn of
    /// its removal, announce the removal, and transfer leadership. The recipient must drop all
    /// other messages from a removed member, because that member's private key may have been
    /// stolen.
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

    /// The names of all message kinds. The metrics export a counter for each, even if it is 0.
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
