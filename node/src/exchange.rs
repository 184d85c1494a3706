//! Everything that the two halves of a node tell each other. Read this file first.
//!
//! - The **consensus half** (`consensus.rs`) has the replica of the protocol. It treats the
//!   commands of clients as bytes, so no client can delay a heartbeat, a vote or a lease.
//! - The **data half** (`data.rs`) has the store and the clients. It knows no ballots and no peers.
//!
//! Each half runs on its own thread, and neither ever waits for the other. After each iteration, a
//! half moves its message into a mailbox, where it joins the messages that are not taken yet.
//!
//! **Leased reads need no question to the consensus half**, because of two rules:
//! 1. The consensus thread posts [`ToData`] *before* it sends messages to peers. So the mailbox has
//!    a chosen slot before another node can answer a write in it. Also, the mailbox shows the end
//!    of a lease before a successor can lead.
//! 2. The data thread takes [`ToData`] and reads the clock *after* a read has arrived.

use std::collections::BTreeMap;
use std::sync::Arc;

use paxos::{NodeId, Slot};

use crate::log::batch::{Batch, BatchBuilder};
use crate::log::entry::Head;
use crate::log::time::LogClock;
use store::{LoginId, Store, StoreStats, Users, UsersRefusal};

/// A slot, and the hash of a node's state after this slot was applied.
pub type State = (Slot, u128);

#[derive(Default)]
pub struct ToData {
    pub events: Vec<Event>,
    /// The situation of this node after all `events`.
    pub consensus_status: ConsensusStatus,
    pub lease: Option<Lease>,
    /// How much more memory the clients may take, judged by the free memory of the machine.
    pub spare_bytes: Option<u64>,
}

/// The data half handles the events in their order.
pub enum Event {
    /// The next slot of the log. `entry` is `None` if the slot has no effect on the data.
    Chosen {
        slot: Slot,
        entry: Option<ValidEntry>,
    },
    /// The slots from now on are applied with this store version.
    StoreVersion(u32),
    /// The next slot is the first one of a new leader. Its clock may be behind that of the former
    /// leader, so the waiting reads begin again.
    NewLeader,
    /// The store now has all writes that were answered before this read round began. This is also
    /// true for all earlier rounds. `clock_ms` is the log time by the leader's clock.
    RoundConfirmed {
        round: u64,
        clock_ms: u64,
    },
    RoundRefused(u64),
    /// The node gives up all its unexecuted batches. The outcome of the oldest `unknown` batches is
    /// unknown. The others are certainly not executed.
    GaveUp {
        unknown: usize,
    },
    /// The oldest unexecuted batch of this node is covered by a snapshot, so its replies are lost.
    RepliesLost,
    /// Asks for a copy of the store, for a snapshot.
    CopyStore,
    /// A snapshot from a peer will replace the store. The memory may be too small for both.
    DropStore,
    /// The store of that snapshot. It contains the slots below `below`.
    Install {
        below: Slot,
        store: Box<Store>,
    },
}

/// A log entry that is not void, with its batches that are not void.
pub struct ValidEntry {
    pub head: Head,
    /// Each batch, and whether it is the oldest one that the data half has not seen executed.
    pub batches: Vec<(Batch, bool)>,
}

/// What the data half must know to accept or refuse a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsensusStatus {
    pub service: Service,
    /// The leader, or the last known leader.
    pub leader: Option<NodeId>,
    /// The id and the client address of each member.
    pub members: Arc<[(u32, String)]>,
    /// With the setting `redirect`: the client address of a working leader that is another node.
    pub redirect_to: Option<String>,
    /// Whether the disks of the leader or of too many followers are full.
    pub disks_are_full: bool,
    /// Maximum size of the data in this node's memory.
    pub own_bytes_max: Option<u64>,
    /// The lowest such limit that another connected node has.
    pub others_bytes_max: Option<u64>,
    /// The lowest `command_bytes_max` of the members. `None` while the node loads its data.
    pub command_bytes_max: Option<u64>,
    /// A batch of this size takes no more requests. A longer write is sent in parts of this size.
    pub batch_bytes_max: usize,
}

/// Whether this node serves its clients, or why not (`consensus/service.rs`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Service {
    pub contact: Contact,
    /// True from the order to stop. The node still executes the requests that arrive, so that none fails.
    pub is_stopping: bool,
    /// Whether the data thread has not reported for seconds. It executes its requests when it continues.
    pub is_stalled: bool,
}

