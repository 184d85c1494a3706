//! The data half of a node, without sockets, files and clocks. [`Data`] has the store and the
//! requests of the clients. `exchange.rs` has its messages from and to the consensus half.
//!
//! The data thread first passes on new requests ([`Data::command`]). Then it calls [`Data::turn`]
//! once, posts [`Data::to_consensus`], and does the I/O in the returned [`Effects`].
//!
//! - A write joins the open batch (`batching.rs`). When the batch comes back in a chosen slot, the
//!   store executes it, and the client gets its reply (`apply.rs`). A write that is longer than a batch
//!   goes in parts (`batching/long_writes.rs`).
//! - A read is confirmed by the leader, and served from the store (`reads.rs`). If an earlier write
//!   of its connection is not applied yet, it joins a batch instead, so that it sees the write.
//! - While there is no leader, a new request waits, by default for at most five seconds. Then the
//!   client gets an error, which means that the request was not executed (`held_requests.rs`).
//! - A command such as `BLPOP` sleeps until a log entry changes its key (`blocking.rs`). Subscribers get
//!   the messages of each log entry (`messages.rs`).
//! - Clients that cache replies are told when their keys change (`tracking.rs`).
//! - A gateway's write and the commands behind it are one numbered log command (`chunk_plan.rs`).
//! - Long reads, and the dry runs of long writes, use copies of the store (`jobs.rs`).
//! - Operators change the users through the log (`users.rs`).
//! - Gateways put their own requests between the commands of their clients (`gateway.rs`).
//!
//! A request arrives in `requests.rs`. `route.rs` decides where it goes or why it is held, and
//! `dispatch.rs` sends it there. The files with methods of [`Data`] call each other in one direction only.
//! The other files are *parts*: each owns its state, and does not know [`Data`].

mod admission;
mod apply;
mod background;
mod batching;
mod blocking;
mod changes;
mod chunk_plan;
pub mod clients;
mod confirmed_reads;
mod dispatch;
mod gateway;
mod held_requests;
mod hold;
mod jobs;
mod messages;
mod monitors;
mod name_index;
mod reads;
mod reply_cache;
mod requests;
mod route;
mod tracking;
mod transactions;
mod users;
mod write_logging;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use config::Behaviour;
use paxos::{Now, Slot};
use rand::{SeedableRng, rngs::SmallRng};
use rules::rule;

use self::background::Background;
use self::batching::Batches;
use self::blocking::Blocking;
use self::clients::{Client, ClientId, Clients, Stage};
pub use self::gateway::Profile;
pub use self::hold::Hold;
pub use self::jobs::{FinishedJob, Job};
pub use self::messages::MessageCounts;
use self::messages::Messages;
use self::monitors::Monitors;
use self::reads::{PendingReads, ReadPath, Wait};
use self::reply_cache::ReplyCache;
use self::tracking::Trackers;
pub use self::users::Deferred;
use self::write_logging::WriteLogging;
use crate::exchange::{ConsensusStatus, Event, Lease, Report, ToConsensus, ToData};
use crate::os::{crash, memory};
use store::commands::TrackingStats;
use store::resp::{Reply, ReplyWriter};
use store::{Store, Users};

/// Time between two ticks while a request waits. A tick checks the time limits.
const TICK_US: u64 = 5_000;
/// Time between two ticks of an idle data half.
const IDLE_TICK_US: u64 = 1_000_000;

/// A node still counts as having listeners for this long, because a worker waits again after its job.
const LISTENS_US: u64 = 10_000_000;
const SNAPSHOT: &str = "this node gets a snapshot instead of the log";

/// The work with sockets and threads that has to be done after one iteration.
#[derive(Default)]
pub struct Effects {
    /// Connections with replies to write.
    pub dirty: Vec<ClientId>,
    /// Connections that were refused because this node cannot serve. Close them after their replies: most
    /// libraries look for another node only when their connection ends.
    pub sent_away: BTreeSet<ClientId>,
    /// Whether the store was dropped, so that its memory can go back to the kernel.
    pub has_dropped_store: bool,
    /// Whether the next iteration has work to do already, so that it need not wait for an event.
    pub more: bool,
}

