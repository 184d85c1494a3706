//! The driver shared by all `paxosctl` commands that change hosts. [`apply`] runs the stages (nodes
//! first, then services), and [`Driver::run_stage`] plans, confirms and executes one stage. Nodes,
//! gateways and the monitor all go through the same steps.

mod applied;
mod dialog;
mod encryption;
mod lock_wait;

use std::collections::BTreeMap;
use std::time::Duration;

use api::admin::SilenceChange;
use api::messages::message;
use deploy::discovery::facts::{self, AllFacts};
use deploy::discovery::{alerts, cluster_state, custom_files, departed};
use deploy::execute::run::{HEALTH_TIMEOUT, Run};
use deploy::plan::{self, DesiredState, Group, Operation, Plan, Request, Risk, RiskKind, Stage};
use deploy::progress::Progress;
use deploy::remote::audit;
use deploy::remote::fleet::{Fleet, in_parallel};
use deploy::remote::lock::{self, Holder};
use deploy::{execute, role};
use hosts::{Certificates, Host, Inventory, Role};
use serde_json::json;

pub use self::applied::Applied;
use self::dialog::Consent;
pub use self::dialog::{confirm_restarts, confirm_risks, restart_question};
pub use self::lock_wait::LockWait;
use crate::cluster;
use crate::cluster::created;
use crate::error::{self, Error, Kind, Result};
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
    }
}

/// Connects to all nodes, because unselected nodes count toward the quorum too. If only services
/// are selected, connects to the nodes only if the operation needs the member list.
pub async fn connect_nodes(context: &Context, request: &Request<'_>) -> Fleet {
    if request.selected_nodes().is_empty() && !request.operation.sends_members() {
        return Fleet::default();
    }
    cluster::connect_to_change(context, request.desired.inventory).await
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
    let mut applied = Applied::new(request);
    let mut driver =
        Driver { context, request: request.clone(), nodes, lock_wait, command, change };
    if let Err(error) = driver.run_stage(Stage::Nodes, &mut applied).await {
        // Some nodes may have started nevertheless.
        if request.operation.may_start_hosts() {
            expire_silences(context, request.desired.inventory).await;
        }
        print_failure(context, &error);
        return Err(error);
    }
    if !request.is_dry_run && !request.selected_nodes().is_empty() {
        change.record_node_changes(context);
    }
    let inventory = inventory_for_services(context, request, nodes).await;
    driver.request.desired.inventory = &inventory;
    driver.run_stage(Stage::Services, &mut applied).await?;
    if request.operation.sends_members() {
        driver.finish_encryption(request, &mut applied).await?;
    }
    if request.operation.may_start_hosts() && !applied.has_failed_on(inventory.monitor_host()) {
        expire_silences(context, &inventory).await;
    }
    Ok(applied)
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

/// Returns the inventory used to configure services, with the CA that the nodes use. Hosts that are
/// not in the cluster's current member list are omitted, unless that would leave no hosts.
async fn inventory_for_services(
    context: &Context,
    request: &Request<'_>,
    nodes: &Fleet,
) -> Inventory {
    let mut inventory = request.desired.inventory.clone();
    if request.operation.sends_members() {
        // The nodes' stage has already reported the hosts that cannot be read.
        cluster::ca_file::read_from_hosts(context, &mut inventory, nodes).await;
    }
    if request.operation.sends_members()
        && !request.groups(Stage::Services).is_empty()
        && let Some(members) = cluster_state::read(nodes).await.configuration()
        && inventory.hosts.iter().any(|host| members.member(host.id).is_some())
    {
        inventory.hosts.retain(|host| members.member(host.id).is_some());
    }
    // In a dry run, the initial CA may not have been created yet.
    inventory.tls.take_if(|tls| match &tls.certificates {
        Certificates::Automatic { ca, from_hosts: None } | Certificates::Issued { ca, .. } => {
            request.is_dry_run && !ca.exists()
        }
        _ => false,
    });
    inventory
}

struct Driver<'a, C> {
    context: &'a Context,
    request: Request<'a>,
    nodes: &'a Fleet,
    lock_wait: &'a LockWait,
    command: &'a str,
    change: &'a C,
}

