//! The driver of all commands that change hosts. [`apply`] has the stages, and [`Driver::run_stage`] the
//! procedure of one stage. Nodes, gateways and the monitor pass the same procedure.

mod applied;
mod dialog;
mod lock_wait;

use std::collections::BTreeMap;
use std::time::Duration;

use api::messages::message;
use deploy::execute::run::{HEALTHY_WITHIN, Run};
use deploy::learn::cluster_state;
use deploy::learn::facts::{self, AllFacts};
use deploy::plan::{self, DesiredState, Group, Operation, Plan, Request, Risk, Stage};
use deploy::progress::{Event, Progress};
use deploy::reach::audit;
use deploy::reach::fleet::{Fleet, in_parallel};
use deploy::reach::lock::{self, Holder};
use deploy::{execute, role};
use hosts::{Host, Inventory};
use serde_json::json;

pub use self::applied::Applied;
use self::dialog::Consent;
pub use self::dialog::{confirm_restarts, confirm_risks, restart_question};
pub use self::lock_wait::LockWait;
use crate::cluster;
use crate::cluster::created;
use crate::error::{self, Error, Kind, Result};
use crate::job::{self, Context};

/// What a command adds to its [`Operation`].
pub trait Change {
    /// Drafts the plan for the nodes. `_unasked` has one error for each host that could not be read.
    fn draft(&self, request: &Request<'_>, facts: &AllFacts, _unasked: &[Error]) -> Result<Plan> {
        request.draft(Group::Nodes, facts)
    }

    /// Asks the user before the plan for the nodes is executed.
    fn confirm(&self, context: &Context, plan: &Plan, facts: &AllFacts) -> Result<()>;

    /// The risks about which the command has already asked the user.
    fn accepted_risks(&self) -> &[Risk] {
        &[]
    }

    /// True if an option of the command has answered the question about the services.
    fn confirms_services(&self) -> bool {
        false
    }

    /// The time that a started process gets to become healthy.
    fn healthy_within(&self) -> Duration {
        HEALTHY_WITHIN
    }

    /// Executes the plan for the nodes.
    async fn execute(&self, run: Run<'_>) -> Result<()> {
        run.execute().await
    }

    /// Writes down on this machine that the nodes are done. The user may end the command at any service.
    fn record_nodes(&self, _context: &Context) {}
}

/// Describes `operation` on the `selected` hosts for the planner, with the user's global options.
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
        named: &context.global.node,
        operator: audit::operator(),
        is_recorded: created::is_recorded(context, desired.inventory),
        is_dry_run: context.global.dry_run,
    }
}

/// Connects to all nodes, because the quorum also depends on those that are not selected. An operation on
/// services alone needs the nodes only to learn the members.
pub async fn connect_nodes(context: &Context, request: &Request<'_>) -> Fleet {
    if request.selected_nodes().is_empty() && !request.operation.sends_members() {
        return Fleet::default();
    }
    cluster::connect_to_change(context, request.desired.inventory).await
}

/// Changes the nodes, and then the services. `command` is the command as the user types it.
pub async fn apply<'a>(
    context: &Context,
    request: &Request<'a>,
    nodes: &Fleet,
    lock_wait: &LockWait,
    command: &str,
    change: &impl Change,
) -> Result<Applied<'a>> {
    let mut applied = Applied::new(request);
    let mut driver =
        Driver { context, request: request.clone(), nodes, lock_wait, command, change };
    driver.run_stage(Stage::Nodes, &mut applied).await.inspect_err(|error| {
        let (result, text) = (error::word(error.kind), context.ui.describe(error));
        context.print_result(json!({ "result": result, "error": text }));
    })?;
    if !request.is_dry_run && !request.selected_nodes().is_empty() {
        change.record_nodes(context);
    }
    let inventory = inventory_for_services(request, nodes).await;
    driver.request.desired.inventory = &inventory;
    driver.run_stage(Stage::Services, &mut applied).await?;
    Ok(applied)
}

/// Returns the inventory from which services are configured. It lacks the hosts that the nodes do not
/// name as members. If they name none of its hosts, all hosts stay.
async fn inventory_for_services(request: &Request<'_>, nodes: &Fleet) -> Inventory {
    let mut inventory = request.desired.inventory.clone();
    if request.operation.sends_members()
        && !request.groups(Stage::Services).is_empty()
        && let Some(members) = cluster_state::read(nodes).await.configuration()
        && inventory.hosts.iter().any(|host| members.member(host.id).is_some())
    {
        inventory.hosts.retain(|host| members.member(host.id).is_some());
    }
    // A dry run has not created the first CA.
    inventory.tls.take_if(|tls| {
        request.is_dry_run && tls.certificates.authority().is_some_and(|(ca, _)| !ca.exists())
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

/// The plan of a group, and what it is based on.
struct Planned<'a> {
    group: Group<'a>,
    plan: Plan,
    facts: AllFacts,
    /// One error for each host that could not be reached or read.
    unasked: Vec<Error>,
    /// True after [`Plan::postpone_start`].
    is_postponed: bool,
}

impl Planned<'_> {
    fn postpone_start(&mut self) {
        self.plan.postpone_start(&self.facts);
        self.is_postponed = true;
    }
}

/// The id of the entry in the audit log, and the executed plan.
type Executed<'a> = Result<(String, Planned<'a>)>;

