//! Plans `start`, `restart` and `rollback`. These commands use only the release and settings
//! already installed on the hosts, and need no node binary on the operator's machine.

use std::collections::BTreeSet;

use api::messages::{Verb, message};
use hosts::{Host, Inventory};
use monitoring::health;

use super::preconditions::is_prepared;
use super::{
    Activation, Goal, HostPlan, Membership, Plan, Step, lost_cluster, membership_of, operators,
    preconditions,
};
use crate::discovery::cluster_state::NodeReport;
use crate::discovery::facts::{AllFacts, Data, Facts, PreviousDeployment};
use crate::discovery::start_failure::StartFailure;
use crate::error::{Error, Kind, Result};

/// Plans starting the stopped nodes on `hosts`. Adds a note for each node that appears to be
/// frozen.
pub fn start(inventory: &Inventory, hosts: &[&Host], facts: &AllFacts) -> Result<Plan> {
    let mut plan =
        plan(inventory, hosts, facts, Goal::Started, |host, facts| match facts.process {
            Some(_) => Ok(Vec::new()),
            None => check_installed(host, facts).map(|()| vec![Step::Start]),
        })?;
    let is_unresponsive = |host_facts: &Facts| host_facts.report() == NodeReport::Unresponsive;
    let unresponsive = hosts.iter().filter(|host| facts.get(&host.id).is_some_and(is_unresponsive));
    plan.notes.extend(unresponsive.map(|host| health::frozen(&host.name).into()));
    Ok(plan)
}

/// Plans restarting the nodes on `hosts`. Nodes that are down are simply started.
pub fn restart(inventory: &Inventory, hosts: &[&Host], facts: &AllFacts) -> Result<Plan> {
    let mut plan = plan(inventory, hosts, facts, Goal::Restarted, restart_steps)?;
    plan.confirm_unselected_deployments(hosts, facts);
    Ok(plan)
}

/// Returns the steps that restart a process, or start it if it is down. Fails if its installed
/// files were modified.
pub(super) fn restart_steps(host: &Host, facts: &Facts) -> Result<Vec<Step>> {
    if facts.process.is_none() || facts.modified_part().is_some() {
        return check_installed(host, facts).map(|()| vec![Step::Start]);
    }
    // An interrupted run may have left the node's deployment unconfirmed. Confirm it first, or the
    // host will roll back to the previous release and settings.
    let confirm = facts.supervisor.unconfirmed.as_ref().map(|_| Step::Confirm);
    let restart = Step::Restart { because: Vec::new(), keeps_clients: false };
    Ok(confirm.into_iter().chain([restart]).collect())
}

/// Plans rolling back the nodes on `hosts` to the release and settings they had before their last
/// change. If only some nodes have the new release, for example after `up -n`, only those are
/// rolled back, so that all nodes end up on the same release.
pub fn roll_back(inventory: &Inventory, hosts: &[&Host], facts: &AllFacts) -> Result<Plan> {
    // Skip hosts with an unconfirmed rollback: there, `previous` is the release being rolled back
    // from, not a rollback target.
    let previous = |host: &Host| {
        facts.get(&host.id).filter(|f| !has_unconfirmed_rollback(f)).and_then(rollback_target)
    };
    let versions_in_use: BTreeSet<_> = facts.values().filter_map(current_version).collect();
    let returns_to_version_in_use =
        |host: &Host| previous(host).is_some_and(|f| versions_in_use.contains(&version_of(f)));
    // If an interrupted rollback left a selected node unconfirmed, only finish that rollback. Do
    // not move the other nodes to an even older release.
    let resumes_rollback =
        hosts.iter().any(|host| facts.get(&host.id).is_some_and(has_unconfirmed_rollback));
    let only_to_version_in_use =
        resumes_rollback || hosts.iter().any(|host| returns_to_version_in_use(host));
    let target = |host: &Host| {
        previous(host).filter(|_| !only_to_version_in_use || returns_to_version_in_use(host))
    };
    ensure_same_version(hosts, facts, target)?;
    let mut plan = plan(inventory, hosts, facts, Goal::Restarted, |host, facts| {
        if has_unconfirmed_rollback(facts) {
            return Ok(vec![Step::Confirm]);
        }
        let Some(previous) = target(host) else {
            // This node has nothing to roll back. If it is down, start it, because it may already
            // have the release that the others are rolling back to.
            let can_start = facts.process.is_none() && check_installed(host, facts).is_ok();
            return Ok(if can_start { vec![Step::Start] } else { Vec::new() });
        };
        let (previous_own_settings, _) = split_settings(&previous.text);
        let (own_settings, _) = split_settings(&facts.settings.text);
        if previous_own_settings != own_settings {
            return Err(Error::new(Kind::Guard, "cannot roll back to the previous settings")
                .on(&*host.name)
                .because(
                    "the previous settings have different ports or directories for this node, or a \
                     different cluster name",
                )
                .hint("restore the previous values in the inventory, then run `paxosctl up`"));
        }
        Ok(rollback_steps(facts, previous))
    })?;
    if plan.is_empty() {
        return Err(Error::new(Kind::Guard, "cannot roll back to the previous release")
            .because("these hosts have no previous release or settings to roll back to")
            .hint(
                "a rollback is possible only after `paxosctl up` has changed a node, and only \
                 once. To install another release, point `binary` in the inventory at it and run \
                 `paxosctl up`",
            ));
    }
    for host in &mut plan.hosts {
        host.deployment =
            facts[&host.id].installed.previous.as_ref().map(|previous| previous.deployment.clone());
        operators::record_rollback(host, facts);
    }
    plan.ensure_compatible_releases(facts)?;
    let not_rolled_back =
        hosts.iter().filter(|host| previous(host).is_some() && target(host).is_none());
    let not_rolled_back =
        not_rolled_back.map(|host| host.name.as_str()).collect::<Vec<_>>().join(",");
    if !not_rolled_back.is_empty() {
        plan.notes.push(message!(
            "the current release remains installed on {not_rolled_back}. To roll back there too, \
             run `paxosctl rollback -n {not_rolled_back}`"
        ));
    }
    plan.confirm_unselected_deployments(hosts, facts);
    Ok(plan)
}

