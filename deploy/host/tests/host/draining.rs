//! Tests for gateway upgrades: the unconfirmed deployment runs alongside the confirmed process,
//! which starts draining once the deployment is confirmed.

use std::path::Path;

use paxos_host::protocol::{Confirm, Process, Start, Stop, UnconfirmedDeployment, Undo};
use rustix::process::Signal;
use test_support::wait::blocking::until;

use crate::host::{Host, RESTART, SURVEY, await_exit, kill, signal, start_unconfirmed};
use crate::serve::Serve;

const GATEWAY: &str = "\n[companion.gateway]";

fn gateway(host: &Host) -> (Serve, Process) {
    let (mut serve, _) = host.up();
    let deployment = host.upgrade(&mut serve, GATEWAY);
    let process = host.await_node(&mut serve, &deployment);
    (serve, process)
}

fn deploy_alongside(
    host: &Host,
    serve: &mut Serve,
    word: &str,
    seconds: u64,
) -> UnconfirmedDeployment {
    let deployment = host.deployment(serve, &format!("{word}{GATEWAY}"));
    let unconfirmed = UnconfirmedDeployment { deployment, is_rollback: false };
    serve.ask(Start { keeps_clients: true, ..start_unconfirmed(&unconfirmed, seconds) });
    unconfirmed
}

fn upgrade(host: &Host, serve: &mut Serve, word: &str) -> Process {
    let unconfirmed = deploy_alongside(host, serve, word, 600);
    let process = host.await_node(serve, &unconfirmed.deployment);
    assert_eq!(serve.ask(Confirm(unconfirmed)), None);
    process
}

fn is_running(process: &Process) -> bool {
    Path::new(&format!("/proc/{}", process.pid)).exists()
}

fn is_draining(host: &Host, process: &Process) -> bool {
    host.read("disk/data/retired").lines().any(|pid| pid == process.pid.to_string())
}

#[test]
#[ignore = "slow"]
fn draining_process_keeps_its_release_and_outlives_its_successors() {
    let host = Host::plain();
    let (mut serve, old) = gateway(&host);
    for word in ["a", "b", "c", "d"] {
        let new = upgrade(&host, &mut serve, word);
        kill(new.pid);
        host.await_node(&mut serve, &new.deployment);
    }
    until("the old process is draining", || is_draining(&host, &old));
    assert!(is_running(&old) && serve.ask(SURVEY).releases.contains(&old.release));
    kill(old.pid);
    until("the agent reaps it", || serve.ask(SURVEY).supervisor.draining_count == 3);
}

#[test]
#[ignore = "slow"]
fn failed_deployments_leave_the_confirmed_process_alone() {
    let host = Host::plain();
    let (mut serve, old) = gateway(&host);
    for (word, seconds) in [("crashes", 600), ("unhealthy", 600), ("unconfirmed", 1)] {
        let unconfirmed = deploy_alongside(&host, &mut serve, word, seconds);
        if word == "unhealthy" {
            let new = host.await_node(&mut serve, &unconfirmed.deployment);
            serve.ask(Undo(unconfirmed.clone()));
            await_exit(new.pid);
        }
        assert_eq!(host.await_node(&mut serve, &old.deployment).pid, old.pid, "{word}");
        assert!(serve.ask(Confirm(unconfirmed)).is_some() && !is_draining(&host, &old), "{word}");
    }
}

#[test]
fn restart_and_stop_terminate_all_processes() {
    let host = Host::plain();
    let (mut serve, first) = gateway(&host);
    let second = upgrade(&host, &mut serve, "second");
    serve.ask(RESTART);
    assert!(!is_running(&first) && !is_running(&second));

    let draining = host.await_node(&mut serve, &second.deployment);
    let confirmed = upgrade(&host, &mut serve, "third");
    let unconfirmed = deploy_alongside(&host, &mut serve, "fourth", 600);
    let all = [draining, confirmed, host.await_node(&mut serve, &unconfirmed.deployment)];
    assert!(all.iter().all(is_running));
    serve.ask(Stop);
    assert!(!all.iter().any(is_running));
}

#[test]
fn sigterm_to_the_agent_waits_for_the_clients_but_stop_does_not() {
    let host = Host::plain();
    // If this machine runs systemd, the agent asks it whether the host is shutting down.
    host.add_tool("systemctl", "echo running");
    let (mut serve, draining) = gateway(&host);
    let current = upgrade(&host, &mut serve, "second");
    let signal_agent_with_clients = |wait_count| {
        host.sh("touch disk/data/clients");
        signal(host.agents()[0], Signal::TERM);
        signal(host.agents()[0], Signal::HUP);
        until("the agent waits", || host.read("disk/data/waits").lines().count() == wait_count);
    };
    signal_agent_with_clients(1);
    assert_eq!(serve.ask(SURVEY).supervisor.draining_count, 1);
    assert!(is_running(&draining) && is_running(&current));
    host.sh("rm disk/data/clients");
    await_exit(draining.pid);
    await_exit(current.pid);

    let restarted = host.await_node(&mut serve, &current.deployment);
    signal_agent_with_clients(2);
    assert!(!serve.ask(Stop).was_killed && !is_running(&restarted));
    until("the wait is canceled", || host.processes("--config").is_empty());
}

#[test]
fn node_never_gets_a_second_process() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let node = host.await_node(&mut serve, &first);
    assert!(!serve.ask(SURVEY).supervisor.can_start_alongside);
    deploy_alongside(&host, &mut serve, "second", 600);
    assert!(!is_running(&node));
}
