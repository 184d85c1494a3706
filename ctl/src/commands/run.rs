mod view;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::format::group_digits;
use api::status::{self, Ballot, NodeStatus};
use clap::builder::ArgPredicate::IsPresent;
use monitoring::health::{ClusterStatus, State};
use serde_json::{Value, json};
use workload::check::{Limits, Verdict};
use workload::stats::{Counts, Stats};
use workload::verify::Verification;

use crate::cli::duration;
use crate::cluster::discovery;
use crate::commands::from_backup::{self, OpenBackup};
use crate::error::{self, Error, Kind, Result};
use crate::job::Context;
use crate::local::setup::{self, NodeBinary};
use crate::local::{LocalCluster, LocalGateway, SERVERS_MAX, Spec};
use crate::ui::{Cell, Style, View};
use crate::verification::{chaos, load};
use view::{ClusterInfo, Reading, invoked_as};

/// Run a local cluster with test clients.
///
/// Connect your applications to its gateway on port 7382. You can then kill any one node.
///
/// The test clients read and write until you press Ctrl-C or --duration expires. The command then
/// verifies that no acknowledged write was lost and that all results are consistent.
///
/// While it is running, you can use `status`, `logs`, `call` and `start` on this cluster from
/// another terminal.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Number of nodes, 1 to 9. An odd number is best.
    #[arg(long, value_name = "N", default_value = "3", default_value_if("from", IsPresent, "1"))]
    servers: String,
    /// Number of test clients, up to 10000. Each client sends one request at a time. With 0, only
    /// your own applications use the cluster.
    #[arg(long, value_name = "N", default_value = "1", default_value_if("from", IsPresent, "0"))]
    clients: String,
    /// Node settings: a preset name or a TOML file.
    #[arg(long, value_name = "PRESET", default_value = "default")]
    config: String,
    /// Stop after this time, such as `20s` [default: run until Ctrl-C].
    #[arg(long, value_name = "TIME", value_parser = duration)]
    duration: Option<Duration>,
    /// First port of the first node. Each node uses three ports, and the next node starts 10 ports
    /// higher. The gateway listens on PORT + 3.
    #[arg(long, value_name = "PORT", default_value_t = 7379)]
    base_port: u16,
    /// Keep the data from the previous run instead of removing it. A newer release finalizes its
    /// upgrade immediately, so the previous release may no longer be able to use this data.
    #[arg(long)]
    keep: bool,
    /// Start from this backup, to test it or to read old keys. No test clients run, and the default
    /// is one node. The data stays in memory, and only your account can read the password that
    /// protects it. The backup file and the data of the previous run are not modified.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["clients", "keep", "steady", "chaos"])]
    from: Option<PathBuf>,
    /// Fail if the leader changes after the first election. In this mode, the test clients connect
    /// directly to the nodes for maximum load.
    #[arg(long)]
    steady: bool,
    /// Directory for the nodes' data and logs. Not used with --from.
    #[arg(long, value_name = "DIR", default_value = ".run")]
    dir: PathBuf,
    #[command(flatten)]
    binary: NodeBinary,
    #[command(flatten)]
    chaos: chaos::Options,
}

/// Maximum number of clients. With more clients, the result would depend mostly on this machine's
/// scheduler.
const CLIENTS_MAX: u32 = 10_000;
/// Timeout for the first election. This timeout and the next two are generous, because the machine
/// may be busy with other work.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(60);
const READ_BACK_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between output lines when stdout is not a terminal.
const OUTPUT_INTERVAL: Duration = Duration::from_secs(1);

