//! `cargo xtask bench`: sends the loads of `ctl/bench/src/cases.toml` to several servers in turn,
//! and compares them.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ::bench::cases::{self, Case};
use ::bench::cloud::{self, Route};
use ::bench::floor::{self, Floor};
use serde_json::json;

use ctl::cli::duration;
use ctl::error::{Error, Kind, Result, file_error, internal};
use ctl::files;
use ctl::job::Context;
use ctl::local::setup::NodeBinary;
use ctl::ui::Cell;

pub(crate) mod processes;
mod servers;
mod session;
mod summary;
mod table;
pub(crate) mod usage;

use self::servers::Server;
use self::session::Results;
use self::table::Row;
use crate::workspace;

/// Benchmark a Paxos cluster against a durable Redis on this machine.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Run only the loads whose name contains this text. Separate alternatives with `|`. `main`
    /// selects job queues and plain writes, and `width` every family of commands.
    #[arg(long, value_name = "TEXT", default_value = "main")]
    only: String,
    /// Emulate network disks and zones, for all servers alike. Needs root.
    #[arg(long)]
    cloud: bool,
    /// Print three tables: loopback, `--cloud`, and a cloud that is four times slower. The last shows
    /// what the design gives when no process waits for a core. Needs root.
    #[arg(long, conflicts_with = "cloud")]
    all_settings: bool,
    /// The time that an fsync takes in the cloud.
    #[arg(long, value_name = "MS", default_value = "2", value_parser = milliseconds, requires = "cloud")]
    fsync_ms: Duration,
    /// The round-trip time between any two servers in the cloud, and from them to the clients and
    /// their gateway.
    #[arg(long, value_name = "MS", default_value = "0.6", value_parser = milliseconds, requires = "cloud")]
    round_trip_ms: Duration,
    /// Set when this command re-runs itself in a new network namespace.
    #[arg(long, hide = true)]
    in_namespace: bool,
    /// Duration of one measurement.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1s")]
    duration: Duration,
    /// Number of rounds. Each round measures every server once.
    #[arg(long, value_name = "N", default_value_t = 5)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// The servers to measure.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', default_value = "gateway,redis")]
    servers: Vec<Server>,
    /// Another `paxos-node` binary to compare against, such as the last release.
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// A `valkey-server` of the development branch to compare against, which fsyncs on another
    /// thread.
    #[arg(long, value_name = "FILE")]
    valkey_next: Option<PathBuf>,
    /// Directory where `ctl/xtask/scripts/servers` installed the current Redis, Valkey and BullMQ.
    /// Servers not found there are looked up in `PATH`.
    #[arg(long, value_name = "DIR", default_value = "target/servers")]
    installed: PathBuf,
    /// Settings for the Paxos nodes: a preset name or a TOML file.
    #[arg(long, value_name = "PRESET", default_value = "default")]
    config: String,
    /// Directory for the servers' data.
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

    fn route(&self) -> Route {
        if self.cloud { Route::CLOUD } else { Route::LOOPBACK }
    }
}

fn milliseconds(text: &str) -> std::result::Result<Duration, &'static str> {
    let number = text.parse().ok().filter(|number| (0.0..=20.0).contains(number));
    number.map(|ms: f64| Duration::from_secs_f64(ms / 1e3)).ok_or("expected a number from 0 to 20")
}