/// Returns the steps that select the previous deployment and run it. A `Restart` step includes the
/// confirmation, so only a `Start` needs a separate `Confirm` step.
pub(super) fn rollback_steps(facts: &Facts, previous: &PreviousDeployment) -> Vec<Step> {
    let (from, to) =
        (facts.active_release().map(str::to_owned), previous.deployment.release.clone());
    let deploy = Step::Deploy { from, to, activation: Activation::Rollback };
    match facts.process {
        Some(ref node) if node.deployment.agent != previous.deployment.agent => {
            vec![
                deploy,
                Step::Restart {
                    because: vec!["the previous paxos-host".to_owned()],
                    keeps_clients: false,
                },
            ]
        }
        Some(_) => vec![deploy, Step::Restart { because: Vec::new(), keeps_clients: false }],
        None => vec![deploy, Step::Start, Step::Confirm],
    }
}

/// Fails if the nodes on `hosts` would have different releases or settings after a rollback.
/// `target` returns the release that a node rolls back to, or `None` if the node does not change.
fn ensure_same_version<'a>(
    hosts: &[&Host],
    facts: &'a AllFacts,
    target: impl Fn(&Host) -> Option<&'a PreviousDeployment>,
) -> Result<()> {
    let mut expected = None;
    for host in hosts.iter().filter(|host| membership_of(host.id, facts) == Membership::Member) {
        let Some(host_facts) = facts.get(&host.id) else { continue };
        let previous = target(host).map(version_of);
        let Some(after) = previous.or_else(|| current_version(host_facts)) else { continue };
        let (first_host, first) = expected.get_or_insert((host, after.clone()));
        if *first != after {
            return Err(Error::new(Kind::Guard, "cannot roll back all nodes to the same release")
                .on(&*host.name)
                .because(format!(
                    "the nodes would have different releases or settings: {} on {}, {} on {}",
                    first.release, first_host.name, after.release, host.name
                ))
                .hint(
                    "select the nodes to roll back with `-n`. To install another release on the \
                     other nodes, point `binary` in the inventory at it and run `paxosctl up`",
                ));
        }
    }
    Ok(())
}

/// Returns whether an interrupted command left a rollback unconfirmed on the node.
pub(super) fn has_unconfirmed_rollback(facts: &Facts) -> bool {
    facts.supervisor.unconfirmed.as_ref().is_some_and(|unconfirmed| unconfirmed.is_rollback)
}

/// Returns a node's current release, agent and shared settings, as a [`Version`].
fn current_version(facts: &Facts) -> Option<Version> {
    Some(version(
        facts.active_release()?,
        &facts.installed.current.as_ref()?.agent,
        &facts.settings.text,
    ))
}

fn version_of(previous: &PreviousDeployment) -> Version {
    version(&previous.deployment.release, &previous.deployment.agent, &previous.text)
}

/// The parts of a deployment that must be the same on all nodes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Version {
    release: String,
    agent: String,
    settings: String,
}

