//! Keeps development builds of the node off real hosts.

use super::{Plan, Step};
use crate::error::{Error, Result};
use crate::learn::facts::AllFacts;

impl Plan {
    /// Fails if the plan uploads a debug build, or a dynamically linked one, to another machine.
    pub fn reject_local_builds(&self, facts: &AllFacts) -> Result<()> {
        let mut errors = Vec::new();
        for host in &self.hosts {
            if let Some(release) = &host.release
                && let Some(local_only) = &release.local_only
                && host.steps.iter().any(|step| matches!(step, Step::Upload { .. }))
                && facts[&host.id].machine.boot_id != local_only.boot_id
            {
                let error = Error::usage("cannot install a development build on another machine")
                    .on(&*host.name)
                    .because(format!("{} {}", release.path.display(), local_only.defect))
                    .hint(
                        "use `make ssh_up HOSTS=FILE` or a package, or the binaries of `make compile \
                         PROFILE=release`. If the inventory has `binary`, it must name such a node",
                    );
                errors.push(error);
            }
        }
        Error::merge(errors)
    }
}
