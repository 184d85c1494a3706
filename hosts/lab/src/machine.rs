//! A single test host in a lab: its disk, its init process and its other processes.

use std::fs;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use crate::files::read;
use crate::tools::{Attempt, LabError, call, find, processes_in, tool};
use crate::{Lab, Machine, TIMEOUT, network};

const BOOT: &str = include_str!("../host/boot.sh");
const POWER: &str = include_str!("../host/power.sh");
const REBOOT: &str = include_str!("../host/reboot");
const SYSTEMD: &str = include_str!("../host/systemd.sh");
const SSHD_CONFIG: &str = include_str!("../host/sshd_config");
const SSHD_UNIT: &str = include_str!("../host/sshd.service");
const CRON: &str = include_str!("../host/cron");
const CRON_UNIT: &str = include_str!("../host/cron.service");
const CRONTAB: &str = include_str!("../host/crontab");
const SUDOERS: &str = include_str!("../host/sudoers");

struct Account {
    name: &'static str,
    /// The uid, which is also the gid of the account's group.
    id: u32,
    /// Whether the account allows ssh logins, with the same key as root.
    is_login: bool,
    /// The password hash, or `*` for no password.
    password_hash: &'static str,
}

/// The accounts other than root. Test hosts cannot create accounts, because their `/etc` is
/// read-only.
const ACCOUNTS: [Account; 6] = [
    // An unprivileged login.
    Account { name: "ops", id: 4242, is_login: true, password_hash: "*" },
    // The accounts that `paxosctl` would create.
    Account { name: "paxos", id: 4243, is_login: false, password_hash: "*" },
    Account { name: "paxos-gateway", id: 4251, is_login: false, password_hash: "*" },
    Account { name: "paxos-monitor", id: 4252, is_login: false, password_hash: "*" },
    // The typical login on a cloud server, with passwordless sudo.
    Account { name: "ubuntu", id: 4244, is_login: true, password_hash: "*" },
    // A login that needs a password for sudo.
    Account { name: "admin", id: 4245, is_login: true, password_hash: SUDO_PASSWORD_HASH },
];

/// The output of `openssl passwd -6 -salt lab` for [`crate::SUDO_PASSWORD`].
const SUDO_PASSWORD_HASH: &str =
    "$6$lab$SKi8olSwXALPXliu/3o/6kAh8/t1W.CDoSWXVojmShUrzefxClVEKrZ0Xk2U9STqJffXPud9A3GAZ631Smcw51";

/// systemd units that are masked because they would modify the real machine's kernel or need a
/// console.
const MASKED: [&str; 14] = [
    "dev-hugepages.mount",
    "getty.target",
    "kmod-static-nodes.service",
    "proc-sys-fs-binfmt_misc.automount",
    "sys-fs-fuse-connections.mount",
    "sys-kernel-config.mount",
    "sys-kernel-debug.mount",
    "sys-kernel-tracing.mount",
    "systemd-binfmt.service",
    "systemd-modules-load.service",
    "systemd-random-seed.service",
    "systemd-remount-fs.service",
    "systemd-sysctl.service",
    "systemd-tmpfiles-setup-dev.service",
];

/// If a host has no running process this long after power-on, it has failed to boot.
const BOOT_TIMEOUT: Duration = Duration::from_secs(10);

/// The directories on a test host's private disk, with their modes.
const DISK: [(&str, u32); 7] = [
    ("opt", 0o755),
    ("home", 0o755),
    ("root", 0o700),
    ("tmp", 0o1777),
    ("var/lib", 0o755),
    ("var/log", 0o755),
    ("var/tmp", 0o1777),
];

impl Machine {
    /// Creates this host's directory. Preserves an existing disk or key.
    pub(crate) fn make(&self, lab: &Lab) -> Result<(), LabError> {
        for (directory, mode) in DISK {
            make_dir(&self.dir.join("disk").join(directory), mode)?;
        }
        let etc = self.dir.join("etc");
        make_dir(&etc, 0o755)?;
        make_dir(&self.dir.join("disk/root/.ssh"), 0o700)?;
        make_key(&etc.join("ssh_host_ed25519_key"), &self.name)?;
        let operator = lab.identity_file().with_extension("pub");
        let authorized = self.dir.join("disk/root/.ssh/authorized_keys");
        fs::copy(&operator, &authorized).attempt(|| format!("write {}", authorized.display()))?;
        write(&etc.join("sshd_config"), SSHD_CONFIG)?;
        write(&etc.join("hostname"), &format!("{}\n", self.name))?;
        let line = |host: Machine| format!("{} {}\n", host.address, host.name);
        let hosts: String = lab.machines().into_iter().map(line).collect();
        write(&etc.join("hosts"), &format!("127.0.0.1 localhost\n{hosts}"))?;
        make_accounts(&self.dir)?;
        if !etc.join("machine-id").exists() {
            let id = read(Path::new("/proc/sys/kernel/random/uuid"))?;
            write(&etc.join("machine-id"), &id.replace('-', ""))?;
        }
        make_dir(&self.dir.join("bin"), 0o755)?;
        make_dir(&self.dir.join("cron"), 0o1777)?;
        for (name, text) in [("cron", CRON), ("crontab", CRONTAB), ("reboot", REBOOT)] {
            let path = self.dir.join("bin").join(name);
            write(&path, text)?;
            let mode = fs::Permissions::from_mode(0o755);
            fs::set_permissions(&path, mode).attempt(|| format!("write {}", path.display()))?;
        }
        if lab.systemd {
            make_systemd(&self.dir)?;
        }
        write(&self.dir.join("power.sh"), POWER)?;
        write(&self.dir.join("boot.sh"), BOOT)
    }

