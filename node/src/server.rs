//! The event loop and the I/O around [`Engine`], on one thread. The tasks of client connections
//! pass requests to [`Server`]. One iteration handles all requests that have arrived, and writes
//! all bytes for one socket together, to save system calls.

pub mod admin;
mod append;
mod client_limit;
pub mod connection;
mod connection_scheduler;
mod connections;
mod divergence;
mod event_trace;
pub mod fault_injection;
mod isolation;
mod leadership_transfer;
mod loop_load;
pub mod membership;
mod memory_limits;
mod metrics;
mod replies;
pub mod shutdown;
mod status;
mod status_tracker;
mod store_thread;
mod tick_timer;
mod users;

use std::cell::RefCell;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use config::NodeConfig;
use paxos::{Envelope, NodeId, Note, Now};
use tokio::sync::{Notify, mpsc, oneshot};

use self::admin::{AdminReply, AdminRequest};
use self::append::SyncedJournal;
use self::connection_scheduler::ConnectionScheduler;
use self::connections::Connections;
use self::fault_injection::FaultInjection;
use self::leadership_transfer::RequestedTransfer;
use self::membership::Membership;
pub use self::metrics::woke_up;
use self::shutdown::{ExitReason, NodeShutdown};
use self::status_tracker::StatusTracker;
use self::store_thread::StoreThread;
pub use self::tick_timer::TickTimer;
use crate::clock;
use crate::command::User;
use crate::data_dir::identity::Identity;
use crate::data_dir::recent_starts::Restarts;
use crate::engine::{Effects, Engine};
use crate::http::latest_status::LatestStatus;
use crate::log_writer::{DiskFullPolicy, LogWriter};
use crate::memory::MemoryGuard;
use crate::metrics::Metrics;
use crate::peers::{LinkEvent, LinkEvents, Links};
use crate::snapshot::Snapshots;
use crate::trace::SetFilter;
use crate::wire::Frame;

/// The settings and the identity of the node, as read at the start of the process. Only the list of
/// users can change later.
pub struct Setup {
    pub config: NodeConfig,
    pub identity: Identity,
    pub users: Vec<User>,
    pub set_filter: SetFilter,
}

/// The state of a node. The event loop and the tasks of client connections share it, so release
/// every borrow before an `await`.
pub struct Server {
    pub setup: Setup,
    engine: Engine,
    links: Links,
    log_writer: LogWriter,
    disk_full_policy: DiskFullPolicy,
    snapshots: Snapshots,
    metrics: Arc<Metrics>,
    latest_status: Arc<LatestStatus>,
    membership: Membership,
    connections: Connections,
    tracker: StatusTracker,
    synced: SyncedJournal,
    requested_transfer: Option<(RequestedTransfer, oneshot::Sender<AdminReply>)>,
    shutdown: NodeShutdown,
    pub memory_guard: MemoryGuard,
    pub restarts: Restarts,
    fault_injection: FaultInjection,
    store_thread: StoreThread,
}

pub struct ServerHandle {
    pub server: RefCell<Server>,
    /// Wakes the event loop when `server` has new work, or when a write to the disk is done.
    pub wake: Arc<Notify>,
    pub scheduler: ConnectionScheduler,
}

const TURNS_MAX: usize = 4;
const PUBLISH_US: u64 = 100_000;

impl ServerHandle {
    pub fn new(
        setup: Setup,
        mut engine: Engine,
        links: Links,
        log_writer: LogWriter,
        snapshots: Snapshots,
        membership: Membership,
        latest_status: Arc<LatestStatus>,
    ) -> Rc<ServerHandle> {
        engine.counts.stopwatch = Some(|| clock::now().mono_us);
        let mut tracker = StatusTracker::default();
        tracker.first_slot = engine.replica.first_unchosen().0;
        let wake = Arc::clone(&log_writer.wake);
        let server = Server {
            setup,
            links,
            disk_full_policy: DiskFullPolicy::default(),
            snapshots,
            metrics: Arc::clone(&latest_status.metrics),
            latest_status,
            membership,
            connections: Connections::default(),
            tracker,
            synced: SyncedJournal::default(),
            requested_transfer: None,
            shutdown: NodeShutdown::default(),
            memory_guard: MemoryGuard::default(),
            restarts: Restarts::default(),
            fault_injection: FaultInjection::default(),
            store_thread: StoreThread::new(Arc::clone(&wake)),
            engine,
            log_writer,
        };
        Rc::new(ServerHandle { server: RefCell::new(server), wake, scheduler: Default::default() })
    }
}

