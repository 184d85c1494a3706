//! Plans each operation for a single gateway or monitor, using the same steps as for nodes.

use api::messages::{Message, Verb, message};
use api::service::Access;
use hosts::{Host, Inventory, Role};

use super::installed::{
    check_installed, has_unconfirmed_rollback, restart_steps, rollback_steps, rollback_target,
};
use super::{
    Goal, HostPlan, Operation, Plan, Quorum, Request, Risk, RiskKind, Step, Transition, draining,
    needs_stop, operators, reboot, receivers,
};
use crate::artifacts::custom_files::{self, Wanted};
use crate::discovery::facts::{AllFacts, Data, Facts};
use crate::error::{Error, Kind, Result};
use crate::remote::diagnosis;
use crate::{digest, layout, role};

/// Returns the plan for one gateway or monitor. The request's inventory must list only cluster
/// members in `hosts`. `all_facts` must include `host`'s current state.
pub(super) fn plan(request: &Request<'_>, host: &Host, all_facts: &AllFacts) -> Result<Plan> {
    let (inventory, facts) = (request.desired.inventory, &all_facts[&host.id]);
    let is_claimed = check_deploy_dir(inventory, host, facts)?;
    let mut host_plan = HostPlan::untouched(host, facts);
    let mut notes = Vec::new();
    let goal = match request.operation {
        Operation::Up { .. } => {
            if let Some(issue) = facts.problems.first() {
                return Err(diagnosis::of(host, issue).into_error());
            }
            check_data_dir(host, facts)?;
            host_plan = draining::plan_up(&request.desired, host, facts)?;
            host_plan.steps.extend((!is_claimed).then_some(Step::Claim));
            receivers::add_steps(&mut host_plan, inventory, host, facts)?;
            notes.extend(send_custom_files(&mut host_plan, host, facts)?);
            ensure_data_dir_moves_alone(host, facts, &host_plan)?;
            operators::record_change(&mut host_plan, all_facts);
            Goal::Inventory
        }
        Operation::Reload | Operation::ReplaceCa | Operation::Member(_) => {
            send_access(&mut host_plan, inventory, host, all_facts)?;
            Goal::Reloaded
        }
        Operation::Restore { .. } => {
            send_access(&mut host_plan, inventory, host, all_facts)?;
            // A restore also restarts the services stopped by the preceding `stop --all`.
            if facts.installed.has_settings() && !facts.supervisor.is_held_stopped {
                host_plan.steps.extend(start_step(host, facts)?);
            }
            Goal::Reloaded
        }
        Operation::Start => {
            host_plan.steps.extend(start_step(host, facts)?);
            Goal::Started
        }
        Operation::Restart => {
            host_plan.steps = restart_steps(host, facts)?;
            Goal::Restarted
        }
        Operation::RollBack => {
            let follows_nodes =
                request.nodes_release.as_ref().is_some_and(|it| returns_to(it, facts));
            if request.has_selection || follows_nodes || has_unconfirmed_rollback(facts) {
                roll_back(&mut host_plan, all_facts)?;
            } else if let (Some(target), Some(active)) =
                (&request.nodes_release, facts.active_release())
                && target != active
            {
                let name = &host.name;
                notes.push(message!(
                    "{name} stays on release {active}, because undoing its last change would not \
                     take it to the nodes' release {target}. To install that one, set `binary` \
                     under [cluster] to your own copy of it, and run ",
                    Verb::Up.on(name).with(format!("--allow {}", RiskKind::Downgrade))
                ));
            }
            Goal::Restarted
        }
        Operation::Reboot { own_machine } => {
            reboot::ensure_not_local(host, facts, own_machine)?;
            host_plan.steps = reboot::steps(host, facts, Host::NO_ID)?;
            host_plan.is_excluded = reboot::stays_stopped(facts);
            Goal::Restarted
        }
        Operation::Stop { .. } => {
            host_plan.steps.extend(needs_stop(facts).then_some(Step::Stop));
            request.stop_goal()
        }
        Operation::Destroy => {
            if is_claimed {
                check_data_dir(host, facts)?;
                let incarnation =
                    facts.data_dir.identity().map(|identity| identity.incarnation.clone());
                host_plan.steps.extend(needs_stop(facts).then_some(Step::Stop));
                host_plan.steps.push(Step::Wipe { incarnation, old_data: Vec::new() });
            }
            Goal::Stopped
        }
        Operation::RequireTls | Operation::Users | Operation::Finish | Operation::Skip { .. } => {
            Goal::Inventory
        }
    };
    let problem = facts.service_status.as_ref().and_then(|status| status.problem.as_ref());
    let name = &host.name;
    let note = |problem| message!("{name} is not healthy: {problem}").about(name);
    notes.extend(problem.filter(|_| host_plan.steps.is_empty()).map(note));
    if matches!(request.operation, Operation::Reload) && receivers::await_deployment(host, facts) {
        let up = Verb::Up.on(name);
        notes.push(message!(
            "{name} keeps its alert receivers until ",
            up,
            " applies `alertmanager_config`"
        ));
    }
    // `restart` never drains: it is how an operator closes all connections and stops all draining
    // processes.
    let is_deployment = host_plan.restarts() && !matches!(request.operation, Operation::Restart);
    if is_deployment
        && host.role() == Role::Gateway
        && let Err(why) = draining::keep_clients(&mut host_plan, facts)
    {
        notes.push(message!("restarting {name} closes its connections because {why}").about(name));
        notes.extend(draining::notes(name, facts));
    }
    Ok(Plan {
        role: host.role(),
        goal,
        notes,
        hosts: vec![host_plan],
        quorum: Quorum::MayBeLost,
        ..Plan::empty(inventory)
    })
}

