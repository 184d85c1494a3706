//! Helpers for tests on lab hosts: network namespaces on this machine, each with its own sshd. The
//! lab is removed at the end of the test. The helpers run `paxosctl` as a user would, and return
//! its exit code, stdout and stderr.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use crate::skipped;
use e2e::binaries::paxosctl_binary;
use e2e::local_cluster::LONG_TIMEOUTS_PRESET;

use lab::{Lab, LabSettings};
use rustix::process::{Pid, Signal, kill_process};
use test_support::wait::blocking::eventually;

/// The line of a lab's inventory that lets the tests' own clients connect without TLS.
pub(crate) const ALLOW_PLAIN: &str = "tls = { allow_plain = true }\n";

/// Name of the nftables table with the rules that drop packets on a host.
pub(crate) const TABLE: &str = "inet cut";

/// The lab hosts of one test. Dropping this value removes the hosts and their files, even after a
/// panic.
pub(crate) struct Site {
    pub(crate) lab: Lab,
    pub(crate) directory: tempfile::TempDir,
    name: String,
}

impl Site {
    /// Creates a lab with this number of hosts. If this machine cannot run a lab, prints the reason
    /// and returns `None`.
    pub(crate) fn new(purpose: &str, hosts: usize) -> Option<Site> {
        Site::create(purpose, hosts, false)
    }

    /// Creates a lab like [`Site::new`], but with systemd as PID 1 on each host.
    pub(crate) fn with_systemd(purpose: &str, hosts: usize) -> Option<Site> {
        if let Err(reason) = lab::systemd_requirements() {
            skipped(&reason.to_string());
            return None;
        }
        Site::create(purpose, hosts, true)
    }

