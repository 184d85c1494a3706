//! The part of a command that changes gateways and the monitor. It begins when the nodes are done, and a host
//! that fails does not stop the others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use deploy::companions::connect;
use deploy::execute::under_lock;
use deploy::fleet::{Fleet, in_parallel};
use deploy::plan::companion::{self, Order, reword_error};
use deploy::plan::{self, Plan, Risk, RiskKind, Step};
use deploy::progress::{Event, Progress};
use deploy::run::Run;
use deploy::{alerts, cluster_state, facts, lock, preflight};
use hosts::{Host, Inventory};
use monitoring::format::{counted, some_names};
use serde_json::{Value, json};

use crate::apply::{confirm_risks, styled};
use crate::common::{self, Context};
use crate::error::{Error, Kind, Result};

/// A gateway loads no data, and its programs wait while it is on trial.
const GATEWAY_WORKS_WITHIN: Duration = Duration::from_secs(20);

pub struct Task<'a> {
    pub context: &'a Context,
    /// Orders that send the addresses of the nodes need [`only_members`].
    pub inventory: &'a Inventory,
    pub order: Order<'a>,
    /// The command, for the audit logs.
    pub command: &'a str,
    pub healthy_within: Duration,
    /// True if the user has agreed to this command already.
    pub is_confirmed: bool,
}

#[derive(Default)]
pub struct Outcome {
    /// The names and the steps of the hosts that differed.
    plans: Vec<Value>,
    has_changed: bool,
    /// One error for each host that is not done.
    pub errors: Vec<Error>,
}

/// Returns the inventory without the hosts that the nodes do not name as members.
pub async fn only_members(inventory: &Inventory, nodes: &Fleet) -> Inventory {
    let mut inventory = inventory.clone();
    if !inventory.companions.is_empty()
        && let Some(members) = cluster_state::read(nodes).await.configuration()
        && inventory.hosts.iter().any(|host| members.member(host.id).is_some())
    {
        inventory.hosts.retain(|host| members.member(host.id).is_some());
    }
    inventory
}

/// Tells all companions the new members. The command has succeeded, so failures are only warnings.
pub async fn follow(
    context: &Context,
    inventory: &Inventory,
    nodes: &Fleet,
    order: Order<'_>,
    command: &str,
) {
    if context.global.dry_run {
        return;
    }
    let members = only_members(inventory, nodes).await;
    let hosts = Vec::from_iter(&inventory.companions);
    let Outcome { errors, .. } = Task::new(context, &members, order, command).run(&hosts).await;
    if !errors.is_empty() {
        context.ui.warn_all(errors);
        context
            .ui
            .hint("when these hosts work, `paxosctl up --no-restart` sends them the new members");
    }
}

