//! The consensus thread: the event loop and I/O around [`Consensus`]. It owns the peer connections,
//! the journal, the snapshots and the admin socket. It never touches a client or the store.

pub mod admin;
mod append;
pub mod cluster_stats;
mod event_logging;
pub mod fault_injection;
mod isolation;
mod leadership_transfer;
mod loop_load;
pub mod membership;
mod metrics;
mod rejected_writes;
pub mod shutdown;
mod slowness;
mod status;
mod status_tracker;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Context, Result};
use config::NodeConfig;
use paxos::{Envelope, NodeId, Note, Now};
use tokio::sync::mpsc;

use self::admin::AdminRequest;
use self::append::SyncedJournal;
use self::cluster_stats::ClusterStats;
use self::fault_injection::Faults;
use self::leadership_transfer::RequestedTransfer;
use self::membership::Membership;
pub use self::metrics::record_thread_wake;
use self::shutdown::NodeShutdown;
use self::status_tracker::StatusTracker;
use crate::client_tls::ClientTls;
use crate::clock_sync::ClockSync;
use crate::consensus::{Consensus, Effects};
use crate::disk::ADMIN_SOCKET;
use crate::disk::identity::Identity;
use crate::disk::log_reader::LogReader;
use crate::disk::log_writer::{DiskFullPolicy, LogWriter};
use crate::disk::recent_starts::Restarts;
use crate::exchange::ToConsensus;
use crate::mailboxes::{ControlRequest, Mailboxes};
use crate::os::clock;
use crate::os::memory::MemoryGuard;
use crate::os::tick_timer::TickTimer;
use crate::os::watchdog::Watchdog;
use crate::peers::{PeerConnections, PeerEvent, PeerEvents};
use crate::scrub::Scrubber;
use crate::snapshot::Snapshots;
use crate::status::http::ScrapeFrom;
use crate::status::http::latest_status::LatestStatus;
use crate::status::metrics::Metrics;
use crate::wire::Frame;

/// The node's settings, identity and files, as read at startup. Only the settings covered by
/// [`NodeConfig::reloaded_from`] can change later.
pub struct Setup {
    pub config: NodeConfig,
    pub identity: Identity,
    pub latest_status: Arc<LatestStatus>,
    pub scrape_from: ScrapeFrom,
    pub tls: Option<ClientTls>,
    pub mailboxes: Arc<Mailboxes>,
    pub scrubber: Scrubber,
}

pub struct ConsensusThread {
    setup: Setup,
    consensus: Consensus,
    /// The message from the data thread. Empty between iterations; kept only to reuse its
    /// allocation.
    from_data: ToConsensus,
    connections: PeerConnections,
    log_writer: LogWriter,
    log_reader: LogReader,
    disk_full_policy: DiskFullPolicy,
    snapshots: Snapshots,
    metrics: Arc<Metrics>,
    membership: Membership,
    tracker: StatusTracker,
    synced: SyncedJournal,
    requested_transfer: Option<RequestedTransfer>,
    shutdown: NodeShutdown,
    pub memory_guard: MemoryGuard,
    pub restarts: Restarts,
    pub clock_sync: ClockSync,
    pub history: Arc<crate::snapshot::history::Shared>,
    pub stats: ClusterStats,
    faults: Faults,
}

const PUBLISH_US: u64 = 100_000;
/// The event loop must run at least this often even if heartbeats are infrequent, or it would be
/// considered stalled.
const TICK_US_MAX: u64 = 1_000_000;

impl ConsensusThread {
    /// Creates the consensus thread's state and publishes the initial node status, which the data
    /// thread needs.
    pub fn new(
        setup: Setup,
        consensus: Consensus,
        connections: PeerConnections,
        log_writer: LogWriter,
        log_reader: LogReader,
        snapshots: Snapshots,
        membership: Membership,
    ) -> ConsensusThread {
        let mut tracker = StatusTracker::default();
        tracker.first_slot = consensus.replica.first_unchosen().0;
        setup.mailboxes.to_consensus().report = consensus.report;
        let mut thread = ConsensusThread {
            metrics: Arc::clone(&setup.latest_status.metrics),
            setup,
            from_data: ToConsensus::default(),
            connections,
            disk_full_policy: DiskFullPolicy::default(),
            snapshots,
            membership,
            tracker,
            synced: SyncedJournal::default(),
            requested_transfer: None,
            shutdown: NodeShutdown::default(),
            memory_guard: MemoryGuard::default(),
            restarts: Restarts::default(),
            clock_sync: ClockSync::default(),
            history: Arc::default(),
            stats: ClusterStats::default(),
            faults: Faults::new(),
            consensus,
            log_writer,
            log_reader,
        };
        thread.publish(clock::now());
        thread
    }