impl Server {
    fn on_link(&mut self, event: LinkEvent) {
        match event {
            LinkEvent::Connected(peer) => {
                let introduction = self.links.introduction(peer);
                self.engine.replica.introduced(peer, introduction.store_version_newest);
                self.engine.told_time(introduction.log_time);
                self.engine.connected(clock::now(), peer);
            }
            LinkEvent::Disconnected(peer) => {
                tracing::info!(peer = %peer, "lost the connection to the peer");
                self.engine.disconnected(clock::now(), peer);
            }
            LinkEvent::Received { from, frames } => {
                for frame in frames {
                    self.on_frame(from, frame);
                }
            }
        }
    }

    fn on_frame(&mut self, from: NodeId, frame: Frame) {
        // The votes and chosen slots of a diverged peer may be wrong. Accept only its state hashes.
        if self.engine.divergence.contradicts(from) && !matches!(frame, Frame::States(_)) {
            return;
        }
        // Read the clock for each message: the protocol needs the time of its arrival.
        let now = clock::now();
        match frame {
            Frame::Paxos(message) => {
                if self.log_writer.state.takes_in(&message, &self.engine.replica)
                    && self.snapshots.takes_in(&message, &self.engine.replica)
                {
                    let envelope = Envelope { from, to: self.setup.identity.id, message };
                    self.engine.received(now, envelope);
                }
            }
            Frame::Snapshot(message) => {
                self.snapshots.received(now, from, message, &self.engine.replica, &self.links);
            }
            Frame::States(states) => self.receive_states(from, states),
            _ => unreachable!("a connection handles all other frames itself"),
        }
    }

    /// Returns the time at which the next tick is due. The event loop may run the tick earlier.
    fn next_tick_us(&self, now: Now) -> u64 {
        let waits = self.engine.clients.wait_for_tick()
            || self.requested_transfer.is_some()
            || self.shutdown.is_under_way()
            || self.snapshots.is_under_way();
        if waits { now.mono_us } else { self.engine.next_due_us(now) }
    }

    fn on_tick(&mut self, now: Now) {
        self.tick_requested_transfer(now);
        self.transfer_before_stop(now);
        self.limit_data(now);
        let (state, replica) = (&self.log_writer.state, &self.engine.replica);
        let can_accept = self.disk_full_policy.can_accept(state, replica, now)
            && !self.shutdown.declines_leadership(&self.engine, now);
        self.engine.set_can_accept(can_accept, self.log_writer.state.is_full());
        self.engine.tick(now);
        let journal_bytes = self.log_writer.state.written_bytes.load(Relaxed);
        if !self.engine.has_lent_store() {
            self.snapshots.tick(now, &mut self.engine, &self.links, journal_bytes);
        }
        self.keep_within_budget(now);
        if now.mono_us >= self.tracker.next_publish_us {
            self.publish(now);
        }
    }

    /// Runs one iteration of the event loop. Returns `Break` if the node must stop, and
    /// `Continue(true)` if the next iteration has to follow immediately.
    fn iterate(
        &mut self,
        link_events: &mut LinkEvents,
        tick_timer: &mut TickTimer,
        effects: &mut Effects,
    ) -> ControlFlow<ExitReason, bool> {
        // Process all received messages first, because the tick below checks timeouts. Otherwise a
        // node that was paused would conclude that the other nodes were silent (PITFALLS 104).
        while let Some(event) = link_events.try_recv() {
            self.on_link(event);
        }
        // The tick may run earlier than necessary: it costs little, and the event loop can then
        // sleep longer.
        let now = clock::now();
        let ticks = tick_timer.begin_tick(now);
        if ticks {
            self.heal(now.mono_us);
            // Read the clock after `heal`, which may end an injected fault of the wall clock.
            self.on_tick(clock::now());
        }
        // After a failure, send no more messages: they could confirm data that is not on the disk.
        if let Some(reason) = self.failure(now) {
            return ControlFlow::Break(reason);
        }
        if let Ok(task) = self.store_thread.done.try_recv() {
            self.engine.take_store_back(clock::now(), task);
        }
        let more = self.turns(effects);
        if let Some(beyond) = self.engine.unsupported_store_version() {
            return ControlFlow::Break(ExitReason::UnsupportedStoreVersion(beyond));
        }
        if ticks && let Some(reason) = self.finished_shutdown(clock::now()) {
            return ControlFlow::Break(reason);
        }
        ControlFlow::Continue(more)
    }

    /// If the node must stop immediately, returns the reason: a failed disk, a second process of
    /// this node, or a divergence.
    fn failure(&mut self, now: Now) -> Option<ExitReason> {
        let of_journal = self.log_writer.state.failure();
        if let Some(failure) = of_journal.or_else(|| self.snapshots.failure.clone()) {
            return Some(ExitReason::Disk(failure));
        }
        if self.engine.runs_twice() {
            return Some(ExitReason::RunsTwice);
        }
        let divergence = &mut self.engine.divergence;
        if let Some(contradiction) = divergence.outvoted() {
            return Some(ExitReason::Outvoted(contradiction.to_string()));
        }
        let contradiction = divergence.divided(now.mono_us)?;
        Some(ExitReason::Divided(contradiction.to_string()))
    }

