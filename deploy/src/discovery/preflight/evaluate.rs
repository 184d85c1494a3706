//! Evaluates what the preflight checks collected from the hosts. Each check passes, warns or fails,
//! and says how to fix the problem.

use std::sync::Arc;

use api::format::{sanitize_text, size};
use api::messages::{Message, message};
use hosts::Host;
use paxos_host::protocol::{Boot, Directory, Disk, PortUse, Probe, Volatile};

use super::{Finding, Inspection, Outcome, SAMPLES, SYNCS, selinux};
use crate::discovery::facts::Facts;
use crate::discovery::machine;
use crate::remote::diagnosis;

const SYNC_WARN_MS: f64 = 10.0;
const SYNC_FAIL_MS: f64 = 100.0;
const DISK_WARN_BYTES: u64 = 2 << 30;
/// The disk space that snapshots and the journal need, as a multiple of the data size.
const DISK_PER_DATA: u64 = 6;
const DISK_FAIL_BYTES: u64 = 256 << 20;
/// A release and two copies of `paxos-host` need about this much space in `deploy_dir`.
const DEPLOY_FAIL_BYTES: u64 = 32 << 20;
const INODES_FAIL: u64 = 1_000;
const CLOCK_WARN_MS: i64 = 500;
pub(super) const CLOCK_FAIL_MS: i64 = 30_000;
const NOFILE_WARN: u64 = 65_536;
/// The node refuses to start if its open file limit is below this value (`LIMIT_MIN` in
/// `node/src/os/descriptors.rs`).
const NOFILE_FAIL: u64 = 512;

type CheckResult = (Outcome, Message);

fn pass(message: impl Into<Message>) -> CheckResult {
    (Outcome::Pass, message.into())
}

fn warn(message: impl Into<Message>) -> CheckResult {
    (Outcome::Warn, message.into())
}

fn fail(message: impl Into<Message>) -> CheckResult {
    (Outcome::Fail, message.into())
}

/// Returns the findings of all checks that involve only this host.
pub(super) fn check_host(
    host: &Host,
    architectures: &[String],
    allows_volatile: bool,
    inspection: &Inspection,
) -> Vec<Finding> {
    let Inspection { facts, probe, .. } = inspection;
    let checks = [
        ("ssh", vec![check_login(host, facts)]),
        ("arch", vec![check_arch(architectures, &facts.arch)]),
        ("folders", check_directories(host, facts, probe)),
        ("ports", check_ports(host, probe)),
        ("disk", vec![check_data_disk(host, facts)]),
        ("disk", check_deploy_disk(host, probe)),
        ("storage", check_storage(host, inspection, allows_volatile)),
        ("fsync", check_sync_latency(host, facts, probe)),
        ("nofile", vec![check_open_file_limit(host, facts, probe)]),
        ("clock", vec![check_clock(host, inspection)]),
        ("logind", check_logind(host, facts, probe)),
        ("selinux", Vec::from_iter(selinux::problem(&host.deploy_dir, facts, probe).map(warn))),
        ("boot", vec![check_start_at_boot(host, facts, probe)]),
    ];
    let mut findings = Vec::new();
    for (check, results) in checks {
        for (result, message) in results {
            findings.push(Finding::new(&host.name, check, result, message));
        }
    }
    findings
}

/// Fails if the node binary is not available for the architecture `check_arch`.
fn check_arch(architectures: &[String], arch: &str) -> CheckResult {
    if architectures.is_empty() || architectures.iter().any(|built| built == arch) {
        return pass(arch);
    }
    fail(format!(
        "the host's architecture is {arch}, but the binary is built for {}: {}",
        architectures.join(", "),
        crate::artifacts::release::ARCH_MISMATCH_HINT
    ))
}

fn check_login(host: &Host, facts: &Facts) -> CheckResult {
    match &host.ssh.user {
        Some(login) if login != "root" && facts.user == "root" => {
            pass(format!("logged in as {login}, with sudo"))
        }
        _ => pass(format!("logged in as {}", facts.user)),
    }
}

