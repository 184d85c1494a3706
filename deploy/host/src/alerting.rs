//! Checks a monitor's configuration, and changes where it sends its alerts.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use crate::account::Account;
use crate::failure::Result;
use crate::files::real_path;
use crate::protocol::{
    ChangeReceivers, CheckAlertmanagerConfig, ConfigVerdict, MONITOR_ACCOUNT, Output,
    PromtoolCheck, RunPromtool, Secret, SecretsChange,
};
use crate::site::{Site, find_non_root};
use crate::{boot, install, layout, process};

const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
/// Validates the file `$0`, if `amtool` is installed.
const AMTOOL: &str = r#"command -v amtool >/dev/null || exit 0; exec amtool check-config "$0""#;

/// Checks the file with the account and the view of the file system that the monitor has, or will
/// have.
pub(crate) fn check_config(
    site: &Site,
    CheckAlertmanagerConfig { path, setup }: &CheckAlertmanagerConfig,
) -> Result<ConfigVerdict> {
    let path = Path::new(path);
    let contains_file = |directory: &&str| passes_through(path, Path::new(directory));
    if let Some(directory) = boot::hidden_dirs(site, setup).into_iter().find(contains_file) {
        return Ok(ConfigVerdict::Hidden { directory: directory.to_owned() });
    }
    let account = monitor_account(site);
    account.run(|| {
        let text = match read_regular_file(path) {
            Ok(text) => text,
            Err(error) => {
                let (account, why) = (account.name.clone(), error.to_string());
                return Ok(ConfigVerdict::Unreadable { account, why });
            }
        };
        // The operator may have reformatted the rules, so look only for their words.
        let has_inhibit_rules =
            ["inhibit_rules", "outage", "PaxosQuorumLost"].iter().all(|word| text.contains(word));
        let mut amtool = account.command("/bin/sh");
        Ok(match process::run(amtool.args(["-c", AMTOOL]).arg(path), "", CHECK_TIMEOUT)? {
            Output { status: 0, .. } => ConfigVerdict::Usable { has_inhibit_rules },
            Output { stdout, stderr, .. } => {
                ConfigVerdict::Invalid { output: if stdout.is_empty() { stderr } else { stdout } }
            }
        })
    })
}

pub(crate) fn run_promtool(
    site: &Site,
    RunPromtool { check, text }: &RunPromtool,
) -> Result<Option<Output>> {
    if !process::is_installed("promtool") {
        return Ok(None);
    }
    let kind = match check {
        PromtoolCheck::Rules => "rules",
        PromtoolCheck::Config => "config",
    };
    let account = monitor_account(site);
    account.run(|| {
        let mut promtool = account.command("promtool");
        process::run(promtool.args(["check", kind, RunPromtool::PATH]), &text.0, CHECK_TIMEOUT)
            .map(Some)
    })
}

/// Returns the account that the monitor has, or will have.
fn monitor_account(site: &Site) -> Account {
    match site.is_root() {
        true => find_non_root(MONITOR_ACCOUNT).unwrap_or(Account::stand_in(MONITOR_ACCOUNT)),
        false => site.owner.clone(),
    }
}

/// Returns whether opening `path` needs access to `directory`, either directly or via a symlink.
fn passes_through(path: &Path, directory: &Path) -> bool {
    let real_directory = real_path(directory);
    path.starts_with(directory)
        || path.ancestors().any(|part| real_path(part).starts_with(&real_directory))
}

fn read_regular_file(path: &Path) -> io::Result<String> {
    // Opening a FIFO would block.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    fs::read_to_string(path)
}

/// Replaces the secrets and `access.toml`, and restores both if the running monitor rejects them.
pub(crate) fn change_receivers(site: &mut Site, request: ChangeReceivers) -> Result<()> {
    let previous_secrets = site.deploy.read(layout::ALERT_SECRETS)?.map(Secret);
    match request.secrets {
        SecretsChange::Keep => {}
        SecretsChange::Remove => install::write_secret(site, layout::ALERT_SECRETS, None)?,
        SecretsChange::Replace(secrets) => {
            install::write_secret(site, layout::ALERT_SECRETS, Some(secrets))?
        }
    }
    let should_reload = true;
    let result = install::write_access(site, &request.access, should_reload);
    if result.is_err() {
        install::write_secret(site, layout::ALERT_SECRETS, previous_secrets)?;
    }
    result
}
