//! Finds a plan's *risks*: effects that the operator probably did not intend. They arise because an
//! inventory may be outdated or incomplete, and does not record a `rollback` or a `stop`.
//!
//! A plan shows its risks and runs only after the operator has allowed each kind. A malicious host
//! can add risks, but cannot hide those of other hosts.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use hosts::Inventory;
use paxos_host::protocol::Volume;
use rules::rule;
use serde::Serialize;

use super::{Goal, HostPlan, Membership, Plan, Step, UndoneChange, encryption, membership_of};
use crate::discovery::differences::{Difference, Key, Values};
use crate::discovery::facts::{AllFacts, Facts};
use crate::discovery::history::Author;
use crate::layout;
use crate::remote::diagnosis;

/// The kind of a risk. The operator allows each kind separately, so a script that expects one risk
/// does not silently accept another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RiskKind {
    Disconnect,
    Downgrade,
    EmptyCluster,
    IntactData,
    Lockout,
    LessSecurity,
    MissingData,
    NoBackups,
    OtherCluster,
    RemoveMember,
    RevokedAccess,
    UndoOthers,
    UndoRollback,
    UndoStop,
    UnmountedVolume,
    VolatileStorage,
    WrongClock,
}

config::words!(RiskKind {
    Disconnect = "disconnect",
    Downgrade = "downgrade",
    EmptyCluster = "empty-cluster",
    IntactData = "intact-data",
    Lockout = "lockout",
    LessSecurity = "less-security",
    MissingData = "missing-data",
    NoBackups = "no-backups",
    OtherCluster = "other-cluster",
    RemoveMember = "remove-member",
    RevokedAccess = "revoked-access",
    UndoOthers = "undo-others",
    UndoRollback = "undo-rollback",
    UndoStop = "undo-stop",
    UnmountedVolume = "unmounted-volume",
    VolatileStorage = "volatile-storage",
    WrongClock = "wrong-clock"
});

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Risk {
    pub kind: RiskKind,
    /// What the plan does, worded to complete the sentence "this plan …".
    pub effect: String,
    /// How the operator can avoid the effect.
    pub remedy: String,
}

impl RiskKind {
    /// Returns the message to show when a gateway's or monitor's start or restart is postponed to
    /// avoid this risk, or `None` if the risk cannot be avoided that way. Postponing applies to
    /// risks that arise in normal operation, so that a busy or stopped gateway does not make every
    /// node upgrade fail.
    pub fn postponement_reason(self) -> Option<&'static str> {
        match self {
            RiskKind::Disconnect => Some("not restarted because it has clients"),
            RiskKind::UndoStop => Some("not started because an operator stopped it"),
            _ => None,
        }
    }

    pub(super) fn risk(self, effect: impl Into<String>, remedy: impl Into<String>) -> Risk {
        Risk { kind: self, effect: effect.into(), remedy: remedy.into() }
    }
}

impl Plan {
    /// Sets [`Plan::risks`]. `named` lists the nodes that the operator selected by name.
    pub fn find_risks(&mut self, inventory: &Inventory, facts: &AllFacts, named: &[String]) {
        let mut risks = Vec::from_iter(self.undone.iter().map(undone_change_risk));
        if matches!(self.goal, Goal::Inventory | Goal::Reloaded) {
            for host in &self.hosts {
                risks.extend(installation_risks(inventory, host, facts));
            }
        } else {
            let changed = self.hosts.iter().filter(|host| !host.steps.is_empty());
            risks.extend(changed.filter_map(|host| foreign_node_risk(inventory, host, facts)));
        }
        if self.hosts.iter().any(|host| host.steps.contains(&Step::StopBackups)) {
            let remedy = "to keep taking backups, add [backup] back to the inventory";
            risks.push(RiskKind::NoBackups.risk("disables backups", remedy));
        }
        for host in &self.hosts {
            risks.extend(storage_risks(inventory, host, facts));
            risks.extend(stale_copy_risk(host, facts));
        }
        // Starting a deliberately stopped node is not a risk for `start`, which exists to do that,
        // or for a `member` command, which names its node explicitly.
        if matches!(self.goal, Goal::Inventory | Goal::Restarted) && self.change.is_none() {
            risks.extend(rule!(HeldNodeIsARisk, self.stopped_nodes_risk(facts, named)));
        }
        self.risks = risks.into_iter().collect();
    }