/// Counters for the metrics. A read is counted when it is answered.
#[derive(Debug, Default)]
pub struct Counts {
    /// Reads that were confirmed by a quorum round or executed in a batch.
    pub reads_served: u64,
    pub reads_leased: u64,
    /// Reads that this node served as a follower.
    pub reads_followed: u64,
    /// How many requests were held, for each [`Hold`]. A request counts again if its reason changes.
    pub held: [u64; Hold::ALL.len()],
    pub held_refused: u64,
    pub failed_logins: u64,
    /// Unlike `rejected_connections` of `INFO`, this number is never reset.
    pub clients_rejected: u64,
}

impl Counts {
    /// Counts a read that was answered without a log entry.
    fn add_read(&mut self, path: ReadPath) {
        *match path {
            ReadPath::Round => &mut self.reads_served,
            ReadPath::Lease => &mut self.reads_leased,
            ReadPath::Follower => &mut self.reads_followed,
        } += 1;
    }
}

pub struct Data {
    pub store: Store,
    pub clients: Clients,
    pub to_consensus: ToConsensus,
    pub consensus_status: ConsensusStatus,
    pub profile: Profile,
    /// Set this during [`Data::command`] if further bytes of its client have arrived: the command is not alone.
    pub has_more_input: bool,
    /// The slot of the last write that has come from a gateway through this node.
    last_link_write_slot: u64,
    first_unapplied: Slot,
    has_dropped_store: bool,
    batches: Batches,
    reads: PendingReads,
    last_tick_us: u64,
    pub counts: Counts,
    reply_cache: ReplyCache,
    monitors: Monitors,
    write_logging: WriteLogging,
    blocking: Blocking,
    messages: Messages,
    /// See [`Effects::sent_away`].
    sent_away: BTreeSet<ClientId>,
    trackers: Trackers,
    background: Background,
    /// The closed connections for which [`Client::outlives_socket`] was true.
    lingering: BTreeSet<ClientId>,
    /// The users of the store. They stay while the store is dropped for a snapshot.
    users: Arc<Users>,
    deferred: Vec<Deferred>,
    /// When this node has last been able to serve its clients.
    served_us: u64,
    /// See [`Report::has_listeners`].
    listens_until_us: u64,
    behaviour: Behaviour,
    random: SmallRng,
    /// The store writes each reply here, so that a short one needs no new memory.
    reply: ReplyWriter,
    /// Like `reply`, for a read that `admission.rs` tries. Only its length is used.
    tried_reply: RefCell<ReplyWriter>,
}

impl Data {
    /// `store` contains the slots below `below`.
    pub fn new(below: Slot, store: Store, behaviour: Behaviour, seed: u64) -> Data {
        let mut clients = Clients::default();
        clients.table.memory.limit_bytes(behaviour.clients_bytes_max);
        let mut data = Data {
            store: Store::new(),
            clients,
            to_consensus: ToConsensus::default(),
            consensus_status: ConsensusStatus::default(),
            profile: Profile::default(),
            has_more_input: false,
            last_link_write_slot: 0,
            first_unapplied: below,
            has_dropped_store: false,
            batches: Batches::default(),
            reads: PendingReads::default(),
            last_tick_us: 0,
            counts: Counts::default(),
            reply_cache: ReplyCache::default(),
            monitors: Monitors::default(),
            write_logging: WriteLogging::default(),
            blocking: Blocking::default(),
            messages: Messages::new(memory::ring_bytes_max(&behaviour) as usize),
            sent_away: BTreeSet::new(),
            trackers: Trackers::default(),
            background: Background::default(),
            lingering: BTreeSet::new(),
            users: Arc::default(),
            deferred: Vec::new(),
            served_us: 0,
            listens_until_us: 0,
            behaviour,
            random: SmallRng::seed_from_u64(seed),
            reply: ReplyWriter::default(),
            tried_reply: RefCell::default(),
        };
        data.install(below, store);
        data
    }

