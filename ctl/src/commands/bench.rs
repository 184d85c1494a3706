use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use api::format::{grouped, harmless_text, mebibytes};
use proof::speed::{self, Length, Measured, Server, Workload};
use redis_client::resp::Reply;
use redis_client::{Client, Command, CommandResult, Target, find_redirect};
use serde_json::{Value, json};

use super::call::Cluster;
use crate::cli::duration;
use crate::cluster::login::{Login, explain};
use crate::error::{Error, Kind, Result};
use crate::job::Context;
use crate::ui::Cell;

/// Measure the speed of the cluster with test clients.
///
/// The command runs the five loads of `cargo xtask bench`, or one load that the options describe. It slows down
/// other clients meanwhile, so it asks first; scripts need --yes. It writes only keys that begin with
/// `paxosctl-bench:`, and removes them, also after Ctrl-C.
///
/// The clients run on this machine, so the results contain its distance from the cluster. They connect to
/// the leader. With --node or --label, they are spread over the selected nodes.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    login: Login,
    /// Duration of each load.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "5s")]
    duration: Duration,
    /// Run only one load, with this many connections [default for one load: 64].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    clients: Option<u16>,
    /// Run only one load, in which each client sends this many requests at once.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1_000))]
    pipeline: Option<u16>,
    /// Run only one load, with this share of reads.
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(0..=100))]
    reads: Option<u32>,
    /// Run only one load, in which this many requests per second arrive at random times. Their latency
    /// includes the wait for a free connection.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    rate: Option<u32>,
    /// Length of each value.
    #[arg(long, value_name = "N", default_value_t = 100)]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=1 << 20))]
    value_bytes: u32,
    /// Number of different keys [default: 100000, or as many as fit into 16 MiB].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    keys: Option<u32>,
    /// Only remove the keys of an earlier run that was killed. Give --keys too if that run had it.
    #[arg(long, conflicts_with_all = ["clients", "pipeline", "reads", "rate"])]
    clean: bool,
}

const KEY_PREFIX: &str = "paxosctl-bench:";
/// Approximate memory of a key without its value.
const KEY_BYTES: u64 = 64;
const DEFAULT_DATA_BYTES: u64 = 16 << 20;
/// One `DEL` removes this many keys.
const KEYS_PER_REMOVAL: usize = 1_000;
/// How often a `DEL` is tried for each node, because the next attempt goes to the next node.
const REMOVAL_ATTEMPTS: usize = 2;
/// A client sends its whole pipeline before it reads. With more bytes, the node would wait for it to read.
const PIPELINE_BYTES_MAX: usize = 4 << 20;
/// The limit for the pipelines of all clients, which are in the memory of this machine.
const ALL_PIPELINES_BYTES_MAX: usize = 1 << 30;

impl Args {
    /// Approximate memory of one key with its value.
    fn key_bytes(&self) -> u64 {
        KEY_BYTES + u64::from(self.value_bytes)
    }

    fn key_count(&self) -> u32 {
        let fitting = (DEFAULT_DATA_BYTES / self.key_bytes()) as u32;
        self.keys.unwrap_or(Workload::ONE_CLIENT.keys.min(fitting))
    }

    /// Returns the loads with their names: the one that the options describe, or the standard loads.
    fn workloads(&self) -> Vec<(String, Workload)> {
        let Args { clients, pipeline, reads, rate, .. } = *self;
        let (keys, value_bytes) = (self.key_count(), self.value_bytes as usize);
        if (clients, pipeline, reads, rate) == (None, None, None, None) {
            let mut workloads = Vec::new();
            for (name, standard) in Workload::STANDARD {
                let workload = Workload { keys, value_bytes, ..standard };
                if pipelines_fit(&workload) {
                    workloads.push((name.to_owned(), workload));
                }
            }
            return workloads;
        }
        let workload = Workload {
            clients: clients.map_or(Workload::MANY_CLIENTS.clients, usize::from),
            pipeline: pipeline.map_or(1, usize::from),
            reads_percent: reads.unwrap_or(0),
            rate: rate.map(f64::from),
            keys,
            value_bytes,
            ..Workload::MANY_CLIENTS
        };
        let Workload { clients, pipeline, reads_percent, .. } = workload;
        let rate_suffix =
            rate.map_or_else(String::new, |rate| format!(", {}/s", grouped(rate.into())));
        vec![(
            format!("{clients} x pipeline {pipeline}, {reads_percent} % reads{rate_suffix}"),
            workload,
        )]
    }
}