/// The plan for a host group (all nodes, or one service), and the observed host state that it is
/// based on.
struct GroupPlan<'a> {
    group: Group<'a>,
    plan: Plan,
    facts: AllFacts,
    /// One error for each host that could not be reached or read.
    host_errors: Vec<Error>,
    /// True if starting or restarting the service was removed from the plan (see
    /// [`Plan::postpone_start`]).
    is_postponed: bool,
}

impl GroupPlan<'_> {
    fn postpone_start(&mut self) {
        self.plan.postpone_start(&self.facts);
        self.is_postponed = true;
    }
}

/// The audit log entry ID and the executed plan.
type ExecutionResult<'a> = Result<(String, GroupPlan<'a>)>;

impl<'a, C: Change> Driver<'a, C> {
    /// Plans, displays, confirms and executes one stage. With `--lock-wait`, replans any host group
    /// that another operator changed in the meantime.
    async fn run_stage(&self, stage: Stage, applied: &mut Applied<'_>) -> Result<()> {
        let mut groups = self.request.groups(stage);
        while !groups.is_empty() {
            let mut plans = self.plan_all(std::mem::take(&mut groups), applied).await?;
            dialog::show(
                self.context,
                self.request.desired.inventory,
                &plans,
                applied.failed_services.len(),
            );
            if self.request.is_dry_run {
                break;
            }
            plans.retain(|it| !it.plan.is_empty());
            let decisions = dialog::ask_about_risks(
                self.context,
                plans,
                self.change.accepted_risks(),
                self.request.has_selection,
            );
            let plans = self.plans_to_execute(decisions, applied)?;
            if let Err(error) = self.confirm(&plans) {
                return plans.iter().try_for_each(|it| applied.fail(it.group, error.clone()));
            }
            applied.has_changed_services |= stage == Stage::Services && !plans.is_empty();
            if stage == Stage::Services && !plans.is_empty() && !self.context.is_json() {
                let names = dialog::summarize_host_names(&plans);
                self.context.ui.say(format!("==> apply the plan to {names}"));
            }
            if !plans.is_empty() {
                self.change.before_execution(self.context).await;
            }
            for (group, executed) in self.execute_all(&plans).await {
                match executed {
                    Ok((audit_id, planned)) => applied.record_executed(&planned, audit_id),
                    Err(error)
                        if error.kind == Kind::Outdated
                            && self.lock_wait.may_wait(self.context) =>
                    {
                        self.context.ui.say("the hosts have changed; replanning");
                        groups.push(group);
                    }
                    Err(error) => applied.fail(group, error)?,
                }
            }
        }
        Ok(())
    }