/// Runs a local cluster with a gateway and test clients. The exit code indicates whether the data
/// is correct.
pub async fn run(args: Args, context: &Context) -> Result<ExitCode> {
    let servers = setup::parse_make_variable("SERVERS", &args.servers, 1..=SERVERS_MAX)?;
    let clients_min = u32::from(args.steady);
    let clients = setup::parse_make_variable("CLIENTS", &args.clients, clients_min..=CLIENTS_MAX)?;
    let mut spec = cluster_spec(&args, servers)?;
    // Print this warning before checking the ports, because it may explain why one is in use.
    setup::warn_about_ports(&spec, &context.ui);
    // Declared before the cluster, so that the nodes exit before their files are removed.
    let backup = prepare_data(&args, &mut spec, context).await?;
    let load_timeout = backup.as_ref().map_or(Duration::ZERO, |backup| backup.load_timeout);

    let mut cluster = LocalCluster::start(spec)?;
    let _announced = discovery::announce(&cluster.spec.dir)?;
    let options = gateway::Options::new(cluster.client_addresses(), cluster.spec.gateway_address());
    let gateway = LocalGateway::start(options)?;
    context.ui.say(format!("starting {servers} servers and a gateway on this machine"));
    let cluster_info = ClusterInfo::of(&cluster, args.chaos.chaos);
    let is_live = has_live_view(context);
    if !is_live {
        for line in cluster_info.lines() {
            context.ui.say(line);
        }
    }
    cluster.wait_for_leader(ELECTION_TIMEOUT + load_timeout, |_| true).await?;
    if args.keep
        && let Some(version) = cluster.finish_upgrade(ELECTION_TIMEOUT).await?
    {
        context.ui.say(format!("upgraded the data of the previous run to store version {version}"));
    }

    if args.chaos.chaos {
        let ui = context.ui.clone();
        let show: chaos::ShowSample = Box::new(move |statuses, stats, recent, recent_seconds| {
            if is_live {
                ui.show_live(cluster_info.view(&Reading {
                    status: cluster_info.evaluate(statuses),
                    stats,
                    recent,
                    recent_seconds,
                }));
            }
        });
        let (clients, run_duration) = (clients as usize, args.duration);
        let chaos =
            chaos::run(&args.chaos, clients, run_duration, &mut cluster, &gateway, show, context)
                .await;
        stop(gateway, &mut cluster, context).await;
        chaos.publish(&args.dir, context)?;
        return Ok(exit_code(&chaos.verdict));
    }
    run_without_faults(&args, clients, &mut cluster, gateway, &cluster_info, context).await
}

/// Validates the options that describe the cluster.
fn cluster_spec(args: &Args, servers: u32) -> Result<Spec> {
    let mut behaviour = setup::load_preset(&args.config)?;
    // `history` needs hosts, so nothing could read the files. Another release may not know this key.
    if !args.binary.is_specified() {
        behaviour.history_hours = 0;
    }
    if args.chaos.chaos {
        behaviour.chaos = true;
        // One fault corrupts the oldest segment, which must be one that the node needs.
        behaviour.history_hours = 0;
        // The report is written to this directory. Create it now, so that this cannot fail after
        // the whole run.
        crate::files::create_writable_dir(&args.dir)?;
        if servers < chaos::SERVERS_MIN {
            let summary = format!("--chaos needs at least {} servers", chaos::SERVERS_MIN);
            return Err(Error::usage(summary).because("a smaller cluster cannot survive any fault"));
        }
    }
    setup::check_base_port(args.base_port, servers)?;
    let dir = setup::per_account_dir(&args.dir.join(args.base_port.to_string()));
    Ok(Spec {
        base_port: args.base_port,
        behaviour,
        broken_rule: args.chaos.broken_rule.clone(),
        ..Spec::new(servers, &dir, args.binary.path()?)
    })
}

/// Prepares the cluster's directory. With `--from`, returns the backup that the nodes will load.
async fn prepare_data(
    args: &Args,
    spec: &mut Spec,
    context: &Context,
) -> Result<Option<OpenBackup>> {
    if let Some(file) = &args.from {
        setup::check_ports(&spec.addresses())?;
        let backup = from_backup::open(file, spec, context).await?;
        context.ui.say(format!(
            "the data stays in memory, and needs a password. Your `paxosctl` commands find it \
             themselves. For redis-cli: export REDISCLI_AUTH=$(cat {})",
            deploy::remote::ssh::quote_path(&spec.dir.join(discovery::PASSWORD_FILE))
        ));
        return Ok(Some(backup));
    }
    if setup::prepare(spec, args.keep)? {
        context.ui.say(format!(
            "removed the data of the previous run in {} (`--keep` keeps it)",
            spec.dir.display()
        ));
    }
    setup::warn_about_size(spec.servers, &context.ui);
    Ok(None)
}

