//! Distinguishes a cluster that has lost all its data from one that was never created. A lost
//! cluster needs `restore`, because `up` would present its clients with an empty cluster.
//!
//! | what was lost | evidence of the old cluster | `up` |
//! |---|---|---|
//! | the data directories | `members.toml` in a deploy directory | refuses to run |
//! | the deploy directories too | a systemd unit or a crontab entry | prompts |
//! | the entire hosts | a file next to the inventory, if `[backup]` or `restore` was used | prompts |
//!
//! `destroy` removes all three. An interrupted first `up` leaves none of them.

use api::messages::{Command, Verb, message};
use hosts::{Host, Inventory};
use monitoring::health::Problem;
use paxos_host::protocol::{Cause, Volume};

use super::membership::has_members;
use super::{Plan, Risk, RiskKind, Step};
use crate::discovery::facts::{AllFacts, Data, Facts};
use crate::discovery::start_failure::{DataState, StartFailure};
use crate::error::Error;
use crate::layout;

/// Returns advice for the operator if a majority of the `host_count` hosts were read and none of
/// them holds data.
pub fn advice(host_count: usize, facts: &AllFacts) -> Option<Problem> {
    if 2 * facts.len() <= host_count || !facts.values().all(is_empty) {
        return None;
    }
    if facts.len() < host_count {
        return Some(Problem::blocker(
            "no cluster data was found on the hosts that could be read",
            "if the cluster has run before, repair the other hosts, so that `recover` can use their \
             data. If it is lost too, `paxosctl restore FILE` starts the cluster from a backup",
        ));
    }
    if has_members(facts) || has_orphaned_boot_entry(facts) {
        let cause = "the cluster has run on these hosts, but none of them has its data";
        return Some(Problem::blocker(cause, remedy(facts)));
    }
    Some(Problem::blocker(
        "no host holds cluster data",
        "if the cluster has run before, `paxosctl restore FILE` restores its data from a backup. \
         Use `up` only if you want a new, empty cluster",
    ))
}

/// Returns advice if so many voters have lost their data that the rest do not form a quorum.
///
/// `recover` can lose acknowledged writes, so lost voters are counted conservatively. A running
/// node does not count as lost, because it still has its data in memory. Neither does a node with
/// intact files, because another release may be able to start from them.
pub fn advice_for_majority(inventory: &Inventory, facts: &AllFacts) -> Option<Problem> {
    let is_lost = |host: &&Host| {
        let Some(host_facts) =
            facts.get(&host.id).filter(|host_facts| host_facts.process.is_none())
        else {
            return false;
        };
        match StartFailure::of(host, host_facts) {
            Some(failure) => failure.data() == DataState::Lost,
            // The host has no trace of a node, so it is new or was reinstalled.
            None => host_facts.data_dir.content == Data::Blank,
        }
    };
    let lost_count = inventory.voters().filter(is_lost).count();
    (2 * lost_count >= inventory.voters().count()).then(|| {
        Problem::blocker(
            "too few voters can start, so the failed voters cannot be rebuilt",
            message!(
                "if their data is lost or corrupt and you cannot put it back, run ",
                Command::from(Verb::StopAll),
                ". Then `recover` starts a new cluster from the data that remains on all disks: \
                 see deploy/manual/recover.md"
            ),
        )
    })
}

/// Replaces `error`'s hint with the lost-cluster [`advice`], if there is any.
pub(super) fn explain(error: Error, inventory: &Inventory, facts: &AllFacts) -> Error {
    match advice(inventory.hosts.len(), facts) {
        Some(advice) => error.hint(advice),
        None => error,
    }
}

/// Returns a risk if `plan` creates an empty cluster where one existed before. `is_recorded` is
/// true if the operator's machine has a record of this inventory's cluster having been created.
pub fn risk(plan: &Plan, facts: &AllFacts, is_recorded: bool) -> Option<Risk> {
    let has_step =
        |predicate: fn(&Step) -> bool| plan.hosts.iter().any(|it| it.steps.iter().any(predicate));
    let is_empty_cluster = has_step(|step| *step == Step::WriteInitialMembers)
        && !has_step(|step| matches!(step, Step::CopyBackup(_)))
        && facts.values().all(is_empty);
    let has_existed = is_recorded || has_orphaned_boot_entry(facts);
    let effect = "creates an empty cluster in place of one whose data is gone";
    (is_empty_cluster && has_existed).then(|| RiskKind::EmptyCluster.risk(effect, remedy(facts)))
}

/// Returns whether the host has no data, and no benign cause such as an unmounted volume or a moved
/// directory explains that.
fn is_empty(host_facts: &Facts) -> bool {
    host_facts.data_dir.content == Data::Blank
        && host_facts.process.is_none()
        && host_facts.data_dir.left_in.is_none()
        && host_facts.data_dir.backup.is_none()
        && !host_facts.installed.files.contains_key(layout::WIPING)
        && host_facts.problems.iter().all(|problem| problem.cause != Cause::Unmounted)
        && match host_facts.data_dir.volume {
            Volume::Same => true,
            // If there is a member list, a node has run here, and its volume may just be unmounted.
            Volume::Unrecorded => !host_facts.installed.files.contains_key(layout::MEMBERS),
            Volume::NotMounted { .. } | Volume::Other { .. } => false,
        }
}

fn has_orphaned_boot_entry(facts: &AllFacts) -> bool {
    facts.values().any(|host_facts| host_facts.installed.has_orphaned_boot_entry)
}

fn remedy(facts: &AllFacts) -> String {
    format!(
        "if the data is on disks that are not mounted, mount them. Otherwise {} restores it from a \
         backup: see deploy/manual/backups.md. If there is no backup, \
         `destroy` removes what is left of the cluster",
        restore_command(facts)
    )
}

/// Returns the `restore` command to suggest. It needs `--set-aside` if a host still belongs to a
/// cluster.
pub(super) fn restore_command(facts: &AllFacts) -> &'static str {
    match has_members(facts) {
        true => "`paxosctl restore --set-aside FILE`",
        false => "`paxosctl restore FILE`",
    }
}