/// Adds the steps that send the reloadable settings to an installed gateway or monitor: the member
/// addresses, their CA, and the alert receivers.
fn send_access(
    host_plan: &mut HostPlan,
    inventory: &Inventory,
    host: &Host,
    all_facts: &AllFacts,
) -> Result<()> {
    let facts = &all_facts[&host.id];
    if !facts.installed.has_settings() {
        return Ok(());
    }
    let wanted = role::settings::settings_toml(inventory, host)?;
    let (_, access) = config::split_node_toml(&wanted);
    if facts.installed.files.get(layout::ACCESS) != Some(&digest::of_bytes(access.as_bytes())) {
        host_plan.steps.push(Step::WriteAccess { reloads: facts.service_status.is_some() });
    }
    host_plan.node_toml = facts.settings.text.clone() + access;
    receivers::add_steps(host_plan, inventory, host, facts)?;
    if receivers::await_deployment(host, facts) {
        host_plan.steps.retain(|step| *step != Step::ChangeReceivers);
        host_plan.node_toml = facts.settings.text.clone() + host_plan.access_toml();
    }
    operators::record_change(host_plan, all_facts);
    Ok(())
}

/// Adds the step that sends a monitor its custom files, if they have changed. Returns a note if
/// this machine does not have them.
fn send_custom_files(
    host_plan: &mut HostPlan,
    host: &Host,
    facts: &Facts,
) -> Result<Option<Message>> {
    let Some(monitor) = host.monitor() else { return Ok(None) };
    match custom_files::read(monitor, &facts.installed.custom_files)? {
        Wanted::Known(files) => {
            let manifest = custom_files::manifest(&files);
            if facts.installed.custom_files != manifest {
                host_plan.steps.push(Step::WriteCustomFiles { names: manifest.names });
            }
            Ok(None)
        }
        Wanted::Unknown(path) => {
            let (name, path) = (&host.name, path.display());
            Ok(Some(message!(
                "{name} keeps all its custom files, because this machine cannot read {path}"
            )))
        }
    }
}

fn start_step(host: &Host, facts: &Facts) -> Result<Option<Step>> {
    if facts.process.is_some() {
        return Ok(None);
    }
    check_installed(host, facts)?;
    Ok(Some(Step::Start))
}

/// Returns whether a rollback would take a service from another release to `release`.
pub(crate) fn returns_to(release: &str, facts: &Facts) -> bool {
    facts.active_release() != Some(release)
        && rollback_target(facts).is_some_and(|previous| previous.deployment.release == release)
}

