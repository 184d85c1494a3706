//! The curves that `bench` plots: the measurements behind each curve, and the panels (individual
//! plots) that show it.

use std::time::Duration;

use workload::speed::Workload;

use super::plot::Scale;
use super::servers::Layout::Distant;
use super::servers::Product::{Baseline, Paxos};
use super::servers::{BASELINE, ETCD, FAR, NEAR, PAXOS, REDIS, REPLICATED, Server};
use super::session::{Load, Session, Step, Work};

pub(super) struct Curve {
    /// Matched by `--only`, and used in the plots' file names.
    pub(super) name: &'static str,
    pub(super) title: &'static str,
    pub(super) text: &'static str,
    pub(super) x: (&'static str, Scale),
    /// Returns each benchmark session's server and work, given the duration of a standard
    /// measurement.
    work: fn(Duration) -> Vec<(Server, Vec<Work>)>,
    pub(super) panels: &'static [Panel],
}

/// One plot of a curve, with one line per server.
pub(super) struct Panel {
    pub(super) title: &'static str,
    /// Selects which of the curve's results to plot.
    pub(super) label: &'static str,
    pub(super) scale: Scale,
    /// Returns the (x, y) points for one result.
    pub(super) points: fn(&Load) -> Vec<(f64, f64)>,
}

impl Curve {
    pub(super) fn sessions(&self, duration: Duration) -> impl Iterator<Item = Session> {
        let step = |work| Step { name: self.name, work };
        let session = move |(server, work): (Server, Vec<Work>)| Session {
            server,
            steps: work.into_iter().map(step).collect(),
        };
        (self.work)(duration).into_iter().map(session)
    }
}

const SERVERS: [Server; 5] = [PAXOS, BASELINE, REPLICATED, ETCD, REDIS];

const SINGLE_CLIENT: &str = "1 client";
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

fn cpu(load: &Load) -> Vec<(f64, f64)> {
    vec![(load.x, load.cpu_us)]
}

fn p50(load: &Load) -> Vec<(f64, f64)> {
    vec![(load.x, load.p50_ms)]
}

fn p99(load: &Load) -> Vec<(f64, f64)> {
    vec![(load.x, load.p99_ms)]
}

fn load(label: &'static str, x: impl Into<f64>, workload: Workload, duration: Duration) -> Work {
    Work::Load { label, x: x.into(), workload, duration }
}

pub(super) const CURVES: [Curve; 7] = [
    Curve {
        name: "curve: latency",
        title: "Latency vs. offered load",
        text: "Writes arrive at random times and share 256 connections. Latency is measured from a \
            write's scheduled time, so it includes waiting for a free connection. A hollow point \
            means that the server could not keep up, in which case latency grows with the length \
            of the measurement.",
        x: ("offered writes per second", Scale::Log),
        work: |duration| {
            let at =
                |rate: f64| Workload { clients: 256, rate: Some(rate), ..Workload::ONE_CLIENT };
            let rates = [500.0, 2e3, 5e3, 10e3, 20e3, 30e3, 45e3, 70e3];
            SERVERS
                .map(|it| (it, rates.map(|rate| load(RANDOM, rate, at(rate), duration)).into()))
                .into()
        },
        panels: &[
            panel("Latency p50, ms", RANDOM, Scale::Log, p50),
            panel("Latency p99, ms", RANDOM, Scale::Log, p99),
            panel("Latency p99.9, ms", RANDOM, Scale::Log, |it| vec![(it.x, it.p999_ms)]),
            panel("CPU time per write, µs", RANDOM, Scale::Log, cpu),
        ],
    },
    Curve {
        name: "curve: nodes",
        title: "Cluster size",
        text: "Every node stores and executes every write. All nodes share this machine, so \
            throughput drops as nodes are added. On separate machines, the leader's CPU is the \
            bottleneck.",
        x: ("nodes", Scale::Linear),
        work: |duration| {
            let mut sessions = Vec::new();
            for server in [PAXOS, REPLICATED, ETCD] {
                for processes in [1, 3, 5, 7, 9] {
                    let many = load(MANY, processes, Workload::MANY_CLIENTS, duration);
                    let pipelined = load(PIPELINED, processes, Workload::PIPELINED, duration);
                    sessions.push((Server { processes, ..server }, vec![many, pipelined]));
                }
            }
            sessions
        },
        panels: &[
            panel("Writes per second, 64 clients", MANY, Scale::Linear, throughput),
            panel("Writes per second, 64 × pipeline 16", PIPELINED, Scale::Linear, throughput),
            panel("CPU time per pipelined write, all nodes, µs", PIPELINED, Scale::Log, cpu),
            panel("CPU time per pipelined write, leader, µs", PIPELINED, Scale::Log, |it| {
                vec![(it.x, it.leader_us)]
            }),
        ],
    },
    Curve {
        name: "curve: values",
        title: "Value size",
        text: "64 clients write to at most 64 MiB of data. All nodes share one disk.",
        x: ("value size, bytes", Scale::Log),
        work: |duration| {
            let mut work = Vec::new();
            for bytes in [16, 128, 1 << 10, 8 << 10, 32 << 10, 128 << 10, 1 << 20] {
                let keys = Workload::MANY_CLIENTS.keys.min((64 << 20) / bytes);
                let workload =
                    Workload { value_bytes: bytes as usize, keys, ..Workload::MANY_CLIENTS };
                // Measure 1 MiB values for twice as long, because each such write can take a
                // second.
                let duration = if bytes == 1 << 20 { 2 * duration } else { duration };
                work.extend([Work::Reset, load(MANY, bytes, workload, duration)]);
            }
            SERVERS.map(|server| (server, work.clone())).into()
        },
        panels: &[
            panel("Writes per second", MANY, Scale::Log, throughput),
            panel("MB of values per second", MANY, Scale::Log, |it| {
                vec![(it.x, it.x * it.per_second / 1e6)]
            }),
            panel("CPU time per write, µs", MANY, Scale::Log, cpu),
            panel("Latency p99, ms", MANY, Scale::Log, p99),
        ],
    },
    Curve {
        name: "curve: connections",
        title: "Connection count",
        text: "Each client sends one write at a time. For etcd, 16 clients share a connection. \
            etcd rejects requests under the load of 10,000 clients, so it is limited to 1,000.",
        x: ("connections", Scale::Log),
        work: |duration| {
            let with = |count: u16| Workload { clients: count.into(), ..Workload::ONE_CLIENT };
            let work = |server: Server| {
                let counts = [1, 4, 16, 64, 256, 1_000, 10_000].into_iter();
                let counts = counts.filter(|count| *count <= 1_000 || server.name != ETCD.name);
                counts.map(|count| load(MANY, count, with(count), duration)).collect()
            };
            SERVERS.map(|server| (server, work(server))).into()
        },
        panels: &[
            panel("Writes per second", MANY, Scale::Log, throughput),
            panel("CPU time per write, µs", MANY, Scale::Log, cpu),
        ],
    },
    Curve {
        name: "curve: keys",
        title: "Key count",
        text: "64 × pipeline 16 overwrite random keys. A larger keyspace no longer fits in the CPU \
            caches and makes snapshots take longer. etcd is omitted because loading the keys would \
            take too long.",
        x: ("keys", Scale::Log),
        work: |duration| {
            let (mut work, mut filled) = (Vec::new(), 0);
            // Short benchmark runs skip the sizes with millions of keys.
            let keys_max = (duration.as_secs_f64() * 5e6) as u32;
            for keys in
                [10_000, 100_000, 1_000_000, 10_000_000].into_iter().filter(|it| *it <= keys_max)
            {
                let workload = Workload { keys, ..Workload::PIPELINED };
                work.extend([
                    Work::Fill(filled..keys),
                    load(PIPELINED, keys, workload, 4 * duration),
                ]);
                filled = keys;
            }
            [PAXOS, REPLICATED, REDIS].map(|server| (server, work.clone())).into()
        },
        panels: &[
            panel("Writes per second", PIPELINED, Scale::Linear, throughput),
            panel("CPU time per write, µs", PIPELINED, Scale::Linear, cpu),
        ],
    },
    Curve {
        name: "curve: distance",
        title: "WAN latency",
        text: "Five nodes with the wan preset. Relays delay their messages and add a few ms of \
            overhead. The leader has one follower at 20 ms and two at 150 ms. The fourth follower \
            completes the nearest majority, and its round-trip time is varied. Throughput depends \
            on having enough writes in flight: here, 128 clients with pipelines of 500.",
        x: ("round trip to the nearest majority, ms", Scale::Linear),
        work: |duration| {
            let random = Workload { clients: 1_000, rate: Some(3_000.0), ..Workload::ONE_CLIENT };
            let full = Workload { clients: 128, pipeline: 500, ..Workload::ONE_CLIENT };
            let mut work = Vec::new();
            for round_trip in [NEAR, Duration::from_millis(50), Duration::from_millis(100), FAR] {
                let x = round_trip.as_millis() as f64;
                work.push(Work::Distance(round_trip));
                work.push(load(SINGLE_CLIENT, x, Workload::ONE_CLIENT, duration));
                work.push(load(RANDOM, x, random, duration));
                work.push(load(PIPELINED, x, full, 2 * duration));
                work.push(Work::Pause(duration / 2));
            }
            let paxos = Server::new(PAXOS.name, Paxos(Distant), 5);
            vec![(paxos, work.clone()), (Server::new(BASELINE.name, Baseline(Distant), 5), work)]
        },
        panels: &[
            panel("Latency p50 with one client, ms", SINGLE_CLIENT, Scale::Linear, p50),
            panel("Latency p99 at 3,000 random writes per second, ms", RANDOM, Scale::Linear, p99),
            panel("Writes per second", PIPELINED, Scale::Linear, throughput),
        ],
    },
    Curve {
        name: "curve: long run",
        title: "Sustained load",
        text: "64 × pipeline 16, continuously. During the run, the nodes write snapshots and \
            recycle journal segments, and Redis rewrites its append-only file.",
        x: ("seconds", Scale::Linear),
        work: |duration| {
            let work = vec![load(PIPELINED, 0, Workload::PIPELINED, 60 * duration)];
            [BASELINE, REPLICATED, PAXOS].map(|server| (server, work.clone())).into()
        },
        panels: &[panel("Writes per second", PIPELINED, Scale::Linear, |it| {
            (1..).zip(&it.each_second).map(|(at, count)| (f64::from(at), *count as f64)).collect()
        })],
    },
];
