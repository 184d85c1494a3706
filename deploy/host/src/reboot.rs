//! Reboots the host with its program `reboot`.

use std::time::Duration;

use crate::failure::{Result, fail};
use crate::protocol::Failure;
use crate::site::Site;
use crate::state::State;
use crate::{installation, process};

const PROGRAM: &str = "reboot";

/// Fails if this account cannot reboot the host.
pub(crate) fn test(site: &Site) -> Result<()> {
    if !process::is_installed(PROGRAM) {
        return fail(format!("the host has no program {PROGRAM}"));
    }
    // With `-l`, sudo only says whether it would run the program.
    if !site.is_root() && site.owner.tool(&["sudo", "-n", "-l", PROGRAM], "").is_err() {
        return fail(format!(
            "the node is installed under the account {0}, which may not reboot the host. This line \
             in /etc/sudoers allows it: {0} ALL=(root) NOPASSWD: /usr/sbin/reboot",
            site.owner.name
        ));
    }
    Ok(())
}

/// Reboots the host. If this fails, starts the node again, unless an operator has stopped it.
/// Returns only if the host does not shut down in time. The operator lock is held until then.
///
/// The node ends first. So it can still transfer its leadership, and no other command counts on it.
/// It is not marked as stopped, so the boot starts it without `paxosctl`.
pub(crate) fn run(site: &Site, within: Duration) -> Result<()> {
    let is_stopped = State::read(&site.deploy)?.is_stopped;
    installation::end_watcher(site)?;
    let command_line: &[&str] = if site.is_root() { &[PROGRAM] } else { &["sudo", "-n", PROGRAM] };
    let failure = site.owner.tool(command_line, "").err().unwrap_or_else(|| {
        std::thread::sleep(within);
        Failure::Other(format!("the host has not shut down within {within:?}"))
    });
    if !is_stopped {
        installation::launch(site)?;
    }
    Err(failure)
}
