//! Checks and changes where a monitor sends its alerts.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::Duration;

use crate::account::Account;
use crate::failure::Result;
use crate::files::real_path;
use crate::protocol::{
    ChangeReceivers, CheckAlertmanagerConfig, ConfigVerdict, MONITOR_ACCOUNT, Output, Secret,
    SecretsChange,
};
use crate::site::{Site, find_non_root};
use crate::{boot, install, layout, process};

const AMTOOL_TIMEOUT: Duration = Duration::from_secs(20);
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
    let account = match site.is_root() {
        true => find_non_root(MONITOR_ACCOUNT).unwrap_or(Account::stand_in(MONITOR_ACCOUNT)),
        false => site.owner.clone(),
    };
    account.run(|| {
        if let Err(error) = open_regular_file(path) {
            let (account, why) = (account.name.clone(), error.to_string());
            return Ok(ConfigVerdict::Unreadable { account, why });
        }
        let mut amtool = account.command("/bin/sh");
        Ok(match process::run(amtool.args(["-c", AMTOOL]).arg(path), "", AMTOOL_TIMEOUT)? {
            Output { status: 0, .. } => ConfigVerdict::Usable,
            Output { stdout, stderr, .. } => {
                ConfigVerdict::Invalid { output: if stdout.is_empty() { stderr } else { stdout } }
            }
        })
    })
}

/// Returns whether opening `path` needs access to `directory`, either directly or via a symlink.
fn passes_through(path: &Path, directory: &Path) -> bool {
    let real_directory = real_path(directory);
    path.starts_with(directory)
        || path.ancestors().any(|part| real_path(part).starts_with(&real_directory))
}

fn open_regular_file(path: &Path) -> io::Result<File> {
    // Opening a FIFO would block.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    File::open(path)
}

/// Replaces the secrets and `access.toml`, and restores both if the running monitor rejects them.
pub(crate) fn change_receivers(site: &mut Site, request: ChangeReceivers) -> Result<()> {
    let previous_secrets = site.deploy.read(layout::ALERT_SECRETS)?.map(Secret);
    match request.secrets {
        SecretsChange::Keep => {}
        SecretsChange::Remove => install::write_alert_secrets(site, None)?,
        SecretsChange::Replace(secrets) => install::write_alert_secrets(site, Some(secrets))?,
    }
    let should_reload = true;
    let result = install::write_access(site, &request.access, should_reload);
    if result.is_err() {
        install::write_alert_secrets(site, previous_secrets)?;
    }
    result
}
