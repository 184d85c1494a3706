//! Plans `up`, which brings the hosts to the state that the inventory describes.

use std::collections::BTreeMap;

use api::messages::message;
use api::status::NodeStatus;
use hosts::{Host, Inventory};
use paxos_host::protocol::{Deployment, Process};

use super::encryption::Encryption;
use super::{
    Activation, DesiredState, Goal, HostPlan, Membership, Plan, Step, addresses, backups, drift,
    membership_of, newest_configuration, operators, preconditions, store_version,
};
use crate::artifacts::release::Release;
use crate::artifacts::{certificates, render};
use crate::discovery::certificate_findings;
use crate::discovery::differences::Values;
use crate::discovery::facts::{AllFacts, Data, Facts, SETTINGS};
use crate::error::{Error, Result};
use crate::{digest, layout, role};

/// Returns the plan for `up`. Hosts that could not be reached or read are missing from `facts` and
/// get no steps.
pub fn up(desired: &DesiredState<'_>, facts: &AllFacts) -> Result<Plan> {
    up_with(desired, facts, &Encryption::for_all_nodes(desired.inventory, facts)?)
}

pub(super) fn up_with(
    desired: &DesiredState<'_>,
    facts: &AllFacts,
    encryption: &Encryption,
) -> Result<Plan> {
    let inventory = desired.inventory;
    let is_member = |host: &Host| membership_of(host.id, facts) == Membership::Member;
    let members: Vec<&Host> = inventory.hosts.iter().filter(|host| is_member(host)).collect();
    preconditions::ensure_separate_machines(inventory, facts)?;
    preconditions::ensure_usable_dirs(&members, facts)?;
    preconditions::ensure_no_unfinished_wipe(inventory, facts)?;
    preconditions::ensure_no_unfinished_restore(inventory, facts)?;
    preconditions::ensure_all_hosts_for_new_cluster(inventory, facts)?;
    preconditions::ensure_readable_data(&members, facts)?;
    preconditions::ensure_data_matches_ids(&members, facts)?;
    let cluster_uuid = preconditions::ensure_one_cluster(&members, facts)?
        .unwrap_or_else(|| desired.fresh_uuid.to_owned());
    preconditions::ensure_data_is_not_elsewhere(&members, facts)?;
    preconditions::ensure_no_lost_disk(inventory, &members, facts)?;

    let live = newest_configuration(facts);
    let known_addresses = addresses::known_addresses(live, facts);
    let mut plan = Plan {
        cluster_uuid,
        notes: [drift::notes(inventory, facts), certificate_findings::notes(inventory, facts)]
            .concat(),
        unfinished_store_version: store_version::pending_store_version(desired, facts),
        keeps_plaintext: encryption.awaits_last_stage(),
        input_digests: input_digests(desired, facts),
        ..Plan::new(inventory, facts, Goal::Inventory)
    };
    plan.notes.extend(encryption.note(inventory));
    for host in &inventory.hosts {
        let Some(host_facts) = facts.get(&host.id) else { continue };
        if !is_member(host) {
            plan.hosts
                .push(HostPlan { is_excluded: true, ..HostPlan::untouched(host, host_facts) });
            continue;
        }
        let cluster = Cluster { uuid: &plan.cluster_uuid, is_running: live.is_some(), encryption };
        let mut host_plan = host_plan(desired, host, host_facts, Some(cluster))?;
        if host_facts.process.is_some() && !host_facts.installed.has_settings() {
            let name = &host.name;
            let note = message!(
                "{name} is missing files, so it cannot roll back automatically: repair it by \
                 reinstalling the release it is currently running"
            );
            plan.notes.push(note.about(name));
        }
        if live.is_some_and(|live| drift::has_unlisted_members(inventory, live, None))
            && host_facts.installed.files.contains_key(layout::INVENTORY)
        {
            host_plan.steps.retain(|step| *step != Step::CopyInventory);
        }
        operators::record_change(&mut host_plan, facts);
        backups::add_test(&mut host_plan);
        let restarts = host_plan.restarts();
        if restarts {
            preconditions::ensure_can_restart(host, facts)?;
        }
        if let Some([from, now, to]) =
            addresses::change(host, &known_addresses, host_facts, restarts)
        {
            host_plan.steps.push(Step::ChangeAddresses { from, now, to });
        }
        let settings_digest = certificates::digest_for_plan(
            inventory,
            &host_plan.node_toml,
            host_facts.settings.tls.as_ref(),
        );
        plan.input_digests.insert(format!("node.toml of {}", host.name), settings_digest);
        if let Some(step) = backups::step(inventory, host_facts)? {
            plan.input_digests
                .insert(format!("backups of {}", host.name), step.describe(plan.role).text);
        }
        plan.hosts.push(host_plan);
    }
    Ok(plan)
}

/// The cluster that a node belongs to.
#[derive(Clone, Copy)]
pub(super) struct Cluster<'a> {
    pub(super) uuid: &'a str,
    /// True if a running node reports the membership.
    pub(super) is_running: bool,
    pub(super) encryption: &'a Encryption,
}

