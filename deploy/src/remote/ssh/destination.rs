//! The parameters for an ssh connection to a host.

use std::path::{Path, PathBuf};

use hosts::{Binary, Host, Inventory, Ssh};
use paxos_host::site::Privileges;

use crate::error::{Error, Result};

/// How to connect to one host. The values are validated again before use, because ssh would
/// interpret a value that starts with `-` as an option, and an option can run a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    pub name: String,
    pub role: hosts::Role,
    pub address: String,
    pub ssh: Ssh,
    pub deploy_dir: PathBuf,
    pub data_dir: PathBuf,
    /// The node binary. A `paxos-host` for another architecture may be located next to it.
    pub binary: Binary,
    pub privileges: Privileges,
}

impl Destination {
    pub fn of(inventory: &Inventory, host: &Host) -> Destination {
        Destination {
            name: host.name.clone(),
            role: host.role(),
            address: host.address.clone(),
            ssh: host.ssh.clone(),
            deploy_dir: host.deploy_dir.clone(),
            data_dir: host.data_dir.clone(),
            binary: inventory.cluster.binary.clone(),
            privileges: Privileges::Owner,
        }
    }

    /// Returns a destination that is only good for logging in.
    pub(super) fn for_login(address: &str, ssh: &Ssh) -> Destination {
        Destination {
            name: address.to_owned(),
            role: hosts::Role::Node,
            address: address.to_owned(),
            ssh: ssh.clone(),
            deploy_dir: PathBuf::new(),
            data_dir: PathBuf::new(),
            binary: Binary::Built,
            privileges: Privileges::Owner,
        }
    }

    /// Returns `USER@ADDRESS`, or only the address.
    pub(super) fn login(&self) -> String {
        let user = self.ssh.user.as_ref().map(|user| format!("{user}@"));
        user.unwrap_or_default() + &self.address
    }
}

/// Fails if ssh could interpret an address, user or path in `destination` as an option or a
/// command.
pub(super) fn validate_destination(destination: &Destination) -> Result<()> {
    let error =
        |what: String, cause: &str| Error::usage(what).on(&*destination.name).because(cause);
    let words = [Some(&destination.address), destination.ssh.user.as_ref()];
    for word in words.into_iter().flatten().chain(&destination.ssh.jump) {
        let is_forbidden =
            |c: char| c.is_whitespace() || c.is_control() || "\"'`$;|&<>\\".contains(c);
        if word.is_empty() || word.starts_with('-') || word.contains(is_forbidden) {
            let cause = "an address, user or jump host must not be empty, start with `-`, or \
                         contain spaces, quotes or shell metacharacters";
            return Err(error(format!("cannot connect to `{word}`"), cause));
        }
    }
    let files = [Some(&destination.ssh.known_hosts), destination.ssh.identity_file.as_ref()];
    for path in files.into_iter().flatten() {
        if !is_safe_in_config(path) {
            let cause =
                "a path must be UTF-8, without quotes, backslashes, `${` or control characters";
            return Err(error(format!("cannot use the file {path:?} for ssh"), cause));
        }
    }
    Ok(())
}

/// Returns whether a path is safe to put in an ssh configuration file. A path with quotes, for
/// example, could inject a line that runs a command.
pub(super) fn is_safe_in_config(path: &Path) -> bool {
    let is_special = |c: char| c.is_control() || "\"\\".contains(c);
    path.to_str().is_some_and(|path| !path.contains(is_special) && !path.contains("${"))
}
