//! Tests that no other account can escalate its privileges through a `paxos-host` that runs as
//! root.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use config::owners::is_controlled_by_root;
use paxos_host::digest;
use paxos_host::protocol::{
    AskNode, Bootstrap, Cause, ClearRecovery, Confirm, Directory, DirectoryProblem, Failure,
    Format, PutTarget, ReadLogs, Retire, SetAside, Stop, UnconfirmedDeployment, Wipe,
};
use rustix::process::Uid;
use serde_json::{Value, json};

use crate::host::{Host, OPS, OUTSIDER, PAXOS, START, SURVEY, binary};
use crate::serve::Serve;
use test_support::wait::blocking::eventually;

/// Returns the names, owners, modes and contents of all files in `directories`.
fn snapshot(host: &Host, directories: &str) -> String {
    host.sh(&format!("find {directories} -printf '%p %U %m\\n' -type f -exec cat {{}} ';'"))
}

fn as_account<T: Send + 'static>(
    uid: u32,
    work: impl FnOnce() -> T + Send + 'static,
) -> std::thread::JoinHandle<T> {
    std::thread::spawn(move || {
        let uid = Uid::from_raw(uid);
        rustix::thread::set_thread_res_uid(uid, uid, uid).unwrap();
        work()
    })
}

/// Returns the agent's socket address. Its name must never change, because an agent from an older
/// release may still be running.
fn agent_socket(host: &Host) -> SocketAddr {
    let root = fs::metadata("/").unwrap();
    let place = format!("{:?} {}", (root.dev(), root.ino()), host.deploy.display());
    let name = format!("paxos-host-{:.32}", digest::of_bytes(place.as_bytes()));
    SocketAddr::from_abstract_name(name).unwrap()
}

/// Impersonates the agent as `uid`, responding to every request with `report` until the test
/// process exits.
fn impersonate_agent(host: &Host, uid: u32, report: Value) {
    let address = agent_socket(host);
    let listener = as_account(uid, move || UnixListener::bind_addr(&address).unwrap());
    let listener = listener.join().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let _ = BufReader::new(&stream).read_line(&mut String::new());
            let _ = writeln!(&stream, "{report}");
        }
    });
}

#[test]
#[ignore = "needs root"]
fn node_owns_only_its_data_and_inherits_nothing_from_root() {
    let Some(host) = Host::with_root() else { return };
    host.up().0.ask(Stop);
    // Simulate a root profile that exports a secret, leaves a file open and sets a permissive
    // umask.
    let mut login = Command::new("/bin/sh");
    login.args(["-c", "umask 0; exec 7<passwd; exec bin/paxos-host serve owner \"$@\"", "sh"]);
    login.args([&host.deploy, &host.data]).current_dir(host.path(""));
    let mut serve = Serve::start(login.env("SECRET", "1").env("PATH", host.path("bin")));
    serve.lock("ann").unwrap();
    let second = host.upgrade(&mut serve, "second");
    for pid in [host.await_node(&mut serve, &second).pid, host.agents()[0]] {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        for ids in ["Uid", "Gid"] {
            let line = format!("{ids}:\t{PAXOS}\t{PAXOS}\t{PAXOS}\t{PAXOS}\n");
            assert!(status.contains(&line), "{status}");
        }
        assert!(status.contains("CapPrm:\t0000000000000000\n"), "{status}");
        let inherited = host.sh(&format!("cat /proc/{pid}/environ; ls -l /proc/{pid}/fd"));
        assert!(!inherited.contains("SECRET") && !inherited.contains("passwd"), "{inherited}");
    }
    assert_eq!(serve.as_node("find . -writable -o ! -user root"), "");
    let modes = host.sh("stat -c '%u %g %a' disk/data disk/deploy/access.toml");
    assert_eq!(modes, format!("{PAXOS} {PAXOS} 700\n0 {PAXOS} 640\n"));
    assert_eq!(host.boot().wait().unwrap().code(), Some(1), "the agent must refuse to run as root");
}

