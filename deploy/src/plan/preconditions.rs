//! Conditions that must hold before a plan can be made. Each error says how to fix the problem.

use api::messages::Message;
use api::status::NodeStatus;
use hosts::{Host, Inventory};
use paxos_host::layout::UNFINISHED_BACKUP;
use paxos_host::protocol::{Boot, Volume};

use super::lost_cluster;
use super::membership::{has_members, has_started};
use crate::artifacts::render;
use crate::discovery::facts::{self, AllFacts, Data, Facts, Identity};
use crate::discovery::machine;
use crate::discovery::start_failure::{DataState, StartFailure, rebuild_hint};
use crate::error::{Error, Kind, Result};
use crate::layout;
use crate::remote::diagnosis;

/// Fails if two nodes on the same machine would use the same port or directory.
pub(super) fn ensure_separate_machines(inventory: &Inventory, facts: &AllFacts) -> Result<()> {
    let hosts = inventory.hosts.iter();
    let machines: Vec<_> =
        hosts.filter_map(|host| Some((host, &facts.get(&host.id)?.machine))).collect();
    let Some((host, why)) = machine::find_conflict(&machines) else { return Ok(()) };
    Err(Error::new(Kind::Guard, "two hosts in the inventory are the same machine")
        .on(&*host.name)
        .because(why)
        .hint("nothing was changed; correct this host's address in the inventory"))
}

/// Fails if a node is down and a disk that holds its directories is unusable, for example because
/// it is mounted read-only.
pub(super) fn ensure_usable_dirs(hosts: &[&Host], facts: &AllFacts) -> Result<()> {
    for host in hosts {
        let Some(found) = facts.get(&host.id).filter(|facts| facts.process.is_none()) else {
            continue;
        };
        if let Some(problem) =
            found.problems.iter().find(|problem| diagnosis::prevents_start(problem))
        {
            return Err(diagnosis::of(host, problem).into_error());
        }
    }
    Ok(())
}

/// Returns whether `restore` has prepared this host for a node that has never started.
pub(super) fn is_prepared(found: &Facts) -> bool {
    found.data_dir.backup.as_deref().is_some_and(layout::is_restore_file)
}

/// Fails if a `restore` was interrupted, because some nodes would start without data.
pub(super) fn ensure_no_unfinished_restore(inventory: &Inventory, facts: &AllFacts) -> Result<()> {
    let backup_name_on =
        |host: &Host| facts.get(&host.id).and_then(|facts| facts.data_dir.backup.as_deref());
    let has_members = has_members(facts);
    let first_backup = inventory.hosts.iter().find_map(backup_name_on);
    let is_missing_backup = |host: &&Host| {
        backup_name_on(host) == Some(UNFINISHED_BACKUP)
            || (first_backup.is_some() && !has_members && backup_name_on(host) != first_backup)
    };
    let Some(host) = inventory.hosts.iter().find(is_missing_backup) else { return Ok(()) };
    Err(Error::new(Kind::Guard, "cannot start the nodes")
        .on(&*host.name)
        .because(
            "an earlier `paxosctl restore` or `paxosctl recover` was interrupted before this host \
             received the backup",
        )
        .hint("run the interrupted `restore` or `recover` again"))
}

/// Fails if the cluster is new and any of its hosts could not be read, because the initial member
/// list needs every disk's identity.
pub(super) fn ensure_all_hosts_for_new_cluster(
    inventory: &Inventory,
    facts: &AllFacts,
) -> Result<()> {
    if has_members(facts) {
        return Ok(());
    }
    let is_absent = |host: &&Host| !facts.contains_key(&host.id);
    let Some(host) = inventory.hosts.iter().find(is_absent) else { return Ok(()) };
    Err(Error::new(Kind::Guard, "cannot start a new cluster")
        .on(&*host.name)
        .because(
            "this host's state cannot be read, and a new cluster can start only when all its hosts \
             are reachable",
        )
        .hint(
            "start or repair the host. If the cluster has run before, this host may hold the last \
             copy of its data. If, and only if, the cluster is new, you can remove the host from \
             the inventory and add it later with `paxosctl member add`",
        ))
}

