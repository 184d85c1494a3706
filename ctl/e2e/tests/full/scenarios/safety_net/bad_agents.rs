//! Tests a `paxosctl` that comes with a bad `paxos-host`. The upgrade must fail on the first host,
//! which must roll back automatically.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use super::mixed_hosts::MIXES;
use super::{FIRST_HOSTS, SafetyNet};
use crate::lab_harness::{CommandOutput, KILL_FIRST};
use deploy::digest;
use e2e::binaries::{host_binary, paxosctl_binary};
use rustix::process::{Pid, Signal, kill_process};
use test_support::wait::blocking::eventually;

/// A string in the `paxos-host` binary, and its replacement. The patched binary writes a systemd
/// unit that denies the node network access.
const BAD_UNIT: [&str; 2] =
    ["RestrictAddressFamilies=AF_INET AF_INET6", "RestrictAddressFamilies=AF_UNIX AF_UNIX "];
/// A patch to the `paxos-host` binary that does not change its behavior. The tests kill or freeze
/// the patched agent, or let its deployment be confirmed.
const BENIGN_CHANGE: [&str; 2] =
    ["another agent is already running", "Another agent is already running"];

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn hung_agent_or_power_cut_rolls_back_an_unconfirmed_deployment() {
        let Some(net) = SafetyNet::with_good_agents("hung") else { return };
        net.build_agent(BENIGN_CHANGE);
        for host in FIRST_HOSTS {
            kill_process(net.leave_agent_unconfirmed(host), Signal::STOP).unwrap();
            net.until_all_have(&good());
            net.leave_agent_unconfirmed(host);
            net.hosts.cut_power(host);
            net.until_all_have(&good());
        }
    }

    #[test]
    #[ignore = "long run"]
    fn bad_agent_fails_on_the_first_host_and_a_good_one_is_rolled_back() {
        let Some(net) = SafetyNet::with_good_agents("watch") else { return };
        let hosts = &net.hosts;
        hosts.ctl(&["member", "lead", "n3"]).expect(0);
        let others =
            || ["n2", "n3"].map(|host| hosts.site().lab.processes(host, "paxos-node").unwrap());
        let before = others();
        net.build_agent(BAD_UNIT);
        let output = CommandOutput::of(net.new_up(&[]).output().unwrap());
        output.expect(9).prints("a new paxos-host").prints("rolled back to");
        net.until_all_have(&good());
        assert_eq!(others(), before);

        let new = net.build_agent(BENIGN_CHANGE);
        for host in FIRST_HOSTS {
            kill_process(net.leave_agent_unconfirmed(host), Signal::KILL).unwrap();
            net.until_all_have(&good());
        }
        CommandOutput::of(net.new_up(&[]).output().unwrap()).expect(0);
        CommandOutput::of(net.new_up(&[]).output().unwrap()).expect(0).prints("No changes");
        // Once the deployment is confirmed, systemd restarts a crashed agent instead of rolling it
        // back.
        for host in ["n1", "n3"] {
            kill_process(net.agent_of(host).unwrap(), Signal::KILL).unwrap();
        }
        net.until_all_have(&new);
        hosts.ctl(&["rollback", "--yes"]).expect(0);
        net.until_all_have(&good());
        CommandOutput::of(net.new_up(&["--dry-run"]).output().unwrap())
            .prints("installs paxos-host");
        net.up_has_nothing_to_do();
    }
}

fn good() -> String {
    digest::of_file(&host_binary()).unwrap()
}

impl SafetyNet {
    /// Starts a cluster with unmodified agents. Its three hosts use systemd, cron and
    /// `systemd --user`.
    fn with_good_agents(purpose: &str) -> Option<SafetyNet> {
        let net = SafetyNet::new(purpose, &MIXES[0][..3], KILL_FIRST)?;
        net.hosts.ctl(&["up"]).expect(0);
        fs::copy(paxosctl_binary(), net.hosts.site().path("paxosctl")).unwrap();
        Some(net)
    }

    /// Writes a patched `paxos-host`, with the string `old` replaced by `new`, next to the copy of
    /// `paxosctl`. Returns its digest.
    fn build_agent(&self, [old, new]: [&str; 2]) -> String {
        let mut binary = fs::read(host_binary()).unwrap();
        let at = binary.windows(old.len()).position(|it| it == old.as_bytes()).unwrap();
        binary[at..at + old.len()].copy_from_slice(new.as_bytes());
        fs::write(self.hosts.site().path("paxos-host"), &binary).unwrap();
        digest::of_bytes(&binary)
    }

    fn new_up(&self, options: &[&str]) -> Command {
        let mut command = Command::new(self.hosts.site().path("paxosctl"));
        command
            .arg("-i")
            .arg(&self.hosts.releases.inventory)
            .args(["up", "--yes", "-v"])
            .args(options);
        command.stdin(Stdio::null());
        command
    }

    /// Deploys the patched agent, and kills `paxosctl` before it can confirm the deployment.
    /// Returns the pid of the new agent.
    fn leave_agent_unconfirmed(&self, host: &str) -> Pid {
        self.hosts.reject_new_peers(host);
        let mut up = self.new_up(&["-n", host, "--settle", "10m"]);
        let mut tool = up.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(tool.stderr.take().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().contains(" started ")), "on {host}");
        tool.kill().unwrap();
        tool.wait().unwrap();
        self.hosts.accept_new_peers(host);
        self.agent_of(host).unwrap()
    }

    fn agent_of(&self, host: &str) -> Option<Pid> {
        let is_agent = |pid: &i32| {
            fs::read_to_string(format!("/proc/{pid}/cmdline"))
                .is_ok_and(|it| it.contains("\0watch\0"))
        };
        let all = self.hosts.site().lab.processes(host, "paxos-host").unwrap();
        Pid::from_raw(all.into_iter().find(is_agent)?)
    }

    /// Waits until each host runs the agent with this digest, and would boot with it.
    fn until_all_have(&self, wanted: &str) {
        for host in FIRST_HOSTS {
            eventually(&format!("{host} runs the confirmed agent"), || {
                let binary = format!("/proc/{}/exe", self.agent_of(host)?.as_raw_nonzero());
                digest::of_file(binary.as_ref()).ok().filter(|running| running == wanted)
            });
            let installed = self.hosts.site().disk(host).join("opt/paxos/paxos-host");
            assert_eq!(digest::of_file(&installed).unwrap(), wanted, "on {host}");
        }
        self.hosts.until_healthy();
        self.check_writes();
    }
}
