//! Guards the commands that give a node a new data directory: `member rebuild`, `recover` and
//! `restore`. If the node is down only because its data is inaccessible, these commands do not
//! proceed without an explicit override from the operator.

use api::messages::{Message, message};
use hosts::{Host, Inventory};

use super::{Plan, Risk, RiskKind, Step};
use crate::discovery::facts::{AllFacts, Facts};
use crate::discovery::start_failure::{DataState, StartFailure};
use crate::error::{Error, Kind, Result};

/// Where the new node's data comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// `member rebuild`: from a quorum, which has all acknowledged writes.
    Peers,
    /// `recover`: from the disks that can be read now.
    RemainingDisks,
    /// `restore`: from a backup. Replacing intact data is the purpose of this command.
    Backup,
}

/// Returns one risk for each host where `plan` formats a new node even though the previous node's
/// data may be intact.
pub(super) fn risks(
    plan: &Plan,
    source: Source,
    inventory: &Inventory,
    facts: &AllFacts,
) -> Vec<Risk> {
    let mut risks = Vec::new();
    for host_plan in plan.hosts.iter().filter(|it| it.steps.contains(&Step::Format)) {
        if let (Some(host), Some(host_facts)) =
            (host_plan.host(inventory), facts.get(&host_plan.id))
        {
            risks.extend(risk(host, host_facts, source));
        }
    }
    risks
}

pub(super) fn risk(host: &Host, facts: &Facts, source: Source) -> Option<Risk> {
    let failure = StartFailure::of(host, facts)?;
    let kind = match &failure {
        StartFailure::NotMounted { .. } => RiskKind::UnmountedVolume,
        StartFailure::OtherVolume { .. }
        | StartFailure::Nested { .. }
        | StartFailure::UnknownVolume => RiskKind::MissingData,
        // The data may still exist, because a renamed directory looks the same as a deleted one.
        StartFailure::MissingDirectory if source != Source::Peers => RiskKind::MissingData,
        StartFailure::Node(_) | StartFailure::DataDirChanged { .. }
            if failure.data() == DataState::MayBeIntact && source != Source::Backup =>
        {
            RiskKind::IntactData
        }
        _ => return None,
    };
    let effect =
        format!("replaces {}, whose data may be intact: {}", host.name, failure.cause(host));
    let remedy = match failure {
        StartFailure::MissingDirectory => "if the directory was only moved, move it back".into(),
        _ => failure.repair(host, facts),
    };
    Some(kind.risk(effect, format!("to keep the data of {}: {remedy}", host.name)))
}

/// Fails if a node's account cannot access its own files. No option overrides this, because the
/// same account has to read those files or move them aside.
pub(super) fn ensure_accessible(headline: &str, hosts: &[&Host], facts: &AllFacts) -> Result<()> {
    let mut errors = Vec::new();
    for host in hosts {
        if let Some(host_facts) = facts.get(&host.id)
            && let Some(failure) = StartFailure::of(host, host_facts)
            && failure.is_access_denied()
        {
            errors.push(failure.error(Kind::Guard, headline, host, host_facts));
        }
    }
    Error::merge(errors)
}

/// Returns a message with the cause and the repair for each voter that is down even though its data
/// may be intact.
pub(super) fn repairs(inventory: &Inventory, facts: &AllFacts) -> Vec<Message> {
    let mut repairs = Vec::new();
    for host in inventory.voters() {
        if let Some(host_facts) =
            facts.get(&host.id).filter(|host_facts| host_facts.status.is_none())
            && let Some(failure) = StartFailure::of(host, host_facts)
            && failure.data() == DataState::MayBeIntact
        {
            repairs.push(message!(failure.headline(host), ": ", failure.repair(host, host_facts)));
        }
    }
    repairs
}
