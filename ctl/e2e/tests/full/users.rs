//! Tests `paxosctl user` against a `paxosctl run` cluster.

use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use ctl::local::spawn_child;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use crate::lab_harness::{CommandOutput, read_until};
use crate::make_target::free_base_port;
use e2e::binaries::{node_binary, paxosctl_binary};
use test_support::wait::blocking::eventually;

/// The directory of a running cluster.
struct Cluster<'a>(&'a Path);

#[test]
fn users_are_added_limited_rotated_and_removed_at_once() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_base_port().to_string());
    let mut run = Command::new(paxosctl_binary());
    run.args(["run", "--clients", "0", "--base-port", &port, "--dir"]).arg(directory.path());
    run.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut run = spawn_child(run).unwrap();
    let mut stderr = run.0.stderr.take().unwrap();
    read_until(&mut stderr, "in another terminal");
    let cluster = Cluster(&directory.path().join(&port));
    cluster.invalid_commands_change_nothing();
    cluster.user_lifecycle();
    cluster.password_in_use_is_removed_only_if_allowed(port.parse().unwrap());
    cluster.password_is_shown_if_the_outcome_is_unknown();
}

impl Cluster<'_> {
    fn command(&self, binary: impl AsRef<Path>, args: &[&str]) -> Command {
        let mut command = Command::new(binary.as_ref());
        command.arg("-i").arg(self.0).args(args);
        command
    }

    fn ctl(&self, args: &[&str]) -> CommandOutput {
        CommandOutput::of(self.command(paxosctl_binary(), args).output().unwrap())
    }

    fn call_as_app(&self, password: &str, command: &str) -> CommandOutput {
        let mut call = self.command(paxosctl_binary(), &["call", "--user", "app"]);
        call.args(command.split(' ')).env("PAXOS_PASSWORD", password.trim());
        CommandOutput::of(call.output().unwrap())
    }

    fn users(&self) -> serde_json::Value {
        self.ctl(&["user", "list", "-o", "json"]).expect(0).json()["users"].take()
    }

    fn invalid_commands_change_nothing(&self) {
        for (args, code, words) in [
            (&["user", "add", "app", "--dry-run"][..], 0, "would add user app"),
            (&["user", "add", "a b"], 2, "letters, digits"),
            (&["user", "add", "app", "--rules", "~* +@raed"], 2, "+@raed"),
            (&["user", "add", "app", "--rules", " "], 2, "at least one rule"),
            (&["user", "remove", "app"], 2, "user app does not exist"),
        ] {
            assert_eq!(self.ctl(args).expect(code).prints(words).stdout, "");
        }
        assert_eq!(self.users(), json!([]));
    }

    fn user_lifecycle(&self) {
        let added = self.ctl(&["user", "add", "app", "--rules", "~own:* +@all"]).expect(0);
        let old = &added.prints("this cluster is open").prints("once the first user exists").stdout;
        assert_eq!(old.len(), 65, "one line with 256 bits in hex");
        self.ctl(&["user", "add", "app"]).expect(2).prints("already exists");
        self.call_as_app(old, "SET own:k v").expect(0);
        self.call_as_app(old, "SET other v").expect(4).prints("NOPERM");
        // The first rule, `-copy`, starts with `-c`. No process that receives the rules as an
        // argument may mistake it for its `-c` option.
        self.ctl(&["user", "rules", "app", "-copy  ~* +get"])
            .expect(0)
            .prints("rules app '~own:* +@all'`");
        self.call_as_app(old, "SET own:k w").expect(4).prints("NOPERM");

        self.ctl(&["user", "rotate", "app", "--finish"]).expect(2).prints("only one password");
        let rotated = self.ctl(&["user", "rotate", "app", "-o", "json"]).expect(0).json();
        let new = rotated["password"].as_str().unwrap();
        self.ctl(&["user", "rotate", "app"]).expect(2).prints("already has two passwords");
        assert_eq!(
            self.users(),
            json!([{ "name": "app", "passwords": 2, "connections": [0, 0], "rules": "-copy ~* +get" }])
        );
        self.call_as_app(old, "GET own:k").expect(0);
        assert_eq!(self.ctl(&["user", "rotate", "app", "--finish"]).expect(0).stdout, "");
        self.call_as_app(new, "GET own:k").expect(0);
        assert_ne!(self.call_as_app(old, "GET own:k").code, 0);

        self.ctl(&["user", "remove", "app"]).expect(0).prints("this cluster is open");
        assert_ne!(self.call_as_app(new, "GET own:k").code, 0);
    }

    fn password_in_use_is_removed_only_if_allowed(&self, base_port: u16) {
        let log_in = |offset: u16, password: &str| {
            let mut stream = TcpStream::connect(("127.0.0.1", base_port + offset)).unwrap();
            write!(stream, "AUTH app {}\r\n", password.trim()).unwrap();
            assert_eq!(BufReader::new(&stream).lines().next().unwrap().unwrap(), "+OK");
            stream
        };
        let old = self.ctl(&["user", "add", "app"]).expect(0).stdout;
        let new = self.ctl(&["user", "rotate", "app"]).expect(0).stdout;
        // Two clients are connected directly to different nodes, and two through the gateway.
        let outdated = [0, 20, 3].map(|offset| log_in(offset, &old));
        let _current = log_in(3, &new);
        self.ctl(&["user", "list"]).expect(0).prints("3 old, 1 new");
        let finish = ["user", "rotate", "app", "--finish", "--yes"];
        self.ctl(&finish).expect(2).prints("closes 3 connections").prints("`--allow lockout`");
        self.ctl(&["user", "remove", "app", "--dry-run"]).expect(0).prints("closes 4 connections");
        self.ctl(&["user", "remove", "app", "-n", "n2"]).expect(2).prints("cannot count");

        drop(outdated);
        eventually("no old connections", || {
            (self.users()[0]["connections"] == json!([0, 1])).then_some(())
        });
        self.ctl(&finish).expect(0);
        self.ctl(&["user", "remove", "app", "--yes"]).expect(2).prints("closes 1 connection ");
        self.ctl(&["user", "remove", "app", "--allow", "lockout"]).expect(0);
    }

    /// Runs a copy of `paxosctl` next to a `paxos-node` wrapper script that applies the change but
    /// never responds. The operator then presses Ctrl-C, and must still be shown the new password.
    fn password_is_shown_if_the_outcome_is_unknown(&self) {
        let (copy, script) = (self.0.join("paxosctl"), self.0.join("paxos-node"));
        let node = node_binary();
        fs::write(
            &script,
            format!("#!/bin/sh\n{node:?} \"$@\" || exit\n[ $5 = list ] || exec sleep 600\n"),
        )
        .unwrap();
        fs::set_permissions(&script, Permissions::from_mode(0o755)).unwrap();
        assert!(Command::new("cp").arg(paxosctl_binary()).arg(&copy).status().unwrap().success());
        let mut add = self.command(copy, &["user", "add", "app", "-n", "n1"]);
        let add = add.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        eventually("the user exists", || (self.users() != json!([])).then_some(()));
        kill_process(Pid::from_child(&add), Signal::INT).unwrap();
        let output = CommandOutput::of(add.wait_with_output().unwrap())
            .expect(11)
            .prints("keep this password");
        self.call_as_app(&output.stdout, "GET own:k").expect(0);
    }
}