    /// Drafts a plan for each host group (all nodes, or one service), recording every plan and
    /// failure in `applied`.
    async fn plan_all(
        &self,
        groups: Vec<Group<'a>>,
        applied: &mut Applied<'_>,
    ) -> Result<Vec<GroupPlan<'a>>> {
        let plan = async |group| (group, self.plan_without_lock(group).await);
        let mut plans = Vec::new();
        for (group, outcome) in in_parallel(groups, self.parallel(), plan).await {
            match outcome {
                Ok(planned) => {
                    applied.record_planned(&planned);
                    plans.push(planned);
                }
                Err(error) => applied.fail(group, error)?,
            }
        }
        Ok(plans)
    }

    /// Builds the plan that is shown to the user. With `--lock-wait`, first waits for any command
    /// that holds the operator lock to finish, because its changes would make the plan outdated.
    async fn plan_without_lock(&self, group: Group<'a>) -> Result<GroupPlan<'a>> {
        let Driver { context, lock_wait, .. } = self;
        let fleet = self.connect(group).await?;
        let has_waited = lock_wait.wait_until_free(context, &fleet).await;
        if has_waited && lock_wait.may_wait(context) {
            context.ui.say("the operator lock is free; planning");
        }
        lock::await_last_requests(&fleet, &self.progress(group)).await;
        let planned = match self.plan(group, &fleet).await {
            Ok(planned) => planned,
            Err(error) => return Err(lock::explain(error, &fleet).await),
        };
        if self.request.is_dry_run
            && let Some(Holder { who, what, .. }) = lock::active_holder(&fleet).await
        {
            context.ui.warn(format!(
                "{who} is changing the hosts with {what:?}, so this plan may soon be outdated"
            ));
        }
        Ok(planned)
    }

    /// Reads each host's current state, drafts the plan for `group`, and checks that it is allowed
    /// to run.
    async fn plan(&self, group: Group<'a>, fleet: &Fleet) -> Result<GroupPlan<'a>> {
        let (facts, host_errors) = facts::survey(fleet).await;
        let draft = match group {
            Group::Nodes => self.change.draft(&self.request, &facts, &host_errors),
            Group::Service(_) => {
                // A service has only one host, so fail if that host did not respond.
                Error::merge(host_errors.clone())?;
                self.request.draft(group, &facts)
            }
        };
        let plan =
            draft.and_then(|draft| self.request.review(group, draft, &facts)).map_err(|error| {
                cluster_state::explain(error, &facts::by_node(&facts), &host_errors)
            })?;
        if facts.is_empty() {
            // If no host responded, an empty plan does not mean that there is nothing to do.
            Error::merge(host_errors.clone())?;
        }
        if let Some(member) = fleet.service() {
            let (inventory, facts) = (self.request.desired.inventory, &facts[&member.host.id]);
            execute::ensure_can_start(inventory, member, facts, &plan.hosts[0]).await?;
        }
        Ok(GroupPlan { group, plan, facts, host_errors, is_postponed: false })
    }

    /// Returns the plans to execute, given the user's decision on each plan's risks. If the user
    /// did not accept the risks, the plan is either dropped or executed without its start or
    /// restart step. Records declined and postponed plans in `applied`.
    fn plans_to_execute(
        &self,
        decisions: Vec<(GroupPlan<'a>, Consent)>,
        applied: &mut Applied<'_>,
    ) -> Result<Vec<GroupPlan<'a>>> {
        let (mut runnable, mut warnings) = (Vec::new(), Vec::new());
        for (mut planned, consent) in decisions {
            match consent {
                Consent::Given => {}
                Consent::Declined(error) => {
                    applied.fail(planned.group, error)?;
                    // If the user declined the risks, skip the plan, unless it can still be applied
                    // by reloading the running process instead of restarting it.
                    if !planned.plan.may_reload_despite_risks() {
                        continue;
                    }
                    planned.postpone_start();
                }
                Consent::Postponed(risk) => {
                    planned.postpone_start();
                    let name = &planned.plan.hosts[0].name;
                    // An operator who stopped a service wants it stopped, but a gateway that keeps
                    // its old release is unfinished work.
                    if risk == RiskKind::Disconnect
                        && matches!(self.request.operation, Operation::Up { .. })
                    {
                        applied.postponed_upgrades.push(name.clone());
                    } else if let Some(why) = risk.postponement_reason() {
                        warnings.push(message!("{name}: {why}").about(name));
                    }
                    applied.postponed.entry(risk).or_default().push(name.clone());
                }
            }
            if !planned.plan.is_empty() {
                runnable.push(planned);
            }
        }
        self.context.ui.warn_all(warnings);
        Ok(runnable)
    }

    /// Prompts for confirmation of `plans`, which is either the single plan for the nodes or the
    /// plans for services.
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

    /// Executes plans for different machines in parallel. Plans that restart a process run
    /// afterwards, one at a time, so that a bad release affects only one machine. Plans for the
    /// same machine run sequentially, because concurrent edits to its accounts or crontabs would
    /// conflict.
    async fn execute_all(&self, plans: &[GroupPlan<'a>]) -> Vec<(Group<'a>, ExecutionResult<'a>)> {
        let mut queue_of_machine: BTreeMap<&str, Vec<&GroupPlan<'a>>> = BTreeMap::new();
        let mut one_by_one = Vec::new();
        for planned in plans {
            match planned.group {
                Group::Service(host) if planned.plan.restarts() == 0 => {
                    queue_of_machine.entry(&host.address).or_default().push(planned);
                }
                _ => one_by_one.push(planned),
            }
        }
        let queues = Vec::from_iter(queue_of_machine.into_values());
        let results =
            in_parallel(queues, self.parallel(), async |queue| self.execute_in_order(queue).await)
                .await;
        let mut results = Vec::from_iter(results.into_iter().flatten());
        results.extend(self.execute_in_order(one_by_one).await);
        self.context.end_progress();
        results
    }

    /// Executes the plans sequentially. After a restart fails, the remaining plans are skipped with
    /// an error.
    async fn execute_in_order(
        &self,
        plans: Vec<&GroupPlan<'a>>,
    ) -> Vec<(Group<'a>, ExecutionResult<'a>)> {
        let mut results = Vec::new();
        let mut failed_host = None;
        for planned in plans {
            let executed = match failed_host {
                None => self.execute(planned).await,
                Some(name) => Err(Error::new(
                    Kind::Guard,
                    format!("not changed, because the restart of {name} failed"),
                )),
            };
            if planned.plan.restarts() > 0
                && matches!(executed, Err(Error { kind: Kind::Remote | Kind::Partly, .. }))
            {
                failed_host = Some(&planned.plan.hosts[0].name);
            }
            results.push((planned.group, executed));
        }
        results
    }

    /// Takes the operator lock, replans, and executes the new plan. Fails if the new plan does more
    /// than the `shown` plan, which means that the hosts changed while the user was at the prompt.
    async fn execute(&self, shown: &GroupPlan<'a>) -> ExecutionResult<'a> {
        let (group, inventory) = (shown.group, self.request.desired.inventory);
        let progress = self.progress(group);
        let work = async |fleet: &Fleet| {
            let mut fresh = self.plan(group, fleet).await?;
            if shown.is_postponed {
                fresh.postpone_start();
            }
            if fresh.plan.exceeds(&shown.plan) {
                return Err(plan::outdated_plan_error());
            }
            let mut run = Run::new(inventory, &fresh.plan, fleet, &progress);
            run.health_timeout =
                role::health_timeout(fresh.plan.role, self.change.health_timeout());
            match group {
                Group::Nodes => self.change.execute(run).await?,
                Group::Service(host) => {
                    run.execute().await?;
                    let outcome = if shown.is_postponed { "prepared" } else { "done" };
                    match self.context.global.verbose {
                        0 => self.context.ui.tick(&host.name, outcome),
                        _ => self.context.ui.step(&host.name, outcome),
                    }
                }
            }
            Ok(fresh)
        };
        let fleet = self.connect(group).await?;
        self.lock_wait
            .run_with_lock(self.context, inventory, &fleet, self.command, &progress, work)
            .await
    }

    /// Returns the existing connections to the nodes, or a new connection to a service. Service
    /// connections are not kept open during prompts, because there can be hundreds of them.
    async fn connect(&self, group: Group<'_>) -> Result<Fleet> {
        let Group::Service(host) = group else { return Ok(self.nodes.clone()) };
        if self.context.interrupt.is_requested() {
            return Err(Error::new(Kind::Stopped, "stopped before reaching this host"));
        }
        role::report::connect(self.request.desired.inventory, host).await
    }

    fn progress(&self, group: Group<'_>) -> Progress {
        job::plan_progress(self.context, group)
    }

    fn parallel(&self) -> usize {
        cluster::max_parallel(self.context, self.request.desired.inventory)
    }
}
