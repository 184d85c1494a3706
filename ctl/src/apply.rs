//! Runs the [`Driver`] for the commands that change hosts, and does its prompting and printing.

mod applied;
mod dialog;
mod lock_wait;

use std::collections::BTreeSet;

use api::admin::SilenceChange;
use api::format::{duration, summarize_names};
use api::messages::Verb;
use deploy::discovery::automatic_ca;
use deploy::discovery::facts::AllFacts;
use deploy::driver::{self, Driver, GroupPlan, Notice, Operator, Options};
use deploy::plan::{DesiredState, Group, MemberChange, Operation, Plan, Request, Risk, RiskKind};
use deploy::progress::Progress;
use deploy::remote::audit;
use deploy::remote::fleet::Fleet;
use hosts::{Host, Inventory};
use serde_json::json;

pub use self::applied::Applied;
pub use self::dialog::{confirm_restarts, confirm_risks, restart_question};
pub use self::lock_wait::LockWait;
use crate::cluster;
use crate::cluster::created;
use crate::error::{self, Result};
use crate::job::{self, Context};

/// What a command asks the user, and what it records on the user's machine.
pub trait Dialog {
    /// Prompts for confirmation before the plan for the nodes is executed.
    fn confirm(&self, context: &Context, plan: &Plan, facts: &AllFacts) -> Result<()>;

    /// The risks that the user has already accepted at one of the command's own prompts.
    fn accepted_risks(&self) -> &[Risk] {
        &[]
    }

    /// True if a command-line option already confirms the changes to services, so no prompt is
    /// needed.
    fn confirms_services(&self) -> bool {
        false
    }

    /// See [`Operator::recheck`].
    async fn recheck(&self, _nodes: &Fleet) -> Result<()> {
        Ok(())
    }

    /// Records the node changes on the operator's machine. Called before the services
    /// stage, because the user may interrupt that stage at any point.
    fn record_node_changes(&self, _context: &Context) {}
}

/// Builds the planner request for `operation` on the `selected` hosts, applying the global options.
pub fn request<'a>(
    context: &'a Context,
    operation: Operation<'a>,
    desired: DesiredState<'a>,
    selected: Vec<&'a Host>,
) -> Request<'a> {
    Request {
        selected,
        has_selection: context.has_selection(),
        named_hosts: &context.global.node,
        is_recorded: created::is_recorded(context, desired.inventory),
        is_dry_run: context.global.dry_run,
        ..Request::new(operation, desired, audit::operator())
    }
}

/// Returns the driver's default options. `command` is the command as the user would type it.
pub fn options<'a>(
    context: &Context,
    inventory: &Inventory,
    lock: &LockWait,
    command: impl ToString,
) -> Options<'a> {
    let options = Options::new(command.to_string(), cluster::max_parallel(context, inventory));
    Options { lock_deadline: lock.deadline(context), ..options }
}

/// Logs in to all hosts that the request needs. Returns its inventory with the nodes' real ids, and
/// the connections to the nodes.
pub async fn connect_nodes(context: &Context, request: &Request<'_>) -> (Inventory, Fleet) {
    let inventory = request.desired.inventory;
    let nodes = async {
        match request.needs_nodes() {
            true => cluster::connect_to_change(context, inventory).await,
            false => (inventory.clone(), Fleet::default()),
        }
    };
    let services = driver::log_in_to_services(request, cluster::max_parallel(context, inventory));
    tokio::join!(nodes, services).0
}

/// Runs the stages of the request's operation.
pub async fn apply<'a>(
    context: &Context,
    request: &Request<'a>,
    nodes: &Fleet,
    options: Options<'_>,
    dialog: &impl Dialog,
) -> Result<Applied<'a>> {
    let terminal = Terminal { context, request, dialog };
    let applied = Box::pin(Driver::new(request.clone(), nodes, &terminal, options).run()).await;
    applied.map(Applied).inspect_err(|error| {
        let (result, text) = (error::kind_name(error.kind), context.ui.describe(error));
        context.print_result(json!({ "result": result, "error": text }));
    })
}

