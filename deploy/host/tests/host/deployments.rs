//! Tests that an unconfirmed deployment is rolled back unless `paxosctl` confirms it.

use paxos_host::protocol::{Confirm, Failure, Stop, UnconfirmedDeployment, Undo, WriteAccess};
use rustix::process::Signal;

use crate::host::{
    Host, RESTART, START, SURVEY, await_exit, kill, previous, signal, start_unconfirmed,
};
use test_support::wait::blocking::eventually;

#[test]
fn confirmed_deployment_survives_a_crash_and_a_reboot() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let unconfirmed = host.deploy_unconfirmed(&mut serve, "second");
    let survey = serve.ask(SURVEY);
    assert_eq!(survey.supervisor.unconfirmed.as_ref(), Some(&unconfirmed));
    assert_eq!(survey.current.as_ref(), Some(&unconfirmed.deployment));
    // A repeated confirmation changes nothing.
    for _ in 0..2 {
        assert_eq!(serve.ask(Confirm(unconfirmed.clone())), None);
    }
    kill(survey.process.unwrap().pid);
    host.await_node(&mut serve, &unconfirmed.deployment);
    host.kill_agent();
    serve.ask(START);
    host.await_node(&mut serve, &unconfirmed.deployment);
    let survey = serve.ask(SURVEY);
    assert_eq!((survey.supervisor.unconfirmed.clone(), previous(survey)), (None, Some(first)));
}

#[test]
fn crash_before_confirmation_rolls_back_and_keeps_the_previous_deployment() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let second = host.upgrade(&mut serve, "second");
    let unconfirmed = host.deploy_unconfirmed(&mut serve, "crashes");
    host.await_node(&mut serve, &second);
    let failed = serve.ask(Confirm(unconfirmed.clone())).unwrap();
    assert!(
        failed.why.contains("exited with code 1") && failed.why.contains("has crashed"),
        "{failed:?}"
    );
    assert_eq!(failed.rolled_back_to, second);
    assert_eq!(serve.ask(Undo(unconfirmed)), Some(failed));
    assert_eq!(previous(serve.ask(SURVEY)), Some(first));
}

#[test]
#[ignore = "slow"]
fn deployment_is_rolled_back_at_its_deadline_without_paxosctl() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let unconfirmed = UnconfirmedDeployment {
        deployment: host.deployment(&mut serve, "second"),
        is_rollback: false,
    };
    serve.send(start_unconfirmed(&unconfirmed, 1), &[]);
    serve.await_exit();
    let mut serve = host.locked();
    host.await_node(&mut serve, &first);
    let failed = serve.ask(Confirm(unconfirmed)).unwrap();
    assert!(failed.why.contains("did not confirm the change within 1 s"), "{failed:?}");
}

#[test]
fn frozen_unconfirmed_node_is_rolled_back() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let unconfirmed = host.deploy_unconfirmed(&mut serve, "second");
    signal(host.await_node(&mut serve, &unconfirmed.deployment).pid, Signal::STOP);
    let other = UnconfirmedDeployment { is_rollback: true, ..unconfirmed.clone() };
    assert_eq!(serve.ask(Undo(other)), None);
    assert_eq!(serve.ask(Undo(unconfirmed)).unwrap().rolled_back_to, first);
    assert_eq!(serve.ask(SURVEY).process.unwrap().deployment, first);
}

#[test]
#[ignore = "slow"]
fn unconfirmed_node_that_ignores_sigterm_is_killed() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let unconfirmed = host.deploy_unconfirmed(&mut serve, "hangs");
    host.await_node(&mut serve, &unconfirmed.deployment);
    assert_eq!(serve.ask(Undo(unconfirmed)).unwrap().rolled_back_to, first);
    assert_eq!(serve.ask(SURVEY).process.unwrap().deployment, first);
}

#[test]
fn killing_the_agent_kills_the_node_and_rolls_back() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let unconfirmed = host.deploy_unconfirmed(&mut serve, "second");
    let node = host.await_node(&mut serve, &unconfirmed.deployment);
    host.kill_agent();
    await_exit(node.pid);
    assert_eq!(serve.ask(Confirm(unconfirmed)).unwrap().rolled_back_to, first);
    serve.ask(START);
    host.await_node(&mut serve, &first);
}

#[test]
fn stop_and_plain_restart_discard_an_unconfirmed_deployment() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let unconfirmed = host.deploy_unconfirmed(&mut serve, "second");
    assert!(serve.ask(Stop).was_running);
    let survey = serve.ask(SURVEY);
    assert_eq!((survey.current, survey.supervisor.unconfirmed), (Some(first.clone()), None));
    serve.ask(start_unconfirmed(&unconfirmed, 600));
    serve.ask(RESTART);
    assert_eq!(serve.ask(Confirm(unconfirmed)).unwrap().rolled_back_to, first);
}

#[test]
fn second_unconfirmed_deployment_rolls_back_to_the_confirmed_one() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let second = host.deploy_unconfirmed(&mut serve, "second");
    let third = host.deploy_unconfirmed(&mut serve, "third");
    assert_eq!(serve.ask(Confirm(second)).unwrap().rolled_back_to, first);
    assert_eq!(serve.ask(Undo(third)).unwrap().rolled_back_to, first);
    host.deploy_unconfirmed(&mut serve, "second");
    host.upgrade(&mut serve, "third");
    assert_eq!(previous(serve.ask(SURVEY)), Some(first));
}

