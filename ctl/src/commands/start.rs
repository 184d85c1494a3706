//! `paxosctl start`, `restart` and `rollback`: run the nodes with the release and settings
//! that are installed on their hosts. So these commands need no node program on this machine.

mod local;

use std::time::Duration;

use deploy::differences::Key;
use deploy::facts::AllFacts;
use deploy::fleet::Member;
use deploy::plan::companion::Order;
use deploy::plan::{self, Plan, Step};
use deploy::protocol::{Machine, TestReboot};
use deploy::run::Run;
use hosts::{Host, Inventory};

use crate::apply::{Change, LockWait, apply, restart_question};
use crate::cli;
use crate::common::{self, Context};
use crate::companions::Task;
use crate::error::{Error, Result};
use crate::run_cluster;

/// A node ends with these words if its release does not compute the confirmed state hashes.
const REPLAY_DIFFERS: &str = "computes other data from the log";

#[derive(Debug, clap::Args)]
pub struct Options {
    /// Maximum time to wait until the nodes have a leader and have caught up.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = cli::duration)]
    pub settle: Duration,
    /// Skip hosts that cannot be reached, read or written to, and end with exit code 9. Without
    /// this option, the command does nothing if a selected host has such a problem.
    #[arg(long)]
    pub skip_unreachable: bool,
    #[command(flatten)]
    pub lock: LockWait,
}

#[derive(Debug, clap::Args)]
pub struct Restart {
    /// Reboot the hosts, for example after patches of the operating system. A node that an operator
    /// has stopped stays stopped.
    #[arg(long)]
    reboot: bool,
    /// With --reboot, the maximum time until a host is back and has started its node.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = cli::duration, requires = "reboot")]
    boot_within: Duration,
    #[command(flatten)]
    options: Options,
}

struct Installed<'a> {
    verb: &'static str,
    /// The verb with the options that select nodes.
    command: &'a str,
    inventory: &'a Inventory,
    selected: Vec<&'a Host>,
    skip_unreachable: bool,
    healthy_within: Duration,
    /// `Some` if the hosts reboot.
    boots_within: Option<Duration>,
}

pub async fn run(verb: &'static str, args: Options, context: &Context) -> Result<()> {
    change(verb, args, None, context).await
}

pub async fn restart(args: Restart, context: &Context) -> Result<()> {
    change("restart", args.options, args.reboot.then_some(args.boot_within), context).await
}

async fn change(
    verb: &'static str,
    args: Options,
    boots_within: Option<Duration>,
    context: &Context,
) -> Result<()> {
    let (inventory, local) = match verb {
        "start" => run_cluster::load(context, common::load_inventory)?,
        _ => (common::load_inventory(context)?, None),
    };
    // The machines of companions belong to other programs, and a gateway works with nodes of any release.
    let is_for_nodes =
        boots_within.is_some() || verb == "rollback" && context.selection_flags().is_empty();
    let (selected, others) = match is_for_nodes {
        true => (common::select(context, &inventory)?, Vec::new()),
        false => common::select_by_kind(context, &inventory)?,
    };
    if let Some(cluster) = local {
        return local::run(&cluster, &selected, args.settle, context).await;
    }
    let order = match verb {
        "start" => Order::Start,
        "restart" => Order::Restart,
        _ => Order::RollBack,
    };
    let task = Task { healthy_within: args.settle, ..Task::new(context, &inventory, order, verb) };
    if selected.is_empty() {
        return task.run(&others).await.finish(context, verb);
    }
    let fleet = common::connect_to_change(context, &inventory).await;
    let mut command = verb.to_owned();
    if boots_within.is_some() {
        command += " --reboot";
        let test = async |member: Member| member.ask("reboot the host", TestReboot).await;
        let tested = fleet.all(|host| selected.iter().any(|it| it.id == host.id), test).await;
        tested.map_err(|error| error.and_hint("no host was rebooted"))?;
    }
    command += &context.selection_flags();
    let installed = Installed {
        verb,
        command: &command,
        inventory: &inventory,
        selected,
        skip_unreachable: args.skip_unreachable,
        healthy_within: args.settle,
        boots_within,
    };
    let applied = apply(context, &inventory, &fleet, &args.lock, &command, &installed).await?;
    let skipped = common::of_selected(&installed.selected, applied.errors.clone());
    let rest = task.run(&others).await.with_skipped(skipped);
    if applied.report(context, verb, rest.json()) {
        installed.say_what_is_next(&applied.plan, context);
    }
    common::except_on(rest.errors)
}