    fn create(purpose: &str, hosts: usize, systemd: bool) -> Option<Site> {
        if let Err(reason) = lab::requirements() {
            skipped(&reason.to_string());
            return None;
        }
        let directory = disk_backed_tempdir();
        let name = format!("{purpose}-{}", std::process::id());
        let dir = directory.path().join("labs");
        let settings = LabSettings { name: name.clone(), dir, hosts, systemd };
        let lab = match Lab::up(&settings) {
            Err(error) if systemd => {
                skipped(&format!(
                    "systemd does not run in the namespaces of this machine: {error}"
                ));
                Lab::down(&settings.dir, &name).unwrap();
                return None;
            }
            lab => lab.unwrap(),
        };
        Some(Site { lab, directory, name })
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn address(&self, host: &str) -> String {
        self.lab.address_of(host).unwrap().to_string()
    }

    /// Runs `paxosctl -i <inventory> args…` without a terminal.
    pub(crate) fn ctl(&self, inventory: &Path, args: &[&str]) -> CommandOutput {
        CommandOutput::of(self.command(inventory, args).output().unwrap())
    }

    /// Returns the command for [`Site::ctl`]. A command that changes hosts gets `-v`, so that tests
    /// can check and interrupt each of its steps.
    pub(crate) fn command(&self, inventory: &Path, args: &[&str]) -> Command {
        const CHANGES: [&str; 10] = [
            "up", "start", "restart", "rollback", "stop", "destroy", "member", "restore",
            "recover", "skip",
        ];
        let is_change = args.first().is_some_and(|verb| CHANGES.contains(verb));
        let verbosity: &[&str] = if is_change { &["-v"] } else { &[] };
        self.command_of(paxosctl_binary(), inventory, &[verbosity, args].concat())
    }

    pub(crate) fn command_of(&self, paxosctl: &str, inventory: &Path, args: &[&str]) -> Command {
        let mut command = Command::new(paxosctl);
        command
            .current_dir(self.directory.path())
            .env_remove("PAXOS_INVENTORY")
            .env_remove("PAXOS_PASSWORD")
            .stdin(Stdio::null())
            .arg("-i")
            .arg(inventory)
            .args(args);
        command
    }

    /// Kills a host's node along with the agent that would restart it, so the node stays down until
    /// a command starts it. Returns the number of nodes killed.
    pub(crate) fn kill_node(&self, host: &str) -> usize {
        let nodes = || self.lab.processes(host, "paxos-node").unwrap().len();
        let count = nodes();
        for pid in self.lab.processes(host, "paxos-host").unwrap() {
            if command_line(pid).contains("\0watch\0") {
                kill(pid);
            }
        }
        eventually("the node exits with its agent", || (nodes() == 0).then_some(()));
        count
    }

    /// Starts a host's node without `paxosctl`, as cron does at boot.
    pub(crate) fn start_node(&self, host: &str) {
        self.lab.output(host, START_AGENT).unwrap();
    }

    /// Partitions a host from the network: it silently drops all packets until [`Site::heal`] is
    /// called.
    pub(crate) fn partition(&self, host: &str) {
        let chain = |way: &str, device: &str| {
            format!(
                "chain {way} {{ type filter hook {way} priority -200; {device} lo accept; counter drop; }};"
            )
        };
        let chains = chain("input", "iif") + &chain("output", "oif");
        self.lab.output(host, &format!("nft 'table {TABLE} {{ {chains} }}'")).expect("nftables");
    }

    pub(crate) fn heal(&self, host: &str) {
        self.lab.output(host, &format!("nft delete table {TABLE}")).unwrap();
    }

    /// Holds a host's operator lock on behalf of another operator, until the returned file is
    /// dropped.
    pub(crate) fn hold_lock(&self, host: &str) -> fs::File {
        self.hold_lock_in(host, "opt/paxos")
    }

    pub(crate) fn hold_lock_in(&self, host: &str, deploy_dir: &str) -> fs::File {
        let holder = serde_json::json!({
            "token": "abc", "who": "ann@desk", "what": "upgrade", "since": "2026-01-02T03:04:05Z",
        });
        let directory = self.disk(host).join(deploy_dir);
        fs::create_dir_all(&directory).unwrap();
        let mut file = fs::File::create(directory.join("lock")).unwrap();
        file.lock().unwrap();
        writeln!(file, "{}", serde_json::json!({ "holder": holder, "is_ending": false })).unwrap();
        file
    }

    /// Returns whether a command holds the operator lock of a host.
    pub(crate) fn is_locked(&self, host: &str) -> bool {
        let file = fs::File::open(self.disk(host).join("opt/paxos/lock"));
        file.is_ok_and(|file| file.try_lock_shared().is_err())
    }

    /// Runs a `paxosctl` command and kills it at the first stderr line for which `is_mark` returns
    /// true. Returns `None` if it was killed, and its exit code and stderr if it exited on its own.
    pub(crate) fn kill_at(
        &self,
        inventory: &Path,
        args: &[&str],
        mut is_mark: impl FnMut(&str) -> bool,
    ) -> Option<CommandOutput> {
        self.disturb(inventory, args, |line, _| is_mark(line))
    }

    /// Like [`Site::kill_at`], but `is_mark` also gets the command's process id.
    fn disturb(
        &self,
        inventory: &Path,
        args: &[&str],
        mut is_mark: impl FnMut(&str, Pid) -> bool,
    ) -> Option<CommandOutput> {
        let mut command = self.command(inventory, args);
        let mut tool = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let (mut stderr, mut is_killed) = (String::new(), false);
        for line in BufReader::new(tool.stderr.take().unwrap()).lines() {
            let line = line.unwrap();
            if is_mark(&line, Pid::from_child(&tool)) {
                tool.kill().unwrap();
                is_killed = true;
                break;
            }
            stderr += &format!("{line}\n");
        }
        let code = tool.wait().unwrap().code().unwrap_or(-1);
        (!is_killed).then_some(CommandOutput { code, stdout: String::new(), stderr })
    }

    /// Runs a `paxosctl` command, and presses Ctrl-C at the first line on stderr that contains
    /// `mark`.
    pub(crate) fn ctrl_c_at(&self, inventory: &Path, args: &[&str], mark: &str) -> CommandOutput {
        let mut command = self.command(inventory, args);
        let mut tool = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let pid = Pid::from_child(&tool);
        let mut stderr = String::new();
        for line in BufReader::new(tool.stderr.take().unwrap()).lines() {
            let line = line.unwrap();
            if line.contains(mark) && !stderr.contains(mark) {
                kill_process(pid, Signal::INT).unwrap();
            }
            stderr += &format!("{line}\n");
        }
        CommandOutput {
            code: tool.wait().unwrap().code().unwrap_or(-1),
            stdout: String::new(),
            stderr,
        }
    }

    /// Tests recovery by running a command repeatedly, and interrupting each run at the first step
    /// that no earlier run reached. A step is a new phase or a new progress line about a host.
    /// `interruptions` selects how each step is interrupted. After each interruption, calls `check`
    /// with the kind of interruption and the step's output line. Returns the output of the first
    /// uninterrupted run.
    pub(crate) fn interrupt_at_each_step(
        &self,
        inventory: &Path,
        args: &[&str],
        interruptions: Interruptions,
        mut check: impl FnMut(Interruption, &str),
    ) -> CommandOutput {
        let hosts = self.lab.host_names();
        // A progress line about a host starts with the name of the host, in a column of 12
        // characters.
        let host_of =
            |line: &str| hosts.iter().find(|host| line.starts_with(&format!("{host:12} ")));
        let (mut seen, mut interruptions) = (BTreeSet::new(), interruptions.iter().cycle());
        for _ in 0..100 {
            let mut step = None;
            let ended = self.disturb(inventory, args, |line, tool| {
                let (first, text) = line.split_once(' ').unwrap_or((line, ""));
                // Ignore digits, because process ids, slots and times differ from run to run.
                let words: String = text.chars().filter(|c| !c.is_ascii_digit()).collect();
                let is_step = line.starts_with("==> ") || host_of(line).is_some();
                if step.is_some() || !is_step || !seen.insert(format!("{first} {words}")) {
                    return false;
                }
                let Some(how) = *interruptions.next().unwrap() else { return false };
                step = Some((how, line.to_owned()));
                if how == Interruption::DropSsh {
                    // Freeze the command, or it would advance several steps before the connections
                    // are closed.
                    kill_process(tool, Signal::STOP).unwrap();
                    for host in host_of(line).map_or(&hosts[..], std::slice::from_ref) {
                        self.drop_ssh(host);
                    }
                    kill_process(tool, Signal::CONT).unwrap();
                }
                how == Interruption::Kill
            });
            let Some((how, step)) = step else { return ended.unwrap() };
            if let Some(output) = ended {
                output.never_prints("panicked").never_prints("error[INTERNAL]");
            }
            check(how, &step);
        }
        panic!("the command never completes: {seen:#?}");
    }

    /// Kills all ssh connections to a host. Its sshd keeps accepting new ones.
    fn drop_ssh(&self, host: &str) {
        // Since OpenSSH 9.8, the per-connection processes are named `sshd-session` instead of
        // `sshd`.
        self.lab.kill_processes(host, "sshd-session").unwrap();
        for pid in self.lab.processes(host, "sshd").unwrap() {
            if !command_line(pid).contains("[listener]") {
                kill(pid);
            }
        }
    }

    /// Returns the directory that backs a host's disk.
    pub(crate) fn disk(&self, host: &str) -> PathBuf {
        self.lab.dir().join("hosts").join(host).join("disk")
    }

    /// Returns the name of the release that a host's node is running.
    pub(crate) fn running_release(&self, host: &str) -> Option<String> {
        let [pid] = self.lab.processes(host, "paxos-node").unwrap()[..] else { return None };
        let binary = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
        Some(binary.parent()?.file_name()?.to_str()?.to_owned())
    }

    /// Kills a host's node and waits until the agent has restarted it.
    pub(crate) fn crash_node(&self, host: &str) {
        let nodes = || self.lab.processes(host, "paxos-node").unwrap();
        let before = nodes();
        assert_eq!(self.lab.kill_processes(host, "paxos-node").unwrap(), 1, "on {host}");
        eventually("the node has restarted", || {
            nodes().into_iter().find(|pid| !before.contains(pid))
        });
    }

    /// Writes `count` keys through a host's node, each in its own slot. The value of key `a7`
    /// starts with `<a7-begin>` and ends with `<a7-end>`.
    pub(crate) fn write_keys(&self, host: &str, prefix: &str, count: usize) {
        let client = redis::Client::open((self.address(host), 6379)).unwrap();
        let mut connection = client.get_connection().unwrap();
        for number in 0..count {
            let key = format!("{prefix}{number}");
            let value = format!("<{key}-begin>{}<{key}-end>", "v".repeat(500));
            redis::cmd("SET").arg(key).arg(value).exec(&mut connection).unwrap();
        }
    }

    pub(crate) fn key_count(&self, inventory: &Path, host: &str) -> usize {
        let output = self.ctl(inventory, &["call", "-n", host, "DBSIZE"]).expect(0);
        output.stdout.trim().parse().unwrap()
    }

    pub(crate) fn status(&self, inventory: &Path) -> serde_json::Value {
        self.ctl(inventory, &["status", "-o", "json"]).json()
    }

    /// Returns the `/status` response of the node on `host`.
    pub(crate) fn node_status(&self, host: &str) -> serde_json::Value {
        let get = "/opt/paxos/paxos-host node get /status";
        serde_json::from_str(&self.lab.output(host, get).unwrap()).unwrap()
    }

    /// Waits until `paxosctl status` exits with `code` and its output contains all `words`.
    #[track_caller]
    pub(crate) fn until_status_shows(&self, inventory: &Path, code: i32, words: &[&str]) {
        self.until_shown(inventory, &["status"], code, words);
    }

    /// Waits until `command` exits with `code` and its output contains all `words`.
    #[track_caller]
    pub(crate) fn until_shown(
        &self,
        inventory: &Path,
        command: &[&str],
        code: i32,
        words: &[&str],
    ) {
        let mut previous_code = None;
        eventually(&format!("a status of {code} with {words:?}"), || {
            let output = self.ctl(inventory, command);
            if previous_code.replace(output.code) != Some(output.code) {
                crate::show(&output.stdout);
            }
            (output.code == code && words.iter().all(|word| output.stdout.contains(word)))
                .then_some(())
        });
    }

    /// Returns an inventory where clients need no password. Its timeouts are long, so the leader
    /// changes only if the test causes it. (The lab's own inventory has the default timeouts.)
    pub(crate) fn open_inventory(&self) -> PathBuf {
        self.open_inventory_with("")
    }

    /// Returns the same inventory as [`Site::open_inventory`], with additional settings for the
    /// nodes.
    pub(crate) fn open_inventory_with(&self, behaviour: &str) -> PathBuf {
        let inventory = self.lab.dir().join("open.toml");
        if !inventory.exists() {
            let preset = self.path("long-timeouts.toml");
            fs::write(&preset, fs::read_to_string(LONG_TIMEOUTS_PRESET).unwrap() + behaviour)
                .unwrap();
            let text = fs::read_to_string(self.lab.inventory()).unwrap();
            let default = "config = \"default\"";
            assert!(text.contains(default), "{text}");
            let preset = format!("config = \"{}\"", preset.display());
            fs::write(&inventory, text.replace(default, &preset)).unwrap();
        }
        inventory
    }
}

/// Creates a temporary directory that is not on a tmpfs, as `/tmp` is on some systems.
/// `paxosctl up` would prompt before using a host whose storage is in memory.
fn disk_backed_tempdir() -> tempfile::TempDir {
    const TMPFS: rustix::fs::FsWord = 0x0102_1994;
    let usual = std::env::temp_dir();
    let is_in_memory = rustix::fs::statfs(&usual).unwrap().f_type == TMPFS;
    tempfile::tempdir_in(if is_in_memory { "/var/tmp".into() } else { usual }).unwrap()
}

/// How a test interrupts a `paxosctl` command.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Interruption {
    Kill,
    DropSsh,
}

