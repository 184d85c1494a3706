//! Shares the data thread's time between client connections and the event loop. Connection tasks
//! run one at a time, for a total of one millisecond (an *interval*). The event loop then runs, to
//! send the open batch and reply to waiting requests.
//!
//! All unauthenticated clients share one position in the queue, so an authenticated client waits
//! for at most one of them, even if thousands are busy. Together they get at most a quarter of the
//! time. A client that goes on to authenticate earns its time back, so this share does not slow down
//! a gateway that reconnects thousands of clients. Gateway heartbeats are unauthenticated too. They
//! bypass the queue, but get only a few short turns per second.
//!
//! Pipelining clients share a queue budget of [`PIPELINED_MAX`] requests, so a client that sends
//! single requests waits for only a few pipelines, even if thousands have arrived.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard, Notify, Semaphore};
use tokio::time::{Instant, sleep_until};

/// How long client connections may run before the event loop gets a turn. A single long command may
/// overrun this.
const INTERVAL: Duration = Duration::from_millis(1);
/// Limits unauthenticated clients to `1 / UNAUTHENTICATED_SHARE` of the thread's time. After one of
/// them has run, all of them pause for long enough to maintain this ratio.
const UNAUTHENTICATED_SHARE: u32 = 4;
/// The maximum time charged for an unauthenticated client's turn. The limit is higher during a TLS
/// handshake, which may sign with a large RSA key. A longer turn means that the process was paused,
/// which is not the client's fault.
const TURN_MAX: Duration = Duration::from_millis(2);
const HANDSHAKE_TURN_MAX: Duration = Duration::from_millis(20);
/// The maximum time that successful authentications can save up for other unauthenticated clients.
/// It covers the handshakes that one gateway has in progress.
const CREDIT_MAX: Duration = Duration::from_millis(100);
/// Minimum time between turns for one gateway's heartbeats: half the heartbeat interval.
const HEARTBEAT_PAUSE: Duration = Duration::from_millis(50);
/// A connection counts as *pipelining* if it sent more requests than this in its last turn. A short
/// transaction does not count as a pipeline.
const FEW_REQUESTS: u32 = 8;
/// Maximum total number of pipelined requests that may be queued in the scheduler. Reading that
/// many takes about one `INTERVAL`.
const PIPELINED_MAX: u32 = 512;
/// A subscriber's turn, and a write of any client's backlog, queue like a pipeline of this many requests.
pub(super) const BULK_REQUESTS: u32 = 32;

pub(super) struct ConnectionScheduler {
    /// Has a single permit, which a task must hold while it runs. After each [`INTERVAL`] of work,
    /// the permit is withheld until the event loop has run.
    permits: Semaphore,
    /// A pipelining connection must hold one of these permits per request while it waits for
    /// `permits`.
    pipelined: Semaphore,
    /// An unauthenticated client must hold this before it may wait for `permits`.
    unauthenticated: Mutex<()>,
    /// The time at which unauthenticated clients are back within their time share.
    unauthenticated_due_at: Cell<Instant>,
    /// Time that unauthenticated clients may use on top of their share.
    credit: Cell<Duration>,
    /// True while the permit is withheld because the event loop must run first.
    is_closed: Cell<bool>,
    interval_ends_at: Cell<Option<Instant>>,
    /// Notified when `is_closed` becomes true.
    pub(super) closed: Notify,
}

/// A task's permission to run. The task must not await while it holds this permit.
pub(super) struct WorkPermit<'a> {
    scheduler: &'a ConnectionScheduler,
    /// For an unauthenticated client: the lock that lets only one such client queue at a time, and
    /// when the client started running.
    unauthenticated_client: Option<(MutexGuard<'a, ()>, Instant)>,
    turn_max: Duration,
    /// False for a heartbeat, which runs without the permit of [`ConnectionScheduler::permits`].
    has_queued: bool,
}

