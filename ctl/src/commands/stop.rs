use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::admin::SilenceChange;
use api::format::{duration, summarize_names};
use api::messages::Verb;
use deploy::discovery::alerts;
use deploy::discovery::facts::{self, AllFacts};
use deploy::plan::{DesiredState, Group, Operation, Plan, Quorum, Request};
use deploy::remote::audit;
use hosts::{Host, Inventory};
use serde_json::Value;

use crate::apply::{self, Applied, Change, LockWait, apply};
use crate::cli;
use crate::cluster;
use crate::error::{Error, Result};
use crate::job::Context;

/// Stop nodes and keep their data.
///
/// Select nodes with -n or -l, or the whole cluster with --all. Selected nodes are stopped only if
/// the remaining nodes still form a quorum. A stopped node stays down, even across reboots, until
/// `start` or `up` starts it. If you stopped the node by selecting it, `up` asks for confirmation
/// first.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Stop the whole cluster, followed by its gateways and its monitor.
    #[arg(long)]
    all: bool,
    /// Stop the selected nodes even if the remaining nodes do not form a quorum. The cluster then
    /// stops serving requests.
    #[arg(long)]
    accept_quorum_loss: bool,
    /// Skip hosts that cannot be reached, read or written to, and exit with code 9. By default, the
    /// command does nothing if any selected host has such a problem.
    #[arg(long)]
    skip_unreachable: bool,
    /// Silence the alerts that this stop causes, for at most this long, such as 2h. `start` and `up`
    /// remove the silence. Other outages are still sent, and so is a lost quorum, except with --all.
    #[arg(long, value_name = "TIME", value_parser = cli::duration)]
    silence: Option<Duration>,
    #[command(flatten)]
    lock: LockWait,
}

struct Stop<'a> {
    args: &'a Args,
    inventory: &'a Inventory,
    selected: &'a [&'a Host],
    has_requested_silence: AtomicBool,
}

/// Stops the selected hosts, or all hosts with `--all`, and prints the command that restarts them.
pub async fn run(args: Args, context: &Context) -> Result<()> {
    if args.all {
        cluster::ensure_no_selection(context, "--all cannot be limited to selected nodes")?;
    } else if !context.has_selection() {
        return Err(Error::usage("no node is selected, so nothing was stopped").hint(
            "`paxosctl stop -n NODE` stops one node, and `paxosctl stop --all` the whole cluster",
        ));
    }
    let inventory = cluster::load_inventory(context)?;
    let selected = cluster::select_all(context, &inventory)?;
    if args.silence.is_some() && inventory.monitor_host().is_none() {
        return Err(Error::usage("cannot silence alerts, so nothing was stopped")
            .because("the inventory has no [monitoring.host]")
            .hint("create the silence in your own Alertmanager, and run the command without --silence"));
    }
    // The user may not realize that a selection such as `-l rack=r1` matches all hosts. Selecting
    // all hosts therefore does not permit losing the quorum the way `--all` does, unless the
    // cluster has only one host.
    let may_lose_quorum = args.all || inventory.hosts.len() == 1 || args.accept_quorum_loss;
    let quorum = if may_lose_quorum { Quorum::MayBeLost } else { Quorum::Keep };
    let request = apply::request(
        context,
        Operation::Stop { quorum },
        DesiredState::without_release(&inventory),
        selected,
    );
    let fleet = apply::connect_nodes(context, &request).await;
    let stop = Stop {
        args: &args,
        inventory: &inventory,
        selected: &request.selected,
        has_requested_silence: AtomicBool::new(false),
    };
    let command = if args.all { Verb::StopAll.into() } else { context.with_selection(Verb::Stop) };
    let applied = apply(context, &request, &fleet, &args.lock, &command.to_string(), &stop).await;
    let result = match applied {
        Ok(applied) => stop.report(applied, context).await,
        Err(error) => Err(error),
    };
    // A host that is still running must not stay silenced.
    if result.is_err() && stop.has_requested_silence.into_inner() {
        apply::expire_silences(context, &inventory).await;
    }
    result
}

