//! Samples client throughput and polls the nodes for the current leader while faults are injected.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::status::{NodeStatus, leader};
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, timeout};
use workload::stats::{Counts, Stats};

use super::report::Sample;
use crate::local::status;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout for a status request. A frozen node never responds, and must not delay the next sample.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(200);

/// Callback that displays a sample. It receives the status of each node that responded, the
/// cumulative client counters, the counts since the previous sample, and the seconds since that
/// sample.
pub type ShowSample = Box<dyn Fn(&[Option<NodeStatus>], &Stats, &Counts, f64) + Send>;

/// Takes a sample several times a second, until [`Sampler::stop`].
#[derive(Debug)]
pub(super) struct Sampler {
    samples: Arc<Mutex<Vec<Sample>>>,
    task: JoinHandle<()>,
}

impl Sampler {
    /// `nodes` holds the HTTP addresses of the nodes.
    pub(super) fn start(nodes: Vec<SocketAddr>, stats: Arc<Stats>, show: ShowSample) -> Sampler {
        let samples: Arc<Mutex<Vec<Sample>>> = Arc::default();
        let task = tokio::spawn(sample_loop(nodes, stats, samples.clone(), show));
        Sampler { samples, task }
    }

    /// Stops sampling and returns all samples. Nothing is displayed after this call.
    pub(super) async fn stop(self) -> Vec<Sample> {
        self.task.abort();
        let _ = self.task.await;
        self.samples.lock().expect("the lock is never poisoned").clone()
    }
}

/// Records and shows a sample at each tick, until the task is aborted.
async fn sample_loop(
    nodes: Vec<SocketAddr>,
    stats: Arc<Stats>,
    samples: Arc<Mutex<Vec<Sample>>>,
    show: ShowSample,
) {
    let mut ticks = interval(SAMPLE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks.tick().await;
    let mut previous_sample_s = stats.elapsed().as_secs_f64();
    loop {
        ticks.tick().await;
        let status_requests: Vec<_> = nodes
            .iter()
            .map(|address| tokio::spawn(timeout(RESPONSE_TIMEOUT, status(*address))))
            .collect();
        let mut statuses = Vec::new();
        for response in status_requests {
            statuses.push(response.await.expect("status requests do not panic").ok().flatten());
        }
        let at_s = stats.elapsed().as_secs_f64();
        let counts = stats.interval();
        let per_second = |count: u64| count as f64 / (at_s - previous_sample_s);
        let p99 = counts.latencies.percentile(99.0);
        let sample = Sample {
            at_s,
            writes_per_second: per_second(counts.writes_ok),
            reads_per_second: per_second(counts.reads_ok),
            p99_ms: (counts.latencies.count() > 0).then_some(p99.as_secs_f64() * 1e3),
            leader: leader(statuses.iter().flatten()).map(|leader| leader.id as usize - 1),
        };
        samples.lock().expect("the lock is never poisoned").push(sample);
        show(&statuses, &stats, &counts, at_s - previous_sample_s);
        previous_sample_s = at_s;
    }
}
