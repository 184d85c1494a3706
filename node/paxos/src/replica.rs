//! A replica: one node's acceptor, proposer and learner, which share a single log.
//!
//! This file contains the entry points that the event loop calls. Each submodule implements one of
//! the replica's responsibilities and defines the state that it needs. Incoming messages are
//! handled in `dispatch`.
//!
//! A node treats its own votes like any other node's: it sends them to itself as messages. Such a
//! message is held back until the journal records that it depends on are durable.

mod catch_up;
mod dispatch;
mod eviction;
mod failovers;
mod follower_reads;
mod invariants;
mod journal_state;
mod leadership_transfer;
mod learning;
mod leasing;
mod membership;
mod outbox;
mod proposing;
mod queries;
mod removal;
mod start;
mod tentative_reads;
mod timers;

use bytes::Bytes;
use rules::{required, rule};

use crate::acceptor::{Acceptor, Trimmed};
use crate::ballot::{Ballot, NodeId, Slot};
use crate::configuration::Configuration;
use crate::election::{Election, ResourceUsage};
use crate::evicted::Evicted;
use crate::learner::Learner;
use crate::lease::{Granter, Holder};
use crate::message::{BatchId, Envelope, Message, Value};
use crate::output::{Deposed, Output, Position, ReadId, Record};
use crate::proposer::Proposer;
use crate::read_index::{ReadIndex, Requester};
use crate::settings::{Now, Settings};

use catch_up::CatchUp;
use failovers::Failovers;
use follower_reads::FollowerReads;
use journal_state::JournalState;
use leadership_transfer::Released;
pub use leadership_transfer::TransferRejection;
use membership::Membership;
pub use start::OnDisk;

/// Why a batch or a read was rejected. A rejected request was not executed and never will be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// This node is not the leader. `leader` is the leader that it follows, if any.
    NotLeading { leader: Option<NodeId> },
    /// Too much data is in flight, or a leadership transfer or configuration change is in progress.
    WindowFull,
}

/// This node's view of one peer, for the HTTP endpoints and metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerView {
    pub node: NodeId,
    /// True if this node and the peer have recently exchanged heartbeats in both directions.
    pub connected: bool,
    pub round_trip_us: Option<u64>,
    /// The peer's first unchosen slot, as it last reported.
    pub first_unchosen: Slot,
    pub can_accept: bool,
}

/// The protocol state machine of one node. Every call takes the current time and appends its
/// effects to an [`Output`].
///
/// Invariants:
/// - While this node is the leader or a candidate, its own acceptor has promised this node's ballot
///   and no higher one.
/// - Entries are added to `Output::applicable` in slot order. The next one is the entry in slot
///   `learner.first_unchosen`.
/// - While the store is being replaced with a snapshot, this node is neither the leader nor a
///   candidate.
#[derive(Clone, Debug)]
pub struct Replica {
    settings: Settings,
    /// The newest chosen configuration that this node knows.
    configuration: Configuration,
    membership: Membership,
    acceptor: Acceptor,
    /// The slots whose entries were evicted from memory but are still in the journal. The range
    /// ends at `acceptor.first_kept`.
    evicted: Evicted,
    proposer: Proposer,
    learner: Learner,
    ids: Ids,
    election: Election,
    failovers: Failovers,
    leases: Leases,
    /// Set when this node releases its ballot in a leadership transfer. Cleared when another node
    /// becomes leader or the transfer times out.
    released: Option<Released>,
    read_index: ReadIndex,
    follower_reads: FollowerReads,
    journal: JournalState,
    catch_up: CatchUp,
    /// The leader that was last reported to the event loop, so that only changes are reported.
    reported_leader: Option<NodeId>,
    /// A wall-clock reading that replaces this node's wall clock, and the moment that it refers to.
    wall_clock_override: Option<Now>,
    /// The time that the event loop passed to the current call into the replica.
    now: Now,
    /// Collects the output of the current call into the replica. Empty between calls.
    output: Output,
}

/// The counters that make each new ballot and batch id unique.
#[derive(Clone, Debug)]
struct Ids {
    /// The highest ballot that this node has seen. Its next ballot will be higher.
    highest_seen: Ballot,
    /// The number of batches that this process has proposed.
    batch_count: u64,
}

