//! The script `units/service.sh`, which starts, stops and watches a node on its host. Comments in
//! the script explain how a host finishes or undoes a change without `paxosctl`. Every script that
//! works with a node begins with the [`prelude`], and calls its functions.
//!
//! The scripts never stop a node of another cluster on the same host, because they check its pid,
//! its start time, and that its program is in this cluster's `deploy_dir`.

use std::time::Duration;

use monitoring::format::harmless;
use serde::{Deserialize, Serialize};

use crate::digest;
use crate::folders;
use crate::ssh::quote;

/// Maximum time for a node to transfer leadership, sync its journal and exit.
pub const STOP_BOUND: Duration = Duration::from_secs(20);
/// Maximum time for one script, which may stop a node, kill it, and start another one.
pub const SCRIPT_BOUND: Duration = Duration::from_secs(50);

const SERVICE: &str = include_str!("../units/service.sh");

/// Every restart on trial has a token. The token of a rollback begins with this text, which
/// `service.sh` contains too.
pub const ROLLBACK: &str = "rollback-";

/// The files with which a host starts and restarts its node without `paxosctl`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    /// The settings of `service.sh`: lines of `name=value`.
    pub settings: String,
    /// The unit for the systemd of the machine. Only root can install it.
    pub unit: String,
    /// The unit for `systemd --user`, if root has not prepared the host.
    pub user_unit: String,
}

/// What starts a node when its host boots: the systemd of the machine, `systemd --user` for the
/// account of the node, or a line `@reboot` in the crontab.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Boot {
    System,
    User,
    Cron,
    /// No mechanism exists. After a reboot, an operator has to start the node.
    #[default]
    None,
}

/// The state of the service that runs a node, from the shell function `node_describe`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Service {
    /// The [`Setup::version`] on the host. Empty if the service is not installed yet, and `changed` if
    /// `service.sh` or its settings were changed after its installation.
    pub version: String,
    pub boot: Boot,
    /// The best way to start the node at boot that is possible on this host with this account.
    pub offered: Boot,
    /// True if this host can enforce `memory_max`, the memory limit of the inventory.
    pub limits_memory: bool,
    /// True if the host starts the node again after a crash.
    pub is_watched: bool,
    /// True if an operator has stopped the node, so it stays stopped after a reboot.
    pub is_stopped: bool,
    /// The token of the current trial: a restart that the host undoes without a confirmation.
    pub trial: Option<String>,
}

impl std::fmt::Display for Boot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Boot::System => "systemd",
            Boot::User => "systemd --user",
            Boot::Cron => "cron",
            Boot::None => "nothing",
        })
    }
}

impl Service {
    pub fn read(line: &str) -> Option<Service> {
        let words: Vec<&str> = line.split(' ').collect();
        let [version, boot, offered, memory, watched, stopped, trial] = words[..] else {
            return None;
        };
        let given = |word: &str| (word != "-").then(|| harmless(word));
        let boot_of = |word: &str| serde_json::from_value::<Boot>(word.into()).ok();
        Some(Service {
            version: given(version).unwrap_or_default(),
            boot: boot_of(boot)?,
            offered: boot_of(offered)?,
            limits_memory: memory == "yes",
            is_watched: watched == "yes",
            is_stopped: stopped == "yes",
            trial: given(trial),
        })
    }
}

impl Setup {
    /// Returns a digest of the setup, `+`, and a digest of `service.sh` and its settings. If a host has
    /// another version, the script of [`Setup::install`] must run.
    pub fn version(&self) -> String {
        let text = [SERVICE, &self.settings, &self.unit, &self.user_unit].concat();
        let files = format!("{SERVICE}\n{}\n", self.settings.trim_end());
        let digests = [text, files].map(|text| digest::of_bytes(text.as_bytes()));
        format!("{:.12}+{:.12}", digests[0], digests[1])
    }

    /// Returns a script that writes the setup, and lets systemd or cron start the node at boot. If
    /// the node runs, it continues, and from then on the host starts it again after a crash.
    pub(crate) fn install(&self) -> String {
        format!(
            r#"umask 022; mkdir -p "$s"
cat > "$s/unit.part" <<'END_OF_FILE' || exit 1
{}
END_OF_FILE
cat > "$s/user_unit.part" <<'END_OF_FILE' || exit 1
{}
END_OF_FILE
cat > "$d/service.sh.part" <<'END_OF_FILE' || exit 1
{SERVICE}
END_OF_FILE
cat > "$s/settings.part" <<'END_OF_FILE' || exit 1
{}
END_OF_FILE
node_install {}"#,
            self.unit.trim_end(),
            self.user_unit.trim_end(),
            self.settings.trim_end(),
            self.version(),
        )
    }
}

/// Returns the beginning of every script that works with a node: the functions of `service.sh`,
/// `$d` (the `deploy_dir`) and `$data` (the `data_dir`). `node_find` sets `pid` and `start` to the
/// pid and the start time of the running node, or to an empty text.
pub fn prelude(host: &hosts::Host) -> String {
    let deploy_dir = quote(&host.deploy_dir.display().to_string());
    let data_dir = quote(&host.data_dir.display().to_string());
    let data_names = folders::data_names();
    format!("d={deploy_dir}; data={data_dir}\n{SERVICE}\n{data_names}")
}

/// Returns the [`prelude`], and a line that sets `$program` to the running or installed program.
pub fn prelude_with_program(host: &hosts::Host) -> String {
    let find = "if node_find; then program=/proc/$pid/exe; else program=$d/current/paxos-node; fi";
    format!("{}{find}\n", prelude(host))
}

#[cfg(test)]
mod tests;