    /// Starts this host's init process, detached from the calling process, unless it is already
    /// running.
    pub(crate) fn power_on(&self, systemd: bool) -> Result<(), LabError> {
        let (name, namespace) = (&self.name, &self.namespace);
        if self.init_process().is_some() {
            return Ok(());
        }
        // An interrupted `up` may have left processes that still use the host's ports.
        network::kill_all(namespace)?;
        let console = self.console();
        let log = fs::File::create(&console).attempt(|| format!("create {}", console.display()))?;
        let errors = log.try_clone().attempt(|| format!("open {}", console.display()))?;
        let sshd = find("sshd").expect("`requirements` found sshd");
        let status = tool("setsid")
            .args(["--fork", "ip", "netns", "exec", namespace, "/bin/sh"])
            .args([&self.dir.join("power.sh"), &self.dir])
            .args(["unshare", "--mount", "--uts", "--pid", "--fork", "--kill-child", "/bin/sh"])
            .arg(self.dir.join("boot.sh"))
            .arg(&self.dir)
            .arg(name)
            .arg(sshd)
            .args(systemd.then_some(namespace))
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(errors)
            .status()
            .attempt(|| format!("start host {name}"))?;
        if status.success() {
            return Ok(());
        }
        Err(LabError::new(format!("cannot start host {name}")).because(last_lines(&console)))
    }

