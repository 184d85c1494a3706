//! Creates test hosts on the local machine. A group of test hosts is called a *lab*. Each host has
//! its own address, sshd, file system and processes. To the deployment tools, a lab looks like
//! production: it has an inventory, and its hosts are reached over ssh. Several labs can run at the
//! same time.
//!
//! A host is a set of Linux namespaces. Its *net* namespace is named (`pxl7-n1`) and is connected
//! to the lab's switch by a veth pair. Its *mount*, *pid* and *uts* namespaces live as long as its
//! init process (`host/boot.sh`, then sshd or systemd), so killing that process simulates a power
//! failure. The host's disk is a directory that persists until the lab is removed.
//!
//! The switch is a bridge in a separate net namespace (`pxl7`), because in the main namespace
//! Docker's firewall rules would drop its packets. Another veth pair connects the switch to the
//! real machine, where it appears as the device `pxl7` with the address 10.231.7.1.
//!
//! *Lab traffic never leaves the machine.* The hosts have no default route. On the real machine, an
//! `unreachable` route covers the lab's addresses once its device is gone
//! ([`keep_on_this_machine`]). A reboot removes this route, but it also removes the symlink to the
//! lab's ssh key, so `paxosctl` rejects the inventory.
//!
//! *The kernel is the only record of which hosts exist.* A host's processes are those in its net
//! namespace, and a network device's alias (`ifalias`) names the lab that owns it. This lets `down`
//! find everything that a killed `up` created, and no unrelated process is killed because of a
//! stale pid file.

mod control_groups;
mod files;
mod machine;
mod network;
mod tools;

use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use network::keep_on_this_machine;
pub use tools::{LabError, requirements, systemd_requirements};

use tools::Attempt;

/// The sudo password of the user `admin`. sshd does not accept passwords.
pub const SUDO_PASSWORD: &str = "open-sesame";

/// Timeout for starting or stopping a host, which normally takes tens of milliseconds.
const TIMEOUT: Duration = Duration::from_secs(60);
const HOSTS_MAX: usize = 110;

#[derive(Clone, Debug)]
pub struct LabSettings {
    pub name: String,
    /// The parent directory of all labs.
    pub dir: PathBuf,
    pub hosts: usize,
    /// Whether each host runs systemd as its init process instead of sshd.
    pub systemd: bool,
}

/// A lab that has been started. These fields are stored in the marker file in its directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Lab {
    name: String,
    /// The subnet number, used in the names of the lab's network devices and in the addresses of
    /// its hosts.
    index: u8,
    hosts: usize,
    systemd: bool,
    #[serde(skip)]
    dir: PathBuf,
}

struct Machine {
    /// The id of the host's node in the inventory.
    number: usize,
    name: String,
    address: Ipv4Addr,
    dir: PathBuf,
    namespace: String,
}

/// A lab in the output of `cargo xtask lab list`.
#[derive(Clone, Debug, Serialize)]
pub struct Summary {
    pub name: String,
    pub dir: PathBuf,
    pub network: String,
    pub hosts: usize,
    pub running: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Removed {
    pub hosts: usize,
    pub processes: usize,
    pub network: bool,
    #[serde(rename = "folder")]
    pub dir: bool,
}

impl Lab {
    /// Starts a lab. If it already exists, starts the hosts that are powered off, and adds hosts if
    /// `settings` specifies more. Existing disks are preserved.
    ///
    /// Sets this process's umask to 022, because sshd and `paxosctl` reject group-writable files on
    /// a host.
    pub fn up(settings: &LabSettings) -> Result<Lab, LabError> {
        requirements()?;
        rustix::process::umask(0o022.into());
        if settings.systemd {
            systemd_requirements()?;
        }
        hosts::cluster_name(&settings.name).map_err(|why| {
            LabError::new(format!("invalid lab name {:?}", settings.name)).hint(why)
        })?;
        if !(1..=HOSTS_MAX).contains(&settings.hosts) {
            let message = format!("a lab must have 1 to {HOSTS_MAX} hosts, not {}", settings.hosts);
            return Err(LabError::new(message));
        }
        let _lock = tools::lock()?;
        let (name, dir) = (&settings.name, directory(&settings.dir, &settings.name)?);
        let previous = files::read_marker(&dir)?;
        if let Some(Lab { hosts, systemd, .. }) = previous {
            let fail = |message: String| {
                let hint = format!("remove the lab with `cargo xtask lab down --name {name}`");
                Err(LabError::new(message).hint(hint))
            };
            if hosts > settings.hosts {
                return fail(format!(
                    "lab {name} already has {hosts} hosts and cannot shrink to {}",
                    settings.hosts
                ));
            }
            if settings.systemd && !systemd {
                return fail(format!("the hosts of lab {name} were created without systemd"));
            }
        }
        let systemd = previous.as_ref().map_or(settings.systemd, |previous| previous.systemd);
        let index = network::claim(name, &dir, previous.map(|previous| previous.index))?;
        let lab = Lab { name: name.clone(), index, hosts: settings.hosts, systemd, dir };
        files::write_marker(&lab)?;
        network::make_switch(index)?;
        let key = lab.dir.join("key");
        machine::make_key(&key, &format!("lab {}", lab.name))?;
        files::link_key(&lab, &key)?;
        let machines = lab.machines();
        for machine in &machines {
            machine.make(&lab)?;
            network::connect(index, machine)?;
        }
        files::write_ssh_files(&lab)?;
        files::write_inventory(&lab)?;
        machines.iter().try_for_each(|machine| machine.power_on(systemd))?;
        machines.iter().try_for_each(Machine::wait_for_sshd)?;
        Ok(lab)
    }

