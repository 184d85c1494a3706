//! Tests that an unconfirmed deployment is rolled back unless `paxosctl` confirms it.

use paxos_host::protocol::{Confirm, Failure, Stop, Trial, Undo, WriteAccess};
use rustix::process::Signal;

use crate::host::{Host, RESTART, START, SURVEY, await_end, kill, on_trial, previous, signal};
use test_support::wait::blocking::eventually;

#[test]
fn confirmed_trial_survives_a_crash_and_a_reboot() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let trial = host.begin_trial(&mut serve, "second");
    let survey = serve.ask(SURVEY);
    assert_eq!(survey.supervisor.trial.as_ref(), Some(&trial));
    assert_eq!(survey.current.as_ref(), Some(&trial.deployment));
    // A repeated confirmation changes nothing.
    for _ in 0..2 {
        assert_eq!(serve.ask(Confirm(trial.clone())), None);
    }
    kill(survey.process.unwrap().pid);
    host.await_node(&mut serve, &trial.deployment);
    host.kill_agent();
    serve.ask(START);
    host.await_node(&mut serve, &trial.deployment);
    let survey = serve.ask(SURVEY);
    assert_eq!((survey.supervisor.trial.clone(), previous(survey)), (None, Some(first)));
}

#[test]
fn crash_on_trial_returns_to_the_confirmed_deployment_and_keeps_the_way_back() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let second = host.update(&mut serve, "second");
    let trial = host.begin_trial(&mut serve, "crashes");
    host.await_node(&mut serve, &second);
    let failed = serve.ask(Confirm(trial.clone())).unwrap();
    assert!(
        failed.why.contains("exited with code 1") && failed.why.contains("has crashed"),
        "{failed:?}"
    );
    assert_eq!(failed.returned_to, second);
    assert_eq!(serve.ask(Undo(trial)), Some(failed));
    assert_eq!(previous(serve.ask(SURVEY)), Some(first));
}

#[test]
#[ignore = "slow"]
fn trial_ends_at_its_deadline_without_paxosctl() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let trial = Trial { deployment: host.deployment(&mut serve, "second"), is_rollback: false };
    serve.send(on_trial(&trial, 1), &[]);
    serve.await_end();
    let mut serve = host.locked();
    host.await_node(&mut serve, &first);
    let failed = serve.ask(Confirm(trial)).unwrap();
    assert!(failed.why.contains("did not confirm the change within 1 s"), "{failed:?}");
}

#[test]
fn frozen_node_on_trial_is_undone() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let trial = host.begin_trial(&mut serve, "second");
    signal(host.await_node(&mut serve, &trial.deployment).pid, Signal::STOP);
    let other = Trial { is_rollback: true, ..trial.clone() };
    assert_eq!(serve.ask(Undo(other)), None);
    assert_eq!(serve.ask(Undo(trial)).unwrap().returned_to, first);
    assert_eq!(serve.ask(SURVEY).process.unwrap().deployment, first);
}

#[test]
#[ignore = "slow"]
fn node_on_trial_that_ignores_sigterm_is_killed() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let trial = host.begin_trial(&mut serve, "hangs");
    host.await_node(&mut serve, &trial.deployment);
    assert_eq!(serve.ask(Undo(trial)).unwrap().returned_to, first);
    assert_eq!(serve.ask(SURVEY).process.unwrap().deployment, first);
}

#[test]
fn killing_the_agent_kills_the_node_and_rolls_back() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let trial = host.begin_trial(&mut serve, "second");
    let node = host.await_node(&mut serve, &trial.deployment);
    host.kill_agent();
    await_end(node.pid);
    assert_eq!(serve.ask(Confirm(trial)).unwrap().returned_to, first);
    serve.ask(START);
    host.await_node(&mut serve, &first);
}

#[test]
fn stop_and_plain_restart_end_a_trial() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let trial = host.begin_trial(&mut serve, "second");
    assert!(serve.ask(Stop).was_running);
    let survey = serve.ask(SURVEY);
    assert_eq!((survey.current, survey.supervisor.trial), (Some(first.clone()), None));
    serve.ask(on_trial(&trial, 600));
    serve.ask(RESTART);
    assert_eq!(serve.ask(Confirm(trial)).unwrap().returned_to, first);
}

