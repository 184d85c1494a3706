//! One node of the protocol: an acceptor, a proposer and a learner that share one log.
//!
//! This file holds the functions that the event loop calls. Each submodule does one task of the
//! replica, and defines the type with the state of this task. Messages arrive in `dispatch`.
//!
//! A node treats its own votes like the votes of other nodes: it sends them to itself as messages.
//! Such a message waits until the journal has synced the records that it depends on.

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
mod timers;

use bytes::Bytes;
use rules::{required, rule};

use crate::acceptor::{Acceptor, Trimmed};
use crate::ballot::{Ballot, NodeId, Slot};
use crate::configuration::Configuration;
use crate::election::{Election, Work};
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
pub use leadership_transfer::HandoverRefusal;
use leadership_transfer::Released;
use membership::Membership;
pub use start::OnDisk;

/// Why a batch or a read was refused. A refused request was not executed and never will be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// This node does not lead. `leader` is the leader that it follows, if there is one.
    NotLeading { leader: Option<NodeId> },
    /// Too much data is in flight, or a leadership transfer or a configuration change is under way.
    WindowFull,
}

/// The information that this node has about one peer, for the HTTP pages and the metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerView {
    pub node: NodeId,
    /// Heartbeats between this node and the peer have recently arrived in both directions.
    pub connected: bool,
    pub round_trip_us: Option<u64>,
    /// The first slot that is not chosen yet, according to the peer's last report.
    pub first_unchosen: Slot,
    pub can_accept: bool,
}

/// One node of the protocol. Every call takes the current time and fills an [`Output`].
///
/// Invariants:
/// - While this node leads or runs phase 1, its own acceptor has promised this node's ballot and no
///   higher one.
/// - Entries enter `Output::applicable` in slot order. The next entry is the one in slot
///   `learner.first_unchosen`.
/// - While a snapshot replaces the store, this node neither leads nor runs phase 1.
#[derive(Clone, Debug)]
pub struct Replica {
    settings: Settings,
    /// The newest chosen configuration that this node knows.
    configuration: Configuration,
    membership: Membership,
    acceptor: Acceptor,
    /// These slots end at `acceptor.first_kept`.
    evicted: Evicted,
    proposer: Proposer,
    learner: Learner,
    ids: Ids,
    election: Election,
    failovers: Failovers,
    leases: Leases,
    /// Set when this node gives up its ballot in a leadership transfer. `None` again when another
    /// node leads, or when the time limit has passed.
    released: Option<Released>,
    read_index: ReadIndex,
    follower_reads: FollowerReads,
    journal: JournalState,
    catch_up: CatchUp,
    /// The leader that was last reported to the event loop, so that only changes are reported.
    reported_leader: Option<NodeId>,
    /// The time of the current call.
    now: Now,
    /// The output of the current call. Empty between two calls.
    output: Output,
}

/// The counters that make each new ballot and each new batch id different from all earlier ones.
#[derive(Clone, Debug)]
struct Ids {
    /// The highest ballot that this node has seen. The next ballot that it starts is higher.
    highest_seen: Ballot,
    /// The number of batches that this process has proposed.
    batch_count: u64,
}

#[derive(Clone, Debug)]
struct Leases {
    /// The leases that this node grants to other leaders.
    granter: Granter,
    /// The lease that this node has while it leads.
    holder: Holder,
}

