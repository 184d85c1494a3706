//! Generates the inventory from its template, and finds free ports for it.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::Path;

use hosts::{Host, Inventory};

use super::sshd;
use crate::cli::DEFAULT_INVENTORY;
use crate::error::{Result, file_error};
use crate::local::ports;

const TEMPLATE: &str = include_str!("../../../../hosts/inventories/loopback.toml");
/// The template uses [`PORT_COUNT`] ports, starting at this one.
pub const DEFAULT_BASE_PORT: u16 = 7500;
const PORT_COUNT: u16 = 100;
pub const BASE_PORTS: RangeInclusive<u32> = 1024..=65_400;
/// The prefix that comments out the monitor's lines in the inventory when Prometheus is not
/// installed.
const NO_MONITOR: &str = "# without Prometheus: ";

/// Returns whether Prometheus is on the hosts' `PATH`, which they need to run the monitor.
pub fn has_prometheus() -> bool {
    std::env::split_paths(sshd::HOST_PATH)
        .any(|dir| rustix::fs::access(dir.join("prometheus"), rustix::fs::Access::EXEC_OK).is_ok())
}

/// Returns the inventory for a new cluster whose files are in `dir`. The monitor is commented out.
pub fn render(dir: &Path, base_port: u16) -> Result<String> {
    let (_, template) = TEMPLATE.split_once("\n\n").expect("the template starts with a comment");
    let template = template
        .replace("# IDENTITY_FILE", "identity_file = \"/MACHINE/user_key\"")
        .replace("/MACHINE", &dir.to_string_lossy())
        .replace("\"ACCOUNT\"", &format!("{:?}", sshd::current_account()?));
    let (mut text, mut prefix) = (String::new(), "");
    for line in template.lines() {
        if line == "[monitoring.host]" {
            prefix = NO_MONITOR;
        }
        text += &match line.split_once("port = ") {
            Some((key, port)) => {
                let port: u16 = port.parse().expect("the template has valid ports");
                format!("{prefix}{key}port = {}\n", base_port + (port - DEFAULT_BASE_PORT))
            }
            None => format!("{prefix}{line}\n"),
        };
    }
    Ok(text)
}

/// Enables the monitor in the output of [`render`], which the user may have edited.
pub fn with_monitor(text: &str) -> String {
    text.split_inclusive('\n').map(|line| line.strip_prefix(NO_MONITOR).unwrap_or(line)).collect()
}

pub fn parse(text: &str) -> Result<Inventory> {
    let path = Path::new(DEFAULT_INVENTORY);
    hosts::parse(text, DEFAULT_INVENTORY, deploy::local_file::parent_dir(path))
        .map_err(file_error("use the inventory", path))
}

/// Describes each port in the inventory that is already in use.
pub fn taken_ports(inventory: &Inventory) -> Vec<String> {
    let mut all = Vec::from_iter(inventory.all_hosts().flat_map(Host::ports).map(|(_, port)| port));
    all.extend(inventory.hosts[0].ssh.port);
    describe_taken_ports(all)
}

/// Returns the first base port above the default whose whole range is free.
pub fn free_base_port() -> Option<u16> {
    let mut bases =
        (DEFAULT_BASE_PORT..*BASE_PORTS.end() as u16).step_by(PORT_COUNT.into()).skip(1);
    bases.find(|base| describe_taken_ports(*base..base + PORT_COUNT).is_empty())
}

fn describe_taken_ports(ports: impl IntoIterator<Item = u16>) -> Vec<String> {
    let address = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    ports::describe_conflicts(&Vec::from_iter(ports.into_iter().map(address)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::OpenOptionsExt;

    use super::*;

    #[test]
    fn all_ports_follow_the_base_port_and_the_monitor_can_be_enabled_later() {
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("user_key");
        std::fs::File::options().create_new(true).write(true).mode(0o600).open(key).unwrap();
        for base in [*BASE_PORTS.start() as u16, DEFAULT_BASE_PORT, *BASE_PORTS.end() as u16] {
            let text = render(dir.path(), base).unwrap();
            assert!(parse(&text).unwrap().monitor_host().is_none());
            let inventory = parse(&with_monitor(&text)).unwrap();
            assert!(inventory.monitor_host().is_some());
            assert_eq!(inventory.gateways().next().unwrap().client_port, base);
            assert_eq!(inventory.hosts[0].ssh.port, Some(base + 2));
            for (key, port) in inventory.all_hosts().flat_map(Host::ports) {
                assert!((base..base + PORT_COUNT).contains(&port), "{key} = {port}");
            }
        }
    }
}
