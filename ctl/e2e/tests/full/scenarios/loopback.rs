//! Runs `make ssh_up` without an inventory, in a private copy of the checkout with a space in its path.

use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::lab_harness::CommandOutput;
use crate::make_target::{checkout, free_base_port};
use e2e::binaries::binary_dir;

const USER: u32 = 54_323;
const INVENTORY: &str = ".run/ssh/inventory.toml";

struct Newcomer {
    directory: tempfile::TempDir,
    uid: u32,
    port: u16,
    has_prometheus: bool,
}

impl Newcomer {
    fn new(uid: u32) -> Option<Newcomer> {
        if let Err(reason) = lab::requirements() {
            crate::skipped(&reason.to_string());
            return None;
        }
        let directory = tempfile::tempdir().unwrap();
        let mut copy = Command::new("sh");
        copy.args(["-ec", include_str!("loopback/copy.sh"), "sh"]).current_dir(checkout());
        copy.arg(directory.path()).arg(binary_dir()).arg(uid.to_string());
        CommandOutput::of(copy.output().unwrap()).expect(0);
        Some(Newcomer { directory, uid, port: free_base_port(), has_prometheus: false })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join("my checkout").join(name)
    }

    fn run(&self, lines: &str) -> CommandOutput {
        let mut shell = Command::new("unshare");
        shell.args(["--mount", "sh", "-ec", include_str!("loopback/enter.sh"), "sh"]);
        shell.args([&self.uid.to_string(), &self.has_prometheus.to_string(), lines]);
        shell.env_clear().env("PATH", "/usr/bin:/bin").current_dir(self.path(""));
        CommandOutput::of(shell.stdin(Stdio::null()).output().unwrap())
    }

    fn ctl(&self, words: &str) -> CommandOutput {
        self.run(&format!("target/debug/paxosctl {words}"))
    }

    fn create(&self) -> CommandOutput {
        self.run(&format!("make ssh_up BASE_PORT={}", self.port))
    }

    fn machine(&self) -> String {
        fs::read_link(self.path(".run/ssh/machine")).unwrap().display().to_string()
    }
}

impl Drop for Newcomer {
    fn drop(&mut self) {
        self.run("make ssh_clean");
    }
}

/// Returns the pids of all processes whose command line mentions this directory.
fn pids(machine: &str) -> String {
    CommandOutput::of(Command::new("pgrep").args(["-d", " ", "-f", machine]).output().unwrap())
        .stdout
}

fn printed_commands(output: &CommandOutput) -> &str {
    let start = output.stdout.find("  export PATH").expect(&output.stdout);
    output.stdout[start..].split('`').next().unwrap()
}

#[test]
#[ignore = "needs root"]
fn user_gets_a_cluster_and_commands_that_work_as_printed() {
    let Some(user) = Newcomer::new(USER) else { return };
    user.run("make ssh_show").expect(2).prints("no cluster yet");
    user.run("make ssh_down").expect(0).prints("nothing was stopped");
    user.run("make ssh_up HOSTS=mine.toml BIN=target/debug").expect(2).prints("mine.toml");
    let holder = TcpListener::bind(("127.0.0.1", user.port + 21)).unwrap();
    let taken = holder.local_addr().unwrap().to_string();
    user.create().expect(2).prints(&taken).prints("`make ssh_up BASE_PORT=");
    drop(holder);

    let output = user
        .create()
        .expect(0)
        .prints("3/3 up")
        .prints("it needs Prometheus")
        .prints("debug build");
    let text = format!("{}{}", output.stdout, output.stderr);
    assert!(text.lines().count() <= 35, "{text}");
    // Do not check the exit code: the last printed command is `status`, which may still see the
    // node that an earlier command killed.
    user.run(printed_commands(&output)).prints("OK\nhello\n").prints("  leader  ");
    let readme = fs::read_to_string(checkout().join("README.md")).unwrap();
    crate::run::connect_as_in_readme(&readme, user.port);

    let machine = user.machine();
    assert_ne!(pids(&machine), "");
    user.run(&format!("echo '[[' >> {INVENTORY}; make ssh_down")).expect(0).prints("with signals");
    assert_eq!(pids(&machine), "");
    user.run("make ssh_show").expect(2).prints("`make ssh_up` starts");
    user.ctl("restart --yes").expect(5).prints("`make ssh_up` to start");
}

