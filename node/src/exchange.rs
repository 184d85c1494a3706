//! The messages exchanged between the two sides of a node. Read this file first.
//!
//! - The **consensus side** (`consensus.rs`) owns the Paxos replica. It treats client commands as
//!   opaque bytes, so no client can delay a heartbeat, a vote or a lease.
//! - The **data side** (`data.rs`) owns the store and the clients. It knows nothing about peers,
//!   and only passes ballots on to gateways.
//!
//! Each side runs on its own thread and never waits for the other. After each event-loop iteration,
//! a side posts its message to a mailbox, where it is merged with any messages not yet received.
//!
//! **A read needs no round trip to the consensus side** if a lease or a gateway's read round confirms
//! it, because of two rules:
//! 1. The consensus thread posts [`ToData`] *before* it sends messages to peers. A chosen slot is
//!    therefore in the mailbox before another node can acknowledge a write in that slot. The end of
//!    a lease, and a promise, are in the mailbox before a successor can lead.
//! 2. The data thread takes [`ToData`] and reads the clock *after* a read or a gateway's request for
//!    a confirmation has arrived.

use std::collections::BTreeMap;
use std::sync::Arc;

use paxos::{NodeId, Slot};

use crate::log::batch::{Batch, BatchBuilder};
use crate::log::entry::Head;
use crate::log::time::LogClock;
use store::resp::gateway::BallotId;
use store::{Store, StoreStats, UserId, Users, UsersError};

/// A slot, and the node's state hash after applying it.
pub type State = (Slot, u128);

#[derive(Default)]
pub struct ToData {
    pub events: Vec<Event>,
    /// This node's status once all `events` have been handled.
    pub consensus_status: ConsensusStatus,
    pub lease: Option<Lease>,
    pub leadership: Option<Leadership>,
    /// The leader's ballot, if this follower confirms it in a gateway's read round.
    pub confirmed_ballot: Option<BallotId>,
    /// How much more memory clients may use, based on the machine's free memory.
    pub spare_bytes: Option<u64>,
}

/// An event for the data side, which handles events in order.
pub enum Event {
    /// The next slot of the log. `entry` is `None` if the slot has no effect on the data.
    Chosen {
        slot: Slot,
        entry: Option<ValidEntry>,
    },
    /// Subsequent slots are applied with this store version.
    StoreVersion(u32),
    /// The next slot is the first from a new leader. The new leader's clock may be behind the
    /// previous leader's, so pending reads restart.
    NewLeader,
    /// The store now contains every write that was acknowledged before this read round started. The
    /// same holds for all earlier rounds. `clock_ms` is the log time according to the leader's
    /// clock.
    RoundConfirmed {
        round: u64,
        clock_ms: u64,
    },
    RoundRejected(u64),
    /// The node abandons all its unexecuted batches. The outcome of the oldest `unknown` batches is
    /// unknown; the rest were definitely not executed.
    BatchesAbandoned {
        unknown: usize,
    },
    /// This node's oldest pending batch was executed in a slot that the node skips by installing a
    /// snapshot, so the replies are lost.
    RepliesLost,
    /// Requests a copy of the store for a snapshot.
    CopyStore,
    /// Drop the store, because a peer's snapshot is about to replace it and both may not fit in
    /// memory.
    DropStore,
    /// The store loaded from the peer's snapshot. It covers the slots before `below`.
    Install {
        below: Slot,
        store: Box<Store>,
    },
}

/// A log entry that must be executed, without the *void* batches that the ordering rules skip
/// (`log/order.rs`).
pub struct ValidEntry {
    pub head: Head,
    /// Each batch, and whether it is this node's oldest pending batch, whose clients are waiting
    /// for replies.
    pub batches: Vec<(Batch, bool)>,
}

/// What the data side needs to know to accept or reject a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsensusStatus {
    pub service: Service,
    /// The leader, or the last known leader.
    pub leader: Option<NodeId>,
    /// The id and client address of each member.
    pub members: Arc<[(u32, String)]>,
    /// The members that do not vote.
    pub learners: Vec<u32>,
    /// If `redirect` is enabled and another node is a working leader, that node's client address.
    pub redirect_to: Option<String>,
    /// Whether the disk is full on the leader or on too many followers.
    pub disks_are_full: bool,
    /// Maximum size of this node's in-memory data set.
    pub own_bytes_max: Option<u64>,
    /// The lowest data size limit among the other connected nodes.
    pub others_bytes_max: Option<u64>,
    /// The lowest `command_bytes_max` among the members. `None` while the node is loading its data.
    pub command_bytes_max: Option<u64>,
    /// Whether another node reports [`Report::has_listeners`].
    pub others_listen: bool,
    /// A batch is full at this size. Larger writes are sent in parts of this size.
    pub batch_bytes_max: usize,
}

/// Whether this node can serve clients, and if not, why (see `consensus/service.rs`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Service {
    pub contact: Contact,
    /// Set once shutdown has been requested. The node still executes incoming requests, so that
    /// none fail.
    pub is_stopping: bool,
    /// Whether the data thread has sent no status [`Report`] for several seconds. It executes its
    /// pending requests when it resumes.
    pub is_stalled: bool,
}

/// Whether this node can commit requests to the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Contact {
    Leads,
    Follows,
    /// This node just lost its leader but can reach a quorum, so it will soon have a new one.
    Electing,
    #[default]
    NoLeader,
    /// This follower is lagging: its writes would be executed, but it could not reply to them
    /// promptly.
    Behind,
    /// This follower has stopped accepting entries, because its disk is full while the other nodes
    /// have space.
    DiskIsFull,
    Removed,
}

