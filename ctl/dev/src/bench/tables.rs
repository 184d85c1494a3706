//! The tables of `bench`: what is measured for them, and their rows.

use std::collections::BTreeMap;
use std::time::Duration;

use api::format::grouped;
use proof::speed::{Workload, Write};
use serde_json::json;

use super::rows::{Row, Table, or_dash};
use super::servers::Layout::{Plain, Spread, Tls};
use super::servers::Product::{Baseline, Paxos};
use super::servers::{BASELINE, ETCD, GATEWAY, PAXOS, REDIS, REPLICATED, SYNCED, Server, VALKEY};
use super::session::{Load, Results, Session, Step, Work, distinct};
use super::summary::{Summary, ratio};
use super::{gateway, large, queues, scrub};

/// The standard workloads, without their names.
const STANDARD: &[Workload] = &{
    let [(_, a), (_, b), (_, c), (_, d), (_, e)] = Workload::STANDARD;
    [a, b, c, d, e]
};
const BUSY: &[Workload] = &[Workload::MANY_CLIENTS, Workload::PIPELINED];

/// The servers of the first table, each with its workloads.
const COMPARED: [(Server, &[Workload]); 13] = [
    (BASELINE, STANDARD),
    (PAXOS, STANDARD),
    (GATEWAY, STANDARD),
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

pub(super) fn sessions(lasts: Duration, rounds: u16) -> Vec<Session> {
    let load =
        |name, label, x, workload| Step { name, work: Work::Load { label, x, workload, lasts } };
    let mut sessions = Vec::new();
    for round in 0..rounds {
        let mut compared = COMPARED;
        // If the machine gets slower during a round, no server profits in all rounds.
        if round % 2 == 1 {
            compared.reverse();
        }
        for (server, workloads) in compared {
            let chosen = Workload::STANDARD.into_iter().filter(|(_, it)| workloads.contains(it));
            let mut steps = Vec::new();
            for (name, workload) in chosen {
                // A read of a missing key would be too cheap.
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
                // The data of earlier measurements would make the snapshots larger.
                steps.push(Step { name, work: Work::Reset });
                steps.push(load(name, label, 0.0, Workload { write, ..Workload::PIPELINED }));
            }
        }
        sessions.push(Session { server, steps });
    }
    sessions.extend(gateway::sessions(lasts, rounds));
    sessions.extend(queues::sessions(lasts));
    sessions.extend(large::sessions(lasts));
    sessions.push(scrub::session(lasts, rounds));
    for server in [PAXOS, BASELINE, REDIS] {
        // A new node first creates its journal files, and slows down its heartbeats after five seconds.
        let idle =
            [Work::Pause(4 * lasts), Work::Idle(3 * lasts)].map(|work| Step { name: IDLE, work });
        let workload = Workload { keys: 1_000_000, ..Workload::PIPELINED };
        let fill = || Work::Fill(0..workload.keys);
        let rewrite = Work::Load { label: "", x: 0.0, workload, lasts: 10 * lasts };
        let mut steps = Vec::from(idle);
        for (name, mut work) in [
            (MEMORY, vec![fill()]),
            (REWRITTEN, vec![fill(), rewrite]),
            (FLUSHED, vec![fill(), Work::Reset]),
        ] {
            work.extend([Work::Pause(3 * lasts), Work::Memory]);
            steps.extend(work.into_iter().map(|work| Step { name, work }));
        }
        sessions.push(Session { server, steps });
    }
    sessions
}

/// Returns the tables that have rows.
pub(super) fn of(results: &Results) -> Vec<Table> {
    let tables = [
        comparison(results),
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
    for (name, _) in Workload::STANDARD {
        let mut title = name;
        for (server, _) in COMPARED {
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
            let ratio = ratio(&results.loads, name, server.name, rival.name);
            let ratio = ratio.filter(|_| server.name != rival.name);
            let numbers = [
                ("p50_ms", 2, median(|it| Some(it.p50_ms))),
                ("p99_ms", 2, median(|it| Some(it.p99_ms))),
                ("processor_us", 1, median(|it| Some(it.processor_us))),
                ("leader_us", 2, median(|it| Some(it.leader_us))),
                ("wakes_per_command", 2, median(|it| Some(it.wakes_per_command))),
                ("commands_per_sync", 1, median(|it| it.commands_per_sync)),
            ];
            let mut json = json!({ "name": name, "server": server.name, "per_second": speed, "of_redis": ratio });
            let mut cells = vec![
                std::mem::take(&mut title).to_owned(),
                server.name.to_owned(),
                grouped(speed.median as u64),
                or_dash(ratio.map(Summary::with_range)),
            ];
            for (key, decimals, number) in numbers {
                json[key] = json!(number);
                cells.push(or_dash(number.map(|number| format!("{number:.decimals$}"))));
            }
            let wait = waits(loads());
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
            "of durable Redis",
            "p50 ms",
            "p99 ms",
            "CPU µs",
            "leader µs",
            "wake-ups",
            "per sync",
            "waits with",
        ],
        legend: &[
            "Each number is the median of the rounds. A ratio compares the servers within a round, and has its range.",
            "paxos: three nodes, clients at the leader. -spread: clients at all nodes. -tls: TLS between the nodes.",
            "paxos-gateway: the clients use `paxosctl gateway`.",
            "redis-replicated, valkey-replicated: three processes that sync every write. Clients wait for one replica.",
            "waits with: the faster of WAITAOF 1 1 and WAIT 1, and in how many rounds. Redis 7.0 has only WAIT.",
            "Only WAITAOF promises that the replica has synced the write.",
            "redis-synced: one process that syncs every write. It is the durable Redis for a single node.",
            "redis: one process with nothing on disk.",
            "CPU µs and wake-ups: of all processes of the server, for one command. per sync: commands in one sync.",
        ],
        rows,
    }
}

/// Says in how many of the `rounds` each command to wait for replicas was the best.
fn waits<'a>(rounds: impl Iterator<Item = &'a Load>) -> Option<String> {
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
                grouped(own.per_second as u64),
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
        legend: &["of SET: compared with SET on the same server, just before."],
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
        title: "Without load",
        head: &["100 B", "server", "value", "of Redis"],
        legend: &["memory: resident in the leader, some seconds after the last write."],
        rows,
    }
}
