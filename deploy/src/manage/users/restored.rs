//! Chooses the users of a cluster that starts from a backup.
//!
//! The backup's users may have been removed or restricted since, so the users in the hosts' data
//! take their place. Any one host may be stale or lie. A password and its rules are therefore kept
//! only if the two newest reports agree on them: a host can take access away, but cannot grant it.
//!
//! Every acknowledged change is on one of any majority of the voters' disks. With fewer disks, a
//! revocation may be lost, and the operator has to decide.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use api::format::{sanitize_word, summarize_names};
use api::users::{StoredUsers, UsersOnDisk};

use crate::plan::{Risk, RiskKind};

/// No real cluster reaches this revision. A higher one would leave no room for further changes.
const REVISION_MAX: u32 = u32::MAX / 2;
/// The store accepts no more users, so a longer report is false.
const USERS_MAX: usize = 1_000;
/// The maximum number of user names in a risk.
const NAMES_MAX: usize = 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoredUsers {
    pub stored: StoredUsers,
    /// The hosts that the users come from. Empty if no host was used.
    pub hosts: Vec<String>,
    /// False if the users may include access that has been revoked.
    pub is_current: bool,
    /// The users that lose a password because the hosts disagree about them.
    pub disputed: Vec<String>,
}

impl RestoredUsers {
    pub fn of_backup(backup: &UsersOnDisk) -> RestoredUsers {
        let stored = backup.stored.clone();
        RestoredUsers { stored, hosts: Vec::new(), is_current: false, disputed: Vec::new() }
    }

    /// Removes all users. This counts as one change, so a later restore sees it as newer.
    pub fn none(backup: &UsersOnDisk) -> RestoredUsers {
        let revision = backup.stored.revision + u32::from(!backup.stored.users.is_empty());
        let stored = StoredUsers { revision, users: BTreeMap::new() };
        RestoredUsers { stored, ..RestoredUsers::of_backup(backup) }
    }

    /// Returns the newest users known. `reports` is keyed by host name, and `voters` is the number
    /// of voters in the inventory.
    pub fn newest(
        backup: &UsersOnDisk,
        reports: &BTreeMap<String, UsersOnDisk>,
        voters: usize,
    ) -> RestoredUsers {
        let mut reports = Vec::from_iter(reports);
        reports.retain(|(_, report)| can_follow(&report.stored, &backup.stored));
        reports.sort_by_key(|(_, report)| Reverse(report.stored.revision));
        let Some((_, second)) = reports.get(1).or(reports.first()) else {
            return RestoredUsers::of_backup(backup);
        };
        let (mut stored, mut hosts) = (second.stored.clone(), Vec::new());
        for (host, report) in &reports {
            if report.stored.revision >= second.stored.revision {
                keep_only_common(&mut stored, &report.stored);
                hosts.push((*host).clone());
            }
        }
        hosts.sort();
        stored.revision += u32::from(stored != second.stored);

        // A host that overstates the number of voters only causes a prompt.
        let voters = reports.iter().map(|(_, report)| report.voters).fold(voters, usize::max);
        let is_majority = |count: usize| count > voters / 2;
        let lists = Vec::from_iter(reports.iter().map(|(_, report)| &report.stored));
        let agreed =
            lists.iter().find(|list| is_majority(lists.iter().filter(|it| it == list).count()));
        let mut disputed = Vec::new();
        for (name, user) in &agreed.unwrap_or(&lists[0]).users {
            if stored.users.get(name) != Some(user) {
                disputed.push(name.clone());
            }
        }
        // Data that is older than the backup says nothing about what happened after the backup.
        let witnesses =
            reports.iter().filter(|(_, it)| it.counts_for_quorum && it.time_ms >= backup.time_ms);
        RestoredUsers { stored, hosts, is_current: is_majority(witnesses.count()), disputed }
    }

    pub fn risks(&self) -> Vec<Risk> {
        let mut risks = Vec::new();
        if !self.is_current && !self.stored.users.is_empty() {
            let names = list_names(self.stored.users.keys());
            risks.push(revoked_access_risk(&format!("the users {names}")));
        }
        if !self.disputed.is_empty() {
            let hosts = summarize_names(&self.hosts, self.hosts.len());
            let names = list_names(self.disputed.iter());
            risks.push(Risk {
                kind: RiskKind::Lockout,
                effect: format!("drops passwords of the users {names}, on which {hosts} disagree"),
                remedy: "afterward, `paxosctl user add` and `paxosctl user rotate` create new \
                         passwords. To ignore the users on a host that you do not trust, remove \
                         it from the inventory"
                    .to_owned(),
            });
        }
        risks
    }
}

pub fn revoked_access_risk(users: &str) -> Risk {
    Risk {
        kind: RiskKind::RevokedAccess,
        effect: format!("restores {users}, whose access may have been revoked since"),
        remedy: "to restore the data without any users, add `--users none`. Afterward, \
                 `paxosctl user add` creates the users that you need"
            .to_owned(),
    }
}

