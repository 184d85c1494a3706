//! A lab's network: its switch, and the veth pairs that connect the hosts to it.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::tools::{Attempt, LabError, call, kill, processes_in};
use crate::{Machine, TIMEOUT, control_groups};

/// Prefix of the alias (`ifalias`) of each lab's network device. It is followed by the lab's name
/// and directory.
const ALIAS: &str = "paxos lab";

const NAMESPACES: &str = "/run/netns";
const DEVICES: &str = "/sys/class/net";

/// The highest route metric, so that any other route to the same network takes priority.
const LAST_RESORT: &str = "4294967295";

pub(crate) struct LabNetwork {
    pub(crate) index: u8,
    pub(crate) name: String,
    pub(crate) dir: PathBuf,
}

/// Reserves a subnet number (the index) for the lab by creating the device with that number.
/// `previous` is the index that the lab had before a reboot, and is reused if it is still free. The
/// caller must hold the lock.
pub(crate) fn claim(name: &str, dir: &Path, previous: Option<u8>) -> Result<u8, LabError> {
    remove_orphans()?;
    if let Some(own) = labs()?.into_iter().find(|lab| lab.name == name) {
        if own.dir == dir {
            return Ok(own.index);
        }
        let message = format!("lab {name} already exists in {}", own.dir.display());
        return Err(LabError::new(message).hint(format!(
            "use a different --name, or remove it with `cargo xtask lab down --name {name}`"
        )));
    }
    let taken = taken_networks()?;
    let first = previous.unwrap_or(1);
    let free = (first..=254).chain(1..first).find(|index| !taken.contains(index));
    let index = free.ok_or_else(|| {
        LabError::new("all subnets from 10.231.1.0/24 to 10.231.254.0/24 are in use")
            .hint("`cargo xtask lab list` shows the labs that use them")
    })?;
    let alias = format!("{ALIAS} {name} {}", dir.display());
    create_uplink(index, &alias).map(|()| index)
}

/// Creates the switch's net namespace and its veth pair to the real machine. The alias is set last,
/// because `remove_orphans` recognizes an incomplete network by its missing alias.
fn create_uplink(index: u8, alias: &str) -> Result<(), LabError> {
    let (namespace, device) = (&switch_of(index), &switch_of(index));
    call("ip", &["netns", "add", namespace])?;
    let veth = ["link", "add", device, "type", "veth", "peer", "name", "uplink"];
    call("ip", &[&veth[..], &["netns", namespace]].concat())?;
    call("ip", &["link", "set", "dev", device, "alias", alias])?;
    Ok(())
}

/// Returns the name of the switch's net namespace, and of its device on the real machine.
pub(crate) fn switch_of(index: u8) -> String {
    format!("pxl{index}")
}

pub(crate) fn addresses_of(index: u8) -> String {
    format!("10.231.{index}.0/24")
}

/// Adds an `unreachable` route for a test network, which applies whenever no device serves that
/// network. Without it, packets would follow the default route and leave the machine. The route
/// stays until the next reboot, because a process may keep polling the addresses long after the
/// test. Requires root.
pub fn keep_on_this_machine(network: &str) -> Result<(), LabError> {
    call("ip", &["route", "replace", "unreachable", network, "metric", LAST_RESORT]).map(drop)
}

fn index_of(switch: &str) -> Option<u8> {
    switch.strip_prefix("pxl")?.parse().ok()
}

fn ip_inside(namespace: &str, arguments: &[&str]) -> Result<(), LabError> {
    call("ip", &[&["-n", namespace], arguments].concat()).map(drop)
}

/// Creates the bridge and connects it to the real machine. Idempotent.
pub(crate) fn make_switch(index: u8) -> Result<(), LabError> {
    keep_on_this_machine(&addresses_of(index))?;
    let switch = &switch_of(index);
    if ip_inside(switch, &["link", "show", "dev", "switch"]).is_err() {
        ip_inside(switch, &["link", "add", "switch", "type", "bridge"])?;
    }
    ip_inside(switch, &["link", "set", "dev", "uplink", "master", "switch", "up"])?;
    ip_inside(switch, &["link", "set", "dev", "switch", "up"])?;
    call("ip", &["address", "replace", &format!("10.231.{index}.1/24"), "dev", switch])?;
    call("ip", &["link", "set", "dev", switch, "up"])?;
    Ok(())
}

/// Creates a host's net namespace and its veth pair to the switch. Idempotent.
pub(crate) fn connect(index: u8, host: &Machine) -> Result<(), LabError> {
    let (switch, namespace) = (&switch_of(index), &host.namespace);
    if !exists(namespace) {
        call("ip", &["netns", "add", namespace])?;
    }
    if ip_inside(namespace, &["link", "show", "dev", "eth0"]).is_err() {
        let veth = ["link", "add", "eth0", "type", "veth", "peer", "name", &host.name];
        ip_inside(namespace, &[&veth[..], &["netns", switch]].concat())?;
    }
    ip_inside(switch, &["link", "set", "dev", &host.name, "master", "switch", "up"])?;
    let address = format!("{}/24", host.address);
    ip_inside(namespace, &["address", "replace", &address, "dev", "eth0"])?;
    ip_inside(namespace, &["link", "set", "dev", "eth0", "up"])?;
    ip_inside(namespace, &["link", "set", "dev", "lo", "up"])
}