impl<'a> Task<'a> {
    pub fn new(
        context: &'a Context,
        inventory: &'a Inventory,
        order: Order<'a>,
        command: &'a str,
    ) -> Task<'a> {
        let healthy_within = Duration::from_secs(60);
        Task { context, inventory, order, command, healthy_within, is_confirmed: false }
    }

    pub async fn run(&self, hosts: &[&Host]) -> Outcome {
        let mut outcome = Outcome::default();
        if hosts.is_empty() {
            return outcome;
        }
        let plan = async |host: &Host| self.plan(&self.connect(host).await?).await;
        let mut plans = Vec::new();
        for (host, plan) in
            hosts.iter().zip(in_parallel(hosts.to_vec(), self.parallel(), plan).await)
        {
            match plan {
                Ok(plan) => plans.push((*host, plan)),
                Err(error) => outcome.errors.push(reword_error(error, host)),
            }
        }
        self.show(&plans, outcome.errors.len());
        plans.retain(|(_, plan)| !plan.is_empty());
        for (host, plan) in &plans {
            outcome
                .plans
                .push(json!({ "name": host.name, "steps": plan.schedule(), "risks": plan.risks }));
        }
        if plans.is_empty() || self.context.global.dry_run {
            return outcome;
        }
        if let Err(error) = self.confirm(&plans) {
            outcome.errors.extend(plans.iter().map(|(host, _)| error.clone().on(&*host.name)));
            return outcome;
        }
        let allowed = self.avoid_risks(&mut plans, &mut outcome);
        plans.retain(|(_, plan)| !plan.is_empty());
        outcome.has_changed = !plans.is_empty();
        outcome.errors.extend(self.execute_all(plans, &allowed).await);
        self.context.ui.finish_progress();
        outcome
    }

    fn parallel(&self) -> usize {
        common::parallel(self.context, self.inventory)
    }

    fn is_selected(&self) -> bool {
        !self.context.selection_flags().is_empty()
    }

    /// No connection stays open between the plan and its execution, because there can be hundreds.
    async fn connect(&self, host: &Host) -> Result<Fleet> {
        if self.context.interrupt.is_requested() {
            return Err(Error::new(Kind::Stopped, "stopped before this host"));
        }
        connect(self.inventory, host).await
    }

    async fn plan(&self, fleet: &Fleet) -> Result<Plan> {
        let member = &fleet.members[0];
        let facts = facts::read(member).await?;
        let plan =
            companion::plan(self.inventory, &member.host, &facts, self.order, self.is_selected())?;
        let starts = plan.hosts.iter().any(|it| it.steps.contains(&Step::Start));
        if starts && facts.process.is_none() {
            preflight::refuse_taken_ports(member).await?;
        }
        // A rollback returns to other settings than those of the inventory.
        if (starts || plan.restarts() > 0) && !matches!(self.order, Order::RollBack) {
            alerts::check_own_config(member, &facts).await?;
        }
        Ok(plan)
    }

    fn show(&self, plans: &[(&Host, Plan)], failed_count: usize) {
        let ui = &self.context.ui;
        ui.warn_all(plans.iter().flat_map(|(_, plan)| &plan.notes));
        if self.context.json() || plans.is_empty() {
            return;
        }
        let mut groups: BTreeMap<Vec<String>, Vec<&str>> = BTreeMap::new();
        for (host, plan) in plans.iter().filter(|(_, plan)| !plan.is_empty()) {
            groups.entry(plan.lines_for(host)).or_default().push(&host.name);
        }
        for (lines, names) in &groups {
            ui.data_wrapped(format!(
                "\nPlan for {}:\n{}",
                names.join(", "),
                styled(self.context, lines)
            ));
        }
        if groups.is_empty() {
            let failed = match failed_count {
                0 => String::new(),
                count => format!(" {} could not be planned.", counted(count, "other host")),
            };
            ui.data_wrapped(format!("No changes for {}.{failed}", names(plans)));
        }
    }

    fn confirm(&self, plans: &[(&Host, Plan)]) -> Result<()> {
        let verb = match self.order {
            _ if self.is_confirmed => return Ok(()),
            Order::Up(_) | Order::Follow | Order::Resume | Order::Start => return Ok(()),
            Order::Restart | Order::RollBack => "Restart",
            Order::Stop => "Stop",
            Order::Remove => "Remove",
        };
        let has_gateway = plans.iter().any(|(host, _)| host.monitor().is_none());
        let effect =
            if has_gateway { "The clients of a gateway lose their connections. " } else { "" };
        self.context.ui.confirm(&format!("{effect}{verb} {}?", names(plans)))
    }

    /// Asks about each risk, and takes the refused ones out of the plans. Returns the allowed kinds.
    fn avoid_risks(&self, plans: &mut [(&Host, Plan)], outcome: &mut Outcome) -> Vec<RiskKind> {
        let mut allowed = self.context.global.allow.clone();
        for risk in BTreeSet::from_iter(plans.iter().flat_map(|(_, plan)| &plan.risks)) {
            if confirm_risks(self.context, &BTreeSet::from([risk.clone()])).is_ok() {
                allowed.push(risk.kind);
            }
        }
        let mut avoided = Vec::new();
        for (host, plan) in plans {
            let Some(Risk { kind, .. }) = plan.avoid_risks(&allowed) else { continue };
            let state = match kind {
                RiskKind::Disconnect => "not restarted, because it has clients",
                RiskKind::UndoStop => "not started, because an operator has stopped it",
                _ => "not changed, because it works for other nodes",
            };
            let error =
                Error::new(Kind::Guard, format!("{state}; `--allow {kind}` does it anyway"))
                    .on(&*host.name);
            // A busy or a stopped gateway is a normal state, which must not fail each update of the nodes.
            let is_failure = self.is_selected() || kind == RiskKind::OtherCluster;
            if is_failure { outcome.errors.push(error) } else { avoided.push(error) }
        }
        self.context.ui.warn_all(avoided);
        allowed
    }

    /// Restarts come one by one, so that a bad release hits the programs of one machine only. So does the work
    /// on one machine, whose accounts and crontabs allow one change at a time.
    async fn execute_all(&self, plans: Vec<(&Host, Plan)>, allowed: &[RiskKind]) -> Vec<Error> {
        let (restarts, others): (Vec<_>, Vec<_>) =
            plans.into_iter().partition(|(_, plan)| plan.restarts() > 0);
        let execute = async |host: &Host, plan: &Plan| {
            self.execute(host, plan, allowed).await.err().map(|error| reword_error(error, host))
        };
        let addresses = BTreeSet::from_iter(others.iter().map(|(host, _)| &host.address));
        let on_machine = async |address: &String| {
            let mut errors = Vec::new();
            for (host, plan) in others.iter().filter(|(host, _)| host.address == *address) {
                errors.extend(execute(host, plan).await);
            }
            errors
        };
        let mut errors =
            in_parallel(Vec::from_iter(addresses), self.parallel(), on_machine).await.concat();
        let mut failed = None;
        for (host, plan) in &restarts {
            if let Some(name) = failed {
                let doing = format!("not changed, because the restart of {name} has failed");
                errors.push(Error::new(Kind::Guard, doing).on(&*host.name));
            } else if let Some(error) = execute(host, plan).await {
                failed = matches!(error.kind, Kind::Remote | Kind::Partly).then_some(&host.name);
                errors.push(error);
            }
        }
        errors
    }

    async fn execute(&self, host: &Host, shown: &Plan, allowed: &[RiskKind]) -> Result<()> {
        let fleet = self.connect(host).await?;
        let alone = Inventory { hosts: vec![host.clone()], ..self.inventory.clone() };
        let ui = self.context.ui.clone();
        let progress = common::until_interrupted(
            self.context,
            Progress::new(move |event| {
                if let Event::Step { host, text } = event {
                    ui.tick(&host, &text);
                }
            }),
        );
        let work = async |fleet: &Fleet| {
            let mut plan = self.plan(fleet).await?;
            plan.avoid_risks(allowed);
            if plan.exceeds(shown) || plan.restarts() < shown.restarts() {
                return Err(plan::outdated());
            }
            let mut run = Run::new(&alone, &plan, fleet, &progress);
            run.healthy_within = match host.monitor() {
                Some(_) => self.healthy_within,
                None => self.healthy_within.min(GATEWAY_WORKS_WITHIN),
            };
            run.execute().await
        };
        lock::await_last_requests(&fleet, &progress).await;
        under_lock(&alone, &fleet, self.command, &progress, work).await?;
        self.context.ui.step(&host.name, "done");
        Ok(())
    }
}

fn names(plans: &[(&Host, Plan)]) -> String {
    some_names(plans.iter().map(|(host, _)| &host.name), plans.len())
}

impl Outcome {
    pub fn differs(&self) -> bool {
        !self.plans.is_empty()
    }

    /// Adds the errors of the nodes that the command has skipped.
    pub fn with_skipped(mut self, nodes: Vec<Error>) -> Outcome {
        self.errors.splice(..0, nodes);
        self
    }

    /// Returns further fields for the JSON result of the command.
    pub fn json(&self) -> Value {
        let mut json = common::skipped_json(&self.errors);
        if self.differs() {
            json["companions"] = json!(self.plans);
        }
        if self.has_changed {
            json["changed"] = true.into();
        }
        json
    }

    /// Ends a command for which only companions were selected.
    pub fn finish(self, context: &Context, command: &str) -> Result<()> {
        context.report(command, None, self.json());
        let is_partly_done = self.has_changed && self.plans.len() > self.errors.len();
        if is_partly_done { common::except_on(self.errors) } else { Error::merge(self.errors) }
    }
}
