//! Tests that `paxosctl` reports the real cause of a failure, such as a firewall or a rejected ssh
//! login, instead of claiming that the cluster is down. The cases share one lab, because a lab is
//! slow to start.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::lab_harness::{CommandOutput, HEALTHY, Site};

const VOTERS: [&str; 3] = ["n1", "n2", "n3"];
const DENIED: &str = "Permission denied";

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn firewalls_and_rejected_logins_are_reported_and_destroy_leaves_no_data() {
        let Some(site) = Site::new("cause", 4) else { return };
        let cluster = Cluster::new(site);
        cluster.skipping_is_not_suggested_for_a_new_cluster();
        cluster.firewalls_are_reported_on_new_hosts();
        cluster.firewalls_are_reported_while_nodes_run();
        cluster.ctl("member lead n1").expect(0);
        cluster.no_host_accepts_the_login();
        cluster.leader_rejects_the_login();
        cluster.ctl("stop --all --yes").expect(0);
        cluster.ctl("restore --set-aside two.paxos --yes").expect(0);
        cluster.firewall_on_a_new_member_is_reported();
        cluster.destroy_removes_old_data();
    }

    /// An administrator makes `/opt` writable by a shared group, so any member of the group could
    /// replace a binary that root runs. `up` must not install anything, but commands that read,
    /// stop or back up must still work.
    #[test]
    #[ignore = "long run"]
    fn commands_suggest_the_same_fix_for_a_shared_directory() {
        let Some(site) = Site::new("shared", 3) else { return };
        let inventory = &site.open_inventory();
        let ctl = |line: &str| site.ctl(inventory, &line.split(' ').collect::<Vec<_>>());
        let on_all = |script: &str| VOTERS.map(|host| site.lab.output(host, script).unwrap());
        let (share, fix) = ("chgrp ops /opt && chmod 2775 /opt", "chmod go-w /opt");
        let suggests_the_fix = |output: CommandOutput| {
            output.prints("write to /opt").prints(fix).never_prints("log in as")
        };

        on_all(share);
        for command in ["check", "up"] {
            let output = suggests_the_fix(ctl(command)).prints("n1, n2, n3").never_prints("pass ");
            assert_ne!(output.code, 0);
            assert_eq!((output.stdout + &output.stderr).matches(fix).count(), 1, "{command}");
        }
        assert_eq!(on_all("ls -A /opt"), ["", "", ""]);
        on_all(fix);
        ctl("up").expect(0);

        on_all(share);
        assert_ne!(suggests_the_fix(ctl("check")).code, 0);
        suggests_the_fix(ctl("up")).prints("No changes");
        let settings = fs::read_to_string(site.path("long-timeouts.toml")).unwrap();
        fs::write(site.path("long-timeouts.toml"), format!("{settings}hold_ms = 4000\n")).unwrap();
        suggests_the_fix(ctl("up")).expect(4);
        fs::write(site.path("long-timeouts.toml"), settings).unwrap();
        suggests_the_fix(ctl("status")).prints("3/3 up");
        suggests_the_fix(ctl("backup saved.paxos")).expect(0);
        ctl("logs").expect(0).prints("n1");
        ctl("restart -n n1 --yes").expect(0);
        ctl("stop --all --yes").expect(0);
        ctl("start").expect(0);
        on_all(fix);
        ctl("up").expect(0).prints("No changes");
        site.ctl(inventory, &HEALTHY).expect(0).never_prints("/opt");
    }
}

struct Cluster {
    site: Site,
    /// The inventory with n1, n2 and n3.
    three: PathBuf,
}

impl Cluster {
    fn new(site: Site) -> Cluster {
        let encrypted = site.lab.dir().join("encrypted");
        fs::copy(site.lab.identity_file(), &encrypted).unwrap();
        let mut keygen = Command::new("ssh-keygen");
        CommandOutput::of(
            keygen.args(["-p", "-N", "passphrase", "-f"]).arg(encrypted).output().unwrap(),
        )
        .expect(0);
        let mut cluster = Cluster { site, three: PathBuf::new() };
        cluster.three = cluster.inventory(3, &[]);
        cluster
    }

    /// Writes an inventory with the first `hosts` hosts. The hosts in `rejecting` get an encrypted
    /// ssh key, so logging in to them fails. The nodes' HTTP endpoints deny access to this machine.
    fn inventory(&self, hosts: usize, rejecting: &[&str]) -> PathBuf {
        let text = fs::read_to_string(self.site.open_inventory()).unwrap();
        let text = text.replace("\nscrape_from =", "\n# scrape_from =");
        let mut text = text.split("[[host]]").take(1 + hosts).collect::<Vec<_>>().join("[[host]]");
        for host in rejecting {
            let name = format!("name = \"{host}\"");
            text = text.replace(&name, &format!("{name}\nssh.identity_file = \"encrypted\""));
        }
        let path = self.site.lab.dir().join(format!("{hosts}{}.toml", rejecting.concat()));
        fs::write(&path, text).unwrap();
        path
    }