/// Checks the open file limit, both for a new login session and for the running node or service.
fn check_open_file_limit(host: &Host, facts: &Facts, probe: &Probe) -> CheckResult {
    let role = host.role();
    let needed = host.limits.nofile.unwrap_or(NOFILE_WARN);
    if facts.supervisor.available_boot == Boot::System {
        return pass(format!("systemd sets the open file limit for the {role}"));
    }
    let is_set_in_inventory = host.limits.nofile.is_some();
    let login_limit = probe.nofile;
    // If no process is running, only the login session's limit matters.
    let process_limit = probe.node_nofile.unwrap_or(u64::MAX);
    if login_limit >= needed {
        // `paxosctl up` restarts the node with the limit from the inventory.
        if process_limit >= needed || is_set_in_inventory {
            return pass(login_limit.to_string());
        }
        return warn(format!(
            "the running {role} can open only {process_limit} files, but needs {needed}: it was \
             started with a lower limit than that of login sessions. Raise the limit for cron and \
             systemd too, then reboot the host"
        ));
    }
    let is_fatal = is_set_in_inventory || login_limit < NOFILE_FAIL;
    let fail_or_warn = if is_fatal { fail } else { warn };
    fail_or_warn(format!(
        "the open file limit is {login_limit}, but the {role} needs {needed}: raise the limit in \
         /etc/security/limits.conf"
    ))
}

/// Checks the host's clock offset, allowing for the measurement error, and a node's time
/// synchronization.
fn check_clock(host: &Host, inspection: &Inspection) -> CheckResult {
    const REMEDY: &str = "install chrony or systemd-timesyncd to synchronize the clock";
    let (offset, error_ms) = (inspection.clock_offset_ms, inspection.clock_error_ms);
    let difference =
        format!("the clock differs from this machine's by {offset:+} ms (±{error_ms} ms)");
    match offset.abs() - error_ms {
        CLOCK_FAIL_MS.. => fail(format!("{difference}: {REMEDY}")),
        CLOCK_WARN_MS.. => warn(format!("{difference}: {REMEDY}")),
        _ if host.is_node() && !inspection.probe.is_clock_synchronized => warn(format!(
            "the clock is not synchronized, so keys can expire at the wrong time after a reboot: \
             {REMEDY}"
        )),
        _ => pass(difference),
    }
}

/// Warns if logind would kill the node or service when the user logs out. systemd services are not
/// affected.
fn check_logind(host: &Host, facts: &Facts, probe: &Probe) -> Vec<CheckResult> {
    let role = host.role();
    let user = &facts.user;
    if !probe.kills_user_processes
        || matches!(facts.supervisor.available_boot, Boot::System | Boot::User)
    {
        return Vec::new();
    }
    vec![warn(format!(
        "systemd stops the {role} when {user} logs out (KillUserProcesses=yes): run `loginctl \
         enable-linger {}` to prevent this",
        diagnosis::ssh_user_for_hints(host)
    ))]
}

/// Checks the deploy and data directories. Returns one failure per problem, or a single pass.
fn check_directories(host: &Host, facts: &Facts, probe: &Probe) -> Vec<CheckResult> {
    // A well-behaved host reports at most one problem for each of its two directories.
    let problems = facts.problems.iter().chain(probe.problems.iter().take(2));
    let diagnoses = problems.map(|problem| diagnosis::of(host, problem));
    let problems = Vec::from_iter(diagnoses.map(|it| fail(message!(it.cause, ": ", it.remedy))));
    if problems.is_empty() {
        let (deploy_dir, data_dir) = (host.deploy_dir.display(), host.data_dir.display());
        return vec![pass(format!("{deploy_dir} and {data_dir}"))];
    }
    problems
}

/// Reports directories that can lose their files or are on an unsuitable file system.
fn check_storage(host: &Host, inspection: &Inspection, allows_volatile: bool) -> Vec<CheckResult> {
    let role = host.role();
    let remedy = diagnosis::PERSISTENT_STORAGE_HINT;
    let mut found = Vec::new();
    for directory in inspection.facts.volatile_dirs(host) {
        found.push(match allows_volatile {
            true => warn(directory),
            false => fail(format!(
                "{directory}: {remedy}, or accept the risk with `--allow volatile-storage`"
            )),
        });
    }
    for (directory, path) in
        [(Directory::Data, &host.data_dir), (Directory::Deploy, &host.deploy_dir)]
    {
        if path.starts_with("/var/tmp") {
            let path = path.display();
            found.push(warn(format!(
                "the system may delete old files in {path}: use this directory only for testing"
            )));
        }
        if inspection.probe.manually_mounted.contains(&directory) {
            found.push(warn(format!(
                "the file system of {} is not in /etc/fstab, so the {role} may not start after a \
                 reboot: add an entry for it",
                path.display()
            )));
        }
    }
    if inspection.probe.is_data_copy_on_write {
        found.push(warn(format!(
            "{} is on a copy-on-write file system (btrfs, ZFS or bcachefs). When such a disk is \
             full, even deletions and reads stop: prefer ext4 or XFS, or always keep some space \
             free",
            host.data_dir.display()
        )));
    }
    found
}

