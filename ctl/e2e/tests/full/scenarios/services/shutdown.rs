//! Shuts down machines that run Sidekiq next to a gateway, with each way to install a gateway.
//! Sidekiq waits for its jobs, and then pushes the unfinished ones back to their queue.

use std::fs;
use std::path::Path;

use redis::Commands;
use test_support::wait::blocking::until;

use super::system::System;
use crate::lab_harness::Site;
use crate::skipped;
use e2e::binaries::paxosctl_binary;

const SYSTEM_UNIT: &str = "n2";
const USER_UNIT: &str = "n3";
const NO_UNIT: &str = "n4";
const STANDALONE: &str = "n5";
const DEPLOYED: [&str; 3] = [SYSTEM_UNIT, USER_UNIT, NO_UNIT];
const HOSTS: [&str; 4] = [SYSTEM_UNIT, USER_UNIT, NO_UNIT, STANDALONE];
/// The number of jobs that `sidekiq_worker.rb` enqueues.
const JOB_COUNT: usize = 5;
const USER_TIMEOUT_FILE: &str = "user@.service.d/timeout.conf";

/// Cuts the host off from the nodes at the point of a shutdown where its network goes down.
const NETWORK_UNIT: &str = "[Unit]\nWants=network.target\nBefore=network.target\n\
    [Service]\nRemainAfterExit=yes\nExecStart=/bin/true\nExecStop=/usr/sbin/nft \
    'table inet down { chain out { type filter hook output priority 0; tcp dport 6379 drop; }; }'\n";
/// Makes the processes that were started over ssh stop like those of a login session.
const LOGIN_SESSION: &str = "[Unit]\nAfter=network.target\n[Service]\nSendSIGHUP=yes\n";
/// Stops all units as `reboot.target` does, but leaves the host on.
const SHUTDOWN_TARGET: &str =
    "[Unit]\nDefaultDependencies=no\nRequires=shutdown.target\nAfter=shutdown.target\n";

#[test]
#[ignore = "needs root"]
fn sidekiq_loses_no_job_when_its_machine_shuts_down() {
    shut_down_with_running_jobs("gwdown", 4);
}

mod long_runs {
    use super::*;

    /// This is longer than the stop timeouts of the agent and of the unit itself.
    #[test]
    #[ignore = "long run"]
    fn sidekiq_that_takes_40_s_to_exit_loses_no_job() {
        shut_down_with_running_jobs("gwdown40", 40);
    }
}

fn shut_down_with_running_jobs(purpose: &str, sidekiq_seconds: u32) {
    if !Path::new("/usr/bin/sidekiq").exists() {
        return skipped("Sidekiq is not installed (Debian: ruby-sidekiq)");
    }
    let Some(site) = Site::with_systemd(purpose, 5) else { return };
    let system = &System::of(site);
    deploy_gateways(system);
    start_standalone_gateway(system);
    for host in HOSTS {
        start_sidekiq(system, host, sidekiq_seconds);
    }
    let node = redis::Client::open((system.site().address("n1"), 6379)).unwrap();
    let mut node = node.get_connection().unwrap();
    for host in HOSTS {
        until("the jobs are running", || {
            node.get(format!("{host}:started")) == Ok(Some(JOB_COUNT))
        });
    }
    upgrade_gateways(system);

    for host in HOSTS {
        system.sh(host, "systemctl start --no-block --job-mode=replace-irreversibly down.target");
    }
    for host in HOSTS {
        // A gateway that used its whole wait would exceed the timeout of this one.
        until("the units have stopped", || {
            system.sh(host, "systemctl show --value -p ActiveState down.target") == "active\n"
        });
        assert_eq!(node.llen(format!("queue:{host}")), Ok(JOB_COUNT), "jobs of {host}");
        assert_eq!(node.get(format!("{host}:exited")), Ok(Some(1)), "new connection on {host}");
        for binary in ["paxos-node", "paxos-host", "paxosctl"] {
            let processes = system.site().lab.processes(host, binary).unwrap();
            assert!(processes.is_empty(), "{binary} on {host}");
        }
    }
}

