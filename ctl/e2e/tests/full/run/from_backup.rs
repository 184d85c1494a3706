//! `paxosctl run --from` keeps a backup's data private.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::lines_until;
use crate::lab_harness::CommandOutput;
use crate::make_target::free_base_port;
use ctl::local::ports::listening_process;
use ctl::local::{ChildProcess, spawn_child};
use e2e::binaries::paxosctl_binary;
use e2e::local_cluster::{TIMEOUT, User, request_snapshot, start_with_users};
use rustix::process::{Pid, Signal, kill_process};
use test_support::wait::blocking::until;

const PASSWORD: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// Sends commands, and returns the first line of the reply to the last one.
fn ask(address: &str, commands: &[&str]) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all((commands.join("\r\n") + "\r\n").as_bytes()).unwrap();
    let reply = BufReader::new(stream).lines().nth(commands.len() - 1);
    reply.map_or("closed".to_owned(), Result::unwrap)
}

/// Returns a directory that holds `old.paxos`: a backup with one key, and a user with `PASSWORD`.
async fn home_with_backup() -> tempfile::TempDir {
    let user = User { name: "app", password: PASSWORD, rules: "~* +@all" };
    let mut cluster = start_with_users(1, &[user]).await;
    let address = cluster.client_addresses().remove(0);
    assert_eq!(ask(&address, &[&format!("AUTH app {PASSWORD}"), "SET city Gouda"]), "+OK");
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    request_snapshot(&cluster, 1).await;
    let (home, snapshots) =
        (tempfile::tempdir().unwrap(), cluster.node(1).data_dir().join("snapshots"));
    until("the snapshot is written", || {
        let mut files = fs::read_dir(&snapshots).unwrap().map(|entry| entry.unwrap().path());
        let snapshot = files.find(|path| path.extension().is_none() && !path.ends_with("lock"));
        snapshot.is_some_and(|path| fs::copy(path, home.path().join("old.paxos")).is_ok())
    });
    home
}

/// Starts `run --from old.paxos`, and waits until it serves the backup. Returns its directory too.
pub(crate) fn serve(home: &Path, port: u16) -> (ChildProcess, PathBuf) {
    let mut run = Command::new(paxosctl_binary());
    run.args(["run", "--from", "old.paxos", "--base-port", &port.to_string()]).current_dir(home);
    run.stdout(Stdio::null()).stderr(Stdio::piped());
    let mut run = spawn_child(run).unwrap();
    let banner = lines_until(&mut BufReader::new(run.0.stderr.as_mut().unwrap()), "data and logs");
    let dir = PathBuf::from(banner.rsplit_once("data and logs: ").unwrap().1.trim());
    paxosctl(&dir, "status --wait healthy --timeout 300s").expect(0);
    (run, dir)
}

fn paxosctl(dir: &Path, line: &str) -> CommandOutput {
    let mut command = Command::new(paxosctl_binary());
    CommandOutput::of(command.arg("-i").arg(dir).args(line.split(' ')).output().unwrap())
}

#[tokio::test]
async fn backup_is_served_only_with_a_password_that_other_accounts_cannot_read() {
    let (home, port) = (home_with_backup().await, free_base_port());
    let (run, dir) = serve(home.path(), port);
    let (_, node) = listening_process(([127, 0, 0, 1], port).into()).unwrap();
    for pid in [run.0.id(), node] {
        let filter = fs::read_to_string(format!("/proc/{pid}/coredump_filter")).unwrap();
        assert_eq!(filter.trim(), "00000000", "a piped core dump would contain the data");
    }
    for address in [port, port + 3].map(|port| format!("127.0.0.1:{port}")) {
        assert!(ask(&address, &["EXISTS city"]).starts_with("-NOAUTH"));
        assert!(ask(&address, &[&format!("AUTH app {PASSWORD}")]).starts_with("-WRONGPASS"));
        let password = fs::read_to_string(dir.join("password")).unwrap();
        assert_eq!(ask(&address, &[&format!("AUTH {password}"), "EXISTS city"]), ":1");
    }
    assert_eq!(paxosctl(&dir, "call GET city").expect(0).stdout, "Gouda\n");
    paxosctl(&dir, "user list").expect(0).prints("default").never_prints("open");
    let node = config::NodeConfig::load(dir.join("n1/node.toml")).unwrap();
    assert_eq!(node.security.peers, config::PeerSecurity::Tls, "anyone could join as a peer");
    assert_eq!(dir.parent().unwrap().metadata().unwrap().permissions().mode() & 0o777, 0o700);
}

#[tokio::test]
async fn backup_leaves_no_copy_and_keeps_the_previous_run_however_it_exits() {
    const TMPFS: rustix::fs::FsWord = 0x0102_1994;
    let home = home_with_backup().await;
    for signal in [Signal::INT, Signal::KILL] {
        let port = free_base_port();
        let previous = home.path().join(format!(".run/{port}"));
        fs::create_dir_all(&previous).unwrap();
        fs::write(previous.join("members.toml"), "of the previous run").unwrap();
        let (mut run, dir) = serve(home.path(), port);
        assert_eq!(rustix::fs::statfs(&dir).unwrap().f_type, TMPFS);
        kill_process(Pid::from_child(&run.0), signal).unwrap();
        run.0.wait().unwrap();
        until("the data is removed", || !dir.parent().unwrap().exists());
        assert_eq!(fs::read_dir(&previous).unwrap().count(), 1);
        assert_eq!(fs::read(previous.join("members.toml")).unwrap(), b"of the previous run");
    }
}
