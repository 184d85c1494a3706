//! The result of an operation, and its report.

use std::collections::BTreeMap;

use api::format::some_names;
use api::messages::Command;
use deploy::plan::{Group, Plan, Request, RiskKind};
use hosts::Host;
use serde_json::{Value, json};

use super::Planned;
use crate::cluster;
use crate::error::{Error, Result};
use crate::job::{Context, merge};

pub struct Applied<'a> {
    /// The executed plan for the nodes. If nothing was changed, this is the plan that was shown.
    pub plan: Plan,
    /// The entry in the audit logs of the nodes. `None` if no node was changed.
    pub audit_id: Option<String>,
    selected_nodes: Vec<&'a Host>,
    /// One error for each selected node that could not be reached or read.
    skipped_nodes: Vec<Error>,
    /// The plans of the services that differed, by name.
    service_plans: BTreeMap<String, Plan>,
    /// True if the work on a service has begun.
    pub(super) has_changed_services: bool,
    /// One error for each service that is not done.
    pub(super) failed_services: Vec<Error>,
    /// The services whose start or restart is still to do, by the risk that the user has not allowed.
    pub(super) postponed: BTreeMap<RiskKind, Vec<String>>,
}

impl<'a> Applied<'a> {
    pub(super) fn new(request: &Request<'a>) -> Applied<'a> {
        Applied {
            plan: Plan::empty(request.desired.inventory),
            audit_id: None,
            selected_nodes: request.selected_nodes(),
            skipped_nodes: Vec::new(),
            service_plans: BTreeMap::new(),
            has_changed_services: false,
            failed_services: Vec::new(),
            postponed: BTreeMap::new(),
        }
    }

    /// Notes a plan before it is shown.
    pub(super) fn note_planned(&mut self, planned: &Planned<'_>) {
        match planned.group {
            Group::Nodes => self.note_plan_of_nodes(planned),
            Group::Service(_) if planned.plan.is_empty() => {}
            Group::Service(host) => {
                self.service_plans.insert(host.name.clone(), planned.plan.clone());
            }
        }
    }

    /// Notes an executed plan of the nodes. For a service, the report keeps the plan that was shown.
    pub(super) fn note_executed(&mut self, planned: &Planned<'_>, audit_id: String) {
        if let Group::Nodes = planned.group {
            self.note_plan_of_nodes(planned);
            self.audit_id = Some(audit_id);
        }
    }

    fn note_plan_of_nodes(&mut self, planned: &Planned<'_>) {
        self.plan = planned.plan.clone();
        self.skipped_nodes = cluster::of_selected(&self.selected_nodes, planned.unasked.clone());
    }

    /// Applies the stage's rule for failures: only a failure of the nodes ends the operation.
    pub(super) fn fail(&mut self, group: Group<'_>, error: Error) -> Result<()> {
        let Group::Service(host) = group else { return Err(error) };
        self.failed_services.push(error.on(&*host.name));
        Ok(())
    }

    pub fn differs(&self) -> bool {
        self.plan.differs() || !self.service_plans.is_empty()
    }

    /// For operations that succeed without some hosts. Turns the failures of services into warnings.
    pub fn tolerate_failures(&mut self, context: &Context) {
        self.skipped_nodes.clear();
        if !self.failed_services.is_empty() {
            context.ui.warn_all(self.failed_services.drain(..).map(|error| error.message()));
            context.ui.hint(
                "when these hosts work, `paxosctl up --no-restart` sends them the new members",
            );
        }
    }

    /// Prints the result of the command. `extra_json` has further fields for the JSON output. Returns true if
    /// the caller should print what to do next.
    pub fn report(
        &self,
        context: &Context,
        command: impl Into<Command>,
        extra_json: Value,
    ) -> bool {
        let command = command.into();
        if self.audit_id.is_none() && !self.plan.is_empty() && !context.json() {
            context.ui.say("dry run: nothing was changed");
        }
        let postponed = Vec::from_iter(self.postponed.values().flatten());
        let what_was_done = match postponed.len() {
            0 => command.to_string(),
            count => format!("{command}, except on {}", some_names(&postponed, count)),
        };
        let should_say_next = context.report(
            &what_was_done,
            self.audit_id.as_deref(),
            merge(self.json(context), extra_json),
        );
        for (risk, names) in &self.postponed {
            let follow_up = command.clone().on_all(names).with(format!("--allow {risk}"));
            context.ui.say(format!("still to do: {} {follow_up}", context.ui.paxosctl));
        }
        should_say_next
    }

    /// Returns the fields for `-o json`. There, the services are called `companions`.
    fn json(&self, context: &Context) -> Value {
        let mut json = json!({ "dry_run": context.global.dry_run });
        if !self.selected_nodes.is_empty() {
            json["summary"] = json!(self.plan.summary());
            json["changes"] = json!(self.plan.named_changes());
            json["steps"] = json!(self.plan.schedule());
            json["plan"] = json!(self.plan);
        }
        if !self.service_plans.is_empty() {
            let describe = |(name, plan): (&String, &Plan)| json!({ "name": name, "steps": plan.schedule(), "risks": plan.risks });
            json["companions"] = self.service_plans.iter().map(describe).collect();
        }
        if self.has_changed_services {
            json["changed"] = true.into();
        }
        if !self.postponed.is_empty() {
            json["postponed"] = self.postponed.values().flatten().cloned().collect();
        }
        merge(json, cluster::skipped_json(&self.errors()))
    }

    fn errors(&self) -> Vec<Error> {
        [&self.skipped_nodes[..], &self.failed_services].concat()
    }

    /// Returns an error unless all selected hosts are done.
    pub fn into_result(self) -> Result<()> {
        let is_partly_done =
            self.has_changed_services && self.service_plans.len() > self.failed_services.len();
        if self.selected_nodes.is_empty() && !is_partly_done {
            // No host is done, so do not report the errors as a partial success.
            return Error::merge(self.errors());
        }
        cluster::except_on(self.errors())
    }
}
