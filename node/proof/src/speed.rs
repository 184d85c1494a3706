//! Measures the speed of a server, for `paxosctl bench` and `cargo xtask bench`.
//!
//! In a *closed loop*, each client waits for its answers before it sends new requests. This finds the
//! highest throughput. In an *open loop*, requests arrive at random times, however slow the server is.
//! This shows the latency that programs see.
//!
//! All clients run on one thread, as in `redis-benchmark`, so the server can use all other cores.

mod clients;
mod requests;
mod stopwatch;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

pub use self::clients::{Server, Wait, exchange, succeeded};
pub use self::requests::SCRIPTS;
pub use self::stopwatch::Stopwatch;
use crate::latencies::Latencies;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Workload {
    pub clients: usize,
    /// Number of requests that a client sends before it waits for answers.
    pub pipeline: usize,
    pub reads_percent: u32,
    pub value_bytes: usize,
    /// Each request chooses one of this many keys at random.
    pub keys: u32,
    pub write: Write,
    /// The requests per second of an open loop. `None` for a closed loop.
    pub rate: Option<f64>,
    /// Whether all clients use one connection, each with one request at a time.
    pub shares_connection: bool,
}

/// The command with which a workload writes. A collection has about 100 elements. So the collections hold
/// as many values as the keys of `SET`, however long a measurement takes.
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

impl Workload {
    pub const ONE_CLIENT: Workload = Workload {
        clients: 1,
        pipeline: 1,
        reads_percent: 0,
        value_bytes: 100,
        keys: 100_000,
        write: Write::Set,
        rate: None,
        shares_connection: false,
    };
    pub const MANY_CLIENTS: Workload = Workload { clients: 64, ..Workload::ONE_CLIENT };
    /// With pipelines, the work for a command limits the speed, and not the network.
    pub const PIPELINED: Workload = Workload { pipeline: 16, ..Workload::MANY_CLIENTS };

    /// The workloads of the tables in the documentation.
    pub const STANDARD: [(&str, Workload); 5] = [
        ("1 client", Workload::ONE_CLIENT),
        ("64 clients", Workload::MANY_CLIENTS),
        ("256 clients", Workload { clients: 256, ..Workload::ONE_CLIENT }),
        ("64 x pipeline 16", Workload::PIPELINED),
        ("64, 90 % reads", Workload { reads_percent: 90, ..Workload::MANY_CLIENTS }),
    ];
}

/// How long a measurement takes.
#[derive(Clone, Debug)]
pub struct Length {
    /// The measured phase. A warm-up comes before it.
    pub lasts: Duration,
    /// If another thread sets this, the clients wait for their answers and end.
    pub ends_early: Arc<AtomicBool>,
}

impl From<Duration> for Length {
    fn from(lasts: Duration) -> Length {
        Length { lasts, ends_early: Arc::default() }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Measured {
    /// Number of answered requests, including the requests of the warm-up.
    pub answered: u64,
    /// The answers in the measured phase, divided by its length.
    pub per_second: f64,
    /// Number of answers in each whole second of the measured phase.
    pub each_second: Vec<u64>,
    /// Latencies of the requests that were due in the measured phase.
    pub latencies: Latencies,
    /// Only for an open loop: the latencies of the answered round trips without a write, and with one.
    pub read_latencies: Latencies,
    pub write_latencies: Latencies,
}

/// The error says why a measurement has no results.
pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Runs `work` and its tasks on this thread, which must not belong to a runtime.
pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    tokio::task::LocalSet::new().block_on(&runtime.expect("the runtime can be created"), work)
}

/// Raises the limit for open files of this process and its later children. Many shells allow only 1024. If
/// this fails, a measurement with more clients reports the lack.
pub fn allow_many_connections() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _ = setrlimit(Resource::Nofile, limit);
}