    fn ctl(&self, line: &str) -> CommandOutput {
        self.ctl_with(&self.three, line)
    }

    /// Runs `paxosctl` without an ssh agent, as cron does.
    fn ctl_with(&self, inventory: &Path, line: &str) -> CommandOutput {
        let line = line.replace("NAME", self.site.lab.name());
        let mut command = self.site.command(inventory, &line.split(' ').collect::<Vec<_>>());
        CommandOutput::of(command.env_remove("SSH_AUTH_SOCK").output().unwrap())
    }

    /// Replaces the firewall on each of `hosts` with a single rule, which applies only to packets
    /// from other machines.
    fn firewall(&self, hosts: &[&str], rule: &str) {
        let chain = format!("type filter hook input priority 0; iif lo accept; {rule};");
        let script = format!(
            "nft add table inet wall && nft delete table inet wall && \
             nft 'table inet wall {{ chain in {{ {chain} }}; }}'"
        );
        for host in hosts {
            self.site.lab.output(host, &script).unwrap();
        }
    }

    /// A new cluster needs all its hosts, so `--skip-unreachable` would not help.
    fn skipping_is_not_suggested_for_a_new_cluster(&self) {
        let output = self.ctl_with(&self.inventory(3, &["n1"]), "up").expect(3);
        output.prints(DENIED).never_prints("--skip-unreachable");
    }

    fn firewalls_are_reported_on_new_hosts(&self) {
        self.firewall(&["n2"], "tcp dport { 6379, 7381 } drop");
        let output = self.ctl("check").expect(0);
        let output = output
            .prints("the client port 6379 cannot be reached from the other hosts and this machine");
        let output = output
            .prints("the HTTP port 7381 cannot be reached from the other hosts and this machine");
        assert_eq!(output.stdout.matches("cannot be reached").count(), 2, "{output:?}");

        self.firewall(&VOTERS, "tcp dport 7380 drop");
        let output = self.ctl("up --settle 1s").expect(9);
        output
            .prints("n1: the peer port 7380 cannot be reached from the other hosts")
            .prints("because connections time out: open the port in the firewall")
            .prints("(same for n2, n3)");
        self.firewall(&VOTERS, "accept");
        self.ctl("up").expect(0);
        self.site.ctl(&self.three, &HEALTHY).expect(0);
    }

    fn firewalls_are_reported_while_nodes_run(&self) {
        // The peer connections are already established, so the cluster stays healthy.
        self.firewall(&["n3"], "tcp flags syn tcp dport { 6379, 7380 } reject with tcp reset");
        let output = self.ctl("check").expect(4);
        let output = output
            .prints("the client port 6379 cannot be reached from the other hosts and this machine");
        let output = output.prints("the peer port 7380 cannot be reached from the other hosts");
        let output = output.prints("refused although the node is listening");
        assert_eq!(output.stdout.matches("cannot be reached").count(), 2, "{output:?}");

        self.firewall(&VOTERS, "tcp dport 6379 reject with icmpx type admin-prohibited");
        for line in ["call GET k", "import redis://127.0.0.1:1"] {
            let output = self.ctl(line).expect(11).prints("no route");
            output.prints("the cluster may still be healthy").prints("firewall");
        }
        self.firewall(&VOTERS, "accept");
    }

    fn no_host_accepts_the_login(&self) {
        let inventory = self.inventory(4, &["n1", "n2", "n3", "n4"]);
        self.ctl("backup one.paxos").expect(0);
        let needs_ssh = [
            "backup .",
            "check",
            "debug audit",
            "debug lock show",
            "destroy --yes-destroy NAME",
            "exec -- true",
            "logs",
            "logs --follow",
            "member add n4 --yes",
            "member lead n2",
            "member remove n3 --yes",
            "member replace n3 n4 --yes",
            "member settings --lease-ms 500 --yes",
            "recover --yes",
            "restart --yes",
            "restore one.paxos --yes",
            "rollback --yes",
            "rollback --yes --skip-unreachable",
            "start",
            "start --skip-unreachable",
            "stop --all --yes",
            "up",
            "up --dry-run",
            "up --skip-unreachable",
        ];
        self.expect_ssh_error(&inventory, &needs_ssh.map(|line| (line, 3)));
        // `call` needs ssh only if it does not have the CA's certificate.
        self.ctl_with(&inventory, "call SET k v").expect(11).prints(DENIED);
        fs::copy(self.three.with_extension("ca.pem"), inventory.with_extension("ca.pem")).unwrap();
        self.ctl_with(&inventory, "call SET k v").expect(0);
        self.ctl_with(&inventory, "debug bundle bundle.tar -o json").expect(0).prints(DENIED);

        let inventory = self.inventory(3, &VOTERS);
        for verdict in ["accept", "drop", "reject with tcp reset"] {
            self.firewall(&VOTERS, &format!("tcp dport 7381 {verdict}"));
            self.expect_ssh_error(&inventory, &[("status", 11)]);
        }
        self.ctl_with(&inventory, "monitor render").expect(0);
        let watch = self.site.ctrl_c_at(&inventory, &["status", "--watch"], DENIED);
        watch.expect(11).never_prints(" start`");
    }

