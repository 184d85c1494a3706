//! Tests that files are written atomically, and that old ones are removed.

use paxos_host::digest;
use paxos_host::protocol::{Put, PutTarget, Select, TextFile, WriteFile};

use crate::host::{Host, SURVEY, binary, name, previous};

fn put(bytes: &[u8]) -> Put {
    Put {
        place: PutTarget::Release,
        bytes: bytes.len() as u64,
        is_compressed: false,
        digest: digest::of_bytes(bytes),
    }
}

#[test]
fn partial_or_corrupt_copy_replaces_no_file() {
    let host = Host::plain();
    let (mut serve, good) = (host.locked(), binary("good"));
    serve.put(PutTarget::Release, &good).unwrap();
    serve.send(put(&good), &binary("evil"));
    let failure = serve.response::<()>().unwrap_err();
    assert!(failure.to_string().contains("its digest is"), "{failure}");
    serve.send(put(&good), &good[..100]);
    serve.await_exit();
    assert_eq!(host.sh("ls -A disk/deploy/releases/*"), "paxos-node\n");
    assert_eq!(host.connect().ask(SURVEY).releases, [name(&good)]);
}

#[test]
fn payload_of_a_rejected_put_is_not_parsed_as_requests() {
    let host = Host::plain();
    let mut serve = host.connect();
    let request = br#"{"TakeLock":{"token":"","who":"","what":"","since":""}}"#;
    serve.put(PutTarget::Backup, &[&request[..], b"\n"].concat()).unwrap_err();
    serve.ask(SURVEY);
    assert!(!host.deploy.exists());
}

#[test]
fn release_that_cannot_run_is_not_kept() {
    let host = Host::plain();
    let mut serve = host.locked();
    let broken = b"#!/bin/sh\necho a library is missing >&2; exit 127\n";
    let failure = serve.put(PutTarget::Release, broken).unwrap_err();
    assert!(failure.to_string().contains("a library is missing"), "{failure}");
    assert_eq!(serve.ask(SURVEY).releases, [""; 0]);
}

#[test]
fn write_does_not_follow_symlinks_and_removes_partial_files() {
    let host = Host::plain();
    let mut serve = host.locked();
    serve.as_node("echo kept > ../other && ln -s ../other members.toml && touch replaced-part.1");
    serve.ask(WriteFile { file: TextFile::Members, text: Some("new".to_owned()) });
    assert_eq!([host.read("disk/other"), host.read("disk/deploy/members.toml")], ["kept\n", "new"]);
    assert_eq!(host.sh("ls -A disk/deploy"), "lock\nmembers.toml\n");
}

#[test]
fn old_releases_and_settings_are_removed_unless_they_are_in_use() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let second = host.upgrade(&mut serve, "second");
    let unconfirmed = host.deploy_unconfirmed(&mut serve, "third").deployment;
    let mut unused = Vec::new();
    for day in 1..=5 {
        // Set distinct mtimes explicitly, because files written in quick succession may have the
        // same one.
        serve.as_node(&format!(
            "find releases/* node-* -prune -newermt 2001-01-01 -exec touch -d 2000-01-0{day} {{}} +"
        ));
        unused.push(host.deployment(&mut serve, &format!("unused {day}")));
    }
    let survey = serve.ask(SURVEY);
    for kept in [&first, &second, &unconfirmed].into_iter().chain(&unused[2..]) {
        assert!(survey.releases.contains(&kept.release), "{kept:?}");
        assert!(host.deploy.join(format!("node-{}.toml", kept.settings)).exists(), "{kept:?}");
    }
    assert_eq!(survey.releases.len(), 6);
    assert_eq!(host.sh("ls disk/deploy/node-*").lines().count(), 6);
    assert_eq!(previous(survey), Some(second));
    serve.assert_rejected(Select(unused.remove(0)), "is missing");
}
