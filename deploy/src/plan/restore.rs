//! Plans `restore`, which creates a new cluster whose nodes all start from a backup. The new
//! cluster has its own uuid and identities, so a node from the old cluster can never join it.

use std::collections::BTreeSet;

use api::format::duration;
use api::messages::{Message, message};
use api::start_error::Reason;
use hosts::{Host, Inventory};

use super::encryption::Encryption;
use super::installed::check_installed;
use super::preconditions::{describe_unknown_files, is_prepared, move_data_away_hint};
use super::replaced_data::{self, Source};
use super::up::{Cluster, host_plan, up};
use super::{Activation, DesiredState, Plan, Quorum, Risk, RiskKind, Step, lost_cluster, stop};
use crate::artifacts::backup_file::BackupFile;
use crate::discovery::differences::Values;
use crate::discovery::facts::{self, AllFacts, Data, Facts, Identity};
use crate::discovery::start_failure::{DataState, StartFailure};
use crate::error::{Error, Kind, Result};
use crate::layout::is_restore_file;

/// Plans `restore`. Existing data on the hosts is an error unless `set_aside` is true, in which
/// case the plan moves it to another directory.
pub fn restore(
    desired: &DesiredState<'_>,
    facts: &AllFacts,
    file: &BackupFile,
    set_aside: bool,
) -> Result<Plan> {
    // If an interrupted run has prepared all nodes or started some of them, only start the
    // remaining nodes. Do not copy the backup again, because the new cluster may already hold newer
    // data.
    let found = || desired.inventory.hosts.iter().filter_map(|host| facts.get(&host.id));
    let is_ready = |found: &Facts| {
        found.data_dir.backup == Some(file.name())
            && found.installed.files.contains_key("members.toml")
    };
    let cluster_has_started = |ready: &Facts| found().any(|other| has_started(other, ready));
    let all_are_ready = || found().all(|other| other.process.is_some() || is_ready(other));
    let is_partly_started = found().any(|ready| is_ready(ready) && cluster_has_started(ready));
    if is_partly_started || found().any(is_ready) && all_are_ready() {
        let mut plan = up_without_backup(desired, facts)?;
        if is_partly_started {
            let name = file.name();
            let note = message!(
                "nodes have already started from this backup. They keep their newer data, and the \
                 backup is not loaded again. To load it again, first delete {name} from the data \
                 directories"
            );
            plan.notes.push(note);
        }
        return Ok(plan);
    }
    let hosts = Vec::from_iter(&desired.inventory.hosts);
    replaced_data::ensure_accessible("cannot start a new cluster from a backup", &hosts, facts)?;
    let mut prepared = facts.clone();
    let (mut set_aside_ids, mut notes) = (Vec::new(), Vec::new());
    for host in &desired.inventory.hosts {
        let Some(found) = prepared.get_mut(&host.id) else { continue };
        if found.process.is_some() {
            return Err(Error::new(Kind::Guard, "cannot start a new cluster from a backup")
                .on(&*host.name)
                .because("a node is running on this host")
                .hint(
                    "if an earlier `restore` started this node, run `paxosctl up` to start the \
                     other nodes too. Otherwise stop the cluster with `paxosctl stop --all` first",
                ));
        }
        let has_node_state = found.data_dir.content != Data::Blank
            || found.installed.files.contains_key("members.toml");
        // True if files left by a previous node would prevent the new node from starting.
        let has_leftovers = found.installed.files.contains_key("wiping")
            || found.data_dir.left_in.is_some()
            || found.data_dir.backup.as_deref().is_some_and(|name| !is_restore_file(name));
        // True if an interrupted run already copied the same backup.
        let has_backup = found.data_dir.backup == Some(file.name());
        if set_aside && (has_node_state || has_leftovers) {
            if let Some(directory) = &found.data_dir.left_in {
                let name = &host.name;
                notes.push(message!("the old data of {name} stays in {directory}").about(name));
            }
            set_aside_ids.push(host.id);
            *found = without_data(found);
        } else if has_node_state && !has_backup {
            return Err(existing_data_error(host, found));
        }
        found.data_dir.backup = Some(file.name());
    }
    let mut plan = up_without_backup(desired, &prepared)?;
    plan.notes.extend(notes);
    for host in &mut plan.hosts {
        let has_backup = facts[&host.id].data_dir.backup == Some(file.name());
        if !has_backup || set_aside_ids.contains(&host.id) {
            host.steps.push(Step::CopyBackup(file.clone()));
        }
        if set_aside_ids.contains(&host.id) {
            host.steps.push(Step::SetAside);
        }
    }
    Ok(plan)
}

