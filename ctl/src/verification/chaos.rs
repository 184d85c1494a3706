//! `paxosctl run --chaos`: injects faults into a local cluster while clients read and write,
//! verifies the results, and writes a report. The test `ctl/e2e/tests/full/scenarios/nemesis.rs`
//! injects more kinds of faults, on separate hosts.
//!
//! A fault is injected only after all nodes have recovered from the previous one. Clients that use
//! the gateway must therefore see no failures, except when all nodes are killed.

mod comparison;
mod explain;
mod injection;
mod report;
mod sampler;
mod schedule;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use api::admin::{self, Request};
use api::format::{group_digits, pluralize};
use deploy::poll::Poll;
use monitoring::date::rfc3339;
use redis_client::Target;
use serde_json::json;
use tokio::runtime::Handle;
use tokio::time::timeout;
use workload::check::{Limits, Verdict};
use workload::delivery::Actors;
use workload::load::{Load, Spec};
use workload::mixed_load::Clients;
use workload::routes::Routes;
use workload::stats::Stats;
use workload::verify::Verification;

use crate::error::{Error, Kind, Result};
use crate::files::write_atomically;
use crate::job::Context;
use crate::local::{LocalCluster, LocalGateway, last_lines};
use crate::ui::{Cell, Style, View};
use crate::verification::agreement::{check_ballot_leaders, compare_states};
use crate::verification::load;
use injection::Injection;
use report::{ComparisonRow, InjectedFault, Outcome, Problem, Report};
use sampler::Sampler;
pub use sampler::ShowSample;
use schedule::{Schedule, Step};

/// The fault injection options of `run`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Inject faults while the clients read and write: kill, freeze and partition nodes, and slow
    /// down or corrupt their disks. Writes a report at the end. Does not need root.
    #[arg(long, conflicts_with_all = ["keep", "steady"])]
    pub chaos: bool,
    /// Replay the fault schedule of an earlier --chaos run [default: random].
    #[arg(long, value_name = "N", requires = "chaos")]
    seed: Option<u64>,
    /// Make the nodes violate this protocol rule, to verify that the checks detect it. Needs a
    /// debug build of the node.
    #[arg(long, value_name = "RULE", requires = "chaos")]
    pub broken_rule: Option<String>,
}

/// With fewer servers, any fault would cost the cluster its quorum.
pub const SERVERS_MIN: u32 = 3;
/// Minimum number of clients that send requests at full speed. A single client would often be stuck
/// on a frozen node, and could not measure how soon the cluster accepts writes again.
const CLIENTS_MIN: usize = 8;
/// Time after which a client that connects directly, without the gateway, tries another node.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(700);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// After a fault, a node counts as recovered once it lags by at most this many log slots. It never
/// catches up completely while clients are writing.
const LAG_MAX: u64 = 2_000;
/// Timeout for reading back all data at the end. `READ_TIMEOUT_AFTER_CRASH` applies instead if a
/// node exited on its own, because some keys may then be permanently unreadable.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
const READ_TIMEOUT_AFTER_CRASH: Duration = Duration::from_secs(5);
/// The shortest gap between acknowledged writes that is reported as a pause. Shorter gaps are
/// normal on a busy machine.
const PAUSE_MIN: Duration = Duration::from_millis(200);

/// The result of a chaos run.
pub struct ChaosResult {
    pub verdict: Verdict,
    report: Report,
    seed: u64,
}

struct Run<'a> {
    context: &'a Context,
    cluster: &'a mut LocalCluster,
    gateway: &'a LocalGateway,
    routes: Arc<Routes>,
    stats: Arc<Stats>,
    faults: Vec<InjectedFault>,
    problems: Vec<Problem>,
    /// Why the schedule was aborted early. This does not imply that any data is wrong.
    abort_reason: Option<String>,
}

