//! Gathers facts about the hosts: a description of each host's current state. Plans are based
//! solely on these facts.

use std::collections::BTreeMap;

use api::crash::CrashReport;
use api::format::{parse_sanitized, sanitize_text, sanitize_word};
use api::service;
use api::start_error::{Reason, StartError};
use api::status::{self, NodeStatus};
use config::StoreVersions;
use monitoring::health::Problem;
use paxos_host::protocol::{
    BackupDigests, Deployment, DirectoryProblem, Disk, Machine, ReadSurvey, SupervisorState,
    Survey, Volatile, Volume,
};
pub use paxos_host::protocol::{Data, Identity, Process};
use serde::Serialize;

use crate::artifacts::certificates::{self, AutomaticCa};
use crate::discovery::cluster_state::{self, NodeReport, no_leader};
use crate::discovery::differences::Values;
use crate::discovery::history::History;
use crate::error::{Error, Kind, Result};
use crate::remote::fleet::{Fleet, Member};
use crate::{digest, layout};

/// The key under which [`Facts::files`] lists the current deployment's settings file.
pub const SETTINGS: &str = "node.toml";

/// A host's [`Survey`], with its strings parsed and sanitized.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Facts {
    /// Output of `uname -m`.
    pub arch: String,
    /// Identifies the running system. Two hosts with the same value are one machine.
    pub machine: Machine,
    pub user: String,
    /// Name of the host's init process (PID 1), for example systemd.
    pub init: String,
    /// Name of the `paxos-host` binary that this `paxosctl` would install.
    pub offered_agent: String,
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
    /// The part of the current deployment's settings that the node reads only at startup.
    #[serde(skip)]
    pub settings: String,
    /// All settings in `node.toml`.
    #[serde(skip)]
    pub values: Values,
    /// The `[tls]` table of `node.toml`. It is unverified and contains a private key.
    #[serde(skip)]
    pub tls: Option<config::ClientTls>,
    /// Whether the node's settings let clients connect without TLS. `None` if they are missing or
    /// corrupt.
    #[serde(skip)]
    pub serves_plaintext: Option<bool>,
    /// The host's copy of the automatic CA. See [`super::automatic_ca`].
    #[serde(skip)]
    pub ca: Option<AutomaticCa>,
    #[serde(skip)]
    pub history: History,
    /// The release and settings before the last change. `None` after a rollback.
    pub previous: Option<PreviousDeployment>,
    /// The store versions supported by the release in `previous`.
    #[serde(skip)]
    pub previous_store_versions: Option<StoreVersions>,
    /// The store versions that the snapshots require. `None` if the node is running and reports its
    /// status.
    #[serde(skip)]
    pub stored_versions: Option<StoreVersions>,
    /// The previous data directory, if the inventory names a new one and the data has not been
    /// moved yet.
    pub data_left_in: Option<String>,
    pub process: Option<Process>,
    /// True if the node binary cannot load its settings, so it would fail to start.
    pub has_invalid_settings: bool,
    pub supervisor: SupervisorState,
    pub data: Data,
    pub is_data_dir_missing: bool,
    /// The name of a subdirectory of the data directory that holds a node's data, if there is one.
    pub nested_node: Option<String>,
    pub data_volume: Volume,
    /// The error that the node itself reports. Base decisions on
    /// [`super::start_failure::StartFailure`] instead, which also takes the host's state into
    /// account.
    pub start_error: Option<StartError>,
    /// Name of the backup in the data directory. The node loads and deletes it on first startup.
    pub backup: Option<String>,
    /// Name of a backup that an interrupted command did not finish copying to this host.
    pub missing_backup: Option<String>,
    /// Names of the backups that were restored over existing data on this host. The old data is
    /// kept in `replaced-TIME` directories.
    pub replaced_by: Vec<String>,
    /// Paths of directories that hold data from previous nodes, such as `replaced-TIME`.
    pub old_data: Vec<String>,
    /// True if the data directory holds a tombstone: the node was removed from the cluster.
    pub is_removed: bool,
    /// The ids of the members in `members.toml`.
    pub enrolled: Vec<u32>,
    pub data_disk: Option<Disk>,
    pub problems: Vec<DirectoryProblem>,
    pub volatile_deploy_dir: Option<Volatile>,
    pub volatile_data_dir: Option<Volatile>,
    /// True if the host used to have a node but has lost its deploy directory, leaving only the
    /// boot entry (systemd unit or crontab line).
    pub has_orphaned_boot_entry: bool,
    /// The inventory saved on the host by the last `up`. It supplies the members' last known
    /// addresses. Empty if a node is running, because the node reports these addresses itself.
    #[serde(skip)]
    pub previous_inventory: String,
    #[serde(skip)]
    pub status: Option<NodeStatus>,
    /// The status of a gateway or monitor. These hosts never have a node `status`.
    #[serde(skip)]
    pub service_status: Option<service::Status>,
    /// A gateway's or monitor's `access.toml`. `None` if it is missing or invalid.
    #[serde(skip)]
    pub service_access: Option<service::Access>,
    #[serde(skip)]
    pub crashes: Option<CrashReport>,
}

