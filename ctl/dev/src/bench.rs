//! `paxos-dev bench`: measures several servers one after the other, each with the same test clients.

use std::path::PathBuf;
use std::time::Duration;

use ::bench::floor::{self, Floor};
use ::bench::queues::Scenario;
use ::bench::{Measured, Workload, Write, etcd, resp};
use monitoring::format::grouped;
use serde_json::{Value, json};

use ctl::cli::duration;
use ctl::common::{self, Context};
use ctl::error::{Error, Kind, Result};
use ctl::local_setup::NodeProgram;
use ctl::ui::{Cell, Style};

mod queues;
mod servers;

use queues::SCENARIOS;
use servers::{Product, Running, SERVERS, Server, Usage};

/// Compare the speed of a Paxos cluster with etcd and Redis on this machine.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Duration of each measurement, after a warm-up of one second.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "5s")]
    duration: Duration,
    /// Run only the measurements whose name contains this text, or one of several texts with `|`
    /// between them. Other commands than SET also get the measurement of SET, for comparison.
    #[arg(long, value_name = "TEXT", default_value = "")]
    only: String,
    /// Settings of the Paxos nodes: the name of a preset, or a TOML file.
    #[arg(long, value_name = "PRESET", default_value = "default")]
    config: String,
    /// Folder for the data of all servers.
    #[arg(long, value_name = "DIR", default_value = ".run/bench")]
    dir: PathBuf,
    /// First port of the first Paxos node. The other servers use higher ports.
    #[arg(long, value_name = "PORT", default_value_t = 8379)]
    base_port: u16,
    #[command(flatten)]
    program: NodeProgram,
}

const WORKLOADS: [(&str, Workload); 10] = [
    ("1 client", workload(1, 1, 0)),
    ("64 clients", workload(64, 1, 0)),
    ("256 clients", workload(256, 1, 0)),
    ("64 x pipeline 16", BASE),
    ("64, 90 % reads", workload(64, 1, 90)),
    ("HSET", Workload { write: Write::Hset, ..BASE }),
    ("LPUSH", Workload { write: Write::Lpush, ..BASE }),
    ("ZADD", Workload { write: Write::Zadd, ..BASE }),
    ("XADD", Workload { write: Write::Xadd, ..BASE }),
    ("lock script", Workload { write: Write::Lock, ..BASE }),
];

const HEAD: [&str; 9] = [
    "100 B, closed loop",
    "server",
    "operations/s",
    "p50 ms",
    "p99 ms",
    "paxos / server",
    "of SET",
    "wake-ups/command",
    "commands/sync",
];

const LEGEND: &str = "redis-replicated: every write is synced, and the client waits until one replica has it \
    (appendfsync always, WAIT 1).\n\
    of SET: the speed compared with SET on the same server, both with 64 x pipeline 16.\n";

/// The load of `SET` that the other commands are compared with. With pipelines, the work for a command
/// limits the speed, and not the network.
const BASE: Workload = workload(64, 16, 0);

const fn workload(clients: usize, pipeline: usize, reads_percent: u32) -> Workload {
    Workload { clients, pipeline, reads_percent, value_bytes: 100, write: Write::Set }
}

/// The results of one measurement: as JSON, and as the last cells of a table row. The error is the
/// reason why the measurement has failed.
type Figures = Result<(Value, Vec<Cell>), String>;

struct Column {
    server: &'static str,
    version: String,
    /// One entry for each chosen workload, then one for each chosen scenario. It is `None` if the
    /// measurement does not apply to the server.
    results: Vec<Option<Figures>>,
}