#[test]
#[ignore = "needs root"]
fn neither_variables_nor_a_copy_of_the_checkout_reach_another_cluster() {
    let Some(user) = Newcomer::new(USER + 1) else { return };
    // These variables name an inventory that does not exist, so any command that used them would
    // fail.
    let exported = "export PAXOS_INVENTORY=production.toml HOSTS=production.toml";
    let output = user.run(&format!("{exported}; make ssh_up BASE_PORT={}", user.port)).expect(0);
    let output = output.never_prints("next: paxosctl status");
    user.run(&format!("{exported}; make ssh_show")).expect(0).prints("loopback");
    user.run(&format!("{exported}\n{}", printed_commands(&output))).prints("OK\nhello\n");

    let in_copy =
        |lines: &str| user.run(&format!("rm -rf ../copy; cp -a . ../copy; cd ../copy; {lines}"));
    let elsewhere = "belongs to another checkout";
    in_copy("make ssh_clean").expect(0).prints(elsewhere).never_prints("deleted");
    in_copy("make clean").expect(0).prints(elsewhere);
    in_copy("make ssh_down").expect(0).prints("nothing was stopped");
    in_copy("make ssh_show").expect(2).prints("no cluster yet");
    for selection in [String::new(), format!("-i {INVENTORY}")] {
        let output = in_copy(&format!("target/debug/paxosctl {selection} stop --all --yes"));
        output.expect(2).prints("copied from another checkout");
    }
    user.ctl("status --wait healthy").expect(0);
    user.ctl("call GET greeting").expect(0).prints("hello");

    let machine = user.machine();
    // `CARGO=false` simulates sources that do not compile.
    let output = user.run(&format!("{exported}; make ssh_down CARGO=false"));
    output.expect(0).never_prints("with signals");
    assert_eq!(pids(&machine), "");
}

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn root_cluster_gets_its_monitor_later_and_survives_a_reboot() {
        if Command::new("prometheus").arg("--version").output().is_err() {
            return crate::skipped("prometheus is not installed (Debian: prometheus)");
        }
        let Some(mut root) = Newcomer::new(0) else { return };
        root.create().expect(0).prints("it needs Prometheus");
        root.ctl("call SET greeting hello").expect(0);
        // Stop the cluster first, because its running sshd would keep the mounts that hide the
        // Prometheus binary.
        root.run("make ssh_down").expect(0);
        root.has_prometheus = true;
        root.run("make ssh_up").expect(0).never_prints("it needs Prometheus");
        root.ctl("logs -n monitor").expect(0).prints("prometheus");
        root.run("make ssh_up").expect(0).prints("No changes");

        let run = format!("run --clients 0 --duration 5m --base-port {}", root.port + 100);
        let beside_run = root.run(&format!(
            "PATH=target/debug:$PATH; paxosctl {run} > said 2>&1 &
             until grep 'another terminal' said; do kill -0 $!; sleep 0.1; done
             paxosctl call GET greeting || true; kill $!; wait"
        ));
        beside_run.prints("hello\n").prints("paxosctl -i ");

        // Simulate a reboot by killing all processes. Children exit with their parents, so some may
        // be gone before `kill` reaches them.
        let machine = root.machine();
        root.run(&format!("echo 1 > {machine}/sshd.pid; kill -9 {}", pids(&machine)));
        root.ctl("check").expect(5).prints("`make ssh_up` to start");
        root.run("make ssh_up").expect(0);
        root.run("make ssh_down").expect(0).never_prints("with signals");
        assert_eq!(pids(&machine), "");
        root.run("make ssh_up").expect(0);
        root.ctl("call GET greeting").expect(0).prints("hello");

        fs::remove_dir_all(root.path(".run")).unwrap();
        root.run("make clean").expect(0);
        assert_eq!(pids(&machine), "");
        assert!(!fs::exists(machine).unwrap());
    }
}