/// The interruption to apply at each step of a command, cycled as needed. `None` leaves a step
/// uninterrupted.
pub(crate) type Interruptions = &'static [Option<Interruption>];

pub(crate) const KILL_FIRST: Interruptions =
    &[Some(Interruption::Kill), Some(Interruption::DropSsh)];
pub(crate) const DROP_SSH_FIRST: Interruptions =
    &[Some(Interruption::DropSsh), Some(Interruption::Kill)];
pub(crate) const EVERY_OTHER_STEP: Interruptions =
    &[Some(Interruption::Kill), None, Some(Interruption::DropSsh), None];

fn command_line(pid: i32) -> String {
    fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default()
}

fn kill(pid: i32) {
    let pid = Pid::from_raw(pid).unwrap();
    let _ = kill_process(pid, Signal::KILL);
}

/// A shell command that starts a host's agent in the background.
pub(crate) const START_AGENT: &str = "setsid setpriv --reuid paxos --regid paxos --clear-groups \
    /opt/paxos/paxos-host watch /opt/paxos </dev/null >/dev/null 2>&1 &";

impl Drop for Site {
    fn drop(&mut self) {
        let removed = Lab::down(&self.directory.path().join("labs"), &self.name);
        if !std::thread::panicking() {
            removed.unwrap();
        }
    }
}

