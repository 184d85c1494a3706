//! Prevents development builds of the node and of `paxos-host` from being installed on real hosts.

use super::{Plan, Step};
use crate::discovery::facts::AllFacts;
use crate::error::{Error, Result};

impl Plan {
    /// Fails if the plan installs a debug or dynamically linked build on another machine.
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
                        "use `make ssh_up HOSTS=FILE`, a package, or the `paxosctl` built by \
                         `make compile PROFILE=release`. If the inventory sets `binary`, it must \
                         also point to a release build",
                    );
                errors.push(error);
            }
        }
        Error::merge(errors)
    }
}