/// Whether this node can get requests through the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Contact {
    Leads,
    Follows,
    /// This node has just lost its leader, but it reaches a quorum. So it will soon have the next one.
    Electing,
    #[default]
    NoLeader,
    /// The writes of this follower would be executed, but it could not answer them soon.
    Behind,
    /// This follower takes no more entries, because its disk is full and the others have space.
    DiskIsFull,
    Removed,
}

/// The right of a leader to serve reads from its store alone.
#[derive(Clone, Copy, Debug)]
pub struct Lease {
    pub until_us: u64,
    pub clock: LogClock,
}

#[derive(Default)]
pub struct ToConsensus {
    /// New batches, each with the number of [`Event::GaveUp`] that the data half had seen. A batch
    /// with an old number is dropped, because that event has refused it too.
    pub batches: Vec<(u64, BatchBuilder)>,
    /// The number of a new read round. It also stands for earlier rounds that are not taken yet.
    pub round: Option<u64>,
    /// Whether a read needs a newer time stamp in the log.
    pub wants_mark: bool,
    /// The answer to [`Event::CopyStore`].
    pub store_copy: Option<Store>,
    pub states: Vec<State>,
    pub report: Report,
}

/// The situation of the data half after its last iteration.
#[derive(Clone, Copy, Debug, Default)]
pub struct Report {
    /// The time of this iteration.
    pub at_us: u64,
    pub first_unapplied: Slot,
    /// True from [`Event::DropStore`] to [`Event::Install`].
    pub has_dropped_store: bool,
    pub store: StoreStats,
    /// The earliest deadline of a key, in log time.
    pub next_deadline_ms: Option<u64>,
    /// No read waits for this round or an earlier one.
    pub last_closed_round: u64,
    /// Memory of all client connections.
    pub client_bytes: u64,
    /// The bytes from and to all clients so far.
    pub network_bytes: u64,
    /// Whether blocked clients or subscribers have recently waited for the writes of other nodes.
    pub has_listeners: bool,
}

/// The receiver of the answer to an operator's [`store::UsersRequest`].
pub struct UsersAnswer(Box<dyn FnOnce(UsersOutcome<'_>) + Send>);

/// The users after the request, and the number of connections to this node for each password.
pub type UsersOutcome<'a> = Result<(&'a Users, BTreeMap<LoginId, u32>), UsersRefusal>;

impl UsersAnswer {
    pub fn new(receive: impl FnOnce(UsersOutcome<'_>) + Send + 'static) -> UsersAnswer {
        UsersAnswer(Box::new(receive))
    }

    pub fn send(self, outcome: UsersOutcome<'_>) {
        self.0(outcome);
    }
}

impl std::fmt::Debug for UsersAnswer {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("UsersAnswer")
    }
}

impl Service {
    pub fn leads(self) -> bool {
        self.contact == Contact::Leads
    }

    /// Whether new clients should use this node.
    pub fn is_ready(self) -> bool {
        self.why_not().is_none()
    }

    /// Whether this node executes the requests that it has received.
    pub fn serves(self) -> bool {
        matches!(self.contact, Contact::Leads | Contact::Follows)
    }

    /// Whether the clients of this node should move to another node.
    pub fn sends_clients_away(self) -> bool {
        self.is_stopping || self.is_stalled || !(self.serves() || self.contact == Contact::Electing)
    }

    /// Returns `None` if this node is ready.
    pub fn why_not(self) -> Option<&'static str> {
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
    /// Moves the events to the end of `other`, and replaces its older values.
    pub fn move_to(&mut self, other: &mut ToData) {
        other.events.append(&mut self.events);
        other.consensus_status.clone_from(&self.consensus_status);
        (other.lease, other.spare_bytes) = (self.lease, self.spare_bytes);
    }
}

impl ToConsensus {
    /// Moves the requests to the end of `other`, and replaces its older report.
    pub fn move_to(&mut self, other: &mut ToConsensus) {
        other.batches.append(&mut self.batches);
        other.round = self.round.take().or(other.round);
        other.wants_mark |= std::mem::take(&mut self.wants_mark);
        other.store_copy = self.store_copy.take().or(other.store_copy.take());
        other.states.append(&mut self.states);
        other.report = self.report;
    }

    /// Whether a client waits for the consensus half. The rest can wait for its next tick.
    pub fn is_urgent(&self) -> bool {
        !self.batches.is_empty() || self.round.is_some() || self.wants_mark
    }
}
