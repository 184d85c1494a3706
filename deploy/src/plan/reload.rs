//! Plans `up --no-restart`, which applies only the settings that nodes can reload, such as
//! certificates.

use super::{Goal, Plan, Step, operators};
use crate::discovery::facts::AllFacts;
use crate::error::{Error, Result};

impl Plan {
    /// Removes every step from an `up` plan that starts a node or takes effect only on startup.
    pub fn limit_to_reloads(&mut self, facts: &AllFacts) -> Result<()> {
        self.goal = Goal::Reloaded;
        self.unfinished_store_version = None;
        for host in self.hosts.iter_mut().filter(|host| !host.steps.is_empty()) {
            let host_facts = &facts[&host.id];
            // Reject address changes, because the new certificate would be valid only for the new
            // address, which takes a restart to apply.
            if !host_facts.installed.has_settings() || host.new_addresses().is_some() {
                return Err(Error::usage("cannot apply the settings without a restart")
                    .on(&*host.name)
                    .because("the node is not installed, or the inventory changes its addresses")
                    .hint("omit `--no-restart`, or select the other nodes with `-n`"));
            }
            let changes_access =
                host.steps.iter().any(|step| matches!(step, Step::WriteAccess { .. }));
            let write_access = Step::WriteAccess { reloads: host_facts.process.is_some() };
            host.steps.retain(|step| match step {
                Step::TryBackup => host_facts.process.is_some(),
                Step::WriteCa | Step::RemoveCa => true,
                step => matches!(step, Step::SetUpBackups { .. } | Step::StopBackups),
            });
            host.steps.extend(changes_access.then_some(write_access));
            let (_, new_access) = config::split_node_toml(&host.node_toml);
            host.node_toml = host_facts.settings.text.clone() + new_access;
            host.release = None;
            host.deployment = None;
            operators::record_change(host, facts);
        }
        Ok(())
    }
}
