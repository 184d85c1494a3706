//! The backup job's files. The job writes a report on its latest backups, which the node exposes in
//! its status.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use api::backup_job::{Report, Settings};

/// `paxos-host` writes these two files next to the node's settings.
const SETTINGS: &str = "backup.json";
const ENVIRONMENT: &str = "backup-environment.json";
/// These two live in the data directory. Their names must not start with `backup-`, because the
/// node treats files with that prefix as backups to load.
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
        let error_context = || format!("cannot read {}", path.display());
        serde_json::from_slice(&fs::read(&path).with_context(error_context)?)
            .with_context(error_context)
    }

    pub(crate) fn environment(&self) -> Result<Environment> {
        let path = self.deploy_dir.join(ENVIRONMENT);
        let json = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Environment::new()),
            json => json.with_context(|| format!("cannot read {}", path.display()))?,
        };
        // Omit the parse error, because it may quote a secret.
        serde_json::from_slice(&json).ok().with_context(|| format!("{} is corrupt", path.display()))
    }

    /// Returns the home directory for the backup command. Under systemd, only the data directory is
    /// writable.
    pub(crate) fn home(&self) -> PathBuf {
        self.data_dir.join(HOME)
    }

    /// Reads the backup job's report. A missing or corrupt report is treated as empty, so that
    /// backups continue.
    pub(crate) fn report(&self, settings: &Settings) -> Report {
        let json = fs::read_to_string(self.report_path()).unwrap_or_default();
        let mut report: Report = serde_json::from_str(&json).unwrap_or_default();
        report.every_ms = settings.every_ms;
        // A failure under previous settings does not apply to the current ones.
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

/// Returns the backup report for the running node's status. `None` if this host does not run
/// backups.
pub(crate) fn installed_report() -> Option<Report> {
    let (deploy_dir, data_dir) = crate::os::binary::installed_dirs()?;
    let files = JobFiles { deploy_dir, data_dir };
    Some(files.report(&files.settings().ok()?))
}
