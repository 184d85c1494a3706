//! A simulated host in a temporary directory. Its `PATH` contains stubs for every tool that would
//! modify the real machine.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use paxos_host::digest;
use paxos_host::protocol::{
    Confirm, Deployment, Format, Process, PutTarget, ReadSurvey, Select, SetUp, Setup, Start,
    Survey, UnconfirmedDeployment, WriteAccess, WriteSettings,
};
use rustix::process::{Pid, Signal, geteuid, kill_process};

use crate::serve::Serve;
use test_support::wait::blocking::eventually;

/// The uids of the accounts on a simulated host with a root login. The accounts exist only in that
/// host's mount namespace.
pub(crate) const PAXOS: u32 = 61_001;
pub(crate) const OPS: u32 = 61_002;
pub(crate) const OUTSIDER: u32 = 61_003;
const NOBODY: u32 = 65_534;

pub(crate) const START: Start =
    Start { restarts: false, keeps_clients: false, unconfirmed: None, confirm_seconds: 0 };
pub(crate) const RESTART: Start =
    Start { restarts: true, keeps_clients: false, unconfirmed: None, confirm_seconds: 0 };
pub(crate) const SURVEY: ReadSurvey = ReadSurvey { allows_systemd: false, forbids_cron: false };

/// The simulated node binary. `cc` must be available, because Cargo used it to link this test.
static NODE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let directory = tempfile::tempdir().unwrap();
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/host/node.c");
    sh(directory.path(), &format!("cc -o node '{source}'"));
    fs::read(directory.path().join("node")).unwrap()
});

pub(crate) struct Host {
    directory: tempfile::TempDir,
    /// The login account, if it differs from the test's account.
    login: Option<u32>,
    mounts: Vec<PathBuf>,
    pub(crate) deploy: PathBuf,
    pub(crate) data: PathBuf,
}

impl Host {
    /// Returns a simulated host with nothing installed and a non-root login.
    pub(crate) fn plain() -> Host {
        let host = Host::new(geteuid().is_root().then_some(NOBODY));
        chown(host.path("disk"), host.login, host.login).unwrap();
        host
    }

    /// Returns a simulated host with nothing installed and a root login, or `None` if this test
    /// does not have the required privileges.
    #[expect(clippy::print_stderr, reason = "reports why the test is skipped")]
    pub(crate) fn with_root() -> Option<Host> {
        // SAFETY: the call takes no pointers, and affects only this thread and its children.
        if unsafe { libc::unshare(libc::CLONE_NEWNS) } != 0 {
            eprintln!("skipped: this test needs root and a mount namespace");
            return None;
        }
        let mut host = Host::new(None);
        let mut passwd = "root:x:0:0::/:/bin/sh\n".to_owned();
        for (name, uid) in [("paxos", PAXOS), ("ops", OPS), ("outsider", OUTSIDER)] {
            let home = host.path(name);
            fs::create_dir(&home).unwrap();
            chown(&home, Some(uid), Some(uid)).unwrap();
            passwd += &format!("{name}:x:{uid}:{uid}::{}:/bin/sh\n", home.display());
        }
        fs::write(host.path("passwd"), passwd).unwrap();
        host.sh("mount --make-rprivate /");
        host.mount("--bind passwd", "/etc/passwd".into());
        Some(host)
    }

    fn new(login: Option<u32>) -> Host {
        rustix::process::umask(0o022.into());
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let host = Host {
            login,
            mounts: Vec::new(),
            deploy: path("disk/deploy"),
            data: path("disk/data"),
            directory,
        };
        // Copy the binary, because other accounts may not be able to access Cargo's target
        // directory.
        let binary = env!("CARGO_BIN_EXE_paxos-host");
        host.sh(&format!("chmod 755 . && mkdir disk bin && cp '{binary}' bin/paxos-host"));
        host.sh("touch crontab && chmod 666 crontab");
        let table = host.path("crontab").display().to_string();
        // The sleep widens the race window: without locking, a second writer would read the old
        // crontab.
        let crontab = format!("[ $1 = -l ] && exec cat {table}; sleep 0.1; cat > {table}");
        host.add_tool("crontab", &crontab);
        for tool in ["useradd", "systemctl", "loginctl", "reboot", "sudo"] {
            host.add_tool(tool, "exit 1");
        }
        host
    }

