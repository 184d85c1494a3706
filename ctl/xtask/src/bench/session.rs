//! Runs benchmark sessions. A *session* starts one empty server, takes some measurements, and
//! removes the server. This way no two servers run at once, and none leaves pending disk I/O for
//! the next.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ::bench::queues::{self, Scenario};
use ::bench::{commands, etcd, jobs};
use serde::Serialize;
use workload::latencies::Latencies;
use workload::speed::{self, Length, Measured, Wait, Workload};

use super::Args;
use super::servers::{Product, Running, Server};
use super::usage::{self, Usage};
use ctl::error::Result;
use ctl::error::file_error;
use ctl::job::Context;
use ctl::local::setup;
use ctl::ui::Unit;

/// Free memory required per key and server process. If less is available, the fill and the rest of
/// the session are skipped.
const FREE_BYTES_PER_KEY: u64 = 400;
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) struct Session {
    pub(super) server: Server,
    pub(super) steps: Vec<Step>,
}

#[derive(Clone)]
pub(super) struct Step {
    /// The name of the measurement, for `--only`.
    pub(super) name: &'static str,
    pub(super) work: Work,
}

#[derive(Clone, Copy)]
pub(super) enum Traffic {
    Jobs(jobs::Kind),
    Full(Workload),
    /// Random arrivals at half the throughput of the first server measured.
    Half(Workload),
}

#[derive(Clone)]
pub(super) enum Work {
    /// One of the main workloads. Redis clients wait for replicas with `WAIT`.
    Main {
        round: u16,
        traffic: Traffic,
        duration: Duration,
    },
    /// Removes all keys, and loads the scripts. etcd ignores this.
    Reset,
    /// Writes the keys in this index range. Skipped for etcd, where it would take too long.
    Fill(Range<u32>),
    /// Writes each key of this workload once.
    FillWith(Workload),
    /// See [`Running::set_distance`].
    Distance(Duration),
    Pause(Duration),
    /// Measures one workload. `label` distinguishes the workloads within a measurement. `x` is the
    /// position on a curve's x-axis.
    Load {
        label: &'static str,
        x: f64,
        workload: Workload,
        duration: Duration,
    },
    /// Runs a workload from the end of one snapshot to the end of a later one, for at least this
    /// long, so that snapshots take a representative share of the time.
    Cycles(Workload, Duration),
    /// Runs a workload during the leader's daily scrub. The result's `x` is the size of the
    /// leader's files in bytes.
    Scrubbing {
        label: &'static str,
        workload: Workload,
        duration: Duration,
    },
    /// Measures each command on collections with this number of elements.
    Commands(usize),
    Queue(Scenario, Duration),
    /// Measures the CPU usage of an idle process, in percent of a core.
    Idle(Duration),
    /// Measures the leader's resident memory in MB.
    Memory,
}

/// The result of one [`Work::Load`].
#[derive(Clone, Debug, Serialize)]
pub(super) struct Load {
    pub(super) name: &'static str,
    pub(super) server: &'static str,
    pub(super) label: &'static str,
    pub(super) x: f64,
    /// The command that the clients used to wait for replicas.
    pub(super) wait: Option<String>,
    pub(super) per_second: f64,
    pub(super) each_second: Vec<u64>,
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) p999_ms: f64,
    /// The p99 latency of reads. Like `write_p99_ms`, it is set only for open-loop workloads.
    pub(super) read_p99_ms: Option<f64>,
    pub(super) write_p99_ms: Option<f64>,
    /// Whether the server completed significantly fewer requests than an open-loop workload
    /// offered.
    pub(super) is_overloaded: bool,
    /// CPU time per request across all of the server's processes. `leader_us` covers only the
    /// leader.
    #[serde(rename = "processor_us")]
    pub(super) cpu_us: f64,
    pub(super) leader_us: f64,
    pub(super) wakes_per_command: f64,
    pub(super) commands_per_sync: Option<f64>,
}