impl Change for Installed<'_> {
    fn plan(&self, facts: &AllFacts, errors: &[Error]) -> Result<Plan> {
        common::refuse_skipped(&self.selected, errors, self.skip_unreachable)?;
        if self.boots_within.is_some() {
            return plan::reboot(self.inventory, &self.selected, facts, &Machine::own());
        }
        let plan = match self.verb {
            "start" => plan::start,
            "restart" => plan::restart,
            _ => plan::roll_back,
        };
        plan(self.inventory, &self.selected, facts)
    }

    fn confirm(&self, context: &Context, plan: &Plan, _facts: &AllFacts) -> Result<()> {
        restart_question(plan).map_or(Ok(()), |question| context.ui.confirm(&question))
    }

    async fn execute(&self, mut run: Run<'_>) -> Result<()> {
        run.healthy_within = self.healthy_within;
        run.boots_within = self.boots_within.unwrap_or_default();
        run.resume = format!("`paxosctl {}`", self.command);
        let outcome = run.execute().await;
        let was_asked_to_stop = run.progress.stopped_because().is_some();
        outcome.map_err(|error| match self.verb {
            "rollback" if !was_asked_to_stop => with_another_way_back(error),
            _ => error,
        })
    }
}

/// Adds what helps after a rollback has failed.
fn with_another_way_back(error: Error) -> Error {
    let differs = |it: &Error| it.causes.iter().any(|cause| cause.contains(REPLAY_DIFFERS));
    if differs(&error) || error.others.iter().any(differs) {
        return error.hint(
            "the former release would change acknowledged writes. To go back with the present data, \
             stop your programs, and run `paxosctl backup` and `paxosctl stop --all`. Then run \
             `paxosctl restore --set-aside FILE` of the former release",
        );
    }
    error.and_hint(
        "if the nodes crash after each start, stop them with `paxosctl stop --all`. Then \
         `paxosctl rollback` starts them with their former release",
    )
}

impl Installed<'_> {
    fn say_what_is_next(&self, plan: &Plan, context: &Context) {
        // The undo command names the started nodes. `stop --all` would also stop the nodes
        // that were running before.
        let started = plan.hosts.iter().filter(|host| host.steps.contains(&Step::Start));
        let started: Vec<&str> = started.map(|host| host.name.as_str()).collect();
        context.say_next(&match self.verb {
            "start" if started.len() == self.inventory.hosts.len() => "stop --all".to_owned(),
            "start" => format!("stop -n {}", started.join(",")),
            _ => String::new(),
        });
        let returned = plan.hosts.iter().find_map(|host| {
            host.steps.iter().find_map(|step| match step {
                Step::Deploy { from: Some(from), to, .. } => Some((from, to)),
                _ => None,
            })
        });
        let Some((from, to)) = returned else { return };
        let mut changes = plan.hosts.iter().flat_map(|host| host.transition.differences());
        if from == to && changes.any(|change| change.key == Key::Watcher) {
            context
                .ui
                .hint("to keep the restored paxos-host, use the `paxosctl` that has installed it");
            return;
        }
        if from == to {
            context.ui.hint(
                "`paxosctl up` asks before it installs the rejected settings again. Write the \
                 restored settings into your files",
            );
            return;
        }
        // Never suggest a copy from a host: this machine and all other hosts would run it.
        context.ui.hint(format!(
            "`paxosctl up` asks before it installs the rejected release {from} \
             again. To keep release {to}, use the `paxosctl` that has installed it, or set \
             `binary` under [cluster] in the inventory to your own file of this release"
        ));
    }
}