#[derive(Clone, Debug)]
struct Leases {
    /// The leases that this node grants to other leaders.
    granter: Granter,
    /// The lease that this node holds while it is the leader.
    holder: Holder,
}

impl Replica {
    /// Runs `act`, the body of an entry point called by the event loop. For the duration of `act`,
    /// `self.now` and `self.output` hold the arguments `now` and `output`.
    fn call<T>(&mut self, now: Now, output: &mut Output, act: impl FnOnce(&mut Replica) -> T) -> T {
        self.now = Now { wall_ms: self.wall_ms(now), ..now };
        std::mem::swap(&mut self.output, output);
        self.detect_pause();
        let result = act(self);
        std::mem::swap(&mut self.output, output);
        result
    }

    fn wall_ms(&self, now: Now) -> u64 {
        self.wall_clock_override.map_or(now.wall_ms, |reading| {
            reading.wall_ms.saturating_add(now.mono_us.saturating_sub(reading.mono_us) / 1_000)
        })
    }

    fn since_us(&self, at_us: u64) -> u64 {
        self.now.mono_us.saturating_sub(at_us)
    }

    fn next_ballot(&self) -> Ballot {
        Ballot::next(self.ids.highest_seen, self.configuration.number, self.settings.id)
    }

    fn new_batch_id(&mut self) -> BatchId {
        self.ids.batch_count += 1;
        BatchId { incarnation: self.settings.incarnation, counter: self.ids.batch_count }
    }

    fn is_voter(&self) -> bool {
        self.configuration.is_voter(self.settings.id)
    }

    /// Processes one message from a peer.
    pub fn step(&mut self, now: Now, envelope: Envelope, output: &mut Output) {
        self.call(now, output, |replica| {
            let (Envelope { from, to, message }, own) = (envelope, replica.settings.id);
            assert!(to == own, "a message for {to} reached {own}");
            // Ignore most messages from non-members, so that they cannot disrupt the cluster.
            // (Paxos is safe without this check.)
            if required!(BallotNeedsCurrentQuorum, replica.should_process(from, &message)) {
                replica.dispatch(from, message);
            } else if replica.configuration.removed.contains(&from) {
                replica.on_removed_member(from, &message);
            }
            replica.after_step();
        });
    }

    /// Runs time-based work. Call this no later than [`Replica::next_due_us`]. Calling it every 5
    /// ms is always sufficient.
    pub fn tick(&mut self, now: Now, output: &mut Output) {
        self.call(now, output, |replica| {
            replica.election.last_tick_us = now.mono_us;
            replica.election.compare_round_trips(now.mono_us, &replica.configuration);
            replica.run_election();
            replica.continue_transfer();
            let is_steady_state = replica.is_steady_state(now);
            if replica.election.heartbeat_is_due(now.mono_us, is_steady_state) {
                replica.send_heartbeats();
            }
            replica.resend_unacknowledged();
            replica.deliver_chosen();
            replica.resend_read_requests();
            replica.request_missing();
            replica.announce_removal();
            if replica.since_us(replica.journal.chosen_checked_us)
                >= replica.settings.timing.resend_us
            {
                replica.record_chosen_below();
            }
            replica.after_step();
        });
    }

    /// Call this once all journal records up to `position` are durable. It releases the messages
    /// that were waiting for those records.
    pub fn durable(&mut self, now: Now, position: Position, output: &mut Output) {
        self.call(now, output, |replica| {
            let journal = &mut replica.journal;
            assert!(position <= journal.written, "position {position:?} was never written");
            journal.synced = journal.synced.max(position);
            replica.after_step();
        });
    }

    /// Proposes a batch in the next free slot and returns its id. The id later appears in the
    /// chosen entry, in `Output::lost` (not executed), or in `Output::unknown` (outcome unknown).
    pub fn propose(
        &mut self,
        now: Now,
        payload: Bytes,
        output: &mut Output,
    ) -> Result<BatchId, Rejection> {
        self.call(now, output, |replica| {
            let Proposer::Leading(leading) = &replica.proposer else {
                return Err(Rejection::NotLeading { leader: replica.leader() });
            };
            if !leading.has_room_for(payload.len(), replica.settings.limits) {
                return Err(Rejection::WindowFull);
            }
            let slot = leading.next_slot;
            let id = replica.new_batch_id();
            replica.learner.propose(slot, id);
            replica.propose_value(slot, Value::Batch { id, payload });
            replica.after_step();
            Ok(id)
        })
    }