    /// Waits until sshd is listening. Does not connect to it, because recent OpenSSH releases treat
    /// connections that never authenticate as attacks.
    pub(crate) fn wait_for_sshd(&self) -> Result<(), LabError> {
        let begun = Instant::now();
        loop {
            let processes = processes_in(&self.namespace);
            if processes.iter().any(|process| listens_on_22(*process)) {
                return Ok(());
            }
            let ended = processes.is_empty() && begun.elapsed() > BOOT_TIMEOUT;
            if ended || begun.elapsed() > TIMEOUT {
                let what = if ended { "exited" } else { "is not listening on port 22" };
                let console = self.console();
                return Err(LabError::new(format!("sshd on host {} {what}", self.name))
                    .because(last_lines(&console))
                    .hint(format!("see the host's console output in {}", console.display())));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    pub(crate) fn run(&self, script: &str) -> Result<Output, LabError> {
        let Some(first) = self.init_process() else {
            return Err(LabError::new(format!(
                "cannot run a command on host {}, because it is powered off",
                self.name
            )));
        };
        tool("nsenter")
            .args(["--target", &first.to_string(), "--mount", "--uts", "--pid", "--net", "--wd=/"])
            .args(["/bin/sh", "-c", script])
            .stdin(Stdio::null())
            .output()
            .attempt(|| format!("run a script on host {}", self.name))
    }

    pub(crate) fn processes(&self, binary: &str) -> Vec<i32> {
        // The kernel truncates process names to 15 bytes.
        let kept = binary.get(..15).unwrap_or(binary);
        let mut found = processes_in(&self.namespace);
        found.retain(|process| {
            let comm = fs::read_to_string(format!("/proc/{process}/comm")).unwrap_or_default();
            comm.trim_end() == kept
        });
        found
    }

    /// Returns the pid, as seen from the real machine, of this host's init process (its pid 1).
    fn init_process(&self) -> Option<i32> {
        processes_in(&self.namespace).into_iter().find(|process| {
            let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
            let line = status.lines().find_map(|line| line.strip_prefix("NSpid:"));
            line.is_some_and(|ids| {
                let ids: Vec<&str> = ids.split_whitespace().collect();
                ids.len() > 1 && ids.last() == Some(&"1")
            })
        })
    }

    fn console(&self) -> PathBuf {
        self.dir.join("console.log")
    }
}

/// Writes the systemd units. Keeps units that a user has added.
fn make_systemd(host_dir: &Path) -> Result<(), LabError> {
    write(&host_dir.join("systemd.sh"), SYSTEMD)?;
    let units = host_dir.join("units");
    make_dir(&units.join("multi-user.target.wants"), 0o755)?;
    write(&units.join("sshd.service"), SSHD_UNIT)?;
    write(&units.join("cron.service"), CRON_UNIT)?;
    let links = MASKED.iter().map(|unit| ("/dev/null", units.join(unit)));
    let wanted = [
        ("../sshd.service", units.join("multi-user.target.wants/sshd.service")),
        ("../cron.service", units.join("multi-user.target.wants/cron.service")),
    ];
    for (target, link) in links.chain(wanted) {
        if link.symlink_metadata().is_err() {
            symlink(target, &link).attempt(|| format!("create {}", link.display()))?;
        }
    }
    Ok(())
}

/// Writes a test host's account files and creates the home directories of [`ACCOUNTS`]. The
/// `shadow` file hides the real machine's password hashes.
fn make_accounts(host_dir: &Path) -> Result<(), LabError> {
    let etc = host_dir.join("etc");
    let operator = host_dir.join("disk/root/.ssh/authorized_keys");
    let mut passwd = without_lab_accounts(&read(Path::new("/etc/passwd"))?);
    let mut group = without_lab_accounts(&read(Path::new("/etc/group"))?);
    let mut shadow = "root:*:20000:0:99999:7:::\n".to_owned();
    for Account { name, id, is_login, password_hash } in ACCOUNTS {
        passwd += &format!("{name}:x:{id}:{id}::/home/{name}:/bin/sh\n");
        group += &format!("{name}:x:{id}:\n");
        shadow += &format!("{name}:{password_hash}:20000:0:99999:7:::\n");
        let home = host_dir.join("disk/home").join(name);
        // Never touch a home directory once the account owns it, because the account may have
        // planted symlinks in it.
        if home.metadata().is_ok_and(|home| home.uid() == id) {
            continue;
        }
        make_dir(&home, 0o755)?;
        let mut owned = vec![home.clone()];
        if is_login {
            let (ssh, keys) = (home.join(".ssh"), home.join(".ssh/authorized_keys"));
            make_dir(&ssh, 0o700)?;
            fs::copy(&operator, &keys).attempt(|| format!("write {}", keys.display()))?;
            owned.extend([ssh, keys]);
        }
        for path in owned.into_iter().rev() {
            chown(&path, Some(id), Some(id))
                .attempt(|| format!("change the owner of {} to {name}", path.display()))?;
        }
    }
    write(&etc.join("passwd"), &passwd)?;
    write(&etc.join("group"), &group)?;
    write(&etc.join("sudoers"), SUDOERS)?;
    write(&etc.join("shadow"), &shadow)
}

/// Removes the entries for [`ACCOUNTS`] from a copy of the real machine's `passwd` or `group`. The
/// real machine may have an account of the same name, such as `ubuntu`.
fn without_lab_accounts(table: &str) -> String {
    let is_other =
        |line: &&str| ACCOUNTS.iter().all(|account| line.split(':').next() != Some(account.name));
    table.split_inclusive('\n').filter(is_other).collect()
}

/// Returns whether anything is listening on the host's port 22. In `/proc/PID/net/tcp`, port 22
/// appears as 0016 and the LISTEN state as 0A.
fn listens_on_22(process: i32) -> bool {
    let table = fs::read_to_string(format!("/proc/{process}/net/tcp")).unwrap_or_default();
    table.lines().skip(1).any(|line| {
        let mut words = line.split_whitespace().skip(1);
        words.next().is_some_and(|local| local.ends_with(":0016")) && words.nth(1) == Some("0A")
    })
}

pub(crate) fn make_key(path: &Path, comment: &str) -> Result<(), LabError> {
    if path.exists() && path.with_extension("pub").exists() {
        return Ok(());
    }
    // Remove a partial key left by an interrupted `up`, or `ssh-keygen` would prompt before
    // overwriting it.
    let _ = fs::remove_file(path);
    let file = path.display().to_string();
    call("ssh-keygen", &["-q", "-t", "ed25519", "-N", "", "-C", comment, "-f", &file]).map(|_| ())
}

fn last_lines(console: &Path) -> String {
    let text = fs::read_to_string(console).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(5)..].join("\n")
}

fn make_dir(path: &Path, mode: u32) -> Result<(), LabError> {
    let doing = || format!("create {}", path.display());
    fs::DirBuilder::new().recursive(true).mode(0o755).create(path).attempt(doing)?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).attempt(doing)
}

fn write(path: &Path, text: &str) -> Result<(), LabError> {
    fs::write(path, text).attempt(|| format!("write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_up_does_not_follow_symlinks_in_home_directories() {
        let host = tempfile::tempdir().unwrap();
        if host.path().metadata().unwrap().uid() != 0 {
            return eprintln!("skipped: this test needs root");
        }
        let path = |name: &str| host.path().join(name);
        for directory in ["etc", "disk/root/.ssh", "victim"] {
            make_dir(&path(directory), 0o700).unwrap();
        }
        write(&path("disk/root/.ssh/authorized_keys"), "key").unwrap();
        make_accounts(host.path()).unwrap();
        fs::remove_dir_all(path("disk/home/ops/.ssh")).unwrap();
        symlink(path("victim"), path("disk/home/ops/.ssh")).unwrap();
        make_accounts(host.path()).unwrap();
        assert_eq!(path("victim").metadata().unwrap().uid(), 0);
    }
}
