//! The protocol's output: records to write, messages to send, entries to apply, and events to
//! report.
//!
//! **The types enforce "persist before you send".** The event loop may send the messages in
//! [`Output::now`] immediately. A reply that makes a claim about this node's disk, such as a
//! Promise, has the private type `Withheld` instead. Only `Replica::durable` turns it into an
//! [`Envelope`], after the fsync.

use std::ops::Range;

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;

use crate::ballot::{Ballot, NodeId, Slot};
use crate::configuration::Configuration;
use crate::message::{BatchId, Envelope, Message, Value};

/// A position in the sequence of journal records that a replica has produced since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position(pub u64);

/// A journal record. `node/src/wire.rs` defines the encoding.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub enum Record {
    /// This node rejects all lower ballots. A candidate also promises its own ballot, and sends its
    /// first Prepare only once this record is durable, so that the ballot cannot be reused after a
    /// restart.
    Promised(Ballot),
    /// This node accepted `value` under `ballot`. The record also counts as a promise of `ballot`.
    Accepted { slot: Slot, ballot: Ballot, value: Value },
    /// This node learned from a peer that `value` is chosen.
    Chosen { slot: Slot, value: Value },
    /// Every slot from `from` up to, but not including, `below` is chosen. The values are in
    /// earlier records. After a restart, they can be applied immediately and do not have to be kept
    /// in memory.
    ///
    /// The range must not include slots that this process knows only from a snapshot. The journal
    /// may hold an older, unchosen value for such a slot, which a restart would mistake for the
    /// chosen one.
    ///
    /// The replica never produces an empty range, and ignores any that it reads. The `node` crate
    /// uses empty ranges to encode its own bookkeeping records (see `Marker`).
    ChosenRange { from: Slot, below: Slot },
    /// Slots below this one are covered by a durable snapshot, so their records may be missing. The
    /// node replies to Prepares and Accepts for them with `Behind`.
    TrimmedBelow(Slot),
    /// This configuration and all lower slots are chosen. A node writes this record before it
    /// promises any ballot of that configuration.
    Configuration(Configuration),
}

impl Record {
    /// Returns the slot of the log entry in this record, or `None` if it contains no entry. The
    /// journal may delete the record once that slot is trimmed.
    pub fn slot(&self) -> Option<Slot> {
        match self {
            Record::Accepted { slot, .. } | Record::Chosen { slot, .. } => Some(*slot),
            Record::Promised(_)
            | Record::ChosenRange { .. }
            | Record::TrimmedBelow(_)
            | Record::Configuration(_) => None,
        }
    }
}

/// Identifies a client read that is waiting for a quorum or a lease to confirm leadership. The
/// event loop assigns the ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId(pub u64);

/// A request to read the values of evicted slots from the journal. See `Replica::evict`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalRead {
    /// The node that needs the values: a peer, or this node itself.
    pub node: NodeId,
    pub slots: Range<Slot>,
    /// The journal read may stop early once it has collected this many bytes.
    pub enough_bytes: usize,
}

