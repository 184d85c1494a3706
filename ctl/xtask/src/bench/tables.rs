//! The `bench` tables: the measurements behind each table, and how its rows are built.

use std::collections::BTreeMap;
use std::time::Duration;

use ::bench::jobs::Kind;
use api::format::group_digits;
use serde_json::json;
use workload::speed::{Workload, Write};

use super::rows::{Row, Table, or_dash};
use super::servers::Layout::{Plain, Spread, Tls};
use super::servers::Product::{Baseline, Paxos};
use super::servers::{
    BASELINE, BASELINE_GATEWAY, ETCD, GATEWAY, PAXOS, REDIS, REPLICATED, SOCKET, SYNCED, Server,
    VALKEY,
};
use super::session::{Load, Results, Session, Step, Traffic, Work, distinct};
use super::summary::{Summary, ratio};
use super::{gateway, large, queues, scrub};

pub(super) const BULLMQ: &str = "main: BullMQ jobs";
const MOSTLY_READS: Workload = Workload { reads_percent: 90, ..Workload::MANY_CLIENTS };

/// The top rows of the first table: typical application traffic through a gateway.
pub(super) const MAIN: [(&str, Traffic); 7] = [
    (BULLMQ, Traffic::Jobs(Kind::Bullmq)),
    ("main: jobs like Sidekiq", Traffic::Jobs(Kind::Sidekiq)),
    ("main: 50 transactions", Traffic::Jobs(Kind::Transactions)),
    ("main: 90 % reads", Traffic::Full(MOSTLY_READS)),
    ("main: 64 writers", Traffic::Full(Workload::MANY_CLIENTS)),
    ("main: pipeline 16", Traffic::Full(Workload::PIPELINED)),
    ("main: 1 writer", Traffic::Full(Workload::ONE_CLIENT)),
];
const HALF: [(&str, Traffic); 2] = [
    ("main: half load, 90 % reads", Traffic::Half(MOSTLY_READS)),
    ("main: half load, writes", Traffic::Half(Workload::MANY_CLIENTS)),
];
/// The servers that run the main workloads. The baseline runs first, because the [`HALF`] workloads
/// use half of its measured throughput as their request rate.
const MAIN_SERVERS: [Server; 5] = [BASELINE_GATEWAY, GATEWAY, REPLICATED, VALKEY, SOCKET];

/// The standard workloads, without their names.
const STANDARD: &[Workload] = &{
    let [(_, a), (_, b), (_, c), (_, d), (_, e)] = Workload::STANDARD;
    [a, b, c, d, e]
};
const BUSY: &[Workload] = &[Workload::MANY_CLIENTS, Workload::PIPELINED];

/// The other rows of the first table: servers without a gateway, each with its workloads.
const COMPARED: [(Server, &[Workload]); 12] = [
    (BASELINE, STANDARD),
    (PAXOS, STANDARD),
    (REPLICATED, STANDARD),
    (VALKEY, STANDARD),
    (Server::new("paxos-spread", Paxos(Spread), 3), STANDARD),
    (Server::new("paxos-tls", Paxos(Tls), 3), &[Workload::PIPELINED]),
    (Server::new("baseline-tls", Baseline(Tls), 3), &[Workload::PIPELINED]),
    (ETCD, STANDARD),
    (Server::new("baseline-single", Baseline(Plain), 1), BUSY),
    (Server::new("paxos-single", Paxos(Plain), 1), BUSY),
    (SYNCED, BUSY),
    (REDIS, STANDARD),
];

const COMMANDS: [(&str, Write); 5] = [
    ("HSET", Write::Hset),
    ("LPUSH", Write::Lpush),
    ("ZADD", Write::Zadd),
    ("XADD", Write::Xadd),
    ("lock script", Write::Lock),
];
const SET: &str = "SET";
const OTHER: &str = "other";

const IDLE: &str = "cost: idle process, % of a core";
const MEMORY: &str = "cost: memory for a million keys, MB";
const REWRITTEN: &str = "cost: memory after steady writes to them, MB";
const FLUSHED: &str = "cost: memory after FLUSHALL, MB";