    /// Returns a risk if the plan starts nodes that an operator stopped, unless they are `named`
    /// with `-n`.
    fn stopped_nodes_risk(&self, facts: &AllFacts, named: &[String]) -> Option<Risk> {
        let (mut stopped, mut others) = (Vec::new(), Vec::new());
        for host in &self.hosts {
            let starts = host.steps.contains(&Step::Start) && !host.steps.contains(&Step::Format);
            if starts && facts[&host.id].supervisor.is_held_stopped && !named.contains(&host.name) {
                stopped.push(host.name.as_str());
            } else if !host.steps.is_empty() {
                others.push(host.name.as_str());
            }
        }
        if stopped.is_empty() {
            return None;
        }
        let (stopped, others) = (stopped.join(","), others.join(","));
        let remedy = match others.is_empty() {
            true => format!("`paxosctl debug audit` shows who stopped {stopped}"),
            false => {
                format!("to leave {stopped} stopped, select the other nodes with `-n {others}`")
            }
        };
        let effect = format!("starts {stopped}, which an operator stopped");
        Some(RiskKind::UndoStop.risk(effect, remedy))
    }
}

pub(super) fn undone_change_risk(UndoneChange { author, changes }: &UndoneChange) -> Risk {
    let Author { who, when } = author;
    RiskKind::UndoOthers.risk(
        format!("undoes what {who} changed at {when}: {}", changes.join(", ")),
        "your inventory or your `paxosctl` is probably outdated: get the latest version, for \
         example with `git pull`",
    )
}

/// Returns a risk if the host's running node appears to belong to another cluster: its cluster name
/// differs from the inventory's, or most running nodes do not share its uuid. This can happen if
/// the inventory was copied from another cluster and still lists one of its hosts. It is a risk
/// rather than an error, because a malicious host must not be able to prevent a `stop`.
fn foreign_node_risk(inventory: &Inventory, host: &HostPlan, facts: &AllFacts) -> Option<Risk> {
    let host_facts = facts.get(&host.id).filter(|host_facts| host_facts.process.is_some())?;
    let running = facts.values().filter(|found| found.process.is_some());
    let running_uuids =
        Vec::from_iter(running.filter_map(|found| Some(&found.data_dir.identity()?.cluster_uuid)));
    let has_no_majority = |uuid: &&String| {
        2 * running_uuids.iter().filter(|it| *it == uuid).count() <= running_uuids.len()
    };
    let other_uuid =
        host_facts.data_dir.identity().map(|it| &it.cluster_uuid).filter(has_no_majority);
    let other_name = host_facts
        .settings
        .values
        .setting("cluster")
        .filter(|name| *name != inventory.cluster.name);
    let other_cluster = other_name.or(other_uuid.map(String::as_str))?;
    Some(RiskKind::OtherCluster.risk(
        format!("acts on {}, whose node belongs to cluster {other_cluster}", host.name),
        "check the cluster name and the host addresses in the inventory",
    ))
}

/// Returns a risk if the plan starts a node although the volume on which it last ran is not
/// mounted. The node could then start from a stale copy of its data underneath the mount point. If
/// a majority did so, acknowledged writes would be lost.
fn stale_copy_risk(plan: &HostPlan, facts: &AllFacts) -> Option<Risk> {
    let Volume::NotMounted { mount_point } = &facts.get(&plan.id)?.data_dir.volume else {
        return None;
    };
    let starts = plan.steps.contains(&Step::Start) || plan.restarts() || plan.reboots();
    (starts && !plan.steps.contains(&Step::Format)).then(|| {
        RiskKind::UnmountedVolume.risk(
            format!(
                "starts {} on data that may be a stale copy, because its volume is not mounted at \
                 {mount_point}",
                plan.name
            ),
            "mount the volume. Continue without it only if you have already moved the latest data \
             off that volume",
        )
    })
}

