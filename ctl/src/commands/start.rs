//! `paxosctl start`, `restart` and `rollback`. They run the nodes with the release and settings
//! already installed on the hosts, so they need no node binary on this machine.

mod local;

use std::time::Duration;

use api::messages::{Command, Verb};
use deploy::discovery::differences::Key;
use deploy::discovery::facts::AllFacts;
use deploy::driver;
use deploy::plan::{DesiredState, Operation, Patch, Plan, Request, Step};
use deploy::protocol::{Machine, TestReboot};
use deploy::remote::fleet::Member;
use hosts::{Host, Inventory};
use serde_json::Value;

use crate::apply::{self, Dialog, LockWait, apply, restart_question};
use crate::cli::{self, Global};
use crate::cluster;
use crate::cluster::discovery;
use crate::error::Result;
use crate::job::Context;

#[derive(Debug, clap::Args)]
pub struct Options {
    /// Maximum time to wait for the nodes to elect a leader and catch up.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = cli::duration)]
    pub settle: Duration,
    /// Skip hosts that cannot be reached, read or written to, and exit with code 9. By default, the
    /// command does nothing if any selected host has such a problem.
    #[arg(long)]
    pub skip_unreachable: bool,
    #[command(flatten)]
    pub lock: LockWait,
}

#[derive(Debug, clap::Args)]
pub struct Restart {
    /// Reboot the hosts, for example after operating system patches. A node that an operator
    /// stopped stays stopped. To reboot gateways or the monitor, select them with -n or -l kind=….
    #[arg(long)]
    reboot: bool,
    /// With --reboot, maximum time for a host to come back up and start its node.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = cli::duration, requires = "reboot")]
    boot_within: Duration,
    /// Run this shell command on each host before it restarts, such as 'apt-get -y upgrade'. It
    /// runs as root if the login uses sudo, and only while the quorum can spare the host. The first
    /// failure stops the restarts.
    #[arg(long, value_name = "COMMAND", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    run: Option<String>,
    /// With --run, maximum time for the command on each host.
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = cli::duration, requires = "run")]
    run_within: Duration,
    #[command(flatten)]
    options: Options,
}

impl Options {
    pub fn for_driver<'a>(
        &self,
        context: &Context,
        inventory: &Inventory,
        command: &Command,
    ) -> driver::Options<'a> {
        driver::Options {
            health_timeout: self.settle,
            skips_unreachable: self.skip_unreachable,
            ..apply::options(context, inventory, &self.lock, command)
        }
    }
}

/// The commands that this module implements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Start,
    Restart,
    Reboot { boot_timeout: Duration },
    RollBack,
}

struct StartCommand<'a> {
    action: Action,
    inventory: &'a Inventory,
}

pub async fn restart(args: Restart, context: &Context) -> Result<()> {
    let reboot = Action::Reboot { boot_timeout: args.boot_within };
    let patch = args.run.as_deref().map(|line| Patch { line, timeout: args.run_within });
    run_with(if args.reboot { reboot } else { Action::Restart }, patch, args.options, context).await
}

pub async fn run(action: Action, options: Options, context: &Context) -> Result<()> {
    run_with(action, None, options, context).await
}

