//! Tests against a real sshd on this machine: successful commands, failed connections, error
//! messages, and `deploy` steps that need a host.

mod unconfirmed_deployments;

use std::fs;
use std::io::Write;
use std::net::{Shutdown, TcpListener};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use deploy::Kind;
use deploy::execute::locking::Locking;
use deploy::progress::Progress;
use deploy::protocol::{
    Exec, Output, PutTarget, ReadClock, ReadLogs, TakeLock, TextFile, WriteFile,
};
use deploy::remote::fleet::Fleet;
use deploy::remote::ssh::known_hosts::{State, examine};
use deploy::remote::ssh::{Destination, HostKeys, Session};
use e2e::sshd::{Sshd, await_file, free_port, keygen};

async fn exec(session: &Session, line: &str, seconds: u64) -> deploy::Result<Output> {
    session.call("run a command", Exec { line: line.to_owned(), as_node: false, seconds }).await
}

#[tokio::test]
async fn script_runs_and_reports_its_exit_status() {
    let Some(sshd) = Sshd::start() else { return };
    let session = Session::connect(&sshd.trusted()).await.unwrap();
    let output = exec(&session, "echo hello; cat; echo oops >&2; exit 3", 60).await.unwrap();
    assert_eq!((output.status, output.stdout.as_str()), (3, "hello\n"));
    assert_eq!(output.stderr, "oops\n");
}

/// The connection must stay open while idle: ssh would normally exit after ten idle seconds, but a
/// user may take longer than that to answer a prompt.
#[tokio::test]
async fn idle_connection_stays_open_until_it_is_dropped() {
    let Some(sshd) = Sshd::start() else { return };
    let session = Session::connect(&sshd.trusted()).await.unwrap();
    tokio::time::sleep(Duration::from_secs(12)).await;
    session.call("use the connection", ReadClock).await.unwrap();
    assert!(sshd.clients() > 0);
    drop(session);
    sshd.await_no_clients().await;
}

#[tokio::test]
async fn new_key_is_accepted_only_if_it_is_recorded() {
    let Some(sshd) = Sshd::start() else { return };
    let mut host = sshd.destination();
    host.ssh.host_keys = HostKeys::AcceptNew;
    host.ssh.known_hosts = sshd.directory.path().join("missing/known_hosts");
    Session::connect(&host).await.unwrap();
    assert!(fs::read_to_string(&host.ssh.known_hosts).unwrap().contains("ssh-"));
    let other = fs::read_to_string(sshd.directory.path().join("user_key.pub")).unwrap();
    fs::write(&host.ssh.known_hosts, format!("@revoked * {other}")).unwrap();
    Session::connect(&host).await.unwrap();
    host.ssh.known_hosts = sshd.directory.path().join("user_key/known_hosts");
    assert!(Session::connect(&host).await.unwrap_err().headline.contains("cannot record"));
}

/// If `known_hosts` has any line for the host, an unknown key must be rejected. In each of these
/// cases, ssh itself would accept the key as new.
#[tokio::test]
async fn key_is_not_new_if_the_host_has_any_line() {
    let Some(sshd) = Sshd::start() else { return };
    let mut host = sshd.destination();
    host.ssh.host_keys = HostKeys::AcceptNew;
    let other = fs::read_to_string(sshd.directory.path().join("user_key.pub")).unwrap();
    let (address, port) = (&host.address, host.ssh.port.unwrap());
    for line in [
        format!("@cert-authority [{address}]:{port} {other}"),
        format!("[{address}]:{port} ssh-future AAAA\n"),
        format!("{address} {other}"),
    ] {
        fs::write(&host.ssh.known_hosts, &line).unwrap();
        assert!(Session::connect(&host).await.is_err(), "{line}");
        assert_eq!(fs::read_to_string(&host.ssh.known_hosts).unwrap(), line);
    }
}

#[tokio::test]
async fn concurrent_requests_get_their_own_responses() {
    let Some(sshd) = Sshd::start() else { return };
    let session = Session::connect(&sshd.trusted()).await.unwrap();
    let mut commands = tokio::task::JoinSet::new();
    for (number, session) in vec![session; 14].into_iter().enumerate() {
        commands.spawn(async move {
            let output = exec(&session, &format!("echo {number}"), 60).await.unwrap();
            assert_eq!(output.stdout.trim(), number.to_string());
        });
    }
    commands.join_all().await;
}

