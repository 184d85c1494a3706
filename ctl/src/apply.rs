//! Runs the [`Driver`] for the commands that change hosts, and does its prompting and printing.

mod applied;
mod dialog;
mod lock_wait;

use std::collections::BTreeSet;
use std::time::Duration;

use api::admin::SilenceChange;
use api::messages::Verb;
use deploy::discovery::facts::AllFacts;
use deploy::discovery::{alerts, custom_files, departed};
use deploy::driver::{self, Driver, GroupPlan, Notice, Operator, ServicePins};
use deploy::execute::run::{BOOT_TIMEOUT, HEALTH_TIMEOUT, Run};
use deploy::plan::{DesiredState, Group, Operation, Plan, Request, Risk, RiskKind};
use deploy::progress::Progress;
use deploy::remote::audit;
use deploy::remote::fleet::Fleet;
use deploy::role;
use hosts::{Host, Inventory, Role};
use serde_json::json;

pub use self::applied::Applied;
pub use self::dialog::{confirm_restarts, confirm_risks, restart_question};
pub use self::lock_wait::LockWait;
use crate::cluster;
use crate::cluster::created;
use crate::error::{self, Error, Result};
use crate::job::{self, Context};

/// Hooks through which a command customizes its [`Operation`].
pub trait Change {
    /// Drafts the node plan from the `facts` (observed state) of each host. `_host_errors` has one
    /// error per host whose state could not be read.
    fn draft(
        &self,
        request: &Request<'_>,
        facts: &AllFacts,
        _host_errors: &[Error],
    ) -> Result<Plan> {
        request.draft(Group::Nodes, facts)
    }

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

    /// How long a process has to become healthy after it starts.
    fn health_timeout(&self) -> Duration {
        HEALTH_TIMEOUT
    }

    /// Maximum time from a reboot until the host has started its process.
    fn boot_timeout(&self) -> Duration {
        BOOT_TIMEOUT
    }

    /// What the saved plan that the command executes has recorded about the services.
    fn saved_service_pins(&self) -> Option<&ServicePins> {
        None
    }

    /// Called in each stage that changes hosts, after the user has confirmed its plans.
    async fn before_execution(&self, _context: &Context) {}

    /// Executes the plan for the nodes.
    async fn execute(&self, run: Run<'_>) -> Result<()> {
        run.execute().await
    }

    /// Hook for recording the node changes on the operator's machine. Called before the services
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
        operation,
        desired,
        selected,
        has_selection: context.has_selection(),
        named_hosts: &context.global.node,
        operator: audit::operator(),
        is_recorded: created::is_recorded(context, desired.inventory),
        is_dry_run: context.global.dry_run,
        nodes_release: None,
    }
}

/// Logs in to all hosts that the request needs, and returns the connections to the nodes.
pub async fn connect_nodes(context: &Context, request: &Request<'_>) -> Fleet {
    let inventory = request.desired.inventory;
    let nodes = async {
        match request.needs_nodes() {
            true => cluster::connect_to_change(context, inventory).await,
            false => Fleet::default(),
        }
    };
    let services = driver::log_in_to_services(request, cluster::max_parallel(context, inventory));
    tokio::join!(nodes, services).0
}

/// Applies the change to the nodes, then to the services. `command` is the command as the user
/// would type it.
pub async fn apply<'a>(
    context: &Context,
    request: &Request<'a>,
    nodes: &Fleet,
    lock_wait: &LockWait,
    command: &str,
    change: &impl Change,
) -> Result<Applied<'a>> {
    // These operations replace the hosts' copies of the inventory, which are the only record of a
    // departed service.
    if matches!(request.operation, Operation::Up { .. } | Operation::Reload | Operation::Member(_))
    {
        let warnings = departed::read_warnings(request.desired.inventory, nodes).await;
        if warnings.iter().any(|(role, _)| *role == Role::Monitor) {
            ensure_new_monitor_is_reachable(request.desired.inventory).await?;
        }
        for (_, warning) in warnings {
            context.ui.warn(context.ui.complete_hint(&warning.to_string()));
        }
    }
    if let Operation::Up { .. } = request.operation {
        for host in &request.selected {
            custom_files::check_changes(request.desired.inventory, host)
                .await
                .inspect_err(|error| print_failure(context, error))?;
        }
    }
    let inventory = request.desired.inventory;
    let options = driver::Options {
        parallel: cluster::max_parallel(context, inventory),
        health_timeout: change.health_timeout(),
        boot_timeout: change.boot_timeout(),
        saved_service_pins: change.saved_service_pins(),
    };
    let terminal = Terminal { context, request, lock_wait, command, change };
    let applied = Box::pin(Driver::new(request.clone(), nodes, &terminal, options).run()).await;
    // Even after a failure, some nodes may have started.
    let has_failed_on_monitor =
        applied.as_ref().is_ok_and(|it| it.has_failed_on(inventory.monitor_host()));
    if request.operation.may_start_hosts() && !has_failed_on_monitor {
        expire_silences(context, inventory).await;
    }
    applied.map(Applied).inspect_err(|error| print_failure(context, error))
}