    /// Removes a connection. Drops its waiting requests too, because the memory limit no longer counts
    /// them. Its requests in batches may still be executed, without a reply.
    pub fn close(&mut self, id: ClientId) {
        let table = &mut self.clients.table;
        if rule!(PipelineOutlivesSocket, table.get(id).is_some_and(Client::outlives_socket)) {
            table.update(id, Client::lose_socket);
            self.lingering.insert(id);
            return;
        }
        let Some(client) = self.clients.table.remove(id) else { return };
        if client.is_reading() {
            self.reads.forget(id);
        }
        self.blocking.forget_waiter(id);
        self.background.cancel(|ticket| ticket.id.client_id == id);
        self.trackers.update(&mut self.clients.table, id);
        if client.subscribed_bytes > 0 && !self.batches.has_update_of(id) {
            self.messages.unsubscribe_all(&mut self.clients.table, id);
        }
    }

    /// Whether clients wait for the writes of other nodes.
    fn has_listeners(&self) -> bool {
        self.blocking.has_queues() || self.messages.has_subscribers() || !self.trackers.is_empty()
    }

    pub fn first_unapplied(&self) -> Slot {
        self.first_unapplied
    }

    /// Returns a slot that is not before the last write of this client. The client of a gateway may have sent
    /// it on a shared link.
    pub fn last_write_slot(&self, client: &Client) -> u64 {
        if client.connection.is_link() { self.last_link_write_slot } else { client.last_write_slot }
    }

    pub fn is_blocked(&self, id: ClientId) -> bool {
        self.clients.table.is_blocked(id)
    }

    pub fn blocked_count(&self) -> usize {
        self.blocking.blocked_count()
    }

    /// Gives a sleeping command this reply.
    pub fn unblock(&mut self, id: ClientId, reply: &Reply) {
        self.blocking.unblock(&mut self.clients, id, reply);
    }

    pub fn close_sleepers(&mut self) {
        self.blocking.close_sleepers(&mut self.clients.table);
    }

    /// Returns the number of subscribers, and the number of their names for each topic.
    pub fn subscriber_counts(&self) -> (usize, [usize; 3]) {
        self.messages.subscriber_counts()
    }

    pub fn message_counts(&self) -> MessageCounts {
        self.messages.counts()
    }

    /// Sends the message `+switch-master` to the Sentinel clients.
    pub fn announce_master(&mut self, text: &str) {
        self.messages.announce_master(&mut self.clients.table, text);
    }

    pub fn tracking_stats(&self) -> TrackingStats {
        self.trackers.stats()
    }

    /// Returns the number of batches and read rounds that are in progress.
    pub fn pending_count(&self) -> usize {
        self.batches.sent_count() + self.reads.count()
    }

    /// Returns when [`Data::turn`] has to be called if nothing happens until then.
    pub fn next_due_us(&self, is_stopping: bool) -> u64 {
        let waits = is_stopping
            || self.clients.holding_count() > 0
            || self.clients.table.wait_for_tick()
            || self.reads.count() > 0
            || self.reads.has_waiting()
            || self.blocking.has_delays()
            || (self.has_listeners() && !self.consensus_status.service.serves());
        let tick_us = self.last_tick_us + if waits { TICK_US } else { IDLE_TICK_US };
        tick_us.min(self.blocking.next_due_us())
    }

