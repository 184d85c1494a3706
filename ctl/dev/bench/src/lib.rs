//! Measures the speed of a server. Each client waits for the answers to its requests before it
//! sends new requests (a closed loop).
//!
//! The same code measures every server, so that the results can be compared. All clients run on one
//! thread, as in `redis-benchmark`, so the server can use all other cores. [`etcd`] uses etcd's
//! gRPC protocol, which is faster than its JSON gateway.
//!
//! [`greedy`] measures how much one client can slow down the others. [`queues`] measures blocked clients
//! and subscribers.

pub mod etcd;
pub mod floor;
pub mod greedy;
pub mod queues;
mod requests;
pub mod resp;

use std::time::{Duration, Instant};

use proof::latencies::Latencies;
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::task::JoinSet;

const KEYS: u32 = 100_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Workload {
    pub clients: usize,
    /// Number of requests that a client sends before it waits for answers.
    pub pipeline: usize,
    pub reads_percent: u32,
    pub value_bytes: usize,
    pub write: Write,
}

/// The command with which a workload writes. The collections are 1 000 keys with about 100 elements
/// each. So they hold as many values as the keys of `SET`, however long a measurement takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Write {
    Set,
    Hset,
    /// One request in 100 is an `LTRIM` instead.
    Lpush,
    Zadd,
    /// With `MAXLEN ~ 100`.
    Xadd,
    /// Two scripts in turn, through `EVALSHA`. One takes a lock with `SET NX PX`. The other compares the
    /// token and deletes the lock. Each call counts as a request.
    Lock,
}

/// Duration of the warm-up before a measurement. Latencies in this time are not recorded.
const WARM_UP: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct Measured {
    /// Number of answered requests, including the requests of the warm-up.
    pub answered: u64,
    pub elapsed: Duration,
    /// Latencies of the requests after the warm-up.
    pub latencies: Latencies,
}

impl Measured {
    pub fn per_second(&self) -> f64 {
        self.latencies.count() as f64 / self.elapsed.as_secs_f64()
    }
}

/// The error says why a measurement has no results.
pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The counters of one client, and the times at which the measured phase begins and ends.
struct Stopwatch {
    count_from: Instant,
    stop_at: Instant,
    answered: u64,
    latencies: Latencies,
}

impl Stopwatch {
    /// Starts the warm-up. The measured phase follows, and takes the time `lasts`.
    fn start(lasts: Duration) -> Stopwatch {
        let count_from = Instant::now() + WARM_UP;
        let stop_at = count_from + lasts;
        Stopwatch { count_from, stop_at, answered: 0, latencies: Latencies::default() }
    }

    /// Records that `count` requests, sent at the time `sent`, have just been answered. Their
    /// latency is not recorded during the warm-up. Returns false when the measured phase has ended.
    fn answered(&mut self, sent: Instant, count: usize) -> bool {
        let now = Instant::now();
        self.answered += count as u64;
        if sent >= self.count_from && now <= self.stop_at {
            self.latencies.record(now - sent, count as u64);
        }
        now < self.stop_at
    }

    /// Waits for all clients, and adds up their counters.
    async fn sum(mut clients: JoinSet<Result<Stopwatch>>) -> Result<Stopwatch> {
        let mut all = Stopwatch::start(Duration::ZERO);
        while let Some(client) = clients.join_next().await {
            let client = client.expect("no client panics")?;
            all.answered += client.answered;
            all.latencies.add(&client.latencies);
        }
        Ok(all)
    }
}

/// Runs all clients on this thread, and adds up their counters.
fn run_all<F>(clients: impl Iterator<Item = F>, lasts: Duration) -> Result<Measured>
where
    F: Future<Output = Result<Stopwatch>> + Send + 'static,
{
    let all = runtime().block_on(async { Stopwatch::sum(clients.collect()).await })?;
    Ok(Measured { answered: all.answered, elapsed: lasts, latencies: all.latencies })
}

fn runtime() -> tokio::runtime::Runtime {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("the async runtime can be created")
}

fn is_read(rng: &mut SmallRng, workload: Workload) -> bool {
    rng.random_range(0..100) < workload.reads_percent
}

/// All keys are sixteen bytes long.
fn random_key(rng: &mut SmallRng) -> [u8; 16] {
    let mut key = *b"key:000000000000";
    let mut rest = rng.random_range(0..KEYS);
    for digit in key[4..].iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    key
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn keys_have_one_length_and_vary() {
        let mut rng = SmallRng::seed_from_u64(1);
        let keys: Vec<[u8; 16]> = (0..100).map(|_| random_key(&mut rng)).collect();
        assert!(keys.iter().all(|key| key.starts_with(b"key:") && key.is_ascii()));
        assert!(keys.windows(2).any(|pair| pair[0] != pair[1]));
    }

    #[test]
    fn only_the_measured_time_counts() {
        let mut stopwatch = Stopwatch::start(Duration::from_secs(60));
        assert!(stopwatch.answered(Instant::now(), 5));
        assert_eq!((stopwatch.latencies.count(), stopwatch.answered), (0, 5), "still warming up");
        stopwatch.count_from = Instant::now();
        assert!(stopwatch.answered(Instant::now(), 5));
        assert_eq!(stopwatch.latencies.count(), 5);
    }
}