fn has_live_view(context: &Context) -> bool {
    context.ui.stdout_is_live && !context.is_json()
}

/// Runs the clients until the time is up or Ctrl-C, verifies the data, and stops the cluster.
async fn run_without_faults(
    args: &Args,
    clients: u32,
    cluster: &mut LocalCluster,
    gateway: LocalGateway,
    cluster_info: &ClusterInfo,
    context: &Context,
) -> Result<ExitCode> {
    let target = if args.steady { cluster.target() } else { gateway.target() };
    let load = load::start("run", target, clients as usize);
    let started = Instant::now();
    let mut observer = Observer::new(context, load.stats().clone());
    let refresh = async || {
        let statuses = observer.read(cluster).await;
        let is_line_due = observer.begin_interval();
        let reading = observer.reading(cluster_info.evaluate(&statuses));
        if has_live_view(context) {
            context.ui.show_live(cluster_info.view(&reading));
        } else if is_line_due {
            context.print(observer.as_json(&reading, &statuses), status_line(&reading));
        }
    };
    load::repeat(refresh, REFRESH_INTERVAL, args.duration, context).await;
    context.ui.finish_progress();

    if clients == 0 {
        stop(gateway, cluster, context).await;
        return Ok(ExitCode::SUCCESS);
    }
    context.ui.say("stopping the clients, then reading back all data to verify it");
    let target = cluster.target();
    let mut finished = load.stop().await;
    let run_time = started.elapsed();
    let verification = finished.verify(&target, READ_BACK_TIMEOUT, Limits::default()).await;
    observer.read(cluster).await;
    stop(gateway, cluster, context).await;
    observer.summarize(args, run_time, &verification);
    match &verification.verdict {
        Verdict::Holds if args.steady && observer.elections > 0 => {
            let logs = cluster.spec.dir.join("n*").join("stderr.log");
            let summary = format!(
                "unexpected elections: {}; `--steady` allows only the initial election",
                observer.elections
            );
            Err(Error::new(Kind::Degraded, summary)
                .because(
                    "unless a warning above reports that a node exited, the elections were caused \
                     by delays on this machine",
                )
                .hint(format!(
                    "`grep -h 'leader\\|ballot\\|connection' {} | sort` shows what happened",
                    logs.display()
                )))
        }
        verdict => Ok(exit_code(verdict)),
    }
}

fn exit_code(verdict: &Verdict) -> ExitCode {
    match verdict {
        Verdict::Holds => ExitCode::SUCCESS,
        Verdict::Violated(_) => error::exit_code(Kind::Safety),
        Verdict::Unknown(_) => error::exit_code(Kind::Unknown),
    }
}

/// Stops the gateway, then the nodes. Warns about nodes that had to be killed.
async fn stop(gateway: LocalGateway, cluster: &mut LocalCluster, context: &Context) {
    // Stop the gateway first, because it needs the nodes to finish its clients' outstanding
    // commands.
    drop(gateway);
    let killed = cluster.stop(STOP_TIMEOUT).await;
    if !killed.is_empty() {
        context.ui.warn(format!(
            "killed {}, because they did not stop within {STOP_TIMEOUT:?} after SIGTERM",
            killed.join(", ")
        ));
    }
}

/// Returns the line that replaces the live view if stdout is not a terminal.
fn status_line(reading: &Reading) -> String {
    let status = &reading.status;
    let mut facts = vec![format!("{:>5}", reading.elapsed()), status.verdict.to_string()];
    facts.push(match &status.leader {
        Some(leader) => format!("leader {} ballot {}", leader.name, leader.ballot),
        None => "no leader".to_owned(),
    });
    facts.push(format!("chosen {}", group_digits(status.chosen_slot)));
    if reading.stats.clients() > 0 {
        facts.extend(reading.client_summary());
    }
    let mut lags = Vec::new();
    for row in status.rows.iter().filter(|row| row.state != State::Leader) {
        lags.push(match row.lag_slots {
            _ if row.state == State::Down => format!("{} down", row.node),
            Some(slots) => format!("{} {slots}", row.node),
            None => format!("{} unknown", row.node),
        });
    }
    format!(
        "{}  lag {}",
        facts.join("  "),
        if lags.is_empty() { "-".to_owned() } else { lags.join(", ") }
    )
}

