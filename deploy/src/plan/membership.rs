//! Determines whether a host is a member, from the log or, if no node is running, from the files on
//! the hosts.

use api::status::{self, Configuration};

use crate::discovery::facts::{self, AllFacts, Data, Facts};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Membership {
    Member,
    /// The host is in the inventory but is not a member. `member add` can add it.
    Newcomer,
    /// The node was a member and was removed. Its id is never reused.
    Removed,
}

pub fn newest_configuration(facts: &AllFacts) -> Option<&Configuration> {
    status::newest_configuration(facts::statuses(facts))
}

/// Returns whether any host has a member list, which `up` writes right before the first start.
pub(super) fn has_members(facts: &AllFacts) -> bool {
    facts.values().any(|facts| facts.installed.files.contains_key("members.toml"))
}

/// Returns whether the cluster has ever started. Until then, all hosts in the inventory count as
/// members.
pub(crate) fn has_started(facts: &AllFacts) -> bool {
    has_members(facts) || facts.values().any(|facts| facts.process.is_some())
}

/// Returns whether host `id` is a member. If no running node reports the membership, an unreachable
/// host is assumed to be a member. This is safe because plans have no steps for unreachable hosts.
pub fn membership_of(id: u32, facts: &AllFacts) -> Membership {
    let found = facts.get(&id);
    let disk_says_removed = found.is_some_and(|f| f.data_dir.is_removed && may_hold_data_of(f, id));
    match newest_configuration(facts) {
        Some(live) if live.member(id).is_some() => Membership::Member,
        Some(live) if live.removed.contains(&id) || disk_says_removed => Membership::Removed,
        Some(_) => Membership::Newcomer,
        None if disk_says_removed => Membership::Removed,
        None if !has_started(facts) || found.is_none() => Membership::Member,
        None => {
            let has_member_list =
                found.is_some_and(|facts| facts.installed.files.contains_key("members.toml"));
            let is_in_a_member_list =
                facts.values().any(|facts| facts.data_dir.enrolled.contains(&id));
            if has_member_list || is_in_a_member_list {
                Membership::Member
            } else {
                Membership::Newcomer
            }
        }
    }
}

/// Returns whether the host's data directory may belong to node `id`.
fn may_hold_data_of(facts: &Facts, id: u32) -> bool {
    match &facts.data_dir.content {
        Data::Identity(identity) => identity.id == id,
        Data::Blank => false,
        Data::Unidentified { .. } | Data::Unavailable { .. } | Data::Broken { .. } => true,
    }
}