    fn on_connection_event(&mut self, event: PeerEvent) {
        match event {
            PeerEvent::Connected(peer) => {
                let introduction = self.connections.handshake_info(peer);
                self.consensus
                    .replica
                    .set_peer_store_version(peer, introduction.store_version_newest);
                self.consensus.adopt_peer_time(introduction.log_time);
                self.consensus.connected(clock::now(), peer);
            }
            PeerEvent::Disconnected(peer) => self.consensus.disconnected(clock::now(), peer),
            PeerEvent::Restarted(peer) => self.consensus.divergence.forget(peer),
            PeerEvent::Received { from, frames } => {
                for frame in frames {
                    self.on_frame(from, frame);
                }
            }
        }
    }

    fn on_frame(&mut self, from: NodeId, frame: Frame) {
        // A diverged peer's votes and chosen slots may be wrong. Accept only its state hashes.
        if self.consensus.divergence.contradicts(from) && !matches!(frame, Frame::States(_)) {
            return;
        }
        // Read the clock for every message, because the protocol needs its arrival time.
        let now = clock::now();
        match frame {
            Frame::Paxos(message) => {
                if self.log_writer.state.admits(&message, &self.consensus.replica)
                    && self.snapshots.admits(&message, &self.consensus)
                {
                    let envelope = Envelope { from, to: self.setup.identity.id, message };
                    self.consensus.received(now, envelope);
                }
            }
            Frame::Snapshot(message) => {
                self.snapshots.received(
                    now,
                    from,
                    message,
                    &self.consensus.replica,
                    &self.connections,
                );
            }
            Frame::States(states) => {
                self.consensus.receive_states(from, states);
                if self.consensus.divergence.has_slots_to_send() {
                    self.send_states();
                }
            }
            Frame::Stats(stats) => self.stats.receive(from, stats),
            _ => unreachable!("a connection handles all other frames itself"),
        }
    }

    /// Sends this node's state hashes to its peers (`consensus/divergence.rs`).
    fn send_states(&mut self) {
        let states = self.consensus.take_unsent_states();
        let members = self.consensus.configuration().members.keys();
        for peer in members.filter(|id| !states.is_empty() && **id != self.setup.identity.id) {
            self.connections.send_states(*peer, &states);
        }
    }

    /// Returns when the next tick is due. The event loop may run it earlier.
    fn next_tick_us(&self, now: Now) -> u64 {
        let is_waiting = self.requested_transfer.is_some()
            || self.shutdown.is_under_way()
            || self.snapshots.is_under_way();
        let due_us = self.consensus.next_due_us(now).min(now.mono_us + TICK_US_MAX);
        if is_waiting { now.mono_us } else { due_us }
    }

    fn on_tick(&mut self, now: Now) {
        self.tick_requested_transfer(now);
        self.transfer_before_stop(now);
        self.update_memory_limits(now);
        let (state, replica) = (&self.log_writer.state, &self.consensus.replica);
        let can_accept = self.disk_full_policy.can_accept(state, replica, now)
            && !self.shutdown.declines_leadership(&self.consensus, now);
        self.consensus.set_can_accept(can_accept, self.log_writer.state.is_full());
        self.consensus.tick(now);
        self.consensus.evict();
        let journal_bytes = self.log_writer.state.written_bytes.load(Relaxed);
        self.setup.scrubber.tick(now, &mut self.snapshots, &self.consensus.replica);
        let (stale, connections) = (self.connections.take_stale_peers(), &self.connections);
        self.snapshots.note_peers(&self.consensus, stale, |peer| connections.is_connected(peer));
        self.snapshots.tick(now, &mut self.consensus, &self.connections, journal_bytes);
        self.history.set_wanted_free_bytes(self.snapshots.wanted_free_bytes(&self.consensus));
        if now.mono_us >= self.tracker.next_publish_us {
            self.publish(now);
        }
    }

