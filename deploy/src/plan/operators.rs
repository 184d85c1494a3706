//! Protects a cluster from an outdated inventory. A plan lists every change it makes, and detects
//! changes by other operators that it would undo. See [`crate::discovery::history`].

use std::collections::{BTreeMap, BTreeSet};

use rules::rule;
use serde::Serialize;

use super::{HostPlan, Plan, Step};
use crate::discovery::differences::{Difference, Key, SanitizedText, Values};
use crate::discovery::facts::AllFacts;
use crate::discovery::history::Author;
use crate::role::settings::RECEIVERS;

/// A node's settings and release before and after a plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transition {
    existing: Values,
    wanted: Values,
}

/// Setting changes that are identical on all of these hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NamedChanges {
    pub hosts: Vec<String>,
    pub changes: Vec<String>,
}

/// A change that a plan undoes, probably because the inventory is outdated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct UndoneChange {
    #[serde(flatten)]
    pub author: Author,
    pub changes: Vec<String>,
}

impl Transition {
    pub(super) fn new(existing: Values, wanted: Values) -> Transition {
        Transition { existing, wanted }
    }

    pub fn differences(&self) -> BTreeSet<Difference> {
        self.existing.diff(&self.wanted)
    }

    pub(super) fn removes_last_receiver(&self) -> bool {
        let has_receiver =
            |values: &Values| RECEIVERS.iter().any(|name| values.setting(name).is_some());
        has_receiver(&self.existing) && !has_receiver(&self.wanted)
    }
}

/// For a plan that installs the inventory's `node.toml` and release, adds the step that records
/// this change in the host's history.
pub(super) fn record_change(plan: &mut HostPlan, facts: &AllFacts) {
    let host_facts = &facts[&plan.id];
    let release =
        plan.release.as_ref().map(|release| release.name()).or(host_facts.active_release());
    let wanted = Values::parse(&plan.node_toml).with_release(release);
    record(
        plan,
        host_facts.settings.values.clone().with_release(host_facts.active_release()),
        wanted,
        facts,
    );
}

/// Like [`record_change`], for a plan that rolls back to the previous release and settings.
pub(super) fn record_rollback(plan: &mut HostPlan, facts: &AllFacts) {
    let host_facts = &facts[&plan.id];
    let Some(previous) = host_facts.installed.previous.as_ref().filter(|_| plan.is_rollback())
    else {
        return;
    };
    let existing =
        Values::parse(&host_facts.settings.text).with_release(host_facts.active_release());
    let wanted = Values::parse(&previous.text).with_release(Some(&previous.deployment.release));
    record(plan, existing, wanted, facts);
}

/// Stores the node's `existing` and `wanted` settings and release as the plan's transition. If they
/// differ, adds the step that records the change in the host's history.
fn record(plan: &mut HostPlan, existing: Values, wanted: Values, facts: &AllFacts) {
    let current = facts[&plan.id].installed.current.as_ref();
    let existing = existing.with_agent_of(current);
    let wanted = wanted.with_agent_of(plan.deployment.as_ref().or(current));
    // A new node does not count as a change, even if a previous node's files are still on its host.
    if existing.is_same_node(&wanted) {
        plan.transition = Transition { existing, wanted };
    }
    record_transition(plan, facts);
}

/// Adds the step that records the plan's transition in the host's history, if it changes anything.
pub(super) fn record_transition(plan: &mut HostPlan, facts: &AllFacts) {
    if !plan.transition.differences().is_empty() {
        plan.history = facts[&plan.id].installed.history.clone();
        plan.steps.push(Step::Record);
    }
}

impl Plan {
    /// Finds other operators' changes (anyone's but `operator`'s) that this plan would undo, and
    /// stores them in [`Plan::undone`]. Call this after [`Plan::limit_to`].
    pub fn find_undone(&mut self, operator: &str, facts: &AllFacts) {
        let operator = SanitizedText::from(operator);
        let mut undone: BTreeMap<&Author, BTreeSet<Difference>> = BTreeMap::new();
        for host in &self.hosts {
            let Transition { existing, wanted } = &host.transition;
            let Some(host_facts) = facts.get(&host.id) else { continue };
            for (author, difference) in
                host_facts.installed.history.reverted_differences(existing, wanted)
            {
                if rule!(StaleInventoryIsARisk, author.who != operator) {
                    undone.entry(author).or_default().insert(difference.clone());
                }
            }
        }
        let describe = |(author, differences): (&&Author, &BTreeSet<Difference>)| UndoneChange {
            author: Author::clone(author),
            changes: differences.iter().map(ToString::to_string).collect(),
        };
        self.undone = undone.iter().map(describe).collect();
    }

    /// Returns each setting change once, with all the hosts it applies to. Changes of the
    /// release, members and users are omitted, because the steps show them.
    pub fn named_changes(&self) -> Vec<NamedChanges> {
        let mut hosts_of: BTreeMap<Difference, Vec<String>> = BTreeMap::new();
        for host in &self.hosts {
            let all = host.transition.differences();
            for difference in
                all.iter().filter(|it| !matches!(it.key, Key::Release | Key::Agent | Key::Other(_)))
            {
                hosts_of.entry(difference.clone()).or_default().push(host.name.clone());
            }
        }
        let mut groups: BTreeMap<Vec<String>, Vec<String>> = BTreeMap::new();
        for (difference, hosts) in hosts_of {
            groups.entry(hosts).or_default().push(difference.to_string());
        }
        groups.into_iter().map(|(hosts, changes)| NamedChanges { hosts, changes }).collect()
    }

    /// Returns whether this plan changes a value that was not listed in `shown`, the plan that the
    /// operator saw.
    pub(super) fn changes_more_than(&self, shown: &Plan) -> bool {
        let has_only_shown_changes = |host: &HostPlan| {
            let shown_host = shown.hosts.iter().find(|it| it.id == host.id);
            let shown_changes =
                shown_host.map(|it| it.transition.differences()).unwrap_or_default();
            let mut changes = host.transition.differences().into_iter();
            changes.all(|it| matches!(it.key, Key::Other(_)) || shown_changes.contains(&it))
        };
        !self.hosts.iter().all(has_only_shown_changes)
    }
}