/// Fails if a `destroy` was interrupted. A wipe first writes a marker file to every host, and
/// removes the markers last.
pub(super) fn ensure_no_unfinished_wipe(inventory: &Inventory, facts: &AllFacts) -> Result<()> {
    let has_wipe_marker = |host: &&Host| {
        facts.get(&host.id).is_some_and(|facts| facts.installed.files.contains_key("wiping"))
    };
    let Some(host) = inventory.hosts.iter().find(has_wipe_marker) else { return Ok(()) };
    Err(Error::new(Kind::Guard, "cannot start a cluster whose data was partially removed")
        .on(&*host.name)
        .because("this host reports that an earlier `paxosctl destroy` was interrupted")
        .hint(format!(
            "if you are certain that this is true, and only then, run `paxosctl destroy` again to \
             remove the remaining data. After that, `paxosctl up` starts a new cluster. Otherwise \
             an attacker may have created the file {}/wiping: see deploy/SECURITY.md",
            host.deploy_dir.display()
        )))
}

/// Fails if a host has unreadable data, because it may be the only copy.
pub(super) fn ensure_readable_data(hosts: &[&Host], facts: &AllFacts) -> Result<()> {
    for host in hosts {
        if let Some(found) = facts.get(&host.id)
            && matches!(found.data_dir.content, Data::Unavailable { .. } | Data::Broken { .. })
            && let Some(failure) = StartFailure::of(host, found)
            // Ignore failures that will be repaired anyway: `up` repairs the installation, and a
            // running node repairs its corrupt files.
            && !matches!(failure, StartFailure::Installation { .. })
            && (found.process.is_none() || failure.data() != DataState::Lost)
        {
            let headline = format!("cannot read {}", host.data_dir.display());
            return Err(failure.error(Kind::Guard, &headline, host, found));
        }
        // If the directory has the wrong owner, report that as the cause.
        let found = facts
            .get(&host.id)
            .filter(|found| matches!(found.data_dir.content, Data::Unavailable { .. }));
        if let Some(problem) = found.and_then(|found| found.problems.last()) {
            return Err(diagnosis::of(host, problem).into_error());
        }
        let (name, data_dir) = (&host.name, host.data_dir.display());
        let (cause, hint) = match facts.get(&host.id).map(|facts| &facts.data_dir.content) {
            Some(Data::Unavailable { why }) => (why.clone(), TRY_LATER_HINT.to_owned()),
            // The cluster has started before, so the disk with the node's data may just be
            // unmounted.
            Some(Data::Unidentified { files }) if has_members(facts) => (
                describe_unknown_files(*files, host),
                format!(
                    "nothing was changed. Check that the disk for {data_dir} is mounted. If \
                     another command is changing this host (check with \
                     `paxosctl debug lock show`), run this command again later"
                ),
            ),
            Some(Data::Unidentified { files }) => {
                (describe_unknown_files(*files, host), move_data_away_hint(host))
            }
            Some(Data::Broken { output }) => (
                output.clone(),
                format!(
                    "nothing was changed. If the node is running, `paxosctl check -n {name}` makes \
                     it repair its files. If it is down, it repairs them during \
                     `paxosctl start -n {name}`"
                ),
            ),
            _ => continue,
        };
        return Err(Error::new(Kind::Guard, format!("cannot read {data_dir}"))
            .on(&**name)
            .because(cause)
            .hint(hint));
    }
    Ok(())
}

pub(super) fn describe_unknown_files(files: u64, host: &Host) -> String {
    format!(
        "{} contains {files} files, and the host has no paxos-node binary that can read them",
        host.data_dir.display()
    )
}

pub(super) const TRY_LATER_HINT: &str = "nothing was changed. Another command may be changing this \
     host: check with `paxosctl debug lock show`. Run this command again once the other command \
     has finished";

/// The hint for data that may belong to another node and must stay where it is.
pub(super) const OTHER_DIR_HINT: &str =
    "choose a different data_dir for this node in the inventory";

/// Returns the hint for files that no node needs: move them away. Never use this hint for a
/// member's data.
pub(super) fn move_data_away_hint(host: &Host) -> String {
    format!(
        "if this data is not needed, move it away with {}, then run the command again",
        set_aside_command(host)
    )
}

