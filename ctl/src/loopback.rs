//! Finds the cluster of `make ssh_up`. The script `ctl/dev/scripts/loopback` writes its files.

use std::fs;

/// Commands use this inventory if the user names no other.
pub const INVENTORY: &str = ".run/ssh/inventory.toml";
/// A link to the folder with the files of the private sshd, and with the hosts.
const MACHINE: &str = ".run/ssh/machine";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sshd {
    Running,
    Stopped,
}

/// Returns `None` if `make ssh_up` has created no cluster in the current folder.
pub fn sshd() -> Option<Sshd> {
    let machine = fs::read_link(MACHINE).ok()?;
    let pid = fs::read_to_string(machine.join("sshd.pid")).unwrap_or_default();
    // After a reboot, another process may have this pid.
    let command = fs::read_to_string(format!("/proc/{}/cmdline", pid.trim())).unwrap_or_default();
    Some(if command.contains(machine.to_str()?) { Sshd::Running } else { Sshd::Stopped })
}