/// The discovered state of each host that could be read, by host id.
pub type AllFacts = BTreeMap<u32, Facts>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PreviousDeployment {
    #[serde(flatten)]
    pub deployment: Deployment,
    /// The contents of that deployment's settings file.
    #[serde(skip)]
    pub text: String,
}

impl Facts {
    pub fn identity(&self) -> Option<&Identity> {
        match &self.data {
            Data::Identity(identity) => Some(identity),
            _ => None,
        }
    }

    /// Returns whether the host's installed settings use the same data directory as the inventory.
    pub fn has_data_dir_of(&self, host: &hosts::Host) -> bool {
        let line = format!("data_dir = {}", toml::Value::from(host.data_dir.display().to_string()));
        self.settings.lines().any(|found| found == line)
    }

    pub fn start_error_reason(&self) -> Option<Reason> {
        self.start_error.as_ref().map(|error| error.reason)
    }

    /// Returns the release that the node is running, or would run if started.
    pub fn active_release(&self) -> Option<&str> {
        let running = self.process.as_ref().map(|process| process.release.as_str());
        running.or(self.current.as_ref().map(|current| current.release.as_str()))
    }

    pub fn set_node_toml(&mut self, text: &str) {
        let (settings, access) = config::split_node_toml(text);
        settings.clone_into(&mut self.settings);
        self.service_access = toml::from_str(access).ok().filter(|_| !access.is_empty());
        self.values = Values::parse(text);
        self.tls = certificates::installed(text);
        let has_access_settings = self.values.setting("security.clients").is_some();
        self.serves_plaintext =
            has_access_settings.then(|| self.tls.as_ref().is_none_or(|tls| tls.allow_plain));
    }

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

    /// Returns the name of a modified part of the installation, such as "binary", or `None` if
    /// nothing was modified. These names also appear in JSON output.
    pub fn modified_part(&self) -> Option<&'static str> {
        let runs_other_release =
            self.process.as_ref().is_some_and(|it| it.release != it.deployment.release);
        if self.has_modified_binary() || runs_other_release {
            Some("binary")
        } else if self.supervisor.is_changed {
            Some("agent")
        } else if self.has_modified_settings() {
            Some("settings file")
        } else if self.has_invalid_settings {
            Some(if self.files.contains_key(SETTINGS) {
                "file access.toml"
            } else {
                "settings file"
            })
        } else {
            // On a new host, `state.json` is written before `access.toml`. If only `access.toml`
            // exists, `state.json` must have been lost.
            let was_installed =
                self.files.contains_key(layout::ACCESS) && self.identity().is_some();
            (self.current.is_none() && was_installed).then_some("file state.json")
        }
    }

    /// Returns a warning if anything that the node needs for its next start, or to start at boot,
    /// was modified or deleted.
    pub fn modification_warning(&self, host_name: &str) -> Option<Problem> {
        let boot_entry =
            self.supervisor.has_lost_boot_entry.then_some("boot entry (unit or crontab)");
        Some(Problem::modified_installation(host_name, self.modified_part().or(boot_entry)?))
    }

    /// Describes each of the host's directories that can lose files even without a disk failure.
    pub(crate) fn volatile_dirs(&self, host: &hosts::Host) -> Vec<String> {
        let directories = [
            ("data_dir", &host.data_dir, self.volatile_data_dir),
            ("deploy_dir", &host.deploy_dir, self.volatile_deploy_dir),
        ];
        let mut found = Vec::new();
        for (key, path, volatile) in directories {
            let why = match volatile {
                Some(Volatile::InMemory) => "is in memory, so a reboot deletes its files",
                Some(Volatile::NeverSynced) => {
                    "ignores fsync, so a power failure corrupts its files"
                }
                Some(Volatile::Temporary) => "is temporary, so a reboot may delete its files",
                None => continue,
            };
            found.push(format!("{key} {} {why}", path.display()));
        }
        found
    }

    pub fn report(&self) -> NodeReport {
        match &self.status {
            Some(status) => NodeReport::Running(Box::new(status.clone())),
            None if self.process.is_some() => NodeReport::Unresponsive,
            None => NodeReport::Stopped,
        }
    }

    /// Returns a digest of the host state that a plan depends on, so that a saved plan can detect
    /// changes. Excludes values that change without operator action, such as free disk space, or
    /// the pid after an automatic restart.
    pub fn digest_for_plan(&self) -> String {
        let process = self.process.as_ref().map(|process| (&process.release, &process.deployment));
        let Facts { arch, releases, current, files, supervisor, data, backup, is_removed, .. } =
            self;
        let text = format!(
            "{arch} {releases:?} {current:?} {files:?} {process:?} {supervisor:?} {data:?} {backup:?} \
             {is_removed} {}",
            self.offered_agent
        );
        digest::of_bytes(text.as_bytes())
    }
}