/// Checks whether the node or service starts automatically after a reboot.
fn check_start_at_boot(host: &Host, facts: &Facts, probe: &Probe) -> CheckResult {
    let role = host.role();
    let wants_autostart = host.supervisor != hosts::Supervisor::None;
    if wants_autostart && facts.supervisor.available_boot == Boot::None && probe.is_denied_by_cron {
        let account = if facts.user == "root" { diagnosis::account_of(role) } else { &facts.user };
        return fail(format!(
            "the {role} cannot be started at boot, because the account {account} is not allowed to \
             use cron: add it to /etc/cron.allow if that file exists, or remove it from \
             /etc/cron.deny"
        ));
    }
    if let Some(problem) = facts.modification_warning(&host.name) {
        return warn(problem);
    }
    if !wants_autostart {
        return pass(format!(
            "the {role} is not started at boot, because the inventory sets supervisor = \"none\""
        ));
    }
    let Facts { supervisor, init, .. } = facts;
    if supervisor.available_boot != Boot::None {
        return pass(format!(
            "{} starts the {role} at boot and after a crash",
            supervisor.available_boot
        ));
    }
    let remedy = match init.as_str() {
        "systemd" if host.supervisor.allows_systemd() => diagnosis::allow_services(host),
        _ => "install cron, or run `paxosctl start` after each reboot".into(),
    };
    warn(message!("the {role} cannot be started at boot: ", remedy))
}

/// Checks that the host can listen on its ports. Returns one failure per problem, or a single pass.
pub(super) fn check_ports(host: &Host, probe: &Probe) -> Vec<CheckResult> {
    let role = host.role();
    let (mut failures, mut usable) = (Vec::new(), Vec::new());
    if probe.is_listen_address_missing {
        failures.push(fail(format!(
            "the host does not have the address {}: fix or remove `listen` in the inventory",
            host.listen
        )));
    }
    for ((key, port), (_, port_use)) in host.ports().into_iter().zip(&probe.ports) {
        if port < probe.lowest_port {
            failures.push(fail(format!(
                "only root can listen on port {port}: set {key} to {} or higher in the inventory",
                probe.lowest_port
            )));
        }
        let holder = match port_use {
            PortUse::Free => {
                usable.push(format!("{port} is free"));
                continue;
            }
            PortUse::Own => {
                usable.push(format!("{port} is used by this {role}"));
                continue;
            }
            PortUse::Process { pid, name } => format!("{:.20} (pid {pid})", sanitize_text(name)),
            PortUse::Unknown => "another user's process".to_owned(),
        };
        failures.push(fail(format!(
            "port {port} is used by {holder}: stop that process, or choose another {key} in the \
             inventory"
        )));
    }
    if failures.is_empty() { vec![pass(usable.join(", "))] } else { failures }
}

/// Checks the free space and free inodes for the data directory.
fn check_data_disk(host: &Host, facts: &Facts) -> CheckResult {
    let data_dir = host.data_dir.display();
    let Some(Disk { free_bytes: free, free_inodes: inodes }) = facts.data_dir.disk else {
        return warn(format!("cannot determine the free space for {data_dir}"));
    };
    let gib = free as f64 / (1_u64 << 30) as f64;
    if inodes < INODES_FAIL {
        fail(format!("only {inodes} inodes left for {data_dir}: delete files on that disk"))
    } else if free < DISK_FAIL_BYTES {
        fail(format!("only {gib:.2} GiB free for {data_dir}: delete files on that disk"))
    } else if free < DISK_WARN_BYTES {
        warn(format!("only {gib:.1} GiB free for {data_dir}: delete files on that disk soon"))
    } else {
        let data_gib = ((free - DISK_WARN_BYTES) / DISK_PER_DATA) as f64 / (1_u64 << 30) as f64;
        pass(format!("{gib:.1} GiB free for {data_dir}: room for {data_gib:.1} GiB of data"))
    }
}

/// Fails if the deploy directory has too little space for the binaries. Otherwise reports nothing.
fn check_deploy_disk(host: &Host, probe: &Probe) -> Vec<CheckResult> {
    let Some(disk) = probe.deploy_disk.filter(|disk| disk.free_bytes < DEPLOY_FAIL_BYTES) else {
        return Vec::new();
    };
    let (free, deploy_dir) = (size(disk.free_bytes), host.deploy_dir.display());
    vec![fail(format!(
        "only {free} free for the binaries in {deploy_dir}: delete files on that disk"
    ))]
}

