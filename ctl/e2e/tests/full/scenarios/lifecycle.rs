//! Tests the commands that start, restart and upgrade nodes, on real lab hosts. The cases share one
//! lab, because a new cluster for each would take too long.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::lab_harness::{CommandOutput, HEALTHY, Releases};
use e2e::binaries::paxosctl_binary;
use test_support::wait::blocking::eventually;

/// A cluster whose clients need a password.
struct Cluster {
    releases: Releases,
}

#[test]
#[ignore = "needs root"]
fn nodes_are_started_restarted_upgraded_and_rolled_back() {
    let Some(cluster) = Cluster::new() else { return };
    cluster.ctl(&["up"]).expect(0).prints("undo: ").prints(" stop --all\n");
    let password = cluster.ctl(&["user", "add", "app"]).expect(0).stdout.trim().to_owned();

    let web = cluster.users_change_without_a_restart(&password);
    cluster.a_new_release_is_tried_on_one_node_and_rolled_back();
    cluster.a_stopped_node_starts_without_a_local_build();
    cluster.a_killed_run_does_not_block_its_operator();
    cluster.a_member_gets_another_port_and_another_directory(&web);
    cluster.a_plan_skips_an_unreachable_host();
}

impl Cluster {
    fn new() -> Option<Cluster> {
        let cluster = Cluster { releases: Releases::new("verbs")? };
        cluster.edit("\"open\"", "\"auth\"");
        Some(cluster)
    }

    fn ctl(&self, args: &[&str]) -> CommandOutput {
        self.releases.site.ctl(&self.releases.inventory, args)
    }

    fn edit(&self, from: &str, to: &str) {
        let text = fs::read_to_string(&self.releases.inventory).unwrap();
        assert!(text.contains(from), "{text}");
        fs::write(&self.releases.inventory, text.replacen(from, to, 1)).unwrap();
    }

    fn pids(&self) -> Vec<i32> {
        let hosts = ["n1", "n2", "n3"];
        hosts
            .iter()
            .flat_map(|host| self.releases.site.lab.processes(host, "paxos-node").unwrap())
            .collect()
    }

    /// Returns the releases that n1, n2 and n3 are running.
    fn releases(&self) -> Vec<String> {
        let shown = self.ctl(&["status", "-o", "wide-json"]).json();
        let nodes = shown["hosts"].as_array().unwrap();
        let release = |node: &serde_json::Value| node["facts"]["process"]["release"].to_string();
        nodes.iter().map(release).collect()
    }

    fn authenticate(
        &self,
        host: &str,
        user: &str,
        password: &str,
    ) -> (BufReader<TcpStream>, String) {
        let stream = TcpStream::connect((self.releases.site.address(host), 6379)).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        let mut stream = BufReader::new(stream);
        let output = ask(&mut stream, &format!("AUTH {user} {password}"));
        (stream, output)
    }

    /// Replaces the user `app` with the new user `web`, and returns the password of `web`.
    fn users_change_without_a_restart(&self, password: &str) -> String {
        let before = self.pids();
        let (mut removed, output) = self.authenticate("n1", "app", password);
        assert_eq!(output, "+OK\r\n");
        let fresh = self.ctl(&["user", "add", "web"]).expect(0).stdout.trim().to_owned();
        let (mut stays, output) = self.authenticate("n1", "web", &fresh);
        assert_eq!(output, "+OK\r\n");
        assert_eq!(ask(&mut removed, "PING"), "+PONG\r\n", "its user has not changed");

        self.ctl(&["user", "remove", "app"]).expect(2).prints("closes 1 connection ");
        self.ctl(&["user", "remove", "app", "--allow", "lockout"]).expect(0);
        assert_eq!(
            removed.read(&mut [0]).unwrap(),
            0,
            "the connection of a removed user is closed"
        );
        assert!(self.authenticate("n1", "app", password).1.starts_with("-WRONGPASS"));
        assert_eq!(ask(&mut stays, "PING"), "+PONG\r\n");
        assert_eq!(self.pids(), before, "no node was restarted");
        self.ctl(&["up"]).expect(0).prints("No changes");
        fresh
    }