/// Queries one host for its current state.
pub async fn read(member: &Member) -> Result<Facts> {
    let action = "read the host's state";
    let supervisor = member.host.supervisor;
    let request = ReadSurvey {
        allows_systemd: supervisor.allows_systemd(),
        forbids_cron: supervisor.forbids_cron(),
    };
    let mut survey = member.call(action, request).await?;
    // Gateways and monitors report their status in a different format than nodes.
    let service_json = survey.status.take_if(|_| !member.host.is_node());
    let facts = validate(survey)
        .map_err(|cause| member.session.error(Kind::Remote, action).because(cause))?;
    Ok(Facts { service_status: service_json.as_deref().and_then(service::Status::parse), ..facts })
}

/// Reads every host's state. Also returns one error for each host that could not be reached or
/// read.
pub async fn survey(fleet: &Fleet) -> (AllFacts, Vec<Error>) {
    let (facts, unread) = fleet.gather(async |member| read(&member).await).await;
    let facts = facts.into_iter().map(|(member, facts)| (member.host.id, facts));
    (facts.collect(), [fleet.unreachable.clone(), unread].concat())
}

pub async fn survey_all(fleet: &Fleet) -> Result<AllFacts> {
    let (facts, errors) = survey(fleet).await;
    Error::merge(errors)?;
    Ok(facts)
}

pub fn statuses(facts: &AllFacts) -> impl Iterator<Item = &NodeStatus> {
    facts.values().filter_map(|facts| facts.status.as_ref())
}

pub(crate) fn leader<'a>(facts: &'a AllFacts, action: &str) -> Result<&'a NodeStatus> {
    status::leader(statuses(facts)).ok_or_else(|| no_leader(statuses(facts), action))
}

pub fn by_node(facts: &AllFacts) -> BTreeMap<u32, NodeReport> {
    cluster_state::by_node(facts.iter().map(|(id, facts)| (*id, facts.report())))
}