/// Returns the steps that one host needs. `cluster` is `None` for a gateway or a monitor.
pub(super) fn host_plan(
    desired: &DesiredState<'_>,
    host: &Host,
    facts: &Facts,
    cluster: Option<Cluster<'_>>,
) -> Result<HostPlan> {
    let release = release_for(desired, host, facts)?;
    let uuid = cluster.map(|it| it.uuid);
    let encryption = cluster.map(|it| it.encryption);
    let tls = encryption.map(|it| it.settings(desired.inventory, host, facts)).transpose()?;
    let node_toml = role::settings_toml(desired.inventory, host, tls.flatten().as_ref(), uuid)?;
    let (settings, access) = config::split_node_toml(&node_toml);
    let release_name = release.name();
    let settings = digest::name(&digest::of_bytes(settings.as_bytes())).to_owned();
    let deployment = Deployment {
        release: release_name.to_owned(),
        settings,
        agent: facts.offered_agent.clone(),
        setup: render::setup(desired.inventory, host).name(),
    };
    let mut steps = Vec::new();
    if !facts.installed.releases.iter().any(|installed| installed == release_name) {
        steps.push(Step::Upload { release: release_name.to_owned(), bytes: release.bytes });
    }
    let is_cut_off = is_isolated(host, facts);
    let must_stop_first = is_cut_off || runs_with_lost_files(host, facts);
    if must_stop_first {
        steps.push(Step::Stop);
    }
    steps.extend(preparation_steps(desired.inventory, host, facts, cluster)?);
    steps.extend(encryption.and_then(|it| it.step(desired.inventory, facts)));
    let running = facts.process.as_ref().filter(|_| !must_stop_first);
    let activation = if is_deployed(facts, running, &deployment) {
        None
    } else if running.is_some() || (!must_stop_first && can_roll_back(host, facts, &node_toml)) {
        Some(Activation::Unconfirmed)
    } else {
        Some(Activation::Immediate)
    };
    if let Some(activation) = activation {
        let from = facts.installed.current.as_ref().map(|current| current.release.clone());
        steps.push(Step::Deploy { from, to: release_name.to_owned(), activation });
    }
    steps.extend(match running {
        Some(process) => steps_if_running(facts, process, &deployment, access),
        None => steps_if_down(facts, activation, access),
    });
    if host.is_node() {
        steps.extend(backups::step(desired.inventory, facts)?);
        steps.extend(
            needs_inventory_copy(desired.inventory, host, facts)?.then_some(Step::CopyInventory),
        );
    }
    Ok(HostPlan {
        steps,
        release: Some(release.clone()),
        deployment: Some(deployment),
        node_toml,
        ca: encryption.and_then(Encryption::ca).cloned(),
        is_isolated: is_cut_off,
        ..HostPlan::untouched(host, facts)
    })
}

fn release_for<'a>(desired: &DesiredState<'a>, host: &Host, facts: &Facts) -> Result<&'a Release> {
    desired.releases.get(&facts.arch).ok_or_else(|| {
        let architectures: Vec<&str> = desired.releases.keys().map(String::as_str).collect();
        Error::usage("there is no paxos-node binary for this host")
            .on(&*host.name)
            .because(format!(
                "the host's architecture is {}, but the binary is built only for {}",
                facts.arch,
                architectures.join(", ")
            ))
            .hint(crate::artifacts::release::ARCH_MISMATCH_HINT)
    })
}

/// Returns whether a running process has lost its settings, or a running service has lost its data.
/// Such a process needs `Stop` and `Start`, because a restart would begin an unconfirmed
/// deployment, which needs the lost files to roll back to.
fn runs_with_lost_files(host: &Host, facts: &Facts) -> bool {
    let is_service_without_data = !host.is_node() && facts.data_dir.content == Data::Blank;
    facts.process.is_some() && (!facts.installed.has_settings() || is_service_without_data)
}

/// Returns whether the node is moving to IPv6 and has already lost contact with the cluster. If the
/// old IPv4 addresses are gone, the nodes can find each other only once all of them listen on IPv6.
/// They need `Stop` and `Start`, because a rolling restart would never find a leader.
fn is_isolated(host: &Host, facts: &Facts) -> bool {
    let is_alone = |status: &NodeStatus| status.leader.is_none() || status.isolation.is_some();
    addresses::needs_ipv6(host, facts) && facts.status.as_ref().is_some_and(is_alone)
}

/// Returns the steps that provide whatever the host still needs before it can start: a supervisor,
/// a formatted disk and a member list.
fn preparation_steps(
    inventory: &Inventory,
    host: &Host,
    facts: &Facts,
    cluster: Option<Cluster<'_>>,
) -> Result<Vec<Step>> {
    let mut steps = Vec::new();
    if preconditions::needs_setup(inventory, host, facts)? {
        steps.push(Step::SetUpSupervisor { boot: facts.supervisor.available_boot });
    }
    if facts.data_dir.content == Data::Blank {
        steps.push(Step::Format);
    }
    if let Some(Cluster { is_running, .. }) = cluster
        && !facts.installed.files.contains_key(layout::MEMBERS)
    {
        steps.push(if is_running { Step::WriteCurrentMembers } else { Step::WriteInitialMembers });
    }
    Ok(steps)
}

