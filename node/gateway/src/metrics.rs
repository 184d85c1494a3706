//! The metrics and health state that the event loop publishes to other threads.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use gateway_core::{Gateway, Reason};
use monitoring::exposition::Exposition;
use monitoring::health::Obstacle;
use monitoring::metrics::gateway as table;

/// The `reason` label value for a client that was rejected because of the open file limit.
pub(crate) const TOO_MANY: &str = "too_many_clients";

const CLIENT_SAMPLE_MAX: usize = 3;
const NAME_BYTES_MAX: usize = 64;

pub(crate) struct Metrics {
    exposition: Exposition,
    latest: Mutex<Health>,
    closed_count: AtomicU64,
}

#[derive(Clone)]
pub struct Health {
    published_at: Instant,
    /// `Err` holds the reason why the gateway would not serve a new client.
    pub readiness: Result<(), &'static str>,
    pub obstacle: Option<Obstacle>,
    pub client_count: usize,
    /// Number of connections accepted since startup.
    pub accepted_count: u64,
    /// Number of client connections that the gateway has closed or rejected since startup.
    pub closed_count: u64,
    /// The addresses and names of a few clients.
    pub client_sample: Vec<(Option<SocketAddr>, String)>,
    /// The addresses of the serving nodes. New clients go to the first one.
    pub nodes: Vec<String>,
    /// The node addresses that clients avoid because of packet loss.
    pub lossy_nodes: Vec<String>,
}

impl Health {
    /// Whether the event loop has not ticked for a long time.
    pub fn has_stalled(&self) -> bool {
        self.published_at.elapsed() > Duration::from_secs(10)
    }
}

impl Metrics {
    pub(crate) fn new(memory_bytes_max: usize, cluster_name: Option<&str>) -> Metrics {
        let exposition = Exposition::new(table::TABLE).expect("the metrics table is valid");
        exposition.gauge(&table::MEMORY_LIMIT).set(memory_bytes_max as f64);
        if let Some(name) = cluster_name {
            exposition.gauge_with(&table::INFO, &[name]).set(1.0);
        }
        exposition.counter(&table::LEFT_IN_DOUBT);
        for was_executed in [true, false] {
            exposition.counter_with(&table::SETTLED, &[outcome(was_executed)]);
        }
        for reason in Reason::ALL.map(Reason::label).into_iter().chain([TOO_MANY]) {
            exposition.counter_with(&table::CLOSED_CLIENTS, &[reason]);
        }
        let health = Health {
            published_at: Instant::now(),
            readiness: Err("the gateway is starting"),
            obstacle: None,
            client_count: 0,
            accepted_count: 0,
            closed_count: 0,
            client_sample: Vec::new(),
            nodes: Vec::new(),
            lossy_nodes: Vec::new(),
        };
        Metrics { exposition, latest: Mutex::new(health), closed_count: AtomicU64::new(0) }
    }

    pub(crate) fn publish(
        &self,
        gateway: &Gateway,
        readiness: Result<(), &'static str>,
        obstacle: Option<Obstacle>,
        accepted_count: u64,
    ) {
        let stats = gateway.stats();
        let nodes = gateway.serving_nodes();
        for (metric, value) in [
            (table::SERVING_NODES, nodes.len()),
            (table::CLIENTS, stats.client_count),
            (table::REROUTING_CLIENTS, stats.rerouting_count),
            (table::SHARED_UPSTREAMS, stats.shared_upstream_count),
            (table::MEMORY, stats.memory_bytes),
        ] {
            self.exposition.gauge(&metric).set(value as f64);
        }
        for (metric, count) in
            [(table::COMMANDS, stats.reply_count), (table::SHARED_COMMANDS, stats.shared_count)]
        {
            let counter = self.exposition.counter(&metric);
            counter.inc_by(count - counter.get());
        }
        let sample = gateway.clients().take(CLIENT_SAMPLE_MAX).map(|(address, name)| {
            (address, String::from_utf8_lossy(&name[..name.len().min(NAME_BYTES_MAX)]).into_owned())
        });
        let health = Health {
            published_at: Instant::now(),
            readiness,
            obstacle,
            client_count: stats.client_count,
            accepted_count,
            closed_count: self.closed_count.load(Relaxed),
            client_sample: sample.collect(),
            nodes,
            lossy_nodes: gateway.lossy_nodes().map(str::to_owned).collect(),
        };
        *self.latest.lock().expect("no holder of this lock panics") = health;
    }

    pub(crate) fn observe_durations(&self, durations_us: &[u64]) {
        let histogram = self.exposition.histogram(&table::COMMAND_DURATION).local();
        for duration_us in durations_us {
            histogram.observe(*duration_us as f64 / 1e6);
        }
        histogram.flush();
    }

    pub(crate) fn count_reroute(&self) {
        self.exposition.counter(&table::REROUTES).inc();
    }

    pub(crate) fn count_left_in_doubt(&self) {
        self.exposition.counter(&table::LEFT_IN_DOUBT).inc();
    }

    pub(crate) fn count_settled(&self, was_executed: bool) {
        self.exposition.counter_with(&table::SETTLED, &[outcome(was_executed)]).inc();
    }

    pub(crate) fn count_closed(&self, reason: &str) {
        self.exposition.counter_with(&table::CLOSED_CLIENTS, &[reason]).inc();
        self.closed_count.fetch_add(1, Relaxed);
    }

    pub(crate) fn health(&self) -> Health {
        self.latest.lock().expect("no holder of this lock panics").clone()
    }

    pub(crate) fn render(&self) -> String {
        self.exposition.text()
    }
}

fn outcome(was_executed: bool) -> &'static str {
    if was_executed { "executed" } else { "void" }
}