/// The measurements that `--only` selects.
struct Chosen {
    workloads: Vec<(&'static str, Workload)>,
    scenarios: Vec<(&'static str, Scenario)>,
}

pub async fn run(args: Args, context: &Context) -> Result<()> {
    let chosen = choose(&args.only);
    if chosen.workloads.is_empty() && chosen.scenarios.is_empty() {
        let names =
            [&WORKLOADS.map(|(name, _)| name)[..], &SCENARIOS.map(|(name, _)| name)].concat();
        let names = format!("`{}`", names.join("`, `"));
        return Err(Error::usage(format!("`--only {}` matches no measurement", args.only))
            .hint(format!("the measurements are {names}")));
    }
    if cfg!(debug_assertions) {
        context.ui.warn("this is a debug build, so the results mean nothing; use `make bench`");
    }
    let doing = format!("measure a disk sync in {} and a round trip", args.dir.display());
    common::create_folder(&args.dir)?;
    let floor = floor::measure(&args.dir).map_err(common::internal(&doing))?;
    let (mut columns, mut ours) = (Vec::new(), Vec::new());
    for server in SERVERS {
        let applies = |(_, scenario): &(&str, Scenario)| queues::applies(server, *scenario);
        if chosen.workloads.is_empty() && !chosen.scenarios.iter().any(applies) {
            continue;
        }
        let Some(version) = server.version(&args) else {
            context.ui.say(format!("skipped {}: {}", server.name, server.how_to_get));
            continue;
        };
        context.ui.step(server.name, "start");
        let mut running = match server.start(&args).await {
            Ok(running) => running,
            // If Redis or etcd does not start, measure the other servers anyway.
            Err(error) if server.product != Product::Paxos => {
                context.ui.warn(format!("skipped {}: {error}", server.name));
                continue;
            }
            Err(error) => return Err(error),
        };
        let mut results =
            measure((server, &mut running), &args, &chosen.workloads, &mut ours, context).await;
        results.extend(
            queues::measure((server, &running), &chosen.scenarios, args.duration, context).await,
        );
        context.ui.step(server.name, "done");
        columns.push(Column { server: server.name, version, results });
    }
    report(floor, &chosen, &columns, context)
}

fn choose(only: &str) -> Chosen {
    let is_named = |name: &str| only.split('|').any(|text| name.contains(text));
    let needs_base = WORKLOADS.iter().any(|(name, it)| is_named(name) && it.write != Write::Set);
    let is_chosen = |(name, it): &(&str, Workload)| is_named(name) || (needs_base && *it == BASE);
    Chosen {
        workloads: WORKLOADS.into_iter().filter(is_chosen).collect(),
        scenarios: SCENARIOS.into_iter().filter(|(name, _)| is_named(name)).collect(),
    }
}

/// Measures a server with all chosen workloads. For the Paxos cluster, appends the speed in each
/// workload to `ours`.
async fn measure(
    (server, running): (Server, &mut Running),
    args: &Args,
    chosen: &[(&str, Workload)],
    ours: &mut Vec<f64>,
    context: &Context,
) -> Vec<Option<Figures>> {
    let mut results = Vec::new();
    let mut base_speed = None;
    for (index, (name, workload)) in chosen.iter().enumerate() {
        let is_set = workload.write == Write::Set;
        if !is_set && server.product == Product::Etcd {
            results.push(None);
            continue;
        }
        context.ui.step(server.name, name);
        // The data of earlier measurements would make the snapshots larger than they were for `SET`.
        let reset = if is_set { Ok(()) } else { running.reset().await };
        let (address, workload, lasts) = (running.address.clone(), *workload, args.duration);
        let before = running.usage().await;
        let measure = move || match server.product {
            Product::Paxos => resp::measure(&address, workload, lasts, 0),
            Product::Redis { replicas } => resp::measure(&address, workload, lasts, replicas),
            Product::Etcd => etcd::measure(&address, workload, lasts),
        };
        let measured = match reset {
            Ok(()) => tokio::task::spawn_blocking(measure).await.expect("no measurement panics"),
            Err(error) => Err(error),
        };
        if workload == BASE {
            base_speed = measured.as_ref().ok().map(Measured::per_second);
        }
        let after = running.usage().await;
        if server.product == Product::Paxos {
            ours.push(measured.as_ref().map_or(f64::NAN, Measured::per_second));
        }
        let base_speed = base_speed.filter(|_| !is_set);
        let figures =
            measured.map(|it| figures(&it, ours.get(index).copied(), base_speed, before, after));
        results.push(Some(figures.map_err(|error| format!("{}: {error}", running.address))));
    }
    results
}

/// Returns the results of the measurement with this index: as JSON for each server, and as table rows.
fn results_of(name: &str, index: usize, columns: &[Column]) -> (Value, Vec<Vec<Cell>>) {
    let (mut servers, mut rows) = (json!({}), Vec::new());
    for Column { server, version, results } in columns {
        let (json, figures) = match &results[index] {
            None => continue,
            Some(Ok(figures)) => figures.clone(),
            Some(Err(failed)) => {
                (json!({ "failed": failed }), vec![Cell::new("failed", Style::Bad)])
            }
        };
        servers[server] = json;
        let title = if rows.is_empty() { name } else { "" };
        rows.push([vec![title.into(), format!("{server} {version}").into()], figures].concat());
    }
    (servers, rows)
}

fn report(floor: Floor, chosen: &Chosen, columns: &[Column], context: &Context) -> Result<()> {
    let (mut workloads, mut workload_rows) = (Vec::new(), Vec::new());
    for (index, (name, workload)) in chosen.workloads.iter().enumerate() {
        let (servers, rows) = results_of(name, index, columns);
        workload_rows.extend(rows);
        workloads.push(json!({
            "name": name,
            "clients": workload.clients,
            "pipeline": workload.pipeline,
            "reads_percent": workload.reads_percent,
            "value_bytes": workload.value_bytes,
            "servers": servers,
        }));
    }
    let (mut scenarios, mut scenario_rows) = (Vec::new(), Vec::new());
    for (index, (name, _)) in chosen.scenarios.iter().enumerate() {
        let (servers, rows) = results_of(name, chosen.workloads.len() + index, columns);
        scenario_rows.extend(rows);
        scenarios.push(json!({ "name": name, "servers": servers }));
    }
    let (mut versions, mut failures) = (json!({}), Vec::new());
    for Column { server, version, results } in columns {
        versions[server] = json!(version);
        let failed = results.iter().flatten().filter_map(|result| result.as_ref().err());
        failures.extend(failed.map(|failed| format!("{server}: {failed}")));
    }
    let [sync_us, round_trip_us] =
        [floor.sync, floor.round_trip].map(|time| time.as_micros() as u64);
    let json = json!({
        "versions": versions,
        "floor": { "sync_us": sync_us, "round_trip_us": round_trip_us },
        "workloads": workloads,
        "queues": scenarios,
    });
    let mut text = String::new();
    if !workload_rows.is_empty() {
        text += &format!("{}\n{LEGEND}\n", context.ui.table(&HEAD, workload_rows));
    }
    if !scenario_rows.is_empty() {
        text +=
            &format!("{}\n{}\n", context.ui.table(&queues::HEAD, scenario_rows), queues::LEGEND);
    }
    text += &format!(
        "redis: one process with nothing on disk.\nOne sync of this disk takes {sync_us} µs, one round \
         trip on loopback {round_trip_us} µs (medians).\n"
    );
    context.print(json, text);
    if failures.is_empty() {
        return Ok(());
    }
    Err(Error::new(Kind::Unknown, "some measurements failed").because(failures.join("\n")))
}

fn milliseconds(time: Duration) -> String {
    format!("{:.2}", time.as_secs_f64() * 1e3)
}

fn or_dash(number: Option<String>) -> String {
    number.unwrap_or_else(|| "-".to_owned())
}

/// Converts a measurement into JSON and table cells. `ours` is the speed of the Paxos cluster in
/// the same workload. `base_speed` is the speed of the same server in [`BASE`].
fn figures(
    measured: &Measured,
    ours: Option<f64>,
    base_speed: Option<f64>,
    before: Usage,
    after: Usage,
) -> (Value, Vec<Cell>) {
    let commands = measured.answered.max(1) as f64;
    let wakes_per_command = after.switches.saturating_sub(before.switches) as f64 / commands;
    let syncs = after.syncs - before.syncs;
    let commands_per_sync = (syncs > 0.0).then(|| commands / syncs);
    let speed = measured.per_second();
    let ratio = ours.map(|ours| ours / speed).filter(|ratio| ratio.is_finite());
    let of_set = base_speed.map(|base| speed / base).filter(|share| share.is_finite());
    let [p50, p99] = [50.0, 99.0].map(|percent| measured.latencies.percentile(percent));
    let json = json!({
        "per_second": speed,
        "p50_us": p50.as_micros() as u64,
        "p99_us": p99.as_micros() as u64,
        "ratio": ratio,
        "of_set": of_set,
        "wakes_per_command": wakes_per_command,
        "commands_per_sync": commands_per_sync,
    });
    let cells = [
        grouped(speed as u64),
        milliseconds(p50),
        milliseconds(p99),
        or_dash(ratio.map(|ratio| format!("{ratio:.2}"))),
        or_dash(of_set.map(|share| format!("{:.0} %", share * 100.0))),
        format!("{wakes_per_command:.2}"),
        or_dash(commands_per_sync.map(|commands| format!("{commands:.1}"))),
    ];
    (json, cells.map(Cell::from).to_vec())
}