impl<'a, C: Change> Driver<'a, C> {
    /// Plans, shows, asks and executes. With `--lock-wait`, repeats this for the groups that another
    /// operator has changed meanwhile.
    async fn run_stage(&self, stage: Stage, applied: &mut Applied<'_>) -> Result<()> {
        let mut groups = self.request.groups(stage);
        while !groups.is_empty() {
            let mut plans = self.plan_all(std::mem::take(&mut groups), applied).await?;
            dialog::show(self.context, &plans, applied.failed_services.len());
            if self.request.is_dry_run {
                break;
            }
            plans.retain(|it| !it.plan.is_empty());
            let answers = dialog::ask_about_risks(
                self.context,
                plans,
                self.change.accepted_risks(),
                self.request.has_selection,
            );
            let plans = self.plans_to_execute(answers, applied)?;
            if let Err(error) = self.confirm(&plans) {
                return plans.iter().try_for_each(|it| applied.fail(it.group, error.clone()));
            }
            applied.has_changed_services |= stage == Stage::Services && !plans.is_empty();
            for (group, executed) in self.execute_all(&plans).await {
                match executed {
                    Ok((audit_id, planned)) => applied.note_executed(&planned, audit_id),
                    Err(error)
                        if error.kind == Kind::Outdated
                            && self.lock_wait.may_wait(self.context) =>
                    {
                        self.context.ui.say("the hosts have changed; making a new plan");
                        groups.push(group);
                    }
                    Err(error) => applied.fail(group, error)?,
                }
            }
        }
        Ok(())
    }