/// Adds the steps that roll a service back to its previous release, or finish an interrupted
/// rollback.
fn roll_back(host_plan: &mut HostPlan, all_facts: &AllFacts) -> Result<()> {
    let facts = &all_facts[&host_plan.id];
    if has_unconfirmed_rollback(facts) {
        host_plan.steps.push(Step::Confirm);
        return Ok(());
    }
    let previous = rollback_target(facts).ok_or_else(|| {
        Error::new(Kind::Guard, "cannot roll back to the previous release")
            .because("this host has no previous release or settings to roll back to")
    })?;
    host_plan.deployment = Some(previous.deployment.clone());
    host_plan.steps = rollback_steps(facts, previous);
    operators::record_rollback(host_plan, all_facts);
    Ok(())
}

/// Fails if a plan gives a working service a new data directory together with a new release or
/// other settings. The host cannot roll back to another data directory, so a failure would leave the
/// service down.
fn ensure_data_dir_moves_alone(host: &Host, facts: &Facts, plan: &HostPlan) -> Result<()> {
    let is_working = facts.service_status.as_ref().is_some_and(|it| it.problem.is_none());
    if !is_working || !facts.installed.has_settings() || facts.settings.has_data_dir_of(host) {
        return Ok(());
    }
    let other_settings = |text: &str| {
        let settings = config::split_node_toml(text).0;
        let mut values = role::settings::named_values(settings).unwrap_or_default();
        values.retain(|(name, _)| !["data_dir", "socket"].contains(name));
        values
    };
    if other_settings(&facts.settings.text) == other_settings(&plan.node_toml)
        && facts.active_release() == plan.release.as_ref().map(|release| release.name())
    {
        return Ok(());
    }
    Err(Error::new(
        Kind::Guard,
        "cannot change data_dir together with the release or other settings",
    )
    .because(format!("the {} could not be rolled back if it failed", host.role()))
    .hint("apply the other changes with the previous data_dir first, then change data_dir"))
}

/// Returns true if the deploy directory belongs to this gateway or monitor, and false if it is
/// unused. Fails if it belongs to something else.
fn check_deploy_dir(inventory: &Inventory, host: &Host, facts: &Facts) -> Result<bool> {
    let own_mark = digest::of_bytes(role::settings::owner_marker(inventory, host).as_bytes());
    match facts.installed.files.get(layout::COMPANION) {
        Some(mark) if *mark == own_mark => Ok(true),
        None if facts.installed.files.is_empty() && facts.process.is_none() => Ok(false),
        _ => Err(Error::new(Kind::Guard, format!("cannot use {}", host.deploy_dir.display()))
            .because(format!("this directory does not belong to a {} of this cluster", host.role()))
            .hint("choose a different deploy_dir in the inventory")),
    }
}

/// Fails unless the data directory is empty or belongs to a service, because `destroy` deletes its
/// contents.
fn check_data_dir(host: &Host, facts: &Facts) -> Result<()> {
    let cause = match &facts.data_dir.content {
        Data::Blank => return Ok(()),
        Data::Identity(identity) if identity.id == Host::NO_ID => return Ok(()),
        Data::Unavailable { why } | Data::Broken { output: why } => why,
        Data::Identity(_) | Data::Unidentified { .. } => {
            "this directory contains another application's files"
        }
    };
    Err(Error::new(Kind::Guard, format!("cannot use {}", host.data_dir.display()))
        .because(cause)
        .hint("choose an empty directory as data_dir in the inventory"))
}

