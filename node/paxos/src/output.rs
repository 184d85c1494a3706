//! The output of the protocol: records to write, messages to send, entries to apply, and events to
//! report.
//!
//! **Persist before you send, as a type.** The event loop may send the messages in [`Output::now`]
//! immediately. An answer that states something about this node's disk, such as a Promise, has the
//! private type `Withheld`. Only `Replica::durable` turns it into an [`Envelope`], after the sync.

use std::ops::Range;

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;

use crate::ballot::{Ballot, NodeId, Slot};
use crate::configuration::Configuration;
use crate::message::{BatchId, Envelope, Message, Value};

/// A position in the sequence of records that a replica has produced since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position(pub u64);

/// A record of the journal. `node/src/wire.rs` defines the byte format.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub enum Record {
    /// This node refuses all lower ballots. A candidate promises its own ballot too. It sends the
    /// first Prepare only when this record is on disk, so that no restart can use the ballot again.
    Promised(Ballot),
    /// This node accepted `value` under `ballot`. The record also counts as a promise of `ballot`.
    Accepted { slot: Slot, ballot: Ballot, value: Value },
    /// This node learned from a peer that `value` is chosen.
    Chosen { slot: Slot, value: Value },
    /// Every slot from `from` up to, but not including, `below` is chosen. Their values are in
    /// earlier records. A restart can apply them at once, and need not keep them in memory.
    ///
    /// The range must not include slots that this process knows only from a snapshot. The journal
    /// may hold an older value of such a slot that was not chosen, and a restart would take this
    /// value for the chosen one.
    ///
    /// The replica never makes an empty range, and ignores one. The node uses it for its markers.
    ChosenRange { from: Slot, below: Slot },
    /// Slots below this one are covered by a synced snapshot, so their records may be missing. The
    /// node answers Prepares and Accepts for them with `Behind`.
    TrimmedBelow(Slot),
    /// This configuration and all lower slots are chosen. A node writes this record before it
    /// promises a ballot of the configuration.
    Configuration(Configuration),
}

impl Record {
    /// Returns the slot of the log entry in this record; `None` if it contains no entry. The
    /// journal may delete the record when this slot is trimmed.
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

/// Number of a client's read that waits until a quorum or a lease confirms this leader. The event
/// loop chooses the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId(pub u64);

/// A request to read the values of evicted slots from the journal: see `Replica::evict`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalRead {
    /// The node that needs the values: a peer, or this node itself.
    pub node: NodeId,
    pub slots: Range<Slot>,
    /// The read may end before the last slot when it has this many bytes.
    pub enough_bytes: usize,
}