/// Returns false for a plan that only starts the remaining nodes of an interrupted restore.
pub(super) fn copies_backup(plan: &Plan) -> bool {
    plan.hosts.iter().flat_map(|host| &host.steps).any(|step| matches!(step, Step::CopyBackup(_)))
}

pub(super) fn age_note(age_ms: u64) -> Message {
    let age = duration(age_ms);
    message!("the backup's last write was {age} ago. Keys that have expired since are not restored")
}

/// Returns the risk of restoring onto a host whose clock is `offset_ms` ahead of this machine's.
pub fn wrong_clock_risk(host: &str, offset_ms: i64) -> Risk {
    let direction = if offset_ms > 0 { "ahead of" } else { "behind" };
    let offset = duration(offset_ms.unsigned_abs());
    RiskKind::WrongClock.risk(
        format!(
            "may expire the wrong keys, because the clock of {host} is {offset} {direction} this \
             machine's"
        ),
        "correct the clock that is wrong, then run the command again",
    )
}

/// Like `up`, but without the test backup. After a disaster, the backup storage may be down too.
fn up_without_backup(desired: &DesiredState<'_>, facts: &AllFacts) -> Result<Plan> {
    let mut plan = up(desired, facts)?;
    for host in &mut plan.hosts {
        host.steps.retain(|step| *step != Step::TryBackup);
    }
    Ok(plan)
}

/// Plans stopping the remaining nodes so that `recover` can read their disks, and installing any
/// missing node binaries. If the new cluster would be unable to start later, this fails now, before
/// any node is stopped. The plan's risks list the nodes that cannot start but whose data may be
/// intact.
pub fn read_disks(desired: &DesiredState<'_>, facts: &AllFacts) -> Result<Plan> {
    let holders = data_holders(desired.inventory, facts)?;
    let mut stopped = facts.clone();
    for found in stopped.values_mut() {
        (found.process, found.status) = (None, None);
    }
    // Plan the later restore with a dummy backup, just to surface its errors early.
    let file = BackupFile { digest: "0".repeat(64), ..BackupFile::default() };
    restore(desired, &stopped, &file, true)?
        .ensure_no_directory_problems(desired.inventory, facts)?;
    let mut plan = stop(desired.inventory, &holders, facts, Quorum::MayBeLost, false)?;
    for (host, planned) in holders.into_iter().zip(&mut plan.hosts) {
        let found = &stopped[&host.id];
        let Some(identity) =
            found.data_dir.identity().filter(|_| check_installed(host, found).is_err())
        else {
            continue;
        };
        let encryption = &Encryption::for_all_nodes(desired.inventory, facts)?;
        let cluster = Cluster { uuid: &identity.cluster_uuid, is_running: false, encryption };
        let full_install = host_plan(desired, host, found, Some(cluster))?;
        let deploys = full_install.activation() == Some(Activation::Immediate);
        let is_needed_to_read = |step: &Step| match step {
            Step::Upload { .. } => deploys || found.installed.has_modified_binary(),
            Step::Deploy { .. } => deploys,
            Step::WriteAccess { .. } => !found.installed.has_settings(),
            Step::SetUpSupervisor { .. } => true,
            _ => false,
        };
        planned.steps.extend(full_install.steps.into_iter().filter(is_needed_to_read));
        planned.release = full_install.release;
        planned.deployment = full_install.deployment;
        planned.node_toml = full_install.node_toml;
    }
    for host in &desired.inventory.hosts {
        let found = facts.get(&host.id);
        plan.risks
            .extend(found.and_then(|it| replaced_data::risk(host, it, Source::RemainingDisks)));
    }
    Ok(plan)
}

/// Returns whether this host is part of an interrupted `restore` or `recover` that must be
/// finished. That is the case once the command has set this host's data aside or started other
/// nodes of the new cluster.
fn is_unfinished(found: &Facts, facts: &AllFacts) -> bool {
    let has_set_aside =
        backup_of(found).is_some_and(|name| found.data_dir.replaced_by.contains(name));
    let any_has_started = || facts.values().any(|other| has_started(other, found));
    is_prepared(found) && (has_set_aside || any_has_started())
}

