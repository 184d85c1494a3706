//! The stages of `up` that apply the inventory's users.

use super::planning::Observed;
use super::review::Refusal;
use super::{Applied, Driver, GroupPlan, Operator};
use crate::artifacts::passwords;
use crate::discovery::facts::{self, AllFacts};
use crate::error::Result;
use crate::manage::users::Nodes;
use crate::plan::{Group, Membership, Operation, Plan, has_started, membership_of, users};
use crate::remote::fleet::Fleet;

impl<O: Operator> Driver<'_, '_, O> {
    pub(super) async fn plan_users(&mut self, applied: &mut Applied<'_>) -> Result<()> {
        let Observed { facts, errors, .. } = &self.survey.nodes;
        let inventory = self.request.desired.inventory;
        if self.request.has_selection || !users::are_declared(inventory, facts) {
            return Ok(());
        }
        passwords::read(inventory)?;
        let serving_count = facts::statuses(facts).filter(|it| it.leader.is_some()).count();
        let member_count =
            facts.keys().filter(|id| membership_of(**id, facts) == Membership::Member).count();
        // Two nodes must agree on the users.
        self.are_users_pending = serving_count < member_count.clamp(1, 2);
        if self.are_users_pending && has_started(facts) {
            return Ok(());
        }
        let plan = self.draft_users(&self.nodes, facts).await?;
        applied.other_users.clone_from(&plan.notes);
        let (group, operation) = (Group::Nodes, Operation::Users);
        let (facts, host_errors) = (facts.clone(), errors.clone());
        let planned =
            [GroupPlan { group, operation, plan, facts, host_errors, is_postponed: false }];
        if planned[0].plan.differs() {
            applied.record_stage("the users", &planned);
            let index = if self.are_users_pending { self.plans.len() } else { 0 };
            self.plans.splice(index..index, planned);
        }
        Ok(())
    }

    /// Reads the users, and plans their changes. A cluster that has never started has none.
    pub(super) async fn draft_users(&self, fleet: &Fleet, facts: &AllFacts) -> Result<Plan> {
        let inventory = self.request.desired.inventory;
        let mut found =
            users::Found { passwords: passwords::read(inventory)?, ..Default::default() };
        if has_started(facts) {
            let is_member = |id| membership_of(id, facts) == Membership::Member;
            let nodes = Nodes::of(fleet, |id| is_member(id) && facts.contains_key(&id));
            let current = nodes.read().await?;
            if current.list.users.iter().any(|user| user.fingerprints.len() > 1) {
                found.connections =
                    nodes.count_connections(&current, &nodes.members(&current)).await;
            }
            found.list = current.list;
        }
        Ok(users::plan(inventory, facts, &found, &self.request.operator))
    }

    pub(super) async fn change_users(&mut self, applied: &mut Applied<'_>) -> Result<()> {
        if self.are_users_pending {
            return Ok(());
        }
        let plans = self.take_plans(|it| matches!(it.operation, Operation::Users));
        let driver = self.for_operation(Operation::Users, &self.nodes);
        let mut part = Applied::new(&driver.request);
        driver.execute_until_done(plans, &mut part).await?;
        applied.record_part(&part);
        Ok(())
    }

    /// The plan for a new cluster's users has been reviewed. That for a stopped cluster's is new.
    pub(super) async fn change_users_of_started_nodes(
        &mut self,
        applied: &mut Applied<'_>,
    ) -> Result<()> {
        if !std::mem::take(&mut self.are_users_pending) {
            return Ok(());
        }
        if has_started(&self.survey.nodes.facts) {
            let driver = self.for_operation(Operation::Users, &self.nodes);
            let mut part = Applied::new(&driver.request);
            let mut plans = driver.replan(vec![Group::Nodes], &mut part).await?;
            applied.other_users.clone_from(&part.plan.notes);
            plans.retain(|it| !it.plan.is_empty());
            self.operator.show(&plans, 0);
            self.plans.extend(driver.review(plans, Refusal::EndsCommand, &mut part)?);
        }
        self.change_users(applied).await
    }
}
