//! The tables of `bench` for large data: each command on large collections, and millions of keys.

use std::time::Duration;

use api::format::grouped;
use proof::speed::Workload;
use serde_json::json;

use super::rows::{Row, Table};
use super::servers::{BASELINE, PAXOS, REDIS, Server};
use super::session::{Results, Session, Step, Work};

const COLLECTIONS: &str = "large collections";
const KEYS: &str = "ten million keys";
const FEW_KEYS: u32 = 10_000;

/// A short run of the benchmark has less data.
pub(super) fn sessions(lasts: Duration) -> Vec<Session> {
    let scaled = |size: f64| (size * (lasts.as_secs_f64() / 2.0).clamp(0.01, 1.0)) as u32;
    let mut sessions = Vec::new();
    for server in [PAXOS, BASELINE, REDIS] {
        let step = Step { name: COLLECTIONS, work: Work::Commands(scaled(1e5) as usize) };
        sessions.push(Session { server: Server { processes: 1, ..server }, steps: vec![step] });
    }
    for server in [PAXOS, BASELINE] {
        let mut steps = Vec::new();
        for keys in [FEW_KEYS, scaled(1e7)] {
            let cycles = Work::Cycles(Workload { keys, ..Workload::PIPELINED }, 10 * lasts);
            steps.extend([Work::Fill(0..keys), cycles].map(|work| Step { name: KEYS, work }));
        }
        sessions.push(Session { server, steps });
    }
    sessions
}

pub(super) fn collections(results: &Results) -> Table {
    let mut compared = Vec::new();
    for (server, own) in results.commands.iter().filter(|(server, _)| *server != REDIS.name) {
        let mut all = results.commands.iter();
        if let Some((_, redis)) = all.find(|(of, it)| *of == REDIS.name && it.line == own.line) {
            compared.push((own.took_us / redis.took_us, server, own));
        }
    }
    compared.sort_by(|one, other| other.0.total_cmp(&one.0));
    let mut rows = Vec::new();
    for (of_redis, server, own) in compared {
        let (name, took_us) = (own.line, own.took_us);
        rows.push(Row {
            json: json!({ "name": name, "server": server, "took_us": took_us, "of_redis": of_redis }),
            cells: vec![name.into(), (*server).into(), format!("{took_us:.2}"), format!("{of_redis:.2}")],
        });
    }
    Table {
        key: "collections",
        title: "Commands on large collections",
        head: &["command", "server", "µs", "of Redis"],
        legend: &[
            "µs: the execution of one call on a single node, by INFO commandstats. The fastest of three rounds counts.",
            "A node frees replaced elements only after the command, so its time does not include this.",
            "A collection has 100 000 elements, or fewer in a short run. # and % are numbers, and @ has 500 bytes.",
        ],
        rows,
    }
}

pub(super) fn keys(results: &Results) -> Table {
    let (mut rows, loads) = (Vec::new(), || results.loads.iter().filter(|it| it.name == KEYS));
    for own in loads() {
        let few = loads().find(|it| it.server == own.server).unwrap_or(own);
        let share = own.per_second / few.per_second;
        rows.push(Row {
            json: json!({ "keys": own.x, "server": own.server, "per_second": own.per_second, "share": share }),
            cells: vec![
                grouped(own.x as u64),
                own.server.to_owned(),
                grouped(own.per_second as u64),
                format!("{:.0} %", share * 100.0),
                format!("{:.2}", own.processor_us),
            ],
        });
    }
    Table {
        key: "keys",
        title: "Many keys, with snapshots",
        head: &["keys", "server", "writes/s", "of 10 000 keys", "CPU µs"],
        legend: &[
            "64 x pipeline 16 overwrite random keys, from the end of a snapshot of the leader to the end of a later one.",
        ],
        rows,
    }
}