#[test]
#[ignore = "needs root"]
fn symlinks_in_the_data_directory_do_not_escalate_privileges() {
    let Some(host) = Host::with_root() else { return };
    let (mut serve, _) = host.up();
    serve.ask(Stop);
    host.sh("mkdir -m 700 vault && for name in node.out identity 2.log; do echo SECRET > vault/$name; done");
    let before = snapshot(&host, "vault");
    let plant = "cd ../data && for name in trace replaced-recovery replaced-20260102T030405Z; do \
                 rm -rf $name; ln -s ../../vault $name; done && for name in members.toml tombstone \
                 backup-unfinished; do ln -sf ../../vault/identity $name; done";
    let mut seen = String::new();
    let attempts: [fn(&mut Serve) -> String; 9] = [
        |serve| format!("{:?}", serve.try_ask(SURVEY)),
        |serve| format!("{:?}", serve.try_ask(ReadLogs { lines: 9, ..ReadLogs::default() })),
        |serve| format!("{:?} {:?}", serve.try_ask(START), serve.try_ask(Stop)),
        |serve| format!("{:?}", serve.put(PutTarget::RecoveredLog { id: 2 }, b"log")),
        |serve| format!("{:?}", serve.put(PutTarget::Backup, b"backup")),
        |serve| format!("{:?}", serve.try_ask(ClearRecovery { keeps_dir: true })),
        |serve| format!("{:?}", serve.try_ask(Retire { id: 1, configuration: 7 })),
        |serve| format!("{:?}", serve.try_ask(SetAside { backup: Some("backup".to_owned()) })),
        |serve| format!("{:?}", serve.try_ask(Wipe { incarnation: None })),
    ];
    for attempt in attempts {
        serve.as_node(plant);
        seen += &attempt(&mut serve);
        assert_eq!(snapshot(&host, "vault"), before, "{seen}");
    }
    seen += &String::from_utf8_lossy(&serve.data);
    assert!(!seen.contains("SECRET"), "{seen}");
}

#[test]
#[ignore = "needs root"]
fn forged_agent_report_cannot_access_a_root_process() {
    let Some(host) = Host::with_root() else { return };
    let (mut serve, first) = host.up();
    serve.ask(Stop);
    // A root-owned process for the forged report to point at. It exits when its stdin closes.
    let mut of_root = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
    let node = json!({ "pid": of_root.id(), "deployment": first, "uptime_seconds": 1, "is_ending": false });
    impersonate_agent(&host, PAXOS, json!({ "node": node }));
    // The installed binary must run, not the executable of the reported process.
    let arguments = ["get", "/status"].map(str::to_owned).to_vec();
    assert_eq!(serve.ask(AskNode { arguments, seconds: 60 }).stderr, "");
    assert_eq!(serve.ask(SURVEY).process.unwrap().release, "000000000000");
    of_root.wait().unwrap();
}

#[test]
#[ignore = "needs root"]
fn forged_agent_report_cannot_name_other_files() {
    let Some(host) = Host::with_root() else { return };
    let deployment = json!({ "release": "0123456789ab", "settings": "/../../../secret" });
    let unconfirmed = json!({ "deployment": deployment, "is_rollback": false });
    let node = json!({
        "pid": 1, "deployment": deployment, "trial": unconfirmed, "uptime_seconds": 1, "is_ending": false
    });
    impersonate_agent(&host, PAXOS, json!({ "node": node }));
    host.connect().assert_rejected(SURVEY, "12 hex digits");
}

#[test]
#[ignore = "needs root"]
fn deployment_requested_by_the_node_is_never_confirmed() {
    let Some(host) = Host::with_root() else { return };
    let (mut serve, first) = host.up();
    let second = host.upgrade(&mut serve, "second");
    let unconfirmed = UnconfirmedDeployment { deployment: first.clone(), is_rollback: false };
    let request =
        json!({ "Start": { "restarts": true, "trial": { "trial": unconfirmed, "seconds": 600 } } });
    let address = agent_socket(&host);
    let send = move || {
        let mut stream = UnixStream::connect_addr(&address).unwrap();
        writeln!(stream, "{request}").unwrap();
        BufReader::new(stream).read_line(&mut String::new()).unwrap();
    };
    as_account(PAXOS, send).join().unwrap();
    host.await_node(&mut serve, &first);
    assert_eq!(serve.ask(SURVEY).supervisor.unconfirmed, None);
    assert!(serve.ask(Confirm(unconfirmed)).is_some());
    assert_eq!(serve.ask(SURVEY).current, Some(second));
}

#[test]
#[ignore = "needs root"]
fn root_can_survey_and_stop_under_a_writable_parent_but_rejects_foreign_files() {
    let Some(host) = Host::with_root() else { return };
    let (mut serve, _) = host.up();
    host.sh("chmod 2775 disk");
    assert_eq!(serve.ask(SURVEY).problems[0].cause, Cause::WritableByOthers);
    assert!(serve.ask(Stop).was_running);
    host.sh("chown outsider disk/deploy/state.json");
    serve.assert_rejected(START, "belongs to another account");
    // Another account replaces the directory with a symlink to a root-owned directory.
    host.sh("mkdir vault; mv disk/deploy disk/old; ln -s ../vault disk/deploy; chown -h ops disk/deploy");
    for prepare in ["true", "chmod 755 disk; chown ops disk"] {
        host.sh(prepare);
        assert!(
            matches!(host.connect().lock("bob"), Err(Failure::DirectoryProblem(_))),
            "{prepare}"
        );
        assert_eq!(host.sh("ls vault"), "");
    }
}

