//! Gathers facts about the hosts: a description of each host's current state. Plans are based
//! solely on these facts.

mod data_dir;
mod installation;
mod settings;

use std::collections::BTreeMap;

use api::crash::CrashReport;
use api::format::{parse_sanitized, sanitize_text, sanitize_word};
use api::service;
use api::start_error::{Reason, StartError};
use api::status::{self, NodeStatus};
use monitoring::health::Problem;
pub use paxos_host::protocol::{Data, Identity, Process};
use paxos_host::protocol::{
    DirectoryProblem, Machine, ReadSurvey, SupervisorState, Survey, Volatile,
};
use serde::Serialize;

pub use self::data_dir::DataDir;
pub use self::installation::{
    DeclaredUser, DeclaredUsers, Installation, PreviousDeployment, SETTINGS,
};
pub use self::settings::Settings;
use crate::artifacts::certificates::AutomaticCa;
use crate::discovery::cluster_state::{self, NodeReport, no_leader};
use crate::discovery::history::History;
use crate::error::{Error, Kind, Result};
use crate::remote::fleet::{Fleet, Member};
use crate::{digest, layout};

/// A host's [`Survey`], with its strings parsed and sanitized. Its JSON form is one flat object.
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
    #[serde(flatten)]
    pub installed: Installation,
    #[serde(skip)]
    pub settings: Settings,
    #[serde(flatten)]
    pub data_dir: DataDir,
    pub process: Option<Process>,
    pub supervisor: SupervisorState,
    /// The error that the node itself reports. Base decisions on
    /// [`super::start_failure::StartFailure`] instead, which also takes the host's state into
    /// account.
    pub start_error: Option<StartError>,
    pub problems: Vec<DirectoryProblem>,
    #[serde(skip)]
    pub status: Option<NodeStatus>,
    /// The status of a gateway or monitor. These hosts never have a node `status`.
    #[serde(skip)]
    pub service_status: Option<service::Status>,
    #[serde(skip)]
    pub crashes: Option<CrashReport>,
}

/// The discovered state of each host that could be read, by host id.
pub type AllFacts = BTreeMap<u32, Facts>;

impl Facts {
    pub fn start_error_reason(&self) -> Option<Reason> {
        self.start_error.as_ref().map(|error| error.reason)
    }

    /// Returns whether the installed node is the one that `host` describes in a saved inventory.
    pub(crate) fn is_node_of(&self, host: &hosts::Host) -> bool {
        self.data_dir.identity().is_some_and(|identity| {
            host.declared_id == Some(identity.id)
                || self.settings.values.setting("name") == Some(&host.name)
        })
    }

    /// Returns the release that the node is running, or would run if started.
    pub fn active_release(&self) -> Option<&str> {
        let running = self.process.as_ref().map(|process| process.release.as_str());
        running.or(self.installed.current.as_ref().map(|current| current.release.as_str()))
    }

    /// Returns the name of a modified part of the installation, such as "binary", or `None` if
    /// nothing was modified. These names also appear in JSON output.
    pub fn modified_part(&self) -> Option<&'static str> {
        let runs_other_release =
            self.process.as_ref().is_some_and(|it| it.release != it.deployment.release);
        if self.installed.has_modified_binary() || runs_other_release {
            Some("binary")
        } else if self.supervisor.is_changed {
            Some("agent")
        } else if self.installed.has_modified_settings() {
            Some("settings file")
        } else if self.installed.has_invalid_settings {
            Some(if self.installed.files.contains_key(SETTINGS) {
                "file access.toml"
            } else {
                "settings file"
            })
        } else {
            // On a new host, `state.json` is written before `access.toml`. If only `access.toml`
            // exists, `state.json` must have been lost.
            let was_installed = self.installed.files.contains_key(layout::ACCESS)
                && self.data_dir.identity().is_some();
            (self.installed.current.is_none() && was_installed).then_some("file state.json")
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
            ("data_dir", &host.data_dir, self.data_dir.volatile),
            ("deploy_dir", &host.deploy_dir, self.installed.volatile),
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
        let Facts { arch, supervisor, .. } = self;
        let Installation { releases, current, files, .. } = &self.installed;
        let DataDir { content: data, backup, is_removed, .. } = &self.data_dir;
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
    if let Some(name) = survey.releases.iter().find(|name| !digest::is_name(name)) {
        return Err(format!("the host reported an invalid release name {:?}", sanitize_text(name)));
    }
    let version = |(name, text): (String, String)| {
        Some((name, text.split_whitespace().nth(1)?.parse().ok()?))
    };
    let data_dir = DataDir::sanitized(&survey);
    let mut files = survey.digests;
    for (name, text) in [(SETTINGS, &survey.settings), (layout::ACCESS, &survey.access)] {
        if let Some(text) = text {
            files.insert(name.to_owned(), digest::of_bytes(text.as_bytes()));
        }
    }
    let installed = Installation {
        releases: survey.releases,
        versions: survey.versions.into_iter().filter_map(version).collect(),
        current: survey.current,
        files,
        backup_job: survey.backup_job,
        alert_secrets_digest: survey.alert_secrets_digest,
        custom_files: survey.custom_files,
        ca: survey.ca.as_deref().and_then(AutomaticCa::parse),
        history: survey.history.map_or(Ok(History::default()), |json| History::parse(&json))?,
        users: survey
            .declared_users
            .and_then(|json| serde_json::from_str(&json).ok())
            .unwrap_or_default(),
        previous: survey.previous.map(|(deployment, text)| PreviousDeployment { deployment, text }),
        previous_store_versions: survey.previous_store_versions,
        has_invalid_settings: survey.rejects_settings,
        volatile: survey.volatile_deploy_dir,
        has_orphaned_boot_entry: survey.has_orphaned_boot_entry,
        inventory: survey.inventory.unwrap_or_default(),
    };
    let start_error = match (survey.diagnosis, &data_dir.content) {
        (Some(json), _) => parse_sanitized(&json).unwrap_or_default(),
        (None, Data::Broken { output }) => Some(StartError::new(Reason::Other, output)),
        (None, _) => None,
    };
    let node_toml = survey.settings.map(|text| text + &survey.access.unwrap_or_default());
    Ok(Facts {
        arch: sanitize_word(&survey.arch),
        machine: survey.machine,
        user: sanitize_word(&survey.user),
        init: sanitize_word(&survey.init),
        offered_agent: sanitize_word(&survey.offered_agent),
        installed,
        settings: node_toml.as_deref().map(Settings::parse).unwrap_or_default(),
        data_dir,
        process: survey.process,
        supervisor: survey.supervisor,
        start_error,
        // A well-behaved host reports at most one problem for each of its two directories.
        problems: survey.problems.into_iter().take(2).collect(),
        status: survey.status.and_then(|page| serde_json::from_str(&page).ok()),
        service_status: None,
        crashes: survey.crashes.and_then(|json| parse_sanitized(&json).ok()),
    })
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
            assert!(with(&pointer, json!("0f")).unwrap().data_dir.identity().is_some());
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