impl Replica {
    /// Runs `act`, the body of a function that the event loop has called. Until `act` ends,
    /// `self.now` and `self.output` hold the arguments `now` and `output`.
    fn call<T>(&mut self, now: Now, output: &mut Output, act: impl FnOnce(&mut Replica) -> T) -> T {
        self.now = now;
        std::mem::swap(&mut self.output, output);
        self.detect_pause();
        let result = act(self);
        std::mem::swap(&mut self.output, output);
        result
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
            // Ignore most messages of nodes that are not members, so that they cannot disturb the
            // cluster. (Paxos is safe without this check.)
            if required!(BallotNeedsCurrentQuorum, replica.listens_to(from, &message)) {
                replica.dispatch(from, message);
            } else if replica.configuration.removed.contains(&from) {
                replica.on_former_member(from, &message);
            }
            replica.after_step();
        });
    }

    /// Does the work that depends on time. Call this function at the time that
    /// [`Replica::next_due_us`] returns, or earlier. A call every 5 ms is always sufficient.
    pub fn tick(&mut self, now: Now, output: &mut Output) {
        self.call(now, output, |replica| {
            replica.election.last_tick_us = now.mono_us;
            replica.election.compare_paces(now.mono_us, &replica.configuration);
            replica.run_election();
            replica.continue_transfer();
            let is_undisturbed = replica.is_undisturbed(now);
            if replica.election.heartbeat_is_due(now.mono_us, is_undisturbed) {
                replica.send_heartbeats();
            }
            replica.resend_unanswered();
            replica.deliver_chosen();
            replica.resend_read_requests();
            replica.ask_for_missing();
            replica.announce_removal();
            if replica.since_us(replica.journal.chosen_checked_us)
                >= replica.settings.timing.resend_us
            {
                replica.record_chosen_below();
            }
            replica.after_step();
        });
    }

    /// Call this function when the journal has synced all records up to `position`. The messages
    /// that waited for these records can then be sent.
    pub fn durable(&mut self, now: Now, position: Position, output: &mut Output) {
        self.call(now, output, |replica| {
            let journal = &mut replica.journal;
            assert!(position <= journal.written, "position {position:?} was never written");
            journal.synced = journal.synced.max(position);
            replica.after_step();
        });
    }

    /// Proposes a batch in the next free slot and returns its id. The id appears again in the
    /// chosen entry, in `Output::lost` (not executed), or in `Output::unknown` (unknown outcome).
    pub fn propose(
        &mut self,
        now: Now,
        payload: Bytes,
        output: &mut Output,
    ) -> Result<BatchId, Refusal> {
        self.call(now, output, |replica| {
            let Proposer::Leading(leading) = &replica.proposer else {
                return Err(Refusal::NotLeading { leader: replica.leader() });
            };
            if !leading.has_room_for(payload.len(), replica.settings.limits) {
                return Err(Refusal::WindowFull);
            }
            let slot = leading.next_slot;
            let id = replica.new_batch_id();
            replica.learner.propose(slot, id);
            replica.propose_value(slot, Value::Batch { id, payload });
            replica.after_step();
            Ok(id)
        })
    }

    /// Asks for permission to serve a linearizable read. A quorum round that starts after this call
    /// confirms that this node still leads. After the round, the read appears in `Output::reads`.
    pub fn read(&mut self, now: Now, id: ReadId, output: &mut Output) -> Result<(), Refusal> {
        self.call(now, output, |replica| {
            let Proposer::Leading(leading) = &replica.proposer else {
                return Err(Refusal::NotLeading { leader: replica.leader() });
            };
            let slot = replica.read_point(leading.own_slot);
            replica.read_index.add(Requester::Own(id), slot);
            replica.after_step();
            Ok(())
        })
    }

    /// Starts phase 1 now, without the usual conditions of the election. Only tests call this
    /// function. Returns false if this node cannot lead: it is no voter, has no store, or has to
    /// catch up first.
    pub fn take_over(&mut self, now: Now, output: &mut Output) -> bool {
        self.call(now, output, |replica| {
            if rule!(RemovedMembersTakeNoPart, !replica.is_voter()) {
                return false;
            }
            replica.end_ballot(Deposed::GaveUp);
            replica.begin_candidacy(None);
            replica.after_step();
            replica.proposer.ballot().is_some() || replica.leases.granter.candidacy_waits
        })
    }

    /// Sets whether this node can accept proposals. It cannot, for example, while its disk hangs.
    pub fn set_can_accept(&mut self, can_accept: bool) {
        self.election.health.can_accept = can_accept;
    }

    /// Sets whether the disk is nearly full. See [`Replica::is_needed`].
    pub fn set_full(&mut self, full: bool) {
        self.election.health.disk_full = full;
    }

    /// Sets the maximum size of the data in this node's memory; 0 for no limit. See
    /// [`Replica::data_bytes_max_of_others`].
    pub fn set_data_bytes_max(&mut self, bytes: u64) {
        self.election.health.data_bytes_max = bytes;
    }

    /// Sets the maximum size of a command. See [`Replica::command_bytes_max_of_others`].
    pub fn set_command_bytes_max(&mut self, bytes: u64) {
        self.election.health.command_bytes_max = bytes;
    }

    /// Sets whether this node wants to learn of each chosen slot at once. Heartbeats tell the leader: see
    /// [`Replica::peers_that_want_reports`].
    pub fn set_wants_reports(&mut self, wants: bool) {
        self.election.health.wants_reports = wants;
    }

    /// Sets whether this node's store is far behind its log. Heartbeats tell the other nodes: see
    /// [`Replica::needs_lagging_stores`].
    pub fn set_store_lags(&mut self, lags: bool) {
        self.election.health.store_lags = lags;
    }

    /// Sets what this process has used since its start. Call this function several times a second. A
    /// leader with much work stays, even if it is slow.
    pub fn set_work(&mut self, work: Work) {
        self.election.slowness.work = work;
    }

    /// Call this function when a connection to `peer` has closed. If `peer` was the leader, this
    /// node immediately checks which peers are reachable. A closed connection never ends a lease.
    pub fn disconnected(&mut self, now: Now, peer: NodeId, output: &mut Output) {
        self.call(now, output, |replica| {
            // Forget the peer's version, because the peer may return with another release.
            replica.membership.store_versions.remove(&peer);
            let was_leader = replica.election.on_disconnected(peer);
            if was_leader {
                replica.report_leader();
                replica.send_heartbeats();
                for other in replica.others() {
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

    /// Stores the newest store version that the program of `peer` supports, if it is known.
    pub fn introduced(&mut self, peer: NodeId, store_version_newest: Option<u32>) {
        self.membership.store_versions.insert(peer, store_version_newest);
    }

    /// Call this when a connection to `peer` has opened. Repeats messages that may have been lost.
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

    /// Removes all entries below `first_kept`, because a synced snapshot covers them. When the
    /// record of this trim is synced, the journal may delete the segments with these entries.
    pub fn trim(&mut self, first_kept: Slot, output: &mut Output) -> Trimmed {
        let first_unchosen = self.learner.first_unchosen;
        assert!(
            first_kept <= first_unchosen,
            "cannot trim below {first_kept}: only slots below {first_unchosen} are chosen"
        );
        // Write the record even if the acceptor has nothing to remove. After a restart, the journal
        // may still hold old entries that the acceptor did not load.
        if first_kept > self.journal.trimmed_below {
            self.call(self.now, output, |replica| replica.record_trimmed_below(first_kept));
        }
        self.evicted.trim(first_kept);
        self.acceptor.trim(first_kept)
    }

    /// Call this function before the event loop replaces its store with a synced snapshot from a
    /// peer. Until [`Replica::install`], this node still votes and learns chosen entries. But it
    /// does not lead, and gives the event loop no entries to apply.
    pub fn give_up_store(&mut self, now: Now, output: &mut Output) {
        self.call(now, output, |replica| {
            replica.end_ballot(Deposed::Outvoted);
            replica.learner.has_store = false;
            replica.after_step();
        });
    }

    /// Call this function when a peer's snapshot of all slots below `below` is synced and loaded
    /// into the store. A snapshot that is not newer than this node's state changes nothing
    /// (PITFALLS 69).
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
                replica.end_ballot(Deposed::Outvoted);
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

    /// Returns the first records of a new journal segment: the state that must survive when older
    /// segments are deleted. Call this function before the replica creates further records, because
    /// the journal syncs the returned state first. Otherwise, after a crash, the journal could
    /// contain a configuration but lack the slots below it.
    pub fn checkpoint(&self) -> Vec<Record> {
        vec![
            Record::Promised(self.acceptor.promised),
            Record::TrimmedBelow(self.journal.trimmed_below),
            Record::Configuration(self.configuration.clone()),
        ]
    }

    /// Whether [`Replica::checkpoint`] would return these records. This is much faster.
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