#[test]
#[ignore = "needs root"]
fn login_rejects_a_deploy_directory_owned_by_another_account() {
    let Some(host) = Host::with_root() else { return };
    host.sh("mkdir -m 777 disk/deploy; chown outsider disk/deploy");
    let mut login = host.command();
    login.uid(OPS).gid(OPS).args(["serve", "owner"]).args([&host.deploy, &host.data]);
    let rejected = Serve::start(&mut login).try_ask(SURVEY).unwrap_err();
    assert!(matches!(
        rejected,
        Failure::DirectoryProblem(DirectoryProblem { cause: Cause::NotOwnedByLogin, .. })
    ));
}

#[test]
#[ignore = "needs root"]
fn missing_directory_is_not_controlled_by_root() {
    let Some(host) = Host::with_root() else { return };
    host.sh("chmod 1777 disk");
    assert!(is_controlled_by_root(&host.path("disk")) && !is_controlled_by_root(&host.data));
}

#[test]
#[ignore = "needs root"]
fn another_account_can_neither_control_nor_impersonate_the_agent() {
    let Some(host) = Host::with_root() else { return };
    let (mut serve, _) = host.up();
    let address = agent_socket(&host);
    let request = move || {
        let mut stream = UnixStream::connect_addr(&address).unwrap();
        let (_, mut response) = (writeln!(stream, "\"Stop\""), String::new());
        let _ = BufReader::new(stream).read_line(&mut response);
        response
    };
    assert_eq!(as_account(OUTSIDER, request).join().unwrap(), "");
    assert!(serve.ask(Stop).was_running);
    eventually("the agent exits", || host.agents().is_empty().then_some(()));
    impersonate_agent(&host, OUTSIDER, json!({}));
    serve.assert_rejected(SURVEY, "under another account");
    serve.assert_rejected(START, "under another account");
}

#[test]
#[ignore = "needs root"]
fn root_rejects_a_deploy_directory_that_another_account_can_replace() {
    for (prepare, location, cause) in [
        ("chmod 777 disk", "disk", Cause::WritableByOthers),
        ("chmod 775 disk", "disk", Cause::WritableByOthers),
        ("mkdir -m 1777 disk/deploy", "disk/deploy", Cause::WritableByOthers),
        ("chmod 700 disk", "disk", Cause::Inaccessible),
        ("chmod 750 disk", "disk", Cause::Inaccessible),
        ("chown 61999 disk", "disk", Cause::ForeignOwner),
        // In a shared directory such as /tmp, another account created the path first.
        (
            "chmod 1777 disk; mkdir disk/deploy; chown ops disk/deploy",
            "disk/deploy",
            Cause::ForeignOwner,
        ),
        (
            "chmod 1777 disk; ln -s ../bin disk/deploy; chown -h ops disk/deploy",
            "disk/deploy",
            Cause::ForeignOwner,
        ),
        // The world-writable directory is in the middle of a chain of symlinks.
        (
            "mkdir -m 777 open; ln -s ../bin open/link; ln -s $PWD/open/link disk/deploy",
            "open",
            Cause::WritableByOthers,
        ),
    ] {
        let Some(host) = Host::with_root() else { return };
        host.sh(prepare);
        let files = "find . ! -name lock | sort";
        let (before, mut serve) = (host.sh(files), host.connect());
        let location = host.path(location).display().to_string();
        let problem = DirectoryProblem { directory: Directory::Deploy, location, cause };
        let installed = serve.lock("ann").and_then(|()| serve.put(PutTarget::Release, &binary("")));
        assert_eq!(installed, Err(Failure::DirectoryProblem(problem)), "{prepare}");
        assert_eq!(host.sh(files), before, "{prepare}");
    }
}