    pub(crate) fn add_tool(&self, name: &str, script: &str) -> PathBuf {
        let path = self.path("bin").join(name);
        fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).unwrap();
        path
    }

    pub(crate) fn mount(&mut self, arguments: &str, place: PathBuf) {
        self.sh(&format!("mount {arguments} {}", place.display()));
        self.mounts.push(place);
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Runs a shell command in the host's directory, with the test's privileges.
    #[track_caller]
    pub(crate) fn sh(&self, line: &str) -> String {
        sh(self.directory.path(), line)
    }

    /// Returns a `paxos-host` command with the login's account and environment.
    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(self.path("bin/paxos-host"));
        command.env("PATH", self.path("bin")).env("HOME", self.path("disk")).current_dir("/");
        if let Some(uid) = self.login {
            command.uid(uid).gid(uid);
        }
        command
    }

    pub(crate) fn connect(&self) -> Serve {
        Serve::start(self.command().args(["serve", "owner"]).args([&self.deploy, &self.data]))
    }

    pub(crate) fn locked(&self) -> Serve {
        let mut serve = self.connect();
        serve.lock("ann").unwrap();
        serve
    }

    pub(crate) fn setup(&self) -> Setup {
        let data_dir = self.data.display().to_string();
        Setup { unit: "paxos-test.service".to_owned(), data_dir, ..Setup::default() }
    }

    /// Uploads a release and its settings. Both are derived from `word`. Some values, such as
    /// `crashes` and `hangs`, make the simulated node misbehave.
    pub(crate) fn deployment(&self, serve: &mut Serve, word: &str) -> Deployment {
        let (executable, text) = (binary(word), format!("data_dir = {:?}\n# {word}\n", self.data));
        serve.put(PutTarget::Release, &executable).unwrap();
        let deployment = Deployment {
            release: name(&executable),
            settings: name(text.as_bytes()),
            agent: name(&fs::read(self.path("bin/paxos-host")).unwrap()),
            setup: self.setup().name(),
        };
        serve.ask(WriteSettings(text));
        deployment
    }

    /// Installs and starts a node, as the first `paxosctl up` does. Returns the connection, which
    /// still holds the operator lock, and the deployment.
    pub(crate) fn up(&self) -> (Serve, Deployment) {
        let mut serve = self.locked();
        let first = self.deployment(&mut serve, "first");
        serve.ask(SetUp(self.setup()));
        serve.ask(Select(first.clone()));
        serve.ask(WriteAccess { text: "first key".to_owned(), reloads: false });
        serve.ask(Format);
        serve.ask(START);
        self.await_node(&mut serve, &first);
        (serve, first)
    }

    /// Restarts the node with a new, unconfirmed deployment.
    pub(crate) fn deploy_unconfirmed(
        &self,
        serve: &mut Serve,
        word: &str,
    ) -> UnconfirmedDeployment {
        let unconfirmed =
            UnconfirmedDeployment { deployment: self.deployment(serve, word), is_rollback: false };
        serve.ask(start_unconfirmed(&unconfirmed, 600));
        unconfirmed
    }

    pub(crate) fn upgrade(&self, serve: &mut Serve, word: &str) -> Deployment {
        let unconfirmed = self.deploy_unconfirmed(serve, word);
        assert_eq!(serve.ask(Confirm(unconfirmed.clone())), None);
        unconfirmed.deployment
    }

    /// Waits until a node is running this deployment and has installed its signal handlers.
    #[track_caller]
    pub(crate) fn await_node(&self, serve: &mut Serve, deployment: &Deployment) -> Process {
        eventually("the node", || {
            let process = serve.ask(SURVEY).process?;
            let starts = fs::read_to_string(self.data.join("starts")).ok()?;
            let is_ready = starts.lines().any(|pid| pid == process.pid.to_string());
            (is_ready && process.deployment == *deployment).then_some(process)
        })
    }

    /// Starts the agent, as cron does at boot.
    pub(crate) fn boot(&self) -> std::process::Child {
        let mut command = self.command();
        command.arg("watch").arg(&self.deploy).stderr(std::process::Stdio::null()).spawn().unwrap()
    }

    /// Returns the pids of this host's agents.
    pub(crate) fn agents(&self) -> Vec<u32> {
        self.processes("watch")
    }

    pub(crate) fn processes(&self, verb: &str) -> Vec<u32> {
        let own = format!("\0{verb}\0{}/", self.directory.path().display());
        let is_own = |pid: &u32| {
            fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|it| it.contains(&own))
        };
        let entries = fs::read_dir("/proc").unwrap().flatten();
        entries.filter_map(|it| it.file_name().to_str()?.parse().ok()).filter(is_own).collect()
    }

    pub(crate) fn cut_power(&self) {
        for pid in self.processes("guard") {
            kill(pid);
        }
        self.kill_agent();
    }

    pub(crate) fn kill_agent(&self) {
        for pid in self.agents() {
            kill(pid);
        }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.cut_power();
        for place in self.mounts.iter().rev() {
            let _ = Command::new("umount").arg("-l").arg(place).status();
        }
    }
}

#[track_caller]
fn sh(directory: &Path, line: &str) -> String {
    let output = Command::new("sh").args(["-c", line]).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns a binary of the simulated node. Each `word` yields a different release.
pub(crate) fn binary(word: &str) -> Vec<u8> {
    [&NODE, word.as_bytes()].concat()
}

pub(crate) fn name(bytes: &[u8]) -> String {
    digest::name(&digest::of_bytes(bytes)).to_owned()
}

pub(crate) fn start_unconfirmed(
    unconfirmed: &UnconfirmedDeployment,
    confirm_seconds: u64,
) -> Start {
    Start {
        restarts: true,
        keeps_clients: false,
        unconfirmed: Some(unconfirmed.clone()),
        confirm_seconds,
    }
}

/// Returns the deployment that a rollback would select.
pub(crate) fn previous(survey: Survey) -> Option<Deployment> {
    survey.previous.map(|(deployment, _)| deployment)
}

pub(crate) fn signal(pid: u32, signal: Signal) {
    let _ = kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), signal);
}

pub(crate) fn kill(pid: u32) {
    signal(pid, Signal::KILL);
    await_exit(pid);
}

/// Waits until the process is gone, or is a zombie.
pub(crate) fn await_exit(pid: u32) {
    eventually("the process exits", || {
        let state = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        (state.is_empty() || state.contains(") Z ")).then_some(())
    });
}