fn pipelines_fit(workload: &Workload) -> bool {
    let bytes = workload.pipeline * (KEY_BYTES as usize + workload.value_bytes);
    bytes <= PIPELINE_BYTES_MAX && workload.clients * bytes <= ALL_PIPELINES_BYTES_MAX
}

/// Measures each load, and prints the results. Removes the test keys also after a failed load.
pub async fn run(args: Args, context: &Context) -> Result<()> {
    let (workloads, keys) = (args.workloads(), args.key_count());
    if !workloads.iter().all(|(_, workload)| pipelines_fit(workload)) {
        return Err(Error::usage("the pipelines of this load are too large")
            .because("one client may send 4 MiB at once, and all clients together 1 GiB")
            .hint("lower --pipeline, --value-bytes or --clients"));
    }
    let cluster = Cluster::load(&args.login, context).await?;
    let all_addresses: Vec<String> =
        cluster.inventory.hosts.iter().map(|it| it.client_endpoint()).collect();
    // This also shows that the login works, and that the user may remove keys.
    cluster.execute(&["DEL".to_owned(), KEY_PREFIX.to_owned()]).await?;
    let mut target = cluster.target.clone();
    if !context.has_selection() {
        target.nodes = vec![leader(&cluster, &all_addresses).await?];
    }
    let server = Server { target, key_prefix: KEY_PREFIX, wait: None };
    if args.clean {
        let count = remove_keys(&server, all_addresses, keys).await?;
        context.print(json!({ "removed": count }), format!("removed {} keys", grouped(count)));
        return Ok(());
    }
    context.ui.confirm(&format!(
        "Put load on {} for {:?}, with up to {} of data? Other clients get slower meanwhile.",
        Vec::from_iter(server.target.nodes.iter().map(|node| server.target.route(node))).join(", "),
        args.duration.saturating_mul(workloads.len() as u32),
        mebibytes(u64::from(keys) * args.key_bytes()),
    ))?;
    speed::allow_many_connections();

    let (mut rows, mut outcome) = (Vec::new(), Ok(()));
    for (name, workload) in workloads {
        context.ui.step("bench", &name);
        match measure(&server, workload, args.duration, context).await {
            Ok(measured) => rows.push(row(&name, &measured)),
            Err(error) => {
                outcome = Err(error);
                break;
            }
        }
    }
    context.ui.step("bench", "removing the keys");
    let removed = remove_keys(&server, all_addresses, keys).await;
    if let Ok(count) = removed {
        context.ui.step("bench", &format!("removed {} keys", grouped(count)));
    }
    context.ui.finish_progress();
    if !rows.is_empty() {
        let head = ["LOAD", "OPERATIONS/S", "P50 MS", "P99 MS", "P99.9 MS"];
        context.print_list("loads", &head, rows);
    }
    match (removed, outcome) {
        (Err(removal_error), Err(error)) => Err(removal_error.because(error)),
        (removed, outcome) => removed.and(outcome),
    }
}

/// Returns the client address of the leader. It is one of `known`, because it gets the password.
async fn leader(cluster: &Cluster, known: &[String]) -> Result<String> {
    let reply = cluster.execute(&["CLUSTER".to_owned(), "SLOTS".to_owned()]).await?;
    let leader = first_node(&reply).and_then(|address| find_redirect(known, &address));
    leader.cloned().ok_or_else(|| {
        Error::new(Kind::Unavailable, "the cluster names no leader that is in the inventory")
            .hint("choose the nodes for the clients with --node")
    })
}