/// A command that waits until the cluster is healthy. The timeout is long, because the machine may
/// be busy.
pub(crate) const HEALTHY: [&str; 5] = ["status", "--wait", "healthy", "--timeout", "300s"];

/// Settings for [`Site::open_inventory_with`]: segments of 1 MiB, and a snapshot every 4 MiB.
pub(crate) const SMALL_FILES: &str =
    "segment_bytes = 1048576\ncommand_bytes_max = 262144\nsnapshot_every_bytes = 4194304\n";

/// The output and the exit code of a command.
#[derive(Debug)]
pub(crate) struct CommandOutput {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl CommandOutput {
    pub(crate) fn of(output: Output) -> CommandOutput {
        let text = |bytes| String::from_utf8(bytes).unwrap();
        let code = output.status.code().unwrap_or(-1);
        CommandOutput { code, stdout: text(output.stdout), stderr: text(output.stderr) }
    }

    #[track_caller]
    pub(crate) fn expect(self, code: i32) -> CommandOutput {
        assert_eq!(self.code, code, "stdout:\n{}\nstderr:\n{}", self.stdout, self.stderr);
        self
    }

    #[track_caller]
    pub(crate) fn prints(self, word: &str) -> CommandOutput {
        let (out, err) = (&self.stdout, &self.stderr);
        assert!(out.contains(word) || err.contains(word), "no `{word}` in:\n{out}\n{err}");
        self
    }