/// Splits the fsync timings into consecutive groups and returns the lowest 99th percentile among
/// them. A slow disk is slow in every group, whereas a busy machine with a fast disk is slow only
/// in some.
fn best_p99(times: &[f64]) -> f64 {
    let p99 = |samples: &[f64]| sorted(samples)[(samples.len() - 1) * 99 / 100];
    times.chunks(SYNCS / SAMPLES).map(p99).min_by(f64::total_cmp).unwrap_or_default()
}

fn sorted(times: &[f64]) -> Vec<f64> {
    let mut times = times.to_vec();
    times.sort_by(f64::total_cmp);
    times
}

/// Checks the data disk's fsync latency. Reports nothing if no disk was measured.
fn check_sync_latency(host: &Host, facts: &Facts, probe: &Probe) -> Vec<CheckResult> {
    // On these file systems fsync never reaches a disk, so its latency is meaningless. The
    // `check_storage` check reports the problem.
    if matches!(facts.data_dir.volatile, Some(Volatile::InMemory | Volatile::NeverSynced)) {
        return Vec::new();
    }
    // Nothing was measured if the directory is not writable. The directory check already reports
    // that.
    if probe.syncs_us.is_empty() {
        return Vec::new();
    }
    let seconds = Vec::from_iter(probe.syncs_us.iter().map(|us| *us as f64 / 1e6));
    let count = seconds.len();
    let p99_ms = best_p99(&seconds) * 1_000.0;
    let median_ms = sorted(&seconds)[count / 2] * 1_000.0;
    let numbers = format!("p99 {p99_ms:.2} ms, median {median_ms:.2} ms over {count} fsyncs");
    let data_dir = host.data_dir.display();
    vec![if p99_ms >= SYNC_FAIL_MS {
        fail(format!(
            "{numbers}: the disk is too slow, because every write waits for an fsync. Put \
             {data_dir} on a faster disk"
        ))
    } else if p99_ms >= SYNC_WARN_MS {
        warn(format!("{numbers}: writes will be slow. Consider a dedicated disk for {data_dir}"))
    } else {
        pass(numbers)
    }]
}

/// Runs the checks that compare hosts: two hosts that are the same machine, cloned machines, and
/// clock skew.
pub(super) fn check_across_hosts(hosts: &[(Arc<Host>, Inspection)]) -> Vec<Finding> {
    let mut findings = Vec::from_iter(shared_machine(hosts));
    findings.extend(cloned_machines(hosts));
    findings.extend(clock_skew(hosts));
    findings
}

/// Reports the first host that would share a port or directory with another host on the same
/// machine.
fn shared_machine(hosts: &[(Arc<Host>, Inspection)]) -> Option<Finding> {
    let machines =
        Vec::from_iter(hosts.iter().map(|(host, inspection)| (&**host, &inspection.facts.machine)));
    let (host, why) = machine::find_conflict(&machines)?;
    let message = format!("{why}: fix this host's address in the inventory");
    Some(Finding::new(&host.name, "machine", Outcome::Fail, message))
}

/// Warns about each host that has the same machine id as an earlier host but is a different
/// machine.
fn cloned_machines(hosts: &[(Arc<Host>, Inspection)]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (position, (host, inspection)) in hosts.iter().enumerate() {
        let id = &inspection.probe.machine_id;
        if id.is_empty() {
            continue;
        }
        let original = hosts[..position].iter().find(|(_, earlier)| {
            earlier.probe.machine_id == *id
                && !machine::is_same(&earlier.facts.machine, &inspection.facts.machine)
        });
        if let Some((original, _)) = original {
            let message = format!(
                "this host has the same machine id as {}: one machine is a clone of the other. \
                 This does not affect the nodes, but DHCP may assign both machines the same \
                 address: run `rm /etc/machine-id; systemd-machine-id-setup` on this host",
                original.name
            );
            findings.push(Finding::new(&host.name, "machine-id", Outcome::Warn, message));
        }
    }
    findings
}

