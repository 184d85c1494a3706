//! With SELinux enforcing, systemd starts only files of certain types.

use std::path::Path;

use api::format::sanitize_word;
use paxos_host::protocol::{Boot, Probe};

use crate::discovery::facts::Facts;

const EXECUTABLE_TYPES: [&str; 2] = ["bin_t", "usr_t"];

/// Explains why systemd would not start the agent from `deploy_dir`.
pub(super) fn problem(deploy_dir: &Path, facts: &Facts, probe: &Probe) -> Option<String> {
    let found = probe.selinux_type.as_deref().filter(|it| !EXECUTABLE_TYPES.contains(it))?;
    (facts.supervisor.available_boot == Boot::System).then(|| {
        format!(
            "SELinux is enforcing, and files in {} get the type {:.50}, which systemd does not \
             start (status 203/EXEC): choose a deploy_dir under /opt",
            deploy_dir.display(),
            sanitize_word(found)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_system_unit_in_a_directory_of_another_type_is_a_problem() {
        for (boot, found, is_problem) in [
            (Boot::System, Some("var_lib_t"), true),
            (Boot::System, Some("usr_t"), false),
            (Boot::System, None, false),
            (Boot::Cron, Some("var_lib_t"), false),
        ] {
            let probe = Probe { selinux_type: found.map(str::to_owned), ..Probe::default() };
            let mut facts = Facts::default();
            facts.supervisor.available_boot = boot;
            assert_eq!(problem("/srv/paxos".as_ref(), &facts, &probe).is_some(), is_problem);
        }
    }
}
