//! The facts about a host's deploy directory.

use std::collections::BTreeMap;

use config::StoreVersions;
use paxos_host::protocol::{BackupDigests, Deployment, Volatile};
use serde::{Deserialize, Serialize};

use crate::artifacts::certificates::AutomaticCa;
use crate::discovery::history::History;
use crate::{digest, layout};

/// The key under which [`Installation::files`] lists the current deployment's settings file.
pub const SETTINGS: &str = "node.toml";

/// The releases, deployments and files that `paxosctl` has installed on a host.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Installation {
    /// Names of the releases on the host, oldest first. Omits any release whose binary was modified
    /// after installation.
    pub releases: Vec<String>,
    /// The version numbers of the current and the previous release, by release name.
    #[serde(skip)]
    pub versions: BTreeMap<String, semver::Version>,
    /// The host's active deployment: the unconfirmed one if there is one, otherwise the confirmed
    /// one.
    pub current: Option<Deployment>,
    /// Digests of files on the host, by name: [`SETTINGS`], `access.toml`, `inventory.toml`,
    /// `preset.toml`, `members.toml` (or its copy in the data directory), and `wiping`, which marks
    /// an interrupted wipe.
    pub files: BTreeMap<String, String>,
    /// Digests of the backup job's files. They are never printed, because they would help an
    /// attacker guess a weak password.
    #[serde(skip)]
    pub backup_job: BackupDigests,
    #[serde(skip)]
    pub alert_secrets_digest: Option<String>,
    /// Describes a monitor's custom files.
    #[serde(skip)]
    pub custom_files: api::custom_files::Manifest,
    /// The host's copy of the automatic CA. See [`crate::discovery::automatic_ca`].
    #[serde(skip)]
    pub ca: Option<AutomaticCa>,
    #[serde(skip)]
    pub history: History,
    /// The users that the inventory declared when `up` last applied them.
    #[serde(skip)]
    pub users: DeclaredUsers,
    /// The release and settings before the last change. `None` after a rollback.
    pub previous: Option<PreviousDeployment>,
    /// The store versions supported by the release in `previous`.
    #[serde(skip)]
    pub previous_store_versions: Option<StoreVersions>,
    /// True if the node binary cannot load its settings, so it would fail to start.
    pub has_invalid_settings: bool,
    #[serde(rename = "volatile_deploy_dir")]
    pub volatile: Option<Volatile>,
    /// True if the host used to have a node but has lost its deploy directory, leaving only the
    /// boot entry (systemd unit or crontab line).
    pub has_orphaned_boot_entry: bool,
    /// The inventory saved on the host by the last `up`. It supplies the members' last known
    /// addresses. Empty if a node is running, because the node reports these addresses itself.
    #[serde(skip)]
    pub inventory: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PreviousDeployment {
    #[serde(flatten)]
    pub deployment: Deployment,
    /// The contents of that deployment's settings file.
    #[serde(skip)]
    pub text: String,
}

pub type DeclaredUsers = BTreeMap<String, DeclaredUser>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclaredUser {
    /// A digest of the rules, which can be long.
    pub rules: String,
    /// The names of the variables.
    pub passwords: Vec<String>,
}

impl Installation {
    /// Returns whether the binary of the `current` release was modified or deleted after
    /// installation.
    pub fn has_modified_binary(&self) -> bool {
        self.current.as_ref().is_some_and(|current| !self.releases.contains(&current.release))
    }

    /// Returns whether the current deployment's settings file was modified after installation.
    pub fn has_modified_settings(&self) -> bool {
        let found = self.current.as_ref().zip(self.files.get(SETTINGS));
        found.is_some_and(|(current, digest)| digest::name(digest) != current.settings)
    }

    /// Returns whether the host has all of a node's settings files.
    pub fn has_settings(&self) -> bool {
        self.current.is_some()
            && [SETTINGS, layout::ACCESS].iter().all(|name| self.files.contains_key(*name))
    }
}
