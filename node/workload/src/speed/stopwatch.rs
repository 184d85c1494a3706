//! Schedules a measurement's requests and counts the replies.
//!
//! In an open loop, latency is measured from a request's scheduled time, not from when a client is
//! free to send it. Otherwise, only a few requests would reflect a server stall (*coordinated
//! omission*).

use std::cell::{Cell, RefCell};
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{Length, Measured, Result, Workload};

/// The warm-up takes a quarter of the measured phase, but at most this long.
const WARM_UP_MAX: Duration = Duration::from_secs(1);

pub struct Stopwatch {
    count_from: Instant,
    /// The end of the measured phase. A closed loop extends it until one request has been measured
    /// (see [`Stopwatch::needs_first_sample`]).
    stop_at: Cell<Instant>,
    ends_early: Arc<AtomicBool>,
    /// The request schedule of an open loop, or `None` in a closed loop. Idle clients queue on this
    /// lock.
    arrivals: Option<Mutex<Arrivals>>,
    /// Number of replies during the measured phase.
    reply_count: Cell<u64>,
    measured: RefCell<Measured>,
}

/// The arrival times of a Poisson process.
struct Arrivals {
    next: Instant,
    mean_gap: Duration,
    random: SmallRng,
    /// A kernel timer. A Tokio timer would add up to a millisecond to each latency.
    timer: AsyncFd<OwnedFd>,
}

impl Stopwatch {
    /// Runs one `client` for each of the `connections`, inside [`block_on`](super::block_on).
    pub async fn run<C, F>(
        workload: Workload,
        length: Length,
        connections: Vec<C>,
        client: impl Fn(C, u64, Rc<Stopwatch>) -> F,
    ) -> Result<Measured>
    where
        F: Future<Output = Result<()>> + 'static,
    {
        let began = Instant::now();
        let count_from = began + WARM_UP_MAX.min(length.duration / 4);
        let mean_gap = |rate: f64| Duration::from_secs_f64(workload.pipeline as f64 / rate);
        let arrivals =
            workload.rate.map(|rate| Arrivals::new(began, mean_gap(rate))).transpose()?;
        let stopwatch = Rc::new(Stopwatch {
            count_from,
            stop_at: Cell::new(count_from + length.duration),
            ends_early: length.ends_early,
            arrivals: arrivals.map(Mutex::new),
            reply_count: Cell::new(0),
            measured: RefCell::default(),
        });
        let mut clients = JoinSet::new();
        for (number, connection) in (0..).zip(connections) {
            clients.spawn_local(client(connection, number, Rc::clone(&stopwatch)));
        }
        // After an error, still wait for the other clients' replies, because the caller may delete
        // their keys next.
        let mut outcome = Ok(());
        while let Some(ended) = clients.join_next().await {
            outcome = outcome.and(ended.expect("no client panics"));
            stopwatch.ends_early.fetch_or(outcome.is_err(), Relaxed);
        }
        outcome?;
        Ok(stopwatch.finish(workload.pipeline).await)
    }

    /// Waits until a client's next requests are due, and returns their scheduled time. Returns
    /// `None` once the measurement is over.
    pub async fn next_due(&self) -> Option<Instant> {
        let Some(arrivals) = &self.arrivals else { return self.now_unless_ended() };
        let mut arrivals = arrivals.lock().await;
        loop {
            let now = self.now_unless_ended()?;
            if arrivals.next <= now {
                return Some(arrivals.take());
            }
            arrivals.sleep(arrivals.next.min(self.stop_at.get()) - now).await;
        }
    }

    /// Records that `count` requests scheduled for `due` just completed.
    pub fn record_replies(&self, due: Instant, count: usize) {
        let now = Instant::now();
        if self.needs_first_sample() {
            self.stop_at.set(self.stop_at.get().max(now));
        }
        let (count, mut measured) = (count as u64, self.measured.borrow_mut());
        measured.completed += count;
        if due >= self.count_from {
            measured.latencies.record(now - due, count);
        }
        if (self.count_from..=self.stop_at.get()).contains(&now) {
            self.reply_count.set(self.reply_count.get() + count);
        }
    }

    /// Whether a closed-loop measurement must keep running because it has not measured any request
    /// yet. Otherwise, a server that stalls during a short measurement would be reported with zero
    /// throughput and zero latency.
    fn needs_first_sample(&self) -> bool {
        self.arrivals.is_none() && self.measured.borrow().latencies.count() == 0
    }

    fn now_unless_ended(&self) -> Option<Instant> {
        let now = Instant::now();
        let is_running = now < self.stop_at.get() || self.needs_first_sample();
        (is_running && !self.ends_early.load(Relaxed)).then_some(now)
    }

