//! The `bench` table for the daily scrub's impact on clients.

use std::time::Duration;

use api::format::group_digits;
use serde_json::json;
use workload::speed::Workload;

use super::rows::{Row, Table};
use super::servers::PAXOS;
use super::session::{Results, Session, Step, Work};
use super::summary::Summary;

const NAME: &str = "scrub";
const WITHOUT: &str = "no scrub";
const WITH: &str = "daily scrub";
const VALUE_BYTES: usize = 4_000;
/// This many values make the journal and snapshots about 2 GB in total.
const KEYS: f64 = 260_000.0;

/// Returns the benchmark session for the scrub table. The data size scales down with `duration`, so
/// short benchmark runs use less data.
pub(super) fn session(duration: Duration, rounds: u16) -> Session {
    let keys = (KEYS * (duration.as_secs_f64() / 2.0).clamp(0.01, 1.0)) as u32;
    // The measured workload writes only the first 1,000 keys, so most of the filled data stays on
    // disk for the scrub to read.
    let filling = Workload { value_bytes: VALUE_BYTES, keys, ..Workload::PIPELINED };
    let workload = Workload { keys: 1_000, ..Workload::MANY_CLIENTS };
    let mut work = vec![Work::FillWith(filling), Work::Pause(5 * duration)];
    for _ in 0..rounds {
        work.extend([
            Work::Load { label: WITHOUT, x: 0.0, workload, duration },
            Work::Scrubbing { label: WITH, workload, duration },
        ]);
    }
    Session {
        server: PAXOS,
        steps: work.into_iter().map(|work| Step { name: NAME, work }).collect(),
    }
}

pub(super) fn table(results: &Results) -> Table {
    let mut rows = Vec::new();
    let all = || results.loads.iter().filter(|it| it.name == NAME);
    let megabytes = all().map(|it| it.x / 1e6).fold(0.0, f64::max);
    for label in [WITHOUT, WITH] {
        let loads = || all().filter(|it| it.label == label);
        let thousands = Summary::of(loads().map(|it| it.per_second / 1e3));
        let Some((thousands, p99_ms)) = thousands.zip(Summary::of(loads().map(|it| it.p99_ms)))
        else {
            continue;
        };
        rows.push(Row {
            json: json!({ "name": label, "megabytes": megabytes, "thousands_per_second": thousands, "p99_ms": p99_ms }),
            cells: vec![label.into(), group_digits(megabytes as u64), thousands.with_range(), p99_ms.with_range()],
        });
    }
    Table {
        key: "scrub",
        title: "Scrub on the leader",
        head: &["leader", "MB of files", "1 000 writes/s", "p99 ms"],
        legend: &[
            "64 clients write, alternately with and without a running scrub. Median and range over \
             all rounds.",
        ],
        rows,
    }
}