    /// Updates the memory limits for the store, client connections and the in-memory log. The data
    /// size limit is left unchanged while a peer's snapshot replaces the store.
    fn update_memory_limits(&mut self, now: Now) {
        if self.consensus.replica.has_store() && !self.consensus.report.has_dropped_store {
            let data_bytes = self.consensus.report.store.memory_bytes as u64;
            let log_is_large = self.snapshots.log_share.is_half_used_up();
            let bytes_max = self.memory_guard.check(now.mono_us, data_bytes, log_is_large);
            self.consensus.set_free_memory_limit(bytes_max);
        }
        self.consensus.to_data.spare_bytes = Some(self.memory_guard.spare_bytes());
        let unsynced_bytes = self.log_writer.state.unsynced_bytes();
        let (is_memory_low, client_bytes) =
            (self.memory_guard.is_low(), self.consensus.report.client_bytes);
        self.snapshots.log_share.note_memory(is_memory_low, unsynced_bytes, client_bytes);
    }

    /// Runs one event-loop iteration. Returns `Break` if the node must stop, with an error if it
    /// failed. Returns `Continue(true)` if the next iteration must run immediately.
    fn iterate(
        &mut self,
        connection_events: &mut PeerEvents,
        tick_timer: &mut TickTimer,
        effects: &mut Effects,
    ) -> ControlFlow<Result<()>, bool> {
        // Process all received messages first, because the tick below checks timeouts. Otherwise a
        // node resuming from a pause would conclude that its peers had been silent (PITFALLS 104).
        while let Some(event) = connection_events.try_recv() {
            self.on_connection_event(event);
        }
        self.setup.mailboxes.to_consensus().merge_into(&mut self.from_data);
        let now = clock::now();
        self.consensus.take_from_data(now, &mut self.from_data);
        // The tick may run earlier than necessary: it is cheap, and lets the event loop sleep
        // longer afterwards.
        let is_tick_due = tick_timer.begin_tick(now);
        if is_tick_due {
            self.heal(now.mono_us);
            // Read the clock after `heal`, which may have cleared an injected wall clock fault.
            self.on_tick(clock::now());
        }
        // After a failure, send no more messages: they could acknowledge data that is not on disk.
        if let Err(failure) = self.check_failures(now) {
            return ControlFlow::Break(Err(failure));
        }
        let more = self.run_consensus(effects);
        let is_unsupported = self.consensus.unsupported_store_version().is_some();
        if is_unsupported || (is_tick_due && self.has_shut_down(clock::now())) {
            return ControlFlow::Break(Ok(()));
        }
        ControlFlow::Continue(more)
    }