/// Warns if two clocks are far apart, even allowing for measurement errors.
fn clock_skew(hosts: &[(Arc<Host>, Inspection)]) -> Option<Finding> {
    let (host_behind, behind) = hosts.iter().min_by_key(|(_, it)| it.clock_offset_ms)?;
    let (host_ahead, ahead) = hosts.iter().max_by_key(|(_, it)| it.clock_offset_ms)?;
    let error_ms = behind.clock_error_ms + ahead.clock_error_ms;
    let apart_ms = ahead.clock_offset_ms - behind.clock_offset_ms - error_ms;
    if apart_ms < CLOCK_WARN_MS {
        return None;
    }
    let message = format!(
        "the clock is {apart_ms} ms ahead of {}: keys may expire too early or too late after a \
         leader change",
        host_behind.name
    );
    Some(Finding::new(&host_ahead.name, "clocks", Outcome::Warn, message))
}

#[cfg(test)]
mod tests {
    use paxos_host::protocol::{Cause, DirectoryProblem, Machine};

    use super::*;

    fn host() -> hosts::Host {
        let text = "schema = 1\n[cluster]\nname = \"demo\"\n[[host]]\nname = \"n1\"\nid = 1\naddress = \"10.0.0.1\"\n";
        let directory = std::path::Path::new("/tmp");
        hosts::parse(text, "t", directory).unwrap().hosts[0].clone()
    }

    fn healthy() -> Inspection {
        let mut facts =
            Facts { arch: "x86_64".to_owned(), user: "ops".to_owned(), ..Facts::default() };
        facts.data_dir.disk = Some(Disk { free_bytes: 100 << 30, free_inodes: 1_000_000 });
        facts.supervisor.available_boot = Boot::Cron;
        let ports = vec![(6379, PortUse::Free), (7380, PortUse::Own)];
        let (syncs_us, is_clock_synchronized) = (vec![100; SYNCS], true);
        let probe =
            Probe { ports, nofile: 1 << 20, syncs_us, is_clock_synchronized, ..Probe::default() };
        Inspection { facts, probe, clock_offset_ms: 0, clock_error_ms: 0 }
    }

    /// Applies `change` to a healthy host, and asserts that `expect` lists exactly the findings
    /// that do not pass.
    #[track_caller]
    fn check(change: impl FnOnce(&mut Inspection), expect: &[(&str, Outcome, &str)]) {
        let mut inspection = healthy();
        change(&mut inspection);
        let findings = super::check_host(&host(), &["x86_64".to_owned()], false, &inspection);
        let not_passed: Vec<&Finding> =
            findings.iter().filter(|finding| finding.result != Outcome::Pass).collect();
        assert_eq!(not_passed.len(), expect.len(), "{not_passed:?}");
        for (finding, (check, result, word)) in not_passed.iter().zip(expect) {
            assert_eq!((finding.check, finding.result), (*check, *result), "{finding:?}");
            assert!(finding.message.to_string().contains(word), "{finding:?}");
        }
    }

    #[test]
    fn healthy_host_passes_and_each_problem_has_a_remedy() {
        use Outcome::{Fail, Warn};
        check(|_| (), &[]);
        check(|it| it.probe.is_clock_synchronized = false, &[("clock", Warn, "chrony")]);
        check(|it| it.facts.arch = "aarch64".to_owned(), &[("arch", Fail, "make dist")]);
        let held = |name: &str| PortUse::Process { pid: 812, name: name.to_owned() };
        check(|it| it.probe.ports[0].1 = held("redis"), &[("ports", Fail, "redis (pid 812)")]);
        check(|it| it.probe.ports[1].1 = held("etcd"), &[("ports", Fail, "peer_port")]);
        check(|it| it.probe.ports[0].1 = PortUse::Unknown, &[("ports", Fail, "another user")]);
        check(
            |it| it.probe.lowest_port = 6380,
            &[("ports", Fail, "client_port to 6380 or higher")],
        );
        check(|it| it.probe.is_listen_address_missing = true, &[("ports", Fail, "`listen`")]);
        let disk = |free_bytes, free_inodes| Some(Disk { free_bytes, free_inodes });
        check(
            |it| it.facts.data_dir.disk = disk(1 << 30, 9_999),
            &[("disk", Warn, "that disk soon")],
        );
        check(|it| it.facts.data_dir.disk = disk(9 << 30, 5), &[("disk", Fail, "5 inodes")]);
        check(|it| it.probe.nofile = 1024, &[("nofile", Warn, "1024")]);
        check(|it| it.probe.nofile = 256, &[("nofile", Fail, "256")]);
        check(|it| it.probe.node_nofile = Some(1 << 20), &[]);
        check(|it| it.probe.node_nofile = Some(4096), &[("nofile", Warn, "open only 4096")]);
        check(
            |it| it.facts.supervisor.available_boot = Boot::None,
            &[("boot", Warn, "install cron")],
        );
        check(|it| it.facts.supervisor.has_lost_boot_entry = true, &[("boot", Warn, "up -n n1")]);
        check(|it| it.probe.syncs_us.fill(20_000), &[("fsync", Warn, "p99 20.00 ms")]);
        check(|it| it.probe.syncs_us.fill(500_000), &[("fsync", Fail, "faster disk")]);
        // Half of the fsyncs are slow, as on a busy machine. The other half are fast, so the check
        // must not report a slow disk.
        check(|it| it.probe.syncs_us[..SYNCS / 2].fill(500_000), &[]);
        check(|it| it.probe.kills_user_processes = true, &[("logind", Warn, "linger ACCOUNT")]);
        for (cause, expected) in [
            (Cause::Unwritable, "`paxosctl bootstrap -n n1 --as root`"),
            (Cause::NoSpace, "delete files on that disk"),
            (Cause::Quota, "raise the disk quota"),
            (Cause::NotADirectory, "/opt is a file"),
            (Cause::NoExec, "`mount -o remount,exec /opt`"),
            (Cause::ReadOnly, "option `ro`"),
        ] {
            let problem = || DirectoryProblem {
                directory: Directory::Deploy,
                location: "/opt".to_owned(),
                cause,
            };
            check(|it| it.facts.problems.push(problem()), &[("folders", Fail, expected)]);
            check(|it| it.probe.problems.push(problem()), &[("folders", Fail, expected)]);
        }
    }

