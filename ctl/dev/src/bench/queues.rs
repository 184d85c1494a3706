//! The second table of `bench`: blocked clients and subscribers.

use std::time::Duration;

use ::bench::queues::{self, Measured, Scenario};
use ctl::common::Context;
use ctl::ui::Cell;
use monitoring::format::grouped;
use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::{Value, json};

use super::servers::{Product, Running, Server};
use super::{Figures, milliseconds, or_dash};

pub(super) const SCENARIOS: [(&str, Scenario); 7] = [
    ("queue: push to worker", Scenario::WakeUp { has_rivals: false }),
    ("queue: push to worker, rivals", Scenario::WakeUp { has_rivals: true }),
    ("queue: single jobs", Scenario::Shares { open_jobs: 1 }),
    ("queue: steady stream", Scenario::Shares { open_jobs: 4 }),
    ("queue: backlog", Scenario::Shares { open_jobs: 1_000 }),
    ("queue: 1000 idle workers", Scenario::IdleWorkers),
    ("message to 1000 subscribers", Scenario::Message),
];

pub(super) const HEAD: [&str; 8] =
    ["100 B", "server", "p50 ms", "p99 ms", "of SET", "jobs/s", "shares in %", "log entries"];

pub(super) const LEGEND: &str = "Jobs and messages are sent at a follower.\n\
    push to worker: until the worker at the other follower has the job. Rivals wait at the other nodes.\n\
    of SET: p50 compared with SET at the node of the worker, measured in turn.\n\
    shares: of the leader and of both followers, with 4 workers at each of them.\n\
    message: until the last subscriber has it.\n";

/// Returns one entry for each scenario. It is `None` if the scenario does not apply to this server.
pub(super) async fn measure(
    (server, running): (Server, &Running),
    scenarios: &[(&str, Scenario)],
    lasts: Duration,
    context: &Context,
) -> Vec<Option<Figures>> {
    // Many shells allow only 1024 open files. If this call fails, the measurement reports the lack.
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _ = setrlimit(Resource::Nofile, limit);

    let is_cluster = server.product == Product::Paxos;
    let mut results = Vec::new();
    for &(name, scenario) in scenarios {
        if !applies(server, scenario) {
            results.push(None);
            continue;
        }
        context.ui.step(server.name, name);
        let nodes = running.nodes();
        let measure = move || queues::measure(&nodes, scenario, lasts);
        let measured = tokio::task::spawn_blocking(measure).await.expect("no measurement panics");
        let figures = measured.map(|measured| figures(measured, is_cluster));
        results.push(Some(figures.map_err(|error| format!("{name}: {error}"))));
    }
    results
}

/// The replicated Redis is left out, because its workers and subscribers do not wait for the replica.
pub(super) fn applies(server: Server, scenario: Scenario) -> bool {
    match server.product {
        Product::Paxos => true,
        Product::Redis { replicas: 0 } => scenario != Scenario::IdleWorkers,
        Product::Redis { .. } | Product::Etcd => false,
    }
}

fn figures(measured: Measured, is_cluster: bool) -> (Value, Vec<Cell>) {
    let Measured { latencies, set_latencies, jobs_per_second, shares, log_entries } = measured;
    let (shares, log_entries) = if is_cluster { (shares, log_entries) } else { (None, None) };
    let [p50, p99] =
        [50.0, 99.0].map(|percent| latencies.as_ref().map(|it| it.percentile(percent)));
    let set_p50 = set_latencies.map(|it| it.percentile(50.0));
    let of_set = p50.zip(set_p50).map(|(p50, set_p50)| p50.div_duration_f64(set_p50));
    let microseconds = |time: Option<Duration>| time.map(|time| time.as_micros() as u64);
    let json = json!({
        "p50_us": microseconds(p50),
        "p99_us": microseconds(p99),
        "set_p50_us": microseconds(set_p50),
        "of_set": of_set,
        "jobs_per_second": jobs_per_second,
        "shares": shares,
        "log_entries": log_entries,
    });
    let percent = |share: f64| format!("{:.0}", share * 100.0);
    let cells = [
        p50.map(milliseconds),
        p99.map(milliseconds),
        of_set.map(|ratio| format!("{ratio:.2} x")),
        jobs_per_second.map(|speed| grouped(speed as u64)),
        shares.map(|shares| shares.map(percent).join(" / ")),
        log_entries.map(grouped),
    ];
    (json, cells.map(|cell| or_dash(cell).into()).to_vec())
}
