//! Reboots the host with the `reboot` command.

use std::time::Duration;

use crate::failure::{Result, fail};
use crate::protocol::Failure;
use crate::site::Site;
use crate::state::State;
use crate::{installation, layout, process};

const REBOOT_COMMAND: &str = "reboot";

/// Fails if this account cannot reboot the host.
pub(crate) fn ensure_can_reboot(site: &Site) -> Result<()> {
    if !process::is_installed(REBOOT_COMMAND) {
        return fail(format!("the host has no {REBOOT_COMMAND} command"));
    }
    // With `-l`, sudo only checks whether the command is allowed.
    if !site.is_root() && site.owner.run_tool(&["sudo", "-n", "-l", REBOOT_COMMAND], "").is_err() {
        return fail(format!(
            "the node is installed under the account {0}, which is not allowed to reboot the host. \
             To allow it, add this line to /etc/sudoers: {0} ALL=(root) NOPASSWD: /usr/sbin/reboot",
            site.owner.name
        ));
    }
    Ok(())
}

/// Reboots the host. Returns only if the reboot fails or the host does not shut down in time; the
/// operator lock is held until then. In that case the node is restarted, unless an operator had
/// stopped it.
///
/// The node is stopped first, so that it can still transfer leadership and other commands do not
/// count it as available. It is not marked as stopped, so it starts at boot without `paxosctl`.
/// A gateway keeps running, because its applications need it while they shut down.
pub(crate) fn run(site: &Site, timeout: Duration) -> Result<()> {
    let is_stopped = State::read(&site.deploy)?.is_stopped;
    let is_node = !site.deploy.has(layout::COMPANION);
    if is_node {
        installation::stop_agent(site)?;
    }
    let command_line: &[&str] =
        if site.is_root() { &[REBOOT_COMMAND] } else { &["sudo", "-n", REBOOT_COMMAND] };
    let failure = site.owner.run_tool(command_line, "").err().unwrap_or_else(|| {
        std::thread::sleep(timeout);
        Failure::Other(format!("the host did not shut down within {timeout:?}"))
    });
    if is_node && !is_stopped {
        installation::launch(site)?;
    }
    Err(failure)
}
