//! Plans `up`: the hosts get the state that the inventory describes.

use std::collections::BTreeMap;

use api::messages::message;
use api::status::NodeStatus;
use hosts::{Host, Inventory};
use paxos_host::protocol::Deployment;

use super::{
    Activation, DesiredState, Goal, HostPlan, Membership, Plan, Step, addresses, backups, drift,
    membership_of, newest_configuration, operators, preconditions, store_version,
};
use crate::artifacts::{certificates, render};
use crate::error::{Error, Result};
use crate::learn::certificate_findings;
use crate::learn::differences::Values;
use crate::learn::facts::{AllFacts, Data, Facts, SETTINGS};
use crate::{digest, layout, role};

/// Returns the plan for `up`. A host that could not be reached or read is missing in `facts`, and
/// the plan has no steps for it.
pub fn up(desired: &DesiredState<'_>, facts: &AllFacts) -> Result<Plan> {
    let inventory = desired.inventory;
    let is_member = |host: &Host| membership_of(host.id, facts) == Membership::Member;
    let members: Vec<&Host> = inventory.hosts.iter().filter(|host| is_member(host)).collect();
    preconditions::separate_machines(inventory, facts)?;
    preconditions::usable_folders(&members, facts)?;
    preconditions::no_unfinished_wipe(inventory, facts)?;
    preconditions::no_unfinished_restore(inventory, facts)?;
    preconditions::all_hosts_for_new_cluster(inventory, facts)?;
    preconditions::readable_data(&members, facts)?;
    preconditions::own_data(&members, facts)?;
    let cluster_uuid = preconditions::one_cluster(&members, facts)?
        .unwrap_or_else(|| desired.fresh_uuid.to_owned());
    preconditions::data_is_not_elsewhere(&members, facts)?;
    preconditions::no_lost_disk(inventory, &members, facts)?;

    let live = newest_configuration(facts);
    let known_addresses = addresses::known(live, facts);
    let mut plan = Plan {
        cluster_uuid,
        notes: [drift::notes(inventory, facts), certificate_findings::notes(inventory, facts)]
            .concat(),
        unfinished_store_version: store_version::unfinished(desired, facts),
        pins: pins(desired, facts),
        ..Plan::new(inventory, facts, Goal::Inventory)
    };
    for host in &inventory.hosts {
        let Some(found) = facts.get(&host.id) else { continue };
        if !is_member(host) {
            plan.hosts.push(HostPlan::untouched(host, found, true));
            continue;
        }
        let cluster = Cluster { uuid: &plan.cluster_uuid, is_running: live.is_some() };
        let mut host_plan = host_plan(desired, host, found, Some(cluster))?;
        if found.process.is_some() && !found.has_settings() {
            let name = &host.name;
            let note = message!(
                "{name} has lost files, so it gets no trial: repair it with the release that it \
                 runs now"
            );
            plan.notes.push(note.about(name));
        }
        operators::record_update(&mut host_plan, facts);
        backups::add_test(&mut host_plan);
        let restarts = host_plan.restarts();
        if restarts {
            preconditions::can_start_again(host, facts)?;
        }
        if let Some([from, now, to]) = addresses::change(host, &known_addresses, found, restarts) {
            host_plan.steps.push(Step::ChangeAddresses { from, now, to });
        }
        let rendered = certificates::pin(inventory, &host_plan.node_toml, found.tls.as_ref());
        plan.pins.insert(format!("node.toml of {}", host.name), rendered);
        if let Some(step) = backups::step(inventory, found)? {
            plan.pins.insert(format!("backups of {}", host.name), step.words(plan.role).text);
        }
        plan.hosts.push(host_plan);
    }
    Ok(plan)
}

/// The cluster of which a node is a member.
#[derive(Clone, Copy)]
pub(super) struct Cluster<'a> {
    pub(super) uuid: &'a str,
    /// True if a node reports the members.
    pub(super) is_running: bool,
}

