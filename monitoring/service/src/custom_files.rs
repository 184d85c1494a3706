//! Loads the operator's own rules, scrape jobs, remote write settings and dashboards.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use api::custom_files::{self, CustomFiles, redact_yaml_error};
use api::receivers::redact_urls;
use monitoring::monitor::{self, PROMETHEUS_CONFIG};
use tokio::process::Command;

const PROMTOOL_TIMEOUT: Duration = Duration::from_secs(20);

/// The file that `paxosctl` writes.
pub(super) struct Source {
    path: PathBuf,
    /// The file's modification time at the last read, which is `Some(None)` if it did not exist.
    last_seen: Option<Option<SystemTime>>,
}

impl Source {
    pub(super) fn next_to(access_file: &Path) -> Source {
        Source { path: access_file.with_file_name(custom_files::FILE), last_seen: None }
    }

    /// Reads the file, unless it is unchanged since the last call.
    pub(super) fn read_if_changed(&mut self) -> Option<Result<CustomFiles>> {
        let modified = fs::metadata(&self.path).and_then(|file| file.modified()).ok();
        if self.last_seen.replace(modified) == Some(modified) {
            return None;
        }
        let read = || {
            // The parser's message could quote a secret.
            serde_json::from_slice(&fs::read(&self.path)?).ok().context("their copy is corrupt")
        };
        Some(if modified.is_some() { read() } else { Ok(CustomFiles::default()) })
    }
}

/// Fails unless Prometheus would start with the configuration in `dir`. `paxosctl` has checked the
/// files, but the host may have changed since then: a new Prometheus, or a deleted password file.
pub(super) async fn check(dir: &Path) -> Result<()> {
    let promtool = monitor::find_binary(&["promtool"]).context("promtool is not installed")?;
    let mut command = Command::new(promtool);
    command.args(["check", "config"]).arg(dir.join(PROMETHEUS_CONFIG));
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let output =
        tokio::time::timeout(PROMTOOL_TIMEOUT, output).await.context("promtool timed out")??;
    let errors = redact_urls(String::from_utf8_lossy(&output.stderr).trim());
    ensure!(output.status.success(), "promtool rejects them: {}", redact_yaml_error(&errors));
    Ok(())
}