    /// Calls `turn`, and calls it again if more records were synced in the meantime, so that
    /// replies are not delayed. Returns true if the next iteration has to follow immediately.
    fn turns(&mut self, effects: &mut Effects) -> bool {
        for _ in 0..TURNS_MAX {
            let more = self.turn(effects);
            if !self.has_new_synced() {
                return more;
            }
        }
        true
    }

    /// Runs the engine once, then does the I/O that it asks for. Returns true if the next iteration
    /// has to follow immediately. `effects` is empty before and after: only its memory is reused.
    fn turn(&mut self, effects: &mut Effects) -> bool {
        let now = clock::now();
        self.take_synced(now);
        self.engine.turn_by(&mut clock::now, effects);
        for envelope in effects.sends.drain(..) {
            self.links.send(envelope.to, &envelope.message);
        }
        self.links.flush();
        self.append(now, effects);
        self.report_when_synced(effects.position);
        for peer in effects.snapshot_for.drain(..) {
            self.snapshots.wanted(now, peer, &self.engine.replica, &self.links);
        }
        if let Some(task) = effects.long_task.take() {
            self.store_thread.start(task);
        }
        self.write_replies(effects.dirty.drain(..));
        let leadership = effects.notes.iter().any(|note| {
            matches!(note, Note::Elected { .. } | Note::Deposed { .. } | Note::Following { .. })
        });
        for note in effects.notes.drain(..) {
            self.shutdown.on_note(&self.engine, now, &note);
            self.on_transfer_note(now, &note);
            self.metrics.observe_note(&note);
            if let Note::Deposed { led: true, reason, .. } = &note {
                self.tracker.deposed = Some(*reason);
            }
            event_trace::trace(&note);
        }
        self.follow_configuration(now);
        self.links.note_state(self.engine.measured_time(now), self.engine.divergence.newest_own());
        self.shutdown.removed_by = effects.tombstone.take().or(self.shutdown.removed_by);
        self.count_requests();
        if leadership {
            self.tracker.chosen_history = Default::default();
            self.publish(now);
        }
        std::mem::take(&mut effects.more)
    }

    fn publish(&mut self, now: Now) {
        self.close_unread(now);
        self.say_what_differs(now);
        self.send_states();
        self.publish_metrics(now);
        let status = self.status(now);
        self.tracker.next_publish_us = now.mono_us + PUBLISH_US;
        self.latest_status.store(status);
    }
}

pub async fn run(
    mut tick_timer: TickTimer,
    handle: Rc<ServerHandle>,
    mut link_events: LinkEvents,
    mut admin: mpsc::Receiver<AdminRequest>,
    stop: Rc<Notify>,
) -> ExitReason {
    let mut effects = Effects::default();
    let mut more = false;
    handle.server.borrow_mut().tracker.iteration_ended_us =
        (clock::now().mono_us, clock::processor_us());
    loop {
        let tick_due_us = tick_timer.due_us();
        tokio::select! {
            biased;
            Some(event) = link_events.recv() => handle.server.borrow_mut().on_link(event),
            () = handle.wake.notified() => {}
            () = handle.scheduler.closed() => {}
            () = tick_timer.expired() => {}
            Some(request) = admin.recv() => handle.server.borrow_mut().administer(request),
            () = stop.notified() => handle.server.borrow_mut().begin_shutdown(clock::now()),
            // This must stay the last branch of `select!`, so that new events and due ticks come
            // first.
            () = std::future::ready(()), if more => {}
        }
        {
            let mut server = handle.server.borrow_mut();
            match server.iterate(&mut link_events, &mut tick_timer, &mut effects) {
                ControlFlow::Break(ended) => return ended,
                ControlFlow::Continue(has_more) => more = has_more,
            }
            tick_timer.set(server.next_tick_us(clock::now()));
        }
        handle.server.borrow_mut().note_iteration(tick_due_us);
        if more || handle.scheduler.is_closed() {
            // Let other tasks run first, so that the runtime asks the kernel for new events.
            // Otherwise peers and other clients would wait for busy clients (PITFALLS 46).
            tokio::task::yield_now().await;
        }
        handle.scheduler.reopen();
    }
}

/// Runs the last iteration before the node stops, and syncs the journal.
pub fn finish(handle: &ServerHandle) {
    let mut server = handle.server.borrow_mut();
    server.turn(&mut Effects::default());
    server.log_writer.finish();
}

#[cfg(test)]
mod tests;