fn print_failure(context: &Context, error: &Error) {
    let (result, text) = (error::kind_name(error.kind), context.ui.describe(error));
    context.print_result(json!({ "result": result, "error": text }));
}

/// Removes the silences of `stop --silence` for all hosts that are running. A failure is only a
/// warning.
pub async fn expire_silences(context: &Context, inventory: &Inventory) {
    let Some(monitor) = inventory.monitor_host() else { return };
    if !context.global.dry_run
        && !context.interrupt.is_requested()
        && let Err(error) = alerts::change_silences(inventory, monitor, SilenceChange::Expire).await
    {
        context.ui.warn(format!("any silences from `stop --silence` remain in effect: {error}"));
    }
}

/// Fails if the monitor has moved to a host that cannot be reached. The nodes would deny the
/// previous monitor access to their metrics, and nothing would replace it.
async fn ensure_new_monitor_is_reachable(inventory: &Inventory) -> Result<()> {
    let Some(host) = inventory.monitor_host() else { return Ok(()) };
    role::report::connect(inventory, host).await.map(drop).map_err(|error| {
        error.and_hint("nothing was changed, so that the previous monitor keeps working")
    })
}

struct Terminal<'a, C> {
    context: &'a Context,
    request: &'a Request<'a>,
    lock_wait: &'a LockWait,
    command: &'a str,
    change: &'a C,
}

impl<C: Change> Operator for Terminal<'_, C> {
    fn draft(&self, request: &Request<'_>, facts: &AllFacts, errors: &[Error]) -> Result<Plan> {
        self.change.draft(request, facts, errors)
    }

    fn use_ca(&self, inventory: &mut Inventory, node_facts: &AllFacts) {
        cluster::ca_file::use_from(self.context, inventory, node_facts);
    }

    fn show(&self, plans: &[GroupPlan<'_>], failed_count: usize) {
        dialog::show(self.context, self.request.desired.inventory, plans, failed_count);
    }

    fn accept(&self, risks: &BTreeSet<Risk>) -> Result<()> {
        let open = risks.iter().filter(|risk| !self.change.accepted_risks().contains(risk));
        confirm_risks(self.context, &open.cloned().collect())
    }

    fn confirm(&self, plans: &[GroupPlan<'_>]) -> Result<()> {
        match plans {
            [] => Ok(()),
            [GroupPlan { group: Group::Nodes, plan, facts, .. }] => {
                self.change.confirm(self.context, plan, facts)
            }
            _ if self.change.confirms_services() => Ok(()),
            _ => dialog::confirm_services(&self.context.ui, self.request.operation, plans),
        }
    }

    fn notify(&self, notice: Notice<'_>) {
        let (context, ui) = (self.context, &self.context.ui);
        match notice {
            Notice::Warnings(texts) => ui.warn_all(texts),
            Notice::Replanning => ui.say("the hosts have changed; replanning"),
            Notice::NodesDone if self.request.selected_nodes().is_empty() => {}
            Notice::NodesDone => self.change.record_node_changes(context),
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

    fn may_wait(&self) -> bool {
        self.lock_wait.may_wait(self.context)
    }

    async fn wait_for_lock(&self, fleet: &Fleet) {
        if self.lock_wait.wait_until_free(self.context, fleet).await && self.may_wait() {
            self.context.ui.say("the operator lock is free; planning");
        }
    }

    async fn with_lock<T>(
        &self,
        fleet: &Fleet,
        progress: &Progress,
        work: impl AsyncFn(&Fleet) -> Result<T>,
    ) -> Result<(String, T)> {
        let Terminal { context, request, lock_wait, command, .. } = self;
        lock_wait
            .run_with_lock(context, request.desired.inventory, fleet, command, progress, work)
            .await
    }

    async fn before_execution(&self) {
        self.change.before_execution(self.context).await;
    }

    async fn execute_on_nodes(&self, run: Run<'_>) -> Result<()> {
        self.change.execute(run).await
    }
}
