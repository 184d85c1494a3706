//! Plans `up --finish`, and rejects releases that cannot apply the cluster's log (DESIGN §3).

use api::messages::message;
use api::status::{Member, NodeStatus};
use config::StoreVersions;

use super::{DesiredState, Goal, HostPlan, Plan, Step, newest_configuration};
use crate::discovery::facts::{self, AllFacts};
use crate::error::{Error, Kind, Result};

const FINISH: &str = "finish the upgrade";
/// The major and minor number of the oldest release that can run beside this one.
const PREVIOUS_RELEASE: (u32, u32) = (0, 4);

/// Plans raising the store version to the newest one that the running release supports. This
/// installs nothing, so the `paxosctl` from a later release can finish an earlier upgrade.
pub fn finish(desired: &DesiredState<'_>, facts: &AllFacts) -> Result<Plan> {
    let leader = facts::leader(facts, FINISH)?;
    let live = &leader.configuration;
    let mut statuses = Vec::new();
    for member in &live.members {
        statuses.push((member, confirmed_status(member, facts)?));
    }
    let from = live.store_version;
    let to = statuses.iter().map(|(_, status)| status.store_version_newest).fold(from, u32::max);
    let mut plan = Plan::new(desired.inventory, facts, Goal::Finished);
    plan.cluster_uuid.clone_from(&leader.cluster_uuid);
    for (member, status) in statuses {
        if status.store_version_newest < to {
            return Err(cannot_finish(
                member,
                &format!("its release does not support store version {to}"),
            )
            .hint("first install the new release on all members with `paxosctl up`"));
        }
        let mut steps = Vec::new();
        if from < to {
            steps.push(Step::RaiseStoreVersion { from, to });
        }
        if status.store_version_on_disk < to {
            steps.push(Step::AwaitSnapshots { store_version: to });
        }
        let host = desired.inventory.host_by_id(member.id).expect("only hosts have facts");
        plan.hosts.push(HostPlan { steps, ..HostPlan::untouched(host, &facts[&host.id]) });
    }
    if let Some(offered) = offered_store_version(desired).filter(|offered| *offered > to) {
        plan.notes.push(message!(
            "the nodes are not yet running your release with store version {offered}: \
             `paxosctl up` installs it"
        ));
    }
    Ok(plan)
}

/// Returns a member's status. Fails if it is not responding, or if its host may still roll back
/// automatically.
fn confirmed_status<'a>(member: &Member, facts: &'a AllFacts) -> Result<&'a NodeStatus> {
    let found = facts.get(&member.id);
    if found.is_some_and(|found| found.supervisor.unconfirmed.is_some()) {
        return Err(cannot_finish(member, "its deployment is still unconfirmed")
            .hint("first run the interrupted `paxosctl up` or `paxosctl rollback` again"));
    }
    found.and_then(|found| found.status.as_ref()).ok_or_else(|| {
        cannot_finish(member, "it is not responding, and all members must participate").hint(
            "`paxosctl status` shows what the member needs. If it is lost, replace or remove it first",
        )
    })
}

fn cannot_finish(member: &Member, cause: &str) -> Error {
    Error::new(Kind::Guard, format!("cannot {FINISH}")).on(&*member.name).because(cause)
}

/// Returns the newest store version supported by the release that `up` installs.
fn offered_store_version(desired: &DesiredState<'_>) -> Option<u32> {
    desired.releases.values().filter_map(|release| Some(release.store_versions?.newest)).min()
}

/// Returns the store version that `up --finish` would enable after `up`, if any.
pub(super) fn pending_store_version(desired: &DesiredState<'_>, facts: &AllFacts) -> Option<u32> {
    let newest_on_disk =
        || facts.values().filter_map(|it| Some(it.data_dir.stored_versions?.newest)).max();
    let in_effect =
        newest_configuration(facts).map(|it| it.store_version).or_else(newest_on_disk)?;
    offered_store_version(desired).filter(|offered| *offered > in_effect)
}

