//! Tests that a new `paxos-host` must be confirmed, just like a new release.

use std::fs;

use paxos_host::protocol::{Confirm, Deployment, SetUp, Stop, UnconfirmedDeployment, Undo};
use paxos_host::{digest, layout};
use rustix::process::Signal;

use crate::host::{Host, START, SURVEY, name, previous, signal, start_unconfirmed};
use crate::serve::Serve;
use test_support::wait::blocking::eventually;

/// Returns a host that is running its first deployment and has a new agent stored, but not yet
/// started.
fn prepared() -> (Host, Serve, Deployment, UnconfirmedDeployment) {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    serve.await_exit();
    host.sh("cp bin/paxos-host new && echo >> new && mv new bin/paxos-host");
    let mut serve = host.locked();
    assert!(serve.ask(SURVEY).supervisor.is_outdated);
    serve.ask(SetUp(host.setup()));
    let unconfirmed = UnconfirmedDeployment {
        deployment: host.deployment(&mut serve, "first"),
        is_rollback: false,
    };
    (host, serve, first, unconfirmed)
}

fn installed(host: &Host) -> String {
    name(&fs::read(host.deploy.join(layout::BINARY)).unwrap())
}

/// Waits until the agent of `deployment` is the only one running, and then until its node is
/// running.
#[track_caller]
fn await_confirmed(host: &Host, deployment: &Deployment) {
    eventually("the confirmed agent", || {
        let [pid] = host.agents()[..] else { return None };
        let running = name(&fs::read(format!("/proc/{pid}/exe")).ok()?);
        (running == deployment.agent && host.processes("guard").is_empty()).then_some(())
    });
    host.await_node(&mut host.connect(), deployment);
    assert_eq!(installed(host), deployment.agent);
}

#[test]
#[ignore = "slow"]
fn new_agent_is_installed_on_confirmation_and_reverted_by_rollback() {
    let (host, mut serve, first, unconfirmed) = prepared();
    let pid = serve.ask(start_unconfirmed(&unconfirmed, 600)).pid;
    assert_eq!(installed(&host), first.agent);
    assert_eq!(serve.ask(Confirm(unconfirmed.clone())), None);
    await_confirmed(&host, &unconfirmed.deployment);
    let survey = serve.ask(SURVEY);
    assert!(!survey.supervisor.is_outdated && !survey.supervisor.is_changed);
    assert_eq!(survey.process.as_ref().unwrap().pid, pid);

    host.kill_agent();
    let rollback =
        UnconfirmedDeployment { deployment: previous(survey).unwrap(), is_rollback: true };
    serve.ask(start_unconfirmed(&rollback, 600));
    assert_eq!(serve.ask(Confirm(rollback)), None);
    await_confirmed(&host, &first);
}

#[test]
#[ignore = "slow"]
fn agent_that_crashes_hangs_or_is_not_confirmed_is_rolled_back_without_paxosctl() {
    let (host, mut serve, first, unconfirmed) = prepared();
    for (fault, seconds, expected) in [
        (Some(Signal::KILL), 600, "(paxos-host) exited"),
        (Some(Signal::STOP), 600, "is not responding"),
        (None, 1, "did not confirm"),
    ] {
        serve.ask(start_unconfirmed(&unconfirmed, seconds));
        serve.await_exit();
        if let Some(fault) = fault {
            signal(host.agents()[0], fault);
        }
        await_confirmed(&host, &first);
        assert!(host.read("disk/data/trace/node.out.1").contains(expected));
        serve = host.locked();
        let failed = serve.ask(Confirm(unconfirmed.clone())).unwrap();
        assert!(failed.why.contains(expected), "{failed:?}");
    }
}

#[test]
#[ignore = "slow"]
fn agent_that_never_responds_is_killed() {
    let (host, mut serve, first, unconfirmed) = prepared();
    let Deployment { agent, setup, .. } = &unconfirmed.deployment;
    let [binary, setup] =
        [layout::agent(agent), layout::setup(agent, setup)].map(|it| host.deploy.join(it));
    let hangs = b"#!/bin/sh\nkill -STOP $$\n";
    let digests = (digest::of_file(&binary).unwrap(), digest::of_bytes(hangs));
    fs::write(&setup, fs::read_to_string(&setup).unwrap().replace(&digests.0, &digests.1)).unwrap();
    fs::write(binary, hangs).unwrap();
    serve.as_node(&format!("mv watchers/{agent} watchers/{}", name(hangs)));
    let deployment = Deployment { agent: name(hangs), ..first.clone() };
    serve.assert_rejected(
        start_unconfirmed(&UnconfirmedDeployment { deployment, is_rollback: false }, 600),
        "is not responding",
    );
    await_confirmed(&host, &first);
}

#[test]
#[ignore = "slow"]
fn undo_stop_and_power_failure_roll_back_an_unconfirmed_agent() {
    let (host, mut serve, first, unconfirmed) = prepared();
    serve.ask(start_unconfirmed(&unconfirmed, 600));
    assert!(serve.ask(Undo(unconfirmed.clone())).unwrap().why.contains("not healthy"));
    await_confirmed(&host, &first);

    serve.ask(start_unconfirmed(&unconfirmed, 600));
    assert!(serve.ask(Stop).was_running);
    eventually("the guard exits", || host.processes("guard").is_empty().then_some(()));
    assert!(!serve.ask(SURVEY).supervisor.is_agent_running);

    serve.ask(start_unconfirmed(&unconfirmed, 600));
    host.cut_power();
    serve.ask(START);
    await_confirmed(&host, &first);
}
