//! Takes every command that changes hosts through the same phases: see [`Driver::run`].
//!
//! The nodes share one plan and one lock, and each service has its own. The services change after
//! the nodes, because their settings depend on the nodes' members and CA. They are planned from a
//! prediction of these, so that the operator reviews everything before anything changes.

mod applied;
mod encryption;
mod planning;
mod review;
mod rollout;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hosts::Inventory;

pub use self::applied::Applied;
use self::review::Refusal;
use crate::discovery::facts::AllFacts;
use crate::error::{Error, Result};
use crate::execute::run::Run;
use crate::plan::{Group, Plan, Request, Risk};
use crate::progress::Progress;
use crate::remote::fleet::{Fleet, in_parallel};
use crate::role::report;

/// Digests of the services' state and plans, by name. A saved plan is valid while they match.
pub type ServicePins = BTreeMap<String, String>;

/// The command that runs a [`Driver`]. It does all prompting and printing.
#[expect(async_fn_in_trait, reason = "a command runs in one task")]
pub trait Operator {
    /// Drafts the nodes' plan. `errors` has one entry for each host that could not be read.
    fn draft(&self, request: &Request<'_>, facts: &AllFacts, errors: &[Error]) -> Result<Plan>;
    /// Sets the CA in `inventory` to the one that the nodes use.
    fn use_ca(&self, inventory: &mut Inventory, node_facts: &AllFacts);
    /// Shows the nodes' plan, or those of services. `failed_count` services could not be planned.
    fn show(&self, plans: &[GroupPlan<'_>], failed_count: usize);
    /// Fails unless the operator accepts all these risks.
    fn accept(&self, risks: &BTreeSet<Risk>) -> Result<()>;
    /// Asks whether to execute the nodes' plan, or those of services.
    fn confirm(&self, plans: &[GroupPlan<'_>]) -> Result<()>;
    fn notify(&self, notice: Notice<'_>);
    fn progress(&self, group: Group<'_>) -> Progress;
    fn is_interrupted(&self) -> bool;
    /// Whether the operator still wants to wait for another command to finish.
    fn may_wait(&self) -> bool;
    /// Waits as long as it may for the operator lock to be free.
    async fn wait_for_lock(&self, fleet: &Fleet);
    /// Runs `work` under the operator lock. Also returns the id in the audit log.
    async fn with_lock<T>(
        &self,
        fleet: &Fleet,
        progress: &Progress,
        work: impl AsyncFn(&Fleet) -> Result<T>,
    ) -> Result<(String, T)>;
    /// Called before each set of plans is executed.
    async fn before_execution(&self);
    async fn execute_on_nodes(&self, run: Run<'_>) -> Result<()>;
}

/// What a [`Driver`] tells the operator, besides its plans and their steps.
pub enum Notice<'a> {
    Warnings(Vec<api::messages::Message>),
    /// Another command has changed the hosts since they were read.
    Replanning,
    /// The nodes are as the command wants them. The services come next.
    NodesDone,
    ChangingServices(&'a [GroupPlan<'a>]),
    ServiceDone {
        name: &'a str,
        is_postponed: bool,
    },
    /// A set of plans has been executed, or has failed.
    ExecutionEnded,
    /// The operator did not allow the nodes to reject plaintext.
    PlaintextRemains,
}

/// The plan for all nodes or for one service, and the state that it is based on.
#[derive(Clone)]
pub struct GroupPlan<'a> {
    pub group: Group<'a>,
    pub plan: Plan,
    pub facts: AllFacts,
    /// One error for each host that could not be reached or read.
    host_errors: Vec<Error>,
    /// See [`Plan::postpone_start`].
    is_postponed: bool,
}

impl GroupPlan<'_> {
    fn is_for_nodes(&self) -> bool {
        matches!(self.group, Group::Nodes)
    }

    fn postpone_start(&mut self) {
        self.plan.postpone_start(&self.facts);
        self.is_postponed = true;
    }
}

/// Logs in to the services that `request` plans first. A command can do that while it logs in to
/// the nodes.
pub async fn log_in_to_services(request: &Request<'_>, parallel: usize) {
    let log_in = async |host| drop(report::connect(request.desired.inventory, host).await);
    in_parallel(planning::reviewed_services(request), parallel, log_in).await;
}

pub struct Options<'a> {
    /// Maximum number of services to work on at a time.
    pub parallel: usize,
    /// How long a process has to become healthy after it starts.
    pub health_timeout: Duration,
    /// Maximum time from a reboot until the host has started its process.
    pub boot_timeout: Duration,
    /// From the saved plan that the command executes, if any.
    pub saved_service_pins: Option<&'a ServicePins>,
}

pub struct Driver<'a, 'o, O> {
    request: Request<'a>,
    nodes: &'o Fleet,
    operator: &'o O,
    options: Options<'o>,
    /// The inventory with the nodes' members and CA: first as predicted, then as they are.
    for_services: Option<Inventory>,
}

impl<'a, 'o, O: Operator> Driver<'a, 'o, O> {
    /// `nodes` has the connections to the nodes, if [`Request::needs_nodes`].
    pub fn new(
        request: Request<'a>,
        nodes: &'o Fleet,
        operator: &'o O,
        options: Options<'o>,
    ) -> Self {
        Driver { request, nodes, operator, options, for_services: None }
    }

    pub async fn run(mut self) -> Result<Applied<'a>> {
        let mut applied = Applied::new(&self.request);

        // Read all hosts, and plan without touching any.
        let survey = self.survey().await;
        let nodes = self.plan_nodes(&survey, &mut applied).await?;
        self.for_services = Some(self.predict_inventory(&survey, nodes.first()));
        let (services, unplanned) = self.plan_services(survey, &mut applied).await;

        // Review everything. A risk that is not accepted ends the command here.
        self.operator.show(&nodes, 0);
        self.operator.show(&services, unplanned.len());
        self.ensure_matches_saved_plan(&applied)?;
        if self.request.is_dry_run {
            return applied.fail_all(unplanned).map(|()| applied);
        }
        let plans = self.review([nodes, services].concat(), Refusal::EndsCommand, &mut applied)?;
        let (nodes, services) = plans.into_iter().partition(GroupPlan::is_for_nodes);

        // Change the nodes. A failure ends the command.
        self.execute_until_done(nodes, &mut applied).await?;
        self.operator.notify(Notice::NodesDone);

        // Change the services. A failure cancels only the remaining restarts.
        if applied.audit_id.is_some() && self.request.operation.sends_members() {
            self.for_services = Some(self.read_inventory().await);
        }
        let services = self.complete_service_plans(services, unplanned, &mut applied).await?;
        self.execute_until_done(services, &mut applied).await?;

        self.finish_encryption(&mut applied).await?;
        Ok(applied)
    }

    /// Returns the request with the inventory that the services are configured from.
    fn request_for(&self, group: Group<'_>) -> Request<'_> {
        let mut request = self.request.clone();
        if let (Group::Service(_), Some(inventory)) = (group, &self.for_services) {
            request.desired.inventory = inventory;
        }
        request
    }
}
