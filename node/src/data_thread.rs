//! The data thread: the event loop and I/O around [`Data`]. Each client connection has an async
//! task that submits its requests. One iteration handles all requests that have arrived, and
//! coalesces the writes to each socket to save system calls.

mod absence;
pub mod connection;
mod connection_scheduler;
mod connections;
mod encryption;
mod next_step;
mod replies;
mod stopping;
mod transport;
mod users;
mod view;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Context, Result};
use config::Behaviour;
use monitoring::metrics as table;
use paxos::NodeId;
use tokio::sync::mpsc;
use tokio::time::Instant;

use self::connection_scheduler::ConnectionScheduler;
use self::connections::Connections;
use crate::client_tls::ClientTls;
use crate::data::clients::ClientId;
use crate::data::{BackgroundTask, Data, Effects, FinishedTask, Hold};
use crate::exchange::ToData;
use crate::mailboxes::{ControlRequest, Mailboxes};
use crate::os::tick_timer::TickTimer;
use crate::os::watchdog::Watchdog;
use crate::os::{clock, memory, threads};
use crate::status::http::latest_status::LatestStatus;
use crate::status::metrics::raise;
use store::activity::Activity;
use store::commands::QueueWatch;

/// Minimum interval between updates of the metrics that need not be updated in every iteration.
const PUBLISH_US: u64 = 100_000;

/// The initial state of the data thread.
pub struct Setup {
    pub data: Data,
    pub behaviour: Behaviour,
    /// Whether clients have full permissions without authenticating.
    pub is_open: bool,
    pub queues: QueueWatch,
    pub tls: Option<ClientTls>,
    pub latest_status: Arc<LatestStatus>,
    pub mailboxes: Arc<Mailboxes>,
}

/// State shared by the event loop and the connection tasks. Release every borrow before an `await`.
pub struct DataThread {
    data: Data,
    inbox: ToData,
    effects: Effects,
    behaviour: Behaviour,
    tls: Option<ClientTls>,
    connections: Connections,
    /// The subscribers and monitors whose output waits for its turn, oldest first.
    unflushed: VecDeque<ClientId>,
    copy_guard: memory::CopyGuard,
    queues: QueueWatch,
    latest_status: Arc<LatestStatus>,
    /// When the metrics are next updated. `None` if nothing has happened since the last update.
    publish_us: Option<u64>,
    /// When the node started closing connections for shutdown.
    stopping_since_us: Option<u64>,
    /// The node that was leader when this node was last able to serve.
    announced_leader: Option<NodeId>,
    /// The start of the last absence after which the direct clients were closed.
    handled_absence: Option<Instant>,
}

pub struct Handle {
    thread: RefCell<DataThread>,
    mailboxes: Arc<Mailboxes>,
    scheduler: ConnectionScheduler,
}

/// Starts the data thread, which serves the clients of `listener` until [`ControlRequest::Exit`].
pub fn start(
    setup: Setup,
    control_requests: mpsc::UnboundedReceiver<ControlRequest>,
    listener: std::net::TcpListener,
) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (listener, timer) = {
        let _inside = runtime.enter();
        (tokio::net::TcpListener::from_std(listener)?, TickTimer::new()?)
    };
    let work = move || {
        tokio::task::LocalSet::new().block_on(&runtime, async {
            let handle = Handle::new(setup);
            tokio::task::spawn_local(connection::accept(Rc::clone(&handle), listener));
            // The runtime polls the kernel for events each time before it runs the main future.
            // That would slow down every iteration, so the event loop is spawned as a separate
            // task.
            let ended = tokio::task::spawn_local(run(handle, control_requests, timer)).await;
            ended.expect("a panic terminates the process");
        });
    };
    threads::start("data", work).map(drop).context("cannot start the data thread")
}