/// Injects faults for `duration`, or until Ctrl-C. A fault in progress always runs to completion.
/// Leaves the cluster running: the caller must stop it, then call [`ChaosResult::publish`].
pub async fn run(
    args: &Options,
    clients: usize,
    duration: Option<Duration>,
    cluster: &mut LocalCluster,
    gateway: &LocalGateway,
    show: ShowSample,
    context: &Context,
) -> ChaosResult {
    let now = SystemTime::now();
    let micros = now.duration_since(UNIX_EPOCH).unwrap_or_default().subsec_micros();
    let seed = args.seed.unwrap_or(micros.into());
    let clients = clients.max(CLIENTS_MIN);
    let command = replay_command(args, seed, duration, cluster);
    context.ui.say(format!("`{command}` replays this fault schedule"));

    let target = Target { timeout: REQUEST_TIMEOUT, ..cluster.target() };
    // The full-speed clients record no operation history. Only `mixed_clients` do, so that the
    // history can cover the whole run.
    let spec = Spec { history_max: 0, ..load::spec("chaos", target.clone(), clients) };
    let load = Load::start(spec);
    let stats = load.stats().clone();
    let routes = Routes::new(target.clone(), gateway.target(), stats.clone());
    let mixed_clients = Clients::start(&Handle::current(), &routes, seed);
    let clients = clients + mixed_clients.count();
    let actors = Actors::start(&Handle::current(), &routes, seed);
    let status_addresses = cluster.nodes.iter().map(|node| node.listen.http).collect();
    let sampler = Sampler::start(status_addresses, stats.clone(), show);
    let mut run = Run {
        context,
        cluster,
        gateway,
        routes,
        stats,
        faults: Vec::new(),
        problems: Vec::new(),
        abort_reason: None,
    };
    run.run_schedule(seed, duration.unwrap_or(Duration::MAX)).await;
    let (samples, seconds) = (sampler.stop().await, run.stats.elapsed().as_secs_f64());
    context.ui.finish_progress();

    context.ui.say("stopping the clients, then reading back all data to verify it");
    let ((mixed_results, history), mut finished) = tokio::join!(mixed_clients.stop(), load.stop());
    finished.history = history;
    let read_timeout =
        if run.problems.is_empty() { READ_TIMEOUT } else { READ_TIMEOUT_AFTER_CRASH };
    let verification = finished.verify(&target, read_timeout, Limits::default()).await;
    let (delivery, delivery_record) = actors.finish(read_timeout).await;
    run.compare_nodes().await;
    let Run { routes, faults, problems: node_problems, abort_reason, .. } = run;
    // List data errors first, because they show the impact on users.
    let mut problems = explain::data_errors(&verification, &finished);
    problems.extend(explain::impossible_replies(&mixed_results.impossible_replies()));
    problems.extend(explain::wrong_delivery(&delivery));
    problems.extend(node_problems);
    problems.extend(comparison::gateway_problem(&routes));

    let violation = problems.first().map(|problem| Verdict::Violated(problem.title.clone()));
    let untested = mixed_results
        .untested_commands()
        .first()
        .map(|first| format!("`{first}` never had an effect, so it was not tested"));
    let unknown = abort_reason.or(untested).map(Verdict::Unknown);
    let verdict = violation
        .into_iter()
        .chain(unknown)
        .fold(verification.verdict.clone(), Verdict::and)
        .and(delivery)
        .and(routes.verdict());
    if let Verdict::Unknown(reason) = &verdict {
        let title = "Why the run is inconclusive".to_owned();
        problems.push(Problem { title, events: Vec::new(), conclusion: reason.clone() });
    }
    let report = Report {
        outcome: outcome(&verdict),
        verdict: verdict_summary(&verdict).to_owned(),
        started_at: rfc3339(now).replace('T', " ").replace('Z', " UTC"),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        command,
        logs: cluster.spec.dir.display().to_string(),
        clients,
        nodes: cluster.nodes.iter().map(|node| node.name.clone()).collect(),
        seconds,
        random_commands: mixed_results.generated(),
        elements: delivery_record.taken_count() as u64,
        messages: delivery_record.message_count() as u64,
        numbers: headline_numbers(&verification, mixed_results.writes_ok()),
        comparison: comparison::rows(&routes, &delivery_record),
        problems,
        samples,
        faults,
    };
    ChaosResult { verdict, report, seed }
}