    fn a_new_release_is_tried_on_one_node_and_rolled_back(&self) {
        let old = self.releases();
        self.releases.build("a newer build");
        self.ctl(&["up", "-n", "n2"])
            .expect(0)
            .prints("rollback -n n2")
            .prints("updates the other nodes");
        let canary = self.releases();
        assert!(canary[0] == old[0] && canary[1] != old[1] && canary[2] == old[2], "{canary:?}");
        // Only n2 runs the new release, so `rollback` changes only n2.
        self.ctl(&["rollback", "--dry-run"])
            .expect(0)
            .prints("~ n2  restart")
            .prints("1 host to update, 1 node to restart");

        self.ctl(&["up"]).expect(0).prints("2 nodes to restart").prints("undo: ");
        self.ctl(&["rollback"]).expect(2).prints("use `--yes`");
        let output = self.ctl(&["rollback", "--yes"]).expect(0).prints("3 nodes to restart");
        assert_eq!(self.releases(), old);
        self.ctl(&["rollback"]).expect(7).prints("no previous release");
        // The inventory still selects the new release, so the next `up` would reinstall it. To
        // prevent this, the operator needs the old binary, but must not fetch it from a host.
        self.ctl(&["up", "--dry-run"]).expect(0).prints("(--allow undo-rollback)");
        self.edit("scrape_from = [", "scrape_from = [\"192.0.2.0/24\", ");
        self.ctl(&["up", "--yes"]).expect(2).prints("rolled back at").prints("up --no-restart");
        self.ctl(&["up", "--no-restart"]).expect(0).prints("192.0.2.0/24");
        assert_eq!(self.releases(), old);
        output.prints("your own copy of that release. Keep this `paxosctl`").never_prints("ssh ");
        self.releases.build("");
        self.ctl(&["up"]).expect(0).prints("0 nodes to restart").never_prints("192.0.2.0/24");
    }

    fn a_stopped_node_starts_without_a_local_build(&self) {
        self.ctl(&["stop", "-n", "n3", "--yes"]).expect(0).prints("start -n n3");
        self.edit("192.0.2.0/24", "192.0.2.0/25");
        self.ctl(&["up", "--yes"]).expect(2).prints("`-n n1,n2`").prints("`--allow undo-stop`");
        self.ctl(&["up", "-n", "n1,n2"]).expect(0).prints("192.0.2.0/25");
        self.edit("binary = \"", "binary = \"missing-");
        self.ctl(&["up"]).expect(2);
        let before = self.pids();
        self.ctl(&["start"]).expect(0).prints("Plan: start 1 node");
        self.ctl(&["start"]).expect(0).prints("All of these nodes are already running");
        assert_eq!((before.len(), self.pids().len()), (2, 3));
        let running = self.pids();
        self.ctl(&["restart"]).expect(2).prints("without a terminal").prints("use `--yes`");
        assert_eq!(self.pids(), running, "no node was restarted");
        self.ctl(&["restart", "-n", "n1", "--yes"]).expect(0).prints("1 node to restart");
        assert_ne!(self.pids()[0], before[0]);
        self.edit("binary = \"missing-", "binary = \"");
        self.ctl(&["up"]).expect(0);
    }

