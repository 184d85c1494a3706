//! The `bench` tables for large data sets: per-command cost on large collections, and throughput
//! with millions of keys.

use std::time::Duration;

use api::format::group_digits;
use serde_json::json;
use workload::speed::Workload;

use super::rows::{Row, Table};
use super::servers::{BASELINE, PAXOS, REDIS, Server};
use super::session::{Results, Session, Step, Work};

const COLLECTIONS: &str = "large collections";
const KEYS: &str = "ten million keys";
const FEW_KEYS: u32 = 10_000;

/// Returns the benchmark sessions for the large-data tables. The data size scales down with
/// `duration`, so short benchmark runs use less data.
pub(super) fn sessions(duration: Duration) -> Vec<Session> {
    let scaled = |size: f64| (size * (duration.as_secs_f64() / 2.0).clamp(0.01, 1.0)) as u32;
    let mut sessions = Vec::new();
    for server in [PAXOS, BASELINE, REDIS] {
        let step = Step { name: COLLECTIONS, work: Work::Commands(scaled(1e5) as usize) };
        sessions.push(Session { server: Server { processes: 1, ..server }, steps: vec![step] });
    }
    for server in [PAXOS, BASELINE] {
        let mut steps = Vec::new();
        for keys in [FEW_KEYS, scaled(1e7)] {
            let cycles = Work::Cycles(Workload { keys, ..Workload::PIPELINED }, 10 * duration);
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
        head: &["command", "server", "µs", "vs. Redis"],
        legend: &[
            "µs: execution time per call on a single node, from INFO commandstats. Best of three \
             rounds.",
            "A node frees replaced elements after the command, so that time is not included.",
            "Each collection has 100,000 elements, or fewer in a short run. # and % stand for \
             numbers, and @ for a 500-byte value.",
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
                group_digits(own.x as u64),
                own.server.to_owned(),
                group_digits(own.per_second as u64),
                format!("{:.0} %", share * 100.0),
                format!("{:.2}", own.cpu_us),
            ],
        });
    }
    Table {
        key: "keys",
        title: "Many keys, with snapshots",
        head: &["keys", "server", "writes/s", "vs. 10,000 keys", "CPU µs"],
        legend: &[
            "64 x pipeline 16 overwrite random keys, measured from the end of one leader snapshot \
             to the end of a later one.",
        ],
        rows,
    }
}
