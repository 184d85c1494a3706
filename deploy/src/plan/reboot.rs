//! Plans `restart --reboot`. Fails before the first reboot if any node would not come back up.

use api::messages::{Verb, message};
use hosts::{Host, Inventory};
use paxos_host::protocol::{Boot, Machine};

use super::installed::{self, check_installed};
use super::{Goal, Plan, Request, Risk, RiskKind, Step, preconditions};
use crate::discovery::facts::{AllFacts, Facts};
use crate::discovery::machine::goes_down_with;
use crate::error::{Error, Kind, Result};
use crate::remote::diagnosis;

/// Plans rebooting the machines that `hosts` run on. `local_machine` is the machine that `paxosctl`
/// is running on.
pub fn reboot(
    inventory: &Inventory,
    hosts: &[&Host],
    facts: &AllFacts,
    local_machine: &Machine,
) -> Result<Plan> {
    let mut plan =
        installed::plan(inventory, hosts, facts, Goal::Restarted, |host, host_facts| {
            ensure_not_local(host, host_facts, local_machine)?;
            let machine = machine_of(host, inventory, hosts, facts)?;
            if !stays_stopped(host_facts) {
                preconditions::ensure_can_restart(host, facts)?;
            }
            steps(host, host_facts, machine)
        })?;
    for host in plan.hosts.iter_mut().filter(|host| stays_stopped(&facts[&host.id])) {
        host.is_excluded = true;
        let name = &host.name;
        plan.notes.push(message!("an operator stopped {name}, so it stays stopped").about(name));
    }
    plan.confirm_unselected_deployments(hosts, facts);
    Ok(plan)
}

pub(super) fn ensure_not_local(host: &Host, facts: &Facts, local_machine: &Machine) -> Result<()> {
    if !goes_down_with(local_machine, &facts.machine) {
        return Ok(());
    }
    Err(cannot_reboot(host, "paxosctl is running on this machine")
        .hint("run the command on another machine, or select the other hosts with `-n`"))
}

/// Returns the steps that reboot a host of any role. Hosts with the same `machine` reboot together.
pub(super) fn steps(host: &Host, facts: &Facts, machine: u32) -> Result<Vec<Step>> {
    let reboot = Step::Reboot { machine };
    if stays_stopped(facts) {
        return Ok(vec![reboot]);
    }
    ensure_starts_at_boot(host, facts)?;
    Ok(match (&facts.process, &facts.supervisor.unconfirmed) {
        (None, _) => vec![Step::Start, reboot],
        (_, Some(_)) => vec![Step::Confirm, reboot],
        (_, None) => vec![reboot],
    })
}

/// Returns whether the machine of `service` is that of a selected node, whose plan reboots it.
/// Fails if it has a node that is not selected, because only the nodes' plan guards the quorum.
pub(crate) fn is_rebooted_with_nodes(
    request: &Request<'_>,
    service: &Host,
    machine: &Machine,
    node_facts: &AllFacts,
) -> Result<bool> {
    let goes_down = |node: &&Host| match node_facts.get(&node.id) {
        Some(facts) => goes_down_with(&facts.machine, machine),
        None => node.shares_machine_with(service),
    };
    let nodes = Vec::from_iter(request.desired.inventory.hosts.iter().filter(goes_down));
    match nodes.iter().find(|node| !request.selected.contains(node)) {
        Some(node) => Err(cannot_reboot(service, &format!("{} is on the same machine", node.name))
            .hint(message!(Verb::Reboot.on(&node.name), " reboots both"))),
        None => Ok(!nodes.is_empty()),
    }
}

pub(super) const STOP_APPLICATIONS_HINT: &str =
    "to avoid errors in the applications, stop them first";

/// Returns a risk for each gateway that goes down with a node's machine.
pub(super) fn gateway_risks(inventory: &Inventory, plan: &Plan) -> Vec<Risk> {
    let rebooted = plan.hosts.iter().filter(|it| it.reboots()).filter_map(|it| it.host(inventory));
    let rebooted = Vec::from_iter(rebooted);
    let goes_down = |gateway: &&Host| rebooted.iter().any(|it| it.shares_machine_with(gateway));
    let risk = |gateway: &Host| {
        let effect =
            format!("reboots the machine of {}, which closes its connections", gateway.name);
        RiskKind::Disconnect.risk(effect, STOP_APPLICATIONS_HINT)
    };
    inventory.gateways().filter(goes_down).map(risk).collect()
}

pub(super) fn stays_stopped(host_facts: &Facts) -> bool {
    host_facts.process.is_none() && host_facts.supervisor.is_stopped
}

/// Returns the lowest id among the hosts that share a machine with `host`. Fails unless all of them
/// are selected.
fn machine_of(
    host: &Host,
    inventory: &Inventory,
    selected: &[&Host],
    facts: &AllFacts,
) -> Result<u32> {
    let (machine, mut lowest) = (&facts[&host.id].machine, host.id);
    for other in &inventory.hosts {
        let host_facts =
            facts.get(&other.id).filter(|host_facts| goes_down_with(&host_facts.machine, machine));
        let Some(host_facts) = host_facts else { continue };
        if !goes_down_with(machine, &host_facts.machine) {
            return Err(cannot_reboot(
                host,
                &format!("{} runs in a container on this host", other.name),
            )
            .hint(
                "reboot this host manually. Both nodes go down with it, so first check with \
                 `paxosctl status` that the cluster can lose two",
            ));
        }
        if selected.iter().all(|it| it.id != other.id) {
            return Err(cannot_reboot(host, &format!("{} is on the same machine", other.name))
                .hint(format!("select both: `-n {},{}`", host.name, other.name)));
        }
        lowest = lowest.min(other.id);
    }
    Ok(lowest)
}

/// Fails unless the host would start its node automatically after a reboot.
fn ensure_starts_at_boot(host: &Host, host_facts: &Facts) -> Result<()> {
    if let Some(problem) = host_facts.problems.iter().find(|it| diagnosis::prevents_start(it)) {
        return Err(diagnosis::of(host, problem).into_error());
    }
    check_installed(host, host_facts)?;
    let (name, supervisor) = (&host.name, &host_facts.supervisor);
    let error =
        cannot_reboot(host, &format!("nothing would start the {} after the reboot", host.role()));
    if supervisor.available_boot == Boot::None {
        return Err(error.hint(message!(Verb::Check.on(name), " shows what the host needs")));
    }
    // An interrupted `stop` can leave a running node marked as stopped.
    if supervisor.boot != supervisor.available_boot || supervisor.is_stopped {
        return Err(error.hint(message!(Verb::Up.on(name), " fixes this")));
    }
    Ok(())
}

fn cannot_reboot(host: &Host, cause: &str) -> Error {
    Error::new(Kind::Guard, "cannot reboot the host").on(&*host.name).because(cause)
}
