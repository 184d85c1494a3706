//! Tests for replacing and removing a node's data.

use paxos_host::layout;
use paxos_host::protocol::{
    Data, Download, Failure, Format, PutTarget, Retire, Select, SetAside, SetUp, Stop, Wipe,
};

use crate::host::{Host, START, SURVEY, name};

fn wipe(incarnation: &str) -> Wipe {
    Wipe { incarnation: Some(incarnation.to_owned()) }
}

fn set_aside() -> SetAside {
    SetAside { backup: Some("backup-0123456789ab".to_owned()) }
}

#[test]
fn data_of_a_running_node_is_never_touched() {
    let host = Host::plain();
    let (mut serve, _) = host.up();
    serve.assert_rejected(wipe("1f"), "still running");
    serve.assert_rejected(set_aside(), "still running");
    serve.assert_rejected(Format, "still running");
    serve.assert_rejected(Retire { id: 1, configuration: 7 }, "still running");
    assert_eq!(host.sh("ls disk/data"), "identity\nstarts\ntrace\n");
    assert!(!serve.ask(SURVEY).supervisor.is_stopped);
}

#[test]
fn wipe_removes_only_the_expected_data() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    serve.ask(Stop);
    serve.as_node(
        "cd ../data && mkdir ../elsewhere lost+found replaced-by-hand replaced-20260102T030405Z && \
         touch ../elsewhere/kept backup-0123456789ab && ln -s ../elsewhere link",
    );
    let before = host.sh("ls disk/data");
    serve.assert_rejected(wipe("2f"), "does not contain the data that the plan expects");
    serve.assert_rejected(
        Wipe { incarnation: None },
        "does not contain the data that the plan expects",
    );
    assert_eq!(host.sh("ls disk/data"), before);
    for _ in 0..2 {
        serve.ask(wipe("1f"));
    }
    assert_eq!(host.sh("ls disk/data"), "lost+found\nreplaced-by-hand\n");
    assert_eq!(host.sh("ls disk/elsewhere"), "kept\n");
    assert_eq!(host.sh("ls disk/deploy"), "lock\nreleases\n");
    let survey = serve.ask(SURVEY);
    assert_eq!((survey.data.content, survey.releases), (Data::Blank, vec![first.release]));
}

#[test]
fn set_aside_keeps_all_data_and_deletes_only_copies_of_backups() {
    let host = Host::plain();
    let (mut serve, _) = host.up();
    serve.ask(Stop);
    serve.as_node("cd ../data && mkdir lost+found && touch backup-aaaaaaaaaaaa backup-2026.tar");
    let directory = serve.ask(set_aside());
    let moved = "backup-2026.tar\nidentity\nreplaced-by\nstarts\ntrace\n";
    assert_eq!(host.sh(&format!("ls {directory}")), moved);
    assert_eq!(host.sh("ls disk/data | grep -v replaced-"), "backup-unfinished\nlost+found\n");
    let survey = serve.ask(SURVEY);
    assert_eq!((survey.current, survey.access, survey.data.content), (None, None, Data::Blank));
    assert_eq!(survey.data.missing_backup, set_aside().backup);
    assert_eq!(survey.data.replaced_by, set_aside().backup.as_slice());
    assert_eq!(survey.data.old_data, [directory]);
    serve.assert_rejected(START, "nothing is installed");
}

#[test]
fn backup_is_accepted_only_if_complete_and_readable() {
    let host = Host::plain();
    let mut serve = host.locked();
    let first = host.deployment(&mut serve, "first");
    serve.ask(SetUp(host.setup()));
    serve.ask(Select(first));
    assert!(matches!(serve.put(PutTarget::Backup, b"damaged"), Err(Failure::BadBackup(_))));
    assert_eq!(serve.ask(SURVEY).data.backup.unwrap(), layout::UNFINISHED_BACKUP);
    for backup in [b"one", b"two"] {
        serve.put(PutTarget::Backup, backup).unwrap();
        assert_eq!(host.sh("ls disk/data"), format!("backup-{}\n", name(backup)));
    }
    assert_eq!(host.sh("stat -c %a disk/data disk/data/*"), "700\n600\n");
    serve.as_node("touch ../data/backup-2026.tar");
    let failure = serve.put(PutTarget::Backup, b"three").unwrap_err();
    assert!(failure.to_string().contains("backup-2026.tar to another directory"), "{failure}");
    assert!(host.data.join("backup-2026.tar").exists());
}

#[test]
fn download_is_complete_or_fails_with_its_reason() {
    let host = Host::plain();
    let (mut serve, _) = host.up();
    let download =
        |words: &[&str]| Download { arguments: words.iter().map(|it| it.to_string()).collect() };
    // For `get`, the simulated node prints the file `status`.
    serve.as_node(
        r#"printf '{"bytes":4}\ndataDIGEST' > ../data/status; echo damaged > ../data/old"#,
    );
    assert_eq!(serve.ask(download(&["get"])).digest, "DIGEST");
    assert_eq!(serve.data, b"data");
    serve.assert_rejected(download(&["backup", "send", "old"]), "the file is damaged");
    serve.as_node(r#"printf '{"bytes":99}\ncut off' > ../data/status"#);
    serve.assert_rejected(download(&["get"]), "cannot read the file");
}

#[test]
fn only_the_removed_node_gets_a_tombstone_and_never_starts_again() {
    let host = Host::plain();
    let (mut serve, _) = host.up();
    serve.ask(Stop);
    assert!(!serve.ask(Retire { id: 2, configuration: 7 }));
    let survey = serve.ask(SURVEY);
    assert!(!survey.data.has_tombstone && survey.supervisor.setup.is_some());
    for _ in 0..2 {
        assert!(serve.ask(Retire { id: 1, configuration: 7 }));
    }
    let survey = serve.ask(SURVEY);
    assert!(survey.data.has_tombstone && matches!(survey.data.content, Data::Identity(_)));
    serve.assert_rejected(START, "not installed");
}

#[test]
fn data_in_a_previous_directory_and_unknown_files_are_reported() {
    let mut host = Host::plain();
    host.up().0.ask(Stop);
    let previous = std::mem::replace(&mut host.data, "/nowhere".into());
    let data = host.connect().ask(SURVEY).data;
    assert_eq!(
        (data.content, data.previous_data_dir),
        (Data::Blank, Some(previous.display().to_string()))
    );
    host.data = previous;
    host.sh("rm -r disk/deploy disk/data/identity");
    assert_eq!(host.connect().ask(SURVEY).data.content, Data::Unidentified { files: 2 });
}