    /// Runs the consensus logic once, then performs the I/O it requested. Returns true if the next
    /// iteration must run immediately. `effects` is empty before and after; it is passed in only to
    /// reuse its allocations.
    fn run_consensus(&mut self, effects: &mut Effects) -> bool {
        let now = clock::now();
        self.take_synced(now);
        self.log_reader.finish(now, &mut self.consensus);
        let previous_service = self.consensus.to_data.consensus_status.service;
        self.consensus.run_iteration(now, effects);
        // Lease reads are safe only if the data thread is updated before any message is sent to the
        // peers (`exchange.rs`).
        self.consensus.to_data.merge_into(&mut self.setup.mailboxes.to_data());
        for envelope in effects.sends.drain(..) {
            self.connections.send(envelope.to, &envelope.message);
        }
        self.connections.flush();
        self.append(now, effects);
        // Wake the data thread last, because it could take the CPU core that the sync thread needs.
        if std::mem::take(&mut effects.wakes_data) {
            self.setup.mailboxes.wake_data.notify_one();
        }
        self.report_when_synced(effects.position);
        for read in effects.journal_reads.drain(..) {
            self.log_reader.begin(read);
        }
        for peer in effects.snapshot_for.drain(..) {
            self.snapshots.offer_to(now, peer, &self.consensus.replica, &self.connections);
        }
        let mut status_is_stale =
            self.consensus.to_data.consensus_status.service != previous_service;
        for note in effects.notes.drain(..) {
            status_is_stale |= matches!(
                note,
                Note::Elected { .. }
                    | Note::Deposed { .. }
                    | Note::Following { .. }
                    | Note::ConfigurationKnown { .. }
            );
            self.shutdown.on_note(&self.consensus, now, &note);
            self.on_transfer_note(now, &note);
            self.metrics.observe_note(&note);
            if let Note::Deposed { led: true, reason, .. } = &note {
                self.tracker.deposed = Some(*reason);
            }
            if let Note::Slow { to, own_us, successor_us } = note {
                self.on_resigning(now, to, own_us, successor_us);
            }
            event_logging::log(&note);
        }
        if let Some(outage) = self.consensus.take_outage() {
            event_logging::log_outage(outage);
        }
        self.follow_configuration(now);
        let state = self
            .consensus
            .divergence
            .newest_own_state()
            .filter(|_| self.consensus.replay.has_passed());
        self.connections.note_state(self.consensus.measured_time(), state);
        if status_is_stale {
            self.publish(now);
        }
        std::mem::take(&mut effects.more)
    }

    fn publish(&mut self, now: Now) {
        self.log_settings_differences(now);
        self.clock_sync.update(&mut self.consensus, now);
        self.consensus.ask_for_confirmation();
        self.send_states();
        if let Some(ballot) = self.consensus.replica.leader_ballot() {
            self.stats.observe_leader(ballot);
        }
        self.report_resource_usage();
        self.publish_metrics(now);
        let status = self.status(now);
        let own_lag_slots = status.largest_lag_slots.filter(|_| status.leader == Some(status.id));
        if let Some(stats) = self.stats.take_due(now.mono_us, own_lag_slots) {
            self.connections.send_stats(stats);
        }
        self.tracker.next_publish_us = now.mono_us + PUBLISH_US;
        self.setup.latest_status.store(status);
    }
}

/// Runs the event loop until the node must stop, then stops the data thread. Returns an error
/// unless the node was asked to stop or was removed from the cluster.
pub async fn run(
    mut thread: ConsensusThread,
    mut connection_events: PeerEvents,
    mut admin: mpsc::Receiver<AdminRequest>,
) -> Result<()> {
    let mut tick_timer = TickTimer::new().context("cannot create the event loop's timer")?;
    let (mut effects, mut more) = (Effects::default(), false);
    let wake = Arc::clone(&thread.setup.mailboxes.wake_consensus);
    thread.tracker.iteration_ended_us = clock::mono_us();
    let watchdog = Watchdog::start("consensus").context("cannot start the watchdog")?;
    let result = loop {
        watchdog.note_iteration();
        let tick_due_us = tick_timer.due_us();
        tokio::select! {
            biased;
            Some(event) = connection_events.recv() => thread.on_connection_event(event),
            () = wake.notified() => {}
            () = tick_timer.expired() => {}
            Some(request) = admin.recv() => thread.handle_admin_request(request),
            // This must stay the last branch of `select!`, so that new events and due ticks come first.
            () = std::future::ready(()), if more => {}
        }
        thread.note_wake_up(tick_due_us);
        match thread.iterate(&mut connection_events, &mut tick_timer, &mut effects) {
            ControlFlow::Break(result) => break result,
            ControlFlow::Continue(has_more) => more = has_more,
        }
        tick_timer.set(thread.next_tick_us(clock::now()));
        thread.note_iteration(tick_due_us);
        if more {
            // Let the peer connection tasks run first, so that messages from peers are not delayed.
            tokio::task::yield_now().await;
        }
    };
    drop(watchdog);
    thread.setup.mailboxes.request(ControlRequest::Exit);
    let _ = std::fs::remove_file(thread.setup.scrubber.data_dir().join(ADMIN_SOCKET));
    result.map_err(|failure| thread.record_failure(failure))?;
    thread.finish().await
}

#[cfg(test)]
pub(crate) mod tests;