/// Returns all labs on this machine, according to the aliases of its network devices.
pub(crate) fn labs() -> Result<Vec<LabNetwork>, LabError> {
    let lab = |device: String| {
        let index = index_of(&device)?;
        let alias = fs::read_to_string(format!("{DEVICES}/{device}/ifalias")).ok()?;
        let (name, dir) = alias.trim_end().strip_prefix(ALIAS)?.trim_start().split_once(' ')?;
        Some(LabNetwork { index, name: name.to_owned(), dir: PathBuf::from(dir) })
    };
    let mut labs: Vec<LabNetwork> = names_in(DEVICES)?.into_iter().filter_map(lab).collect();
    labs.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(labs)
}

/// Returns the names of a directory's entries, or an empty list if it does not exist.
fn names_in(directory: &str) -> Result<Vec<String>, LabError> {
    if !Path::new(directory).exists() {
        return Ok(Vec::new());
    }
    let entries = fs::read_dir(directory).attempt(|| format!("read {directory}"))?;
    Ok(entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect())
}

/// Removes net namespaces left behind by an interrupted `up` or `down`: they are named like a
/// lab's, but no existing lab owns them. The caller must hold the lock, so that no other `up` is
/// running.
pub(crate) fn remove_orphans() -> Result<(), LabError> {
    let owned: Vec<u8> = labs()?.iter().map(|lab| lab.index).collect();
    let names = names_in(NAMESPACES)?;
    let indexes = names.iter().filter_map(|name| index_of(name.split('-').next()?));
    for index in indexes.filter(|index| !owned.contains(index)).collect::<BTreeSet<u8>>() {
        remove(index)?;
    }
    Ok(())
}

/// Returns the number of hosts in a lab, and how many of them are running.
pub(crate) fn count_hosts(index: u8) -> Result<(usize, usize), LabError> {
    let hosts = host_namespaces(index)?;
    let running = hosts.iter().filter(|host| !processes_in(host).is_empty()).count();
    Ok((hosts.len(), running))
}

/// Removes the hosts and the network of the lab with this index. Returns the number of hosts
/// removed and of processes killed.
pub(crate) fn remove(index: u8) -> Result<(usize, usize), LabError> {
    // Add the `unreachable` route again, because a network manager may have deleted it since `up`.
    keep_on_this_machine(&addresses_of(index))?;
    let hosts = host_namespaces(index)?;
    let mut processes = 0;
    for host in &hosts {
        processes += kill_all(host)?;
        control_groups::remove(host)?;
        call("ip", &["netns", "delete", host])?;
    }
    let switch = switch_of(index);
    // Delete the switch's device after the hosts, because its alias names the lab and lets the next
    // `down` resume an interrupted removal. Delete it before the switch's namespace, because the
    // kernel would otherwise delete it asynchronously, and the next `up` might still find it.
    if Path::new(DEVICES).join(&switch).exists() {
        call("ip", &["link", "delete", "dev", &switch])?;
    }
    if exists(&switch) {
        kill_all(&switch)?;
        call("ip", &["netns", "delete", &switch])?;
    }
    Ok((hosts.len(), processes))
}

/// Kills all processes in a net namespace and waits for them to exit. Returns how many there were.
pub(crate) fn kill_all(namespace: &str) -> Result<usize, LabError> {
    let deadline = Instant::now() + TIMEOUT;
    let first = processes_in(namespace);
    let mut alive = first.clone();
    while !alive.is_empty() {
        if Instant::now() > deadline {
            return Err(LabError::new(format!("processes {alive:?} in {namespace} did not exit"))
                .hint("the processes may be blocked on disk I/O; try again later"));
        }
        alive.into_iter().for_each(kill);
        std::thread::sleep(Duration::from_millis(5));
        alive = processes_in(namespace);
    }
    Ok(first.len())
}

fn host_namespaces(index: u8) -> Result<Vec<String>, LabError> {
    let prefix = format!("{}-", switch_of(index));
    Ok(names_in(NAMESPACES)?.into_iter().filter(|name| name.starts_with(&prefix)).collect())
}

fn exists(namespace: &str) -> bool {
    Path::new(NAMESPACES).join(namespace).exists()
}

/// Returns the third octet of each 10.231.x.0 subnet that is already in use on this machine.
fn taken_networks() -> Result<Vec<u8>, LabError> {
    let addresses = call("ip", &["-o", "-4", "address", "show"])?;
    let routes = call("ip", &["-o", "-4", "route", "show", "table", "all"])?;
    let routes = routes.lines().filter(|route| !route.contains(LAST_RESORT));
    let words = addresses.lines().chain(routes).flat_map(str::split_whitespace);
    let index = |word: &str| word.strip_prefix("10.231.")?.split('.').next()?.parse().ok();
    let mut taken: Vec<u8> = words.filter_map(index).collect();
    taken.extend(names_in(DEVICES)?.iter().filter_map(|device| index_of(device)));
    Ok(taken)
}
