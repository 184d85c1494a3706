//! Tests two colleagues who share one checkout. The checkout has mode 2775 and belongs to their
//! common group, and their umask is 002.

use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, geteuid, kill_process};
use tempfile::TempDir;

use crate::lab_harness::CommandOutput;
use crate::make_target::{checkout, free_base_port};
use e2e::binaries::{node_binary, paxosctl_binary};

/// Ann created the checkout, and Bob is her colleague.
const ANN: u32 = 54_321;
const BOB: u32 = 54_322;
const TEAM: u32 = 54_320;
const INVENTORY: &str = "mine.toml";

struct Checkout {
    directory: TempDir,
    port: u16,
}

impl Checkout {
    /// Creates the shared checkout. Skips the test and returns `None` unless it is run as root.
    fn new() -> Option<Checkout> {
        if !geteuid().is_root() {
            crate::skipped("only root can run commands under other accounts");
            return None;
        }
        let shared = Checkout { directory: tempfile::tempdir().unwrap(), port: free_base_port() };
        let give = |name: &str, mode| {
            chown(shared.path(name), Some(ANN), Some(TEAM)).unwrap();
            fs::set_permissions(shared.path(name), Permissions::from_mode(mode)).unwrap();
        };
        give(".", 0o2775);
        for (from, name, mode) in [
            (checkout().join("hosts/inventories/loopback.toml"), INVENTORY, 0o664),
            (paxosctl_binary().into(), "paxosctl", 0o775),
            (node_binary().into(), "paxos-node", 0o775),
        ] {
            // Copy with `cp`. If this process wrote the file, a child of another test could inherit
            // the writable descriptor, and executing the file would then fail with `ETXTBSY`.
            assert!(
                Command::new("cp").arg(from).arg(shared.path(name)).status().unwrap().success()
            );
            give(name, mode);
        }
        Some(shared)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn mode(&self, name: &str) -> u32 {
        self.path(name).metadata().unwrap().mode() & 0o777
    }

    fn command(&self, account: u32, words: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("umask 002; exec ./paxosctl {words}")]);
        command.uid(account).gid(TEAM).current_dir(&self.directory).stdin(Stdio::null());
        command.env_remove("PAXOS_INVENTORY").env_remove("SUDO_UID");
        command
    }

    fn ctl(&self, account: u32, words: &str) -> CommandOutput {
        CommandOutput::of(self.command(account, words).output().unwrap())
    }

    /// Runs a command that must succeed without a warning. Only one about a slow disk is allowed,
    /// because that depends on the machine's load.
    #[track_caller]
    fn works(&self, account: u32, words: &str) -> CommandOutput {
        let output = self.ctl(account, words).expect(0);
        let text = format!("{}\n{}", output.stdout, output.stderr);
        let mut warnings = text.lines().filter(|line| line.contains("warning"));
        assert!(warnings.all(|line| line.contains("is slow: fsync takes")), "{text}");
        output
    }

    /// Calls `meanwhile` while this account runs a cluster. `more` holds extra options for `run`.
    fn while_running(&self, account: u32, more: &str, meanwhile: impl FnOnce()) {
        let words = format!("run --clients 0 --duration 5m --base-port {} {more}", self.port);
        let mut run = self.command(account, &words);
        let mut run = run.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let (mut stderr, mut output) = (BufReader::new(run.stderr.take().unwrap()), String::new());
        while !output.contains("in another terminal") {
            assert!(stderr.read_line(&mut output).unwrap() > 0, "`run` exited:\n{output}");
        }
        self.works(account, "status --wait healthy").prints("3/3 up");
        meanwhile();
        kill_process(Pid::from_child(&run), Signal::INT).unwrap();
        stderr.read_to_string(&mut output).unwrap();
        assert!(run.wait().unwrap().success() && !output.contains("warning"), "{output}");
    }
}

#[test]
#[ignore = "needs root"]
fn colleagues_run_clusters_one_after_the_other() {
    let Some(shared) = Checkout::new() else { return };
    let of_ann = format!(".run/{}", shared.port);
    shared.while_running(ANN, "", || {
        shared.works(ANN, "call SET owner ann");
        shared.works(BOB, &format!("-i {of_ann} status --wait healthy"));
        // Only root can see the processes of other accounts.
        let output = shared.ctl(0, "logs -n none").prints("it belongs to another account");
        output.never_prints(&format!("{of_ann} (found"));
    });
    assert_eq!(shared.mode(".run"), 0o775);
    assert_eq!(shared.mode(&format!("{of_ann}/members.toml")), 0o664);
    assert_eq!(shared.mode(&format!("{of_ann}/n1/data/identity")), 0o600);

    shared.while_running(BOB, "", || drop(shared.works(BOB, "call SET owner bob")));
    for (account, owner) in [(ANN, "ann\n"), (BOB, "bob\n")] {
        let read = || assert_eq!(shared.works(account, "call GET owner").stdout, owner);
        shared.while_running(account, "--keep", read);
    }
}

#[test]
#[ignore = "needs root"]
fn user_gets_a_remedy_for_root_owned_directories() {
    let Some(shared) = Checkout::new() else { return };
    let as_root = |script: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("umask 022; {script}")]).current_dir(&shared.directory);
        CommandOutput::of(shell.output().unwrap()).expect(0);
    };
    let run = format!("run --servers 1 --clients 0 --duration 1ms --base-port {}", shared.port);
    for words in [&run, &format!("-i {INVENTORY} monitor render")] {
        as_root(&format!("./paxosctl {words}"));
        let output = shared.ctl(ANN, words).expect(2).prints("`--dir`").prints("`sudo chown");
        as_root(output.stderr.split("`sudo ").nth(1).unwrap().split('`').next().unwrap());
        shared.ctl(ANN, words).expect(0);
    }
    shared
        .ctl(ANN, &format!("{run} --dir /usr/share"))
        .expect(2)
        .prints("`--dir`")
        .never_prints("chown");
}

#[test]
#[ignore = "needs root"]
fn colleagues_change_the_same_files() {
    let Some(shared) = Checkout::new() else { return };
    for account in [BOB, ANN] {
        shared.works(account, &format!("-i {INVENTORY} monitor render"));
    }
}

#[test]
#[ignore = "needs root"]
fn default_inventory_must_be_the_users_own_in_a_directory_that_is_not_world_writable() {
    let Some(shared) = Checkout::new() else { return };
    let default = &shared.path(ctl::cli::DEFAULT_INVENTORY);
    fs::create_dir_all(shared.path(".run/ssh")).unwrap();
    fs::rename(shared.path(INVENTORY), default).unwrap();
    let render = "monitor render";
    let assert_rejected = |account, why: &str| {
        let named = format!("-i {}", default.canonicalize().unwrap().display());
        shared.ctl(account, render).expect(2).prints(why).prints(&named);
        shared.works(account, &format!("{named} {render}"));
        let output = shared.command(account, render).env("PAXOS_INVENTORY", default).output();
        CommandOutput::of(output.unwrap()).expect(0);
    };
    shared.works(ANN, render);
    assert_rejected(BOB, "it belongs to another account");
    assert_rejected(0, "it belongs to another account");
    CommandOutput::of(shared.command(0, render).env("SUDO_UID", ANN.to_string()).output().unwrap())
        .expect(0);
    chown(default, Some(0), None).unwrap();
    shared.works(BOB, render);
    fs::set_permissions(shared.path(".run/ssh"), Permissions::from_mode(0o1777)).unwrap();
    assert_rejected(BOB, "is world-writable");
}