/// Returns the risks specific to gateways and the monitor. [`Plan::find_risks`] finds the rest.
pub(super) fn risks(
    request: &Request<'_>,
    host: &Host,
    facts: &Facts,
    host_plan: &HostPlan,
) -> Vec<Risk> {
    let mut risks = Vec::new();
    // `stop` and `destroy` ask their own question.
    let is_meant_to_stop = matches!(request.operation, Operation::Stop { .. } | Operation::Destroy);
    let stops = (host_plan.restarts() && !host_plan.keeps_clients())
        || host_plan.reboots()
        || host_plan.steps.contains(&Step::Stop);
    if !is_meant_to_stop
        && stops
        && role::restart_disconnects(host.role(), facts.service_status.as_ref())
    {
        let remedy = if draining::is_at_limit(host_plan, facts) {
            "to keep the other connections open, first restart the applications that are \
             connected to the oldest draining process"
        } else {
            super::reboot::STOP_APPLICATIONS_HINT
        };
        risks.push(
            RiskKind::Disconnect.risk(
                "restarts gateways that have clients, which closes their connections",
                remedy,
            ),
        );
    }
    // Check the receivers directly instead of relying on the history, which has no entry for a
    // receiver set by the first `up`.
    let remedy = match request.operation {
        // A rollback keeps `access.toml`, so its transition does not include those receivers.
        Operation::RollBack
            if facts.settings.service_access.as_ref().is_some_and(Access::has_receivers) =>
        {
            None
        }
        Operation::RollBack => Some(
            "a rollback does not bring back earlier receivers: put them in the inventory, and run \
             `paxosctl up` instead",
        ),
        _ => Some(
            "your inventory is probably outdated: get the latest version, for example with \
             `git pull`",
        ),
    };
    if let Some(remedy) = remedy.filter(|_| host_plan.transition.removes_last_receiver()) {
        let effect = "removes the last alert receiver, so no one will be notified of alerts";
        risks.push(RiskKind::UndoOthers.risk(effect, remedy));
    }
    if !host_plan.steps.is_empty() && serves_other_nodes(request, facts) {
        risks.push(RiskKind::OtherCluster.risk(
            "acts on gateways or a monitor that serve nodes other than those in the inventory",
            "a second cluster on the same machines needs its own name and its own ports",
        ));
    }
    risks
}

/// Returns whether the service is configured with node addresses, none of which is in the
/// inventory or belongs to its members. This can happen if the inventory was copied from another cluster and still lists that
/// cluster's services.
fn serves_other_nodes(request: &Request<'_>, facts: &Facts) -> bool {
    let node_addresses = match (&facts.service_status, request.operation) {
        (Some(status), _) => &status.nodes,
        // These operations deliberately point a stopped service at different nodes.
        (None, Operation::Member(_) | Operation::Restore { .. }) => return false,
        (None, _) => {
            &Vec::from_iter(facts.settings.service_access.iter().flat_map(role::settings::nodes_in))
        }
    };
    let is_used_by_service = |it: &Host| {
        node_addresses.contains(&it.client_endpoint())
            || node_addresses.contains(&it.http_endpoint())
    };
    !node_addresses.is_empty()
        && !node_addresses.iter().any(|address| request.member_addresses.contains(address))
        && !request.desired.inventory.hosts.iter().any(is_used_by_service)
}

impl Plan {
    /// Returns whether a service may still receive its reloadable settings after the operator
    /// declines the risks. Without the new members or the new CA, a gateway would soon be unable to
    /// reach any node.
    pub fn may_reload_despite_risks(&self) -> bool {
        self.risks.iter().all(|risk| match risk.kind {
            RiskKind::OtherCluster | RiskKind::VolatileStorage => false,
            // Allow this only for gateways. A monitor's reloadable settings include its alert
            // receivers, so a reload could undo another operator's change to them.
            RiskKind::UndoOthers => self.role == Role::Gateway,
            _ => true,
        })
    }

    /// Removes a gateway's or monitor's start or restart from the plan. The service still receives
    /// the release binary and the member list, but a monitor keeps its receivers.
    pub fn postpone_start(&mut self, all_facts: &AllFacts) {
        self.risks.retain(|risk| risk.kind.postponement_reason().is_none());
        self.versions.clear();
        for host in &mut self.hosts {
            host.steps.retain(|step| {
                matches!(
                    step,
                    Step::Upload { .. } | Step::WriteAlertSecrets | Step::WriteAccess { .. }
                )
            });
            host.deployment = None;
            host.transition = Transition::default();
            if host.steps.iter().any(|it| matches!(it, Step::WriteAccess { .. })) {
                // The release is uploaded but not activated, so it must not appear in the history.
                let release = host.release.take();
                host.node_toml = all_facts[&host.id].settings.text.clone() + host.access_toml();
                operators::record_change(host, all_facts);
                host.release = release;
            }
        }
    }
}