/// Returns a `paxosctl exec` command line that moves all files in the data directory into a
/// subdirectory, which nodes ignore.
fn set_aside_command(host: &Host) -> String {
    format!(
        "`paxosctl exec -n {} --as-node -- 'cd {} && set -- ./* && mv \"$@\" \"$(mktemp -d \
         replaced-XXXXXX)\"'`",
        host.name,
        host.data_dir.display()
    )
}

/// Fails if the node id on a host's disk differs from the host's id in the inventory.
pub(super) fn ensure_data_matches_ids(hosts: &[&Host], facts: &AllFacts) -> Result<()> {
    let mut disks = disks(hosts, facts);
    let Some((host, identity)) = disks.find(|(host, identity)| identity.id != host.id) else {
        return Ok(());
    };
    let (id_on_disk, id_in_inventory) = (identity.id, host.id);
    let cause = format!(
        "the data belongs to node id {id_on_disk}, but the inventory says id {id_in_inventory}"
    );
    let mut disks = self::disks(hosts, facts);
    let swapped_with =
        disks.find(|(other, identity)| other.id == id_on_disk && identity.id == id_in_inventory);
    Err(unusable_data_error(host, cause).hint(match (has_started(facts), swapped_with) {
        (true, Some((swapped_with, _))) => format!(
            "{} has the data of {}: swap their `address` values in the inventory, or their \
             `data_dir` values if both are on one machine",
            swapped_with.name, host.name
        ),
        (true, None) => OTHER_DIR_HINT.to_owned(),
        // This host was formatted for another node because of a wrong address in the inventory.
        (false, _) => "no node of this cluster has started yet, so no data can be lost. Run \
                       `paxosctl destroy` to remove what the interrupted `up` left behind, then \
                       run `paxosctl up` again"
            .to_owned(),
    }))
}

fn disks<'a>(
    hosts: &'a [&'a Host],
    facts: &'a AllFacts,
) -> impl Iterator<Item = (&'a Host, &'a Identity)> {
    hosts.iter().filter_map(move |host| Some((*host, facts.get(&host.id)?.data_dir.identity()?)))
}

fn unusable_data_error(host: &Host, cause: String) -> Error {
    let headline = format!("cannot use {}", host.data_dir.display());
    Error::new(Kind::Guard, headline).on(&*host.name).because(cause)
}

/// Returns the cluster uuid that all formatted hosts share, or `None` if no host is formatted.
/// Fails unless at least one of those hosts has a file that `paxosctl` wrote for this inventory,
/// because otherwise the data may belong to another cluster.
pub(super) fn ensure_one_cluster(hosts: &[&Host], facts: &AllFacts) -> Result<Option<String>> {
    let mut disks = disks(hosts, facts);
    let Some((host, Identity { cluster_uuid, .. })) = disks.next() else { return Ok(None) };
    if let Some((other, identity)) = disks.find(|(_, other)| other.cluster_uuid != *cluster_uuid) {
        let cause = format!(
            "the data belongs to cluster {}, but the data of {} belongs to cluster {cluster_uuid}",
            identity.cluster_uuid, host.name
        );
        return Err(unusable_data_error(other, cause).hint(OTHER_DIR_HINT));
    }
    let proves_ownership = |facts: &Facts| {
        let is_installed = [facts::SETTINGS, layout::INVENTORY]
            .iter()
            .any(|f| facts.installed.files.contains_key(*f));
        is_installed
            && facts.data_dir.identity().is_some_and(|other| other.cluster_uuid == *cluster_uuid)
    };
    if facts.values().any(proves_ownership) {
        return Ok(Some(cluster_uuid.clone()));
    }
    let (name, deploy_dir) = (&host.name, host.deploy_dir.display());
    let cause = format!(
        "the data belongs to cluster {cluster_uuid}, but nothing in {deploy_dir} or on any other \
         host confirms that this is the inventory's cluster"
    );
    Err(unusable_data_error(host, cause).hint(format!(
        "if this data belongs to {name}, confirm it with `paxosctl exec -n {name} -- 'mkdir -p \
         {deploy_dir} && touch {deploy_dir}/inventory.toml'`, with sudo if your login needs it. \
         Then run the command again. Otherwise, {OTHER_DIR_HINT}"
    )))
}

