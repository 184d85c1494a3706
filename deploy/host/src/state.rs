//! The file `state.json`: what the host runs after a crash or a reboot. One rename replaces it.
//!
//! Only the memory of the watcher says whether a trial runs. So a failed trial needs no write, even
//! on a full disk, and a power cut ends it by itself.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::failure::{Result, fail};
use crate::files::{Dir, Readers};
use crate::protocol::{Boot, Deployment, Setup, Trial};
use crate::{digest, layout};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct State {
    /// The confirmed deployment.
    pub(crate) current: Option<Deployment>,
    /// The deployment before `current`. `None` after a rollback.
    pub(crate) previous: Option<Deployment>,
    /// The last trial that an operator has begun. Only this one can be confirmed, because the node
    /// can give orders to its watcher too.
    pub(crate) allowed_trial: Option<Trial>,
    /// True if an operator has stopped the node.
    pub(crate) is_stopped: bool,
    /// True from a request `Hold` until the next `Start` or `Select`.
    pub(crate) is_held: bool,
    /// The watcher that starts at boot.
    pub(crate) installation: Option<Installation>,
    pub(crate) boot: Boot,
    /// The files of `installation`, with the names of their digests. The node compares them, so that
    /// `paxosctl status` learns of a damage without a login.
    pub(crate) boot_files: BTreeMap<PathBuf, String>,
    /// Release 0.3 drops this field when it writes the file, so the record never outlives a change
    /// by that release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) data_volume: Option<DataVolume>,
}

/// The volume that held the data directory when an operator last started the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DataVolume {
    pub(crate) data_dir: PathBuf,
    pub(crate) mount_point: PathBuf,
    /// False for `/`, and for a bind mount from the file system of its parent directory.
    pub(crate) has_own_device: bool,
    /// The digest of the file `starts`, from an operator's stop until the next start.
    pub(crate) starts_digest: Option<String>,
}

/// The watcher of a deployment, and how it is started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Installation {
    /// The digest of its `paxos-host`.
    pub(crate) program: String,
    pub(crate) setup: Setup,
    /// The text of the unit. A rollback needs it, because a newer program may write another text.
    pub(crate) unit: String,
}

impl Installation {
    /// Returns `None` if the file is missing or damaged.
    pub(crate) fn read(deploy: &Dir, deployment: &Deployment) -> Option<Installation> {
        let text = deploy.read(&layout::setup(&deployment.watcher, &deployment.setup)).ok()??;
        serde_json::from_str(&text).ok()
    }

    /// Returns the path of its program in the deploy folder.
    pub(crate) fn program_file(&self) -> String {
        layout::watcher(digest::name(&self.program))
    }
}

impl State {
    /// A missing or damaged file is an empty state, so that `up` installs the node again.
    pub(crate) fn read(deploy: &Dir) -> Result<State> {
        let text = deploy.read(layout::STATE)?.unwrap_or_default();
        Ok(serde_json::from_str(&text).unwrap_or_default())
    }

    /// Changes the file. Writes nothing if the state stays the same.
    pub(crate) fn change(deploy: &Dir, change: impl FnOnce(&mut State)) -> Result<()> {
        let before = State::read(deploy)?;
        let mut state = before.clone();
        change(&mut state);
        if state == before {
            return Ok(());
        }
        state.write(deploy)
    }

    pub(crate) fn write(&self, deploy: &Dir) -> Result<()> {
        let text = serde_json::to_string_pretty(self).expect("all keys are strings");
        deploy.write(layout::STATE, Readers::All, &(text + "\n"))
    }

    /// Makes the tried deployment the current one. A rollback leaves no deployment to return to.
    pub(crate) fn confirm(&mut self, trial: &Trial) {
        self.allowed_trial = None;
        let before = self.current.replace(trial.deployment.clone());
        if trial.is_rollback {
            self.previous = None;
        } else if before != self.current {
            self.previous = before;
        }
    }

    pub(crate) fn deployment(&self) -> Result<&Deployment> {
        match &self.current {
            Some(deployment) => Ok(deployment),
            None => fail("nothing is installed on this host: run `paxosctl up`"),
        }
    }
}

/// Returns the data folder that the newest settings file names. This needs no state.
pub(crate) fn last_data_dir(deploy: &Dir) -> Option<String> {
    let mut files = deploy.list("").ok()?;
    files.retain(|file| layout::name_of_settings(file).is_some());
    let newest = files.iter().max_by_key(|file| deploy.modified(file))?;
    data_dir_in(&deploy.read(newest).ok()??)
}

/// Returns the data folder that the text of a settings file names.
pub(crate) fn data_dir_in(settings: &str) -> Option<String> {
    // `paxosctl` writes the file, and accepts only paths that TOML need not escape.
    let line = settings.lines().find_map(|line| line.strip_prefix("data_dir = "))?;
    Some(line.trim().trim_matches('"').to_owned())
}

/// Returns whether the text of a settings file describes a gateway.
pub(crate) fn is_of_gateway(settings: &str) -> bool {
    settings.lines().any(|line| line == "[companion.gateway]")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The watchers of two releases read the same file. A file that they cannot read starts no node.
    #[test]
    fn state_of_another_release_is_read_and_kept() {
        let name = "0123456789ab";
        let deployment =
            json!({ "release": name, "settings": name, "watcher": name, "setup": name });
        let setup = json!({
            "unit": "paxos.service", "description": "n1", "data_dir": "/data",
            "allows_systemd": true, "nofile": 1024, "memory_max": 4096,
        });
        let released = json!({
            "current": deployment, "previous": deployment,
            "allowed_trial": { "deployment": deployment, "is_rollback": true },
            "is_stopped": true, "is_held": true,
            "installation": { "program": name, "setup": setup, "unit": "[Unit]" },
            "boot": "cron", "boot_files": { "/opt/paxos/paxos-host": name },
            "data_volume": {
                "data_dir": "/data", "mount_point": "/", "has_own_device": false, "starts_digest": null,
            },
        });
        let mut newer = released.clone();
        newer["current"]["of_tomorrow"] = true.into();
        let advice =
            "hosts have this file: keep its fields, and leave out a new one that has its default";
        let state: State = serde_json::from_value(newer).expect(advice);
        assert_eq!(json!(state), released, "{advice}");
    }

    #[test]
    fn state_keeps_its_json_format() {
        test_support::samples::assert_round_trip::<State>("state");
    }
}
