//! The commands that a user types in a second terminal while `paxosctl run` is running.

use std::fs::{self, Permissions};
use std::io::{BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use super::lines_until;
use crate::lab_harness::CommandOutput;
use crate::make_target::checkout;
use e2e::binaries::paxosctl_binary;

/// A terminal in the directory that contains `.run`.
pub(super) struct Terminal<'a> {
    pub(super) directory: &'a Path,
    pub(super) port: u16,
}

impl Terminal<'_> {
    /// Builds a `paxosctl` command. Its `PATH` is invalid, so it cannot start ssh.
    fn command(&self, words: &str) -> Command {
        let mut command = Command::new(paxosctl_binary());
        command.args(words.split(' ')).current_dir(self.directory).stdin(Stdio::null());
        command.env("PATH", "/nowhere").env_remove("PAXOS_INVENTORY");
        command
    }

    fn ctl(&self, words: &str) -> CommandOutput {
        CommandOutput::of(self.command(words).output().unwrap())
    }

    fn dir(&self) -> String {
        format!(".run/{}", self.port)
    }

    pub(super) fn leader(&self) -> String {
        let status = self.ctl("status --wait healthy -o json").expect(0).json();
        status["leader"]["name"].as_str().unwrap().to_owned()
    }

    /// Checks the commands that work against the running cluster. `banner` is what `paxosctl run`
    /// printed at startup.
    pub(super) fn uses_the_cluster(&self, banner: &str) {
        let [n1, n2, n3] = [0, 10, 20].map(|offset| self.port + offset);
        let binary = paxosctl_binary();
        let places = format!("gateway: 127.0.0.1:{}\nnodes: ports {n1}, {n2}, {n3}\n", n1 + 3);
        assert!(banner.contains(&places), "{banner}");
        assert!(banner.contains(&format!("`{binary} call SET greeting hello`")), "{banner}");
        self.ctl("status --wait healthy -o wide").expect(0).prints("3 voters, 2 needed");
        self.ctl("call SET greeting hello").expect(0);
        let output = self.ctl("call GET greeting").expect(0);
        let choice = format!("`paxosctl run` cluster: {} (found on this machine)\n", self.dir());
        assert_eq!((output.stdout.as_str(), output.stderr.as_str()), ("hello\n", choice.as_str()));
        self.ctl(&format!("-i {} restart --yes", self.dir())).expect(2).prints("only `status`");
        let mut call_with_user = self.command("call --user app GET greeting");
        let output = CommandOutput::of(
            call_with_user.env("PAXOS_PASSWORD", "of-another-cluster").output().unwrap(),
        );
        output.expect(2).prints("may belong to another cluster");
        self.ctl("user list").expect(0).prints(&choice);
        self.reads_the_logs();
        self.prefers_a_named_inventory();
        self.ignores_a_cluster_that_others_can_change();
    }

    fn reads_the_logs(&self) {
        let lines = self.ctl("logs --lines 2").expect(0).stdout;
        let mut names: Vec<&str> = lines.lines().map(|line| &line[..2]).collect();
        names.sort_unstable();
        assert_eq!(names, ["n1", "n1", "n2", "n2", "n3", "n3"], "{lines}");

        let path = self.directory.join(self.dir()).join("n2/stderr.log");
        let mut log_file = fs::File::options().append(true).open(path).unwrap();
        log_file.write_all(b"marked: old\n").unwrap();
        let mut logs = self.command("logs -n n2 --follow --grep marked: --timeout 5m");
        let mut logs = logs.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let mut shown = BufReader::new(logs.stdout.take().unwrap());
        assert_eq!(lines_until(&mut shown, "old"), "n2 marked: old\n");
        log_file.write_all(b"other\nmarked: new\n").unwrap();
        assert_eq!(lines_until(&mut shown, "new"), "n2 marked: new\n");
        logs.kill().unwrap();
        logs.wait().unwrap();
    }

    fn prefers_a_named_inventory(&self) {
        let first_line = |words: &str| {
            let output = CommandOutput::of(
                self.command(words).env("PAXOS_INVENTORY", "b.toml").output().unwrap(),
            );
            output.expect(2).stderr.lines().next().unwrap().to_owned()
        };
        assert_eq!(first_line("-i a.toml logs"), "inventory: a.toml (from -i)");
        assert_eq!(first_line("status"), "inventory: b.toml (from PAXOS_INVENTORY)");
        // A command that modifies hosts never auto-selects a local `paxosctl run` cluster.
        self.ctl("restart --yes").expect(2).prints("no cluster is selected");
        let default = self.directory.join(ctl::cli::DEFAULT_INVENTORY);
        fs::create_dir_all(default.parent().unwrap()).unwrap();
        fs::copy(checkout().join("hosts/inventories/loopback.toml"), default).unwrap();
        self.ctl("monitor render").expect(0).prints("inventory.toml (from `make ssh_up`)");
    }

    fn ignores_a_cluster_that_others_can_change(&self) {
        let set =
            |mode| fs::set_permissions(self.directory.join(".run"), Permissions::from_mode(mode));
        set(0o777).unwrap();
        // `paxosctl` may auto-select another test's cluster instead. Asking for the nonexistent
        // node `none` ensures that it reads no logs there.
        let output = self.ctl("logs -n none").expect(2).prints("is world-writable");
        assert!(!output.stderr.contains(&format!("{} (found", self.dir())), "{}", output.stderr);
        self.ctl(&format!("-i {} logs", self.dir())).expect(0).never_prints("warning");
        set(0o755).unwrap();
    }

    pub(super) fn starts_the_dead_node(&self, name: &str) {
        let output =
            self.ctl("status --wait available").expect(0).prints(&format!("{name} is down"));
        assert!(
            !output.stdout.contains("power") && !output.stdout.contains("ssh"),
            "{}",
            output.stdout
        );
        let (before, _) = output.stdout.split_once("` starts it").expect(&output.stdout);
        let (_, step) = before.rsplit_once("`paxosctl ").unwrap();
        self.ctl(&format!("{step} --dry-run")).expect(0).prints(&format!("would start {name}"));
        self.ctl(step).expect(0).prints(&format!("started {name}"));
        self.ctl("status --wait healthy").expect(0).prints("3/3 up");
        self.ctl("start").expect(0).prints("are already running");
    }

    pub(super) fn reports_that_the_run_exited(&self) {
        let dir = self.dir();
        self.ctl(&format!("-i {dir} start")).expect(2).prints("has exited").prints("run --keep");
        self.ctl("logs -n none").never_prints(&format!("{dir} (found"));
        self.ctl(&format!("-i {dir} logs")).expect(0).prints("n1 ");
    }
}