    /// Requests permission to serve a linearizable read. A quorum round that starts after this call
    /// confirms that this node is still the leader, after which the read appears in
    /// `Output::reads`.
    pub fn read(&mut self, now: Now, id: ReadId, output: &mut Output) -> Result<(), Rejection> {
        self.call(now, output, |replica| {
            let Proposer::Leading(leading) = &replica.proposer else {
                return Err(Rejection::NotLeading { leader: replica.leader() });
            };
            let slot = replica.current_read_index(leading.own_slot);
            replica.read_index.add(Requester::Own(id), slot);
            replica.after_step();
            Ok(())
        })
    }

    /// Starts phase 1 immediately, bypassing the usual election conditions. Used only by tests.
    /// Returns false if this node cannot become leader because it is not a voter, has no store, or
    /// has to catch up first.
    pub fn take_over(&mut self, now: Now, output: &mut Output) -> bool {
        self.call(now, output, |replica| {
            if rule!(RemovedMembersTakeNoPart, !replica.is_voter()) {
                return false;
            }
            replica.end_ballot(Deposed::GaveUp);
            replica.begin_candidacy(None);
            replica.after_step();
            replica.proposer.ballot().is_some() || replica.leases.granter.has_pending_candidacy
        })
    }

    /// Sets whether this node can accept proposals. It cannot while its disk is stalled, for
    /// example.
    pub fn set_can_accept(&mut self, can_accept: bool) {
        self.election.health.can_accept = can_accept;
    }

    /// Sets whether the disk is nearly full. See [`Replica::is_needed_for_quorum`].
    pub fn set_full(&mut self, full: bool) {
        self.election.health.disk_full = full;
    }

    /// Sets the maximum size of this node's in-memory data, or 0 for no limit. See
    /// [`Replica::data_bytes_max_of_others`].
    pub fn set_data_bytes_max(&mut self, bytes: u64) {
        self.election.health.data_bytes_max = bytes;
    }

    /// Sets the maximum size of a client command. See [`Replica::command_bytes_max_of_others`].
    pub fn set_command_bytes_max(&mut self, bytes: u64) {
        self.election.health.command_bytes_max = bytes;
    }

    /// Sets whether this node wants to be notified of every chosen slot immediately. Heartbeats
    /// pass this request on to the leader. See [`Replica::peers_that_want_reports`].
    pub fn set_wants_reports(&mut self, wants: bool) {
        self.election.health.wants_reports = wants;
    }

    /// With `Some`, this node ignores its wall clock. It reports this reading instead, advanced by
    /// its monotonic clock.
    pub fn override_wall_clock(&mut self, reading: Option<Now>) {
        self.wall_clock_override = reading;
    }

    /// Sets whether this node's store lags far behind its log. Heartbeats report this to the other
    /// nodes. See [`Replica::needs_lagging_stores`].
    pub fn set_store_lags(&mut self, lags: bool) {
        self.election.health.store_lags = lags;
    }

    /// Sets this process's resource usage since startup. Call this several times per second. A
    /// heavily loaded leader keeps its leadership even if it is slow.
    pub fn set_resource_usage(&mut self, usage: ResourceUsage) {
        self.election.slowness.usage = usage;
    }

    /// Call this when a connection to `peer` closes. If `peer` was the leader, this node
    /// immediately probes which peers are reachable. A closed connection never ends a lease.
    pub fn disconnected(&mut self, now: Now, peer: NodeId, output: &mut Output) {
        self.call(now, output, |replica| {
            // Forget the peer's store version, because the peer may reconnect running a different
            // release.
            replica.membership.store_versions.remove(&peer);
            let was_leader = replica.election.on_disconnected(peer);
            if was_leader {
                replica.report_leader();
                replica.send_heartbeats();
                for other in replica.other_members() {
                    replica.send(other, Message::Ping);
                }
                replica.run_election();
            }
            replica.after_step();
        });
    }

    pub fn store_version_newest(&self) -> u32 {
        self.settings.store_version_newest
    }

    /// Records the newest store version that `peer`'s binary supports, if known.
    pub fn set_peer_store_version(&mut self, peer: NodeId, store_version_newest: Option<u32>) {
        self.membership.store_versions.insert(peer, store_version_newest);
    }

