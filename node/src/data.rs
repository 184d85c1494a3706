//! The data side of a node, free of sockets, files and clocks. [`Data`] owns the store and the
//! client requests. `exchange.rs` defines the messages it exchanges with the consensus side.
//!
//! The data thread first submits new requests ([`Data::command`]). It then calls
//! [`Data::run_iteration`] once, posts [`Data::to_consensus`], and performs the I/O listed in
//! [`Effects`].
//!
//! - A write joins the open batch (`batching.rs`). When the batch comes back in a chosen slot, the
//!   store executes it and the client gets its reply (`apply.rs`). A write larger than a batch is
//!   split into parts (`batching/long_writes.rs`).
//! - A read is confirmed by the leader and served from the store (`reads.rs`). If an earlier write
//!   on the same connection has not been applied yet, the read joins a batch instead, so that it
//!   sees that write.
//! - While there is no leader, new requests are *held* (queued until they can run), by default for
//!   up to five seconds. After that the client gets an error, which guarantees that the request was
//!   not executed (`held_requests.rs`).
//! - A blocking command such as `BLPOP` sleeps until a log entry changes its key (`blocking.rs`).
//! - Subscribers receive the Pub/Sub messages published by each log entry (`pubsub.rs`).
//! - Clients that cache replies are notified when their keys change (`tracking.rs`).
//! - A gateway's write and the commands that follow it form one numbered log command, a *chunk*
//!   (`route/chunk_plan.rs`).
//! - A chunk that changes nothing can be answered like a read (`speculation.rs`).
//! - Long reads and dry runs of long writes run on copies of the store (`tasks.rs`).
//! - Operators change users through the log (`users.rs`).
//! - Gateways interleave their own requests with their clients' commands (`gateway.rs`).
//!
//! A request arrives in `requests.rs`. `route.rs` decides where it goes or why it is held, and
//! `dispatch.rs` sends it there. Calls between the files that implement [`Data`] go in one
//! direction only. The other files are components that own their state and do not depend on
//! [`Data`].

mod apply;
mod background;
mod batching;
mod blocking;
mod changes;
pub mod clients;
mod confirmed_reads;
mod dispatch;
mod gateway;
mod held_requests;
mod hold;
mod monitors;
mod name_index;
mod patches;
mod pubsub;
mod reads;
mod reply_cache;
mod requests;
mod retry_seeds;
mod roll_call;
mod route;
mod speculation;
mod standalone;
mod tasks;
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
use self::monitors::Monitors;
use self::pubsub::PubSub;
pub use self::pubsub::PubSubCounts;
use self::reads::{PendingReads, ReadPath, Wait};
use self::reply_cache::ReplyCache;
use self::retry_seeds::RetrySeeds;
use self::roll_call::RollCall;
use self::standalone::StandaloneGateways;
pub use self::tasks::{BackgroundTask, FinishedTask};
use self::tracking::Trackers;
pub use self::users::Deferred;
use self::users::LocalUsers;
use self::write_logging::WriteLogging;
use crate::exchange::{ConsensusStatus, Event, Report, ToConsensus, ToData, UsersReply};
use crate::os::{crash, memory};
use store::commands::{QueueWatch, TrackingStats};
use store::resp::{Reply, ReplyWriter};
use store::{Store, Users, UsersError, UsersRequest};

/// Tick interval while a request is waiting. Each tick checks the timeouts.
const TICK_US: u64 = 5_000;
/// Tick interval while the data side is idle.
const IDLE_TICK_US: u64 = 1_000_000;

/// How long a node keeps reporting that it has listeners (blocked, subscribed or tracking clients)
/// after the last one has left. This bridges the gaps in which a queue worker runs a job before it
/// blocks again.
const LISTENER_GRACE_US: u64 = 10_000_000;
const SNAPSHOT: &str = "this node is installing a snapshot instead of applying the log";