#[tokio::test]
async fn response_to_a_dropped_request_is_not_taken_for_the_next_one() {
    let Some(sshd) = Sshd::start() else { return };
    let session = Session::connect(&sshd.trusted()).await.unwrap();
    let begun = sshd.directory.path().join("begun");
    let line = format!("touch {}; sleep 2; echo first", begun.display());
    tokio::select! {
        _ = exec(&session, &line, 60) => {}
        () = await_file(&begun) => {}
    }
    assert_eq!(exec(&session, "echo second", 60).await.unwrap().stdout, "second\n");
}

#[tokio::test]
async fn silent_followed_log_does_not_keep_ssh_running() {
    let Some(sshd) = Sshd::start() else { return };
    sshd.create_node_dirs("n1");
    let session = Session::connect(&sshd.trusted()).await.unwrap();
    let request = ReadLogs { lines: 1, follows: true, ..ReadLogs::default() };
    let followed = session.follow("follow", request, |_| ());
    tokio::time::timeout(Duration::from_millis(500), followed).await.unwrap_err();
    drop(session);
    sshd.await_no_clients().await;
}

#[tokio::test]
async fn unresponsive_host_times_out() {
    let Some(sshd) = Sshd::start() else { return };
    let session = Session::connect(&sshd.trusted()).await.unwrap();
    let pid = exec(&session, "echo $PPID", 60).await.unwrap().stdout;
    let signal = |name| Command::new("kill").args([name, pid.trim()]).status().unwrap().success();
    assert!(signal("-STOP"));
    let response = exec(&session, "true", 0).await;
    assert!(signal("-KILL"));
    let error = response.unwrap_err();
    assert!(error.kind == Kind::Ssh && error.causes.len() == 1, "{error:?}");
    assert!(error.causes[0].to_string().contains("did not respond within"), "{error:?}");
}

#[tokio::test]
async fn key_scan_leaves_no_connection() {
    let Some(sshd) = Sshd::start() else { return };
    examine(&sshd.destination()).await.unwrap();
    sshd.await_no_clients().await;
}

#[tokio::test]
async fn endless_response_from_a_host_is_rejected() {
    let Some(sshd) = Sshd::start() else { return };
    let session = Session::connect(&sshd.trusted()).await.unwrap();
    let error = exec(&session, "yes", 60).await.unwrap_err();
    assert_eq!(error.causes, ["the command produced more than 16 MiB of output".into()]);
    // This command floods the stdout of `paxos-host`, which is the ssh connection, as a malicious
    // host would.
    let error = exec(&session, "cat /dev/zero > /proc/$PPID/fd/1", 60).await.unwrap_err();
    assert_eq!(error.causes, ["the host's response exceeds 16384 KiB".into()]);
}

/// Before the key exchange, the server sends packets of an unknown type. ssh logs a line for each.
#[tokio::test]
async fn long_ssh_log_is_truncated_in_the_error() {
    let Some(sshd) = Sshd::start() else { return };
    let (listener, mut host) = (TcpListener::bind("127.0.0.1:0").unwrap(), sshd.trusted());
    host.ssh.port = Some(listener.local_addr().unwrap().port());
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let packet = [0, 0, 0, 12, 10, 15, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        stream.write_all(&[&b"SSH-2.0-x\r\n"[..], &packet.repeat(1_000)].concat()).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let _ = std::io::copy(&mut stream, &mut std::io::sink());
    });
    let trace = Session::connect(&host)
        .await
        .unwrap_err()
        .causes
        .iter()
        .map(ToString::to_string)
        .collect::<String>();
    assert!(trace.contains("type 15") && trace.len() <= 4 << 10, "{trace}");
}

#[tokio::test]
async fn pitfall_95_remote_command_ends_at_its_timeout() {
    let Some(sshd) = Sshd::start() else { return };
    let session = Session::connect(&sshd.trusted()).await.unwrap();
    let pid_file = sshd.directory.path().join("sleeper");
    let script = format!("echo $$ > {}; exec sleep 900", pid_file.display());
    let error = exec(&session, &script, 2).await.unwrap_err();
    assert_eq!(error.kind, Kind::Remote);
    let pid = fs::read_to_string(&pid_file).unwrap();
    let binary = format!("/proc/{}/exe", pid.trim());
    test_support::wait::until("the remote command exits", async || !Path::new(&binary).exists())
        .await;
}