pub(super) fn sessions(duration: Duration, rounds: u16) -> Vec<Session> {
    let load =
        |name, label, x, workload| Step { name, work: Work::Load { label, x, workload, duration } };
    let mut sessions = main_sessions(duration, rounds);
    for round in 0..rounds {
        let mut compared = COMPARED;
        // Reverse the order in every other round, so that a gradual slowdown of the machine does
        // not always favor the same servers.
        if round % 2 == 1 {
            compared.reverse();
        }
        for (server, workloads) in compared {
            let chosen = Workload::STANDARD.into_iter().filter(|(_, it)| workloads.contains(it));
            let mut steps = Vec::new();
            for (name, workload) in chosen {
                // Fill first, because reading a missing key would be unrealistically cheap.
                if workload.reads_percent > 0 {
                    steps.push(Step { name, work: Work::Fill(0..workload.keys) });
                }
                steps.push(load(name, "", round.into(), workload));
            }
            sessions.push(Session { server, steps });
        }
    }
    for server in [PAXOS, REPLICATED, VALKEY, REDIS] {
        let mut steps = Vec::new();
        for (name, write) in COMMANDS {
            for (label, write) in [(SET, Write::Set), (OTHER, write)] {
                // Data left by earlier measurements would inflate the snapshots.
                steps.push(Step { name, work: Work::Reset });
                steps.push(load(name, label, 0.0, Workload { write, ..Workload::PIPELINED }));
            }
        }
        sessions.push(Session { server, steps });
    }
    sessions.extend(gateway::sessions(duration, rounds));
    sessions.extend(queues::sessions(duration));
    sessions.extend(large::sessions(duration));
    sessions.push(scrub::session(duration, rounds));
    for server in [PAXOS, BASELINE, REDIS] {
        // Let the node settle: it first creates its journal files, and lowers its heartbeat rate
        // after five seconds.
        let idle = [Work::Pause(4 * duration), Work::Idle(3 * duration)]
            .map(|work| Step { name: IDLE, work });
        let workload = Workload { keys: 1_000_000, ..Workload::PIPELINED };
        let fill = || Work::Fill(0..workload.keys);
        let rewrite = Work::Load { label: "", x: 0.0, workload, duration: 10 * duration };
        let mut steps = Vec::from(idle);
        for (name, mut work) in [
            (MEMORY, vec![fill()]),
            (REWRITTEN, vec![fill(), rewrite]),
            (FLUSHED, vec![fill(), Work::Reset]),
        ] {
            work.extend([Work::Pause(3 * duration), Work::Memory]);
            steps.extend(work.into_iter().map(|work| Step { name, work }));
        }
        sessions.push(Session { server, steps });
    }
    sessions
}

fn main_sessions(duration: Duration, rounds: u16) -> Vec<Session> {
    let (mut sessions, mut servers) = (Vec::new(), MAIN_SERVERS);
    for round in 0..rounds {
        let mut steps = Vec::new();
        for (name, traffic) in MAIN.into_iter().chain(HALF) {
            // Reset, so that a workload starts from the same data whether or not `--only` selects
            // the earlier ones.
            steps.push(Step { name, work: Work::Reset });
            if let Traffic::Full(workload) | Traffic::Half(workload) = traffic
                && workload.reads_percent > 0
            {
                steps.push(Step { name, work: Work::Fill(0..workload.keys) });
            }
            steps.push(Step { name, work: Work::Main { round, traffic, duration } });
        }
        sessions.extend(servers.map(|server| Session { server, steps: steps.clone() }));
        servers.reverse();
    }
    sessions
}

/// Returns the non-empty tables.
pub(super) fn build_all(results: &Results) -> Vec<Table> {
    let tables = [
        comparison(results),
        half_load(results),
        commands(results),
        gateway::table(results),
        queues::table(results),
        large::collections(results),
        large::keys(results),
        scrub::table(results),
        costs(results),
    ];
    tables.into_iter().filter(|table| !table.rows.is_empty()).collect()
}