impl Default for ConnectionScheduler {
    fn default() -> ConnectionScheduler {
        ConnectionScheduler {
            permits: Semaphore::new(1),
            pipelined: Semaphore::new(PIPELINED_MAX as usize),
            unauthenticated: Mutex::new(()),
            unauthenticated_due_at: Cell::new(Instant::now()),
            credit: Cell::new(Duration::ZERO),
            is_closed: Cell::new(false),
            interval_ends_at: Cell::new(None),
            closed: Notify::new(),
        }
    }
}

impl ConnectionScheduler {
    /// Waits in the queue until this task may run.
    pub(super) async fn enter(&self) -> WorkPermit<'_> {
        self.permits.acquire().await.expect("the semaphore is never closed").forget();
        self.interval_ends_at.update(|end| end.or_else(|| Some(Instant::now() + INTERVAL)));
        WorkPermit {
            scheduler: self,
            unauthenticated_client: None,
            turn_max: TURN_MAX,
            has_queued: true,
        }
    }

    /// Like `enter`, for an authenticated client that sent `last_requests` requests in its last
    /// turn. The new requests have not been read yet, so the same number is assumed.
    pub(super) async fn enter_as_user(&self, last_requests: u32) -> WorkPermit<'_> {
        if last_requests <= FEW_REQUESTS {
            return self.enter().await;
        }
        let queue_permits = self.pipelined.acquire_many(last_requests.min(PIPELINED_MAX)).await;
        let _queue_permits = queue_permits.expect("the semaphore is never closed");
        self.enter().await
    }

    /// Like `enter`, for an unauthenticated client. Queuing is hierarchical: the client waits first
    /// for the other unauthenticated clients from its address, then for one from each address in
    /// its network, and finally for one from each other network.
    pub(super) async fn enter_as_unauthenticated(
        &self,
        source_locks: &[Rc<Mutex<()>>; 2],
    ) -> WorkPermit<'_> {
        let _source_guards = (source_locks[0].lock().await, source_locks[1].lock().await);
        let queue_guard = self.unauthenticated.lock().await;
        let due_at = self.unauthenticated_due_at.get();
        if due_at > Instant::now() + INTERVAL {
            sleep_until(due_at).await;
        }
        let mut permit = self.enter().await;
        permit.unauthenticated_client = Some((queue_guard, Instant::now()));
        permit
    }

    /// Like `enter`, for a gateway's heartbeats. They do not queue: behind a few dozen slow
    /// commands, the gateway would take this node for failed and reroute its clients. `next_at` is
    /// the earliest time of the next turn.
    pub(super) async fn enter_as_heartbeat(&self, next_at: &Cell<Instant>) -> WorkPermit<'_> {
        if next_at.get() > Instant::now() {
            sleep_until(next_at.get()).await;
        }
        next_at.set(Instant::now() + HEARTBEAT_PAUSE);
        WorkPermit {
            scheduler: self,
            unauthenticated_client: None,
            turn_max: TURN_MAX,
            has_queued: false,
        }
    }

    /// Gives back the time that a client used before it authenticated. The refund is doubled to also
    /// cover accepting its connection, which is not measured per client.
    pub(super) fn refund(&self, busy_time: Duration) {
        self.credit.update(|credit| (credit + 2 * busy_time).min(CREDIT_MAX));
    }

    /// Returns true if connections have run for `INTERVAL` since the event loop last ran. The task
    /// should then stop after its current request.
    pub(super) fn is_interval_over(&self) -> bool {
        self.interval_ends_at.get().is_some_and(|end| Instant::now() >= end)
    }

    /// Lets connection tasks run again after an event loop iteration.
    pub(super) fn reopen(&self) {
        self.interval_ends_at.set(None);
        if self.is_closed.replace(false) {
            self.permits.add_permits(1);
        }
    }
}

impl WorkPermit<'_> {
    pub(super) fn use_for_handshake(&mut self) {
        self.turn_max = HANDSHAKE_TURN_MAX;
    }

    /// Returns the time that this turn has used of the unauthenticated clients' share so far.
    pub(super) fn busy_time(&self) -> Duration {
        let began_at = self.unauthenticated_client.as_ref().map(|(_, began_at)| began_at);
        began_at.map_or(Duration::ZERO, |began_at| began_at.elapsed().min(self.turn_max))
    }
}