impl Handle {
    pub fn new(setup: Setup) -> Rc<Handle> {
        let Setup { mut data, behaviour, is_open, queues, tls, latest_status, mailboxes } = setup;
        data.clients.statistics.metrics = Some(Arc::clone(&latest_status.metrics));
        data.clients.statistics.request_counts = Some(latest_status.metrics.request_counts());
        data.clients.statistics.activity = Activity::new(clock::mono_us);
        data.profile.is_open = is_open;
        let thread = DataThread {
            data,
            inbox: ToData::default(),
            effects: Effects::default(),
            behaviour,
            tls,
            connections: Connections::default(),
            unflushed: VecDeque::new(),
            copy_guard: memory::CopyGuard::of_this_process(),
            queues,
            latest_status,
            publish_us: None,
            stopping_since_us: None,
            announced_leader: None,
            handled_absence: None,
        };
        Rc::new(Handle { thread: RefCell::new(thread), mailboxes, scheduler: Default::default() })
    }
}

pub async fn run(
    handle: Rc<Handle>,
    mut control_requests: mpsc::UnboundedReceiver<ControlRequest>,
    mut timer: TickTimer,
) {
    let (mailboxes, mut has_more_work) = (&handle.mailboxes, false);
    let (send_finished, mut finished) = mpsc::unbounded_channel();
    let watchdog = Watchdog::start("data").expect("cannot start the watchdog");
    loop {
        watchdog.note_iteration();
        tokio::select! {
            biased;
            Some(control_request) = control_requests.recv() => match control_request {
                ControlRequest::SetOpen(is_open, done) => done(handle.thread.borrow_mut().set_open(is_open)),
                ControlRequest::Patch(patch, responder) => handle.thread.borrow_mut().data.request_patch(&patch, responder),
                ControlRequest::Users(request, responder) => handle.thread.borrow_mut().data.request_users(&request, responder),
                ControlRequest::ReplaceTls(tls) => handle.thread.borrow_mut().replace_tls(tls),
                ControlRequest::CloseConnections => handle.thread.borrow_mut().begin_stop(clock::now()),
                ControlRequest::Sleep(time) => std::thread::sleep(time),
                ControlRequest::Exit => return,
            },
            Some(task) = finished.recv() => handle.thread.borrow_mut().data.finish_task(task),
            () = mailboxes.wake_data.notified() => {}
            () = handle.scheduler.closed.notified() => {}
            () = timer.expired() => {}
            // This must stay the last branch of `select!`, so that new events come first.
            () = std::future::ready(()), if has_more_work => {}
        }
        {
            let mut thread = handle.thread.borrow_mut();
            // Never move the timer to a later time: resetting it would cost two system calls per
            // read on a follower.
            timer.set(thread.iterate(mailboxes).min(timer.due_us()));
            has_more_work = thread.effects.more;
            while let Some(task) = thread.data.begin_task() {
                spawn_background_task(task, send_finished.clone());
            }
        }
        // Let the runtime poll the kernel for events and run the connection tasks. Otherwise a
        // stream of chosen slots, or a busy client, could starve the other clients.
        tokio::task::yield_now().await;
        handle.scheduler.reopen();
    }
}

/// Runs a background task on a new thread. Memory that the task frees becomes available to other
/// threads only when its thread exits. Spawning a thread is cheap: it takes 1% of the time of even
/// the fastest background read.
fn spawn_background_task(task: BackgroundTask, results: mpsc::UnboundedSender<FinishedTask>) {
    // Ignore the error: sending fails only if the node is stopping.
    let started = threads::start_low_priority("job", move || drop(results.send(task.run())));
    started.unwrap_or_else(|error| panic!("cannot start a thread for a background task: {error}"));
}