    /// Runs one iteration. Both `now` and `news` must be taken after the last call of
    /// [`Data::command`], because they decide whether the lease confirms the reads.
    pub fn turn(&mut self, now: Now, news: &mut ToData, effects: &mut Effects) {
        self.clients.set_time(now);
        if self.consensus_status.service.serves() || news.consensus_status.service.serves() {
            self.served_us = now.mono_us;
        }
        self.consensus_status.clone_from(&news.consensus_status);
        self.batches.limit_bytes(self.consensus_status.batch_bytes_max);
        for event in news.events.drain(..) {
            self.handle(now, event, effects);
        }
        self.cancel_needless_scripts();
        self.wake_waiters();
        if self.consensus_status.service.serves() {
            self.messages.log_own_update(&self.clients.table, &mut self.batches);
        }
        self.retry_held();
        let mut reply_bytes_left = confirmed_reads::ITERATION_BYTES;
        loop {
            let sent = self.batches.send(now, &self.behaviour, &mut self.to_consensus);
            let confirmed = self.confirm_reads(now, news.lease);
            let served = self.serve_confirmed(&mut reply_bytes_left);
            let woken = self.wake_waiters();
            if !(sent || confirmed || served || woken) {
                break;
            }
            self.retry_held();
        }
        for id in std::mem::take(&mut self.lingering) {
            self.close(id);
        }
        if self.is_tick_due(now) {
            self.tick(now, news.spare_bytes);
        }
        // The tick may have refused a blocking command, whose element another client can get now.
        self.blocking.forget_answered_waiters(&mut self.clients);
        let may_wake = self.blocking.has_touched_keys() && !self.has_dropped_store;
        effects.more = self.reads.confirmed.has_ready() || may_wake;
        self.monitors.send_lines(&mut self.clients.table, &mut self.clients.statistics.activity);
        self.clients.table.take_dirty(&mut effects.dirty);
        effects.sent_away = std::mem::take(&mut self.sent_away);
        if self.has_listeners() {
            self.listens_until_us = now.mono_us + LISTENS_US;
        }
        let totals = &self.clients.statistics.activity.totals;
        self.to_consensus.report = Report {
            at_us: now.mono_us,
            first_unapplied: self.first_unapplied,
            has_dropped_store: self.has_dropped_store,
            store: self.store.stats(),
            next_deadline_ms: self.store.next_deadline_ms(),
            last_closed_round: self.reads.last_closed_round(),
            client_bytes: self.clients.table.memory.bytes() as u64,
            network_bytes: totals.received_bytes + totals.sent_bytes,
            has_listeners: now.mono_us < self.listens_until_us,
        };
    }

    /// Returns false if no blocking command was woken.
    fn wake_waiters(&mut self) -> bool {
        let store = (!self.has_dropped_store).then_some(&self.store);
        self.blocking.wake_waiters(&mut self.clients, store, self.batches.last_took_us())
    }

    /// Begins to confirm the new reads. Returns false if there are none.
    fn confirm_reads(&mut self, now: Now, lease: Option<Lease>) -> bool {
        // Barriers alone begin only one round in each tick, because unauthenticated clients can cause them.
        let waits = self.reads.are_only_barriers() && lease.is_none() && !self.is_tick_due(now);
        if waits || !self.reads.has_waiting() {
            return false;
        }
        if !self.consensus_status.service.serves() {
            self.restart_unconfirmed_reads();
        } else if let Some(round) = self.reads.confirm_waiting(now, lease) {
            self.to_consensus.round = Some(round);
        }
        true
    }

    /// Panics if the parts of the data half contradict each other. Tests call this between two steps. A
    /// real node does not, because the check visits every request.
    pub fn check_invariants(&self) {
        self.clients.check_invariants();
        self.batches.check_invariants(self.behaviour.window_batches);
        self.reads.check_invariants();
        self.blocking.check_invariants(&self.clients.table);
        self.messages.check_invariants();
        self.trackers.check_invariants(&self.clients.table);

        // Each unanswered request is in exactly one place, which its stage names.
        let waiting = self.clients.held_ids().chain(self.blocking.sleeping_ids());
        self.clients.check_stages(&[Stage::Waiting], waiting);
        self.clients.check_stages(&[Stage::InBatch, Stage::ValueInBatch], self.batches.ids());
        self.clients.check_stages(&[Stage::Read], self.reads.ids());
    }

