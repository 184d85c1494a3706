//! The outcome of an operation.

use std::collections::BTreeMap;

use api::messages::Message;
use hosts::{Host, Inventory};

use super::planning::Unplanned;
use super::{GroupPlan, ServicePins};
use crate::digest;
use crate::error::{Error, Kind, Result};
use crate::plan::{Group, Plan, Request, RiskKind};

pub struct Applied<'a> {
    /// The plan that was executed on the nodes or, if nothing changed, the plan that was shown.
    pub plan: Plan,
    /// The ID of the entry in the nodes' audit logs. `None` if no node was changed.
    pub audit_id: Option<String>,
    pub selected_nodes: Vec<&'a Host>,
    /// One error for each selected node that could not be reached or read.
    pub skipped_nodes: Vec<Error>,
    /// The plans for the users and for each change of the members, as they were shown.
    pub stage_plans: Vec<Plan>,
    /// The hosts whose members `up` has removed, as far as it could reach them.
    pub removed_hosts: Vec<Host>,
    /// How the members and the users still differ from the inventory after `up`.
    pub other_members: Vec<Message>,
    pub other_users: Vec<Message>,
    /// The non-empty service plans, by service name.
    pub service_plans: BTreeMap<String, Plan>,
    /// What a saved plan records about each service that could be planned.
    pub service_pins: ServicePins,
    /// True once execution has started for any service.
    pub has_changed_services: bool,
    /// One error for each service that did not complete.
    pub failed_services: Vec<Error>,
    /// Names of the services whose start or restart was postponed, grouped by the risk that the
    /// user declined.
    pub postponed: BTreeMap<RiskKind, Vec<String>>,
    /// The gateways in `postponed` that `up` did not upgrade. They make the command partly done.
    pub postponed_upgrades: Vec<String>,
}

impl<'a> Applied<'a> {
    pub(super) fn new(request: &Request<'a>) -> Applied<'a> {
        Applied {
            plan: Plan::empty(request.desired.inventory),
            audit_id: None,
            selected_nodes: request.selected_nodes(),
            skipped_nodes: Vec::new(),
            stage_plans: Vec::new(),
            removed_hosts: Vec::new(),
            other_members: Vec::new(),
            other_users: Vec::new(),
            service_plans: BTreeMap::new(),
            service_pins: ServicePins::new(),
            has_changed_services: false,
            failed_services: Vec::new(),
            postponed: BTreeMap::new(),
            postponed_upgrades: Vec::new(),
        }
    }

    /// Records a plan before it is shown.
    pub(super) fn record_planned(&mut self, planned: &GroupPlan<'_>) {
        match planned.group {
            Group::Nodes => self.record_node_plan(planned),
            Group::Service(host) => {
                let (state, lines) =
                    (planned.facts[&host.id].digest_for_plan(), planned.plan.lines());
                let pin = digest::of_bytes(format!("{state} {lines:?}").as_bytes());
                self.service_pins.insert(host.name.clone(), pin);
                if !planned.plan.is_empty() {
                    self.service_plans.insert(host.name.clone(), planned.plan.clone());
                }
            }
        }
    }

    /// Records the plans of the stage `name` before they are shown.
    pub(super) fn record_stage(&mut self, name: &str, plans: &[GroupPlan<'_>]) {
        if !plans.is_empty() {
            let lines = Vec::from_iter(plans.iter().flat_map(|it| it.pin()));
            self.service_pins.insert(name.to_owned(), digest::of_bytes(lines.concat().as_bytes()));
            self.stage_plans.extend(plans.iter().map(|it| it.plan.clone()));
        }
    }

    /// Records the outcome of a part of the command that ran as an operation of its own.
    pub(super) fn record_part(&mut self, part: &Applied<'_>) {
        self.audit_id = part.audit_id.clone().or(self.audit_id.take());
    }

    /// Records and returns the plans among `outcomes`. Returns the failures without recording them.
    pub(super) fn record_all<'g>(
        &mut self,
        outcomes: Vec<(Group<'g>, Result<GroupPlan<'g>>)>,
    ) -> (Vec<GroupPlan<'g>>, Vec<Unplanned<'g>>) {
        let (mut plans, mut unplanned) = (Vec::new(), Vec::new());
        for (group, outcome) in outcomes {
            match outcome {
                Ok(planned) => {
                    self.record_planned(&planned);
                    plans.push(planned);
                }
                Err(error) => unplanned.push((group, error)),
            }
        }
        (plans, unplanned)
    }

    /// Records the executed node plan and its audit log ID. Does nothing for a service, because the
    /// output always uses the service plan that the user was shown.
    pub(super) fn record_executed(&mut self, planned: &GroupPlan<'_>, audit_id: String) {
        if let Group::Nodes = planned.group {
            self.record_node_plan(planned);
            self.audit_id = Some(audit_id);
        }
    }

    fn record_node_plan(&mut self, planned: &GroupPlan<'_>) {
        self.plan = planned.plan.clone();
        let is_selected = |error: &&Error| {
            self.selected_nodes.iter().any(|host| error.host.as_deref() == Some(&host.name))
        };
        self.skipped_nodes = planned.host_errors.iter().filter(is_selected).cloned().collect();
    }

    /// Handles a failure in the host group `group`. A node failure aborts the operation; a service
    /// failure is only recorded.
    pub(super) fn fail(&mut self, group: Group<'_>, error: Error) -> Result<()> {
        let Group::Service(host) = group else { return Err(error) };
        self.failed_services.push(error.on(&*host.name));
        Ok(())
    }

    pub(super) fn fail_all(&mut self, failures: Vec<Unplanned<'_>>) -> Result<()> {
        failures.into_iter().try_for_each(|(group, error)| self.fail(group, error))
    }

    pub fn has_failed_on(&self, service: Option<&Host>) -> bool {
        let name = service.map(|host| host.name.as_str());
        self.failed_services.iter().any(|error| error.host.as_deref() == name)
    }

    pub(super) fn has_reached_nodes_and_gateways(&self, inventory: &Inventory) -> bool {
        self.skipped_nodes.is_empty()
            && !inventory.gateways().any(|it| self.has_failed_on(Some(it)))
    }

    /// Returns whether the operation left no service unfinished.
    pub fn is_complete(&self) -> bool {
        self.postponed_upgrades.is_empty() && self.failed_services.is_empty()
    }

    /// Fails if `up` has left members or users that differ from the inventory.
    pub fn ensure_no_difference_remains(&self) -> Result<()> {
        let differences = [&self.other_members[..], &self.other_users].concat();
        if differences.is_empty() {
            return Ok(());
        }
        let error = Error::new(Kind::Partly, "the cluster still differs from the inventory");
        Err(Error { hints: differences, ..error })
    }

    pub fn has_differences(&self) -> bool {
        self.plan.differs() || !self.stage_plans.is_empty() || !self.service_plans.is_empty()
    }
}