/// A leader's lease, which lets it serve reads from its own store without contacting peers.
#[derive(Clone, Copy, Debug)]
pub struct Lease {
    pub until_us: u64,
    pub clock: LogClock,
}

/// What a leader needs to reply to a gateway's reads tentatively.
#[derive(Clone, Copy, Debug)]
pub struct Leadership {
    pub ballot: BallotId,
    /// How many followers must confirm `ballot`.
    pub needed_count: u32,
    pub clock: LogClock,
    /// `clock` is not used after this time. The process may have been paused, and the consensus side
    /// must first take that pause out of the log time.
    pub clock_until_us: u64,
}

#[derive(Default)]
pub struct ToConsensus {
    /// New batches, each with the number of [`Event::BatchesAbandoned`] events that the data side
    /// had seen when it sent the batch. If there has been another such event since, the batch is
    /// dropped, because that event already rejected its requests.
    pub batches: Vec<(u64, BatchBuilder)>,
    /// The number of a new read-confirmation round. It supersedes any earlier rounds that the
    /// consensus side has not picked up yet.
    pub round: Option<u64>,
    /// Whether a read needs a newer timestamp in the log.
    pub wants_time_mark: bool,
    /// The reply to [`Event::CopyStore`].
    pub store_copy: Option<Store>,
    pub states: Vec<State>,
    pub report: Report,
}

/// The data thread's status after its latest iteration.
#[derive(Clone, Copy, Debug, Default)]
pub struct Report {
    /// When that iteration ran.
    pub at_us: u64,
    pub first_unapplied: Slot,
    /// True between [`Event::DropStore`] and [`Event::Install`].
    pub has_dropped_store: bool,
    pub store: StoreStats,
    /// The earliest key expiry time, in log time.
    pub next_deadline_ms: Option<u64>,
    /// The highest read round such that no read is still waiting for it or for an earlier round.
    pub last_closed_round: u64,
    /// Memory used by all client connections.
    pub client_bytes: u64,
    /// Total bytes received from and sent to clients.
    pub network_bytes: u64,
    /// Whether blocked clients or subscribers were recently waiting for writes from other nodes.
    pub has_listeners: bool,
}

/// A callback that receives the reply to an operator's [`store::UsersRequest`].
pub struct UsersReply(Box<dyn FnOnce(UsersOutcome<'_>) + Send>);

/// The user accounts after the request, and the number of connections to this node per password.
pub type UsersOutcome<'a> = Result<(&'a Users, BTreeMap<UserId, u32>), UsersError>;

impl UsersReply {
    pub fn new(receive: impl FnOnce(UsersOutcome<'_>) + Send + 'static) -> UsersReply {
        UsersReply(Box::new(receive))
    }

    pub fn send(self, outcome: UsersOutcome<'_>) {
        self.0(outcome);
    }
}

impl std::fmt::Debug for UsersReply {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("UsersReply")
    }
}

/// A callback that receives the outcome of an operator's [`store::apply::Patch`].
pub struct PatchReply(pub Box<dyn FnOnce(Result<(), PatchFailure>) + Send>);

#[derive(Debug, PartialEq, Eq)]
pub enum PatchFailure {
    /// The patch may even have been applied. A new plan shows that.
    TryAgain(String),
    Final(String),
}

impl std::fmt::Debug for PatchReply {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("PatchReply")
    }
}

impl Service {
    pub fn leads(self) -> bool {
        self.contact == Contact::Leads
    }

    /// Whether new clients should use this node.
    pub fn is_ready(self) -> bool {
        self.not_ready_reason().is_none()
    }

    /// Whether this node executes the requests it receives.
    pub fn serves(self) -> bool {
        matches!(self.contact, Contact::Leads | Contact::Follows)
    }

    /// Whether this node's clients should switch to another node.
    pub fn should_reroute_clients(self) -> bool {
        self.is_stopping || self.is_stalled || !(self.serves() || self.contact == Contact::Electing)
    }

    /// Returns why this node is not ready, or `None` if it is.
    pub fn not_ready_reason(self) -> Option<&'static str> {
        match self.contact {
            _ if self.is_stopping && self.contact != Contact::Removed => {
                Some("This node is stopping")
            }
            _ if self.is_stalled => Some("The data thread does not answer"),
            Contact::Leads | Contact::Follows => None,
            Contact::Electing | Contact::NoLeader => Some("This node reaches no leader"),
            Contact::Behind => Some("This node is behind the leader"),
            Contact::DiskIsFull => Some("The disk of this node is full"),
            Contact::Removed => Some("This node was removed from the cluster"),
        }
    }
}

impl ToData {
    /// Appends the events to `other` and overwrites its other fields with the newer values.
    pub fn merge_into(&mut self, other: &mut ToData) {
        other.events.append(&mut self.events);
        other.consensus_status.clone_from(&self.consensus_status);
        (other.lease, other.spare_bytes) = (self.lease, self.spare_bytes);
        (other.leadership, other.confirmed_ballot) = (self.leadership, self.confirmed_ballot);
    }
}

impl ToConsensus {
    /// Appends the pending batches and requests to `other`, and overwrites its status report.
    pub fn merge_into(&mut self, other: &mut ToConsensus) {
        other.batches.append(&mut self.batches);
        other.round = self.round.take().or(other.round);
        other.wants_time_mark |= std::mem::take(&mut self.wants_time_mark);
        other.store_copy = self.store_copy.take().or(other.store_copy.take());
        other.states.append(&mut self.states);
        other.report = self.report;
    }

    /// Whether a client is waiting on the consensus side. Anything else can wait for that side's
    /// next tick.
    pub fn is_urgent(&self) -> bool {
        !self.batches.is_empty() || self.round.is_some() || self.wants_time_mark
    }
}