impl ChaosResult {
    /// Writes the report to `directory` and prints the verdict.
    pub fn publish(&self, directory: &Path, context: &Context) -> Result<()> {
        let path: PathBuf = directory.join(format!("chaos-{}.html", self.seed));
        let path = std::path::absolute(&path).unwrap_or(path);
        write_atomically(&path, self.report.html())?;
        let Report { outcome, verdict, numbers, comparison, faults, problems, .. } = &self.report;
        let numbers: Vec<String> =
            numbers.iter().map(|(value, name, _)| format!("{name} {value}")).collect();
        let [direct, behind_gateway] = [0, 1].map(|column| {
            let count = |row: &ComparisonRow| (row.title.replace(' ', "_"), row.counts[column]);
            BTreeMap::from_iter(comparison.iter().map(count))
        });
        let json = json!({
            "event": "result",
            "seed": self.seed.to_string(),
            "faults": faults.len(),
            "direct": direct,
            "gateway": behind_gateway,
            "verdict": self.verdict.to_string(),
            "report": path,
        });
        let style = match outcome {
            Outcome::Passed => Style::Good,
            Outcome::Failed => Style::Bad,
            Outcome::Undecided => Style::Warn,
        };
        let mut view = View::default();
        view.empty_line();
        let cells = |row: &ComparisonRow| {
            let [direct, behind_gateway] = row.counts.map(|count| group_digits(count as u64));
            vec![row.title.into(), direct.into(), behind_gateway.into()]
        };
        view.table(&["CLIENTS", "DIRECT", "VIA THE GATEWAY"], &[], comparison.iter().map(cells));
        view.empty_line();
        view.facts(numbers);
        for problem in problems {
            view.empty_line();
            view.text("", &problem.title);
            for (at, sentence) in &problem.events {
                view.text(&format!("  {at:>9}  "), sentence);
            }
            view.text("  ", &problem.conclusion);
        }
        view.empty_line();
        view.sentences([Cell::new(verdict, style), format!("Report: {}", path.display()).into()]);
        context.print(json, context.ui.fit(&view));
        Ok(())
    }
}