/// The socket and thread work that the caller must perform after an iteration.
#[derive(Default)]
pub struct Effects {
    /// Connections with replies to write.
    pub dirty: Vec<ClientId>,
    /// Connections whose requests were rejected because this node cannot serve. Close them after
    /// their replies: most client libraries try another node only when the connection closes.
    pub rejected_connections: BTreeSet<ClientId>,
    /// Whether the store was dropped in this iteration. If so, the caller should return the freed
    /// memory to the kernel.
    pub has_dropped_store: bool,
    /// Whether there is already work for the next iteration, which then need not wait for an event.
    pub more: bool,
}

/// Counters for the metrics. A read is counted when its reply is produced.
#[derive(Debug, Default)]
pub struct Counters {
    /// Reads that were confirmed by a quorum round, or executed as part of a write batch.
    pub reads_served: u64,
    pub reads_leased: u64,
    /// Reads that this node served as a follower.
    pub reads_followed: u64,
    /// Reads that a gateway confirms.
    pub reads_tentative: u64,
    /// Number of requests that had to wait, per [`Hold`] reason. A request is counted again if its
    /// reason changes.
    pub held: [u64; Hold::ALL.len()],
    pub held_rejected: u64,
    pub failed_auths: u64,
    /// Unlike `rejected_connections` in `INFO`, this counter is never reset.
    pub clients_rejected: u64,
}

impl Counters {
    /// Counts a read that was served without a log entry.
    fn add_read(&mut self, path: ReadPath) {
        *match path {
            ReadPath::Round => &mut self.reads_served,
            ReadPath::Lease => &mut self.reads_leased,
            ReadPath::Follower => &mut self.reads_followed,
            ReadPath::Gateway => &mut self.reads_tentative,
        } += 1;
    }
}

pub struct Data {
    pub store: Store,
    pub clients: Clients,
    pub to_consensus: ToConsensus,
    pub consensus_status: ConsensusStatus,
    pub profile: Profile,
    /// Set this around [`Data::command`] if more bytes from the same client have already arrived,
    /// that is, if the command is part of a pipeline.
    pub has_more_input: bool,
    /// Slot of the last write that a gateway sent through this node.
    last_upstream_write_slot: u64,
    first_unapplied: Slot,
    has_dropped_store: bool,
    batches: Batches,
    reads: PendingReads,
    /// The gateways' read rounds that the next iteration replies to.
    gateway_rounds: Vec<(ClientId, u64)>,
    last_tick_us: u64,
    pub counts: Counters,
    reply_cache: ReplyCache,
    monitors: Monitors,
    roll_call: RollCall,
    standalone_gateways: StandaloneGateways,
    write_logging: WriteLogging,
    blocking: Blocking,
    pubsub: PubSub,
    /// See [`Effects::rejected_connections`].
    rejected_connections: BTreeSet<ClientId>,
    trackers: Trackers,
    background: Background,
    /// Connections that have lost their socket but still have requests to execute
    /// ([`Client::outlives_socket`]).
    lingering: BTreeSet<ClientId>,
    users: LocalUsers,
    /// When this node was last able to serve clients.
    served_us: u64,
    /// See [`Report::has_listeners`].
    listener_grace_until_us: u64,
    behaviour: Behaviour,
    random: SmallRng,
    retry_seeds: RetrySeeds,
    /// Reusable buffer for the store's replies, so that short replies need no allocation.
    reply: ReplyWriter,
    /// Like `reply`, for the reads that the router executes only to estimate their cost.
    estimate_reply: RefCell<ReplyWriter>,
}