/// Returns the steps that one host needs. A gateway or a monitor is a member of no `cluster`.
pub(super) fn host_plan(
    desired: &DesiredState<'_>,
    host: &Host,
    facts: &Facts,
    cluster: Option<Cluster<'_>>,
) -> Result<HostPlan> {
    let is_node = host.is_node();
    let release = desired.releases.get(&facts.arch).ok_or_else(|| {
        let have: Vec<&str> = desired.releases.keys().map(String::as_str).collect();
        Error::usage("there is no paxos-node program for this host")
            .on(&*host.name)
            .because(format!(
                "the host has the architecture {}, but the program is built for {} only",
                facts.arch,
                have.join(", ")
            ))
            .hint(crate::artifacts::release::FOR_BOTH_PROCESSORS)
    })?;
    let uuid = cluster.map(|it| it.uuid);
    let node_toml = role::settings_toml(desired.inventory, host, facts.tls.as_ref(), uuid)?;
    let (settings, access) = config::split_node_toml(&node_toml);
    let name = release.name();
    let settings = digest::name(&digest::of_bytes(settings.as_bytes())).to_owned();
    let deployment = Deployment {
        release: name.to_owned(),
        settings,
        watcher: facts.offered_watcher.clone(),
        setup: render::setup(desired.inventory, host).name(),
    };
    let mut steps = Vec::new();
    if !facts.releases.iter().any(|there| there == name) {
        steps.push(Step::Upload { release: name.to_owned(), bytes: release.bytes });
    }
    // A trial needs the present files, to return to them. If they are lost, plan `Stop` and `Start`.
    let has_lost_files =
        facts.process.is_some() && (!facts.has_settings() || !is_node && facts.data == Data::Blank);
    // If the former IPv4 addresses are gone, the nodes find each other only after all of them listen
    // on IPv6. Restarts one by one would never find a leader.
    let is_alone = |status: &NodeStatus| status.leader.is_none() || status.alone.is_some();
    let is_cut_off =
        addresses::needs_ipv6(host, facts) && facts.status.as_ref().is_some_and(is_alone);
    let stops = has_lost_files || is_cut_off;
    if stops {
        steps.push(Step::Stop);
    }
    if preconditions::needs_setup(desired.inventory, host, facts)? {
        steps.push(Step::SetUpSupervisor { boot: facts.supervisor.offered });
    }
    if facts.data == Data::Blank {
        steps.push(Step::Format);
    }
    if let Some(Cluster { is_running, .. }) = cluster
        && !facts.files.contains_key(layout::MEMBERS)
    {
        steps.push(if is_running { Step::WriteCurrentMembers } else { Step::WriteInitialMembers });
    }
    let running = facts.process.as_ref().filter(|_| !stops);
    let is_deployed = facts.current.as_ref() == Some(&deployment)
        && facts.files.contains_key(SETTINGS)
        && !facts.has_changed_settings()
        && running.is_none_or(|process| process.deployment == deployment);
    let is_tried =
        !is_deployed && (running.is_some() || !stops && can_return(host, facts, &node_toml));
    if !is_deployed {
        let from = facts.current.as_ref().map(|current| current.release.clone());
        let activation = if is_tried { Activation::OnTrial } else { Activation::AtOnce };
        steps.push(Step::Deploy { from, to: name.to_owned(), activation });
    }
    let mut because = Vec::new();
    if let Some(process) = running {
        if process.release != name || process.deployment.release != name {
            because.push(format!("replace release {} with {name}", process.release));
        }
        if process.deployment.settings != deployment.settings || facts.has_changed_settings() {
            because.push("its settings changed".to_owned());
        }
        if process.deployment.watcher != deployment.watcher {
            because.push("a new paxos-host".to_owned());
        }
        if process.deployment.setup != deployment.setup {
            because.push("its service changed".to_owned());
        }
        if !is_deployed && because.is_empty() {
            because.push("its host would start another release or other settings".to_owned());
        }
    }
    if facts.refuses_settings
        || facts.files.get(layout::ACCESS) != Some(&digest::of_bytes(access.as_bytes()))
    {
        // A node that does not answer cannot reload, but reads the file at its restart.
        let answers = facts.status.is_some() || facts.service_status.is_some();
        let reloads = running.is_some() && (answers || because.is_empty());
        steps.push(Step::WriteAccess { reloads });
    }
    // An interrupted run may have restarted the node on trial.
    let is_on_trial = running.is_some() && is_deployed && facts.supervisor.trial.is_some();
    if is_on_trial || running.is_none() && is_tried {
        steps.push(Step::Confirm);
    }
    if running.is_none() {
        steps.push(Step::Start);
    } else if !because.is_empty() {
        steps.push(Step::Restart { because });
    }
    if is_node {
        steps.extend(backups::step(desired.inventory, facts)?);
        steps.extend(lacks_copy(desired.inventory, facts)?.then_some(Step::CopyInventory));
    }
    Ok(HostPlan {
        steps,
        release: Some(release.clone()),
        deployment: Some(deployment),
        node_toml,
        is_cut_off,
        ..HostPlan::untouched(host, facts, false)
    })
}

/// Returns whether a node that is down could run with its present release and settings, if the
/// trial of `node_toml` fails.
fn can_return(host: &Host, facts: &Facts, node_toml: &str) -> bool {
    let is_same_member = facts.files.contains_key(layout::MEMBERS)
        && facts.values.is_same_node(&Values::parse(node_toml));
    facts.identity().is_some()
        && facts.has_settings()
        && !facts.has_changed_program()
        && !facts.has_changed_settings()
        && (is_same_member || !host.is_node())
        && preconditions::has_data_dir_of(host, facts)
}

pub(super) fn lacks_copy(inventory: &Inventory, facts: &Facts) -> Result<bool> {
    let copy = digest::of_bytes(inventory.text.as_bytes());
    let preset = render::preset_file(inventory)?.map(|text| digest::of_bytes(text.as_bytes()));
    Ok(facts.files.get("inventory.toml") != Some(&copy)
        || facts.files.get("preset.toml") != preset.as_ref())
}

fn pins(desired: &DesiredState<'_>, facts: &AllFacts) -> BTreeMap<String, String> {
    let mut pins = BTreeMap::new();
    pins.insert("inventory".to_owned(), digest::of_bytes(desired.inventory.text.as_bytes()));
    for (arch, release) in desired.releases {
        pins.insert(format!("binary {arch}"), release.digest.clone());
    }
    for host in &desired.inventory.hosts {
        let pin = facts.get(&host.id).map_or_else(|| "skipped".to_owned(), Facts::pin);
        pins.insert(format!("host {}", host.name), pin);
    }
    pins
}