/// Returns a risk for each directory on volatile storage, if the plan starts using that directory
/// or reboots its host. A node that already uses such a directory can be upgraded, stopped and
/// started without a prompt.
fn storage_risks(inventory: &Inventory, plan: &HostPlan, facts: &AllFacts) -> Vec<Risk> {
    let (Some(host), Some(found)) = (plan.host(inventory), facts.get(&plan.id)) else {
        return Vec::new();
    };
    let changes_data_dir = plan.activation().is_some() && !found.settings.has_data_dir_of(host);
    let (verb, remedy) = if plan.reboots() {
        (
            "reboots",
            "first move the node's files to persistent storage, or select the other hosts with \
             `-n`",
        )
    } else if changes_data_dir || plan.steps.contains(&Step::Format) {
        ("installs", diagnosis::PERSISTENT_STORAGE_HINT)
    } else {
        return Vec::new();
    };
    let risk = |directory| {
        RiskKind::VolatileStorage.risk(format!("{verb} {}, whose {directory}", host.name), remedy)
    };
    found.volatile_dirs(host).into_iter().map(risk).collect()
}

/// Returns the risks of installing the plan's release and settings on one host.
fn installation_risks(inventory: &Inventory, host: &HostPlan, facts: &AllFacts) -> Vec<Risk> {
    let installs = |step: &Step| matches!(step, Step::Deploy { .. } | Step::WriteAccess { .. });
    if !host.steps.iter().any(installs) {
        return Vec::new();
    }
    let release = host.release.as_ref().map(|release| release.name());
    let wanted = Values::parse(&host.node_toml)
        .with_release(release)
        .with_agent_of(host.deployment.as_ref());
    let host_facts = &facts[&host.id];
    let mut risks = rolled_back_risks(host_facts, &wanted, facts);
    // Clients expect a new node to behave like the existing members, so compare its settings with
    // those of every member. An existing member is compared only with its own current settings.
    let mut ids_to_compare = Vec::from_iter(facts.keys().filter(|id| has_served(**id, facts)));
    if has_served(host.id, facts) {
        ids_to_compare = vec![&host.id];
    }
    if has_served(host.id, facts) || host.host(inventory).is_some_and(|it| !it.is_node()) {
        risks.extend(client_port_risks(&host_facts.settings.values, &wanted));
        risks.extend(opened_ports_risk(&host_facts.settings.values, &wanted));
    }
    for id in ids_to_compare {
        risks.extend(encryption::risks(inventory, &facts[id], host));
        risks.extend(rename_risk(&facts[id].settings.values, &inventory.cluster.name));
        risks.extend(security_risks(&facts[id].settings.values, &wanted));
    }
    risks
}

/// Returns whether clients may depend on this host's settings, even if its node is currently down.
fn has_served(id: u32, facts: &AllFacts) -> bool {
    facts[&id].installed.has_settings()
        && facts[&id].installed.files.contains_key(layout::MEMBERS)
        && membership_of(id, facts) == Membership::Member
}