#[test]
fn second_change_during_a_trial_returns_to_the_confirmed_deployment() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let second = host.begin_trial(&mut serve, "second");
    let third = host.begin_trial(&mut serve, "third");
    assert_eq!(serve.ask(Confirm(second)).unwrap().returned_to, first);
    assert_eq!(serve.ask(Undo(third)).unwrap().returned_to, first);
    host.begin_trial(&mut serve, "second");
    host.update(&mut serve, "third");
    assert_eq!(previous(serve.ask(SURVEY)), Some(first));
}

#[test]
fn rollback_is_possible_again_after_the_host_has_undone_it_but_only_once() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let second = host.update(&mut serve, "second");
    let rollback = Trial { deployment: first.clone(), is_rollback: true };
    kill(serve.ask(on_trial(&rollback, 600)).pid);
    host.await_node(&mut serve, &second);
    assert_eq!(previous(serve.ask(SURVEY)), Some(first.clone()));
    serve.ask(on_trial(&rollback, 600));
    assert_eq!(serve.ask(Confirm(rollback)), None);
    let survey = serve.ask(SURVEY);
    assert_eq!((survey.current.clone(), previous(survey)), (Some(first), None));
}

#[test]
fn rollback_of_a_trial_never_undoes_two_changes() {
    let host = Host::plain();
    let (mut serve, _) = host.up();
    let second = host.update(&mut serve, "second");
    let third = host.begin_trial(&mut serve, "third");
    let rollback = Trial { deployment: previous(serve.ask(SURVEY)).unwrap(), is_rollback: true };
    // The host rolls back between planning and execution.
    serve.ask(Undo(third));
    serve.ask(on_trial(&rollback, 600));
    assert_eq!(serve.ask(Confirm(rollback)), None);
    assert_eq!(serve.ask(SURVEY).process.unwrap().deployment, second);
}

#[test]
fn trial_of_a_stopped_node_never_runs_the_old_release_first_and_can_be_rolled_back() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    serve.ask(Stop);
    let second = host.update(&mut serve, "second");
    host.await_node(&mut serve, &second);
    assert_eq!(host.read("disk/data/starts").lines().count(), 2);
    let survey = serve.ask(SURVEY);
    assert_eq!((survey.supervisor.is_stopped, previous(survey)), (false, Some(first)));
}

#[test]
fn trial_begins_even_if_the_node_has_just_crashed() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let trial = Trial { deployment: host.deployment(&mut serve, "second"), is_rollback: false };
    kill(host.await_node(&mut serve, &first).pid);
    serve.ask(on_trial(&trial, 600));
    assert_eq!(serve.ask(SURVEY).supervisor.trial, Some(trial));
}

#[test]
fn changed_files_get_no_trial_and_the_node_continues() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let before = host.await_node(&mut serve, &first).pid;
    for file in ["releases/RELEASE/paxos-node", "node-SETTINGS.toml"] {
        let deployment = host.deployment(&mut serve, "second");
        let file =
            file.replace("RELEASE", &deployment.release).replace("SETTINGS", &deployment.settings);
        serve.as_node(&format!("echo >> {file}"));
        serve.assert_rejected(
            on_trial(&Trial { deployment, is_rollback: false }, 600),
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
    host.begin_trial(&mut serve, "crashes");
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
fn trial_is_undone_and_the_node_is_stopped_on_a_full_disk() {
    let Some(mut host) = Host::with_root() else { return };
    host.mount("-t tmpfs -o size=64m,mode=755 disk", host.path("disk"));
    let (mut serve, first) = host.up();
    let trial = host.begin_trial(&mut serve, "second");
    let node = host.await_node(&mut serve, &trial.deployment);
    host.sh("cat /dev/zero > disk/filler || true");
    assert!(matches!(serve.try_ask(Confirm(trial.clone())), Err(Failure::Disk(_))));
    assert_eq!(serve.ask(SURVEY).supervisor.trial, Some(trial));
    kill(node.pid);
    eventually("the previous deployment", || {
        serve.ask(SURVEY).process.filter(|it| it.deployment == first)
    });
    host.sh("cat /dev/zero >> disk/filler || true");
    serve.await_end();
    let stopped = host.locked().ask(Stop);
    assert!(stopped.was_running && !stopped.is_recorded, "{stopped:?}");
}
