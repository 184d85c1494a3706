//! `cargo xtask bench`: benchmarks several servers in sequence, using the same load generator for
//! each.
//!
//! `tables.rs` and `curves.rs` define the measurements as a list of sessions, `session.rs` runs
//! them, and `report.rs` renders the results.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use ::bench::floor;
use serde_json::json;

use ctl::cli::duration;
use ctl::error::internal;
use ctl::error::{Error, Kind, Result};
use ctl::files;
use ctl::job::Context;
use ctl::local::setup::NodeBinary;
use ctl::ui::Cell;

mod curves;
mod gateway;
mod large;
mod plot;
pub(crate) mod processes;
mod queues;
mod report;
mod rows;
mod scrub;
mod servers;
mod session;
mod summary;
mod tables;
pub(crate) mod usage;

use self::curves::CURVES;
use self::report::Report;
use self::session::{Results, Session};
use crate::workspace;

/// Benchmark a Paxos cluster against etcd, Redis and Valkey on this machine, and write a report
/// with plots.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Duration of a standard measurement. The long run takes 60 times as long.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "2s")]
    duration: Duration,
    /// Number of times each server is measured for the first table. Each round measures every
    /// server once.
    #[arg(long, value_name = "N", default_value_t = 5)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Run only measurements whose name contains this text. Separate alternatives with `|`. `main`
    /// selects the main workloads.
    #[arg(long, value_name = "TEXT", default_value = "")]
    only: String,
    /// Measure only the servers with these names, such as `paxos,redis-replicated` [default: all].
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    servers: Vec<String>,
    /// Another `paxos-node` binary to compare against, such as the last release.
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// Directory where `ctl/xtask/scripts/servers` installed the current Redis, Valkey and BullMQ.
    /// Servers not found there are looked up in `PATH`.
    #[arg(long, value_name = "DIR", default_value = "target/servers")]
    installed: PathBuf,
    /// Settings for the Paxos nodes: a preset name or a TOML file.
    #[arg(long, value_name = "PRESET", default_value = "default")]
    config: String,
    /// Directory for the report and the servers' data.
    #[arg(long, value_name = "DIR", default_value = ".run/bench")]
    dir: PathBuf,
    /// First of the 100 ports that the servers use.
    #[arg(long, value_name = "PORT", default_value_t = 8379)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65_000))]
    base_port: u16,
    #[command(flatten)]
    binary: NodeBinary,
}

impl Args {
    fn bullmq_scripts(&self) -> PathBuf {
        self.installed.join("bullmq/bullmq/commands")
    }
}

pub async fn run(args: Args, context: &Context) -> Result<()> {
    let mut sessions = select_sessions(&args)?;
    if cfg!(debug_assertions) {
        prepare(&args, context)?;
    }
    let needs_bullmq = sessions.iter().flat_map(|it| &it.steps).any(|it| it.name == tables::BULLMQ);
    if needs_bullmq && !args.bullmq_scripts().exists() {
        context
            .ui
            .warn("skipped BullMQ: its package is missing; run `ctl/xtask/scripts/servers bullmq`");
        for session in &mut sessions {
            session.steps.retain(|step| step.name != tables::BULLMQ);
        }
        sessions.retain(|session| !session.steps.is_empty());
    }
    let versions = servers::versions(sessions.iter().map(|it| it.server), &args, context)?;
    sessions.retain(|session| versions.contains_key(session.server.name));
    workload::speed::allow_many_connections();
    let action = format!("measure fsync latency in {} and round-trip time", args.dir.display());
    files::create_writable_dir(&args.dir)?;
    let floor = floor::measure(&args.dir).map_err(internal(&action))?;
    let started = SystemTime::now();
    let results = session::run_all(sessions, &args, context).await?;
    let report = Report {
        args: &args,
        started,
        floor,
        versions,
        tables: tables::build_all(&results),
        results,
    };
    show(&report, context)
}

/// Installs the other servers, builds the node as it is packaged, and re-runs this command in an
/// optimized build.
fn prepare(args: &Args, context: &Context) -> Result<()> {
    for name in ["redis-8.8", "valkey-9", "bullmq"] {
        if workspace::run(workspace::script("servers").arg(name)).is_err() {
            context.ui.warn(format!("cannot install {name}; using the system's version, if any"));
        }
    }
    if args.binary.is_specified() {
        return workspace::reexec_optimized(&[]);
    }
    let node = workspace::compile_for(std::env::consts::ARCH, "dist", "")?.join("paxos-node");
    workspace::reexec_optimized(&["--binary".as_ref(), node.as_os_str()])
}

/// Returns the benchmark sessions selected by `--only` and `--servers`.
fn select_sessions(args: &Args) -> Result<Vec<Session>> {
    let mut sessions = tables::sessions(args.duration, args.rounds);
    for curve in &CURVES {
        sessions.extend(curve.sessions(args.duration));
    }
    let servers = || sessions.iter().map(|session| session.server.name);
    if let Some(unknown) = args.servers.iter().find(|name| servers().all(|it| it != *name)) {
        return Err(Error::usage(format!("unknown server `{unknown}`"))
            .hint(format!("the servers are {}", format_names(servers()))));
    }
    let names = format_names(sessions.iter().flat_map(|it| &it.steps).map(|step| step.name));
    for session in &mut sessions {
        session.steps.retain(|step| args.only.split('|').any(|text| step.name.contains(text)));
    }
    sessions.retain(|Session { server, steps }| {
        let is_named = args.servers.is_empty() || args.servers.iter().any(|it| it == server.name);
        let is_installed = args.baseline.is_some() || !server.is_baseline();
        is_named && !steps.is_empty() && is_installed
    });
    if sessions.is_empty() {
        return Err(Error::usage(format!(
            "`--only {}` matches no measurement for these servers",
            args.only
        ))
        .hint(format!("the measurements are {names}")));
    }
    Ok(sessions)
}

fn format_names(names: impl Iterator<Item = &'static str>) -> String {
    format!("`{}`", session::distinct(names).join("`, `"))
}

fn show(report: &Report<'_>, context: &Context) -> Result<()> {
    let Report { floor, versions, tables, results, .. } = report;
    let Results { loads, failures, .. } = results;
    let [sync_us, round_trip_us] = [floor.sync, floor.round_trip].map(|it| it.as_micros() as u64);
    let path = report.write()?;
    let mut json = json!({
        "versions": versions,
        "floor": { "sync_us": sync_us, "round_trip_us": round_trip_us },
        "loads": loads,
        "report": path,
    });
    let mut text = String::new();
    for table in tables {
        json[table.key] = table.rows.iter().map(|row| row.json.clone()).collect();
        let rows = table.rows.iter().map(|row| row.cells.iter().map(Cell::from).collect());
        text += &format!("{}\n{}\n\n", context.ui.table(table.head, rows), table.legend.join("\n"));
    }
    files::write_atomically(&path.with_extension("json"), json.to_string())?;
    text += &format!("{}\n", report.servers());
    text += &format!("{}\nFull report with plots: {}", report.machine(), path.display());
    context.ui.finish_progress();
    context.print(json, text);
    if failures.is_empty() {
        return Ok(());
    }
    Err(Error::new(Kind::Unknown, "some measurements failed").because(failures.join("\n")))
}
