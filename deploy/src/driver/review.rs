//! Gets the operator's consent to the plans and their risks.

use std::collections::{BTreeMap, BTreeSet};

use api::messages::message;

use super::planning::{Unplanned, reviewed_services};
use super::{Applied, Driver, GroupPlan, Notice, Operator};
use crate::error::Result;
use crate::plan::{self, Group, Operation, Risk, RiskKind, Stage};

/// What happens if the operator does not consent to a service's plan.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Refusal {
    /// Nothing has changed yet, and nothing will.
    EndsCommand,
    /// The nodes have changed, so the other services must still follow them.
    SkipsService,
}

impl<'a, O: Operator> Driver<'a, '_, O> {
    /// A risk that is not accepted ends the command here.
    pub(super) fn review_all(&mut self, applied: &mut Applied<'_>) -> Result<()> {
        let plans = std::mem::take(&mut self.plans);
        let (nodes, services) = plans.split_at(plans.partition_point(GroupPlan::is_for_nodes));
        // "No changes" would be wrong beside a plan for the members or the users.
        for planned in nodes.iter().filter(|it| nodes.len() == 1 || it.plan.differs()) {
            self.operator.show(std::slice::from_ref(planned), 0);
        }
        self.operator.show(services, self.unplanned.len());
        self.ensure_matches_saved_plan(applied)?;
        if self.request.is_dry_run {
            return applied.fail_all(std::mem::take(&mut self.unplanned));
        }
        self.plans = self.review(plans, Refusal::EndsCommand, applied)?;
        Ok(())
    }

    fn ensure_matches_saved_plan(&self, applied: &Applied<'_>) -> Result<()> {
        let Some(saved) = self.options.saved_service_pins else { return Ok(()) };
        let names = BTreeSet::from_iter(saved.keys().chain(applied.service_pins.keys()));
        let changed =
            names.into_iter().filter(|it| saved.get(*it) != applied.service_pins.get(*it));
        // Only the name of a stage has a space.
        let describe =
            |name: &String| if name.contains(' ') { name.clone() } else { format!("host {name}") };
        plan::ensure_unchanged(&Vec::from_iter(changed.map(describe)))
    }

    /// Asks about the risks and then about the plans. Returns the plans as they may be executed.
    pub(super) fn review(
        &self,
        plans: Vec<GroupPlan<'a>>,
        refusal: Refusal,
        applied: &mut Applied<'_>,
    ) -> Result<Vec<GroupPlan<'a>>> {
        let mut answers: BTreeMap<BTreeSet<Risk>, Result<()>> = BTreeMap::new();
        let mut ask_once = |risks| {
            answers.entry(risks).or_insert_with_key(|risks| self.operator.accept(risks)).clone()
        };
        // One prompt names all risks, so a script learns all that it has to allow.
        if refusal == Refusal::EndsCommand {
            ask_once(plans.iter().flat_map(|it| self.split_risks(it).1).collect())?;
        }
        let mut accepted = Vec::new();
        for mut planned in plans {
            let (postponable, unavoidable) = self.split_risks(&planned);
            if refusal == Refusal::SkipsService
                && let Err(error) = ask_once(unavoidable)
            {
                applied.fail(planned.group, error)?;
                if !planned.plan.may_reload_despite_risks() {
                    continue;
                }
                planned.postpone_start();
            } else if let Some(&Risk { kind, .. }) = postponable.first()
                && ask_once(postponable).is_err()
            {
                self.postpone(&mut planned, kind, applied);
            }
            accepted.push(planned);
        }
        for is_for_nodes in [true, false] {
            let is_asked =
                |it: &&GroupPlan<'_>| it.is_for_nodes() == is_for_nodes && !it.plan.is_empty();
            let asked = Vec::from_iter(accepted.iter().filter(is_asked).cloned());
            match self.operator.confirm(&asked) {
                Err(error) if refusal == Refusal::SkipsService && !is_for_nodes => {
                    applied.fail_all(asked.iter().map(|it| (it.group, error.clone())).collect())?;
                    accepted.retain(GroupPlan::is_for_nodes);
                }
                answer => answer?,
            }
        }
        Ok(accepted)
    }

    /// Returns the risks that leaving out a service's start avoids, and the others. If the operator
    /// has selected the service, its start is the purpose of the command and is never left out.
    fn split_risks(&self, planned: &GroupPlan<'_>) -> (BTreeSet<Risk>, BTreeSet<Risk>) {
        let may_postpone = !planned.is_for_nodes() && !self.request.has_selection;
        let risks = planned.plan.risks.iter().filter(|_| !planned.plan.is_empty()).cloned();
        risks.partition(|risk| may_postpone && risk.kind.postponement_reason().is_some())
    }

    fn postpone(&self, planned: &mut GroupPlan<'_>, risk: RiskKind, applied: &mut Applied<'_>) {
        planned.postpone_start();
        let name = &planned.plan.hosts[0].name;
        // An operator who stopped a service wants it stopped, but a gateway that keeps its old
        // release is unfinished work.
        if risk == RiskKind::Disconnect && matches!(self.request.operation, Operation::Up { .. }) {
            applied.postponed_upgrades.push(name.clone());
        } else if let Some(why) = risk.postponement_reason() {
            self.operator.notify(Notice::Warnings(vec![message!("{name}: {why}").about(name)]));
        }
        applied.postponed.entry(risk).or_default().push(name.clone());
    }

    /// Returns the services' plans once the nodes are done. A service is planned and reviewed again
    /// if it needs more than was predicted, or if the nodes' change may have made it plannable.
    pub(super) async fn complete_service_plans(
        &self,
        reviewed: Vec<GroupPlan<'a>>,
        unplanned: Vec<Unplanned<'a>>,
        applied: &mut Applied<'_>,
    ) -> Result<Vec<GroupPlan<'a>>> {
        let has_changed = applied.audit_id.is_some() && self.request.operation.sends_members();
        let is_outdated = |reviewed: &GroupPlan<'_>| {
            self.draft(reviewed.group, &reviewed.facts, &[]).map_or(true, |mut plan| {
                if reviewed.is_postponed {
                    plan.postpone_start(&reviewed.facts);
                }
                plan.exceeds(&reviewed.plan)
            })
        };
        let (outdated, mut plans): (Vec<_>, Vec<_>) =
            reviewed.into_iter().partition(|it| has_changed && is_outdated(it));
        let mut groups = Vec::from_iter(outdated.iter().map(|it| it.group));
        if reviewed_services(&self.request).is_empty() {
            groups = self.request.groups(Stage::Services);
        }
        for (group, error) in unplanned {
            // For example, a gateway takes over the previous port of a node.
            let may_work_now = has_changed && error.login.is_none();
            match may_work_now && self.options.saved_service_pins.is_none() {
                true => groups.push(group),
                false => applied.fail(group, error)?,
            }
        }
        plans.extend(self.plan_and_review(groups, applied).await?);
        Ok(plans)
    }

    pub(super) async fn plan_and_review(
        &self,
        groups: Vec<Group<'a>>,
        applied: &mut Applied<'_>,
    ) -> Result<Vec<GroupPlan<'a>>> {
        let failed_before = applied.failed_services.len();
        let plans = self.replan(groups, applied).await?;
        self.operator.show(&plans, applied.failed_services.len() - failed_before);
        self.review(plans, Refusal::SkipsService, applied)
    }
}