    /// Returns the plans of `groups`. Notes each plan and each failure in `applied`.
    async fn plan_all(
        &self,
        groups: Vec<Group<'a>>,
        applied: &mut Applied<'_>,
    ) -> Result<Vec<Planned<'a>>> {
        let plan = async |group| (group, self.plan_without_lock(group).await);
        let mut plans = Vec::new();
        for (group, outcome) in in_parallel(groups, self.parallel(), plan).await {
            match outcome {
                Ok(planned) => {
                    applied.note_planned(&planned);
                    plans.push(planned);
                }
                Err(error) => applied.fail(group, error)?,
            }
        }
        Ok(plans)
    }

    /// Makes the plan that the user will see. With `--lock-wait`, first waits for the command that
    /// holds the operator lock, because its changes would make the plan outdated.
    async fn plan_without_lock(&self, group: Group<'a>) -> Result<Planned<'a>> {
        let Driver { context, lock_wait, .. } = self;
        let fleet = self.connect(group).await?;
        let has_waited = lock_wait.until_free(context, &fleet).await;
        if has_waited && lock_wait.may_wait(context) {
            context.ui.say("the operator lock is free; making the plan");
        }
        lock::await_last_requests(&fleet, &self.progress(group)).await;
        let planned = match self.plan(group, &fleet).await {
            Ok(planned) => planned,
            Err(error) => return Err(lock::explain(error, &fleet).await),
        };
        if self.request.is_dry_run
            && let Some(Holder { who, what, .. }) = lock::live(&fleet).await
        {
            context.ui.warn(format!(
                "{who} is changing the hosts with {what:?}, so this plan may be outdated in a moment"
            ));
        }
        Ok(planned)
    }

    /// Reads the facts of the hosts, drafts the plan of `group`, and checks that it may run.
    async fn plan(&self, group: Group<'a>, fleet: &Fleet) -> Result<Planned<'a>> {
        let (facts, unasked) = facts::survey(fleet).await;
        let draft = match group {
            Group::Nodes => self.change.draft(&self.request, &facts, &unasked),
            Group::Service(_) => {
                // A service has only one host, so fail if this host has not answered.
                Error::merge(unasked.clone())?;
                self.request.draft(group, &facts)
            }
        };
        let plan = draft
            .and_then(|draft| self.request.review(group, draft, &facts))
            .map_err(|error| cluster_state::explain(error, &facts::by_node(&facts), &unasked))?;
        if facts.is_empty() {
            // Without any answer, an empty plan does not mean that nothing is left to do.
            Error::merge(unasked.clone())?;
        }
        if let Some(member) = fleet.service() {
            execute::refuse_hopeless_start(member, &facts[&member.host.id], &plan.hosts[0]).await?;
        }
        Ok(Planned { group, plan, facts, unasked, is_postponed: false })
    }

    /// Returns the plans to execute, given the user's answer to the risks of each. Without consent, a
    /// plan loses its start or restart, or is dropped. Notes refusals and postponements in `applied`.
    fn plans_to_execute(
        &self,
        answers: Vec<(Planned<'a>, Consent)>,
        applied: &mut Applied<'_>,
    ) -> Result<Vec<Planned<'a>>> {
        let (mut runnable, mut warnings) = (Vec::new(), Vec::new());
        for (mut planned, consent) in answers {
            match consent {
                Consent::Given => {}
                Consent::Refused(refusal) => {
                    applied.fail(planned.group, refusal)?;
                    // Keep a refused plan only if it may still reload the running process.
                    if !planned.plan.may_reload_despite_risks() {
                        continue;
                    }
                    planned.postpone_start();
                }
                Consent::Postponed(risk) => {
                    planned.postpone_start();
                    let name = &planned.plan.hosts[0].name;
                    if let Some(why) = risk.postponement() {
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

    /// Asks the user whether to execute `plans`: either the one for the nodes, or those of services.
    fn confirm(&self, plans: &[Planned<'_>]) -> Result<()> {
        match plans {
            [] => Ok(()),
            [Planned { group: Group::Nodes, plan, facts, .. }] => {
                self.change.confirm(self.context, plan, facts)
            }
            _ if self.change.confirms_services() => Ok(()),
            _ => dialog::confirm_services(&self.context.ui, self.request.operation, plans),
        }
    }

    /// Executes the plans of different machines in parallel, except restarts. These follow one by
    /// one, so that a bad release hits only one machine. The plans of one machine run in order,
    /// because its accounts and crontabs allow one change at a time.
    async fn execute_all(&self, plans: &[Planned<'a>]) -> Vec<(Group<'a>, Executed<'a>)> {
        let mut queue_of_machine: BTreeMap<&str, Vec<&Planned<'a>>> = BTreeMap::new();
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
        self.context.ui.finish_progress();
        results
    }

    /// Executes the plans one by one. After a failed restart, each further plan only gets an error.
    async fn execute_in_order(&self, plans: Vec<&Planned<'a>>) -> Vec<(Group<'a>, Executed<'a>)> {
        let mut results = Vec::new();
        let mut failed_host = None;
        for planned in plans {
            let executed = match failed_host {
                None => self.execute(planned).await,
                Some(name) => Err(Error::new(
                    Kind::Guard,
                    format!("not changed, because the restart of {name} has failed"),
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

    /// Takes the lock, plans again, and executes the fresh plan. Fails if this plan does more than
    /// the `shown` one, because the hosts have changed while the user answered.
    async fn execute(&self, shown: &Planned<'a>) -> Executed<'a> {
        let (group, inventory) = (shown.group, self.request.desired.inventory);
        let progress = self.progress(group);
        let work = async |fleet: &Fleet| {
            let mut fresh = self.plan(group, fleet).await?;
            if shown.is_postponed {
                fresh.postpone_start();
            }
            if fresh.plan.exceeds(&shown.plan) {
                return Err(plan::outdated());
            }
            let mut run = Run::new(inventory, &fresh.plan, fleet, &progress);
            run.healthy_within =
                role::healthy_within(fresh.plan.role, self.change.healthy_within());
            match group {
                Group::Nodes => self.change.execute(run).await?,
                Group::Service(host) => {
                    run.execute().await?;
                    self.context
                        .ui
                        .step(&host.name, if shown.is_postponed { "prepared" } else { "done" });
                }
            }
            Ok(fresh)
        };
        let fleet = self.connect(group).await?;
        self.lock_wait.hold(self.context, inventory, &fleet, self.command, &progress, work).await
    }

    /// Returns the open connections to the nodes, or a new connection to a service. No connection to a
    /// service stays open while the user answers, because there can be hundreds.
    async fn connect(&self, group: Group<'_>) -> Result<Fleet> {
        let Group::Service(host) = group else { return Ok(self.nodes.clone()) };
        if self.context.interrupt.is_requested() {
            return Err(Error::new(Kind::Stopped, "stopped before this host"));
        }
        role::report::connect(self.request.desired.inventory, host).await
    }

    /// Returns the progress display of `group`. A service gets only one line, because many work at
    /// once.
    fn progress(&self, group: Group<'_>) -> Progress {
        if let Group::Nodes = group {
            return job::progress(self.context);
        }
        let ui = self.context.ui.clone();
        let progress = Progress::new(move |event| {
            if let Event::Step { host, text } = event {
                ui.tick(&host, &text);
            }
        });
        job::until_interrupted(self.context, progress)
    }

    fn parallel(&self) -> usize {
        cluster::parallel(self.context, self.request.desired.inventory)
    }
}
