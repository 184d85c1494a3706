use std::collections::BTreeSet;

use deploy::facts::AllFacts;
use deploy::guard;
use deploy::plan::companion::Order;
use deploy::plan::{self, Goal, Plan, Quorum};
use deploy::run::Run;
use hosts::{Host, Inventory};

use crate::apply::{Change, LockWait, apply};
use crate::common::{self, Context};
use crate::companions::Task;
use crate::error::{Error, Kind, Result};

/// Stop nodes, and keep their data.
///
/// Select nodes with -n or -l, or the whole cluster with --all. Selected nodes are stopped only if
/// the other nodes still form a quorum. A stopped node stays down, also after a reboot, until
/// `start` or `up` starts it. If you have selected the node, `up` asks first.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Stop the whole cluster, and then its gateways and its monitor.
    #[arg(long)]
    all: bool,
    /// Stop the selected nodes even if the other nodes do not form a quorum. Then the cluster does
    /// not serve requests.
    #[arg(long)]
    accept_quorum_loss: bool,
    /// Skip hosts that cannot be reached, read or written to, and end with exit code 9. Without
    /// this option, the command does nothing if a selected host has such a problem.
    #[arg(long)]
    skip_unreachable: bool,
    #[command(flatten)]
    lock: LockWait,
}

struct Stop<'a> {
    args: &'a Args,
    inventory: &'a Inventory,
    hosts: Vec<&'a Host>,
    quorum: Quorum,
}

pub async fn run(args: Args, context: &Context) -> Result<()> {
    let selection = context.selection_flags();
    if args.all {
        common::refuse_selection(context, "--all cannot be limited to selected nodes")?;
    } else if selection.is_empty() {
        return Err(Error::usage("no node is selected, so nothing was stopped").hint(
            "`paxosctl stop -n NODE` stops one node, and `paxosctl stop --all` the whole cluster",
        ));
    }
    let inventory = common::load_inventory(context)?;
    let (hosts, others) = common::select_by_kind(context, &inventory)?;
    let task = Task::new(context, &inventory, Order::Stop, "stop");
    if hosts.is_empty() {
        return task.run(&others).await.finish(context, "stop");
    }
    // Read the state of all hosts, because the quorum check also needs the nodes that keep running.
    let fleet = common::connect_to_change(context, &inventory).await;
    // The user may not know that a selection such as `-l rack=r1` contains all hosts. So a
    // selection does not permit the loss of the quorum, unless the cluster has only one host.
    let may_be_lost = args.all || inventory.hosts.len() == 1 || args.accept_quorum_loss;
    let quorum = if may_be_lost { Quorum::MayBeLost } else { Quorum::Keep };
    let stop = Stop { args: &args, inventory: &inventory, hosts, quorum };
    let command = format!("stop{}", if args.all { " --all" } else { &selection });
    let applied = apply(context, &inventory, &fleet, &args.lock, &command, &stop).await?;
    let rest = task.run(&others).await.with_skipped(stop.skipped(&applied.errors));
    if applied.report(context, "stop", rest.json()) {
        context.ui.say(format!("undo: {} start{selection}", context.ui.paxosctl));
    }
    common::except_on(rest.errors)
}

impl Stop<'_> {
    fn skipped(&self, errors: &[Error]) -> Vec<Error> {
        common::of_selected(&self.hosts, errors.to_vec())
    }

    /// Returns an error if the cluster would have no quorum without the nodes that `plan` stops.
    fn check_quorum(&self, plan: &Plan, facts: &AllFacts) -> Result<()> {
        let voters = guard::voters_in_facts(self.inventory, facts);
        let stopped = plan.stopped_hosts(self.inventory);
        let stopped: BTreeSet<u32> = stopped.iter().map(|host| host.id).collect();
        guard::may_stop(&voters, &stopped).map_err(|refusal| {
            Error::new(Kind::Guard, "cannot stop the selected nodes").because(refusal).hint(
                "wait until the other nodes have caught up (`paxosctl status` shows this), or stop \
                 fewer nodes. `--accept-quorum-loss` stops the nodes anyway",
            )
        })
    }
}

impl Change for Stop<'_> {
    fn plan(&self, facts: &AllFacts, errors: &[Error]) -> Result<Plan> {
        if !self.args.skip_unreachable {
            Error::merge(self.skipped(errors)).map_err(|error| {
                error.and_hint("`--skip-unreachable` stops the other nodes and skips this host")
            })?;
        }
        let mut plan = plan::stop(self.inventory, &self.hosts, facts, self.quorum, false)?;
        if !self.args.all {
            plan.goal = Goal::Held;
        }
        if self.quorum == Quorum::Keep {
            self.check_quorum(&plan, facts)?;
        }
        Ok(plan)
    }

    fn confirm(&self, context: &Context, plan: &Plan, facts: &AllFacts) -> Result<()> {
        let stopped = plan.stopped_hosts(self.inventory);
        let cluster = &self.inventory.cluster.name;
        let nodes = describe(&stopped, facts);
        context.ui.confirm(&format!("Stop these nodes of cluster {cluster}?{nodes}\n"))
    }

    async fn execute(&self, run: Run<'_>) -> Result<()> {
        run.execute().await
    }
}

/// Returns one line for each host, with the state of its node and the place of its data.
pub fn describe(hosts: &[&Host], facts: &AllFacts) -> String {
    let line = |host: &&Host| {
        let state = match facts.get(&host.id).and_then(|facts| facts.status.as_ref()) {
            None => "does not answer".to_owned(),
            Some(status) => {
                let lag = status.highest_known_slot.saturating_sub(status.applied_slot);
                format!("{}, chosen slot {}, lag {lag} slots", status.role, status.chosen_slot)
            }
        };
        let (name, address, data) = (&host.name, &host.address, host.data_dir.display());
        format!("\n  {name} at {address} ({state}, data in {data})")
    };
    hosts.iter().map(line).collect()
}