/// A `paxosctl` command is killed while one of its requests is still modifying the host. The next
/// command must wait for that request to finish. Later requests from the killed command must have
/// no effect.
#[tokio::test]
async fn pitfall_95_requests_of_a_killed_command_do_not_disturb_the_next_one() {
    let Some(sshd) = Sshd::start() else { return };
    let (inventory, killed) = sshd.hosts(&["deploy"]).await;
    let (_, next) = sshd.hosts(&["deploy"]).await;
    let trace = sshd.directory.path().join("said");
    let say = |word: &str| format!("echo {word} >> {}", trace.display());
    // The first command's request blocks until the second command reports that it is waiting for
    // that request.
    let waits = sshd.directory.path().join("waits");
    let (begin, end, path) = (say("begin"), say("end"), waits.display());
    let line = format!("{begin}; until [ -e {path} ]; do sleep 0.05; done; {end}");
    let silent = Progress::new(|_| ());
    let locking = |command| Locking {
        inventory: &inventory,
        operator: "ann",
        command,
        deadline: None,
        progress: &silent,
    };
    let (first, second_command) = (locking("first"), locking("second"));
    let first = first
        .run_now(&killed, async |fleet: &Fleet| exec(&fleet.members[0].session, &line, 120).await);
    // `select!` drops the first command as soon as its request has started.
    tokio::select! {
        _ = first => panic!("the request ended too early"),
        () = await_file(&trace) => {}
    }
    test_support::wait::until("a free lock", async || {
        deploy::remote::lock::active_holder(&next).await.is_none()
    })
    .await;
    let progress = Progress::new(move |_| fs::write(&waits, "").unwrap());
    deploy::remote::lock::await_last_requests(&next, &progress).await;
    let second = async |fleet: &Fleet| {
        exec(&fleet.members[0].session, &say("second"), 60).await?;
        let late = WriteFile { file: TextFile::Wiping, text: Some(String::new()) };
        Ok(killed.members[0].session.call("change the host", late).await.unwrap_err())
    };
    let (_, error) = second_command.run_now(&next, second).await.unwrap();
    assert_eq!(error.kind, Kind::Lock);
    assert_eq!(fs::read_to_string(&trace).unwrap(), "begin\nend\nsecond\n");
}

/// n2's deploy directory is not writable. A command that skips n2 must still be able to modify n1.
#[tokio::test]
async fn host_without_a_writable_directory_can_be_skipped() {
    let Some(sshd) = Sshd::start() else { return };
    let path = |name: &str| sshd.directory.path().join(name);
    fs::create_dir(path("n1")).unwrap();
    let (inventory, _) = sshd.hosts(&["n1", "n2"]).await;
    let mut hosts = inventory.hosts.clone();
    // No user can create a file in /sys/kernel, not even root.
    hosts[1].deploy_dir = "/sys/kernel/paxos".into();
    let destination = |host: &hosts::Host| Destination::of(&inventory, host);
    let mut fleet = deploy::remote::fleet::connect(&Vec::from_iter(&hosts), 2, destination).await;
    let errors = deploy::remote::lock::skip_unwritable(&mut fleet).await;
    assert_eq!((fleet.members.len(), errors.len()), (1, 1), "{errors:?}");
    assert_eq!(errors[0].host.as_deref(), Some("n2"));
    assert!(errors[0].to_string().contains("/sys"), "{errors:?}");
    assert!(fs::read_dir(path("n1")).unwrap().next().is_none(), "the check left a file behind");
}

#[tokio::test]
async fn uploads_are_atomic() {
    let Some(sshd) = Sshd::start() else { return };
    sshd.create_node_dirs("n1");
    let session = Session::connect(&sshd.trusted()).await.unwrap();
    session.call("take the lock", TakeLock(Default::default())).await.unwrap();
    let clear = deploy::protocol::ClearRecovery { keeps_dir: true };
    session.call("create the directory", clear).await.unwrap();
    let source = sshd.directory.path().join("source");
    let target = sshd.directory.path().join("n1-data").join(deploy::layout::recovered_log(2));
    let upload = async |bytes: &[u8], expected: &[u8]| {
        fs::write(&source, bytes).unwrap();
        let digest = deploy::digest::of_bytes(expected);
        session
            .upload("copy", &source, PutTarget::RecoveredLog { id: 2 }, &digest, &|_, _| {})
            .await
    };
    upload(b"one", b"one").await.unwrap();
    let long = vec![7; 3_000_000];
    assert_eq!(upload(&long, b"something else").await.unwrap_err().kind, Kind::Remote);
    assert_eq!(fs::read(&target).unwrap(), b"one", "a bad copy replaced a good file");
    upload(&long, &long).await.unwrap();
    assert!(fs::read(&target).unwrap() == long);
    assert_eq!(fs::read_dir(target.parent().unwrap()).unwrap().count(), 1);
}