fn write_unit_file(system: &System, host: &str, name: &str, text: &str) {
    let path = system.site().lab.dir().join(format!("hosts/{host}/units/{name}"));
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

/// Installs the gateways, and checks on the way that commands do not wait for their clients.
fn deploy_gateways(system: &System) {
    write_unit_file(system, USER_UNIT, USER_TIMEOUT_FILE, "[Service]\nTimeoutStopSec=5\n");
    system.sh(USER_UNIT, "systemctl daemon-reload && loginctl enable-linger ops");
    system.sh(USER_UNIT, "systemctl start user@$(id -u ops).service");
    let gateways = system.gateway("system", SYSTEM_UNIT)
        + &system.gateway("user", USER_UNIT)
        + "supervisor = 'systemd'\nssh.user = 'ops'\n\
           deploy_dir = '/home/ops/paxos'\ndata_dir = '/home/ops/data'\n"
        + &system.gateway("cron", NO_UNIT)
        + "supervisor = 'process'\n";
    system.write_inventory(&[1], &gateways);
    system.ctl("up --yes").expect(0);
    system.await_status(&["a shutdown would stop user before", USER_TIMEOUT_FILE]);
    write_unit_file(system, USER_UNIT, USER_TIMEOUT_FILE, "[Service]\nTimeoutStopSec=120s\n");
    system.sh(USER_UNIT, "systemctl daemon-reload");

    let _clients = DEPLOYED.map(|host| system.connect(host));
    system.ctl("stop -n user,cron --yes").expect(0).never_prints("killed");
    system.ctl("destroy -n system --yes").expect(0).never_prints("killed");
    assert!(!system.sh(SYSTEM_UNIT, "ls /etc/systemd/system").contains("paxos"));
    system.ctl("up -n system,user,cron --yes").expect(0);
}

/// Starts a gateway with the unit file from the manual.
fn start_standalone_gateway(system: &System) {
    let manual = include_str!("../../../../../../deploy/manual/gateway.md");
    let unit = manual.split_once("```ini\n").unwrap().1.split_once("```").unwrap().0;
    let example = unit.lines().find(|line| line.starts_with("ExecStart=")).unwrap();
    let node = system.site().address("n1");
    let command = format!("ExecStart=/opt/paxosctl gateway {node} --listen 0.0.0.0:7382");
    write_unit_file(system, STANDALONE, "gateway.service", &unit.replace(example, &command));
    fs::copy(paxosctl_binary(), system.site().disk(STANDALONE).join("opt/paxosctl")).unwrap();
    system.sh(STANDALONE, "systemctl start gateway");
    system.connect(STANDALONE);
}

/// Starts Sidekiq in a unit that is ordered after neither the gateway nor the network.
fn start_sidekiq(system: &System, host: &str, timeout_seconds: u32) {
    let worker = system.site().disk(host).join("opt/worker.rb");
    fs::write(worker, include_str!("sidekiq_worker.rb")).unwrap();
    let sidekiq = format!(
        "[Service]\nEnvironment=REDIS_URL=redis://127.0.0.1:7382\n\
         ExecStart=/usr/bin/sidekiq -r /opt/worker.rb -q {host} -c {JOB_COUNT} -t {timeout_seconds}\n"
    );
    for (name, text) in [
        ("sidekiq.service", sidekiq.as_str()),
        ("lab-network.service", NETWORK_UNIT),
        ("sshd.service.d/session.conf", LOGIN_SESSION),
        ("down.target", SHUTDOWN_TARGET),
    ] {
        write_unit_file(system, host, name, text);
    }
    system.sh(host, "systemctl daemon-reload && systemctl start lab-network sidekiq");
}

/// Leaves Sidekiq's connections with draining processes. The system unit starts this upgrade as
/// release 0.4 installs it, without a drop-in.
fn upgrade_gateways(system: &System) {
    system.sh(SYSTEM_UNIT, "rm -rf /etc/systemd/system/paxos-*.d && systemctl daemon-reload");
    system.releases.build("second");
    system.ctl("up -n system,user,cron --yes").expect(0).prints("without closing connections");
    system.await_status(&["system is still draining", "user is still", "cron is still"]);
    system.ctl("status").never_prints("a shutdown would stop");
}
