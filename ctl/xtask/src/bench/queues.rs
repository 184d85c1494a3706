//! The `bench` table for blocked clients and Pub/Sub subscribers.

use std::time::Duration;

use ::bench::queues::{Measured, Scenario};
use api::format::group_digits;
use serde_json::json;

use super::rows::{Row, Table, or_dash};
use super::servers::{PAXOS, REDIS, Server};
use super::session::{Results, Session, Step, Work};

const SCENARIOS: [(&str, Scenario); 7] = [
    ("queue: push to worker", Scenario::WakeUp { has_rivals: false }),
    ("queue: push to worker, rivals", Scenario::WakeUp { has_rivals: true }),
    ("queue: single jobs", Scenario::Shares { open_jobs: 1 }),
    ("queue: steady stream", Scenario::Shares { open_jobs: 4 }),
    ("queue: backlog", Scenario::Shares { open_jobs: 1_000 }),
    ("queue: 1000 idle workers", Scenario::IdleWorkers),
    ("message to 1000 subscribers", Scenario::Message),
];

/// Returns the benchmark sessions for the queue and Pub/Sub table. Replicated Redis is omitted
/// because its workers and subscribers do not wait for the replicas.
pub(super) fn sessions(duration: Duration) -> [Session; 2] {
    [PAXOS, REDIS].map(|server| {
        // Skip the idle-worker scenario on a single server: it measures only the growth of the
        // replicated log.
        let applies =
            |(_, it): &(_, Scenario)| server.processes > 1 || *it != Scenario::IdleWorkers;
        let step = |(name, scenario)| Step { name, work: Work::Queue(scenario, duration) };
        Session { server, steps: SCENARIOS.into_iter().filter(applies).map(step).collect() }
    })
}

pub(super) fn table(results: &Results) -> Table {
    let mut rows = Vec::new();
    for (name, _) in SCENARIOS {
        let mut title = name;
        for (_, server, measured) in results.queues.iter().filter(|(other, ..)| *other == name) {
            rows.push(row(name, std::mem::take(&mut title), *server, measured.clone()));
        }
    }
    Table {
        key: "queues",
        title: "Queues and Pub/Sub",
        head: &[
            "100 B",
            "server",
            "p50 ms",
            "p99 ms",
            "of SET",
            "jobs/s",
            "shares in %",
            "log entries",
        ],
        legend: &[
            "Jobs and messages are sent to a follower.",
            "push to worker: time until the worker on the other follower receives the job. Rivals \
             are competing workers on the other nodes.",
            "of SET: p50 relative to SET on the worker's node, measured alternately.",
            "shares: jobs taken on the leader and on each follower, with 4 workers per node.",
            "message: time until the last subscriber receives it.",
        ],
        rows,
    }
}

fn row(name: &str, title: &str, server: Server, measured: Measured) -> Row {
    let Measured { latencies, set_latencies, jobs_per_second, shares, log_entries } = measured;
    let is_cluster = server.processes > 1;
    let (shares, log_entries) = if is_cluster { (shares, log_entries) } else { (None, None) };
    let [p50, p99] =
        [50.0, 99.0].map(|percent| latencies.as_ref().map(|it| it.percentile(percent)));
    let set_p50 = set_latencies.map(|it| it.percentile(50.0));
    let of_set = p50.zip(set_p50).map(|(p50, set_p50)| p50.div_duration_f64(set_p50));
    let microseconds = |time: Option<Duration>| time.map(|time| time.as_micros() as u64);
    let json = json!({
        "name": name,
        "server": server.name,
        "p50_us": microseconds(p50),
        "p99_us": microseconds(p99),
        "set_p50_us": microseconds(set_p50),
        "of_set": of_set,
        "jobs_per_second": jobs_per_second,
        "shares": shares,
        "log_entries": log_entries,
    });
    let percent = |share: f64| format!("{:.0}", share * 100.0);
    let milliseconds = |time: Duration| format!("{:.2}", time.as_secs_f64() * 1e3);
    let cells = [
        Some(title.to_owned()),
        Some(server.name.to_owned()),
        p50.map(milliseconds),
        p99.map(milliseconds),
        of_set.map(|ratio| format!("{ratio:.2} x")),
        jobs_per_second.map(|speed| group_digits(speed as u64)),
        shares.map(|shares| shares.map(percent).join(" / ")),
        log_entries.map(group_digits),
    ];
    Row { json, cells: cells.map(or_dash).into() }
}