/// Returns whether `deployment` is the host's current deployment, and the running process, if any,
/// uses it too.
fn is_deployed(facts: &Facts, running: Option<&Process>, deployment: &Deployment) -> bool {
    facts.installed.current.as_ref() == Some(deployment)
        && facts.installed.files.contains_key(SETTINGS)
        && !facts.installed.has_modified_settings()
        && running.is_none_or(|process| process.deployment == *deployment)
}

/// Returns the steps that start a stopped process. `access` is the `access.toml` text that it
/// should use.
fn steps_if_down(facts: &Facts, activation: Option<Activation>, access: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    if needs_access_settings(facts, access) {
        steps.push(Step::WriteAccess { reloads: false });
    }
    if activation == Some(Activation::Unconfirmed) {
        // `Plan::schedule` puts this step after the start.
        steps.push(Step::Confirm);
    }
    steps.push(Step::Start);
    steps
}

/// Returns the steps that switch a running process to `deployment`. `access` is the `access.toml`
/// text that it should use.
fn steps_if_running(
    facts: &Facts,
    process: &Process,
    deployment: &Deployment,
    access: &str,
) -> Vec<Step> {
    let mut steps = Vec::new();
    let because = reasons_to_restart(facts, process, deployment);
    let restarts = !because.is_empty();
    if needs_access_settings(facts, access) {
        // An unresponsive node cannot reload, but it reads the file when it restarts.
        let is_responding = facts.status.is_some() || facts.service_status.is_some();
        steps.push(Step::WriteAccess { reloads: is_responding || !restarts });
    }
    // An interrupted run may have left the node's deployment unconfirmed.
    if facts.supervisor.unconfirmed.is_some() && is_deployed(facts, Some(process), deployment) {
        steps.push(Step::Confirm);
    }
    if restarts {
        steps.push(Step::Restart { because, keeps_clients: false });
    }
    steps
}

fn reasons_to_restart(facts: &Facts, process: &Process, deployment: &Deployment) -> Vec<String> {
    let name = deployment.release.as_str();
    let mut because = Vec::new();
    if process.release != name || process.deployment.release != name {
        because.push(format!("replace release {} with {name}", process.release));
    }
    if process.deployment.settings != deployment.settings || facts.installed.has_modified_settings()
    {
        because.push("its settings changed".to_owned());
    }
    if process.deployment.agent != deployment.agent {
        because.push("a new paxos-host".to_owned());
    }
    if process.deployment.setup != deployment.setup {
        because.push("its service definition changed".to_owned());
    }
    if !is_deployed(facts, Some(process), deployment) && because.is_empty() {
        because
            .push("its host is set to start a different release or different settings".to_owned());
    }
    because
}

fn needs_access_settings(facts: &Facts, access: &str) -> bool {
    facts.installed.has_invalid_settings
        || facts.installed.files.get(layout::ACCESS) != Some(&digest::of_bytes(access.as_bytes()))
}

/// Returns whether a stopped node could fall back to its current release and settings if deploying
/// `node_toml` fails.
fn can_roll_back(host: &Host, facts: &Facts, node_toml: &str) -> bool {
    let is_same_member = facts.installed.files.contains_key(layout::MEMBERS)
        && facts.settings.values.is_same_node(&Values::parse(node_toml));
    facts.data_dir.identity().is_some()
        && facts.installed.has_settings()
        && !facts.installed.has_modified_binary()
        && !facts.installed.has_modified_settings()
        && (is_same_member || !host.is_node())
        && facts.settings.has_data_dir_of(host)
}

/// Returns whether the host's copy of the inventory, or of a file that goes with it, is missing or
/// outdated.
pub(super) fn needs_inventory_copy(
    inventory: &Inventory,
    host: &Host,
    facts: &Facts,
) -> Result<bool> {
    let files = [
        (layout::INVENTORY, Some(inventory.text.clone())),
        (layout::PRESET, render::preset_file(inventory)?),
        (layout::SERVICES, render::service_listings(inventory, host)),
    ];
    Ok(files.into_iter().any(|(name, text)| {
        facts.installed.files.get(name)
            != text.map(|text| digest::of_bytes(text.as_bytes())).as_ref()
    }))
}

/// Returns digests of a plan's inputs: the inventory, the node binaries and each host's state. See
/// [`Plan::input_digests`].
fn input_digests(desired: &DesiredState<'_>, facts: &AllFacts) -> BTreeMap<String, String> {
    let mut digests = BTreeMap::new();
    digests.insert("inventory".to_owned(), digest::of_bytes(desired.inventory.text.as_bytes()));
    for (arch, release) in desired.releases {
        digests.insert(format!("binary {arch}"), release.digest.clone());
    }
    for host in &desired.inventory.hosts {
        let host_digest =
            facts.get(&host.id).map_or_else(|| "skipped".to_owned(), Facts::digest_for_plan);
        digests.insert(format!("host {}", host.name), host_digest);
    }
    digests
}