fn comparison(results: &Results) -> Table {
    let mut rows = Vec::new();
    let main = MAIN.map(|(name, _)| (name, MAIN_SERVERS.to_vec(), BASELINE_GATEWAY));
    let direct = Workload::STANDARD
        .map(|(name, _)| (name, COMPARED.map(|(server, _)| server).to_vec(), BASELINE));
    for (name, servers, baseline) in main.into_iter().chain(direct) {
        let mut title = name;
        for server in servers {
            let loads =
                || results.loads.iter().filter(|it| it.name == name && it.server == server.name);
            let Some(speed) = Summary::of(loads().map(|it| it.per_second)) else { continue };
            let median = |of: fn(&Load) -> Option<f64>| {
                Summary::of(loads().filter_map(of)).map(|it| it.median)
            };
            let rival = if server.processes == 1 && server.name != REDIS.name {
                SYNCED
            } else {
                REPLICATED
            };
            let [of_redis, of_baseline] = [rival, baseline].map(|other| {
                ratio(&results.loads, name, server.name, other.name)
                    .filter(|_| server.name != other.name)
            });
            let numbers = [
                ("p50_ms", 2, median(|it| Some(it.p50_ms))),
                ("p99_ms", 2, median(|it| Some(it.p99_ms))),
                ("processor_us", 1, median(|it| Some(it.cpu_us))),
                ("leader_us", 2, median(|it| Some(it.leader_us))),
                ("wakes_per_command", 2, median(|it| Some(it.wakes_per_command))),
                ("commands_per_sync", 1, median(|it| it.commands_per_sync)),
            ];
            let mut json = json!({
                "name": name, "server": server.name, "per_second": speed, "of_redis": of_redis,
                "of_baseline": of_baseline,
            });
            let [middle, min, max] =
                [speed.median, speed.min, speed.max].map(|it| group_digits(it as u64));
            let mut cells = vec![
                std::mem::take(&mut title).to_owned(),
                server.name.to_owned(),
                format!("{middle} ({min}-{max})"),
                or_dash(of_redis.map(Summary::with_range)),
                or_dash(of_baseline.map(Summary::with_range)),
            ];
            for (key, decimals, number) in numbers {
                json[key] = json!(number);
                cells.push(or_dash(number.map(|number| format!("{number:.decimals$}"))));
            }
            let wait = format_wait_counts(loads());
            json["wait"] = json!(wait);
            cells.push(or_dash(wait));
            rows.push(Row { json, cells });
        }
    }
    Table {
        key: "comparison",
        title: "Side by side",
        head: &[
            "100 B, closed loop",
            "server",
            "operations/s",
            "vs. durable Redis",
            "vs. baseline",
            "p50 ms",
            "p99 ms",
            "CPU µs",
            "leader µs",
            "wake-ups",
            "per fsync",
            "waits with",
        ],
        legend: &[
            "Each number is the median over all rounds. Ratios compare servers within a round and \
             are shown with their range.",
            "paxos: three nodes, clients connected to the leader. -spread: clients spread over all \
             nodes. -tls: TLS between nodes.",
            "-gateway: through an installed gateway. -socket: through its Unix socket, while all others use TCP.",
            "These two use TLS from the gateway to the nodes. The baseline and the other servers do not.",
            "main: 64 clients, except \"1 writer\" and \"50 transactions\", where one client \
             pipelines 50 transactions.",
            "An operation is a complete job, a transaction or a single command.",
            "redis-replicated, valkey-replicated: three processes that fsync every write. Clients \
             wait for one replica.",
            "waits with: the faster of WAITAOF 1 1 and WAIT 1, and the number of rounds it won. \
             The main workloads and Redis 7.0 use WAIT.",
            "Only WAITAOF guarantees that the replica has fsynced the write.",
            "redis-synced: one process that fsyncs every write. Single nodes are compared against \
             it as the durable Redis.",
            "redis: one process without persistence.",
            "CPU µs and wake-ups: per operation, across all of the server's processes. per fsync: \
             operations per fsync.",
        ],
        rows,
    }
}