pub async fn run(args: Args, context: &Context) -> Result<()> {
    let mut cases = select_cases(&args.only)?;
    if (args.cloud || args.all_settings) && !rustix::process::geteuid().is_root() {
        return Err(Error::usage("`--cloud` needs root, to create a network namespace"));
    }
    if cfg!(debug_assertions) {
        prepare(&args, context)?;
    }
    if args.all_settings {
        return run_in_all_settings(context);
    }
    if args.cloud {
        enter_cloud(&args)?;
    }
    if cases.iter().any(Case::needs_bullmq) && !args.bullmq_scripts().exists() {
        let hint = "run `ctl/xtask/scripts/servers bullmq`";
        context.ui.warn(format!("skipped BullMQ: its package is missing; {hint}"));
        cases.retain(|case| !case.needs_bullmq());
    }
    let (mut servers, mut versions) = (Vec::new(), BTreeMap::new());
    let baseline = args.baseline.is_some().then_some(Server::Baseline);
    let valkey_next = args.valkey_next.is_some().then_some(Server::ValkeyNext);
    for server in args.servers.iter().copied().chain(valkey_next).chain(baseline) {
        let Some(version) = server.version(&args)? else {
            let binary = server.binary(&args)?;
            context.ui.warn(format!("skipped {server}: {} is not installed", binary.display()));
            continue;
        };
        if versions.insert(server.to_string(), version).is_none() {
            servers.push(server);
        }
    }
    workload::speed::allow_many_connections();
    let action = format!("measure fsync latency in {} and round-trip time", args.dir.display());
    files::create_writable_dir(&args.dir)?;
    let floor = floor::measure(&args.dir, args.route()).map_err(internal(&action))?;
    let results = session::run_all(&cases, servers.clone(), &args, context).await?;
    let rows = cases.iter().flat_map(|case| {
        servers.iter().filter_map(|server| Row::of(case, *server, &results.samples))
    });
    show(&Vec::from_iter(rows), &results, floor, &versions, context)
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

fn run_in_all_settings(context: &Context) -> Result<()> {
    let own = std::env::current_exe().map_err(internal("find the current executable"))?;
    for (name, options) in [
        ("loopback", ""),
        ("cloud", "--cloud"),
        ("slowed", "--cloud --fsync-ms 8 --round-trip-ms 2.4"),
    ] {
        context.ui.say(format!("setting: {name}"));
        let others = std::env::args_os().skip(1).filter(|it| it != "--all-settings");
        workspace::run(Command::new(&own).args(others).args(options.split_whitespace()))?;
    }
    Ok(())
}

/// Re-runs this command in a new network namespace, and starts the emulation there.
fn enter_cloud(args: &Args) -> Result<()> {
    if args.in_namespace {
        return cloud::start(args.fsync_ms, args.round_trip_ms)
            .map_err(internal("emulate a cloud"));
    }
    let own = std::env::current_exe().map_err(internal("find the current executable"))?;
    let mut command = Command::new("unshare");
    command.arg("--net").arg(own).args(std::env::args_os().skip(1)).arg("--in-namespace");
    Err(file_error("run", Path::new("unshare"))(command.exec()))
}

fn select_cases(only: &str) -> Result<Vec<Case>> {
    let (selected, others): (Vec<Case>, _) =
        cases::all().into_iter().partition(|it| only.split('|').any(|text| it.name.contains(text)));
    if !selected.is_empty() {
        return Ok(selected);
    }
    let mut groups = Vec::from_iter(others.iter().filter_map(|case| case.name.split(':').next()));
    groups.dedup();
    Err(Error::usage(format!("`--only {only}` matches no load"))
        .hint(format!("the groups of loads are `{}`", groups.join("`, `"))))
}

fn show(
    rows: &[Row<'_>],
    Results { samples, failures }: &Results,
    floor: Floor,
    versions: &BTreeMap<String, String>,
    context: &Context,
) -> Result<()> {
    let [sync_us, round_trip_us] = [floor.sync, floor.round_trip].map(|it| it.as_micros() as u64);
    let json = json!({
        "versions": versions,
        "floor": { "sync_us": sync_us, "round_trip_us": round_trip_us },
        "rows": rows,
        "samples": samples,
    });
    let cells = rows.iter().map(|row| row.cells().iter().map(Cell::from).collect());
    let versions = versions.iter().map(|(name, version)| format!("{name} {version}"));
    let text = format!(
        "{}\n{}\nServer versions: {}.\nServers and clients shared {} cores. An fsync took \
         {sync_us} µs and a round trip {round_trip_us} µs (medians).",
        context.ui.table(&table::HEAD, cells),
        table::LEGEND,
        Vec::from_iter(versions).join(", "),
        std::thread::available_parallelism().map_or(1, usize::from),
    );
    context.ui.finish_progress();
    context.print(json, text);
    if failures.is_empty() {
        return Ok(());
    }
    Err(Error::new(Kind::Unknown, "some measurements failed").because(failures.join("\n")))
}