    #[track_caller]
    pub(crate) fn never_prints(self, word: &str) -> CommandOutput {
        let (out, err) = (&self.stdout, &self.stderr);
        assert!(!out.contains(word) && !err.contains(word), "`{word}` in:\n{out}\n{err}");
        self
    }

    /// Returns the commands that the hints suggest, without `paxosctl -i INVENTORY`.
    ///
    /// Omits hints about a slow leader or disk, because they depend on the machine's load.
    pub(crate) fn suggested(&self) -> Vec<String> {
        let lines = self.stdout.lines().chain(self.stderr.lines());
        let hints = lines.filter(|line| {
            line.trim_start().starts_with("hint: ") && !line.contains("benchmarks the disk")
        });
        let quoted = hints.flat_map(|hint| hint.split('`').skip(1).step_by(2));
        let commands = quoted
            .filter(|text| text.contains("paxosctl "))
            .filter_map(|text| text.splitn(4, ' ').nth(3));
        commands.filter(|it| !it.starts_with("member lead ")).map(str::to_owned).collect()
    }

    /// Returns the stderr lines that start with `error`. This excludes the errors that `make`
    /// itself prints.
    pub(crate) fn error_lines(&self) -> Vec<&str> {
        self.stderr.lines().filter(|line| line.starts_with("error")).collect()
    }

