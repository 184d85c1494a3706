//! Compares the gateway with the baseline's gateway and with HAProxy, which just forwards bytes to
//! the leader.

use std::time::Duration;

use api::format::group_digits;
use serde_json::json;
use workload::speed::{Workload, Write};

use super::rows::{Row, Table, or_dash};
use super::servers::{BASELINE_GATEWAY, GATEWAY, HAPROXY, PAXOS, PAXOSCTL, Server};
use super::session::{Load, Results, Session, Step, Work};
use super::summary::{Summary, ratio};

const SERVERS: [Server; 5] = [PAXOS, HAPROXY, BASELINE_GATEWAY, GATEWAY, PAXOSCTL];
const WORKLOADS: [(&str, Workload); 10] = [
    ("gateway: 1 writer", Workload::ONE_CLIENT),
    ("gateway: 64 writers", Workload::MANY_CLIENTS),
    ("gateway: 256 writers", Workload { clients: 256, ..Workload::ONE_CLIENT }),
    ("gateway: 64, 90 % reads", Workload { reads_percent: 90, ..Workload::MANY_CLIENTS }),
    ("gateway: 64, lock script", Workload { write: Write::Lock, ..Workload::MANY_CLIENTS }),
    ("gateway: 64, LPUSH", Workload { write: Write::Lpush, ..Workload::MANY_CLIENTS }),
    ("gateway: 64 x 16 writes", Workload::PIPELINED),
    ("gateway: 64 on one socket", Workload { shares_connection: true, ..Workload::MANY_CLIENTS }),
    ("gateway: 1 reader", Workload { reads_percent: 100, ..Workload::ONE_CLIENT }),
    ("gateway: 64 readers", Workload { reads_percent: 100, ..Workload::MANY_CLIENTS }),
];

pub(super) fn sessions(duration: Duration, rounds: u16) -> Vec<Session> {
    let (mut sessions, mut servers) = (Vec::new(), SERVERS);
    for round in 0..rounds {
        let mut steps = Vec::new();
        for (name, workload) in WORKLOADS {
            if workload.write == Write::Lock {
                steps.push(Step { name, work: Work::Reset });
            }
            if workload.reads_percent > 0 {
                steps.push(Step { name, work: Work::Fill(0..workload.keys) });
            }
            steps.push(Step {
                name,
                work: Work::Load { label: "", x: round.into(), workload, duration },
            });
        }
        sessions.extend(servers.map(|server| Session { server, steps: steps.clone() }));
        servers.reverse();
    }
    sessions
}

pub(super) fn table(results: &Results) -> Table {
    let mut rows = Vec::new();
    for (name, _) in WORKLOADS {
        let mut title = name;
        for server in SERVERS.map(|server| server.name) {
            let loads = || results.loads.iter().filter(|it| it.name == name && it.server == server);
            let Some(speed) = Summary::of(loads().map(|it| it.per_second)) else { continue };
            let median = |of: fn(&Load) -> f64| Summary::of(loads().map(of)).map(|it| it.median);
            let [of_haproxy, of_baseline] = [HAPROXY, BASELINE_GATEWAY].map(|peer| {
                ratio(&results.loads, name, server, peer.name).filter(|_| server != peer.name)
            });
            let mut json = json!({
                "name": name, "server": server, "per_second": speed, "of_haproxy": of_haproxy,
                "of_baseline": of_baseline,
            });
            let mut cells = vec![
                std::mem::take(&mut title).to_owned(),
                server.to_owned(),
                group_digits(speed.median as u64),
                or_dash(of_haproxy.map(Summary::with_range)),
                or_dash(of_baseline.map(Summary::with_range)),
            ];
            for (key, number) in [
                ("p50_ms", median(|it| it.p50_ms)),
                ("p99_ms", median(|it| it.p99_ms)),
                ("processor_us", median(|it| it.cpu_us)),
                ("leader_us", median(|it| it.leader_us)),
            ] {
                json[key] = json!(number);
                cells.push(or_dash(number.map(|number| format!("{number:.2}"))));
            }
            rows.push(Row { json, cells });
        }
    }
    Table {
        key: "gateway",
        title: "Through a gateway",
        head: &[
            "100 B, closed loop",
            "server",
            "operations/s",
            "vs. HAProxy",
            "vs. baseline",
            "p50 ms",
            "p99 ms",
            "CPU µs",
            "leader µs",
        ],
        legend: &[
            "paxos: three nodes, clients connected to the leader. -gateway: through an installed \
             gateway, which alone uses TLS to the nodes.",
            "paxosctl-gateway: through `paxosctl gateway`.",
            "-haproxy: through HAProxy in TCP mode, single-threaded like the gateway. It does not \
             hide failures.",
            "baseline-gateway: nodes and gateway both run the --baseline binary.",
            "on one socket: the writers share a connection, as in ioredis or Lettuce.",
            "CPU µs: per command, for the nodes and the proxy combined.",
        ],
        rows,
    }
}
