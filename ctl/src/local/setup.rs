//! Prepares local clusters for `run`, `cargo xtask bench` and `xtask compose`.

use std::fs;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::error::file_error;
use crate::error::{Error, Result};
use crate::files::{create_writable_dir, dir_error};
use crate::local::{Spec, highest_base_port, ports};
use crate::ui::Ui;

/// The `--binary` option: the `paxos-node` binary that a local cluster runs.
#[derive(Debug, clap::Args)]
pub struct NodeBinary {
    /// The `paxos-node` binary to run [default: the one bundled with paxosctl].
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

impl NodeBinary {
    pub fn is_specified(&self) -> bool {
        self.binary.is_some()
    }

    pub fn path(&self) -> Result<PathBuf> {
        let Some(path) = &self.binary else { return deploy::artifacts::release::default_binary() };
        // Make the path absolute, so that a bare file name is not looked up in PATH.
        Ok(std::path::absolute(path).unwrap_or(path.clone()))
    }
}

pub fn load_preset(preset: &str) -> Result<config::Behaviour> {
    config::preset(preset)
        .map_err(|problems| Error::usage("cannot read the settings").because(problems))
}

/// Parses a `make` variable such as SERVERS. Unlike a clap error, the error names the variable.
pub fn parse_make_variable(variable: &str, text: &str, range: RangeInclusive<u32>) -> Result<u32> {
    text.parse().ok().filter(|number| range.contains(number)).ok_or_else(|| {
        let (low, high) = range.into_inner();
        Error::usage(format!("{variable} is `{text}`, but must be a number from {low} to {high}"))
    })
}

pub fn check_base_port(base_port: u16, servers: u32) -> Result<()> {
    let highest = highest_base_port(servers);
    if (1..=highest).contains(&base_port) {
        return Ok(());
    }
    Err(Error::usage(format!(
        "BASE_PORT is {base_port}, but must be a number from 1 to {highest}, because {servers} \
         servers need several ports each"
    )))
}

/// Warns about a single server or an even number of servers.
pub fn warn_about_size(servers: u32, ui: &Ui) {
    if servers == 1 {
        ui.warn("a cluster of 1 server cannot tolerate any failure; 3 servers tolerate one");
    } else if servers.is_multiple_of(2) {
        ui.warn(format!(
            "a cluster of {servers} servers tolerates no more failures than a cluster of {}, \
             because its quorum is {} servers",
            servers - 1,
            servers / 2 + 1
        ));
    }
}

/// Warns if the cluster's ports are in the ephemeral port range, where a node may find its port
/// taken by an outgoing connection.
pub fn warn_about_ports(spec: &Spec, ui: &Ui) {
    let outgoing_ports =
        fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let first = outgoing_ports.split_whitespace().next().and_then(|port| port.parse::<u16>().ok());
    let Some(first) = first else { return };
    if spec.addresses().iter().any(|address| address.port() >= first) {
        ui.warn(format!(
            "this machine uses ports {first} and above for outgoing connections, so a node may \
             fail with `Address already in use`: choose a lower port with `--base-port` (with \
             `make`: BASE_PORT=17379)"
        ));
    }
}

/// Returns the directory for this account's servers: `dir`, or `dir-UID` if `dir` belongs to
/// another user. Server data is accessible only to its owner, so this account could neither use nor
/// remove the other user's data.
pub fn per_account_dir(dir: &Path) -> PathBuf {
    let user = rustix::process::geteuid().as_raw();
    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push(format!("-{user}"));
    let separate = dir.with_file_name(name);
    let is_taken = dir.metadata().is_ok_and(|directory| directory.uid() != user);
    // Keep using `dir-UID` even after the other user removes `dir`, so that `--keep` finds the
    // data.
    if is_taken || separate.exists() { separate } else { dir.to_owned() }
}

/// Checks the binary, the ports and the directory. Removes old data unless `keep` is set, and
/// returns true if there was any to remove.
pub fn prepare(spec: &Spec, keep: bool) -> Result<bool> {
    if !spec.binary.is_file() {
        let binary = spec.binary.display();
        return Err(Error::usage(format!("the node binary {binary} does not exist"))
            .hint("build it with `make compile`, or choose another binary with `--binary`"));
    }
    check_ports(&spec.addresses())?;
    if keep {
        create_writable_dir(&spec.dir)?;
        return Ok(false);
    }
    remove_old_data(&spec.dir, &["members.toml", "n1/node.toml"])
}

/// Creates the directory for a run, or clears a previous run's data from it. `markers` are files
/// that every run creates there; a non-empty directory with none of them is an error. Returns false
/// if there was nothing to remove.
pub fn remove_old_data(dir: &Path, markers: &[&str]) -> Result<bool> {
    create_writable_dir(dir)?;
    let mut entries = fs::read_dir(dir).map_err(file_error("read the directory", dir))?;
    if entries.next().is_none() {
        return Ok(false);
    }
    if !markers.iter().any(|marker| dir.join(marker).exists()) {
        return Err(Error::usage(format!(
            "cannot use the directory {}, because it contains files that `paxosctl` did not create",
            dir.display()
        ))
        .hint("move the directory elsewhere, or choose another one with `--dir`"));
    }
    fs::remove_dir_all(dir).map_err(dir_error(dir))?;
    create_writable_dir(dir)?;
    Ok(true)
}

pub fn check_ports(addresses: &[SocketAddr]) -> Result<()> {
    let taken = ports::describe_conflicts(addresses);
    if taken.is_empty() {
        return Ok(());
    }
    Err(Error::usage(format!("some ports are in use: {}", taken.join("; "))).hint(
        "stop the processes using them, or choose other ports with `--base-port` (with `make`: \
         BASE_PORT=17379)",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bare_binary_name_resolves_to_the_current_directory() {
        let binary = NodeBinary { binary: Some("paxos-node".into()) }.path().unwrap();
        assert_eq!(binary, std::env::current_dir().unwrap().join("paxos-node"));
    }

    #[test]
    fn numbers_are_bounded() {
        assert_eq!(parse_make_variable("SERVERS", "9", 1..=9).unwrap(), 9);
        for wrong in ["0", "10", "x", "-1", ""] {
            let error = parse_make_variable("SERVERS", wrong, 1..=9).unwrap_err();
            assert!(error.to_string().contains(&format!("SERVERS is `{wrong}`")), "{error}");
        }
        assert!(check_base_port(65_513, 3).is_ok() && check_base_port(65_514, 3).is_err());
        assert!(check_base_port(0, 1).is_err());
    }

    #[test]
    fn only_directories_of_a_previous_run_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let dir = directory.path().join("redis");
        let remove = || remove_old_data(&dir, &["0/redis.log"]);
        remove().unwrap();
        fs::create_dir_all(dir.join("0")).unwrap();
        fs::write(dir.join("0/dump.rdb"), "data of the user").unwrap();
        assert!(remove().unwrap_err().to_string().contains("did not create"));
        assert!(dir.join("0/dump.rdb").exists());
        fs::write(dir.join("0/redis.log"), "").unwrap();
        remove().unwrap();
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
    }

    #[test]
    fn empty_directory_can_be_used() {
        let directory = tempfile::tempdir().unwrap();
        remove_old_data(directory.path(), &["members.toml"]).unwrap();
    }
}
