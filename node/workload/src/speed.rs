//! Measures a server's throughput and latency, for `paxosctl bench`. `cargo xtask bench` shares
//! the connections and the [`Stopwatch`].
//!
//! In a *closed loop*, each client waits for its replies before sending new requests, which finds
//! the maximum throughput. In an *open loop*, requests arrive at random times no matter how slow
//! the server is, which shows the latency that applications see.
//!
//! As in `redis-benchmark`, all clients run on one thread, leaving the other cores to the server.

mod clients;
mod requests;
mod stopwatch;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

pub use self::clients::{Server, ensure_success, exchange};
pub use self::stopwatch::Stopwatch;
use crate::latencies::Latencies;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Workload {
    pub clients: usize,
    /// Number of requests that a client sends before it waits for replies.
    pub pipeline: usize,
    pub reads_percent: u32,
    pub value_bytes: usize,
    /// Each request chooses one of this many keys at random.
    pub keys: u32,
    /// The request rate per second for an open loop, or `None` for a closed loop.
    pub rate: Option<f64>,
}

impl Workload {
    pub const ONE_CLIENT: Workload = Workload {
        clients: 1,
        pipeline: 1,
        reads_percent: 0,
        value_bytes: 100,
        keys: 100_000,
        rate: None,
    };
    pub const MANY_CLIENTS: Workload = Workload { clients: 64, ..Workload::ONE_CLIENT };
    /// With pipelining, throughput is limited by the cost of each command rather than by the
    /// network.
    pub const PIPELINED: Workload = Workload { pipeline: 16, ..Workload::MANY_CLIENTS };

    /// The workloads that `paxosctl bench` runs by default.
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
    /// Duration of the measured phase, which follows a warm-up.
    pub duration: Duration,
    /// If another thread sets this, the clients wait for outstanding replies and stop.
    pub ends_early: Arc<AtomicBool>,
}

impl From<Duration> for Length {
    fn from(duration: Duration) -> Length {
        Length { duration, ends_early: Arc::default() }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Measured {
    /// Number of completed requests, including the warm-up.
    pub completed: u64,
    /// Replies per second during the measured phase.
    pub per_second: f64,
    /// Latencies of the requests scheduled during the measured phase.
    pub latencies: Latencies,
}

/// The error explains why a measurement failed.
pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Runs `work` and any tasks it spawns on this thread, which must not belong to a Tokio runtime.
pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    tokio::task::LocalSet::new().block_on(&runtime.expect("the runtime can be created"), work)
}

/// Raises the open file limit for this process and its future children, since many shells allow
/// only 1024. Errors are ignored here: a measurement that needs more connections reports the
/// failure itself.
pub fn allow_many_connections() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _ = setrlimit(Resource::Nofile, limit);
}
