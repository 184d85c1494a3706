//! Takes every command that changes hosts through its list of [`stages`].
//!
//! The nodes share one plan and one lock. Each change of the members, the users and each service
//! have their own. The services change last, because their settings depend on the nodes' members
//! and CA. They are planned from a prediction of these, so that the operator reviews everything
//! before anything changes.

mod applied;
mod encryption;
pub mod initial_ca;
mod members;
mod planning;
mod review;
mod rollout;
mod services;
pub mod stages;
mod unreachable;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use api::admin::SilenceChange;
use api::messages::Message;
use hosts::Inventory;
use tokio::time::Instant;

pub use self::applied::Applied;
pub use self::members::renew_id;
use self::planning::{Survey, Unplanned};
use self::stages::Stage;
use crate::discovery::facts::AllFacts;
use crate::error::{Error, Result};
use crate::execute::locking::Locking;
use crate::execute::run::{BOOT_TIMEOUT, CATCH_UP_TIMEOUT, HEALTH_TIMEOUT};
use crate::plan::{Group, Operation, Plan, Request, Risk, Step};
use crate::progress::Progress;
use crate::remote::fleet::{Fleet, in_parallel};
use crate::role::report;

/// Digests of the plans besides the nodes', by the name of the service or the stage. A saved plan is valid while they match.
pub type ServicePins = BTreeMap<String, String>;