fn version(release: &str, agent: &str, settings: &str) -> Version {
    let (_, settings) = split_settings(settings);
    Version { release: release.to_owned(), agent: agent.to_owned(), settings }
}

/// Splits `node.toml` into node-specific settings, such as ports, and the settings that all nodes
/// share.
/// The node-specific settings are those before the first table, plus the `[listen]` table.
fn split_settings(settings: &str) -> (String, String) {
    let mut is_in_own_section = true;
    settings.lines().partition(|line| {
        if line.starts_with('[') {
            is_in_own_section = *line == "[listen]";
        }
        is_in_own_section
    })
}

/// Returns the release and settings that a rollback would restore. Returns `None` if the node
/// already uses them, or if the release is no longer on the host.
pub(super) fn rollback_target(facts: &Facts) -> Option<&PreviousDeployment> {
    let previous = facts.installed.previous.as_ref()?;
    let is_present = facts.installed.current.as_ref() == Some(&previous.deployment);
    (!is_present && facts.installed.releases.contains(&previous.deployment.release))
        .then_some(previous)
}

/// Fails unless the host has everything needed to start: an unmodified binary and settings, the
/// agent, and the data.
pub(super) fn check_installed(host: &Host, facts: &Facts) -> Result<()> {
    let up = || Verb::Up.on(&host.name);
    let role = host.role();
    let error = |cause: &str| {
        Error::new(Kind::Guard, format!("cannot start the {role}"))
            .on(&*host.name)
            .because(cause)
            .hint(message!(up(), " completes the installation"))
    };
    if is_prepared(facts) && !facts.installed.files.contains_key("members.toml") {
        return Err(error("a `restore` or `recover` was interrupted on this host")
            .hint("run the interrupted command again; `paxosctl status` shows which one"));
    }
    // Fail only if the data is missing or unavailable, or belongs to another node. For any other
    // failure, let the node try to start, so that one broken node does not keep the others down.
    if let Some(failure) = StartFailure::of(host, facts)
        && (matches!(facts.data_dir.content, Data::Blank | Data::Unavailable { .. })
            || matches!(failure, StartFailure::OtherNode { .. }))
    {
        return Err(failure.error(Kind::Guard, &format!("cannot start the {role}"), host, facts));
    }
    if !facts.installed.has_settings()
        && (facts.installed.current.is_none() || facts.modified_part().is_none())
    {
        return Err(error(&format!("no {role} is installed on this host")));
    }
    if let Some(part) = facts.modified_part() {
        return Err(error(&format!(
            "the {role} {part} was modified or deleted after installation"
        )));
    }
    if facts.supervisor.setup.is_none() {
        return Err(error(&format!("the agent that runs the {role} is missing on this host")));
    }
    if !facts.settings.has_data_dir_of(host) {
        return Err(error(
            "the data_dir in this host's settings differs from the one in the inventory",
        ));
    }
    if facts.data_dir.content == Data::Blank {
        let cause = format!("{} contains no {role} data", host.data_dir.display());
        return Err(error(&cause).hint(message!(
            "if the data is on a disk that is not mounted, mount it and run the command again. If \
             the {role} is new or has lost its disk, ",
            up(),
            " explains what to do"
        )));
    }
    Ok(())
}

/// Builds a plan by calling `steps` for each selected member. The plan also includes all other
/// running nodes, because the health checks need them.
pub(super) fn plan(
    inventory: &Inventory,
    selected: &[&Host],
    facts: &AllFacts,
    goal: Goal,
    steps: impl Fn(&Host, &Facts) -> Result<Vec<Step>>,
) -> Result<Plan> {
    let mut plan = Plan::new(inventory, facts, goal);
    for host in &inventory.hosts {
        let Some(host_facts) = facts.get(&host.id) else { continue };
        let is_member = membership_of(host.id, facts) == Membership::Member;
        let is_selected = is_member && selected.iter().any(|other| other.id == host.id);
        let steps = if is_selected {
            preconditions::ensure_usable_dirs(&[host], facts).map_err(|error| {
                error.and_hint("to start the other nodes now, select them with `-n`")
            })?;
            steps(host, host_facts)
                .map_err(|error| lost_cluster::explain(error, inventory, facts))?
        } else {
            Vec::new()
        };
        if steps.iter().any(|step| matches!(step, Step::Restart { .. })) {
            preconditions::ensure_can_restart(host, facts)?;
        }
        if !steps.is_empty() || host_facts.process.is_some() {
            plan.hosts.push(HostPlan {
                steps,
                is_excluded: !is_member,
                ..HostPlan::untouched(host, host_facts)
            });
        }
    }
    Ok(plan)
}
