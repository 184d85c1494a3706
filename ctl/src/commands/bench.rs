use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use api::format::{group_digits, mebibytes, sanitize_text};
use redis_client::resp::Reply;
use redis_client::{Client, Command, CommandResult, Target, find_redirect};
use serde_json::{Value, json};
use workload::speed::{self, Length, Measured, Server, Workload};

use super::call::Cluster;
use crate::cli::duration;
use crate::cluster::auth::{AuthOptions, explain};
use crate::error::{Error, Kind, Result};
use crate::job::Context;
use crate::ui::Cell;

/// Measure cluster throughput and latency.
///
/// Runs five standard workloads, or a single workload that the options describe.
/// The load slows down other clients, so the command asks for confirmation; pass --yes in scripts.
/// It writes only keys with the prefix `paxosctl-bench:`, and removes them afterwards, even after
/// Ctrl-C.
///
/// The clients run on this machine, so the results include its network latency to the cluster. They
/// connect to the leader. With --node or --label, they are spread across the selected nodes.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    login: AuthOptions,
    /// Duration of each workload.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "5s")]
    duration: Duration,
    /// Run a single workload with this many connections [default for a single workload: 64].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    clients: Option<u16>,
    /// Run a single workload in which each client pipelines this many requests.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1_000))]
    pipeline: Option<u16>,
    /// Run a single workload with this percentage of reads.
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(0..=100))]
    reads: Option<u32>,
    /// Run a single workload with this many requests per second, arriving at random times. Latency
    /// includes the wait for a free connection.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    rate: Option<u32>,
    /// Size of each value, in bytes.
    #[arg(long, value_name = "N", default_value_t = 100)]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=1 << 20))]
    value_bytes: u32,
    /// Number of distinct keys [default: 100000, or as many as fit in 16 MiB].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    keys: Option<u32>,
    /// Only remove the keys left behind by a run that was killed. If that run used --keys, pass the
    /// same value.
    #[arg(long, conflicts_with_all = ["clients", "pipeline", "reads", "rate"])]
    clean: bool,
}

const KEY_PREFIX: &str = "paxosctl-bench:";
/// Approximate memory usage of a key, excluding its value.
const KEY_BYTES: u64 = 64;
const DEFAULT_DATA_BYTES: u64 = 16 << 20;
/// Number of keys per `DEL` command.
const KEYS_PER_REMOVAL: usize = 1_000;
/// Number of `DEL` attempts per node. Each retry goes to the next node.
const REMOVAL_ATTEMPTS: usize = 2;
/// Size limit for one pipeline. A client sends its whole pipeline before it reads any reply, so a
/// larger pipeline would stall: the node would be waiting for the client to read.
const PIPELINE_BYTES_MAX: usize = 4 << 20;
/// Size limit for the pipelines of all clients combined, which are held in memory on this machine.
const ALL_PIPELINES_BYTES_MAX: usize = 1 << 30;

impl Args {
    /// Approximate memory usage of one key and its value.
    fn key_bytes(&self) -> u64 {
        KEY_BYTES + u64::from(self.value_bytes)
    }

    fn key_count(&self) -> u32 {
        let max_keys = (DEFAULT_DATA_BYTES / self.key_bytes()) as u32;
        self.keys.unwrap_or(Workload::ONE_CLIENT.keys.min(max_keys))
    }

    /// Returns the workloads to run, each with its name: either one custom workload built from the
    /// options, or the standard set.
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
        };
        let Workload { clients, pipeline, reads_percent, .. } = workload;
        let rate_suffix =
            rate.map_or_else(String::new, |rate| format!(", {}/s", group_digits(rate.into())));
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