impl Run<'_> {
    /// Injects the scheduled faults until `duration` has elapsed, the user presses Ctrl-C, or an
    /// error occurs.
    async fn run_schedule(&mut self, seed: u64, duration: Duration) {
        for step in Schedule::new(seed).take_while(|step| step.at < duration) {
            let wait = step.at.saturating_sub(self.stats.elapsed());
            if self.interrupted_within(wait).await {
                return;
            }
            let from_ns = self.stats.now_ns();
            if let Err(error) = self.inject_fault(&step).await {
                // The run is being aborted, so do not blame the gateway for requests that failed
                // after this fault began.
                self.routes.excuse(from_ns..u64::MAX);
                return self.abort(&error);
            }
            self.request_snapshot().await;
        }
        self.interrupted_within(duration.saturating_sub(self.stats.elapsed())).await;
    }

    /// Waits for `time` or until Ctrl-C. Returns true after Ctrl-C.
    async fn interrupted_within(&self, time: Duration) -> bool {
        timeout(time, self.context.interrupt.requested()).await.is_ok()
    }

    /// Injects one fault, heals it, and waits until all nodes have recovered.
    async fn inject_fault(&mut self, step: &Step) -> Result<()> {
        let leader = self.cluster.wait_for_leader(RECOVERY_TIMEOUT, |_| true).await?;
        let injection =
            Injection::new(step.fault, &self.ids_with_leader_first(leader, step.first_follower));

        let counts_before = self.stats.total();
        let (from_ns, reroutes_before) = (self.stats.now_ns(), self.gateway.reroute_count());
        self.stats.reset_gap();
        let from_s = self.stats.elapsed().as_secs_f64();
        self.say(&format!("{from_s:6.1} s  "), &injection.progress_text);
        let fault_index = self.faults.len();
        self.faults.push(InjectedFault {
            kind: injection.kind,
            nodes: injection.nodes.iter().map(|id| *id as usize - 1).collect(),
            from_s,
            to_s: from_s,
            what: format!("{}.", injection.report_text),
            client_impact: "The run was aborted at this point.".to_owned(),
            loses_quorum: injection.loses_quorum,
        });
        injection.inject(self.cluster)?;
        self.interrupted_within(step.duration).await;
        injection.heal(self.cluster)?;
        let to_s = self.stats.elapsed().as_secs_f64();
        self.faults[fault_index].to_s = to_s;
        self.faults[fault_index].what =
            format!("{} for {:.1} s.", injection.report_text, to_s - from_s);
        self.wait_for_write().await?;
        let leader_now = self.cluster.wait_for_max_lag(RECOVERY_TIMEOUT, LAG_MAX).await?;
        if injection.loses_quorum {
            self.routes.excuse(from_ns..self.stats.now_ns());
        }

        let (pause, counts_after) = (self.stats.longest_gap(), self.stats.total());
        let mut impact = match pause < PAUSE_MIN {
            true => "writes continued without a pause".to_owned(),
            false => format!("no write was acknowledged for {:.1} s", pause.as_secs_f64()),
        };
        let failed_count = (counts_after.unknown + counts_after.failed
            - counts_before.unknown
            - counts_before.failed) as usize;
        if failed_count > 0 {
            impact += &format!(", {} failed", pluralize(failed_count, "direct request"));
        }
        let reroutes = self.gateway.reroute_count() - reroutes_before;
        if reroutes > 0 {
            impact += &format!("; the gateway rerouted {}", pluralize(reroutes, "connection"));
        }
        if leader_now != leader {
            impact += &format!("; n{leader_now} is now the leader");
        }
        self.say("          ", &impact);
        let json = json!({
            "event": "fault",
            "fault": format!("{:?}", step.fault),
            "nodes": injection.nodes,
            "from_ms": (from_s * 1e3) as u64,
            "to_ms": (to_s * 1e3) as u64,
            "longest_pause_ms": pause.as_millis() as u64,
            "gateway_moves": reroutes,
            "leader": format!("n{leader_now}"),
        });
        self.context.print_json(json);
        self.faults[fault_index].client_impact = format!("Clients: {impact}.");
        Ok(())
    }

    /// Returns the ids of all nodes, leader first. The random number `first_follower` selects which
    /// follower comes next.
    fn ids_with_leader_first(&self, leader: u32, first_follower: usize) -> Vec<u32> {
        let mut ids: Vec<u32> = self.cluster.nodes.iter().map(|node| node.id).collect();
        ids.retain(|id| *id != leader);
        let follower_count = ids.len();
        ids.rotate_left(first_follower % follower_count);
        ids.insert(0, leader);
        ids
    }

    /// Requests a snapshot from one node, round-robin, because a short run writes too little to
    /// trigger a snapshot. When nodes are later killed and restarted, some therefore load a
    /// snapshot while others replay more of their log.
    async fn request_snapshot(&mut self) {
        let index = self.faults.len() % self.cluster.nodes.len();
        if let Some(status) = &self.cluster.statuses().await[index] {
            // Ignore errors: the next fault will detect a node that has exited.
            let _ =
                self.cluster.nodes[index].admin(&Request::Snapshot { below: status.applied_slot });
        }
    }

    /// Waits until one more write is acknowledged. Fails if a node dies or the timeout expires.
    async fn wait_for_write(&mut self) -> Result<()> {
        let writes_before = self.stats.total().writes_ok;
        let poll = Poll::within(RECOVERY_TIMEOUT, Duration::from_millis(10));
        while self.stats.total().writes_ok == writes_before {
            self.cluster.check_no_node_exited()?;
            if !poll.next_try().await {
                let summary = format!("no write was acknowledged within {RECOVERY_TIMEOUT:?}");
                return Err(Error::new(Kind::Unavailable, summary));
            }
        }
        Ok(())
    }

    /// Aborts the schedule after a fault could not be injected, or the cluster did not recover from
    /// it. Heals all faults so that the data can be checked.
    fn abort(&mut self, error: &Error) {
        self.abort_reason = Some(error.headline.clone());
        self.record_exits();
        for node in &mut self.cluster.nodes {
            node.resume();
            // Ignore errors: either the node has exited, or its faults will expire automatically.
            let _ = node.admin(&Request::Chaos(admin::Fault::Heal));
        }
    }

    /// Records a problem for each node that exited on its own. A node does that when it detects
    /// incorrect data.
    fn record_exits(&mut self) {
        for node in &mut self.cluster.nodes {
            if node.check_running().is_err() {
                let last_log_line = last_lines(&node.log_path(), 1);
                // Mark the node as stopped, so that its exit is recorded only once.
                node.kill();
                self.problems.push(Problem {
                    title: format!("Node {} shut itself down", node.name),
                    events: vec![(String::new(), last_log_line.trim().to_owned())],
                    conclusion: "A node shuts down when it detects an error that could corrupt \
                                 data, for example when its data diverges from that of the other \
                                 nodes. Its last log line is shown above."
                        .to_owned(),
                });
            }
        }
    }

    /// Checks that no ballot had two leaders, and that all nodes have the same data.
    async fn compare_nodes(&mut self) {
        // Ignore errors, which mean that a node has exited or is lagging. An exit is recorded
        // below, and lag only makes `compare_states` compare fewer slots.
        let _ = self.cluster.wait_until_caught_up(READ_TIMEOUT_AFTER_CRASH).await;
        self.record_exits();
        let logs = self.cluster.nodes.iter().map(|node| {
            let bytes = fs::read(node.log_path()).unwrap_or_default();
            (node.id, String::from_utf8_lossy(&bytes).into_owned())
        });
        let leader_check = check_ballot_leaders(&logs.collect::<BTreeMap<u32, String>>());
        let state_check = compare_states(&self.cluster.statuses().await);
        let problem = |title: &str, found: String| Problem {
            title: title.to_owned(),
            events: Vec::new(),
            conclusion: found,
        };
        self.problems.extend(
            leader_check.err().map(|e| problem("Two nodes were leader at the same time", e)),
        );
        self.problems
            .extend(state_check.err().map(|e| problem("Two nodes have different data", e)));
    }

    fn say(&self, label: &str, text: &str) {
        if !self.context.is_json() {
            let mut view = View::default();
            view.text(label, text);
            self.context.ui.data(self.context.ui.fit(&view));
        }
    }
}

