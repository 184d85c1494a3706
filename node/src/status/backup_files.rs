//! The files of the job that sends backups. The job writes its report, and the node shows it.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use api::backup_job::{Report, Settings};

/// `paxos-host` writes these two files beside the settings of the node.
const SETTINGS: &str = "backup.json";
const ENVIRONMENT: &str = "backup-environment.json";
/// These names are in the data directory. They must not begin with `backup-`, which marks data to load.
const REPORT: &str = "last_backup.json";
const HOME: &str = "backup_home";

pub(crate) type Environment = BTreeMap<String, String>;

pub(crate) struct JobFiles<'a> {
    pub(crate) deploy_dir: &'a Path,
    pub(crate) data_dir: &'a Path,
}

impl JobFiles<'_> {
    pub(crate) fn settings(&self) -> Result<Settings> {
        let path = self.deploy_dir.join(SETTINGS);
        let doing = || format!("cannot read {}", path.display());
        serde_json::from_slice(&fs::read(&path).with_context(doing)?).with_context(doing)
    }

    pub(crate) fn environment(&self) -> Result<Environment> {
        let path = self.deploy_dir.join(ENVIRONMENT);
        let json = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Environment::new()),
            json => json.with_context(|| format!("cannot read {}", path.display()))?,
        };
        // Leave out the error of the parser, because it may quote a secret.
        serde_json::from_slice(&json).ok().with_context(|| format!("{} is damaged", path.display()))
    }

    /// Returns the home folder of the command. Under systemd, only the data directory is writable.
    pub(crate) fn home(&self) -> PathBuf {
        self.data_dir.join(HOME)
    }

    /// A missing or damaged report counts as empty, so that backups continue.
    pub(crate) fn report(&self, settings: &Settings) -> Report {
        let json = fs::read_to_string(self.report_path()).unwrap_or_default();
        let mut report: Report = serde_json::from_str(&json).unwrap_or_default();
        report.every_ms = settings.every_ms;
        // A failure with former settings says nothing about the present ones.
        let changed = fs::metadata(self.deploy_dir.join(SETTINGS)).and_then(|it| it.modified());
        let attempt = UNIX_EPOCH + Duration::from_millis(report.attempt_ms);
        if settings.test_id.is_none() && changed.is_ok_and(|changed| attempt < changed) {
            report.failure = None;
        }
        report
    }

    pub(crate) fn report_path(&self) -> PathBuf {
        self.data_dir.join(REPORT)
    }
}

/// Returns the report for the pages of the running node. `None` if its host sends no backups.
pub(crate) fn installed_report() -> Option<Report> {
    let (deploy_dir, data_dir) = crate::os::program::installed_folders()?;
    let files = JobFiles { deploy_dir, data_dir };
    Some(files.report(&files.settings().ok()?))
}