impl Drop for WorkPermit<'_> {
    fn drop(&mut self) {
        if !self.has_queued {
            return;
        }
        if let Some((_, began_at)) = self.unauthenticated_client {
            let (busy_time, credit) = (self.busy_time(), self.scheduler.credit.get());
            self.scheduler.credit.set(credit.saturating_sub(busy_time));
            let charged = busy_time.saturating_sub(credit);
            let due_at = &self.scheduler.unauthenticated_due_at;
            due_at.set(due_at.get().max(began_at) + UNAUTHENTICATED_SHARE * charged);
        }
        if self.scheduler.is_interval_over() {
            self.scheduler.is_closed.set(true);
            self.scheduler.closed.notify_one();
        } else {
            self.scheduler.permits.add_permits(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An authenticated client queues behind many unauthenticated ones. Only one of them may run
    /// first.
    #[tokio::test(start_paused = true)]
    async fn user_waits_for_at_most_one_unauthenticated_client() {
        const UNAUTHENTICATED_CLIENTS: usize = 150;
        let test = async {
            let scheduler = Rc::new(ConnectionScheduler::default());
            let done = Rc::new(Cell::new(0));
            let permit = scheduler.enter().await;
            for _ in 0..UNAUTHENTICATED_CLIENTS {
                let (scheduler, done) = (Rc::clone(&scheduler), Rc::clone(&done));
                tokio::task::spawn_local(async move {
                    let _permit = scheduler.enter_as_unauthenticated(&Default::default()).await;
                    done.set(done.get() + 1);
                    scheduler.reopen();
                });
            }
            tokio::task::yield_now().await;
            let user = tokio::task::spawn_local({
                let (scheduler, done) = (Rc::clone(&scheduler), Rc::clone(&done));
                async move {
                    let _permit = scheduler.enter().await;
                    done.get()
                }
            });
            tokio::task::yield_now().await;
            // Use up the interval, as on a busy machine. `reopen` stands in for the event loop.
            tokio::time::advance(INTERVAL).await;
            drop(permit);
            scheduler.reopen();
            assert_eq!(user.await.expect("the task does not panic"), 1);
        };
        tokio::task::LocalSet::new().run_until(test).await;
    }

    /// A thousand pipelines are queued. A client with a single request overtakes most of them, and
    /// all eventually run.
    #[tokio::test(start_paused = true)]
    async fn single_request_waits_for_only_a_few_pipelines() {
        const REQUESTS: u32 = 100;
        let test = async {
            let shared = Rc::new((ConnectionScheduler::default(), Cell::new(0), Cell::new(0)));
            let (scheduler, waiting, done) = &*shared;
            let permit = scheduler.enter().await;
            let start = |shared: Rc<(ConnectionScheduler, Cell<u32>, Cell<u32>)>| async move {
                let (scheduler, waiting, done) = &*shared;
                waiting.set(waiting.get() + 1);
                let permit = scheduler.enter_as_user(REQUESTS).await;
                done.set(done.get() + 1);
                drop(permit);
                scheduler.reopen();
            };
            let tasks = [(); 1_000].map(|()| tokio::task::spawn_local(start(Rc::clone(&shared))));
            while waiting.get() < 1_000 {
                tokio::task::yield_now().await;
            }
            drop(permit);
            scheduler.reopen();
            let permit = scheduler.enter_as_user(1).await;
            assert_eq!(done.get(), PIPELINED_MAX / REQUESTS);
            drop(permit);
            scheduler.reopen();
            for task in tasks {
                task.await.expect("the task does not panic");
            }
        };
        tokio::task::LocalSet::new().run_until(test).await;
    }

    /// Unauthenticated clients from many addresses in one network are queued. A client from another
    /// network overtakes them.
    #[tokio::test(start_paused = true)]
    async fn new_client_waits_for_at_most_one_unauthenticated_client_per_network() {
        let test = async {
            let shared = Rc::new((ConnectionScheduler::default(), Rc::default(), Cell::new(0)));
            let permit = shared.0.enter().await;
            for shared in (0..150).map(|_| Rc::clone(&shared)) {
                tokio::task::spawn_local(async move {
                    let (scheduler, busy_network, done) = &*shared;
                    let source_locks = [Rc::default(), Rc::clone(busy_network)];
                    let _permit = scheduler.enter_as_unauthenticated(&source_locks).await;
                    done.set(done.get() + 1);
                    scheduler.reopen();
                });
            }
            tokio::task::yield_now().await;
            let (scheduler, _, done) = &*shared;
            drop(permit);
            scheduler.reopen();
            let _permit = scheduler.enter_as_unauthenticated(&Default::default()).await;
            assert_eq!(done.get(), 1);
        };
        tokio::task::LocalSet::new().run_until(test).await;
    }

    /// An unauthenticated client always has work. It must pause even though no other client is
    /// waiting.
    #[tokio::test(start_paused = true)]
    async fn unauthenticated_clients_get_only_a_share_of_the_time() {
        let (scheduler, began_at) = (ConnectionScheduler::default(), Instant::now());
        for _ in 0..11 {
            let permit = scheduler.enter_as_unauthenticated(&Default::default()).await;
            tokio::time::advance(INTERVAL).await;
            drop(permit);
            scheduler.reopen();
        }
        assert_eq!(began_at.elapsed(), 10 * UNAUTHENTICATED_SHARE * INTERVAL + INTERVAL);
    }

    #[tokio::test(start_paused = true)]
    async fn clients_that_authenticate_run_at_full_speed_but_save_up_little_for_others() {
        let scheduler = ConnectionScheduler::default();
        let time_for = async |turns: u32, authenticates: bool| {
            let began_at = Instant::now();
            for _ in 0..turns {
                let permit = scheduler.enter_as_unauthenticated(&Default::default()).await;
                tokio::time::advance(INTERVAL).await;
                if authenticates {
                    scheduler.refund(permit.busy_time());
                }
                drop(permit);
                scheduler.reopen();
            }
            began_at.elapsed()
        };
        assert_eq!(time_for(1_000, true).await, 1_000 * INTERVAL);
        let limited = UNAUTHENTICATED_SHARE * (999 * INTERVAL - CREDIT_MAX);
        assert!(time_for(1_000, false).await >= limited);
    }

    /// Signing with a large RSA key takes several intervals.
    #[tokio::test(start_paused = true)]
    async fn long_handshake_counts_in_full_against_the_share_of_unauthenticated_clients() {
        let (scheduler, began_at) = (ConnectionScheduler::default(), Instant::now());
        let mut permit = scheduler.enter_as_unauthenticated(&Default::default()).await;
        permit.use_for_handshake();
        tokio::time::advance(6 * INTERVAL).await;
        drop(permit);
        let due_after = scheduler.unauthenticated_due_at.get() - began_at;
        assert_eq!(due_after, 6 * UNAUTHENTICATED_SHARE * INTERVAL);
    }

    /// Five connections each have a full interval of work. The scheduler must run one of them per
    /// interval, in order, and must let the event loop run after each interval.
    #[tokio::test(start_paused = true)]
    async fn busy_connections_alternate_with_the_event_loop() {
        const TASKS: usize = 5;
        let test = async {
            let scheduler = Rc::new(ConnectionScheduler::default());
            let done = Rc::new(Cell::new(0));
            for queue_guard in 0..TASKS {
                let (scheduler, done) = (Rc::clone(&scheduler), Rc::clone(&done));
                tokio::task::spawn_local(async move {
                    let _permit = scheduler.enter().await;
                    assert_eq!(
                        done.replace(queue_guard + 1),
                        queue_guard,
                        "tasks run in arrival order"
                    );
                    tokio::time::advance(INTERVAL).await;
                });
            }
            for interval in 1..=TASKS {
                scheduler.closed.notified().await;
                tokio::task::yield_now().await;
                assert_eq!(done.get(), interval, "one task runs per interval");
                scheduler.reopen();
            }
        };
        tokio::task::LocalSet::new().run_until(test).await;
    }
}