/// Returns the first address in a reply to `CLUSTER SLOTS`.
fn first_node(reply: &Reply) -> Option<String> {
    let Reply::Array(ranges) = reply else { return None };
    let Reply::Array(range) = ranges.first()? else { return None };
    let [_first_slot, _last_slot, Reply::Array(node), ..] = &range[..] else { return None };
    let [Reply::Bulk(host), Reply::Integer(port), ..] = &node[..] else { return None };
    Some(format!("{}:{port}", String::from_utf8_lossy(host)))
}

/// Runs one load for the time `lasts`. Ctrl-C ends it with an error.
async fn measure(
    server: &Server,
    workload: Workload,
    lasts: Duration,
    context: &Context,
) -> Result<Measured> {
    let (server, length) = (server.clone(), Length::from(lasts));
    let ends_early = length.ends_early.clone();
    let mut clients = tokio::task::spawn_blocking(move || {
        // A read of a missing key would be too cheap.
        if workload.reads_percent > 0 {
            server.fill(workload, 0..workload.keys, &length.ends_early)?;
        }
        server.measure(workload, length)
    });
    tokio::select! {
        measured = &mut clients => measured.expect("no measurement panics").map_err(|cause| {
            let cause = cause.downcast_ref().map_or_else(|| harmless_text(&cause.to_string()), explain);
            let hint = match cause.starts_with("MOVED") {
                true => "with the setting `redirect`, only the leader serves clients: leave out --node and --label",
                false => "`paxosctl status` shows the state of the cluster",
            };
            Error::new(Kind::Unavailable, "the load has ended with an error").because(cause).hint(hint)
        }),
        () = context.interrupt.requested() => {
            // A write that is still on its way would bring its key back after the removal.
            ends_early.store(true, Relaxed);
            let _ = clients.await;
            Err(Error::new(Kind::Interrupted, "the measurement was stopped"))
        }
    }
}

/// Removes the keys with the numbers below `count` through any of the `nodes`. Returns how many existed.
async fn remove_keys(server: &Server, nodes: Vec<String>, count: u32) -> Result<u64> {
    let attempts = REMOVAL_ATTEMPTS * nodes.len();
    let mut client = Client::new(Target { nodes, ..server.target.clone() }, 0);
    let mut removed = 0_u64;
    for batch_start in (0..count).step_by(KEYS_PER_REMOVAL) {
        let keys =
            (batch_start..count).take(KEYS_PER_REMOVAL).map(|number| server.key(number).into());
        let removal: [Command; 1] = [std::iter::once("DEL".into()).chain(keys).collect()];
        for attempt in 1..=attempts {
            match client.run(&removal).await.remove(0) {
                CommandResult::Done(Reply::Integer(deleted_count)) => {
                    removed = removed.saturating_add(deleted_count.unsigned_abs());
                    break;
                }
                _ if attempt < attempts => {}
                _ => return Err(keys_are_left(count)),
            }
        }
    }
    Ok(removed)
}

fn keys_are_left(count: u32) -> Error {
    Error::new(Kind::Unavailable, format!("cannot remove the keys that begin with `{KEY_PREFIX}`"))
        .hint(format!(
            "when `paxosctl status` shows a healthy cluster, remove them with \
             `paxosctl bench --clean --keys {count}`"
        ))
}

/// Returns the result of one load, as JSON and as a row of the table.
fn row(name: &str, measured: &Measured) -> (Value, Vec<Cell>) {
    let latencies = &measured.latencies;
    let percentile = |percent| (latencies.count() > 0).then(|| latencies.percentile(percent));
    let percentiles = [50.0, 99.0, 99.9].map(percentile);
    let [p50_us, p99_us, p999_us] = percentiles.map(|time| Some(time?.as_micros() as u64));
    let json = json!({
        "name": name,
        "per_second": measured.per_second,
        "p50_us": p50_us,
        "p99_us": p99_us,
        "p999_us": p999_us,
    });
    let mut cells = vec![name.into(), grouped(measured.per_second as u64).into()];
    for time in percentiles {
        cells.push(
            time.map_or("-".to_owned(), |time| format!("{:.2}", time.as_secs_f64() * 1e3)).into(),
        );
    }
    (json, cells)
}