    /// Call this when a connection to `peer` opens. Resends messages that may have been lost.
    pub fn connected(&mut self, now: Now, peer: NodeId, output: &mut Output) {
        self.call(now, output, |replica| {
            if !replica.configuration.contains(peer) || peer == replica.settings.id {
                return;
            }
            if let Some(known) = replica.election.peers.get_mut(&peer) {
                known.on_new_connection();
                known.first_kept = Slot::ZERO;
            }
            replica.send_heartbeat(peer);
            let Some(leading) = replica.proposer.leading() else { return };
            let (ballot, chosen_below) = (leading.ballot, leading.chosen_below);
            for (slot, value) in leading.not_accepted_by(peer) {
                replica.send(peer, Message::Accept { ballot, slot, value, chosen_below });
            }
        });
    }

    /// Removes all entries below `first_kept`, which a durable snapshot must cover. Once the
    /// `TrimmedBelow` record is durable, the journal may delete the segments that hold those
    /// entries.
    pub fn trim(&mut self, first_kept: Slot, output: &mut Output) -> Trimmed {
        let first_unchosen = self.learner.first_unchosen;
        assert!(
            first_kept <= first_unchosen,
            "cannot trim below {first_kept}: only slots below {first_unchosen} are chosen"
        );
        // Journal the new trim position even if the acceptor has no entries to remove. After a
        // restart, the journal may still hold old entries that the acceptor did not load.
        if first_kept > self.journal.trimmed_below {
            self.call(self.now, output, |replica| replica.record_trimmed_below(first_kept));
        }
        self.evicted.trim(first_kept);
        self.acceptor.trim(first_kept)
    }

    /// Call this before the event loop replaces its store with a durable snapshot from a peer.
    /// Until [`Replica::install`], this node still votes and learns chosen entries, but it does not
    /// act as leader or deliver entries to the event loop.
    pub fn discard_store(&mut self, now: Now, output: &mut Output) {
        self.call(now, output, |replica| {
            replica.end_ballot(Deposed::Superseded);
            replica.learner.has_store = false;
            replica.after_step();
        });
    }

    /// Call this once a peer's snapshot of all slots below `below` is durable and loaded into the
    /// store. A snapshot that is not newer than this node's state is ignored (PITFALLS 69).
    pub fn install(
        &mut self,
        now: Now,
        below: Slot,
        configuration: Configuration,
        output: &mut Output,
    ) -> Trimmed {
        self.call(now, output, |replica| {
            replica.learner.has_store = true;
            if rule!(OldSnapshotIsIgnored, below <= replica.learner.first_unchosen) {
                return Trimmed::default();
            }
            let leading = replica.proposer.leading();
            if leading.is_some_and(|leading| leading.chosen_below < below) {
                replica.end_ballot(Deposed::Superseded);
            }
            replica.output.unknown.extend(replica.learner.install(below));
            replica.journal.chosen_below = below;
            let trimmed = replica.acceptor.trim(below);
            replica.evicted.trim(below);
            replica.record_trimmed_below(below);
            if configuration.number > replica.configuration.number {
                replica.adopt_configuration(configuration);
            }
            replica.catch_up.progress_us = replica.now.mono_us;
            replica.deliver_chosen();
            replica.after_step();
            trimmed
        })
    }

    /// Returns a checkpoint, the records that start a new journal segment: the state that must
    /// survive the deletion of older segments. Call this before the replica produces the records
    /// that will follow the checkpoint, because the journal fsyncs the checkpoint first. A
    /// checkpoint taken later could contain a new configuration, and a crash could then preserve
    /// that configuration but lose the slots below it.
    pub fn checkpoint(&self) -> Vec<Record> {
        vec![
            Record::Promised(self.acceptor.promised),
            Record::TrimmedBelow(self.journal.trimmed_below),
            Record::Configuration(self.configuration.clone()),
        ]
    }

    /// True if [`Replica::checkpoint`] would return `records`. This is much faster than building a
    /// checkpoint and comparing it.
    pub fn has_checkpoint(&self, records: &[Record]) -> bool {
        matches!(
            records,
            [Record::Promised(promised), Record::TrimmedBelow(below), Record::Configuration(known)]
                if *promised == self.acceptor.promised
                    && *below == self.journal.trimmed_below
                    && *known == self.configuration
        )
    }
}
