//! Protects a cluster from an outdated inventory: a plan names each change, finds the changes of
//! other operators that it would undo, and never installs a revoked password. See [`crate::history`].

use std::collections::{BTreeMap, BTreeSet};

use hosts::{Host, Inventory};
use serde::Serialize;

use super::{HostPlan, Membership, Plan, Step, membership_of, newest_configuration};
use crate::differences::{self, Difference, Fingerprint, Key, Text, Values};
use crate::error::{Error, Kind, Result};
use crate::facts::{AllFacts, Facts};
use crate::history::{self, Author, REVOKED_MAX};

/// The values of a node before and after a plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transition {
    present: Values,
    wanted: Values,
}

/// Changes of users and settings that are the same on these hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NamedChanges {
    pub hosts: Vec<String>,
    pub changes: Vec<String>,
}

/// A change that a plan undoes, probably because the inventory is outdated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Undone {
    #[serde(flatten)]
    pub author: Author,
    pub changes: Vec<String>,
}

impl Transition {
    pub fn differences(&self) -> BTreeSet<Difference> {
        self.present.differences_to(&self.wanted)
    }

    /// Returns the passwords that no user has afterwards.
    fn revoked(&self) -> impl Iterator<Item = &Fingerprint> {
        let kept: BTreeSet<_> = self.wanted.passwords().map(|(_, password)| password).collect();
        let present = self.present.passwords().map(|(_, password)| password);
        present.filter(move |password| !kept.contains(password))
    }
}

/// Adds the step that records the change in the history of the host, for a plan that installs the
/// `node.toml` and the release of the inventory.
pub(super) fn record_update(plan: &mut HostPlan, facts: &AllFacts) -> Result<()> {
    let found = &facts[&plan.id];
    let release = plan.release.as_ref().map(|release| release.name()).or(found.runs());
    let wanted = Values::parse(&plan.node_toml).with_release(release);
    record(plan, found.values.clone().with_release(found.runs()), wanted, facts)
}

/// Like [`record_update`], for a plan that returns to the former release and settings.
pub(super) fn record_rollback(plan: &mut HostPlan, facts: &AllFacts) -> Result<()> {
    let found = &facts[&plan.id];
    let Some(former) = found.former.as_ref().filter(|_| plan.goes_back()) else { return Ok(()) };
    let present = Values::parse(&found.settings).with_release(found.runs());
    let wanted = Values::parse(&former.text).with_release(Some(&former.deployment.release));
    record(plan, present, wanted, facts)
}

fn record(plan: &mut HostPlan, present: Values, wanted: Values, facts: &AllFacts) -> Result<()> {
    // A new node changes nothing, even if the files of a former node are on its host.
    if present.is_same_node(&wanted) {
        plan.transition = Transition { present, wanted };
    }
    let configures = plan.steps.iter().any(|step| matches!(step, Step::WriteAccess { .. }));
    let is_changed = !plan.transition.differences().is_empty();
    let own = &facts[&plan.id].history;
    plan.history = own.clone();
    let known = facts.values().flat_map(|found| &found.history.revoked);
    plan.history.revoked.extend(known.chain(plan.transition.revoked()).cloned());
    if !is_changed && (!configures || plan.history == *own) {
        return Ok(());
    }
    if plan.history.revoked.len() > REVOKED_MAX {
        return Err(Error::new(Kind::Guard, "cannot record the change")
            .on(&*plan.name)
            .because(format!("the hosts name more than {REVOKED_MAX} revoked passwords"))
            .hint(format!(
                "delete the file {} in deploy_dir on all hosts. Afterwards, an older inventory can \
                 bring revoked passwords back",
                history::FILE
            )));
    }
    plan.steps.push(Step::Record);
    Ok(())
}

fn is_revoked(password: &Fingerprint, facts: &AllFacts) -> bool {
    facts.values().any(|found| found.history.revoked.contains(password))
}

/// Returns an error if the inventory has a password that any host knows to be revoked.
pub(super) fn no_revoked_password(inventory: &Inventory, facts: &AllFacts) -> Result<()> {
    for user in &inventory.users {
        for password in user.password_sha256.iter().map(|digest| Fingerprint::of(digest)) {
            let knows = |host: &&Host| {
                facts.get(&host.id).is_some_and(|found| found.history.revoked.contains(&password))
            };
            let hosts =
                Vec::from_iter(inventory.hosts.iter().filter(knows).map(|host| &*host.name));
            if hosts.is_empty() {
                continue;
            }
            let cause = match facts.values().find_map(|found| found.history.revoker_of(&password)) {
                Some(Author { who, when }) => format!("{who} has revoked it at {when}"),
                None => "it was revoked earlier".to_owned(),
            };
            let (name, origin) = (&user.name, &inventory.origin);
            return Err(Error::new(
                Kind::Guard,
                format!("{origin} has a revoked password of user {name}"),
            )
            .because(format!("{cause}, according to {}", hosts.join(", ")))
            .hint(format!(
                "nothing was changed. Your inventory is probably outdated: get the newest one, \
                     for example with `git pull`. A revoked password never works again. To give \
                     {name} a new one, run `paxosctl user remove {name}`, then `paxosctl user add \
                     {name}`"
            )));
        }
    }
    Ok(())
}