/// Returns the command line that reproduces the run.
fn replay_command(
    args: &Options,
    seed: u64,
    duration: Option<Duration>,
    cluster: &LocalCluster,
) -> String {
    let mut command = format!("paxosctl run --chaos --seed {seed}");
    if let Some(duration) = duration {
        command += &format!(" --duration {duration:?}");
    }
    command += &format!(" --servers {}", cluster.nodes.len());
    if let Some(rule) = &args.broken_rule {
        let binary = cluster.spec.binary.display();
        command += &format!(" --broken-rule {rule} --binary {binary}");
    }
    command
}

fn outcome(verdict: &Verdict) -> Outcome {
    match verdict {
        Verdict::Holds => Outcome::Passed,
        Verdict::Violated(_) => Outcome::Failed,
        Verdict::Unknown(_) => Outcome::Undecided,
    }
}

fn verdict_summary(verdict: &Verdict) -> &'static str {
    match verdict {
        Verdict::Holds => "No acknowledged write was lost.",
        Verdict::Violated(_) => "The database violated its guarantees.",
        Verdict::Unknown(_) => "The check was inconclusive.",
    }
}

/// Returns the headline numbers of the report, each as (value, label, whether the value is good).
fn headline_numbers(
    verification: &Verification,
    writes_of_mixed_clients: u64,
) -> Vec<(String, &'static str, bool)> {
    let audit = &verification.audit;
    let count = |count: u64| match count {
        0 => "0".to_owned(),
        count => format!("at least {}", group_digits(count)),
    };
    let linearizable = match verification.linearizability {
        Verdict::Holds => "yes",
        Verdict::Violated(_) => "no",
        Verdict::Unknown(_) => "unknown",
    };
    vec![
        (
            group_digits(audit.writes_acknowledged + writes_of_mixed_clients),
            "acknowledged writes",
            true,
        ),
        (count(audit.lost), "lost", audit.lost == 0),
        (count(audit.doubled), "applied twice", audit.doubled == 0),
        (linearizable.to_owned(), "linearizable", verification.linearizability == Verdict::Holds),
    ]
}