/// The command that runs a [`Driver`]. It does all prompting and printing.
#[expect(async_fn_in_trait, reason = "a command runs in one task")]
pub trait Operator {
    /// Shows one plan for the nodes, or those of services. `failed_count` services could not be planned.
    fn show(&self, plans: &[GroupPlan<'_>], failed_count: usize);
    /// Fails unless the operator accepts all these risks.
    fn accept(&self, risks: &BTreeSet<Risk>) -> Result<()>;
    /// Asks whether to execute the plans for the nodes, or those of services.
    fn confirm(&self, plans: &[GroupPlan<'_>]) -> Result<()>;
    fn notify(&self, notice: Notice<'_>);
    fn progress(&self, group: Group<'_>) -> Progress;
    fn is_interrupted(&self) -> bool;
    /// Called under the lock, right before the nodes change. Fails if something that the operator
    /// was told has become untrue, other than the plan.
    async fn recheck(&self, _nodes: &Fleet) -> Result<()> {
        Ok(())
    }
}

/// What a [`Driver`] tells the operator, besides its plans and their steps.
pub enum Notice<'a> {
    Warnings(Vec<Message>),
    /// The nodes use the CAs with these certificates, which belong in this file.
    CaInUse(&'a Path, &'a str),
    Silenced(&'a SilenceChange),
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
    /// For the members and the users, this differs from the command's operation.
    pub operation: Operation<'a>,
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

    /// Returns what must not change between saving this plan and executing it. Its notes, and
    /// whether a member has to catch up, change without an operator.
    fn pin(&self) -> Vec<String> {
        let mut plan = Plan { notes: Vec::new(), ..self.plan.clone() };
        for host in &mut plan.hosts {
            host.steps.retain(|step| *step != Step::CatchUp);
        }
        plan.lines()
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

#[derive(Clone)]
pub struct Options<'a> {
    /// The command as the operator would type it, for the audit log.
    pub command: String,
    /// The command that resumes an interrupted run, if a hint should name it.
    pub resume: Option<Message>,
    /// Maximum number of services to work on at a time.
    pub parallel: usize,
    /// Until when to wait for another command to finish.
    pub lock_deadline: Option<Instant>,
    /// Whether to go on without the nodes that cannot be read.
    pub skips_unreachable: bool,
    /// How long a process has to become healthy after it starts.
    pub health_timeout: Duration,
    /// Maximum time from a reboot until the host has started its process.
    pub boot_timeout: Duration,
    /// Maximum time for a new member to copy the data.
    pub catch_up_timeout: Duration,
    /// From the saved plan that the command executes, if any.
    pub saved_service_pins: Option<&'a ServicePins>,
    /// The alerts to silence for `stop`.
    pub silence: Option<SilenceChange>,
}

impl Options<'_> {
    pub fn new(command: String, parallel: usize) -> Self {
        Options {
            command,
            resume: None,
            parallel,
            lock_deadline: None,
            skips_unreachable: false,
            health_timeout: HEALTH_TIMEOUT,
            boot_timeout: BOOT_TIMEOUT,
            catch_up_timeout: CATCH_UP_TIMEOUT,
            saved_service_pins: None,
            silence: None,
        }
    }
}

pub struct Driver<'a, 'o, O> {
    request: Request<'a>,
    nodes: Fleet,
    operator: &'o O,
    options: Options<'o>,
    /// What the hosts reported at the start.
    survey: Survey<'a>,
    /// `nodes`, and the members that have left the inventory.
    with_departing: Fleet,
    /// The nodes' facts, with the members as they will be.
    predicted: AllFacts,
    /// The inventory with the nodes' members and CA: first as predicted, then as they are.
    for_services: Option<Inventory>,
    /// The plans that have not been executed yet, in the order of their execution.
    plans: Vec<GroupPlan<'a>>,
    unplanned: Vec<Unplanned<'a>>,
    /// True if the users can be read only after the nodes have started.
    are_users_pending: bool,
    has_silenced: bool,
}

impl<'a, 'o, O: Operator> Driver<'a, 'o, O> {
    /// `nodes` has the connections to the nodes, if [`Request::needs_nodes`].
    pub fn new(request: Request<'a>, nodes: &Fleet, operator: &'o O, options: Options<'o>) -> Self {
        Driver {
            request,
            nodes: nodes.clone(),
            operator,
            options,
            survey: Survey::default(),
            with_departing: nodes.clone(),
            predicted: AllFacts::new(),
            for_services: None,
            plans: Vec::new(),
            unplanned: Vec::new(),
            are_users_pending: false,
            has_silenced: false,
        }
    }

    pub async fn run(mut self) -> Result<Applied<'a>> {
        let mut applied = Applied::new(&self.request);
        let mut outcome = Ok(());
        for &stage in stages::of(self.request.operation) {
            outcome = Box::pin(self.run_stage(stage, &mut applied)).await;
            if outcome.is_err() || (stage == Stage::Review && self.request.is_dry_run) {
                break;
            }
        }
        // Even after a failure, some nodes may have started.
        self.expire_silences(outcome.is_ok(), &applied).await;
        outcome.map(|()| applied)
    }

    async fn run_stage(&mut self, stage: Stage, applied: &mut Applied<'a>) -> Result<()> {
        match stage {
            Stage::FindDepartedServices => self.find_departed_services().await,
            Stage::CheckCustomFiles => self.check_custom_files().await,
            Stage::PlanNodes => self.plan_nodes(applied).await,
            Stage::PlanMembers => self.plan_members(applied).await,
            Stage::PlanUsers => self.plan_users(applied).await,
            Stage::PlanServices => self.plan_services(applied).await,
            Stage::Review => self.review_all(applied),
            Stage::Silence => self.silence().await,
            Stage::ChangeUsers => self.change_users(applied).await,
            Stage::ChangeMembers => self.change_members(applied).await,
            Stage::ChangeNodes => self.change_nodes(applied).await,
            Stage::ChangeUsersOfStartedNodes => self.change_users_of_started_nodes(applied).await,
            Stage::ChangeServices => self.change_services(applied).await,
            Stage::FinishEncryption => self.finish_encryption(applied).await,
        }
    }

    /// Returns a driver for a part of this command that is an `operation` of its own.
    fn for_operation(&self, operation: Operation<'a>, nodes: &Fleet) -> Driver<'a, 'o, O> {
        let request = Request { operation, ..self.request.clone() };
        Driver::new(request, nodes, self.operator, self.options.clone())
    }

    /// Removes the plans that match `filter` from those to execute, and returns them.
    fn take_plans(&mut self, filter: impl Fn(&GroupPlan<'_>) -> bool) -> Vec<GroupPlan<'a>> {
        self.plans.extract_if(.., |it| filter(it)).collect()
    }

    /// Returns the request with the inventory that the services are configured from.
    fn request_for(&self, group: Group<'_>) -> Request<'_> {
        let mut request = self.request.clone();
        if let (Group::Service(_), Some(inventory)) = (group, &self.for_services) {
            request.desired.inventory = inventory;
        }
        request
    }

    fn locking<'s>(&'s self, progress: &'s Progress) -> Locking<'s> {
        Locking {
            inventory: self.request.desired.inventory,
            operator: &self.request.operator,
            command: &self.options.command,
            deadline: self.options.lock_deadline,
            progress,
        }
    }

    fn warn(&self, text: Message) {
        self.operator.notify(Notice::Warnings(vec![text]));
    }
}