/// Returns a sentence if the `node.toml` of a host has a revoked password, because the host has
/// missed the revocation.
pub(super) fn missed_revocation(host: &Host, found: &Facts, facts: &AllFacts) -> Option<String> {
    let (user, _) = found.values.passwords().find(|(_, password)| is_revoked(password, facts))?;
    Some(format!("the settings of {} still have a revoked password of user {user}", host.name))
}

/// Returns an error if the members accept a password that the inventory lacks. A new member would
/// lock this user out. With an inventory without users, it would even let every client in.
pub(super) fn no_missing_password(inventory: &Inventory, facts: &AllFacts) -> Result<()> {
    let digests = inventory.users.iter().flat_map(|user| &user.password_sha256);
    let known: BTreeSet<Fingerprint> = digests.map(|digest| Fingerprint::of(digest)).collect();
    for host in &inventory.hosts {
        let is_member = membership_of(host.id, facts) == Membership::Member;
        let Some(found) = facts.get(&host.id).filter(|found| is_member && found.process.is_some())
        else {
            continue;
        };
        let is_missing = |password| !known.contains(password) && !is_revoked(password, facts);
        if let Some((user, _)) = found.values.passwords().find(|(_, it)| is_missing(*it)) {
            return Err(Error::new(Kind::Guard, "cannot install a node with other users")
                .because(format!(
                    "{} accepts a password of user {user} that is not in {}",
                    host.name, inventory.origin
                ))
                .hint(
                    "your inventory is probably outdated: get the newest one, for example with \
                     `git pull`. If you have removed the password, run `paxosctl up` first",
                ));
        }
    }
    Ok(())
}

impl Plan {
    /// Sets [`Plan::undone`] and the notes about access. Call this after [`Plan::limit_to`].
    pub fn review(&mut self, operator: &str, inventory: &Inventory, facts: &AllFacts) {
        let operator = Text::from(operator);
        let mut undone: BTreeMap<&Author, BTreeSet<Difference>> = BTreeMap::new();
        let on_purpose =
            BTreeSet::from_iter(inventory.revoked.iter().map(|it| Fingerprint::of(it)));
        for host in &self.hosts {
            let Transition { present, wanted } = &host.transition;
            let history = &facts[&host.id].history;
            for (author, difference) in history.undone(present, wanted) {
                if author.who != operator && !difference.adds_login() {
                    undone.entry(author).or_default().insert(difference.clone());
                }
            }
            // A revocation is final, so it must not depend on a guess how old the inventory is. An
            // operator's own inventory can be outdated too.
            for password in host.transition.revoked().filter(|it| !on_purpose.contains(it)) {
                if let Some((author, differences)) = history.addition_of(password) {
                    undone.entry(author).or_default().extend(differences.into_iter().cloned());
                }
            }
        }
        let describe = |(author, differences): (&&Author, _)| Undone {
            author: Author::clone(author),
            changes: differences::shown(differences).map(ToString::to_string).collect(),
        };
        self.undone = undone.iter().map(describe).collect();
        if !self.revokes_passwords() {
            return;
        }
        if !inventory.needs_login() {
            self.notes.push(
                "no user is left, and clients = \"open\". After this change, every client may read \
                 and write without a password"
                    .to_owned(),
            );
        }
        let hosts = inventory.hosts.iter().map(|host| (host.id, &host.name));
        let members = newest_configuration(facts).into_iter().flat_map(|it| &it.members);
        let mut skipped: BTreeMap<_, _> =
            members.map(|it| (it.id, &it.name)).chain(hosts).collect();
        skipped.retain(|id, _| !facts.contains_key(id));
        for name in skipped.into_values() {
            self.notes.push(format!(
                "{name} is skipped, so its node accepts the removed passwords until `paxosctl up` \
                 reaches it. Keep clients away from this host until then"
            ));
        }
    }

    pub fn revokes_passwords(&self) -> bool {
        self.hosts.iter().any(|host| host.transition.revoked().next().is_some())
    }

    /// Returns the changes of users and settings, each once with all its hosts. The steps name the
    /// releases.
    pub fn named_changes(&self) -> Vec<NamedChanges> {
        let mut hosts_of: BTreeMap<Difference, Vec<String>> = BTreeMap::new();
        for host in &self.hosts {
            let all = host.transition.differences();
            for difference in differences::shown(&all).filter(|it| it.key != Key::Release) {
                hosts_of.entry(difference.clone()).or_default().push(host.name.clone());
            }
        }
        let mut groups: BTreeMap<Vec<String>, Vec<String>> = BTreeMap::new();
        for (difference, hosts) in hosts_of {
            groups.entry(hosts).or_default().push(difference.to_string());
        }
        groups.into_iter().map(|(hosts, changes)| NamedChanges { hosts, changes }).collect()
    }

    /// Returns whether this plan changes a value that `shown` has not named.
    pub(super) fn changes_more_than(&self, shown: &Plan) -> bool {
        let is_named = |host: &HostPlan| {
            let known = shown.hosts.iter().find(|known| known.id == host.id);
            let named = known.map(|known| known.transition.differences()).unwrap_or_default();
            host.transition.differences().is_subset(&named)
        };
        !self.hosts.iter().all(is_named)
    }
}
