//! The curves of `bench`: what is measured for them, and what their plots show.

use std::time::Duration;

use proof::speed::Workload;

use super::plot::Scale;
use super::servers::Layout::Distant;
use super::servers::Product::{Baseline, Paxos};
use super::servers::{BASELINE, ETCD, FAR, NEAR, PAXOS, REDIS, REPLICATED, Server};
use super::session::{Load, Session, Step, Work};

pub(super) struct Curve {
    /// For `--only`, and for the files of the plots.
    pub(super) name: &'static str,
    pub(super) title: &'static str,
    pub(super) text: &'static str,
    pub(super) x: (&'static str, Scale),
    /// Returns the work of each session. The argument is the duration of an ordinary measurement.
    work: fn(Duration) -> Vec<(Server, Vec<Work>)>,
    pub(super) panels: &'static [Panel],
}

/// One plot of a curve. It has a line for each server.
pub(super) struct Panel {
    pub(super) title: &'static str,
    /// Selects the loads of the curve.
    pub(super) label: &'static str,
    pub(super) scale: Scale,
    /// Returns the points for one load, as (x, y).
    pub(super) points: fn(&Load) -> Vec<(f64, f64)>,
}

impl Curve {
    pub(super) fn sessions(&self, lasts: Duration) -> impl Iterator<Item = Session> {
        let step = |work| Step { name: self.name, work };
        let session = move |(server, work): (Server, Vec<Work>)| Session {
            server,
            steps: work.into_iter().map(step).collect(),
        };
        (self.work)(lasts).into_iter().map(session)
    }
}

const SERVERS: [Server; 5] = [PAXOS, BASELINE, REPLICATED, ETCD, REDIS];

const ALONE: &str = "1 client";
const MANY: &str = "64 clients";
const PIPELINED: &str = "pipelined";
const RANDOM: &str = "random arrivals";

const fn panel(
    title: &'static str,
    label: &'static str,
    scale: Scale,
    points: fn(&Load) -> Vec<(f64, f64)>,
) -> Panel {
    Panel { title, label, scale, points }
}

fn throughput(load: &Load) -> Vec<(f64, f64)> {
    vec![(load.x, load.per_second)]
}

fn processor(load: &Load) -> Vec<(f64, f64)> {
    vec![(load.x, load.processor_us)]
}

fn p50(load: &Load) -> Vec<(f64, f64)> {
    vec![(load.x, load.p50_ms)]
}

fn p99(load: &Load) -> Vec<(f64, f64)> {
    vec![(load.x, load.p99_ms)]
}

fn load(label: &'static str, x: impl Into<f64>, workload: Workload, lasts: Duration) -> Work {
    Work::Load { label, x: x.into(), workload, lasts }
}

pub(super) const CURVES: [Curve; 7] = [
    Curve {
        name: "curve: latency",
        title: "Latency against offered load",
        text: "Writes arrive at random times, and share 256 connections. A latency begins when the write is \
            due, so it includes the wait for a free connection. A hollow point means that the server did \
            not keep up. Its latency then grows with the length of the measurement.",
        x: ("offered writes per second", Scale::Log),
        work: |lasts| {
            let at =
                |rate: f64| Workload { clients: 256, rate: Some(rate), ..Workload::ONE_CLIENT };
            let rates = [500.0, 2e3, 5e3, 10e3, 20e3, 30e3, 45e3, 70e3];
            SERVERS
                .map(|it| (it, rates.map(|rate| load(RANDOM, rate, at(rate), lasts)).into()))
                .into()
        },
        panels: &[
            panel("Latency p50, ms", RANDOM, Scale::Log, p50),
            panel("Latency p99, ms", RANDOM, Scale::Log, p99),
            panel("Latency p99.9, ms", RANDOM, Scale::Log, |it| vec![(it.x, it.p999_ms)]),
            panel("Processor time for a write, µs", RANDOM, Scale::Log, processor),
        ],
    },
    Curve {
        name: "curve: nodes",
        title: "More nodes",
        text: "Each node stores and executes each write. All nodes share this machine, so the throughput \
            falls with their number. On separate machines, the processor time of the leader is the limit.",
        x: ("nodes", Scale::Linear),
        work: |lasts| {
            let mut sessions = Vec::new();
            for server in [PAXOS, REPLICATED, ETCD] {
                for processes in [1, 3, 5, 7, 9] {
                    let many = load(MANY, processes, Workload::MANY_CLIENTS, lasts);
                    let pipelined = load(PIPELINED, processes, Workload::PIPELINED, lasts);
                    sessions.push((Server { processes, ..server }, vec![many, pipelined]));
                }
            }
            sessions
        },
        panels: &[
            panel("Writes per second, 64 clients", MANY, Scale::Linear, throughput),
            panel("Writes per second, 64 × pipeline 16", PIPELINED, Scale::Linear, throughput),
            panel(
                "Processor time of all nodes for a pipelined write, µs",
                PIPELINED,
                Scale::Log,
                processor,
            ),
            panel(
                "Processor time of the leader for a pipelined write, µs",
                PIPELINED,
                Scale::Log,
                |it| vec![(it.x, it.leader_us)],
            ),
        ],
    },
    Curve {
        name: "curve: values",
        title: "Larger values",
        text: "64 clients write to at most 64 MiB of data. All nodes share one disk.",
        x: ("bytes in a value", Scale::Log),
        work: |lasts| {
            let mut work = Vec::new();
            for bytes in [16, 128, 1 << 10, 8 << 10, 32 << 10, 128 << 10, 1 << 20] {
                let keys = Workload::MANY_CLIENTS.keys.min((64 << 20) / bytes);
                let workload =
                    Workload { value_bytes: bytes as usize, keys, ..Workload::MANY_CLIENTS };
                // Each of these writes can take a second.
                let lasts = if bytes == 1 << 20 { 2 * lasts } else { lasts };
                work.extend([Work::Reset, load(MANY, bytes, workload, lasts)]);
            }
            SERVERS.map(|server| (server, work.clone())).into()
        },
        panels: &[
            panel("Writes per second", MANY, Scale::Log, throughput),
            panel("MB of values per second", MANY, Scale::Log, |it| {
                vec![(it.x, it.x * it.per_second / 1e6)]
            }),
            panel("Processor time for a write, µs", MANY, Scale::Log, processor),
            panel("Latency p99, ms", MANY, Scale::Log, p99),
        ],
    },
    Curve {
        name: "curve: connections",
        title: "More connections",
        text: "Each client sends one write after the other. For etcd, 16 clients share a connection. \
            etcd refuses the requests of 10 000 clients, so it gets at most 1 000.",
        x: ("connections", Scale::Log),
        work: |lasts| {
            let with = |count: u16| Workload { clients: count.into(), ..Workload::ONE_CLIENT };
            let work = |server: Server| {
                let counts = [1, 4, 16, 64, 256, 1_000, 10_000].into_iter();
                let counts = counts.filter(|count| *count <= 1_000 || server.name != ETCD.name);
                counts.map(|count| load(MANY, count, with(count), lasts)).collect()
            };
            SERVERS.map(|server| (server, work(server))).into()
        },
        panels: &[
            panel("Writes per second", MANY, Scale::Log, throughput),
            panel("Processor time for a write, µs", MANY, Scale::Log, processor),
        ],
    },
    Curve {
        name: "curve: keys",
        title: "More keys",
        text: "64 × pipeline 16 overwrite random keys. More keys do not fit into the caches of the \
            processor, and make snapshots longer. etcd is left out, because it would load them too slowly.",
        x: ("keys", Scale::Log),
        work: |lasts| {
            let (mut work, mut filled) = (Vec::new(), 0);
            // A short run of the benchmark does not load millions of keys.
            let keys_max = (lasts.as_secs_f64() * 5e6) as u32;
            for keys in
                [10_000, 100_000, 1_000_000, 10_000_000].into_iter().filter(|it| *it <= keys_max)
            {
                let workload = Workload { keys, ..Workload::PIPELINED };
                work.extend([Work::Fill(filled..keys), load(PIPELINED, keys, workload, 4 * lasts)]);
                filled = keys;
            }
            [PAXOS, REPLICATED, REDIS].map(|server| (server, work.clone())).into()
        },
        panels: &[
            panel("Writes per second", PIPELINED, Scale::Linear, throughput),
            panel("Processor time for a write, µs", PIPELINED, Scale::Linear, processor),
        ],
    },
    Curve {
        name: "curve: distance",
        title: "Distant nodes",
        text: "Five nodes with the preset wan. Relays delay their messages, and add a few ms of their own. \
            The leader has one follower at 20 ms and two at 150 ms. The fourth follower completes the \
            nearest majority, and its distance changes. Throughput needs enough writes in flight: here \
            128 clients with pipelines of 500.",
        x: ("round trip to the nearest majority, ms", Scale::Linear),
        work: |lasts| {
            let random = Workload { clients: 1_000, rate: Some(3_000.0), ..Workload::ONE_CLIENT };
            let full = Workload { clients: 128, pipeline: 500, ..Workload::ONE_CLIENT };
            let mut work = Vec::new();
            for round_trip in [NEAR, Duration::from_millis(50), Duration::from_millis(100), FAR] {
                let x = round_trip.as_millis() as f64;
                work.push(Work::Distance(round_trip));
                work.push(load(ALONE, x, Workload::ONE_CLIENT, lasts));
                work.push(load(RANDOM, x, random, lasts));
                work.push(load(PIPELINED, x, full, 2 * lasts));
                work.push(Work::Pause(lasts / 2));
            }
            let paxos = Server::new(PAXOS.name, Paxos(Distant), 5);
            vec![(paxos, work.clone()), (Server::new(BASELINE.name, Baseline(Distant), 5), work)]
        },
        panels: &[
            panel("Latency p50 of one client, ms", ALONE, Scale::Linear, p50),
            panel("Latency p99 of 3 000 random writes per second, ms", RANDOM, Scale::Linear, p99),
            panel("Writes per second", PIPELINED, Scale::Linear, throughput),
        ],
    },
    Curve {
        name: "curve: long run",
        title: "A long run",
        text: "64 × pipeline 16 without a pause. Meanwhile the nodes write snapshots and reuse the files of \
            their journal, and Redis rewrites its append-only file.",
        x: ("seconds", Scale::Linear),
        work: |lasts| {
            let work = vec![load(PIPELINED, 0, Workload::PIPELINED, 60 * lasts)];
            [BASELINE, REPLICATED, PAXOS].map(|server| (server, work.clone())).into()
        },
        panels: &[panel("Writes per second", PIPELINED, Scale::Linear, |it| {
            (1..).zip(&it.each_second).map(|(at, count)| (f64::from(at), *count as f64)).collect()
        })],
    },
];
