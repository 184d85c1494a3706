//! Reads the hosts, and makes the plans.

use api::messages::message;
use futures_util::future::join;
use hosts::{Certificates, Host, Inventory};

use super::{Applied, Driver, GroupPlan, Notice, Operator, unreachable};
use crate::discovery::facts::{self, AllFacts, Facts};
use crate::discovery::{automatic_ca, cluster_state};
use crate::error::{Error, Kind, Result};
use crate::execute;
use crate::plan::addresses::known_addresses;
use crate::plan::{self, Group, Operation, Plan, Request, Stage, Step};
use crate::remote::fleet::{Fleet, in_parallel};
use crate::remote::lock::{self, Holder};
use crate::role::report;

/// A service that could not be planned, and why.
pub(super) type Unplanned<'a> = (Group<'a>, Error);

/// What the hosts of one group have reported.
#[derive(Clone, Default)]
pub(super) struct Observed {
    fleet: Fleet,
    pub(super) facts: AllFacts,
    pub(super) errors: Vec<Error>,
}

#[derive(Default)]
pub(super) struct Survey<'a> {
    pub(super) nodes: Observed,
    services: Vec<(&'a Host, Result<Observed>)>,
}

/// Returns the services that are planned and reviewed together with the nodes. Commands that repair
/// the cluster only tell the services about the result, so they neither wait for one nor depend on
/// one.
pub(super) fn reviewed_services<'a>(request: &Request<'a>) -> Vec<&'a Host> {
    use Operation::{Member, ReplaceCa, Restore};
    if matches!(request.operation, Member(_) | ReplaceCa | Restore { .. }) {
        return Vec::new();
    }
    let host_of = |group| if let Group::Service(host) = group { Some(host) } else { None };
    request.groups(Stage::Services).into_iter().filter_map(host_of).collect()
}

