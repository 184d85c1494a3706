//! Tells a cluster that has lost all its data from one that was never created. The first one needs
//! `restore`, because `up` would give its clients an empty cluster.
//!
//! | what is lost | what shows the former cluster | `up` |
//! |---|---|---|
//! | the data folders | `members.toml` in a deploy folder | refuses |
//! | the deploy folders too | a unit or a line of a crontab | asks |
//! | the whole hosts | a file beside the inventory, after `[backup]` or `restore` | asks |
//!
//! `destroy` removes all three. An interrupted first `up` leaves none of them.

use hosts::{Host, Inventory};
use paxos_host::protocol::{Cause, Volume};

use super::membership::has_members;
use super::{Plan, Risk, RiskKind, Step};
use crate::error::Error;
use crate::layout;
use crate::learn::facts::{AllFacts, Data, Facts};
use crate::learn::start_failure::{DataState, StartFailure};

/// Returns advice for the operator, if most of the `host_count` hosts were read and none holds data.
pub fn advice(host_count: usize, facts: &AllFacts) -> Option<String> {
    if 2 * facts.len() <= host_count || !facts.values().all(is_empty) {
        return None;
    }
    if facts.len() < host_count {
        return Some(
            "no host that was read holds data of a cluster. If the cluster has run before, repair the \
             other hosts, and run `paxosctl recover`. If their data is lost too, `paxosctl restore \
             FILE` starts the cluster from a backup"
                .to_owned(),
        );
    }
    if has_members(facts) || has_orphaned_boot_entry(facts) {
        let remedy = remedy(facts);
        return Some(format!(
            "the cluster has run on these hosts, but none has its data: {remedy}"
        ));
    }
    Some(
        "no host holds data of a cluster. If the cluster has run before, `paxosctl restore FILE` \
         brings its data back from a backup. Only for a new, empty cluster, run `paxosctl up`"
            .to_owned(),
    )
}

/// Returns the next step, if so many voters have lost data that the others are no quorum.
///
/// `recover` can lose acknowledged writes. So a node does not count while it runs, because it still has its data
/// in memory. A node with whole files does not count either, because another release may start from them.
pub fn advice_for_majority(inventory: &Inventory, facts: &AllFacts) -> Option<String> {
    let is_lost = |host: &&Host| {
        let Some(found) = facts.get(&host.id).filter(|found| found.process.is_none()) else {
            return false;
        };
        match StartFailure::of(host, found) {
            Some(failure) => failure.data() == DataState::Lost,
            // The host has no trace of a node, so it is new or was installed again.
            None => found.data == Data::Blank,
        }
    };
    let lost_count = inventory.voters().filter(is_lost).count();
    (2 * lost_count >= inventory.voters().count()).then(|| {
        "too few voters can start, so none of them can be rebuilt. If their data is lost or damaged, and you \
         cannot put it back, run `paxosctl stop --all`. Then `paxosctl recover` starts a new cluster from \
         the rest of all disks"
            .to_owned()
    })
}

/// Replaces the hint of `error` by the [`advice`], if there is one.
pub(super) fn explain(error: Error, inventory: &Inventory, facts: &AllFacts) -> Error {
    match advice(inventory.hosts.len(), facts) {
        Some(advice) => error.hint(advice),
        None => error,
    }
}

/// Returns a risk if `plan` creates an empty cluster where one has been. `is_recorded` is true if the
/// operator's machine knows that the cluster of this inventory was created.
pub fn risk(plan: &Plan, facts: &AllFacts, is_recorded: bool) -> Option<Risk> {
    let has_step =
        |which: fn(&Step) -> bool| plan.hosts.iter().any(|it| it.steps.iter().any(which));
    let is_empty_cluster = has_step(|step| *step == Step::WriteInitialMembers)
        && !has_step(|step| matches!(step, Step::CopyBackup(_)))
        && facts.values().all(is_empty);
    let has_existed = is_recorded || has_orphaned_boot_entry(facts);
    let effect = "creates an empty cluster in the place of one whose data is gone";
    (is_empty_cluster && has_existed).then(|| RiskKind::EmptyCluster.risk(effect, remedy(facts)))
}

/// Returns whether the host has no data, and shows no other reason for this than a loss.
fn is_empty(found: &Facts) -> bool {
    found.data == Data::Blank
        && found.process.is_none()
        && found.data_left_in.is_none()
        && found.backup.is_none()
        && !found.files.contains_key(layout::WIPING)
        && found.troubles.iter().all(|trouble| trouble.cause != Cause::Unmounted)
        && match found.data_volume {
            Volume::Same => true,
            // A node has run here, and its volume may only be unmounted.
            Volume::Unrecorded => !found.files.contains_key(layout::MEMBERS),
            Volume::NotMounted { .. } | Volume::Other { .. } => false,
        }
}

fn has_orphaned_boot_entry(facts: &AllFacts) -> bool {
    facts.values().any(|found| found.has_orphaned_boot_entry)
}

fn remedy(facts: &AllFacts) -> String {
    format!(
        "if the data is on disks that are not mounted, mount them. Otherwise {} brings it back from a \
         backup: see \"Back up and restore\" in deploy/OPERATIONS.md. Without a backup, `paxosctl \
         destroy` gives the cluster up",
        restore_command(facts)
    )
}

/// `restore` needs `--set-aside` on a host that still belongs to a cluster.
pub(super) fn restore_command(facts: &AllFacts) -> &'static str {
    match has_members(facts) {
        true => "`paxosctl restore --set-aside FILE`",
        false => "`paxosctl restore FILE`",
    }
}