/// Starts, restarts, reboots or rolls back the selected hosts. Only `start` also works with a
/// `paxosctl run` cluster.
async fn run_with(
    action: Action,
    patch: Option<Patch<'_>>,
    options: Options,
    context: &Context,
) -> Result<()> {
    let (inventory, local) = match action {
        Action::Start => discovery::load(context, cluster::load_inventory)?,
        _ => (cluster::load_inventory(context)?, None),
    };
    let selected = match action {
        Action::Reboot { .. } => select_for_reboot(context, &inventory)?,
        _ => cluster::select_all(context, &inventory)?,
    };
    if let Some(cluster) = local {
        return local::run(&cluster, &selected, options.settle, context).await;
    }
    let local_machine = &Machine::current();
    let (verb, operation) = match action {
        Action::Start => (Verb::Start, Operation::Start),
        Action::Restart => (Verb::Restart, Operation::Restart),
        Action::Reboot { .. } => (Verb::Restart, Operation::Reboot { own_machine: local_machine }),
        Action::RollBack => (Verb::Rollback, Operation::RollBack),
    };
    let request =
        apply::request(context, operation, DesiredState::without_release(&inventory), selected);
    let (inventory, fleet) = apply::connect_nodes(context, &request).await;
    let request = Request { patch, ..request.with_ids_of(&inventory) };
    let mut command = context.with_selection(verb);
    if let Action::Reboot { .. } = action {
        command.verb = Verb::Reboot;
        let test_reboot = async |member: Member| member.call("reboot the host", TestReboot).await;
        let tested = fleet.all(|host| request.selected.contains(&host), test_reboot).await;
        tested.map_err(|error| error.and_hint("no host was rebooted"))?;
    }
    let mut options = options.for_driver(context, &inventory, &command);
    // The audit log omits the user's shell command, which may contain a secret.
    options.resume = patch.is_none().then(|| command.into());
    if let Action::Reboot { boot_timeout } = action {
        options.boot_timeout = boot_timeout;
    }
    let start_command = StartCommand { action, inventory: &inventory };
    let applied = apply(context, &request, &fleet, options, &start_command).await?;
    if applied.report(context, verb, Value::Null) {
        start_command.suggest_next_steps(&applied.plan, context);
    }
    applied.into_result()
}

/// Selects a gateway or the monitor only by its name or its kind. Another label, such as a zone,
/// must not reboot the applications' machines along with the nodes.
fn select_for_reboot<'a>(context: &Context, inventory: &'a Inventory) -> Result<Vec<&'a Host>> {
    let Global { node: names, label: labels, .. } = &context.global;
    match !names.is_empty() || labels.iter().any(|(key, _)| key == "kind") {
        true => cluster::select_all(context, inventory),
        false => cluster::select(context, inventory),
    }
}

impl Dialog for StartCommand<'_> {
    fn confirm(&self, context: &Context, plan: &Plan, _facts: &AllFacts) -> Result<()> {
        restart_question(plan).map_or(Ok(()), |question| context.ui.confirm(&question))
    }
}

impl StartCommand<'_> {
    fn suggest_next_steps(&self, plan: &Plan, context: &Context) {
        // The suggested undo command names only the nodes that were started. `stop --all` would
        // also stop the nodes that were already running.
        let started = plan.hosts.iter().filter(|host| host.steps.contains(&Step::Start));
        let started: Vec<&str> = started.map(|host| host.name.as_str()).collect();
        context.suggest_next(match self.action {
            Action::Start if started.len() == self.inventory.hosts.len() => {
                Some(Verb::StopAll.into())
            }
            Action::Start => Some(Command::from(Verb::Stop).on_all(&started)),
            _ => None,
        });
        explain_how_to_keep_rollback(plan, context);
    }
}

/// If the plan was a rollback, explains how to prevent the next `up` from undoing it.
fn explain_how_to_keep_rollback(plan: &Plan, context: &Context) {
    let releases = plan.hosts.iter().find_map(|host| {
        host.steps.iter().find_map(|step| match step {
            Step::Deploy { from: Some(from), to, .. } => Some((from, to)),
            _ => None,
        })
    });
    let Some((from, to)) = releases else { return };
    let mut changes = plan.hosts.iter().flat_map(|host| host.transition.differences());
    if from == to && changes.any(|change| change.key == Key::Agent) {
        context.ui.hint(
            "to keep the restored paxos-host, use the `paxosctl` that installed it, unless that \
             is of an older release",
        );
        return;
    }
    if from == to {
        context.ui.hint(
            "`paxosctl up` asks before it reinstalls the settings that you rolled back. Copy the \
             restored settings into your files",
        );
        return;
    }
    // Never suggest copying the binary from a host: that host may be compromised, and its binary
    // would then run on this machine and on all other hosts.
    context.ui.hint(format!(
        "`paxosctl up` asks before it reinstalls release {from}, which you rolled back. To keep \
         release {to}, set `binary` under [cluster] in the inventory to your own copy of that \
         release. Keep this `paxosctl`, because an older one removes settings that it does not know"
    ));
}