    #[track_caller]
    pub(crate) fn json(&self) -> serde_json::Value {
        let line = self.stdout.lines().last().unwrap_or_default();
        serde_json::from_str(line)
            .unwrap_or_else(|error| panic!("{error}: {}\n{}", self.stdout, self.stderr))
    }
}

/// Reads until `mark` has appeared. Reads one byte at a time, so that the output after `mark` stays
/// in the pipe.
pub(crate) fn read_until(reader: &mut impl Read, mark: &str) -> String {
    let mut output = Vec::new();
    let mut byte = [0];
    while !output.ends_with(mark.as_bytes()) {
        let count = reader.read(&mut byte).unwrap();
        assert!(
            count > 0,
            "the output ended without `{mark}`: {}",
            String::from_utf8_lossy(&output)
        );
        output.push(byte[0]);
    }
    String::from_utf8_lossy(&output).into_owned()
}

/// A lab whose nodes run a test-owned copy of `paxos-node`. The test modifies this file to create a
/// new release.
pub(crate) struct Releases {
    pub(crate) site: Site,
    pub(crate) inventory: PathBuf,
    pub(crate) binary: PathBuf,
}

impl Releases {
    pub(crate) fn new(purpose: &str) -> Option<Releases> {
        Some(Releases::of(Site::new(purpose, 3)?))
    }

    pub(crate) fn of(site: Site) -> Releases {
        let (inventory, binary) = (site.path("mine.toml"), site.path("paxos-node"));
        fs::copy(e2e::binaries::node_binary(), &binary).unwrap();
        let text = fs::read_to_string(site.open_inventory()).unwrap();
        let text = text.replace("[cluster]", "[cluster]\nbinary = \"paxos-node\"");
        fs::write(&inventory, text).unwrap();
        for name in ["id_ed25519", "known_hosts"] {
            fs::copy(site.lab.dir().join(name), site.path(name)).unwrap();
        }
        Releases { site, inventory, binary }
    }

    /// Creates a new release by appending bytes to the binary, which changes its digest. Returns
    /// the release name.
    pub(crate) fn build(&self, name: &str) -> String {
        let mut binary = fs::read(e2e::binaries::node_binary()).unwrap();
        binary.extend_from_slice(name.as_bytes());
        fs::write(&self.binary, &binary).unwrap();
        self.name()
    }

    pub(crate) fn name(&self) -> String {
        deploy::digest::name(&deploy::digest::of_file(&self.binary).unwrap()).to_owned()
    }

    /// Creates a binary that handles `--version` but exits with an error when started as a node.
    /// Returns its release name.
    pub(crate) fn build_broken_release(&self) -> Option<String> {
        let shim = "int puts(const char*); int main(int n, char **v) { \
                    if (n == 2) { puts(\"paxos-node 9\"); return 0; } \
                    puts(\"I will not run\"); return 3; }";
        let source = self.site.path("shim.c");
        fs::write(&source, shim).unwrap();
        let mut compiler = Command::new("cc");
        let compiled = compiler.arg("-o").arg(&self.binary).arg(&source).status();
        if !compiled.is_ok_and(|status| status.success()) {
            skipped("cc cannot compile (Debian: gcc, libc6-dev)");
            return None;
        }
        Some(self.name())
    }
}