impl Stop<'_> {
    async fn report(&self, applied: Applied<'_>, context: &Context) -> Result<()> {
        // If the hosts were already stopped, no plan was executed.
        if applied.is_complete() {
            self.silence(context).await;
        }
        if applied.report(context, Verb::Stop, Value::Null) {
            let undo = context.with_selection(Verb::Start);
            context.ui.say(format!("undo: {} {undo}", context.ui.paxosctl));
        }
        applied.into_result()
    }

    /// Creates the silence for `--silence`, once. A failure is only a warning.
    async fn silence(&self, context: &Context) {
        let (Some(time), Some(monitor)) = (self.args.silence, self.inventory.monitor_host()) else {
            return;
        };
        if context.global.dry_run || self.has_requested_silence.swap(true, Ordering::Relaxed) {
            return;
        }
        let seconds = u32::try_from(time.as_secs()).unwrap_or(u32::MAX).max(1);
        let operator = audit::operator();
        let hosts = self.selected.iter().filter(|host| host.monitor().is_none());
        let names = Vec::from_iter(hosts.map(|host| host.name.clone()));
        let (subject, change) = match self.args.all {
            true => ("the whole cluster".to_owned(), SilenceChange::Cluster { seconds, operator }),
            false => (
                summarize_names(&names, names.len()),
                SilenceChange::Hosts { seconds, operator, names },
            ),
        };
        if !subject.is_empty() {
            match alerts::change_silences(self.inventory, monitor, change).await {
                Ok(()) => context.ui.say(format!(
                    "alerts for {subject} are silenced for {}",
                    duration(u64::from(seconds) * 1_000)
                )),
                Err(error) => context.ui.warn(format!(
                    "this stop may send alerts, because it could not be silenced: {error}"
                )),
            }
        }
        if self.args.accept_quorum_loss && !self.args.all {
            context.ui.warn("a lost quorum is not silenced; only `stop --all` does that");
        }
        let stops_monitor = self.selected.iter().any(|host| host.monitor().is_some());
        if stops_monitor && self.inventory.monitoring.alerts.receivers.heartbeat.is_some() {
            context
                .ui
                .warn("the heartbeat stops with the monitor: pause the service that expects it");
        }
    }
}

impl Change for Stop<'_> {
    /// Plans the stop. A selected host that could not be read is an error, except with `--skip-unreachable`.
    fn draft(&self, request: &Request<'_>, facts: &AllFacts, errors: &[Error]) -> Result<Plan> {
        if !self.args.skip_unreachable {
            Error::merge(cluster::errors_of_selected(&request.selected, errors.to_vec())).map_err(
                |error| {
                    error.and_hint("`--skip-unreachable` stops the other nodes and skips this host")
                },
            )?;
        }
        request.draft(Group::Nodes, facts)
    }

    async fn before_execution(&self, context: &Context) {
        self.silence(context).await;
    }

    fn confirm(&self, context: &Context, plan: &Plan, facts: &AllFacts) -> Result<()> {
        let stopped = plan.stopped_hosts(self.inventory);
        let cluster = &self.inventory.cluster.name;
        let nodes = describe(&stopped, facts);
        context.ui.confirm(&format!("Stop these nodes of cluster {cluster}?{nodes}\n"))
    }
}

/// Returns one line per host, with the state of its node and the path of its data.
pub fn describe(hosts: &[&Host], facts: &AllFacts) -> String {
    let leader = api::status::leader(facts::statuses(facts));
    let line = |host: &&Host| {
        let state = match facts.get(&host.id).and_then(|facts| facts.status.as_ref()) {
            None => "not responding".to_owned(),
            Some(status) => {
                let lag = leader.and_then(|leader| leader.lag_of(status.id));
                let lag = lag.map(|it| format!(", lag {} slots", it.lag_slots)).unwrap_or_default();
                format!("{}, chosen slot {}{lag}", status.role, status.chosen_slot)
            }
        };
        let (name, address, data) = (&host.name, &host.address, host.data_dir.display());
        format!("\n  {name} at {address} ({state}, data in {data})")
    };
    hosts.iter().map(line).collect()
}
