//! Live counters of a test workload. Each client has its own counters, so counting is cheap.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use crate::history::Outcome;
use crate::latencies::Latencies;

#[derive(Debug)]
pub struct Stats {
    started: Instant,
    /// Each client's counters since the last call to [`Stats::interval`].
    clients: Vec<Mutex<Counts>>,
    /// The sum of all counters before the last call to [`Stats::interval`].
    past: Mutex<Counts>,
    /// When the latest write was acknowledged, in nanoseconds after `started`. 0 before the first
    /// write. [`Stats::reset_gap`] sets this to the current time.
    newest_write_ns: AtomicU64,
    longest_gap_ns: AtomicU64,
}

/// The counters of one client, or their sum.
#[derive(Clone, Debug, Default)]
pub struct Counts {
    pub writes_ok: u64,
    pub reads_ok: u64,
    pub failed: u64,
    pub unknown: u64,
    /// Number of failed and unknown operations per error code.
    pub error_codes: BTreeMap<String, u64>,
    /// Latencies of all successful operations.
    pub latencies: Latencies,
}

impl Counts {
    fn add(&mut self, other: &Counts) {
        self.writes_ok += other.writes_ok;
        self.reads_ok += other.reads_ok;
        self.failed += other.failed;
        self.unknown += other.unknown;
        for (word, count) in &other.error_codes {
            *self.error_codes.entry(word.clone()).or_default() += count;
        }
        self.latencies.add(&other.latencies);
    }
}

impl Stats {
    pub fn new(clients: usize) -> Arc<Stats> {
        Arc::new(Stats {
            started: Instant::now(),
            clients: (0..clients).map(|_| Mutex::default()).collect(),
            past: Mutex::default(),
            newest_write_ns: AtomicU64::new(0),
            longest_gap_ns: AtomicU64::new(0),
        })
    }

    pub fn clients(&self) -> usize {
        self.clients.len()
    }

    pub fn now_ns(&self) -> u64 {
        self.started.elapsed().as_nanos() as u64
    }

    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Counts one client operation. `error` is its error code, if any.
    pub fn count(
        &self,
        client: usize,
        is_write: bool,
        latency: Duration,
        outcome: &Outcome,
        error: &str,
    ) {
        let mut counts = lock_counts(&self.clients[client]);
        match outcome {
            Outcome::Ok(_) => {
                counts.latencies.record(latency, 1);
                counts.writes_ok += u64::from(is_write);
                counts.reads_ok += u64::from(!is_write);
                if is_write {
                    self.record_acknowledged_write();
                }
                return;
            }
            Outcome::Failed => counts.failed += 1,
            Outcome::Unknown => counts.unknown += 1,
        }
        *counts.error_codes.entry(error.to_owned()).or_default() += 1;
    }

    /// Returns the counters since the start of the workload.
    pub fn total(&self) -> Counts {
        let past = lock_counts(&self.past);
        let mut total = past.clone();
        self.clients.iter().for_each(|client| total.add(&lock_counts(client)));
        total
    }

    /// Returns the counters accumulated since the previous call.
    pub fn interval(&self) -> Counts {
        let (mut past, mut interval) = (lock_counts(&self.past), Counts::default());
        self.clients
            .iter()
            .for_each(|client| interval.add(&std::mem::take(&mut lock_counts(client))));
        past.add(&interval);
        interval
    }

    /// Restarts the measurement of [`Stats::longest_gap`].
    pub fn reset_gap(&self) {
        self.newest_write_ns.store(self.now_ns(), Ordering::SeqCst);
        self.longest_gap_ns.store(0, Ordering::SeqCst);
    }

    /// Returns the longest time between two successive acknowledged writes since
    /// [`Stats::reset_gap`]. The writes may come from different clients.
    pub fn longest_gap(&self) -> Duration {
        Duration::from_nanos(self.longest_gap_ns.load(Ordering::SeqCst))
    }

    fn record_acknowledged_write(&self) {
        let now = self.now_ns();
        let before = self.newest_write_ns.swap(now, Ordering::SeqCst);
        if before > 0 {
            self.longest_gap_ns.fetch_max(now.saturating_sub(before), Ordering::SeqCst);
        }
    }
}

fn lock_counts(counts: &Mutex<Counts>) -> MutexGuard<'_, Counts> {
    counts.lock().expect("no client panics while it counts")
}