/// Observes the nodes and the clients during a run without faults.
struct Observer<'a> {
    context: &'a Context,
    stats: Arc<Stats>,
    last_leadership: Option<(u32, Ballot)>,
    /// Number of elections after the first, including those that the same node won again.
    elections: u64,
    /// The `leader_changes` counter when this run's first leader was seen. It is the baseline for
    /// counting later changes.
    initial_leader_changes: Option<u64>,
    leader_changes: u64,
    leader: Option<String>,
    last_output_at: Instant,
    /// The client counters for the last output interval, which ended at `last_output_at` and lasted
    /// `recent_seconds` (about one second).
    recent: Counts,
    recent_seconds: f64,
}

impl<'a> Observer<'a> {
    fn new(context: &'a Context, stats: Arc<Stats>) -> Observer<'a> {
        Observer {
            context,
            stats,
            last_leadership: None,
            elections: 0,
            initial_leader_changes: None,
            leader_changes: 0,
            leader: None,
            last_output_at: Instant::now(),
            recent: Counts::default(),
            recent_seconds: 1.0,
        }
    }

    async fn read(&mut self, cluster: &mut LocalCluster) -> Vec<Option<NodeStatus>> {
        let statuses = cluster.statuses().await;
        self.supervise_nodes(cluster);
        self.record_leader(&statuses);
        statuses
    }

    /// If `OUTPUT_INTERVAL` has elapsed, saves that interval's client counters in `recent`, starts
    /// a new interval, and returns true.
    fn begin_interval(&mut self) -> bool {
        let is_due = self.last_output_at.elapsed() >= OUTPUT_INTERVAL;
        if is_due {
            self.recent = self.stats.interval();
            self.recent_seconds = self.last_output_at.elapsed().as_secs_f64();
            self.last_output_at = Instant::now();
        }
        is_due
    }

    fn reading(&self, status: ClusterStatus) -> Reading<'_> {
        let Observer { stats, recent, recent_seconds, .. } = self;
        Reading { status, stats, recent, recent_seconds: *recent_seconds }
    }

    /// Reports nodes that have died, and restarts any node for which the user ran `paxosctl start`.
    fn supervise_nodes(&mut self, cluster: &mut LocalCluster) {
        for node in &mut cluster.nodes {
            if let Err(exit_error) = node.check_running() {
                // Mark the node as stopped, so that its death is reported only once.
                node.kill();
                let exit_error = exit_error.to_string();
                let (headline, last_lines) =
                    exit_error.split_once('\n').unwrap_or((&exit_error, ""));
                self.context.ui.warn(headline);
                self.context.ui.say_lines(last_lines);
                self.context.ui.say(format!(
                    "`{} start -n {}` restarts it",
                    invoked_as(),
                    node.name
                ));
            }
            let is_start_requested = std::fs::remove_file(node.start_request_path()).is_ok();
            if is_start_requested
                && !node.is_started()
                && let Err(error) = node.start()
            {
                self.context.ui.warn(error.to_string());
            }
        }
    }

    /// Records the current leader, and counts the elections and leader changes of this run.
    fn record_leader(&mut self, statuses: &[Option<NodeStatus>]) {
        let status = status::leader(statuses.iter().flatten());
        self.leader = status.map(|status| status.name.clone());
        if let Some(status) = status {
            let leadership = (status.id, status.ballot);
            if self.last_leadership.is_some_and(|before| before != leadership) {
                self.elections += 1;
            }
            let changes_at_start =
                *self.initial_leader_changes.get_or_insert(status.leader_changes);
            self.leader_changes = status.leader_changes.saturating_sub(changes_at_start);
            self.last_leadership = Some(leadership);
        }
    }

