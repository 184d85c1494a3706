//! The host checks and measurements behind `paxosctl check`. They leave no files behind.

use std::fs::{self, File};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{Access, access};
use rustix::process::{Resource, getrlimit};

use crate::failure::Result;
use crate::files::read_system_file;
use crate::protocol::{Directory, Failure, PortUse, Probe, RunProbe};
use crate::site::Site;
use crate::{boot, diagnosis, network, node, process, storage};

const BLOCK: [u8; 4096] = [0; 4096];
/// Time budget for the fsync measurement. A very slow disk gets fewer fsyncs, so that the request
/// finishes in time.
const SYNC_TIME_BUDGET: Duration = Duration::from_secs(20);

/// Checks this host's ports, limits and disks. Measures fsync latency only on the data disk.
pub(crate) fn run(site: &Site, RunProbe { listen, ports, syncs }: &RunProbe) -> Result<Probe> {
    let lowest_port = read_system_file("/proc/sys/net/ipv4/ip_unprivileged_port_start");
    let node_pid = node::running_process(site)?.map(|node| node.pid);
    let mut probe = Probe {
        machine_id: read_system_file("/etc/machine-id").trim().to_owned(),
        ports: ports
            .iter()
            .map(|port| (*port, port_use(SocketAddr::new(*listen, *port), node_pid)))
            .collect(),
        lowest_port: lowest_port.trim().parse().unwrap_or(1024),
        is_listen_address_missing: TcpListener::bind((*listen, 0))
            .is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable),
        nofile: getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX),
        node_nofile: node_pid.and_then(open_file_limit),
        kills_user_processes: kills_user_processes(),
        is_denied_by_cron: boot::has_cron() && !boot::may_have_crontab(site),
        is_data_copy_on_write: storage::is_copy_on_write(&site.data.path),
        deploy_disk: diagnosis::disk_space(&site.deploy.path),
        is_clock_synchronized: config::time_sync::is_synchronized(),
        selinux_type: selinux_type(&site.deploy.path),
        ..Probe::default()
    };
    let known_problems = diagnosis::find_problems(site);
    for (directory, syncs) in [(Directory::Deploy, 0), (Directory::Data, *syncs)] {
        if storage::is_manually_mounted(site.path_of(directory)) {
            probe.manually_mounted.push(directory);
        }
        if known_problems.iter().any(|problem| problem.directory == directory) {
            continue;
        }
        match diagnosis::try_to_write(site, directory, |file| measure_syncs(&file, syncs)) {
            Ok(syncs_us) => probe.syncs_us.extend(syncs_us),
            Err(Failure::DirectoryProblem(problem)) => probe.problems.push(problem),
            Err(failure) => return Err(failure),
        }
    }
    Ok(probe)
}

/// A new file inherits the SELinux type of the nearest directory that exists.
fn selinux_type(directory: &Path) -> Option<String> {
    if read_system_file("/sys/fs/selinux/enforce").trim() != "1" {
        return None;
    }
    let (existing, mut label) = (directory.ancestors().find(|it| it.exists())?, [0; 256]);
    let length = rustix::fs::getxattr(existing, "security.selinux", &mut label[..]).ok()?;
    // A label has the form `USER:ROLE:TYPE:LEVEL`.
    String::from_utf8_lossy(&label[..length]).split([':', '\0']).nth(2).map(str::to_owned)
}

/// Returns whether `program` is executable from the system `PATH`. Searches as the node's account
/// if that already exists.
pub(crate) fn can_run_program(site: &Site, program: &str) -> Result<bool> {
    let can_run = |path: PathBuf| path.is_file() && access(&path, Access::EXEC_OK).is_ok();
    // `join` leaves an absolute path unchanged.
    let search = || {
        Ok(process::SYSTEM_PATH
            .split(':')
            .any(|directory| can_run(Path::new(directory).join(program))))
    };
    if site.node.is_some() { site.as_node(search) } else { search() }
}

/// Returns the latencies of up to `count` synced writes, in microseconds. Overwrites existing
/// blocks, as the node's journal does.
fn measure_syncs(file: &File, count: usize) -> io::Result<Vec<u64>> {
    file.write_all_at(&BLOCK.repeat(count), 0)?;
    file.sync_all()?;
    let (started_at, mut syncs_us) = (Instant::now(), Vec::new());
    while syncs_us.len() < count && started_at.elapsed() < SYNC_TIME_BUDGET {
        let write_started_at = Instant::now();
        file.write_all_at(&BLOCK, (syncs_us.len() * BLOCK.len()) as u64)?;
        file.sync_data()?;
        syncs_us.push(write_started_at.elapsed().as_micros() as u64);
    }
    Ok(syncs_us)
}

/// Returns which process, if any, is listening on an address that conflicts with `wanted`.
fn port_use(wanted: SocketAddr, node_pid: Option<u32>) -> PortUse {
    let conflicts = |other: &SocketAddr| {
        let [own, theirs] = [wanted.ip(), other.ip().to_canonical()];
        other.port() == wanted.port()
            && (own == theirs || own.is_unspecified() || theirs.is_unspecified())
    };
    let mut listeners = network::listeners().into_iter();
    let Some((_, inode)) = listeners.find(|(address, _)| conflicts(address)) else {
        return PortUse::Free;
    };
    let socket = PathBuf::from(format!("socket:[{inode}]"));
    let has_socket = |pid: &u32| {
        let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        files.any(|file| fs::read_link(file.path()).is_ok_and(|target| target == socket))
    };
    match node_pid.into_iter().chain(process::all_pids()).find(has_socket) {
        Some(pid) if Some(pid) == node_pid => PortUse::Own,
        Some(pid) => PortUse::Process {
            pid,
            name: read_system_file(format!("/proc/{pid}/comm")).trim().to_owned(),
        },
        None => PortUse::Unknown,
    }
}

/// Returns the process's hard limit on open files. The node raises its soft limit to this value.
fn open_file_limit(pid: u32) -> Option<u64> {
    let limits = read_system_file(format!("/proc/{pid}/limits"));
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

/// Returns whether systemd kills an account's processes at logout.
fn kills_user_processes() -> bool {
    let drop_ins = fs::read_dir("/etc/systemd/logind.conf.d").into_iter().flatten().flatten();
    let mut files =
        drop_ins.map(|entry| entry.path()).chain([Path::new("/etc/systemd/logind.conf").into()]);
    files.any(|file| {
        read_system_file(file)
            .lines()
            .any(|line| line.replace([' ', '\t'], "") == "KillUserProcesses=yes")
    })
}