/// Fails if a host has a different cluster name than the inventory. The operator confirms a
/// `destroy` with the name in the inventory, but an inventory copied from another cluster may still
/// list that cluster's hosts.
pub(super) fn ensure_same_cluster_name(inventory: &Inventory, facts: &AllFacts) -> Result<()> {
    let name = &inventory.cluster.name;
    for host in &inventory.hosts {
        let found = facts.get(&host.id).and_then(|found| found.settings.values.setting("cluster"));
        if let Some(other) = found.filter(|other| other != name) {
            return Err(Error::new(
                Kind::Guard,
                format!("cannot remove the data of cluster {name}"),
            )
            .on(&*host.name)
            .because(format!("the node on this host belongs to cluster {other}"))
            .hint("nothing was changed; correct the hosts or the name in the inventory"));
        }
    }
    Ok(())
}

/// Fails if a node's data is still in its previous `data_dir`. A copy in the new directory is not
/// enough, because the copy may be missing the node's latest Paxos promises.
pub(super) fn ensure_data_is_not_elsewhere(members: &[&Host], facts: &AllFacts) -> Result<()> {
    for host in members {
        let Some(facts) = facts.get(&host.id) else { continue };
        let Some(old) = &facts.data_dir.left_in else { continue };
        let (name, new) = (&host.name, host.data_dir.display());
        let how_to_empty = match facts.data_dir.content {
            Data::Blank => String::new(),
            _ => format!("Empty the new directory with {}. ", set_aside_command(host)),
        };
        return Err(Error::new(Kind::Guard, "cannot change the data_dir of a node that has data")
            .on(&**name)
            .because(format!("the node's data is still in {old}, not in {new}"))
            .hint(format!(
                "stop the node with `paxosctl stop -n {name}`. If {new} is missing, create it as \
                 root and make the node's account its owner. {how_to_empty}Move the data with \
                 `paxosctl exec --within 1h -n {name} --as-node -- 'cp -a OLD/. {new} && sync && \
                 rm OLD/identity'`, where OLD is the previous data_dir from your inventory. Then \
                 run `paxosctl up -n {name}`, and delete OLD"
            )));
    }
    Ok(())
}

/// Fails if a member has a blank disk although the cluster has started before. Blank disks are
/// expected until the first `up` has written a member list.
pub(super) fn ensure_no_lost_disk(
    inventory: &Inventory,
    members: &[&Host],
    facts: &AllFacts,
) -> Result<()> {
    let has_started = |host: &&Host| {
        facts.get(&host.id).is_some_and(|facts| {
            facts.installed.files.contains_key("members.toml") || facts.process.is_some()
        })
    };
    let Some(started_host) = inventory.hosts.iter().find(has_started) else { return Ok(()) };
    let is_blank = |host: &&Host| {
        facts.get(&host.id).is_some_and(|facts| facts.data_dir.content == Data::Blank)
    };
    let Some(lost) = members.iter().copied().find(is_blank) else { return Ok(()) };
    let is_member =
        facts::statuses(facts).any(|status| status.configuration.member(lost.id).is_some());
    let headline = "cannot start a node of an existing cluster with an empty data directory";
    let mut error = Error::new(Kind::Guard, headline).on(&*lost.name).because(format!(
        "{} holds no data for this node, but the cluster already exists: {} is a member",
        lost.data_dir.display(),
        started_host.name
    ));
    if is_member {
        error = error.because(format!(
            "the node with id {} votes in this cluster; with an empty disk it could vote twice",
            lost.id
        ));
    }
    let found = &facts[&lost.id];
    if let Some(failure) = StartFailure::of(lost, found) {
        error = error.because(failure.cause(lost));
    }
    let error = match lost_cluster::advice_for_majority(inventory, facts) {
        Some(advice) => error.hint(advice),
        None => error.hint(empty_disk_hint(lost, found)),
    };
    Err(lost_cluster::explain(error, inventory, facts))
}