impl Plan {
    /// Fails if the plan selects a release that cannot apply the cluster's log.
    pub fn ensure_compatible_releases(&self, facts: &AllFacts) -> Result<()> {
        self.hosts.iter().try_for_each(|host| ensure_compatible_release(host, facts))
    }
}

/// Fails if the plan's release lacks support for a store version whose log entries this node may
/// have to apply.
pub(super) fn ensure_compatible_release(host: &HostPlan, facts: &AllFacts) -> Result<()> {
    let (Some(_), Some(deployment)) = (host.activation(), &host.deployment) else { return Ok(()) };
    ensure_no_old_release_runs(facts)?;
    let supported = match host.is_rollback() {
        true => facts[&host.id].installed.previous_store_versions,
        false => host.release.as_ref().and_then(|release| release.store_versions),
    };
    // Skip the check for a binary without a store version marker. It is not a node binary, so its
    // deployment will fail and be rolled back.
    let Some((supported, needed)) = supported.zip(needed_by(host.id, facts)) else { return Ok(()) };
    let StoreVersions { oldest, newest } = needed;
    let has_version = format!("the cluster has store version {newest}");
    let (conflict, remedy) = if supported.newest < newest {
        let remedy = format!(
            "a finished upgrade cannot be rolled back. Use a release that supports store version \
             {newest}, or use the previous release to restore a backup taken before the upgrade"
        );
        (has_version, remedy)
    } else if supported.oldest > oldest {
        let remedy = "use a newer release, which supports all earlier store versions";
        (format!("a node needs store version {oldest} to replay its log"), remedy.to_owned())
    } else {
        return Ok(());
    };
    Err(Error::new(Kind::Guard, format!("cannot use release {}", deployment.release))
        .on(&*host.name)
        .because(format!("it supports only {supported}, but {conflict}"))
        .hint(format!("nothing was changed; {remedy}")))
}

/// Fails if a node runs a release that is too old for a rolling upgrade.
fn ensure_no_old_release_runs(facts: &AllFacts) -> Result<()> {
    let is_too_old = |status: &&NodeStatus| {
        let mut numbers = status.version.split('.').map_while(|it| it.parse().ok());
        numbers.next().zip(numbers.next()).is_some_and(|release| release < PREVIOUS_RELEASE)
    };
    let Some(old) = facts::statuses(facts).find(is_too_old) else { return Ok(()) };
    let (major, minor) = PREVIOUS_RELEASE;
    Err(Error::new(Kind::Guard, "cannot upgrade this cluster while it runs")
        .on(&*old.name)
        .because(format!(
            "it runs release {}, but a rolling upgrade needs {major}.{minor} or later",
            old.version
        ))
        .hint(
            "nothing was changed. Stop your applications, and run `backup` and `stop --all` with \
             the old paxosctl. Then run `paxosctl up` and `paxosctl up --finish` with this one",
        ))
}

/// Returns the store versions of the log entries that node `id` may have to apply, from its own
/// disk or from a running member. Returns `None` for a new cluster.
fn needed_by(id: u32, facts: &AllFacts) -> Option<StoreVersions> {
    let own_disk = facts[&id].data_dir.stored_versions;
    let Some(live) = newest_configuration(facts) else {
        let newest =
            facts.values().filter_map(|it| Some(it.data_dir.stored_versions?.newest)).max()?;
        return Some(StoreVersions { oldest: own_disk.map_or(newest, |it| it.oldest), newest });
    };
    let members = facts::statuses(facts).filter(|status| live.member(status.id).is_some());
    let oldest_on_disks =
        members.map(|it| it.store_version_on_disk).chain(own_disk.map(|it| it.oldest));
    let newest = live.store_version.max(own_disk.map_or(0, |it| it.newest));
    Some(StoreVersions { oldest: oldest_on_disks.fold(newest, u32::min), newest })
}
