//! Facts about the cluster that follow from the statuses of several nodes.

use std::collections::BTreeSet;

use super::{Configuration, NodeStatus, Role};

/// Returns the leader's status. If several nodes claim to be the leader, the highest ballot wins.
pub fn leader<'a>(statuses: impl Iterator<Item = &'a NodeStatus>) -> Option<&'a NodeStatus> {
    statuses.filter(|status| status.role == Role::Leader).max_by_key(|status| status.ballot)
}

pub fn newest_configuration<'a>(
    statuses: impl Iterator<Item = &'a NodeStatus>,
) -> Option<&'a Configuration> {
    let configurations = statuses.map(|status| &status.configuration);
    configurations.filter(|c| !c.members.is_empty()).max_by_key(|c| c.number)
}

/// Returns the ids of the members that another member rejects as stale. Their disks have lost votes
/// that they cast, so they do not count toward a quorum even if they are running and look healthy.
pub fn stale_members<'a>(statuses: impl Iterator<Item = &'a NodeStatus>) -> BTreeSet<u32> {
    let statuses = Vec::from_iter(statuses);
    let newest = newest_configuration(statuses.iter().copied());
    let is_member = |id: u32| newest.is_some_and(|newest| newest.member(id).is_some());
    let mut stale_ids = BTreeSet::new();
    for witness in statuses.iter().filter(|status| is_member(status.id)) {
        for name in witness.rejected.iter().filter_map(|rejected| rejected.stale_disk.as_ref()) {
            // During a rebuild, the old node and its replacement have the same name. Pick the lower
            // id, because the old node is the stale one.
            let same_name =
                witness.configuration.members.iter().filter(|member| member.name == *name);
            stale_ids.extend(same_name.map(|member| member.id).min().filter(|id| is_member(*id)));
        }
    }
    stale_ids
}
