//! The `state.json` file, which determines what the host runs after a crash or reboot. It is
//! replaced atomically.
//!
//! The fact that an unconfirmed deployment is running is kept only in the agent's memory. A
//! rollback therefore needs no write, so it works on a full disk, and a power failure rolls back
//! implicitly.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::failure::{Result, fail};
use crate::files::{Dir, Readers};
use crate::protocol::{Boot, Deployment, Setup, UnconfirmedDeployment};
use crate::{digest, layout};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct State {
    /// The confirmed deployment.
    pub(crate) current: Option<Deployment>,
    /// The deployment before `current`. `None` after a rollback.
    pub(crate) previous: Option<Deployment>,
    /// The last unconfirmed deployment that an operator started. Only this one may be confirmed,
    /// because a compromised node could ask its agent to start a different one.
    #[serde(rename = "allowed_trial")]
    pub(crate) allowed_unconfirmed: Option<UnconfirmedDeployment>,
    /// True if an operator stopped the node.
    pub(crate) is_stopped: bool,
    /// True if an operator stopped this particular node with a `Hold` request. Cleared by the next
    /// `Start` or `Select`.
    #[serde(rename = "is_held")]
    pub(crate) is_held_stopped: bool,
    /// The agent that starts at boot.
    pub(crate) installation: Option<Installation>,
    pub(crate) boot: Boot,
    /// The files that belong to `installation`, each with a prefix of its digest. The node verifies
    /// them, so that `paxosctl status` can detect corruption without an ssh login.
    pub(crate) boot_files: BTreeMap<PathBuf, String>,
    /// The volume that holds the data directory. Missing in files written before release 0.4.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) data_volume: Option<DataVolume>,
}

/// The volume that held the data directory when an operator last started the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DataVolume {
    pub(crate) data_dir: PathBuf,
    pub(crate) mount_point: PathBuf,
    /// Whether the mount point is on a different device than its parent directory. False for `/`,
    /// and for a bind mount within the parent's file system.
    pub(crate) has_own_device: bool,
    /// The digest of the node's `starts` file, which changes at every start. Recorded when an
    /// operator stops the node, and cleared at the next start.
    pub(crate) starts_digest: Option<String>,
}

/// A deployment's agent, and how it is started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Installation {
    /// The digest of the agent's `paxos-host` binary.
    #[serde(rename = "program")]
    pub(crate) binary: String,
    pub(crate) setup: Setup,
    /// The contents of the unit file. Stored for rollbacks, because a newer binary may generate a
    /// different unit.
    pub(crate) unit: String,
}

impl Installation {
    /// Reads the deployment's stored agent setup. Returns `None` if the file is missing or corrupt.
    pub(crate) fn read(deploy: &Dir, deployment: &Deployment) -> Option<Installation> {
        let text = deploy.read(&layout::setup(&deployment.agent, &deployment.setup)).ok()??;
        serde_json::from_str(&text).ok()
    }

    /// Returns the path of the agent binary, relative to the deploy directory.
    pub(crate) fn binary_file(&self) -> String {
        layout::agent(digest::name(&self.binary))
    }
}

impl State {
    /// Reads the state. A missing or corrupt file yields the default state, so that `up` reinstalls
    /// the node.
    pub(crate) fn read(deploy: &Dir) -> Result<State> {
        let text = deploy.read(layout::STATE)?.unwrap_or_default();
        Ok(serde_json::from_str(&text).unwrap_or_default())
    }

    /// Applies `change` to the stored state. Skips the write if nothing changed.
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

    /// Makes the unconfirmed deployment the current one. Confirming a rollback leaves no previous
    /// deployment.
    pub(crate) fn confirm(&mut self, unconfirmed: &UnconfirmedDeployment) {
        self.allowed_unconfirmed = None;
        let before = self.current.replace(unconfirmed.deployment.clone());
        if unconfirmed.is_rollback {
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

/// Returns the data directory from the newest settings file. Works without a state file.
pub(crate) fn last_data_dir(deploy: &Dir) -> Option<String> {
    let mut files = deploy.list("").ok()?;
    files.retain(|file| layout::name_of_settings(file).is_some());
    let newest = files.iter().max_by_key(|file| deploy.modified_time(file))?;
    data_dir_in(&deploy.read(newest).ok()??)
}

/// Extracts the data directory from the contents of a settings file.
pub(crate) fn data_dir_in(settings: &str) -> Option<String> {
    // No TOML parser is needed: `paxosctl` writes this file, and accepts only paths that need no
    // escaping.
    let line = settings.lines().find_map(|line| line.strip_prefix("data_dir = "))?;
    Some(line.trim().trim_matches('"').to_owned())
}

/// Returns whether a settings file describes a gateway.
pub(crate) fn is_gateway_settings(settings: &str) -> bool {
    settings.lines().any(|line| line == "[companion.gateway]")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Agents from different releases must be able to read the same `state.json`, because an agent
    /// that cannot read it does not start the node.
    #[test]
    fn state_from_another_release_is_read_and_preserved() {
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
        let advice = "this file exists on hosts: keep its fields, and omit new fields that have their \
             default value";
        let state: State = serde_json::from_value(newer).expect(advice);
        assert_eq!(json!(state), released, "{advice}");
    }

    #[test]
    fn state_keeps_its_json_format() {
        test_support::samples::assert_round_trip::<State>("state");
    }
}