#[test]
#[ignore = "needs root"]
fn root_does_not_chown_a_data_directory_that_is_in_use_or_replaceable() {
    for (prepare, cause) in [
        ("mkdir -p other/data; touch other/data/file", Cause::DataOwnedByOtherAccount),
        ("mkdir -p other/data; chown outsider other/data", Cause::DataOwnedByOtherAccount),
        ("mkdir -m 777 other", Cause::WritableByOthers),
        ("mkdir other; chown paxos other; ln -s ../vault other/data", Cause::ForeignOwner),
        (
            "mkdir -m 1777 other; ln -s ../vault other/data; chown -h paxos other/data",
            Cause::ForeignOwner,
        ),
    ] {
        let Some(mut host) = Host::with_root() else { return };
        host.data = host.path("other/data");
        host.sh(&format!("mkdir -m 711 vault; {prepare}"));
        let before = snapshot(&host, "other vault");
        let rejected = host.locked().try_ask(Format);
        assert_eq!(snapshot(&host, "other vault"), before, "{prepare}");
        let is_expected =
            matches!(&rejected, Err(Failure::DirectoryProblem(it)) if it.cause == cause);
        assert!(is_expected, "{prepare}: {rejected:?}");
    }
}

fn bootstrap(host: &Host, account: &str) -> Result<(), Failure> {
    let mut command = host.command();
    let mut serve = Serve::start(command.args(["serve", "login"]).args([&host.deploy, &host.data]));
    let keys = vec!["ssh-ed25519 AAAA me".to_owned()];
    serve.try_ask(Bootstrap { account: account.to_owned(), keys })
}

#[test]
#[ignore = "needs root"]
fn root_drops_privileges_in_bootstrapped_directories() {
    let Some(host) = Host::with_root() else { return };
    for _ in 0..2 {
        bootstrap(&host, "ops").unwrap();
    }
    assert_eq!(host.read("ops/.ssh/authorized_keys"), "ssh-ed25519 AAAA me\n");
    let (mut serve, _) = host.up();
    assert_eq!(serve.ask(SURVEY).user, "ops");
    assert_eq!(host.sh("find disk/* ops ! -user ops"), "");
    let mut login = host.command();
    login.uid(OPS).gid(OPS).args(["serve", "owner"]).args([&host.deploy, &host.data]);
    assert!(Serve::start(&mut login).ask(SURVEY).process.is_some());
}

#[test]
#[ignore = "needs root"]
fn bootstrap_for_the_wrong_account_changes_nothing() {
    for prepare in [
        "mkdir disk/data; chown outsider disk/data",
        "mkdir disk/deploy; touch disk/deploy/state.json",
        "mkdir disk/data; touch disk/data/identity",
        "ln -s ../bin disk/data",
        "chown outsider disk",
    ] {
        let Some(host) = Host::with_root() else { return };
        host.sh(prepare);
        let files = "find . -printf '%p %U %m\\n'";
        let before = host.sh(files);
        // The second account does not exist, and the request must be rejected before it is created.
        for account in ["ops", "typo"] {
            let failure = bootstrap(&host, account).unwrap_err();
            assert!(failure.to_string().contains("an account other than"), "{prepare}: {failure}");
        }
        assert_eq!(host.sh(files), before, "{prepare}");
    }
}

#[test]
#[ignore = "needs root"]
fn bootstrap_does_not_follow_the_accounts_symlinks() {
    for prepare in [
        "ln -s ../vault ops/.ssh",
        "mkdir ops/.ssh; ln -s ../../vault/file ops/.ssh/authorized_keys",
        "chown ops disk; ln -s ../vault disk/data",
        "chmod 1777 disk; ln -s ../vault disk/deploy; chown -h ops disk/deploy",
    ] {
        let Some(host) = Host::with_root() else { return };
        host.sh(&format!("mkdir -m 711 vault; touch vault/file; {prepare}"));
        let before = snapshot(&host, "vault");
        bootstrap(&host, "ops").unwrap_err();
        assert_eq!(snapshot(&host, "vault"), before, "{prepare}");
    }
}

#[test]
#[ignore = "needs root"]
fn restricted_parent_of_the_data_directory_is_reported_unless_the_node_has_access() {
    let Some(mut host) = Host::with_root() else { return };
    host.sh("mkdir -p srv/inner && chmod 750 srv && ln -s ../srv/inner disk/link");
    let location = host.path("srv").display().to_string();
    let closed =
        [DirectoryProblem { directory: Directory::Data, location, cause: Cause::Inaccessible }];
    for data in ["srv/inner/data", "disk/link/data"] {
        host.data = host.path(data);
        assert_eq!(host.connect().ask(SURVEY).problems, closed, "{data}");
    }
    host.sh(&format!("chgrp {PAXOS} srv"));
    assert_eq!(host.connect().ask(SURVEY).problems, []);
    // Remove the node's account, as on a host before the first `up`.
    host.sh("chgrp 0 srv; grep -v ^paxos: passwd > others; cat others > passwd");
    assert_eq!(host.connect().ask(SURVEY).problems, closed);
}