    /// Removes a lab, if it exists. Finds the lab directory even outside `dir`, because its path is
    /// stored in the alias of the lab's network device.
    pub fn down(dir: &Path, name: &str) -> Result<Removed, LabError> {
        requirements()?;
        let _lock = tools::lock()?;
        network::remove_orphans()?;
        let mut removed = Removed::default();
        // Make the path absolute without resolving symlinks.
        let dir = std::path::absolute(dir).attempt(|| format!("resolve {}", dir.display()))?;
        let mut homes = vec![dir.join(name)];
        for owned in network::labs()?.into_iter().filter(|lab| lab.name == name) {
            let (hosts, processes) = network::remove(owned.index)?;
            files::unlink_key(owned.index);
            removed.hosts += hosts;
            removed.processes += processes;
            removed.network = true;
            homes.push(owned.dir);
        }
        for home in homes {
            removed.dir |= files::remove(&home, name)?;
        }
        Ok(removed)
    }

    pub fn list() -> Result<Vec<Summary>, LabError> {
        let summary = |network::LabNetwork { index, name, dir }| {
            let (hosts, running) = network::count_hosts(index)?;
            Ok(Summary { name, dir, network: network::addresses_of(index), hosts, running })
        };
        network::labs()?.into_iter().map(summary).collect()
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn inventory(&self) -> PathBuf {
        self.dir.join("inventory.toml")
    }

    /// Returns the path of the private key for all ssh logins on every host: `root`, `ubuntu`
    /// (passwordless sudo), `admin` (sudo with [`SUDO_PASSWORD`]) and `ops` (unprivileged).
    pub fn identity_file(&self) -> PathBuf {
        self.dir.join("id_ed25519")
    }

    pub fn known_hosts(&self) -> PathBuf {
        self.dir.join("known_hosts")
    }

    /// Returns the path of a configuration file for plain ssh: `ssh -F FILE n1`.
    pub fn ssh_config(&self) -> PathBuf {
        self.dir.join("ssh_config")
    }

    pub fn host_names(&self) -> Vec<String> {
        self.machines().into_iter().map(|machine| machine.name).collect()
    }

    pub fn address_of(&self, host: &str) -> Result<Ipv4Addr, LabError> {
        Ok(self.machine(host)?.address)
    }

    /// Runs a shell script as root on a test host, bypassing ssh and the network.
    pub fn run(&self, host: &str, script: &str) -> Result<Output, LabError> {
        self.machine(host)?.run(script)
    }

    /// Like [`Lab::run`], but returns the script's stdout. Returns an error if the script fails.
    pub fn output(&self, host: &str, script: &str) -> Result<String, LabError> {
        let output = self.run(host, script)?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        Err(LabError::new(format!("{host}: `{script}` failed: {}", output.status))
            .because(String::from_utf8_lossy(&output.stderr)))
    }

    /// Returns the pids, as seen from the real machine, of the host's processes with this name.
    pub fn processes(&self, host: &str, name: &str) -> Result<Vec<i32>, LabError> {
        Ok(self.machine(host)?.processes(name))
    }

    /// Sends SIGKILL to the processes that [`Lab::processes`] returns. Returns how many there were.
    pub fn kill_processes(&self, host: &str, name: &str) -> Result<usize, LabError> {
        let found = self.processes(host, name)?;
        found.iter().copied().for_each(tools::kill);
        Ok(found.len())
    }

    /// Simulates a power failure on a host. Its disk is preserved.
    pub fn power_off(&self, host: &str) -> Result<(), LabError> {
        network::kill_all(&self.machine(host)?.namespace).map(drop)
    }

    /// Starts a host unless it is already running, and waits for its sshd.
    pub fn power_on(&self, host: &str) -> Result<(), LabError> {
        let machine = self.machine(host)?;
        machine.power_on(self.systemd)?;
        machine.wait_for_sshd()
    }

    fn machine(&self, host: &str) -> Result<Machine, LabError> {
        self.machines().into_iter().find(|machine| machine.name == host).ok_or_else(|| {
            let hint = format!("its hosts are {}", self.host_names().join(", "));
            LabError::new(format!("lab {} has no host {host}", self.name)).hint(hint)
        })
    }

    fn machines(&self) -> Vec<Machine> {
        let machine = |number: usize| {
            let name = format!("n{number}");
            let last = u8::try_from(10 + number).expect("a lab has at most 110 hosts");
            Machine {
                number,
                address: Ipv4Addr::new(10, 231, self.index, last),
                dir: self.dir.join("hosts").join(&name),
                namespace: format!("{}-{name}", network::switch_of(self.index)),
                name,
            }
        };
        (1..=self.hosts).map(machine).collect()
    }
}

/// Returns the absolute path of a lab's directory, which need not exist yet.
fn directory(dir: &Path, name: &str) -> Result<PathBuf, LabError> {
    let absolute = std::path::absolute(dir).attempt(|| format!("resolve {}", dir.display()))?;
    // Resolve symlinks, so that later calls get the same path.
    let absolute = match fs::canonicalize(&absolute) {
        Ok(canonical) => canonical,
        Err(error) if error.kind() == io::ErrorKind::NotFound => absolute,
        Err(error) => return Err(error).attempt(|| format!("resolve {}", dir.display())),
    };
    Ok(absolute.join(name))
}