    fn handle(&mut self, now: Now, event: Event, effects: &mut Effects) {
        match event {
            Event::Chosen { slot, entry } => self.apply(now, slot, entry),
            Event::StoreVersion(version) => self.store.set_version(version),
            Event::NewLeader => self.restart_reads(),
            Event::RoundConfirmed { round, clock_ms } => {
                self.reads.confirm_round(round, clock_ms, self.consensus_status.service.leads())
            }
            Event::RoundRefused(round) => {
                if self.reads.waits_for_round(round) {
                    self.restart_unconfirmed_reads();
                }
            }
            Event::GaveUp { unknown } => self.give_up_batches(unknown),
            Event::RepliesLost => self.close_oldest_batch(),
            Event::CopyStore => self.to_consensus.store_copy = Some(self.store.clone()),
            Event::DropStore => {
                self.restart_reads();
                rule!(SnapshotClosesSubscribers, self.close_listeners(SNAPSHOT));
                // New requests are still checked against the version.
                let version = std::mem::take(&mut self.store).version();
                self.store.set_version(version);
                (self.has_dropped_store, effects.has_dropped_store) = (true, true);
            }
            Event::Install { below, store } => self.install(below, *store),
        }
    }

    fn install(&mut self, below: Slot, store: Store) {
        (self.first_unapplied, self.store, self.has_dropped_store) = (below, store, false);
        crash::note_applied(below.previous().0);
        self.to_consensus.states.push((below.previous(), self.store.state_hash()));
        rule!(SnapshotClosesSubscribers, self.close_listeners(SNAPSHOT));
        self.messages.skip_to(below);
        rule!(SnapshotReplacesUsers, self.adopt_users());
        self.blocking.look_at_all_keys();
    }

    /// Call this if the node may miss writes.
    fn close_listeners(&mut self, because: &str) {
        self.messages.close_subscribers(&mut self.clients.table, because);
        rule!(
            TrackerThatMissesWritesIsClosed,
            self.trackers.close_all(&mut self.clients.table, because)
        );
    }

    /// How long blocked clients and subscribers stay at a node that cannot serve. It is longer than the
    /// time in which the leadership moves to a node that reaches all others.
    fn patience_us(&self) -> u64 {
        const PATIENCE_MS_MIN: u64 = 5_000;
        self.behaviour.hold_ms.max(PATIENCE_MS_MIN) * 1_000
    }

    fn is_tick_due(&self, now: Now) -> bool {
        now.mono_us >= self.last_tick_us + TICK_US
    }

    fn tick(&mut self, now: Now, spare_bytes: Option<u64>) {
        self.last_tick_us = now.mono_us;
        self.write_logging.tick(now.mono_us);
        self.reads.confirmed.retry(Wait::Client);
        if !self.consensus_status.service.leads()
            && self.reads.has_overdue(&self.clients.table, &self.behaviour, now)
        {
            self.restart_reads();
        }
        self.blocking.end_overdue_turns(now.mono_us);
        self.refuse_overdue(now);
        if self.consensus_status.service.serves() {
            self.reply_cache.tick(now.mono_us, &mut self.clients.table.memory);
        }
        rule!(IdlePositionAdvances, self.messages.announce_position(&mut self.clients.table));
        let has_waiting = self.has_listeners() || self.messages.has_unauthenticated();
        if has_waiting && now.mono_us > self.served_us + self.patience_us() {
            self.close_sleepers();
            self.close_listeners("this node has lost the contact to the cluster");
        }
        // Clients that wait for memory must not be closed because the cluster is slow.
        if self.clients.table.memory.is_reached()
            && self.batches.has_large_write(&self.clients.table)
        {
            self.clients.table.note_progress();
        }
        if let Some(spare_bytes) = spare_bytes {
            // The limit always leaves enough memory for the longest command and its reply.
            let least = 2 * self.behaviour.command_bytes();
            let most = spare_bytes.saturating_add(self.clients.table.memory.bytes() as u64);
            self.clients
                .table
                .memory
                .limit_bytes(most.max(least).min(self.behaviour.clients_bytes_max));
        }
    }
}