/// Validates and sanitizes a host's untrusted survey response. Strings from the survey end up in
/// suggested commands, so they must not contain shell metacharacters.
fn validate(survey: Survey) -> Result<Facts, String> {
    let sanitized_word = |text: String| sanitize_word(&text);
    let sanitize_path = |path: &str| sanitize_word(&format!("{path:.200}"));
    if let Some(name) = survey.releases.iter().find(|name| !digest::is_name(name)) {
        return Err(format!("the host reported an invalid release name {:?}", sanitize_text(name)));
    }
    let version = |(name, text): (String, String)| {
        Some((name, text.split_whitespace().nth(1)?.parse().ok()?))
    };
    let mut facts = Facts {
        versions: survey.versions.into_iter().filter_map(version).collect(),
        arch: sanitized_word(survey.arch),
        machine: survey.machine,
        user: sanitized_word(survey.user),
        init: sanitized_word(survey.init),
        offered_agent: sanitized_word(survey.offered_agent),
        has_invalid_settings: survey.rejects_settings,
        releases: survey.releases,
        current: survey.current,
        files: survey.digests,
        ca: survey.ca.as_deref().and_then(AutomaticCa::parse),
        backup_job: survey.backup_job,
        alert_secrets_digest: survey.alert_secrets_digest,
        custom_files: survey.custom_files,
        history: survey.history.map_or(Ok(History::default()), |json| History::parse(&json))?,
        previous: survey.previous.map(|(deployment, text)| PreviousDeployment { deployment, text }),
        previous_store_versions: survey.previous_store_versions,
        stored_versions: survey.stored_versions,
        data_left_in: survey.data.previous_data_dir.map(sanitized_word),
        process: survey.process,
        supervisor: survey.supervisor,
        data: match survey.data.content {
            Data::Unavailable { why } => Data::Unavailable { why: sanitize_text(&why) },
            Data::Broken { output } => Data::Broken { output: sanitize_text(&output) },
            other => other,
        },
        is_data_dir_missing: survey.data.is_missing,
        nested_node: survey.data.nested_node.map(sanitized_word),
        data_volume: match survey.data_volume {
            Volume::NotMounted { mount_point } => {
                Volume::NotMounted { mount_point: sanitize_path(&mount_point) }
            }
            Volume::Other { recorded, present } => Volume::Other {
                recorded: sanitize_path(&recorded),
                present: sanitize_path(&present),
            },
            other => other,
        },
        backup: survey.data.backup.map(sanitized_word),
        missing_backup: survey.data.missing_backup.map(sanitized_word),
        replaced_by: survey.data.replaced_by.into_iter().map(sanitized_word).collect(),
        old_data: survey.data.old_data.into_iter().map(sanitized_word).collect(),
        is_removed: survey.data.has_tombstone,
        enrolled: survey.member_ids,
        data_disk: survey.data_disk,
        // A well-behaved host reports at most one problem for each of its two directories.
        problems: survey.problems.into_iter().take(2).collect(),
        volatile_deploy_dir: survey.volatile_deploy_dir,
        volatile_data_dir: survey.volatile_data_dir,
        has_orphaned_boot_entry: survey.has_orphaned_boot_entry,
        previous_inventory: survey.inventory.unwrap_or_default(),
        status: survey.status.and_then(|page| serde_json::from_str(&page).ok()),
        crashes: survey.crashes.and_then(|json| parse_sanitized(&json).ok()),
        ..Facts::default()
    };
    facts.start_error = match (survey.diagnosis, &facts.data) {
        (Some(json), _) => parse_sanitized(&json).unwrap_or_default(),
        (None, Data::Broken { output }) => Some(StartError::new(Reason::Other, output)),
        (None, _) => None,
    };
    let texts = [(SETTINGS, &survey.settings), (layout::ACCESS, &survey.access)];
    for (name, text) in texts {
        if let Some(text) = text {
            facts.files.insert(name.to_owned(), digest::of_bytes(text.as_bytes()));
        }
    }
    if let Some(settings) = survey.settings {
        facts.set_node_toml(&(settings + &survey.access.unwrap_or_default()));
    }
    Ok(facts)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns the facts for a host whose survey has `value` at the JSON pointer `pointer`.
    fn with(pointer: &str, value: Value) -> Result<Facts, String> {
        let name = "0123456789ab";
        let deployment =
            json!({ "release": name, "settings": name, "watcher": name, "setup": name });
        let identity =
            json!({ "id": 1, "cluster_uuid": "c0", "incarnation": "1f", "public_key": "ab" });
        let mut survey = json!(Survey::default());
        survey["current"] = deployment.clone();
        survey["previous"] = json!([deployment, ""]);
        survey["process"] = json!({ "pid": 4, "uptime_seconds": 1, "release": "0123456789ab", "deployment": deployment });
        survey["data"]["content"] = json!({ "identity": identity });
        *survey.pointer_mut(pointer).unwrap() = value;
        validate(serde_json::from_value(survey).map_err(|error| error.to_string())?)
    }

    #[test]
    fn release_name_cannot_escape_its_directory() {
        for pointer in [
            "/current/release",
            "/current/settings",
            "/current/watcher",
            "/previous/0/release",
            "/process/release",
        ] {
            assert!(with(pointer, json!("aaaaaaaaaaaa")).is_ok(), "{pointer}");
            assert!(with(pointer, json!("/../../.bashrc")).is_err(), "{pointer}");
        }
        assert!(with("/releases", json!(["../../.bashr"])).is_err());
    }

    #[test]
    fn host_identity_cannot_inject_options_or_paths() {
        let forged = [
            ("incarnation", "--config=/tmp/x"),
            ("public_key", "-c"),
            ("cluster_uuid", "c0\nid = 7"),
        ];
        for (field, forged) in forged {
            let pointer = format!("/data/content/identity/{field}");
            assert!(with(&pointer, json!("0f")).unwrap().identity().is_some());
            assert!(with(&pointer, json!(forged)).is_err(), "{forged}");
        }
    }

    #[test]
    fn host_strings_cannot_inject_commands_into_hints() {
        let forged = "x; rm -r $HOME";
        for pointer in [
            "/arch",
            "/user",
            "/init",
            "/data/previous_data_dir",
            "/data/backup",
            "/data/missing_backup",
        ] {
            let facts = format!("{:?}", with(pointer, json!(forged)).unwrap());
            assert!(facts.contains("x__rm_-r__HOME") && !facts.contains(forged), "{pointer}");
        }
    }

    #[test]
    fn pin_changes_if_an_input_of_the_plan_changes() {
        let pin = |pointer, value| with(pointer, value).unwrap().digest_for_plan();
        let before = pin("/process/pid", json!(4));
        assert_eq!(pin("/process/pid", json!(5)), before);
        assert_eq!(pin("/data_disk", json!({ "free_bytes": 1, "free_inodes": 1 })), before);
        assert_ne!(pin("/process", Value::Null), before);
        assert_ne!(pin("/current/settings", json!("aaaaaaaaaaaa")), before);
        assert_ne!(pin("/access", json!("clients = \"open\"")), before);
        assert_ne!(pin("/data/content/identity/incarnation", json!("2f")), before);
    }
}