    fn a_killed_run_does_not_block_its_operator(&self) {
        let mut restart =
            self.releases.site.command(&self.releases.inventory, &["restart", "-n", "n2", "--yes"]);
        let mut tool = restart.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(tool.stderr.take().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().contains("==> restart nodes")));
        kill_process(Pid::from_child(&tool), Signal::STOP).unwrap();
        self.ctl(&["debug", "audit"]).expect(0).prints("running");
        tool.kill().unwrap();
        tool.wait().unwrap();
        self.ctl(&["debug", "audit"]).expect(0).prints("broken off");
        self.ctl(&HEALTHY).expect(0);
        self.ctl(&["member", "lead"]).expect(0);
    }

    fn a_member_gets_another_port_and_another_directory(&self, web: &str) {
        // sshd already uses port 22, so the node cannot start on it. The node must roll back to its
        // previous port, and `up` must correct the port in the member list.
        self.edit("name = \"n1\"", "name = \"n1\"\nclient_port = 22");
        self.ctl(&["up", "--allow=lockout"]).expect(9).prints("rolled back to release");
        let address = self.releases.site.address("n1");
        self.ctl(&["status", "-o", "wide"]).prints(&format!("{address}:6379"));

        // Simulate an interrupted `up`: the member list already has new ports for n1, but n1 is
        // still running on its previous ports.
        self.ctl(&["member", "lead", "n2"]).expect(0);
        let (new, http) = (format!("{address}:7480 {address}:7479"), format!("{address}:7381"));
        let change = format!("./paxos-host node admin member move 1 {new} {http}");
        self.ctl(&["exec", "-n", "n2", "--as-node", "--", &change]).expect(0);
        let before = self.pids();
        self.releases.site.lab.kill_processes("n1", "paxos-node").unwrap();
        eventually("n1 runs again", || {
            let now = self.pids();
            (now.len() == before.len() && now != before).then_some(())
        });
        self.edit("client_port = 22", "client_port = 7479\npeer_port = 7480");
        self.ctl(&["up", "--allow=lockout"])
            .expect(0)
            .prints("restore the previous ports in the log");
        self.ctl(&["member", "lead", "n1"]).expect(0);
        let (mut client, _) = self.authenticate("n2", "web", web);
        // The reply has five lines. The last one is the port of the leader.
        let mut output = ask(&mut client, "SENTINEL get-master-addr-by-name mymaster");
        for _ in 0..4 {
            client.read_line(&mut output).unwrap();
        }
        assert!(output.ends_with("\n7479\r\n"), "{output}");
        TcpStream::connect((self.releases.site.address("n1"), 7479)).unwrap();

        // `up` does not move the data when `data_dir` changes. Its hint must contain the commands
        // that move it.
        self.edit("name = \"n2\"", "name = \"n2\"\ndata_dir = \"/var/lib/paxos-data\"");
        let output = self.ctl(&["up"]).expect(7);
        assert!(output.stderr.contains("is still in /var/lib/paxos"), "{}", output.stderr);
        let (_, hint) = output.stderr.split_once("stop the node with ").unwrap();
        let steps: Vec<&str> = hint.lines().next().unwrap().split('`').skip(1).step_by(2).collect();
        assert_eq!(steps.len(), 3, "{}", output.stderr);
        assert!(hint.contains("create it as root and make the node's account its owner"), "{hint}");
        self.releases.site.lab.output("n2", "install -d -o paxos /var/lib/paxos-data").unwrap();
        for step in steps {
            // The command must contain `-i`, because the inventory is not in this directory.
            let binary = paxosctl_binary();
            let line = step.replacen("paxosctl", &format!("{binary} --yes"), 1);
            let line = line.replace("OLD/", "/var/lib/paxos/");
            CommandOutput::of(Command::new("sh").args(["-c", &line]).output().unwrap()).expect(0);
        }
        self.ctl(&["up"]).expect(0).prints("0 nodes to restart");
        self.ctl(&HEALTHY).expect(0);
    }

    fn a_plan_skips_an_unreachable_host(&self) {
        self.releases.site.lab.power_off("n3").unwrap();
        self.ctl(&["up", "--dry-run"]).expect(9).prints("error[SSH] n3");
        let output = self.ctl(&["up", "--skip-unreachable", "-o", "json"]).expect(9);
        let last = output.stdout.lines().last().unwrap();
        let result: serde_json::Value = serde_json::from_str(last).unwrap();
        assert_eq!((&result["result"], &result["skipped"][0]), (&"partly".into(), &"n3".into()));
    }
}

fn ask(stream: &mut BufReader<TcpStream>, request: &str) -> String {
    stream.get_mut().write_all(format!("{request}\r\n").as_bytes()).unwrap();
    let mut line = String::new();
    stream.read_line(&mut line).unwrap();
    line
}