impl<'a, O: Operator> Driver<'a, '_, O> {
    async fn survey(&self) -> Survey<'a> {
        // A command that holds the nodes' lock changes the services next.
        self.wait_for_lock(Group::Nodes, &self.nodes).await;
        let observe = async |host| (host, self.observe(Group::Service(host)).await);
        let services =
            in_parallel(reviewed_services(&self.request), self.options.parallel, observe);
        let (nodes, services) = join(self.read(Group::Nodes, self.nodes.clone()), services).await;
        Survey { nodes, services }
    }

    pub(super) async fn connect(&self, group: Group<'_>) -> Result<Fleet> {
        let Group::Service(host) = group else { return Ok(self.nodes.clone()) };
        if self.operator.is_interrupted() {
            return Err(Error::new(Kind::Stopped, "stopped before reaching this host"));
        }
        report::connect(self.request.desired.inventory, host).await
    }

    /// Reads a group. If the operator wants to, first waits for another command to finish, because
    /// its changes would make the plan outdated.
    async fn observe(&self, group: Group<'_>) -> Result<Observed> {
        let fleet = self.connect(group).await?;
        self.wait_for_lock(group, &fleet).await;
        Ok(self.read(group, fleet).await)
    }

    async fn wait_for_lock(&self, group: Group<'_>, fleet: &Fleet) {
        let progress = self.operator.progress(group);
        let locking = self.locking(&progress);
        if locking.wait_until_free(fleet).await && locking.may_wait() {
            progress.notice("cluster", "the operator lock is free; planning");
        }
    }

    async fn read(&self, group: Group<'_>, fleet: Fleet) -> Observed {
        lock::await_last_requests(&fleet, &self.operator.progress(group)).await;
        let (facts, errors) = facts::survey(&fleet).await;
        Observed { fleet, facts, errors }
    }

    pub(super) async fn plan_nodes(&mut self, applied: &mut Applied<'_>) -> Result<()> {
        self.survey = self.survey().await;
        let survey = &self.survey;
        self.predicted.clone_from(&survey.nodes.facts);
        let known = known_addresses(plan::newest_configuration(&self.predicted), &self.predicted);
        self.request.member_addresses =
            known.into_values().flat_map(|it| [it.client, it.http]).collect();
        let is_full_rollback =
            matches!(self.request.operation, Operation::RollBack) && !self.request.has_selection;
        if is_full_rollback && let Some(release) = release_behind_services(survey) {
            self.request.nodes_release = Some(release.to_owned());
            return Ok(());
        }
        if self.request.groups(Stage::Nodes).is_empty() {
            return Ok(());
        }
        let planned = self.plan_to_show(Group::Nodes, survey.nodes.clone()).await?;
        let unread = survey.services.iter().filter(|(_, observed)| observed.is_err());
        let unread: Vec<&str> = unread.map(|(host, _)| host.name.as_str()).collect();
        if is_full_rollback && !unread.is_empty() {
            let names = unread.join(",");
            self.operator.notify(Notice::Warnings(vec![message!(
                "{names} cannot be reached, so this plan assumes that the last upgrade included \
                 the nodes. If it did not, roll back only the upgraded hosts with -n"
            )]));
        }
        let rolled_back = planned.plan.hosts.iter().find(|host| host.is_rollback());
        let target = rolled_back.and_then(|host| host.deployment.as_ref());
        self.request.nodes_release = target.map(|deployment| deployment.release.clone());
        applied.record_planned(&planned);
        self.plans.push(planned);
        Ok(())
    }

    pub(super) async fn plan_services(&mut self, applied: &mut Applied<'_>) -> Result<()> {
        self.for_services = Some(self.predict_inventory());
        let services = std::mem::take(&mut self.survey.services);
        let nodes = &self.survey.nodes;
        let plan = async |(host, observed): (&'a Host, Result<Observed>)| {
            let group = Group::Service(host);
            let plan = async {
                let mut planned = self.plan_to_show(group, observed?).await?;
                let machine = &planned.facts[&host.id].machine;
                if planned.plan.hosts[0].reboots()
                    && plan::is_rebooted_with_nodes(&self.request, host, machine, &nodes.facts)?
                {
                    planned.plan.hosts[0].steps.clear();
                }
                Ok(planned)
            };
            (group, plan.await)
        };
        let (plans, unplanned) =
            applied.record_all(in_parallel(services, self.options.parallel, plan).await);
        self.plans.extend(plans);
        self.unplanned = unplanned;
        Ok(())
    }

    /// Reads and plans these groups again.
    pub(super) async fn replan(
        &self,
        groups: Vec<Group<'a>>,
        applied: &mut Applied<'_>,
    ) -> Result<Vec<GroupPlan<'a>>> {
        let plan = async |group| {
            let plan = async { self.plan_to_show(group, self.observe(group).await?).await };
            (group, plan.await)
        };
        let (plans, unplanned) =
            applied.record_all(in_parallel(groups, self.options.parallel, plan).await);
        applied.fail_all(unplanned)?;
        Ok(plans)
    }

    /// Plans without the operator lock, so another command may be changing the hosts.
    async fn plan_to_show(&self, group: Group<'a>, observed: Observed) -> Result<GroupPlan<'a>> {
        let fleet = observed.fleet.clone();
        let planned = match self.plan(group, observed).await {
            Ok(planned) => planned,
            Err(error) => return Err(lock::explain(error, &fleet).await),
        };
        if self.request.is_dry_run
            && let Some(Holder { who, what, .. }) = lock::active_holder(&fleet).await
        {
            self.operator.notify(Notice::Warnings(vec![message!(
                "{who} is changing the hosts with {what:?}, so this plan may soon be outdated"
            )]));
        }
        Ok(planned)
    }

    pub(super) async fn plan_under_lock(
        &self,
        group: Group<'a>,
        fleet: &Fleet,
    ) -> Result<GroupPlan<'a>> {
        let (facts, errors) = facts::survey(fleet).await;
        self.plan(group, Observed { fleet: fleet.clone(), facts, errors }).await
    }

    /// Makes the plan for `group`, and checks that it is allowed to run.
    async fn plan(&self, group: Group<'a>, observed: Observed) -> Result<GroupPlan<'a>> {
        let Observed { fleet, facts, errors } = observed;
        if let Group::Service(_) = group {
            Error::merge(errors.clone())?;
        }
        let operation = self.request.operation;
        let plan = match operation {
            Operation::Users => self.draft_users(&fleet, &facts).await,
            _ => self.draft(group, &facts, &errors),
        };
        let plan =
            plan.map_err(|error| cluster_state::explain(error, &facts::by_node(&facts), &errors))?;
        if facts.is_empty() {
            // If no host responded, an empty plan does not mean that there is nothing to do.
            Error::merge(errors.clone())?;
        }
        if let Some(member) = fleet.service() {
            let inventory = self.request_for(group).desired.inventory;
            execute::ensure_can_start(inventory, member, &facts[&member.host.id], &plan.hosts[0])
                .await?;
        }
        Ok(GroupPlan { group, operation, plan, facts, host_errors: errors, is_postponed: false })
    }

    pub(super) fn draft(
        &self,
        group: Group<'_>,
        facts: &AllFacts,
        errors: &[Error],
    ) -> Result<Plan> {
        let request = self.request_for(group);
        let draft = match group {
            Group::Service(_) => request.draft(group, facts),
            Group::Nodes => {
                unreachable::draft(&request, facts, errors, self.options.skips_unreachable)
            }
        };
        request.review(group, draft?, facts)
    }

    /// Returns the inventory that the services will need once the plans for the nodes have run.
    fn predict_inventory(&self) -> Inventory {
        let mut inventory = self.inventory_from(&self.predicted);
        let hosts = self.plans.iter().flat_map(|it| &it.plan.hosts);
        let mut new_ca = hosts.filter(|host| host.steps.contains(&Step::WriteCa));
        let is_unknown = |tls: &hosts::Tls| {
            matches!(tls.certificates, Certificates::Automatic { from_hosts: None, .. })
        };
        if let Some(ca) = new_ca.find_map(|host| host.ca.as_ref())
            && inventory.tls.as_ref().is_none_or(is_unknown)
        {
            inventory.tls.clone_from(&self.request.desired.inventory.tls);
            if let Some(Certificates::Automatic { from_hosts, .. }) =
                inventory.tls.as_mut().map(|tls| &mut tls.certificates)
            {
                *from_hosts = Some(ca.certificate().to_owned());
            }
        }
        // In a dry run, the initial CA may not have been created yet.
        inventory.tls.take_if(|tls| match &tls.certificates {
            Certificates::Automatic { ca, from_hosts: None } | Certificates::Issued { ca, .. } => {
                self.request.is_dry_run && !ca.exists()
            }
            _ => false,
        });
        inventory
    }

    /// Reads the members and the CA that the nodes have after their change.
    pub(super) async fn read_result(&mut self, applied: &mut Applied<'_>) {
        // The nodes' plan has already reported the hosts that cannot be read.
        let (facts, _) = facts::survey(&self.nodes).await;
        self.for_services = Some(self.inventory_from(&facts));
        if let Operation::Up { .. } = self.request.operation {
            applied.other_members = self.differences(&facts);
        }
    }

    /// Returns the inventory with the CA that the nodes use. Hosts that are not members are omitted,
    /// unless that would leave none.
    fn inventory_from(&self, node_facts: &AllFacts) -> Inventory {
        let mut inventory = self.request.desired.inventory.clone();
        if !self.request.operation.sends_members() {
            return inventory;
        }
        if let Some(certificates) = automatic_ca::adopt(&mut inventory, node_facts)
            && let Some(path) = inventory.automatic_ca_file()
        {
            self.operator.notify(Notice::CaInUse(path, &certificates));
        }
        if let Some(members) = plan::newest_configuration(node_facts)
            && inventory.hosts.iter().any(|host| members.member(host.id).is_some())
        {
            inventory.hosts.retain(|host| members.member(host.id).is_some());
        }
        inventory
    }
}

/// Returns the nodes' release if some services have left it and the nodes have not, as after
/// `up -n GATEWAY` or an interrupted rollback. A rollback then concerns only those services.
fn release_behind_services<'s>(survey: &'s Survey<'_>) -> Option<&'s str> {
    let nodes = || survey.nodes.facts.values();
    let release = nodes().find_map(Facts::active_release)?;
    let is_settled = |node: &Facts| {
        node.supervisor.unconfirmed.is_none()
            && node.active_release().is_none_or(|it| it == release)
    };
    let services = survey.services.iter().flat_map(|(_, observed)| observed);
    let is_ahead =
        services.flat_map(|it| it.facts.values()).any(|it| plan::returns_to(release, it));
    (is_ahead && nodes().all(is_settled)).then_some(release)
}