impl DataThread {
    /// Runs one iteration of the event loop. Returns the latest time at which the next one must
    /// run.
    fn iterate(&mut self, mailboxes: &Mailboxes) -> u64 {
        mailboxes.to_data().merge_into(&mut self.inbox);
        let now = clock::now();
        self.close_clients_after_absence();
        self.enforce_memory_limit(now);
        let has_scripts = self.data.has_scripts_on_copies();
        if self.copy_guard.must_abort_scripts(now.mono_us, has_scripts, memory::left_bytes) {
            tracing::warn!(
                "little memory is left: aborting the scripts that are running on copies of the \
                 data"
            );
            self.data.reject_scripts_on_copies();
        }
        if self.continue_stop(now) {
            mailboxes.has_closed_connections.store(true, Relaxed);
        }
        self.data.run_iteration(now, &mut self.inbox, &mut self.effects);
        for deferred in self.data.take_deferred() {
            if let Some(spec) = self.data.resume(now, &deferred) {
                self.execute_locally(now, deferred.id, spec, deferred.command.as_command());
            }
            self.effects.more = true;
        }
        if std::mem::take(&mut self.effects.has_dropped_store) {
            memory::reclaim_freed();
        }
        let is_urgent = self.data.to_consensus.is_urgent();
        self.data.to_consensus.merge_into(&mut mailboxes.to_consensus());
        if is_urgent {
            mailboxes.wake_consensus.notify_one();
        }
        // Flush the counters before sending replies, so that a client that has its reply also sees
        // its request in the metrics.
        if let Some(counts) = &self.data.clients.statistics.request_counts {
            counts.flush();
        }
        self.announce_new_leader();
        self.close_rejected_connections();
        self.flush_dirty();
        let publish_us = *self.publish_us.get_or_insert(now.mono_us + PUBLISH_US);
        if now.mono_us >= publish_us {
            self.publish_metrics();
        }
        let due_us = self.data.next_due_us(self.stopping_since_us.is_some());
        due_us.min(self.publish_us.unwrap_or(u64::MAX))
    }

    fn publish_metrics(&mut self) {
        self.publish_us = None;
        self.data.profile.is_consensus_hung = self.latest_status.check_age().is_err();
        self.update_peers_in_profile();
        if let Some(gateways) = self.data.take_standalone_gateways() {
            self.latest_status.standalone_gateways.send_replace(gateways);
        }
        let plain_count = match self.tls {
            Some(_) => self.connections.plaintext_clients().count(),
            None => self.connections.sockets.len(),
        };
        let (exposition, memory) =
            (&self.latest_status.metrics.exposition, &self.data.clients.table.memory);
        for (metric, value) in [
            (&table::CLIENT_CONNECTIONS, self.connections.sockets.len()),
            (&table::CLIENT_PLAIN_CONNECTIONS, plain_count),
            (&table::CLIENT_MEMORY, memory.bytes()),
            (&table::CLIENT_MEMORY_LIMIT, memory.bytes_max()),
            (&table::CLIENT_INFLIGHT, self.data.pending_count()),
            (&table::BLOCKED_CLIENTS, self.data.blocked_count()),
            (&table::SUBSCRIBERS, self.data.subscriber_counts().0),
        ] {
            exposition.gauge(metric).set(value as f64);
        }
        raise(&exposition.counter(&table::CLIENT_EVICTIONS), memory.evictions());
        let counts = &self.data.counts;
        raise(&exposition.counter_with(&table::READS, &["quorum"]), counts.reads_served);
        raise(&exposition.counter_with(&table::READS, &["lease"]), counts.reads_leased);
        raise(&exposition.counter_with(&table::READS, &["follower"]), counts.reads_followed);
        raise(&exposition.counter_with(&table::READS, &["gateway"]), counts.reads_tentative);
        raise(&exposition.counter_with(&table::PROPOSALS, &["refused"]), counts.held_rejected);
        for reason in Hold::ALL {
            raise(
                &exposition.counter_with(&table::HELD_REQUESTS, &[reason.label()]),
                counts.held[reason as usize],
            );
        }
        raise(&exposition.counter(&table::MESSAGES_DELIVERED), self.data.pubsub_counts().delivered);
        raise(&exposition.counter(&table::AUTH_FAILURES), counts.failed_auths);
        raise(&exposition.counter(&table::CLIENT_REJECTIONS), counts.clients_rejected);
        let closed = |reason| exposition.counter_with(&table::SUBSCRIBERS_CLOSED, &[reason]);
        raise(&closed("gap"), self.data.pubsub_counts().subscribers_closed);
        raise(&closed("memory"), memory.subscriber_evictions());
        self.latest_status.metrics.set_activity(&self.data.clients.statistics.activity);
        self.latest_status.metrics.set_databases(&self.data.store.database_stats());
        let usage = std::mem::take(&mut self.data.clients.statistics.usage_by_user);
        self.latest_status.metrics.add_usage(self.data.users(), usage);
        if self.queues.is_enabled() {
            self.data.update_queues(&mut self.queues, clock::now());
            self.latest_status.metrics.set_queues(&self.queues);
        }
    }
}

#[cfg(test)]
mod tests;