/// The results of all sessions, in step order. Each tuple starts with the measurement's name and
/// the server.
#[derive(Default)]
pub(super) struct Results {
    pub(super) loads: Vec<Load>,
    pub(super) queues: Vec<(&'static str, Server, queues::Measured)>,
    pub(super) costs: Vec<(&'static str, &'static str, f64)>,
    /// Per-command timings, each with its server. Unlike the other tuples, these have no
    /// measurement name.
    pub(super) commands: Vec<(&'static str, commands::Measured)>,
    /// The request rate per second for each [`Traffic::Half`], shared by all servers and rounds.
    pub(super) rates: BTreeMap<&'static str, f64>,
    pub(super) failures: Vec<String>,
}

/// Returns each name once, in the order of first occurrence.
pub(super) fn distinct(names: impl Iterator<Item = &'static str>) -> Vec<&'static str> {
    let mut distinct = Vec::new();
    for name in names {
        if !distinct.contains(&name) {
            distinct.push(name);
        }
    }
    distinct
}

pub(super) async fn run_all(
    sessions: Vec<Session>,
    args: &Args,
    context: &Context,
) -> Result<Results> {
    let total: usize = sessions.iter().map(|session| session.steps.len()).sum();
    let (mut results, mut done) = (Results::default(), 0);
    for Session { server, steps } in sessions {
        let first = done;
        done += steps.len();
        let dir = setup::per_account_dir(&args.dir.join(server.name));
        let running = match server.start(args, &dir).await {
            Ok(running) => running,
            Err(error) if matches!(server.product, Product::Paxos(_)) => return Err(error),
            // If Redis or etcd does not start, measure the other servers anyway.
            Err(error) => {
                context.ui.warn(format!("skipped {}: {error}", server.name));
                continue;
            }
        };
        let failures_before = results.failures.len();
        for (number, step) in (first..).zip(steps) {
            let description = format!("{}: {}", server.name, step.name);
            if let Work::Fill(keys) = &step.work
                && usage::available_bytes()
                    < keys.len() as u64 * u64::from(server.processes) * FREE_BYTES_PER_KEY
            {
                context.ui.warn(format!(
                    "skipped {description} for {} keys and above: not enough memory",
                    keys.end
                ));
                break;
            }
            show_progress(&description, number, total, context);
            if let Err(error) = run(step, server, &running, args, &mut results).await {
                results.failures.push(format!("{description}: {error}"));
                break;
            }
        }
        drop(running);
        // After a failure, keep the directory for its logs until this server is next started.
        if results.failures.len() == failures_before {
            std::fs::remove_dir_all(&dir).map_err(file_error("remove", &dir))?;
        }
    }
    Ok(results)
}

fn show_progress(description: &str, done: usize, total: usize, context: &Context) {
    match context.ui.stderr_is_live {
        true => context.ui.bar(
            "bench",
            &format!("{description:48}"),
            done as u64,
            total as u64,
            Unit::Steps,
        ),
        false => context.ui.step(&format!("{}/{total}", done + 1), description),
    }
}

async fn run(
    step: Step,
    server: Server,
    running: &Running,
    args: &Args,
    results: &mut Results,
) -> speed::Result<()> {
    let (name, clients) = (step.name, server.clients(running));
    match step.work {
        Work::Reset | Work::Fill(_) if server.product == Product::Etcd => {}
        Work::Reset => running.reset().await?,
        Work::Fill(keys) => {
            run_blocking(move || clients.fill(Workload::PIPELINED, keys, &false.into())).await?
        }
        Work::FillWith(workload) => {
            run_blocking(move || clients.fill(workload, 0..workload.keys, &false.into())).await?
        }
        Work::Distance(round_trip) => running.set_distance(round_trip),
        Work::Pause(time) => tokio::time::sleep(time).await,
        Work::Load { label, x, workload, duration } => {
            let load = measure_best_wait(name, server, running, workload, duration).await?;
            results.loads.push(Load { label, x, ..load });
        }
        Work::Main { round, traffic, duration } => {
            let wait = clients.wait;
            let plain = |workload| measure(name, server, running, wait, workload, duration.into());
            let load = match traffic {
                Traffic::Jobs(kind) => {
                    let (owner, scripts) = (running.owner(), args.bullmq_scripts());
                    let work = move || jobs::measure(kind, &clients, &owner, &scripts, duration);
                    observe(name, server, running, wait, work).await?
                }
                Traffic::Full(workload) => plain(workload).await?,
                Traffic::Half(workload) => {
                    let rate = match results.rates.get(name) {
                        Some(rate) => *rate,
                        None => plain(workload).await?.per_second / 2.0,
                    };
                    results.rates.insert(name, rate);
                    plain(Workload { rate: Some(rate), ..workload }).await?
                }
            };
            results.loads.push(Load { x: round.into(), ..load });
        }
        Work::Cycles(workload, duration) => {
            measure_until_snapshot(name, server, running, workload, Duration::ZERO).await?;
            let load = measure_until_snapshot(name, server, running, workload, duration).await?;
            results.loads.push(Load { x: workload.keys.into(), ..load });
        }
        Work::Scrubbing { label, workload, duration } => {
            let load = measure(name, server, running, None, workload, duration.into());
            let (load, file_bytes) = running.during_scrub(load).await?;
            results.loads.push(Load { label, x: file_bytes as f64, ..load? });
        }
        Work::Commands(size) => {
            let owner = running.owner();
            let measured = run_blocking(move || commands::measure(&owner, size)).await?;
            results.commands.extend(measured.into_iter().map(|it| (server.name, it)));
        }
        Work::Queue(scenario, duration) => {
            let address = |index: usize| running.addresses[index % running.addresses.len()].clone();
            let nodes = std::array::from_fn(address);
            let measured =
                run_blocking(move || queues::measure(&nodes, scenario, duration)).await?;
            results.queues.push((name, server, measured));
        }
        Work::Idle(time) => {
            let before = Usage::of(&running.pids);
            tokio::time::sleep(time).await;
            let used = Duration::from_nanos(Usage::of(&running.pids).since(before).cpu_ns);
            let percent = 100.0 * used.div_duration_f64(time) / f64::from(server.processes);
            results.costs.push((name, server.name, percent));
        }
        Work::Memory => {
            results.costs.push((
                name,
                server.name,
                usage::resident_bytes(running.pids[0]) as f64 / 1e6,
            ));
        }
    }
    Ok(())
}

/// Measures once with each replica wait command in [`Running::waits`], and returns the best result.
/// Only `WAITAOF` is as durable as our cluster, but with few clients it often takes a whole second.
async fn measure_best_wait(
    name: &'static str,
    server: Server,
    running: &Running,
    workload: Workload,
    duration: Duration,
) -> speed::Result<Load> {
    let mut waits = running.waits.iter().copied();
    let mut best = measure(name, server, running, waits.next(), workload, duration.into()).await?;
    for wait in waits {
        let load = measure(name, server, running, Some(wait), workload, duration.into()).await?;
        let is_better = match workload.rate {
            Some(_) => load.p99_ms < best.p99_ms,
            None => load.per_second > best.per_second,
        };
        if is_better {
            best = load;
        }
    }
    Ok(best)
}

async fn measure(
    name: &'static str,
    server: Server,
    running: &Running,
    wait: Option<Wait>,
    workload: Workload,
    length: Length,
) -> speed::Result<Load> {
    let clients = speed::Server { wait, ..server.clients(running) };
    let work = move || match server.product {
        Product::Etcd => etcd::measure(&clients.target.nodes[0], workload, length),
        _ => clients.measure(workload, length),
    };
    let load = observe(name, server, running, wait, work).await?;
    let is_overloaded = workload.rate.is_some_and(|rate| load.per_second < 0.9 * rate);
    Ok(Load { is_overloaded, ..load })
}

/// Runs the benchmark clients in `work`, and records the server's resource usage while they run.
async fn observe(
    name: &'static str,
    server: Server,
    running: &Running,
    wait: Option<Wait>,
    work: impl FnOnce() -> speed::Result<Measured> + Send + 'static,
) -> speed::Result<Load> {
    let (before, syncs_before) = (Usage::of(&running.pids), running.sync_count().await);
    let measured = run_blocking(work).await?;
    let used = Usage::of(&running.pids).since(before);
    let syncs = running.sync_count().await.zip(syncs_before).map(|(now, then)| now - then);
    let commands = measured.completed.max(1) as f64;
    let percentile_ms = |percent| measured.latencies.percentile(percent).as_secs_f64() * 1e3;
    let p99_ms = |of: &Latencies| (of.count() > 0).then(|| of.percentile(99.0).as_secs_f64() * 1e3);
    Ok(Load {
        name,
        server: server.name,
        label: "",
        x: 0.0,
        wait: wait.map(|wait| wait.args().join(" ")),
        per_second: measured.per_second,
        p50_ms: percentile_ms(50.0),
        p99_ms: percentile_ms(99.0),
        p999_ms: percentile_ms(99.9),
        read_p99_ms: p99_ms(&measured.read_latencies),
        write_p99_ms: p99_ms(&measured.write_latencies),
        is_overloaded: false,
        cpu_us: used.cpu_ns as f64 / 1e3 / commands,
        leader_us: used.leader_ns as f64 / 1e3 / commands,
        wakes_per_command: used.switches as f64 / commands,
        commands_per_sync: syncs.filter(|syncs| *syncs > 0.0).map(|syncs| commands / syncs),
        each_second: measured.each_second,
    })
}

/// Measures for `duration`, then continues until a snapshot completes.
async fn measure_until_snapshot(
    name: &'static str,
    server: Server,
    running: &Running,
    workload: Workload,
    duration: Duration,
) -> speed::Result<Load> {
    let length = Length::from(duration + SNAPSHOT_TIMEOUT);
    let mut load = std::pin::pin!(measure(name, server, running, None, workload, length.clone()));
    let snapshot = async {
        tokio::time::sleep(duration).await;
        running.next_snapshot().await;
    };
    tokio::select! {
        ended = &mut load => return ended.and(Err("the leader did not write a snapshot".into())),
        () = snapshot => length.ends_early.store(true, Relaxed),
    }
    load.await
}

async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.expect("measurements do not panic")
}