pub fn list_names<'a>(names: impl ExactSizeIterator<Item = &'a String>) -> String {
    let more = names.len().saturating_sub(NAMES_MAX);
    let shown = names.take(NAMES_MAX).map(|name| format!("{:.64}", sanitize_word(name)));
    let shown = Vec::from_iter(shown).join(", ");
    if more == 0 { shown } else { format!("{shown} and {more} more") }
}

/// Returns whether changes to the `earlier` users can have led to the `later` ones. If not, `later`
/// is older or belongs to another history, and may hold access that `earlier` has revoked. Cluster
/// uuids cannot show this, because each restore creates a new one.
fn can_follow(later: &StoredUsers, earlier: &StoredUsers) -> bool {
    if later.revision <= earlier.revision {
        return later == earlier;
    }
    let is_explained = |name: &String, revision: &u32, digest: &String| {
        let known = earlier.users.get(name).and_then(|user| user.passwords.get(revision));
        known == Some(digest) || (earlier.revision + 1..=later.revision).contains(revision)
    };
    later.revision <= REVISION_MAX
        && later.users.len() <= USERS_MAX
        && later.users.iter().all(|(name, user)| {
            user.passwords.iter().all(|(revision, digest)| is_explained(name, revision, digest))
        })
}

/// Removes all access that `other` does not grant too. A user with different rules is removed,
/// because neither set of rules needs to include the other.
fn keep_only_common(stored: &mut StoredUsers, other: &StoredUsers) {
    stored.users.retain(|name, user| {
        let Some(other) = other.users.get(name) else { return false };
        user.passwords.retain(|revision, digest| other.passwords.get(revision) == Some(digest));
        user.rules == other.rules && !user.passwords.is_empty()
    });
}

#[cfg(test)]
mod tests {
    use api::users::StoredUser;

    use super::*;

    /// Returns an intact voter's report. Each user is given as a name and the revision that added
    /// its password.
    fn disk(revision: u32, users: &[(&str, u32)]) -> UsersOnDisk {
        let mut stored = StoredUsers { revision, users: BTreeMap::new() };
        for (name, added) in users {
            let passwords = [(*added, format!("{name}{added}"))].into();
            stored
                .users
                .insert((*name).to_owned(), StoredUser { rules: "+@all".into(), passwords });
        }
        UsersOnDisk { stored, time_ms: 1_000, voters: 3, counts_for_quorum: true }
    }

    fn backup() -> UsersOnDisk {
        disk(2, &[("app", 1), ("gone", 2)])
    }

    fn after_removal() -> UsersOnDisk {
        disk(3, &[("app", 1)])
    }

    /// Returns the names of the restored users, followed by the risks.
    fn outcome(disks: &[UsersOnDisk]) -> String {
        let reports = (1..).zip(disks).map(|(id, disk)| (format!("n{id}"), disk.clone())).collect();
        let restored = RestoredUsers::newest(&backup(), &reports, disks.len());
        let risks = restored.risks().into_iter().map(|risk| format!("!{}", risk.kind));
        Vec::from_iter(restored.stored.users.into_keys().chain(risks)).join(" ")
    }

    #[test]
    fn users_of_a_majority_apply_without_a_risk() {
        let changed = disk(6, &[("app", 4), ("web", 6)]);
        assert_eq!(outcome(&[changed.clone(), backup(), changed]), "app web");
        assert_eq!(outcome(&[after_removal(), backup()]), "app");
        assert_eq!(outcome(&[UsersOnDisk { voters: 1, ..after_removal() }]), "app");
    }

    #[test]
    fn operator_decides_without_an_up_to_date_majority() {
        assert_eq!(outcome(&[]), "app gone !revoked-access");
        assert_eq!(outcome(&[after_removal()]), "app !revoked-access");
        let fenced = UsersOnDisk { counts_for_quorum: false, ..after_removal() };
        assert_eq!(outcome(&[after_removal(), fenced]), "app !revoked-access");
        let older = UsersOnDisk { time_ms: 999, ..backup() };
        assert_eq!(outcome(&[older.clone(), older]), "app gone !revoked-access");
    }

    #[test]
    fn users_of_another_history_do_not_apply() {
        for other in [disk(1, &[("app", 1)]), disk(2, &[("app", 1)]), disk(9, &[("staging", 1)])] {
            assert_eq!(outcome(&[other.clone(), other]), "app gone !revoked-access");
        }
    }

    #[test]
    fn one_host_can_neither_plant_a_user_nor_hide_a_removal() {
        let forged = disk(9, &[("app", 1), ("gone", 2), ("planted", 9)]);
        assert_eq!(outcome(&[forged.clone(), after_removal(), after_removal()]), "app");
        assert_eq!(outcome(&[forged, backup(), after_removal()]), "app !lockout");
        assert_eq!(outcome(&[backup(), backup(), after_removal()]), "app !lockout");
    }

    #[test]
    fn one_host_can_neither_widen_rules_nor_silently_drop_a_user() {
        let mut forged = disk(9, &[("app", 1)]);
        forged.stored.users.get_mut("app").unwrap().rules = "~* +@all".to_owned();
        for forged in [forged, disk(9, &[])] {
            assert_eq!(outcome(&[forged, after_removal(), after_removal()]), "!lockout");
        }
    }
}