/// An event for logs, metrics and tests. Correctness never depends on it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Note {
    /// Phase 1 begins.
    Preparing { ballot: Ballot },
    /// Phase 1 ended, and this node leads. It proposes `adopted` entries of earlier leaders again,
    /// and fills `noops` gaps with no-ops.
    Elected { ballot: Ballot, adopted: u64, noops: u64, phase1_us: u64 },
    /// This node's ballot has ended. `led` is false if it was still a candidate.
    Deposed { ballot: Ballot, led: bool, reason: Deposed },
    /// The known leader has changed. It may be this node itself.
    Following { leader: Option<NodeId>, ballot: Ballot },
    /// This acceptor refused a message of `ballot`.
    Refused { ballot: Ballot, promised: Ballot },
    /// This acceptor refused a message of the node `to`, which has to catch up first.
    AnsweredBehind { to: NodeId },
    /// This node marked `count` accepted entries as chosen, because the leader reported that they
    /// are.
    MarkedChosen { count: u64 },
    /// `slot` was chosen. `phase2_us` is the time since the first Accept for this slot.
    Tallied { slot: Slot, phase2_us: u64 },
    /// A message of `ballot`, or this node's own candidacy, waits for the end of a lease grant.
    Queued { ballot: Ballot },
    /// This leader now has a lease, so reads need no quorum round.
    Leased { ballot: Ballot },
    /// This node has given up `ballot` in a leadership transfer, and has asked `to` to lead.
    Released { ballot: Ballot, to: NodeId },
    /// This leader transfers its leadership, because `to` reaches a member that this leader does not.
    BetterConnected { to: NodeId },
    /// This leader, or former leader, resigns. A quorum answers it in `own_us`, but `to` in
    /// `successor_us`.
    Slow { to: NodeId, own_us: u64, successor_us: u64 },
    /// The leadership transfer to `to` did not succeed in time.
    HandoverGivenUp { to: NodeId },
    /// Configuration `number`, chosen in `slot`, is now in effect on this node.
    ConfigurationKnown { number: u32, slot: Slot },
    /// This new leader found a configuration among the reported entries. It proposes this
    /// configuration again and discards the entries above it. When the configuration is chosen, the
    /// leader repeats phase 1.
    ConfigurationAdopted { number: u32, slot: Slot },
    /// A newer configuration has ended `ballot`, which already had votes of other nodes.
    TallyVoided { ballot: Ballot },
    /// This node ignored a message of `ballot`, whose configuration it does not know.
    UnknownConfiguration { ballot: Ballot },
    /// A configuration change removed this node, and a quorum of the new voters has this change.
    /// This node may stop now.
    Removed { number: u32 },
}

/// Why this node's ballot has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Deposed {
    /// A peer has answered that it has promised a higher ballot.
    Nacked,
    /// This node's own acceptor promised a higher ballot.
    OwnPromise,
    /// A chosen entry or a snapshot shows that a leader with a higher ballot was active.
    Outvoted,
    /// The leader reaches no quorum that can accept, or its new entries are no longer chosen.
    LostQuorum,
    /// A node with a higher id is available (highest-id strategy).
    HigherId,
    /// Phase 1 did not end in time, or a peer has answered with `Behind`.
    GaveUp,
    /// A newer configuration is in effect, which ends all ballots of the older one.
    NewConfiguration,
    /// The leader transferred its leadership to another node.
    HandedOver,
}

/// The tasks of the event loop after one or more calls of the replica. When the journal has synced
/// `records`, the event loop calls `Replica::durable`.
#[derive(Clone, Debug, Default)]
pub struct Output {
    pub records: Vec<Record>,
    /// Messages that do not depend on the new records, and can be sent before the sync.
    pub now: Vec<Envelope>,
    /// Chosen entries in slot order, each slot exactly once, without gaps.
    pub applicable: Vec<(Slot, Value)>,
    /// Batches of this process that lost against another value, and so were not executed.
    pub lost: Vec<BatchId>,
    /// Batches of this process with an unknown outcome, because a snapshot covers their slot.
    pub unknown: Vec<BatchId>,
    /// Commands that members have passed to this leader: see [`Message::Forward`].
    pub forwarded: Vec<(NodeId, Bytes)>,
    /// Confirmed reads. Each of them may be served when its slot is applied.
    pub reads: Vec<(ReadId, Slot)>,
    /// Reads that this node can no longer serve.
    pub reads_refused: Vec<ReadId>,
    /// Peers that need a snapshot, because this node has trimmed slots that they lack.
    pub snapshot_for: Vec<NodeId>,
    /// Reads for peers that lack evicted slots. `Replica::finish_journal_read` takes the results.
    pub journal_reads: Vec<JournalRead>,
    /// Set when this node has just become leader: the wall-clock time for the start of the new
    /// leader's clock (DESIGN §3, Time in the log).
    pub leader_clock_ms: Option<u64>,
    /// The number of the configuration that has removed this node. Set when the node may stop.
    pub tombstone: Option<u32>,
    pub notes: Vec<Note>,
}

/// A message to `to` that must not be sent before the records up to `after` are synced.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Withheld {
    pub(crate) after: Position,
    pub(crate) to: NodeId,
    pub(crate) message: Message,
}