/// Fails if a running node's data directory is missing or corrupt, because the node would not be
/// able to restart.
pub(super) fn ensure_can_restart(host: &Host, facts: &AllFacts) -> Result<()> {
    let Some(found) = facts.get(&host.id) else { return Ok(()) };
    if let Data::Broken { .. } = found.data_dir.content {
        return ensure_readable_data(&[host], facts);
    }
    if let Some(failure) = StartFailure::of(host, found)
        && failure.is_access_denied()
    {
        return Err(failure.error(Kind::Guard, "cannot restart the node", host, found));
    }
    let is_blank = found.data_dir.content == Data::Blank && found.data_dir.left_in.is_none();
    // A lost journal can be detected only through the node's status. A frozen node reports no
    // status, so it passes unless its data directory is blank.
    if !is_blank && !found.status.as_ref().is_some_and(|status| status.has_lost_data) {
        return Ok(());
    }
    let data_dir = host.data_dir.display();
    Err(Error::new(Kind::Guard, "cannot restart the node")
        .on(&*host.name)
        .because(format!(
            "its data is no longer in {data_dir}, so the node would not be able to start again; it \
             is still running"
        ))
        .hint(empty_disk_hint(host, found)))
}

/// Returns the hint for a member whose data directory holds no node data.
pub(super) fn empty_disk_hint(host: &Host, facts: &Facts) -> Message {
    match StartFailure::of(host, facts) {
        Some(failure) => failure.repair(host, facts),
        // The host has no trace of a node, as after an operating system reinstall.
        None => Message::from(
            "if the data is on a disk that is not mounted, mount it and run the command again. If it \
             is lost, ",
        )
        .and(rebuild_hint(host)),
    }
}

/// Returns a node id that has never been used, as far as the reachable hosts know.
pub(super) fn free_id(inventory: &Inventory, facts: &AllFacts) -> u32 {
    let by_log = facts::statuses(facts).flat_map(|NodeStatus { configuration, .. }| {
        let members = configuration.members.iter().map(|member| member.id);
        members.chain(configuration.removed.iter().copied())
    });
    let by_disk =
        facts.values().filter_map(|facts| facts.data_dir.identity().map(|identity| identity.id));
    let used = inventory.hosts.iter().map(|host| host.id).chain(by_log).chain(by_disk);
    used.max().unwrap_or(0).saturating_add(1)
}

/// Returns whether the supervisor that starts the node must be installed. Fails if the host does
/// not support the inventory's settings.
pub(super) fn needs_setup(inventory: &Inventory, host: &Host, facts: &Facts) -> Result<bool> {
    let supervisor = &facts.supervisor;
    let unsupported = |cause: &str, hint: Message| {
        Err(Error::usage("this host does not support a setting in the inventory")
            .on(&*host.name)
            .because(cause)
            .hint(hint))
    };
    let has_systemd = matches!(supervisor.available_boot, Boot::System | Boot::User);
    if host.supervisor == hosts::Supervisor::Systemd && !has_systemd {
        let account = &facts.user;
        return match facts.init.as_str() {
            "systemd" => unsupported(
                &format!(
                    "supervisor = \"systemd\", but {account} is not allowed to start services on \
                     this host"
                ),
                diagnosis::allow_services(host),
            ),
            init => unsupported(
                &format!("supervisor = \"systemd\", but this host runs {init} instead of systemd"),
                "set supervisor = \"auto\" in the inventory".into(),
            ),
        };
    }
    if host.limits.memory_max.is_some() && !supervisor.can_limit_memory {
        return unsupported(
            "memory_max requires a systemd version and setup that can limit the node's memory, \
             which this host lacks",
            "remove memory_max from the inventory. To limit the data instead, set store_bytes_max in \
             the settings"
                .into(),
        );
    }
    let is_current = supervisor.setup == Some(render::setup(inventory, host))
        && !supervisor.is_outdated
        && !supervisor.is_changed
        && !supervisor.has_lost_boot_entry;
    // An interrupted `stop` can leave a running node marked as stopped. Its host would not restart
    // it after a crash, so the supervisor must be reinstalled.
    let is_supervised = !supervisor.is_stopped || facts.process.is_none();
    // The node is running with its data on a different volume, so the data was probably moved on
    // purpose. Rerunning the setup records the new volume.
    let has_moved = facts.process.is_some()
        && facts.data_dir.identity().is_some()
        && matches!(facts.data_dir.volume, Volume::Other { .. });
    Ok(!is_current || !is_supervised || has_moved || supervisor.boot != supervisor.available_boot)
}