/// Runs each workload and prints the results. Removes the test keys even if a workload fails.
pub async fn run(args: Args, context: &Context) -> Result<()> {
    let (workloads, keys) = (args.workloads(), args.key_count());
    if !workloads.iter().all(|(_, workload)| pipelines_fit(workload)) {
        return Err(Error::usage("the pipelines of this workload are too large")
            .because("a pipeline is limited to 4 MiB per client, and to 1 GiB across all clients")
            .hint("lower --pipeline, --value-bytes or --clients"));
    }
    let cluster = Cluster::load(&args.login, context).await?;
    let all_addresses: Vec<String> =
        cluster.inventory.hosts.iter().map(|it| it.client_endpoint()).collect();
    // This initial `DEL` verifies that authentication works and that the user may delete keys.
    cluster.execute(&["DEL".to_owned(), KEY_PREFIX.to_owned()]).await?;
    let mut target = cluster.target.clone();
    if !context.has_selection() {
        target.nodes = vec![find_leader_address(&cluster, &all_addresses).await?];
    }
    let server = Server { target, key_prefix: KEY_PREFIX };
    if args.clean {
        let count = remove_keys(&server, all_addresses, keys).await?;
        context.print(json!({ "removed": count }), format!("removed {} keys", group_digits(count)));
        return Ok(());
    }
    context.ui.confirm(&format!(
        "Benchmark {} for {:?}, with up to {} of data? This will slow down other clients.",
        Vec::from_iter(server.target.nodes.iter().map(|node| server.target.route(node))).join(", "),
        args.duration.saturating_mul(workloads.len() as u32),
        mebibytes(u64::from(keys) * args.key_bytes()),
    ))?;
    speed::allow_many_connections();

    let (mut rows, mut outcome) = (Vec::new(), Ok(()));
    for (name, workload) in workloads {
        context.ui.step("bench", &name);
        match measure(&server, workload, args.duration, context).await {
            Ok(measured) => rows.push(result_row(&name, &measured)),
            Err(error) => {
                outcome = Err(error);
                break;
            }
        }
    }
    context.ui.step("bench", "removing the keys");
    let removed = remove_keys(&server, all_addresses, keys).await;
    if let Ok(count) = removed {
        context.ui.step("bench", &format!("removed {} keys", group_digits(count)));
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

/// Returns the leader's client address. It must be one of the inventory addresses in `known`,
/// because the clients will send the password to that address.
async fn find_leader_address(cluster: &Cluster, known: &[String]) -> Result<String> {
    let reply = cluster.execute(&["CLUSTER".to_owned(), "SLOTS".to_owned()]).await?;
    let leader = first_node_address(&reply).and_then(|address| find_redirect(known, &address));
    leader.cloned().ok_or_else(|| {
        Error::new(
            Kind::Unavailable,
            "the cluster did not report a leader that is in the inventory",
        )
        .hint("use --node to choose the nodes that the clients connect to")
    })
}

/// Returns the first address in a `CLUSTER SLOTS` reply.
fn first_node_address(reply: &Reply) -> Option<String> {
    let Reply::Array(ranges) = reply else { return None };
    let Reply::Array(range) = ranges.first()? else { return None };
    let [_first_slot, _last_slot, Reply::Array(node), ..] = &range[..] else { return None };
    let [Reply::Bulk(host), Reply::Integer(port), ..] = &node[..] else { return None };
    Some(format!("{}:{port}", String::from_utf8_lossy(host)))
}

/// Runs one workload for `duration`. Ctrl-C aborts it with an error.
async fn measure(
    server: &Server,
    workload: Workload,
    duration: Duration,
    context: &Context,
) -> Result<Measured> {
    let (server, length) = (server.clone(), Length::from(duration));
    let ends_early = length.ends_early.clone();
    let mut clients = tokio::task::spawn_blocking(move || {
        // Create the keys first, because reading a missing key is unrealistically cheap.
        if workload.reads_percent > 0 {
            server.fill(workload, 0..workload.keys, &length.ends_early)?;
        }
        server.measure(workload, length)
    });
    tokio::select! {
        measured = &mut clients => measured.expect("the measurement does not panic").map_err(|cause| {
            let cause = cause.downcast_ref().map_or_else(|| sanitize_text(&cause.to_string()), explain);
            let hint = match cause.starts_with("MOVED") {
                true => "with the `redirect` setting, only the leader serves clients: omit --node and \
                     --label",
                false => "`paxosctl status` shows the state of the cluster",
            };
            Error::new(Kind::Unavailable, "the workload failed").because(cause).hint(hint)
        }),
        () = context.interrupt.requested() => {
            // Wait for the clients to stop, because an in-flight write could recreate its key after
            // the cleanup.
            ends_early.store(true, Relaxed);
            let _ = clients.await;
            Err(Error::new(Kind::Interrupted, "the benchmark was interrupted"))
        }
    }
}

/// Removes the benchmark keys `0..count`, using any of the `nodes`. Returns how many existed.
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
                _ => return Err(cleanup_error(count)),
            }
        }
    }
    Ok(removed)
}

fn cleanup_error(count: u32) -> Error {
    Error::new(Kind::Unavailable, format!("cannot remove the keys with the prefix `{KEY_PREFIX}`"))
        .hint(format!(
            "once `paxosctl status` shows a healthy cluster, remove them with \
             `paxosctl bench --clean --keys {count}`"
        ))
}

/// Formats one workload's measurements as JSON and as a table row.
fn result_row(name: &str, measured: &Measured) -> (Value, Vec<Cell>) {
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
    let mut cells = vec![name.into(), group_digits(measured.per_second as u64).into()];
    for time in percentiles {
        cells.push(
            time.map_or("-".to_owned(), |time| format!("{:.2}", time.as_secs_f64() * 1e3)).into(),
        );
    }
    (json, cells)
}