#[test]
fn failed_rollback_can_be_retried_but_confirmed_rollback_cannot_be_repeated() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let second = host.upgrade(&mut serve, "second");
    let rollback = UnconfirmedDeployment { deployment: first.clone(), is_rollback: true };
    kill(serve.ask(start_unconfirmed(&rollback, 600)).pid);
    host.await_node(&mut serve, &second);
    assert_eq!(previous(serve.ask(SURVEY)), Some(first.clone()));
    serve.ask(start_unconfirmed(&rollback, 600));
    assert_eq!(serve.ask(Confirm(rollback)), None);
    let survey = serve.ask(SURVEY);
    assert_eq!((survey.current.clone(), previous(survey)), (Some(first), None));
}

#[test]
fn rollback_of_an_unconfirmed_deployment_never_undoes_two_changes() {
    let host = Host::plain();
    let (mut serve, _) = host.up();
    let second = host.upgrade(&mut serve, "second");
    let third = host.deploy_unconfirmed(&mut serve, "third");
    let rollback = UnconfirmedDeployment {
        deployment: previous(serve.ask(SURVEY)).unwrap(),
        is_rollback: true,
    };
    // Simulate the host rolling back automatically after `paxosctl` has planned its rollback, but
    // before it executes the plan.
    serve.ask(Undo(third));
    serve.ask(start_unconfirmed(&rollback, 600));
    assert_eq!(serve.ask(Confirm(rollback)), None);
    assert_eq!(serve.ask(SURVEY).process.unwrap().deployment, second);
}

#[test]
fn deployment_to_a_stopped_node_skips_the_old_release_and_can_be_rolled_back() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    serve.ask(Stop);
    let second = host.upgrade(&mut serve, "second");
    host.await_node(&mut serve, &second);
    assert_eq!(host.read("disk/data/starts").lines().count(), 2);
    let survey = serve.ask(SURVEY);
    assert_eq!((survey.supervisor.is_stopped, previous(survey)), (false, Some(first)));
}

#[test]
fn deployment_starts_even_if_the_node_has_just_crashed() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let unconfirmed = UnconfirmedDeployment {
        deployment: host.deployment(&mut serve, "second"),
        is_rollback: false,
    };
    kill(host.await_node(&mut serve, &first).pid);
    serve.ask(start_unconfirmed(&unconfirmed, 600));
    assert_eq!(serve.ask(SURVEY).supervisor.unconfirmed, Some(unconfirmed));
}

#[test]
fn modified_files_are_not_deployed_and_the_node_keeps_running() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let before = host.await_node(&mut serve, &first).pid;
    for file in ["releases/RELEASE/paxos-node", "node-SETTINGS.toml"] {
        let deployment = host.deployment(&mut serve, "second");
        let file =
            file.replace("RELEASE", &deployment.release).replace("SETTINGS", &deployment.settings);
        serve.as_node(&format!("echo >> {file}"));
        serve.assert_rejected(
            start_unconfirmed(&UnconfirmedDeployment { deployment, is_rollback: false }, 600),
            "was changed",
        );
    }
    assert_eq!(serve.ask(SURVEY).process.unwrap().pid, before);
}

#[test]
fn failed_deployment_does_not_revert_access_settings() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    serve.ask(WriteAccess { text: "second key".to_owned(), reloads: true });
    host.deploy_unconfirmed(&mut serve, "crashes");
    host.await_node(&mut serve, &first);
    assert_eq!(serve.ask(SURVEY).access.unwrap(), "second key");
    assert_eq!(host.sh("grep -rl 'first key' disk || true"), "");
}

#[test]
fn rejected_reload_restores_the_access_file() {
    let host = Host::plain();
    let (mut serve, _) = host.up();
    serve.assert_rejected(
        WriteAccess { text: "invalid".to_owned(), reloads: true },
        "the file is invalid",
    );
    assert_eq!(serve.ask(SURVEY).access.unwrap(), "first key");
    assert_eq!(host.sh("stat -c %a disk/deploy/access.toml"), "600\n");
}

#[test]
#[ignore = "needs root"]
fn rollback_and_stop_work_on_a_full_disk() {
    let Some(mut host) = Host::with_root() else { return };
    host.mount("-t tmpfs -o size=64m,mode=755 disk", host.path("disk"));
    let (mut serve, first) = host.up();
    let unconfirmed = host.deploy_unconfirmed(&mut serve, "second");
    let node = host.await_node(&mut serve, &unconfirmed.deployment);
    host.sh("cat /dev/zero > disk/filler || true");
    assert!(matches!(serve.try_ask(Confirm(unconfirmed.clone())), Err(Failure::Disk(_))));
    assert_eq!(serve.ask(SURVEY).supervisor.unconfirmed, Some(unconfirmed));
    kill(node.pid);
    eventually("the previous deployment", || {
        serve.ask(SURVEY).process.filter(|it| it.deployment == first)
    });
    host.sh("cat /dev/zero >> disk/filler || true");
    serve.await_exit();
    let stopped = host.locked().ask(Stop);
    assert!(stopped.was_running && !stopped.is_recorded, "{stopped:?}");
}