/// Returns whether the node on host `other` has started before and belongs to the same new cluster
/// as the host `ready`.
fn has_started(other: &Facts, ready: &Facts) -> bool {
    let uuid =
        |found: &Facts| found.data_dir.identity().map(|identity| identity.cluster_uuid.clone());
    !is_prepared(other) && uuid(other).is_some() && uuid(other) == uuid(ready)
}

/// Returns the name of the backup being restored on this host, even if it was only partially
/// copied.
fn backup_of(found: &Facts) -> Option<&String> {
    found.data_dir.missing_backup.as_ref().or(found.data_dir.backup.as_ref())
}

/// If a `restore` or `recover` is unfinished, returns the [`BackupFile::name`] of its backup.
pub fn interrupted_restore(facts: &AllFacts) -> Option<&str> {
    let unfinished = facts.values().filter(|found| is_unfinished(found, facts));
    let names: BTreeSet<&str> = unfinished.filter_map(backup_of).map(String::as_str).collect();
    names.first().copied().filter(|_| names.len() == 1)
}

/// Returns the hosts whose disks `recover` reads. Fails if recovery is unnecessary or unsafe.
fn data_holders<'a>(inventory: &'a Inventory, facts: &AllFacts) -> Result<Vec<&'a Host>> {
    let mut statuses = facts::statuses(facts);
    if let Some(status) = statuses.find(|status| status.leader.is_some()) {
        return Err(Error::new(Kind::Guard, CANNOT_RECOVER)
            .on(&*status.name)
            .because("the cluster has a leader, so a majority of the voters still has its data")
            .hint("`paxosctl status` shows how to repair or replace the other nodes"));
    }
    replaced_data::ensure_accessible(CANNOT_RECOVER, &Vec::from_iter(&inventory.hosts), facts)?;
    let mut holders = Vec::new();
    let mut uuid: Option<&str> = None;
    for host in &inventory.hosts {
        let Some(found) = facts.get(&host.id).filter(|found| !found.data_dir.is_removed) else {
            continue;
        };
        ensure_no_new_node(host, found, facts)?;
        if is_prepared(found) {
            continue;
        }
        if let Some(identity) = readable_identity(host, found)? {
            let first = *uuid.get_or_insert(&identity.cluster_uuid);
            check_identity(host, identity, first)?;
            holders.push(host);
        }
    }
    if holders.is_empty() {
        let error = Error::new(Kind::Guard, CANNOT_RECOVER)
            .because("no host in the inventory holds data from the cluster");
        let repairs = replaced_data::repairs(inventory, facts);
        if repairs.is_empty() {
            let restore = lost_cluster::restore_command(facts);
            return Err(error.hint(format!("{restore} starts a new cluster from a backup")));
        }
        return Err(repairs.into_iter().fold(error, Error::and_hint));
    }
    Ok(holders)
}

fn cannot_recover(host: &Host, cause: &str) -> Error {
    Error::new(Kind::Guard, CANNOT_RECOVER).on(&*host.name).because(cause)
}

/// Fails if a node without the cluster's data runs on the host, or is partly set up on it.
fn ensure_no_new_node(host: &Host, found: &Facts, facts: &AllFacts) -> Result<()> {
    if found.process.is_some() && (is_prepared(found) || found.data_dir.content == Data::Blank) {
        let cause =
            "a node is running on this host, but its data directory holds no data from the cluster";
        return Err(cannot_recover(host, cause).hint(format!(
            "nothing was changed. If the node is still loading a backup, wait until `paxosctl \
             status` shows a leader. Otherwise stop it with `paxosctl stop -n {} \
             --accept-quorum-loss`, then run `paxosctl recover` again",
            host.name
        )));
    }
    if is_unfinished(found, facts) {
        let cause = "an earlier `recover` or `restore` was interrupted on this host";
        return Err(cannot_recover(host, cause).hint(
            "nothing was changed. To finish the earlier command, run `paxosctl restore \
             --set-aside FILE`. FILE is the backup that the earlier `restore` used, or that the \
             earlier `recover` wrote. `paxosctl debug audit` shows who ran that command. If other \
             disks were lost since then, remove this host from the inventory instead, because its \
             node has never started",
        ));
    }
    Ok(())
}