#[tokio::test]
async fn pitfall_93_a_host_key_must_be_known() {
    let Some(sshd) = Sshd::start() else { return };
    let unknown = sshd.destination();
    let error = Session::connect(&unknown).await.unwrap_err();
    assert_eq!(error.kind, Kind::Ssh);
    assert!(error.advice().to_string().contains("paxosctl check --trust -n n1"), "{error:?}");

    let keys = examine(&unknown).await.unwrap();
    assert_eq!(Vec::from_iter(keys.iter().map(|key| key.state)), [State::New]);
    assert!(!unknown.ssh.known_hosts.exists(), "a scan must not record anything");
    fs::write(&unknown.ssh.known_hosts, format!("{}\n", keys[0].line)).unwrap();
    Session::connect(&unknown).await.unwrap();

    // Record a different key, as if the host key had changed.
    let other = sshd.directory.path().join("other_key");
    keygen(&other);
    let text = fs::read_to_string(other.with_extension("pub")).unwrap();
    let key = text.split_whitespace().take(2).collect::<Vec<_>>().join(" ");
    fs::write(&unknown.ssh.known_hosts, format!("[127.0.0.1]:{} {key}\n", sshd.port)).unwrap();
    let error = Session::connect(&unknown).await.unwrap_err();
    assert!(
        error
            .causes
            .iter()
            .any(|cause| cause.to_string().contains("key differs from the recorded one")),
        "{error:?}"
    );
    assert!(error.advice().to_string().contains("--replace"), "{error:?}");
}

#[tokio::test]
async fn failed_connections_suggest_a_remedy() {
    let Some(sshd) = Sshd::start() else { return };
    let mut outsider = sshd.trusted();
    let key = sshd.directory.path().join("outsider");
    keygen(&key);
    outsider.ssh.identity_file = Some(key);
    let error = Session::connect(&outsider).await.unwrap_err();
    assert!(error.advice().to_string().contains("ssh-agent"), "{error:?}");

    let encrypted = sshd.trusted();
    let mut encrypt = Command::new("ssh-keygen");
    encrypt.args(["-p", "-N", "a passphrase", "-f"]).arg(sshd.directory.path().join("user_key"));
    assert!(encrypt.output().unwrap().status.success());
    let hint = Session::connect(&encrypted).await.unwrap_err().advice().to_string();
    assert!(hint.contains("passphrase") && hint.contains("`ssh-add`"), "{hint}");

    let mut nobody = sshd.trusted();
    nobody.ssh.port = Some(free_port());
    let error = Session::connect(&nobody).await.unwrap_err();
    assert!(error.causes[0].to_string().contains("refused"), "{error:?}");
}

/// An inventory value may contain options or line breaks. It must not be able to inject an ssh
/// option, because options can run commands on this machine.
#[tokio::test]
async fn destination_cannot_run_code_on_this_machine() {
    let Some(sshd) = Sshd::start() else { return };
    let mark = sshd.directory.path().join("mark");
    let run = format!("ProxyCommand touch {}", mark.display());
    let trusted = sshd.trusted();
    let dial = |change: &dyn Fn(&mut Destination)| {
        let mut malicious = trusted.clone();
        change(&mut malicious);
        malicious
    };
    let destinations = [
        dial(&|malicious| malicious.address = format!("-o{run}")),
        dial(&|malicious| malicious.address = format!("127.0.0.1\n{run}")),
        dial(&|malicious| malicious.ssh.user = Some(format!("-o{run}"))),
        dial(&|malicious| malicious.ssh.jump = vec![format!("-o{run}")]),
        dial(&|malicious| malicious.ssh.known_hosts = format!("/tmp/x\"\n{run}\n#").into()),
        dial(&|malicious| malicious.ssh.identity_file = Some(format!("/tmp/x\"\n{run}\n#").into())),
    ];
    for malicious in destinations {
        let error = Session::connect(&malicious).await.unwrap_err();
        assert_eq!(error.kind, Kind::Usage, "{error}");
        assert!(examine(&malicious).await.is_err());
        assert!(!mark.exists(), "{malicious:?} ran a command here");
    }
}

#[tokio::test]
async fn percent_sign_in_a_path_is_not_expanded() {
    let Some(sshd) = Sshd::start() else { return };
    let mut odd = sshd.trusted();
    let moved = sshd.directory.path().join("100%known %h");
    fs::rename(&odd.ssh.known_hosts, &moved).unwrap();
    odd.ssh.known_hosts = moved;
    let moved = sshd.directory.path().join("100%key %h");
    fs::rename(odd.ssh.identity_file.replace(moved.clone()).unwrap(), moved).unwrap();
    Session::connect(&odd).await.unwrap();
}
