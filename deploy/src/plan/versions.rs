//! Names the version numbers between which a plan moves the hosts, and detects a downgrade.

use semver::Version;
use serde::Serialize;

use super::{HostPlan, Plan, RiskKind, Step};
use crate::discovery::facts::{AllFacts, Facts};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct VersionChange {
    pub from: Version,
    pub to: Version,
}

impl Plan {
    /// Sets [`Plan::versions`], and adds a risk if the plan installs an older release. Going back
    /// is the purpose of a rollback, so there it is not a risk.
    pub(super) fn compare_versions(&mut self, facts: &AllFacts) {
        for host in &self.hosts {
            let Some(change) = version_change(host, facts) else { continue };
            if change.to < change.from && !host.is_rollback() {
                self.risks.insert(RiskKind::Downgrade.risk(
                    format!("installs release {}, which is older than {}", change.to, change.from),
                    "unless you mean to go back, this paxosctl or the inventory's `binary` is \
                     outdated",
                ));
            }
            self.versions.insert(change);
        }
    }
}

fn version_change(host: &HostPlan, facts: &AllFacts) -> Option<VersionChange> {
    let release = host.steps.iter().find_map(|step| match step {
        Step::Deploy { from, to, .. } if from.as_ref() != Some(to) => Some(to),
        _ => None,
    })?;
    let own = facts.get(&host.id)?;
    let to = match &host.release {
        Some(installed) => installed.version.as_ref(),
        None => own.installed.versions.get(release),
    }?;
    // A new member is compared with the other nodes.
    let from = current_version(own).or_else(|| facts.values().filter_map(current_version).max())?;
    (from != to).then(|| VersionChange { from: from.clone(), to: to.clone() })
}

fn current_version(facts: &Facts) -> Option<&Version> {
    facts.installed.versions.get(&facts.installed.current.as_ref()?.release)
}