fn half_load(results: &Results) -> Table {
    let mut rows = Vec::new();
    for (&name, &rate) in &results.rates {
        let mut title = name;
        for server in MAIN_SERVERS.map(|server| server.name) {
            let loads = || results.loads.iter().filter(|it| it.name == name && it.server == server);
            if loads().next().is_none() {
                continue;
            }
            let reads = Summary::of(loads().filter_map(|it| it.read_p99_ms));
            let writes = Summary::of(loads().filter_map(|it| it.write_p99_ms));
            let overloaded = loads().filter(|it| it.is_overloaded).count();
            let json = json!({
                "name": name, "server": server, "rate": rate, "read_p99_ms": reads,
                "write_p99_ms": writes, "overloaded_rounds": overloaded,
            });
            let cells = vec![
                std::mem::take(&mut title).to_owned(),
                server.to_owned(),
                group_digits(rate as u64),
                or_dash(reads.map(Summary::with_range)),
                or_dash(writes.map(Summary::with_range)),
                overloaded.to_string(),
            ];
            rows.push(Row { json, cells });
        }
    }
    Table {
        key: "half_load",
        title: "Latency at half load",
        head: &[
            "random arrivals",
            "server",
            "offered/s",
            "reads p99 ms",
            "writes p99 ms",
            "overloaded rounds",
        ],
        legend: &["offered: half the throughput of the first server, over 64 connections."],
        rows,
    }
}

/// Formats the number of `rounds` in which each replica wait command (`WAIT` or `WAITAOF`) gave the
/// best result.
fn format_wait_counts<'a>(rounds: impl Iterator<Item = &'a Load>) -> Option<String> {
    let mut counts = BTreeMap::new();
    for round in rounds {
        *counts.entry(round.wait.as_ref()?).or_insert(0) += 1;
    }
    Some(Vec::from_iter(counts.iter().map(|(wait, count)| format!("{wait} ({count}x)"))).join(", "))
}

fn commands(results: &Results) -> Table {
    let mut rows = Vec::new();
    for (name, _) in COMMANDS {
        let (mut title, loads) = (name, || results.loads.iter().filter(|it| it.name == name));
        for own in loads().filter(|it| it.label == OTHER) {
            let set = loads().find(|it| it.label == SET && it.server == own.server);
            let of_set = set.map(|set| own.per_second / set.per_second).filter(|it| it.is_finite());
            let json = json!({ "name": name, "server": own.server, "per_second": own.per_second, "of_set": of_set });
            let cells = vec![
                std::mem::take(&mut title).to_owned(),
                own.server.to_owned(),
                group_digits(own.per_second as u64),
                or_dash(of_set.map(|share| format!("{:.0} %", share * 100.0))),
                or_dash(own.wait.clone()),
            ];
            rows.push(Row { json, cells });
        }
    }
    Table {
        key: "commands",
        title: "Other commands",
        head: &["64 x pipeline 16", "server", "operations/s", "of SET", "waits with"],
        legend: &["of SET: relative to SET on the same server, measured immediately before."],
        rows,
    }
}

fn costs(results: &Results) -> Table {
    let mut rows = Vec::new();
    for name in distinct(results.costs.iter().map(|(name, ..)| *name)) {
        let (mut title, costs) =
            (name, || results.costs.iter().filter(|(other, ..)| *other == name));
        let redis = costs().find(|(_, server, _)| *server == REDIS.name);
        for (_, server, value) in costs() {
            let of_redis = redis.map(|(.., of_redis)| value / of_redis).filter(|it| it.is_finite());
            let json =
                json!({ "name": name, "server": server, "value": value, "of_redis": of_redis });
            let cells = vec![
                std::mem::take(&mut title).to_owned(),
                (*server).to_owned(),
                format!("{value:.2}"),
                or_dash(of_redis.map(|ratio| format!("{ratio:.2}"))),
            ];
            rows.push(Row { json, cells });
        }
    }
    Table {
        key: "costs",
        title: "Idle resource usage",
        head: &["100 B", "server", "value", "vs. Redis"],
        legend: &["memory: the leader's resident memory, a few seconds after the last write."],
        rows,
    }
}
