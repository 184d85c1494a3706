//! The stages of `up` that add, promote, replace and remove members.

use api::messages::{Message, message};
use hosts::{Inventory, Role};
use rules::rule;

use super::{Applied, Driver, GroupPlan, Operator};
use crate::discovery::facts::AllFacts;
use crate::discovery::{cluster_state, departed, facts};
use crate::error::Result;
use crate::plan::member::listed::{self, Edit};
use crate::plan::{
    DesiredState, Group, MemberChange, Operation, Request, member, membership_notes,
};
use crate::remote::fleet::Fleet;

/// Gives the host `name` the id with which `member rebuild` replaces its node.
pub async fn renew_id(inventory: &mut Inventory, fleet: &mut Fleet, name: &str) -> Result<()> {
    let (found, errors) = facts::survey(fleet).await;
    let id = member::id_for_rebuild(&DesiredState::without_release(inventory), &found, name)
        .map_err(|error| cluster_state::explain(error, &facts::by_node(&found), &errors))?;
    for host in inventory.hosts.iter_mut().filter(|host| host.name == name) {
        host.id = id;
    }
    fleet.take_ids_of(inventory);
    Ok(())
}

impl<'a, O: Operator> Driver<'a, '_, O> {
    pub(super) async fn plan_members(&mut self, applied: &mut Applied<'_>) -> Result<()> {
        let (inventory, mut facts) = (self.request.desired.inventory, self.predicted.clone());
        if !self.request.has_selection {
            for (member, found) in departed::connect_members(inventory, &self.nodes, &facts).await {
                facts.insert(member.host.id, found);
                self.with_departing.members.push(member);
            }
        }
        let starts_nodes = self.plans.iter().any(|it| it.plan.starts_nodes());
        let plans = match self.draft_members(&mut facts) {
            // The nodes that are down may be the obstacle, so start them.
            Err(error) if starts_nodes => {
                self.warn(message!("the members stay as they are for now: {error}"));
                Vec::new()
            }
            plans => plans?,
        };
        let before = membership_notes(inventory, &self.predicted);
        if !plans.is_empty() {
            facts.retain(|id, _| self.predicted.contains_key(id));
            self.predicted = facts;
        }
        applied.other_members = self.differences(&self.predicted);
        let last = plans.last().and_then(|it| it.plan.change.as_ref());
        if let (Some(nodes), Some(last)) = (self.plans.first_mut(), last) {
            nodes.plan.notes.retain(|note| !before.contains(note));
            nodes.plan.notes.extend(applied.other_members.clone());
            (nodes.plan.voters, nodes.plan.quorum_risk) = (last.after.len(), None);
            applied.record_planned(nodes);
        }
        applied.record_stage("the members", &plans);
        self.plans.splice(0..0, plans);
        Ok(())
    }

    /// Plans each change as if the earlier ones were done, and leaves their result in `facts`.
    fn draft_members(&self, facts: &mut AllFacts) -> Result<Vec<GroupPlan<'a>>> {
        let inventory = self.request.desired.inventory;
        listed::ensure_new_hosts_are_free(inventory, facts)?;
        let is_selected = |id| self.request.selected.iter().any(|host| host.id == id);
        let is_possible = |edit: &Edit| {
            edit.joining().is_none_or(|id| is_selected(id) && facts.contains_key(&id))
                && (edit.leaving().is_none() || !self.request.has_selection)
        };
        let edits = Vec::from_iter(listed::edits(inventory, facts).into_iter().filter(is_possible));
        let mut plans = Vec::new();
        for edit in edits {
            let (group, operation) = (Group::Nodes, Operation::Member(MemberChange::Listed(edit)));
            let request = Request { operation, ..self.request.clone() };
            let plan = request.draft(group, facts).and_then(|it| request.review(group, it, facts));
            let errors = &self.survey.nodes.errors;
            let plan =
                plan.map_err(|it| cluster_state::explain(it, &facts::by_node(facts), errors))?;
            let (facts_before, host_errors) = (facts.clone(), errors.clone());
            plans.push(GroupPlan {
                group,
                operation,
                plan,
                facts: facts_before,
                host_errors,
                is_postponed: false,
            });
            edit.predict(inventory, facts);
        }
        Ok(plans)
    }

    /// Returns how the members differ from the selected hosts.
    pub(super) fn differences(&self, facts: &AllFacts) -> Vec<Message> {
        let Request { desired, selected, has_selection, .. } = &self.request;
        let is_selected =
            |note: &Message| selected.iter().any(|it| note.subject.as_ref() == Some(&it.name));
        let mut notes = rule!(LeftoverIsReported, membership_notes(desired.inventory, facts));
        notes.retain(|note| !has_selection || is_selected(note));
        notes
    }

    /// Runs each change like a `member` command.
    pub(super) async fn change_members(&mut self, applied: &mut Applied<'_>) -> Result<()> {
        for planned in self.take_plans(|it| matches!(it.operation, Operation::Member(_))) {
            let mut driver = self.for_operation(planned.operation, &self.with_departing);
            let inventory = self.request.desired.inventory;
            driver.request.selected =
                inventory.all_hosts().filter(|it| it.role() != Role::Monitor).collect();
            let departing = planned.plan.change.as_ref().and_then(|change| change.leaves.clone());
            let mut part = Applied::new(&driver.request);
            driver.execute_until_done(vec![planned], &mut part).await?;
            applied.record_part(&part);
            if let Some(departing) = departing {
                let members = &mut self.with_departing.members;
                let removed = members.extract_if(.., |it| it.host.id == departing.id);
                applied.removed_hosts.extend(removed.map(|it| (*it.host).clone()));
            }
            // A gateway must not depend on the members that are left of those it knows. The
            // services' own stage reports one that fails.
            if rule!(GatewaysFollowEachChange, inventory.gateways().next().is_some()) {
                driver.nodes = self.nodes.clone();
                driver.change_services(&mut part).await?;
            }
        }
        Ok(())
    }
}