/// Returns the identity in the host's data directory, or `None` if the directory is empty. Fails if
/// the host may hold data that cannot be read.
fn readable_identity<'a>(host: &Host, found: &'a Facts) -> Result<Option<&'a Identity>> {
    if let Some(directory) = &found.data_dir.left_in {
        let cause = format!("its data is in {directory}, not in {}", host.data_dir.display());
        return Err(cannot_recover(host, &cause).hint(
            "nothing was changed. Restore this host's previous data_dir in the inventory, then \
             run `paxosctl recover` again",
        ));
    }
    if let Some(failure @ StartFailure::OtherNode { .. }) = StartFailure::of(host, found) {
        return Err(failure.error(Kind::Guard, CANNOT_RECOVER, host, found));
    }
    let (unreadable, remedy) = match &found.data_dir.content {
        Data::Blank if found.start_error_reason() == Some(Reason::Corrupt) => (
            "the data directory has a journal, but no identity file".to_owned(),
            move_data_away_hint(host),
        ),
        Data::Blank => return Ok(None),
        Data::Identity(identity) => return Ok(Some(identity)),
        Data::Unidentified { files } => {
            (describe_unknown_files(*files, host), move_data_away_hint(host))
        }
        Data::Unavailable { why } => (why.clone(), IF_LOST_HINT.to_owned()),
        Data::Broken { output } => (output.clone(), IF_LOST_HINT.to_owned()),
    };
    let mut error = cannot_recover(host, &unreadable);
    if let Some(failure) = StartFailure::of(host, found)
        && failure.data() == DataState::MayBeIntact
    {
        error = cannot_recover(host, &failure.cause(host)).hint(failure.repair(host, found));
    }
    Err(error.and_hint(format!(
        "nothing was changed. This disk may hold the latest writes: run the command again once \
         its data can be read. Otherwise, {remedy}"
    )))
}

/// Fails unless the data belongs to this host's node, and to the cluster with the uuid `first`.
fn check_identity(host: &Host, identity: &Identity, first: &str) -> Result<()> {
    if first != identity.cluster_uuid {
        let cause = format!(
            "the data belongs to cluster {}, but the data of another host belongs to \
             cluster {first}",
            identity.cluster_uuid
        );
        return Err(cannot_recover(host, &cause).hint(
            "nothing was changed. Remove the hosts that hold the older cluster's data \
             from the inventory, then run `paxosctl recover` again",
        ));
    }
    if identity.id != host.id {
        let (id_on_disk, id_in_inventory) = (identity.id, host.id);
        let cause = format!(
            "the data belongs to node id {id_on_disk}, but the inventory says id \
             {id_in_inventory}"
        );
        return Err(cannot_recover(host, &cause).hint(format!(
            "nothing was changed. Set `id = {id_on_disk}` for this host in the \
             inventory, then run `paxosctl recover` again"
        )));
    }
    Ok(())
}

const CANNOT_RECOVER: &str = "cannot recover the cluster";
const IF_LOST_HINT: &str = "if the data is lost permanently, remove the host from the inventory";

/// Predicts the host's state after its data has been set aside.
fn without_data(found: &Facts) -> Facts {
    let mut after = Facts { start_error: None, ..found.clone() };
    after.settings.values = Values::default();
    after.installed.files.retain(|name, _| name == "inventory.toml");
    after.installed.current = None;
    after.installed.previous = None;
    after.data_dir.stored_versions = None;
    after.data_dir.left_in = None;
    after.data_dir.content = Data::Blank;
    after.data_dir.is_removed = false;
    after.data_dir.enrolled.clear();
    after
}

/// Returns the error for a restore onto a host that already has data or belongs to a cluster.
fn existing_data_error(host: &Host, found: &Facts) -> Error {
    let data_dir = host.data_dir.display();
    let what = match &found.data_dir.content {
        Data::Unidentified { files } => describe_unknown_files(*files, host),
        Data::Unavailable { why } => why.clone(),
        Data::Broken { output } => format!("{data_dir} holds data: {output}"),
        Data::Blank => "this host already belongs to a cluster".to_owned(),
        Data::Identity(Identity { id, cluster_uuid, .. }) => {
            format!("{data_dir} holds the data of node {id} of cluster {cluster_uuid}")
        }
    };
    Error::new(Kind::Guard, "cannot start a new cluster from a backup")
        .on(&*host.name)
        .because(what)
        .hint(
            "to move this data into the directory data_dir/replaced-TIME and start the new \
             cluster, add `--set-aside`. If an earlier `restore` already started some nodes, run \
             `paxosctl up` to start the others",
        )
}