    /// Checks the errors when only the leader's host rejects the ssh login. The HTTP ports are
    /// still blocked from the previous case.
    fn leader_rejects_the_login(&self) {
        self.expect_ssh_error(&self.inventory(3, &["n1"]), &[("status", 12)]);
        self.expect_ssh_error(
            &self.inventory(4, &["n1"]),
            &[
                ("backup .", 3),
                ("destroy --yes-destroy NAME", 3),
                ("member add n4 --yes", 3),
                ("member lead n2", 3),
                ("member remove n3 --yes", 3),
                ("member replace n3 n4 --yes", 3),
                ("recover --yes", 3),
                ("restart --yes", 3),
                ("restart -n n2 --yes", 7),
                ("stop -n n2 --yes", 7),
                ("up", 3),
            ],
        );
        self.firewall(&VOTERS, "accept");
        self.ctl_with(&self.inventory(3, &["n2"]), "backup two.paxos").expect(0);
    }

    /// Runs each command, and checks that it exits with the given code and reports the ssh error.
    #[track_caller]
    fn expect_ssh_error(&self, inventory: &Path, commands: &[(&str, i32)]) {
        let mut wrong = String::new();
        for (line, code) in commands {
            let output = self.ctl_with(inventory, line);
            let text = output.stdout + &output.stderr;
            let says_down = ["is down", "is not serving", " start`", "No changes", "new cluster"];
            let is_down = says_down.iter().any(|words| text.contains(words));
            if output.code != *code || !text.contains(DENIED) || is_down {
                wrong +=
                    &format!("`{line}` exited with {}, expected {code}:\n{text}\n", output.code);
            }
        }
        assert!(wrong.is_empty(), "{wrong}");
    }

    fn firewall_on_a_new_member_is_reported(&self) {
        self.firewall(&["n4"], "tcp dport 7380 drop; tcp sport 7380 drop");
        let output = self.ctl_with(&self.inventory(4, &[]), "member add n4 --yes --catch-up 1s");
        output.expect(9).prints("n4: the peer port 7380 cannot be reached from the other hosts");
    }

    fn destroy_removes_old_data(&self) {
        let on = |host, script| self.site.lab.output(host, script).unwrap();
        // Give n1 the leftovers of a killed `recover`, and data that the operator set aside.
        on(
            "n1",
            "cd /var/lib/paxos && mkdir -p replaced-recovery/snapshots replaced-Ab12Cd && \
             touch replaced-Ab12Cd/identity && chown -R paxos replaced-recovery replaced-Ab12Cd",
        );
        // These files on n2 look like set-aside data but do not belong to a node, so `destroy` must
        // keep them.
        on(
            "n2",
            "cd /var/lib/paxos && mkdir replaced-photos /opt/paxos/mine && \
             touch replaced-photos/cat /opt/paxos/mine/identity && \
             ln -s /opt/paxos/mine replaced-linked && chown -R paxos . /opt/paxos/mine",
        );
        let set_aside = on("n3", "ls -d /var/lib/paxos/replaced-*");
        let output = self.ctl_with(&self.inventory(4, &[]), "destroy --yes-destroy NAME").expect(0);
        let output =
            output.prints(set_aside.trim()).prints("/replaced-Ab12Cd").prints("/replaced-recovery");
        output.never_prints("replaced-photos").never_prints("replaced-linked");
        let left = "ls -d /var/lib/paxos/* /var/lib/paxos/*/* 2>/dev/null; true";
        assert_eq!([on("n1", left).trim(), on("n3", left).trim()], ["", ""]);
        let left = on("n2", left).replace("/var/lib/paxos/replaced-", "");
        let left: Vec<&str> = left.lines().collect();
        assert_eq!(left, ["linked", "linked/identity", "photos", "photos/cat"]);
    }
}

#[test]
#[ignore = "needs root"]
fn corrupt_startup_file_prevents_a_restart_until_check_repairs_it() {
    let Some(site) = Site::new("small", 1) else { return };
    let inventory = &site.open_inventory();
    site.ctl(inventory, &["up"]).expect(0);
    let file = "members.toml";
    site.lab.output("n1", &format!("echo 'x[' > /var/lib/paxos/{file}")).unwrap();
    site.ctl(inventory, &["restart", "--yes"]).expect(7).prints(file).prints("check -n n1");
    site.ctl(inventory, &["check"]).prints("repaired 1 corrupt file").never_prints(file);
}
