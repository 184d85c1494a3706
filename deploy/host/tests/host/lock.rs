//! Tests for a host's operator lock.

use paxos_host::protocol::{
    BreakLock, Exec, Failure, Format, PutTarget, ReleaseLock, RenewLock, ShowLock, Stop, TestLock,
    TextFile, Wipe, WriteFile,
};

use crate::host::{Host, START, SURVEY, binary};
use test_support::wait::blocking::eventually;

fn mark() -> WriteFile {
    WriteFile { file: TextFile::Wiping, text: Some(String::new()) }
}

#[test]
fn second_command_gets_the_lock_only_after_the_first() {
    let host = Host::plain();
    let (mut ann, mut bob) = (host.locked(), host.connect());
    let Err(Failure::Locked(held)) = bob.lock("bob") else { panic!("two holders") };
    assert_eq!((held.holder.who.as_str(), held.is_ending), ("ann", false));
    bob.ask(ReleaseLock);
    assert_eq!(bob.ask(ShowLock), Some(held));
    ann.ask(ReleaseLock);
    assert_eq!(bob.ask(ShowLock), None);
    bob.lock("bob").unwrap();
    drop(bob);
    ann.lock("ann").unwrap();
    assert_eq!(host.sh("stat -c %a disk/deploy/lock"), "600\n", "others could hold it forever");
}

#[test]
fn agent_and_node_do_not_inherit_the_lock() {
    let host = Host::plain();
    drop(host.up());
    assert!(host.locked().ask(SURVEY).process.is_some());
}

#[test]
fn request_finishes_under_the_lock_after_a_disconnect() {
    let host = Host::plain();
    let (mut ann, mut bob) = (host.locked(), host.connect());
    let line = "until [ -e go ]; do sleep 0.05; done; touch finished".to_owned();
    ann.send(Exec { line, as_node: true, seconds: 120 }, &[]);
    ann.hang_up();
    eventually("the connection closes", || bob.ask(ShowLock).unwrap().is_ending.then_some(()));
    assert!(matches!(bob.lock("bob"), Err(Failure::Locked(held)) if held.is_ending));
    bob.as_node("touch go");
    eventually("the lock", || bob.lock("bob").ok());
    assert!(host.deploy.join("finished").exists());
}

#[test]
#[ignore = "slow"]
fn silent_holder_loses_the_lock() {
    let host = Host::plain();
    let (_silent, mut bob) = (host.locked(), host.connect());
    eventually("the lock", || bob.lock("bob").ok());
}

#[test]
fn broken_lock_rejects_further_changes() {
    let host = Host::plain();
    let (mut ann, mut bob) = (host.locked(), host.connect());
    bob.ask(BreakLock);
    assert_eq!(ann.try_ask(RenewLock), Err(Failure::LockLost));
    bob.lock("bob").unwrap();
    assert_eq!(ann.try_ask(mark()), Err(Failure::LockLost));
    ann.await_exit();
    assert_eq!(host.connect().ask(ShowLock).unwrap().holder.who, "bob");
    bob.ask(mark());
}

#[test]
fn changes_without_the_lock_are_rejected() {
    let host = Host::plain();
    let (_ann, _) = host.up();
    let (mut bob, rejection) = (host.connect(), "does not hold the operator lock");
    bob.assert_rejected(Stop, rejection);
    bob.assert_rejected(START, rejection);
    bob.assert_rejected(Format, rejection);
    bob.assert_rejected(mark(), rejection);
    bob.assert_rejected(Wipe { incarnation: Some("1f".to_owned()) }, rejection);
    assert_eq!(bob.put(PutTarget::Release, &binary("second")), Err(Failure::LockLost));
    let survey = bob.ask(SURVEY);
    assert!(survey.process.is_some() && survey.releases.len() == 1, "{survey:?}");
}

#[test]
fn lock_test_creates_nothing_and_lock_does_not_follow_symlinks() {
    let host = Host::plain();
    let mut serve = host.connect();
    serve.ask(TestLock);
    serve.ask(SURVEY);
    assert_eq!(host.sh("ls -A disk"), "");
    serve.as_node("cd $HOME && mkdir deploy && echo kept > other && ln -s ../other deploy/lock");
    serve.assert_rejected(TestLock, "deploy/lock");
    serve.lock("ann").unwrap_err();
    assert_eq!(host.read("disk/other"), "kept\n");
}