    #[test]
    fn host_whose_node_would_not_survive_a_reboot_does_not_pass() {
        use Outcome::{Fail, Warn};
        let in_memory = |it: &mut Inspection| it.facts.data_dir.volatile = Some(Volatile::InMemory);
        check(in_memory, &[("storage", Fail, "data_dir /var/lib/paxos is in memory")]);
        let temporary = Some(Volatile::Temporary);
        check(|it| it.facts.installed.volatile = temporary, &[("storage", Fail, "/opt/paxos is")]);
        check(
            |it| it.probe.manually_mounted = vec![Directory::Data],
            &[("storage", Warn, "fstab")],
        );
        let small = Some(Disk { free_bytes: 1 << 20, free_inodes: 9_999 });
        check(|it| it.probe.deploy_disk = small, &[("disk", Fail, "binaries in /opt/paxos")]);
        for (offered, expect) in [
            (
                Boot::None,
                &[(
                    "boot",
                    Fail,
                    "account ops is not allowed to use cron: add it to /etc/cron.allow",
                )][..],
            ),
            (Boot::User, &[]),
        ] {
            let denied = |it: &mut Inspection| {
                it.probe.is_denied_by_cron = true;
                it.facts.supervisor.available_boot = offered;
            };
            check(denied, expect);
        }
    }

    #[test]
    fn cloned_machines_and_clock_skew_are_detected() {
        let hosts: Vec<Arc<Host>> =
            (1..=3).map(|id| Arc::new(Host { name: format!("n{id}"), id, ..host() })).collect();
        let probes = |known: [(&str, &str, i64); 3]| -> Vec<(Arc<Host>, Inspection)> {
            let probe = |(machine, machine_id, offset): (&str, &str, i64)| {
                let mut inspection = Inspection { clock_offset_ms: offset, ..healthy() };
                let [boot_id, network, mounts] = [machine, "net", "mnt"].map(str::to_owned);
                inspection.facts.machine =
                    Machine { boot_id, network, mounts, ..Machine::default() };
                inspection.probe.machine_id = machine_id.to_owned();
                inspection
            };
            hosts.iter().cloned().zip(known.map(probe)).collect()
        };
        let findings =
            check_across_hosts(&probes([("b1", "aa", 0), ("b2", "aa", 20), ("b3", "bb", 900)]));
        assert_eq!(findings.len(), 2, "{findings:?}");
        assert!(findings[0].message.to_string().contains("same machine id as n1"));
        assert!(findings[1].message.to_string().contains("900 ms ahead of n1"));

        let findings =
            check_across_hosts(&probes([("b1", "aa", 0), ("b2", "bb", 0), ("b2", "bb", 0)]));
        assert_eq!(findings.len(), 1, "{findings:?}");
        assert_eq!((findings[0].node.as_str(), findings[0].result), ("n3", Outcome::Fail));
    }
}