    async fn finish(&self, pipeline: usize) -> Measured {
        let (now, mut measured) = (Instant::now(), self.measured.take());
        let end = now.min(self.stop_at.get());
        // If the server is overloaded, the last scheduled requests were never sent. Count them as
        // having waited until now.
        if let Some(arrivals) = &self.arrivals {
            let mut arrivals = arrivals.lock().await;
            while arrivals.next < end {
                let due = arrivals.take();
                if due >= self.count_from {
                    measured.latencies.record(now - due, pipeline as u64);
                }
            }
        }
        let elapsed = end.saturating_duration_since(self.count_from);
        let count = self.reply_count.get();
        measured.per_second = if count == 0 { 0.0 } else { count as f64 / elapsed.as_secs_f64() };
        measured
    }
}

impl Arrivals {
    fn new(next: Instant, mean_gap: Duration) -> io::Result<Arrivals> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        // SAFETY: the `AsyncFd` owns the file descriptor, and nothing else closes or replaces it.
        let timer = unsafe { AsyncFd::register_with_interest(timer, Interest::READABLE) }?;
        Ok(Arrivals { next, mean_gap, random: SmallRng::seed_from_u64(1), timer })
    }

    /// Returns the next arrival time and draws the one after it.
    fn take(&mut self) -> Instant {
        let due = self.next;
        #[expect(clippy::disallowed_methods, reason = "this never runs on a node")]
        let factor = -(1.0 - self.random.random::<f64>()).ln();
        self.next += self.mean_gap.mul_f64(factor);
        due
    }

    /// Sleeps on the kernel timer. `time` must not be zero, because that would disarm the timer.
    async fn sleep(&self, time: Duration) {
        let it_value = time.try_into().expect("the time is valid");
        let spec = Itimerspec { it_interval: Timespec::default(), it_value };
        let set = timerfd_settime(self.timer.get_ref(), TimerfdTimerFlags::empty(), &spec);
        set.expect("the timer and the time are valid");
        if let Ok(mut ready) = self.timer.readable().await {
            ready.clear_ready();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Measures a server that takes `stall` for its first request, and 10 ms for each later one. If
    /// `rate` is set, it must overload this server so that clients never sleep on the kernel timer,
    /// which does not advance Tokio's paused clock.
    async fn measure(rate: Option<f64>, duration: Duration, stall: Duration) -> Measured {
        let workload = Workload { rate, ..Workload::ONE_CLIENT };
        let client = move |(), _, stopwatch: Rc<Stopwatch>| async move {
            let mut stall = Some(stall);
            while let Some(due) = stopwatch.next_due().await {
                tokio::time::sleep(stall.take().unwrap_or(Duration::from_millis(10))).await;
                stopwatch.record_replies(due, 1);
            }
            Ok(())
        };
        let run = Stopwatch::run(workload, duration.into(), vec![()], client);
        tokio::task::LocalSet::new().run_until(run).await.expect("no error")
    }

    #[tokio::test(start_paused = true)]
    async fn open_loop_counts_every_scheduled_request_when_the_server_stalls() {
        let (duration, stall) = (Duration::from_millis(400), Duration::from_millis(700));
        let steady = measure(Some(5_000.0), duration, Duration::from_millis(10)).await.latencies;
        let stalled = measure(Some(5_000.0), duration, stall).await;
        assert!((1_800..2_200).contains(&steady.count()), "{} requests", steady.count());
        assert_eq!((stalled.latencies.count(), stalled.per_second), (steady.count(), 0.0));
        assert!(stalled.latencies.percentile(1.0) >= Duration::from_millis(190));
    }

    #[tokio::test(start_paused = true)]
    async fn closed_loop_measures_a_server_that_stalls_beyond_the_end() {
        let measured = measure(None, Duration::from_millis(40), Duration::from_millis(100)).await;
        assert_eq!(measured.latencies.count(), 1);
        assert_eq!(measured.per_second.round(), 20.0);
    }

    #[tokio::test(start_paused = true)]
    async fn closed_loop_excludes_the_warm_up() {
        let measured = measure(None, Duration::from_millis(400), Duration::from_millis(110)).await;
        assert_eq!((measured.latencies.count(), measured.completed), (39, 40));
    }

    #[tokio::test]
    async fn kernel_timer_fires_repeatedly() {
        let arrivals = Arrivals::new(Instant::now(), Duration::ZERO).expect("a timer");
        for _ in 0..3 {
            arrivals.sleep(Duration::from_micros(1)).await;
        }
    }
}