    /// Returns one `status` event for `-o json`: client throughput and the state of each node.
    fn as_json(&self, reading: &Reading, statuses: &[Option<NodeStatus>]) -> Value {
        let nodes = reading.status.rows.iter().zip(statuses).map(|(row, status)| {
            let Some(status) = status else { return json!({ "name": row.node, "state": "down" }) };
            let mut node = json!({
                "name": row.node,
                "state": status.role.to_string(),
                "chosen_slot": status.chosen_slot.to_string(),
                "applied_slot": status.applied_slot.to_string(),
            });
            if let Some(slots) = row.lag_slots.or((row.state == State::Leader).then_some(0)) {
                node["lag_slots"] = slots.to_string().into();
            }
            node
        });
        let counts = self.stats.total();
        json!({
            "event": "status",
            "elapsed_ms": self.stats.elapsed().as_millis() as u64,
            "leader": self.leader,
            "health": reading.status.verdict,
            "chosen_slot": reading.status.chosen_slot.to_string(),
            "writes_per_second": reading.per_second(self.recent.writes_ok),
            "reads_per_second": reading.per_second(self.recent.reads_ok),
            "p99_us": self.recent.latencies.percentile(99.0).as_micros() as u64,
            "unknown": counts.unknown.to_string(),
            "refused": counts.failed.to_string(),
            "nodes": nodes.collect::<Vec<Value>>(),
        })
    }

    /// Prints the result of the run: counts, latencies, leader changes, and the verdict of the
    /// consistency check.
    fn summarize(&self, args: &Args, run_time: Duration, verification: &Verification) {
        let counts = self.stats.total();
        let latency = |percent| counts.latencies.percentile(percent);
        let json = json!({
            "event": "result",
            "duration_ms": run_time.as_millis() as u64,
            "writes_acknowledged": counts.writes_ok.to_string(),
            "reads": counts.reads_ok.to_string(),
            "refused": counts.failed.to_string(),
            "unknown": counts.unknown.to_string(),
            "words": counts.error_codes,
            "p50_us": latency(50.0).as_micros() as u64,
            "p99_us": latency(99.0).as_micros() as u64,
            "leader_changes": self.leader_changes.to_string(),
            "keys_read_back": verification.audit.keys_checked.to_string(),
            "operations_checked": verification.recorded.to_string(),
            "verdict": verification.verdict.to_string(),
        });
        let seconds = run_time.as_secs_f64();
        let error_counts: Vec<String> =
            counts.error_codes.iter().map(|(word, count)| format!("{word} {count}")).collect();
        let error_counts = if error_counts.is_empty() {
            "".into()
        } else {
            format!(" ({})", error_counts.join(", "))
        };
        let [p50, p99, worst] =
            [50.0, 99.0, 100.0].map(|p| format!("{:.2} ms", latency(p).as_secs_f64() * 1e3));
        let (style, verdict) = match &verification.verdict {
            Verdict::Holds => {
                let [keys, operations] =
                    [verification.audit.keys_checked, verification.recorded as u64]
                        .map(group_digits);
                let text = format!(
                    "passed: {keys} keys were checked, and every acknowledged write was executed \
                     exactly once; {operations} recorded operations are linearizable"
                );
                (Style::Good, text)
            }
            Verdict::Violated(_) => (Style::Bad, verification.verdict.to_string()),
            Verdict::Unknown(_) => (Style::Warn, verification.verdict.to_string()),
        };
        let Args { servers, clients, config, .. } = args;
        let speed = (counts.writes_ok as f64 / seconds) as u64;
        let [writes, speed, reads, rejected, unknown] =
            [counts.writes_ok, speed, counts.reads_ok, counts.failed, counts.unknown]
                .map(group_digits);
        let (leader, changes) = (self.leader.as_deref().unwrap_or("none"), self.leader_changes);
        let mut view = View::default();
        view.empty_line();
        view.text(
            "",
            format!(
                "ran {seconds:.1} s with {servers} servers, {clients} clients, config {config}"
            ),
        );
        view.text(
            "writes  ",
            format!(
                "{writes} acknowledged ({speed}/s), reads {reads}; rejected {rejected}, unknown \
                 outcome {unknown}{error_counts}"
            ),
        );
        view.text("latency ", format!("p50 {p50}, p99 {p99}, worst {worst}"));
        view.text("leader  ", format!("{leader}, changes after the first election: {changes}"));
        view.text("check   ", Cell::new(verdict, style));
        for finding in &verification.audit.findings {
            view.text("        ", finding);
        }
        self.context.print(json, self.context.ui.fit(&view));
    }
}