impl Data {
    /// `store` must have applied exactly the slots before `below`.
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
            last_upstream_write_slot: 0,
            first_unapplied: below,
            has_dropped_store: false,
            batches: Batches::default(),
            reads: PendingReads::default(),
            gateway_rounds: Vec::new(),
            last_tick_us: 0,
            counts: Counters::default(),
            reply_cache: ReplyCache::default(),
            monitors: Monitors::default(),
            roll_call: RollCall::default(),
            standalone_gateways: StandaloneGateways::default(),
            write_logging: WriteLogging::default(),
            blocking: Blocking::default(),
            pubsub: PubSub::new(memory::ring_bytes_max(&behaviour) as usize),
            rejected_connections: BTreeSet::new(),
            trackers: Trackers::default(),
            background: Background::default(),
            lingering: BTreeSet::new(),
            users: LocalUsers::default(),
            served_us: 0,
            listener_grace_until_us: 0,
            behaviour,
            random: SmallRng::seed_from_u64(seed),
            retry_seeds: RetrySeeds::default(),
            reply: ReplyWriter::default(),
            estimate_reply: RefCell::default(),
        };
        data.install(below, store);
        data
    }

    /// Removes a connection and drops its waiting requests, which then no longer count toward the
    /// memory limit. Requests that are already in batches may still be executed, without a reply.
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
        self.roll_call.remove(id);
        self.standalone_gateways.remove(id);
        self.blocking.remove_waiter(id);
        self.background.cancel(|ticket| ticket.id.client_id == id);
        self.trackers.update(&mut self.clients.table, id);
        if client.subscribed_bytes > 0 && !self.batches.has_update_of(id) {
            self.pubsub.unsubscribe_all(&mut self.clients.table, id);
        }
    }

    /// Whether any client is blocked, subscribed or tracking keys, and so depends on writes made
    /// through other nodes.
    fn has_listeners(&self) -> bool {
        self.blocking.has_queues() || self.pubsub.has_subscribers() || !self.trackers.is_empty()
    }

    pub fn first_unapplied(&self) -> Slot {
        self.first_unapplied
    }

    /// Returns the slot of this client's last write, or an upper bound for a gateway's client,
    /// which may have sent the write over a shared upstream connection.
    pub fn last_write_slot(&self, client: &Client) -> u64 {
        if client.connection.is_upstream() {
            self.last_upstream_write_slot
        } else {
            client.last_write_slot
        }
    }

    pub fn users(&self) -> &Arc<Users> {
        self.users.current()
    }

    /// Proposes an operator's user management request.
    pub fn request_users(&mut self, request: &UsersRequest, responder: UsersReply) {
        match self.consensus_status.service.not_ready_reason() {
            Some(reason) => responder.send(Err(UsersError::TryAgain(reason.to_lowercase()))),
            None => users::propose(&mut self.batches, request, responder),
        }
    }

    /// Returns the deferred commands that can now continue. Call this after each
    /// [`Data::run_iteration`], and pass them to [`Data::resume`].
    pub fn take_deferred(&mut self) -> Vec<Deferred> {
        self.users.take_deferred()
    }

    pub fn is_blocked(&self, id: ClientId) -> bool {
        self.clients.table.is_blocked(id)
    }

    pub fn blocked_count(&self) -> usize {
        self.blocking.blocked_count()
    }

    pub fn update_queues(&mut self, queues: &mut QueueWatch, now: Now) {
        if !self.has_dropped_store {
            queues.update(&mut self.store, self.blocking.summary(), now.mono_us / 1_000);
        }
    }

    /// Completes the client's blocked command, such as a `BLPOP`, with `reply`.
    pub fn unblock(&mut self, id: ClientId, reply: &Reply) {
        self.blocking.unblock(&mut self.clients, id, reply);
    }

    pub fn close_sleepers(&mut self) {
        self.blocking.close_sleepers(&mut self.clients.table);
    }

    /// Returns the number of subscribers, and how many channels, patterns and shard channels have
    /// subscribers.
    pub fn subscriber_counts(&self) -> (usize, [usize; 3]) {
        self.pubsub.subscriber_counts()
    }

    pub fn pubsub_counts(&self) -> PubSubCounts {
        self.pubsub.counts()
    }

    /// Sends `+switch-master` to Sentinel clients.
    pub fn announce_master(&mut self, text: &str) {
        self.pubsub.announce_master(&mut self.clients.table, text);
    }

    pub fn tracking_stats(&self) -> TrackingStats {
        self.trackers.stats()
    }

    /// Returns the number of batches and read rounds in progress.
    pub fn pending_count(&self) -> usize {
        self.batches.sent_count() + self.reads.count()
    }

    /// Returns the latest time at which [`Data::run_iteration`] must be called if no event occurs.
    pub fn next_due_us(&self, is_stopping: bool) -> u64 {
        let must_wait = is_stopping
            || self.clients.holding_count() > 0
            || self.clients.table.needs_tick()
            || self.reads.count() > 0
            || self.reads.has_waiting()
            || self.blocking.has_delays()
            || (self.has_listeners() && !self.consensus_status.service.serves());
        let tick_us = self.last_tick_us + if must_wait { TICK_US } else { IDLE_TICK_US };
        tick_us.min(self.blocking.next_due_us())
    }

    /// Runs one iteration. Both `now` and `inbox` must be sampled after the last call to
    /// [`Data::command`], because they confirm reads.
    pub fn run_iteration(&mut self, now: Now, inbox: &mut ToData, effects: &mut Effects) {
        self.clients.set_time(now);
        if self.consensus_status.service.serves() || inbox.consensus_status.service.serves() {
            self.served_us = now.mono_us;
        }
        self.consensus_status.clone_from(&inbox.consensus_status);
        self.reply_to_gateway_rounds(inbox.confirmed_ballot);
        self.batches.limit_bytes(self.consensus_status.batch_bytes_max);
        for event in inbox.events.drain(..) {
            self.handle(now, event, effects);
        }
        self.pubsub.end_slots(&mut self.clients.table);
        self.cancel_obsolete_scripts();
        self.wake_waiters();
        if self.consensus_status.service.serves() {
            self.pubsub.propose_node_update(&self.clients.table, &mut self.batches);
        }
        self.retry_held();
        let mut reply_bytes_left = confirmed_reads::ITERATION_BYTES;
        loop {
            let sent = self.batches.send(now, &self.behaviour, &mut self.to_consensus);
            let confirmed = self.confirm_reads(now, inbox);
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
            self.tick(now, inbox.spare_bytes);
        }
        // The tick may have rejected a blocking pop. Remove its waiter, so that another client can
        // get the element.
        self.blocking.remove_completed_waiters(&mut self.clients);
        let may_wake = self.blocking.has_touched_keys() && !self.has_dropped_store;
        effects.more = self.reads.confirmed.has_ready() || may_wake;
        self.monitors.send_lines(&mut self.clients.table, &mut self.clients.statistics.activity);
        self.clients.table.take_dirty(&mut effects.dirty);
        effects.rejected_connections = std::mem::take(&mut self.rejected_connections);
        if self.has_listeners() {
            self.listener_grace_until_us = now.mono_us + LISTENER_GRACE_US;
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
            has_listeners: now.mono_us < self.listener_grace_until_us,
        };
    }

    /// Returns false if no blocking command was woken.
    fn wake_waiters(&mut self) -> bool {
        let store = (!self.has_dropped_store).then_some(&self.store);
        self.blocking.wake_waiters(&mut self.clients, store, self.batches.last_took_us())
    }

    /// Starts confirming the new reads. Returns false if there are none.
    fn confirm_reads(&mut self, now: Now, &ToData { lease, leadership, .. }: &ToData) -> bool {
        // A barrier (a request that waits for up-to-date user accounts) can be triggered by
        // unauthenticated clients. If only barriers are waiting, start at most one quorum round per
        // tick.
        let must_wait = self.reads.are_only_barriers() && lease.is_none() && !self.is_tick_due(now);
        if must_wait || !self.reads.has_waiting() {
            return false;
        }
        if !self.consensus_status.service.serves() {
            self.reads.restart_unconfirmed(&mut self.clients);
            return true;
        }
        if let Some(leadership) = leadership.filter(|it| now.mono_us < it.clock_until_us) {
            self.reads.leave_to_gateways(now, leadership, &mut self.clients.table);
        }
        if let Some(round) = self.reads.confirm_waiting(now, lease) {
            self.to_consensus.round = Some(round);
        }
        true
    }

    /// Panics if the components of the data side are inconsistent with each other. Only tests call
    /// this, because the check visits every request.
    pub fn check_invariants(&self) {
        self.clients.check_invariants();
        self.batches.check_invariants(self.behaviour.window_batches);
        self.reads.check_invariants();
        self.blocking.check_invariants(&self.clients.table);
        self.pubsub.check_invariants();
        self.trackers.check_invariants(&self.clients.table);

        // Each pending request is stored in exactly one place, determined by its stage.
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
            Event::RoundRejected(round) => {
                if self.reads.waits_for_round(round) {
                    self.reads.restart_unconfirmed(&mut self.clients);
                }
            }
            Event::BatchesAbandoned { unknown } => self.abandon_batches(unknown),
            Event::RepliesLost => self.close_oldest_batch(),
            Event::CopyStore => self.to_consensus.store_copy = Some(self.store.clone()),
            Event::DropStore => {
                self.restart_reads();
                rule!(SnapshotClosesSubscribers, self.close_listeners(SNAPSHOT));
                // Keep the store version, because new requests are still validated against it.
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
        self.pubsub.skip_to(below);
        rule!(SnapshotReplacesUsers, self.users.adopt(&mut self.clients.table, &self.store));
        self.blocking.recheck_all_keys();
    }

    /// Closes the connections of subscribers and tracking clients. Call this whenever the node may
    /// miss writes.
    fn close_listeners(&mut self, reason: &str) {
        self.pubsub.close_subscribers(&mut self.clients.table, reason);
        rule!(
            TrackerThatMissesWritesIsClosed,
            self.trackers.close_all(&mut self.clients.table, reason)
        );
    }

    /// How long blocked clients and subscribers stay connected to a node that cannot serve. This is
    /// long enough for leadership to move to a node that can reach all the others.
    pub fn listener_timeout_us(&self) -> u64 {
        const TIMEOUT_MS_MIN: u64 = 5_000;
        self.behaviour.hold_ms.max(TIMEOUT_MS_MIN) * 1_000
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
        self.blocking.expire_fairness_delays(now.mono_us);
        self.reject_overdue(now);
        if self.consensus_status.service.serves() {
            self.reply_cache.tick(now.mono_us, &mut self.clients.table.memory);
        }
        rule!(IdlePositionAdvances, self.pubsub.announce_position(&mut self.clients.table));
        let has_waiting = self.has_listeners() || self.pubsub.has_unauthenticated();
        if has_waiting && now.mono_us > self.served_us + self.listener_timeout_us() {
            self.close_sleepers();
            self.close_listeners("this node has lost contact with the cluster");
        }
        // Count a large write in flight as progress. Clients that are waiting for memory must not
        // be evicted just because the cluster is slow to execute that write.
        if self.clients.table.memory.is_reached()
            && self.batches.has_large_write(&self.clients.table)
        {
            self.clients.table.note_progress();
        }
        if let Some(spare_bytes) = spare_bytes {
            // Always leave enough memory for the largest command and its reply.
            let min_bytes = 2 * self.behaviour.command_bytes();
            let total_bytes = spare_bytes.saturating_add(self.clients.table.memory.bytes() as u64);
            self.clients
                .table
                .memory
                .limit_bytes(total_bytes.max(min_bytes).min(self.behaviour.clients_bytes_max));
        }
    }
}