/// Returns a risk for each `wanted` setting, release or agent that an operator previously rolled
/// back and that this host (`host_facts`) does not have yet. A rollback on any host counts, because
/// a change is often tested on a single node.
fn rolled_back_risks(host_facts: &Facts, wanted: &Values, facts: &AllFacts) -> Vec<Risk> {
    let values_of = |found: &Facts| {
        found
            .settings
            .values
            .clone()
            .with_release(found.active_release())
            .with_agent_of(found.installed.current.as_ref())
    };
    let changes = values_of(host_facts).diff(wanted);
    let mut rolled_back_by = BTreeMap::new();
    for found in facts.values() {
        let current = values_of(found);
        for (author, Difference { key, old, .. }) in found.installed.history.rolled_back() {
            // Ignore the rollback if the host still has the old value, because that means the
            // rollback did not complete.
            if current.get(key) != old.as_ref() {
                rolled_back_by.insert((key, old), author);
            }
        }
    }
    let risk = |Difference { key, new, .. }: &Difference| {
        let Author { who, when } = rolled_back_by.get(&(key, new))?;
        let (what, lasting_remedy) = match (key, new) {
            (Key::Release, Some(name)) => (
                format!("release {name}"),
                "point `binary` at your own copy of a known-good paxos-node",
            ),
            (Key::Agent, Some(name)) => (
                format!("paxos-host {name}"),
                "use a known-good `paxosctl` of this or a later release",
            ),
            (Key::Setting(name), Some(value)) => (format!("{name} = {value}"), FIX_SETTINGS_HINT),
            (Key::Setting(name), None) => (format!("settings without {name}"), FIX_SETTINGS_HINT),
            _ => return None,
        };
        Some(RiskKind::UndoRollback.risk(
            format!("installs {what}, which {who} rolled back at {when}"),
            format!(
                "`paxosctl up --no-restart` only renews certificates and changes access settings. \
                 For other changes, {lasting_remedy}"
            ),
        ))
    };
    // A release brings its own agent and default settings, which need no risks of their own.
    match changes.iter().filter(|change| change.key == Key::Release).find_map(risk) {
        Some(release_risk) => vec![release_risk],
        None => changes.iter().filter_map(risk).collect(),
    }
}

const FIX_SETTINGS_HINT: &str = "first restore the previous settings in your files";

fn rename_risk(current: &Values, new: &str) -> Option<Risk> {
    let old = current.setting("cluster").filter(|old| *old != new)?;
    Some(RiskKind::Lockout.risk(
        format!(
            "renames cluster {old} to {new} and locks out Sentinel clients that use the old name"
        ),
        "if you meant to create a second cluster, give it different hosts, or its own ports and \
         directories",
    ))
}

/// Returns a risk for each change under `[security]` that weakens security or locks out clients.
fn security_risks(current: &Values, wanted: &Values) -> Vec<Risk> {
    let mut risks = Vec::new();
    let risky_to_leave = [
        ("clients", "auth", RiskKind::LessSecurity, "lets clients connect without a password"),
        ("clients", "open", RiskKind::Lockout, "locks out all clients without a password"),
        ("peers", "tls", RiskKind::LessSecurity, "disables TLS between the nodes"),
    ];
    for (key, old, kind, effect) in risky_to_leave {
        let name = format!("security.{key}");
        if current.setting(&name) == Some(old) && wanted.setting(&name) != Some(old) {
            let remedy = format!("to keep this setting, set {key} = \"{old}\" under [security]");
            risks.push(kind.risk(effect, remedy));
        }
    }
    risks
}

fn client_port_risks(current: &Values, wanted: &Values) -> Vec<Risk> {
    let address = |values: &Values| values.setting("listen.client")?.parse::<SocketAddr>().ok();
    let (Some(old), Some(new)) = (address(current), address(wanted)) else { return Vec::new() };
    let mut risks = Vec::new();
    if old.port() != new.port() {
        risks.push(RiskKind::Lockout.risk(
            format!("locks out clients that use port {} instead of {}", old.port(), new.port()),
            "to keep the port, correct `client_port` in the inventory",
        ));
    }
    if old.ip() != new.ip() && !new.ip().is_unspecified() {
        let effect = format!("locks out clients that use an address other than {}", new.ip());
        risks.push(RiskKind::Lockout.risk(effect, FIX_LISTEN_HINT));
    }
    risks
}

const FIX_LISTEN_HINT: &str = "to keep the address, correct `listen` in the inventory";

/// Returns a risk if a process that listens on one IP address would listen on all of them.
fn opened_ports_risk(current: &Values, wanted: &Values) -> Option<Risk> {
    let ip = |values: &Values| {
        let listen = values.setting("listen.client").or(values.setting("listen.prometheus"))?;
        Some(listen.parse::<SocketAddr>().ok()?.ip())
    };
    let (old, new) = (ip(current)?, ip(wanted)?);
    let effect = format!("opens the ports on all addresses instead of only {old}");
    (!old.is_unspecified() && new.is_unspecified())
        .then(|| RiskKind::LessSecurity.risk(effect, FIX_LISTEN_HINT))
}
