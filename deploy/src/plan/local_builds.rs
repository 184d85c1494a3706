//! Keeps development builds of the node and of `paxos-host` off real hosts.

use super::{Plan, Step};
use crate::error::{Error, Result};
use crate::learn::facts::AllFacts;

impl Plan {
    /// Fails if the plan installs a debug build, or a dynamically linked one, on another machine.
    pub fn reject_local_builds(&self, facts: &AllFacts) -> Result<()> {
        let installs =
            |step: &Step| matches!(step, Step::Upload { .. } | Step::SetUpSupervisor { .. });
        let mut errors = Vec::new();
        for host in &self.hosts {
            if let Some(release) = &host.release
                && let Some(local_only) = &release.local_only
                && host.steps.iter().any(installs)
                && facts[&host.id].machine.boot_id != local_only.boot_id
            {
                let error = Error::usage("cannot install a development build on another machine")
                    .on(&*host.name)
                    .because(&*local_only.defect)
                    .hint(
                        "use `make ssh_up HOSTS=FILE` or a package, or the `paxosctl` of `make compile \
                         PROFILE=release`. If the inventory has `binary`, it must name a release build too",
                    );
                errors.push(error);
            }
        }
        Error::merge(errors)
    }
}