struct Terminal<'a, D> {
    context: &'a Context,
    request: &'a Request<'a>,
    dialog: &'a D,
}

impl<D: Dialog> Operator for Terminal<'_, D> {
    fn show(&self, plans: &[GroupPlan<'_>], failed_count: usize) {
        dialog::show(self.context, self.request.desired.inventory, plans, failed_count);
    }

    fn accept(&self, risks: &BTreeSet<Risk>) -> Result<()> {
        let open = risks.iter().filter(|risk| !self.dialog.accepted_risks().contains(risk));
        confirm_risks(self.context, &open.cloned().collect())
    }

    fn confirm(&self, plans: &[GroupPlan<'_>]) -> Result<()> {
        let Terminal { context, request, dialog } = self;
        let Some(first) = plans.first() else { return Ok(()) };
        if let Group::Service(_) = first.group {
            return match dialog.confirms_services() {
                true => Ok(()),
                false => dialog::confirm_services(&context.ui, request.operation, plans),
            };
        }
        let is_listed =
            |it: &GroupPlan<'_>| matches!(it.operation, Operation::Member(MemberChange::Listed(_)));
        if plans.iter().any(is_listed) {
            context.ui.confirm_on_terminal("Change the members?")?;
        }
        match plans.iter().find(|it| !is_listed(it) && !matches!(it.operation, Operation::Users)) {
            Some(GroupPlan { plan, facts, .. }) => dialog.confirm(context, plan, facts),
            None => Ok(()),
        }
    }

    fn notify(&self, notice: Notice<'_>) {
        let (context, ui) = (self.context, &self.context.ui);
        match notice {
            Notice::Warnings(texts) => ui.warn_all(texts),
            Notice::CaInUse(path, certificates) => {
                let saved = automatic_ca::saved(self.request.desired.inventory);
                cluster::ca_file::save(context, path, &saved, certificates);
            }
            Notice::Silenced(change) => ui.say(describe_silence(change)),
            Notice::Replanning => ui.say("the hosts have changed; replanning"),
            Notice::NodesDone if self.request.selected_nodes().is_empty() => {}
            Notice::NodesDone => self.dialog.record_node_changes(context),
            Notice::ChangingServices(_) if context.is_json() => {}
            Notice::ChangingServices(plans) => {
                ui.say(format!("==> apply the plan to {}", dialog::summarize_host_names(plans)));
            }
            Notice::ServiceDone { name, is_postponed } => {
                let outcome = if is_postponed { "prepared" } else { "done" };
                match context.global.verbose {
                    0 => ui.tick(name, outcome),
                    _ => ui.step(name, outcome),
                }
            }
            Notice::ExecutionEnded => context.end_progress(),
            Notice::PlaintextRemains => {
                let finish = Verb::Up.with(format!("--allow {}", RiskKind::Lockout));
                ui.warn("the nodes still accept clients without TLS");
                ui.say(format!("still to do: {} {finish}", ui.paxosctl));
            }
        }
    }

    fn progress(&self, group: Group<'_>) -> Progress {
        job::plan_progress(self.context, group)
    }

    fn is_interrupted(&self) -> bool {
        self.context.interrupt.is_requested()
    }

    async fn recheck(&self, nodes: &Fleet) -> Result<()> {
        self.dialog.recheck(nodes).await
    }
}

fn describe_silence(change: &SilenceChange) -> String {
    let (subject, seconds) = match change {
        SilenceChange::Cluster { seconds, .. } => ("the whole cluster".to_owned(), seconds),
        SilenceChange::Hosts { seconds, names, .. } => {
            (summarize_names(names, names.len()), seconds)
        }
        SilenceChange::Expire => return "no alerts are silenced".to_owned(),
    };
    format!("alerts for {subject} are silenced for {}", duration(u64::from(*seconds) * 1_000))
}
