//! Prepares clusters on this machine, for `run`, `cargo xtask bench`, `cargo xtask greedy` and `xtask compose`.

use std::fs;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::error::file_error;
use crate::error::{Error, Result};
use crate::files::{create_folder, folder_error};
use crate::local::{Spec, highest_base_port, ports};
use crate::ui::Ui;

/// The option `--binary`: the `paxos-node` program that a cluster on this machine runs.
#[derive(Debug, clap::Args)]
pub struct NodeProgram {
    /// The `paxos-node` program to run [default: the one that comes with paxosctl].
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

impl NodeProgram {
    pub fn is_named(&self) -> bool {
        self.binary.is_some()
    }

    pub fn path(&self) -> Result<PathBuf> {
        let Some(path) = &self.binary else { return deploy::artifacts::release::default_program() };
        // A name without a folder must not be searched in PATH.
        Ok(std::path::absolute(path).unwrap_or(path.clone()))
    }
}

pub fn behaviour(preset: &str) -> Result<config::Behaviour> {
    config::preset(preset)
        .map_err(|problems| Error::usage("cannot read the settings").because(problems))
}

/// Parses a variable of `make`, such as SERVERS. The error contains the name of the variable, which
/// an error of clap would not contain.
pub fn number(variable: &str, text: &str, range: RangeInclusive<u32>) -> Result<u32> {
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

/// Warns of a single server, and of an even number of servers.
pub fn warn_of_size(servers: u32, ui: &Ui) {
    if servers == 1 {
        ui.warn("a cluster of 1 server survives no failure; 3 servers survive the failure of one");
    } else if servers.is_multiple_of(2) {
        ui.warn(format!(
            "a cluster of {servers} servers survives no more failures than a cluster of {}, \
             because its quorum needs {} servers",
            servers - 1,
            servers / 2 + 1
        ));
    }
}

/// Warns if the system also uses the ports of this cluster for outgoing connections. Then a node may
/// find its port in use.
pub fn warn_of_ports(spec: &Spec, ui: &Ui) {
    let outgoing_ports =
        fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let first = outgoing_ports.split_whitespace().next().and_then(|port| port.parse::<u16>().ok());
    let Some(first) = first else { return };
    if spec.addresses().iter().any(|address| address.port() >= first) {
        ui.warn(format!(
            "this machine uses ports from {first} on for outgoing connections, so a node may fail \
             with `Address already in use`: choose a lower port with `--base-port` (with `make`: \
             BASE_PORT=17379)"
        ));
    }
}

/// Returns the folder for the servers of this account: `dir`, or `dir-UID` if `dir` belongs to a
/// colleague. The data of a server is private, so this account could neither use nor remove it.
pub fn folder_of_this_account(dir: &Path) -> PathBuf {
    let user = rustix::process::geteuid().as_raw();
    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push(format!("-{user}"));
    let separate = dir.with_file_name(name);
    let is_taken = dir.metadata().is_ok_and(|folder| folder.uid() != user);
    // Keep the separate folder after the colleague has removed `dir`, so that `--keep` finds the data.
    if is_taken || separate.exists() { separate } else { dir.to_owned() }
}

/// Checks the program, the ports and the folder. Removes old data, unless `keep` is set. Returns
/// true if it has removed data.
pub fn prepare(spec: &Spec, keep: bool) -> Result<bool> {
    if !spec.binary.is_file() {
        let program = spec.binary.display();
        return Err(Error::usage(format!("the node program {program} does not exist"))
            .hint("build it with `make compile`, or choose another program with `--binary`"));
    }
    check_ports(&spec.addresses())?;
    if keep {
        create_folder(&spec.dir)?;
        return Ok(false);
    }
    remove_old_data(&spec.dir, &["members.toml", "n1/node.toml"])
}

/// Creates the folder of a run, or removes the data of a previous run from it. `marks` are files that
/// each run creates there. If the folder contains other files but none of these, the function
/// returns an error. Returns false if there was nothing to remove.
pub fn remove_old_data(dir: &Path, marks: &[&str]) -> Result<bool> {
    create_folder(dir)?;
    let mut entries = fs::read_dir(dir).map_err(file_error("read the folder", dir))?;
    if entries.next().is_none() {
        return Ok(false);
    }
    if !marks.iter().any(|mark| dir.join(mark).exists()) {
        return Err(Error::usage(format!(
            "cannot use the folder {}, because it contains files that `paxosctl` has not created",
            dir.display()
        ))
        .hint("move the folder away, or choose another one with `--dir`"));
    }
    fs::remove_dir_all(dir).map_err(folder_error(dir))?;
    create_folder(dir)?;
    Ok(true)
}

pub fn check_ports(addresses: &[SocketAddr]) -> Result<()> {
    let taken = ports::taken(addresses);
    if taken.is_empty() {
        return Ok(());
    }
    Err(Error::usage(format!("some ports are in use: {}", taken.join("; "))).hint(
        "stop the programs that use them, or choose other ports with `--base-port` (with `make`: \
         BASE_PORT=17379)",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_program_is_a_file_in_the_current_folder() {
        let program = NodeProgram { binary: Some("paxos-node".into()) }.path().unwrap();
        assert_eq!(program, std::env::current_dir().unwrap().join("paxos-node"));
    }

    #[test]
    fn numbers_are_bounded() {
        assert_eq!(number("SERVERS", "9", 1..=9).unwrap(), 9);
        for wrong in ["0", "10", "x", "-1", ""] {
            let error = number("SERVERS", wrong, 1..=9).unwrap_err();
            assert!(error.to_string().contains(&format!("SERVERS is `{wrong}`")), "{error}");
        }
        assert!(check_base_port(65_513, 3).is_ok() && check_base_port(65_514, 3).is_err());
        assert!(check_base_port(0, 1).is_err());
    }

    #[test]
    fn only_folders_of_a_previous_run_are_removed() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path().join("redis");
        let remove = || remove_old_data(&dir, &["0/redis.log"]);
        remove().unwrap();
        fs::create_dir_all(dir.join("0")).unwrap();
        fs::write(dir.join("0/dump.rdb"), "data of the user").unwrap();
        assert!(remove().unwrap_err().to_string().contains("has not created"));
        assert!(dir.join("0/dump.rdb").exists());
        fs::write(dir.join("0/redis.log"), "").unwrap();
        remove().unwrap();
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
    }

    #[test]
    fn empty_folder_can_be_used() {
        let folder = tempfile::tempdir().unwrap();
        remove_old_data(folder.path(), &["members.toml"]).unwrap();
    }
}