/// An event for logs, metrics and tests. Correctness never depends on it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Note {
    /// Phase 1 started.
    Preparing { ballot: Ballot },
    /// Phase 1 completed and this node is now the leader. It re-proposes `adopted` entries from
    /// earlier leaders, and fills `noops` gaps with no-ops.
    Elected { ballot: Ballot, adopted: u64, noops: u64, phase1_us: u64 },
    /// This node stopped being the leader or a candidate under `ballot`. `led` is false if it was
    /// still a candidate.
    Deposed { ballot: Ballot, led: bool, reason: Deposed },
    /// The known leader changed. The new leader may be this node.
    Following { leader: Option<NodeId>, ballot: Ballot },
    /// This acceptor rejected a message for `ballot`.
    Rejected { ballot: Ballot, promised: Ballot },
    /// This acceptor rejected a message from node `to`, which has to catch up first.
    RepliedBehind { to: NodeId },
    /// This node marked `count` accepted entries as chosen, because the leader reported that their
    /// slots are chosen.
    MarkedChosen { count: u64 },
    /// `slot` was chosen. `phase2_us` is the time since the first Accept for this slot.
    Tallied { slot: Slot, phase2_us: u64 },
    /// A message for `ballot`, or this node's own candidacy, is waiting for a lease grant to
    /// expire.
    Queued { ballot: Ballot },
    /// This leader acquired a lease, so reads no longer need a quorum round.
    Leased { ballot: Ballot },
    /// This node released `ballot` in a leadership transfer and asked `to` to take over.
    Released { ballot: Ballot, to: NodeId },
    /// This leader is transferring leadership because `to` can reach a member that this leader
    /// cannot.
    BetterConnected { to: NodeId },
    /// This node resigns because it is slow. It is either the leader or was replaced as leader only
    /// recently. A quorum takes `own_us` to reply to this node, but only `successor_us` to reply to
    /// `to`.
    Slow { to: NodeId, own_us: u64, successor_us: u64 },
    /// The leadership transfer to `to` timed out.
    TransferTimedOut { to: NodeId },
    /// Configuration `number`, chosen in `slot`, is now in effect on this node.
    ConfigurationKnown { number: u32, slot: Slot },
    /// This new leader found a configuration among the entries reported in phase 1. It re-proposes
    /// the configuration and discards the entries above it. Once the configuration is chosen, the
    /// leader reruns phase 1.
    ConfigurationAdopted { number: u32, slot: Slot },
    /// This node abandoned `ballot` because a newer configuration took effect, discarding votes
    /// that it had already received from other nodes.
    TallyVoided { ballot: Ballot },
    /// This node ignored a message for `ballot`, whose configuration it does not know.
    UnknownConfiguration { ballot: Ballot },
    /// A configuration change removed this node, and a quorum of the new voters has that change on
    /// disk. This node may now shut down.
    Removed { number: u32 },
}

/// Why this node stopped being the leader or a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Deposed {
    /// A peer replied that it has promised a higher ballot.
    Nacked,
    /// This node's own acceptor promised a higher ballot.
    OwnPromise,
    /// A chosen entry or a snapshot shows that a leader with a higher ballot has superseded this
    /// one.
    Superseded,
    /// The leader cannot reach a quorum that can accept proposals, or its new entries are no longer
    /// being chosen.
    LostQuorum,
    /// A node with a higher id is available (highest-id strategy).
    HigherId,
    /// Phase 1 timed out, or a peer replied with `Behind`.
    GaveUp,
    /// A newer configuration took effect, which ends all ballots of the older one.
    NewConfiguration,
    /// The leader transferred leadership to another node.
    TransferredLeadership,
}

/// The work that the event loop must do after one or more calls into the replica. Once `records`
/// are durable in the journal, the event loop calls `Replica::durable`.
#[derive(Clone, Debug, Default)]
pub struct Output {
    pub records: Vec<Record>,
    /// Messages that do not depend on the new journal records, and can be sent before the fsync.
    pub now: Vec<Envelope>,
    /// Chosen entries in slot order, each slot exactly once, without gaps.
    pub applicable: Vec<(Slot, Value)>,
    /// Batches proposed by this process that were not executed, because another value was chosen in
    /// their slot.
    pub lost: Vec<BatchId>,
    /// Batches proposed by this process whose outcome is unknown, because a snapshot covers their
    /// slot.
    pub unknown: Vec<BatchId>,
    /// Commands that members forwarded to this leader. See [`Message::Forward`].
    pub forwarded: Vec<(NodeId, Bytes)>,
    /// Reads for which leadership has been confirmed. Each read may be served once the slot paired
    /// with it has been applied.
    pub reads: Vec<(ReadId, Slot)>,
    /// Reads that this node can no longer serve.
    pub reads_rejected: Vec<ReadId>,
    /// Peers that need a snapshot, because this node has trimmed slots that they are missing.
    pub snapshot_for: Vec<NodeId>,
    /// Journal reads for peers that are missing evicted slots. Pass the results to
    /// `Replica::finish_journal_read`.
    pub journal_reads: Vec<JournalRead>,
    /// Set when this node has just become leader: the wall-clock time at which the new leader's
    /// clock starts (DESIGN §3, Time in the log).
    pub leader_clock_ms: Option<u64>,
    /// The number of the configuration that removed this node from the cluster. Set once it is safe
    /// for the node to shut down.
    pub tombstone: Option<u32>,
    pub notes: Vec<Note>,
}

/// A message for `to` that must not be sent until the journal records up to `after` are durable.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Withheld {
    pub(crate) after: Position,
    pub(crate) to: NodeId,
    pub(crate) message: Message,
}
