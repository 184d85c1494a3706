use std::time::Duration;

use api::admin::SilenceChange;
use api::messages::Verb;
use deploy::discovery::facts::{self, AllFacts};
use deploy::plan::{DesiredState, Operation, Plan, Quorum, Request};
use hosts::{Host, Inventory};
use serde_json::Value;

use crate::apply::{self, Dialog, LockWait, apply};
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
    inventory: &'a Inventory,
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
    let (inventory, fleet) = apply::connect_nodes(context, &request).await;
    let request = request.with_ids_of(&inventory);
    let command = if args.all { Verb::StopAll.into() } else { context.with_selection(Verb::Stop) };
    let mut options = apply::options(context, &inventory, &args.lock, command);
    options.skips_unreachable = args.skip_unreachable;
    options.silence = args.silence.and_then(|time| silence(&args, time, &request, context));
    let applied =
        apply(context, &request, &fleet, options, &Stop { inventory: &inventory }).await?;
    if applied.report(context, Verb::Stop, Value::Null) {
        let undo = context.with_selection(Verb::Start);
        context.ui.say(format!("undo: {} {undo}", context.ui.paxosctl));
    }
    applied.into_result()
}

/// Returns the silence for `--silence`, and warns about the alerts that it does not prevent.
fn silence(
    args: &Args,
    time: Duration,
    request: &Request<'_>,
    context: &Context,
) -> Option<SilenceChange> {
    if args.accept_quorum_loss && !args.all {
        context.ui.warn("a lost quorum is not silenced; only `stop --all` does that");
    }
    let stops_monitor = request.selected.iter().any(|host| host.monitor().is_some());
    if stops_monitor && request.desired.inventory.monitoring.alerts.receivers.heartbeat.is_some() {
        context.ui.warn("the heartbeat stops with the monitor: pause the service that expects it");
    }
    let seconds = u32::try_from(time.as_secs()).unwrap_or(u32::MAX).max(1);
    let operator = request.operator.clone();
    let hosts = request.selected.iter().filter(|host| host.monitor().is_none());
    let names = Vec::from_iter(hosts.map(|host| host.name.clone()));
    match args.all {
        true => Some(SilenceChange::Cluster { seconds, operator }),
        false => (!names.is_empty()).then_some(SilenceChange::Hosts { seconds, operator, names }),
    }
}

impl Dialog for Stop<'_> {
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
