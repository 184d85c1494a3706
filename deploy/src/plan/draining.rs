//! Decides whether a gateway process can *drain* during an upgrade: it keeps serving its existing
//! clients while a new process accepts new connections.

use api::messages::{Message, message};
use api::service::Status;
use hosts::Host;

use super::{DesiredState, HostPlan, Step, up};
use crate::discovery::differences::Values;
use crate::discovery::facts::Facts;
use crate::error::Result;

/// The maximum number of draining gateway processes, each of which may use as much memory as the
/// active process. A rollback may exceed this by one, so that the last upgrade can always be
/// undone.
const DRAINING_MAX: usize = 2;

/// Plans `up` for a gateway or monitor. A running gateway keeps its current host agent, because
/// replacing the agent would terminate all of the gateway's processes. The new agent is installed
/// by the next `up` that has to stop or start the gateway anyway.
pub(super) fn plan_up(desired: &DesiredState<'_>, host: &Host, facts: &Facts) -> Result<HostPlan> {
    if let Some(process) = &facts.process
        && facts.supervisor.can_start_alongside
    {
        let mut same_agent = facts.clone();
        same_agent.offered_agent.clone_from(&process.deployment.agent);
        same_agent.supervisor.is_outdated = false;
        let plan = up::host_plan(desired, host, &same_agent, None)?;
        let stops = plan.steps.contains(&Step::Stop)
            || (plan.restarts() && why_cannot_drain(&plan, facts).is_some());
        if !stops {
            return Ok(plan);
        }
    }
    up::host_plan(desired, host, facts, None)
}

/// Changes the gateway restart in an upgrade or rollback plan so that it keeps client connections
/// open, or returns why that is impossible.
pub(super) fn keep_clients(plan: &mut HostPlan, facts: &Facts) -> Result<(), &'static str> {
    if let Some(why) = why_cannot_drain(plan, facts) {
        return Err(why);
    }
    for step in &mut plan.steps {
        if let Step::Restart { keeps_clients, .. } = step {
            *keeps_clients = true;
        }
    }
    Ok(())
}

/// Returns whether the gateway has too many draining processes for this plan to add another.
pub(super) fn is_at_limit(plan: &HostPlan, facts: &Facts) -> bool {
    plan.new_unconfirmed_deployment().is_some_and(|unconfirmed| {
        facts.supervisor.draining_count >= DRAINING_MAX + usize::from(unconfirmed.is_rollback)
    })
}

/// Returns one note for each draining process of the gateway `name`, oldest first.
pub(super) fn notes(name: &str, facts: &Facts) -> Vec<Message> {
    let processes = facts.service_status.iter().flat_map(Status::draining).take(DRAINING_MAX + 1);
    processes.map(|it| message!("{name}: draining ", it.describe()).about(name)).collect()
}

fn why_cannot_drain(plan: &HostPlan, facts: &Facts) -> Option<&'static str> {
    let (Some(process), Some(status)) = (&facts.process, &facts.service_status) else {
        return Some("it is not responding");
    };
    let Some(unconfirmed) = plan.new_unconfirmed_deployment() else {
        return Some("its binary was modified");
    };
    let (old, new) = (&process.deployment, &unconfirmed.deployment);
    let settings = match &facts.installed.previous {
        Some(previous) if unconfirmed.is_rollback => &previous.text,
        _ => &plan.node_toml,
    };
    let wanted = Values::parse(settings);
    let changes = |name: &str| facts.settings.values.setting(name) != wanted.setting(name);
    if !status.can_share_ports {
        Some("its socket in data_dir is missing")
    } else if facts.supervisor.unconfirmed.is_some() {
        Some("another deployment is still unconfirmed")
    } else if is_at_limit(plan, facts) {
        Some("two draining processes from earlier upgrades still have clients")
    } else if changes("listen.client") || changes("listen.http") {
        Some("its addresses are changing")
    } else if !facts.supervisor.can_start_alongside
        || old.agent != new.agent
        || old.setup != new.setup
    {
        Some("its service definition or paxos-host is changing")
    } else {
        None
    }
}
