//! Runs the loader dialog against the shells installed on this machine, started the way sshd would
//! start them.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::LazyLock;

use tokio::io::{AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use super::*;
use crate::remote::ssh::sudo;

const MARKER: &str = "paxosctl-0123";

/// A login profile that interferes with commands in every known way: it prints text, reads stdin,
/// and changes the working directory, the locale and `PATH`.
const PROFILE: &str = "echo welcome; echo to stderr >&2; read answer; cd /; umask 077\n\
    alias sh=false; LANG=de_DE.UTF-8; LC_ALL=tr_TR.UTF-8; PATH=/nonexistent\n\
    CDPATH=/usr; export LANG LC_ALL PATH CDPATH; set -u; trap 'echo bye' EXIT; printf 'no end'\n";

/// A fake sudo. If the file `password` exists, it prompts for the password stored there. Like PAM,
/// it counts wrong and missing passwords, in the file `failures`.
const SUDO: &str = r#"#!/bin/sh
if [ "$1" = -n ]; then
  [ ! -e "$HOME/password" ] || { echo "sudo: a password is required" >&2; exit 1; }
  exit 0
fi
while [ -e "$HOME/password" ]; do
  printf %s "$3" >&2; read -r typed
  [ "$typed" != "$(cat "$HOME/password")" ] || break
  printf x >> "$HOME/failures"
  [ "$(cat "$HOME/failures")" != xxx ] || { echo "sudo: 3 incorrect password attempts" >&2; exit 1; }
  echo "Sorry, try again." >&2
done
[ ! -e "$HOME/forbidden" ] || { echo "ops is not in the sudoers file" >&2; exit 1; }
echo used >> "$HOME/sudo.log"; shift 3; exec "$@"
"#;

struct Host {
    home: tempfile::TempDir,
    destination: Destination,
    /// The uid to log in as, if it differs from the test's own.
    uid: Option<u32>,
    is_distant: bool,
}

#[derive(Debug)]
struct Login {
    to: ChildStdin,
    from: BufReader<ChildStdout>,
    _shell: Child,
}

impl Host {
    fn new() -> Host {
        let home = tempfile::tempdir().unwrap();
        fs::set_permissions(&home, PermissionsExt::from_mode(0o777)).unwrap();
        fs::create_dir(home.path().join("bin")).unwrap();
        let text =
            "schema = 1\ncluster.name = \"a\"\n[[host]]\nname = \"n1\"\nid = 1\naddress = \"a\"";
        let inventory = hosts::parse(text, "a.toml", home.path()).unwrap();
        let destination = Destination {
            deploy_dir: home.path().join("it's $HOME"),
            data_dir: home.path().join("data"),
            binary: hosts::Binary::File(binary()),
            // In a user namespace no directory is owned by root, so `Privileges::Owner` would be
            // rejected.
            privileges: Privileges::Login,
            ..Destination::of(&inventory, &inventory.hosts[0])
        };
        Host { home, destination, uid: None, is_distant: false }
    }

    /// Returns a host whose ssh user is not root and cannot create the node's directories.
    fn with_sudo() -> Host {
        let mut host = Host::new();
        host.uid = rustix::process::geteuid().is_root().then_some(65_534);
        host.destination.deploy_dir = "/no/such/deploy".into();
        host.write("bin/sudo", SUDO.as_bytes());
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        fs::write(self.path(name), bytes).unwrap();
        fs::set_permissions(self.path(name), PermissionsExt::from_mode(0o755)).unwrap();
    }

    async fn log_in(&self, shell: &[&str]) -> Result<Login> {
        let mut command = Command::new(shell[0]);
        command.args(&shell[1..]).args(["-c", &login_command(MARKER)]).current_dir("/");
        let path = format!("{}:/usr/bin:/bin", self.path("bin").display());
        command.env_clear().env("HOME", self.home.path()).env("PATH", path);
        if shell == ["bash"] {
            command.env("BASH_ENV", self.path(".bashrc"));
        }
        if let Some(uid) = self.uid {
            command.uid(uid).gid(uid);
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut shell = command.spawn().unwrap();
        let mut to = shell.stdin.take().unwrap();
        let mut from = BufReader::new(shell.stdout.take().unwrap());
        let loader = Loader::new(&self.destination, MARKER, &mut to, &mut from);
        let nearby_round_trip = if self.is_distant { Duration::ZERO } else { Duration::MAX };
        Loader { nearby_round_trip, ..loader }.load().await?;
        Ok(Login { to, from, _shell: shell })
    }
}

impl Login {
    /// Asks `paxos-host` to run a shell command, and returns the response.
    async fn exec(&mut self, line: &str) -> String {
        let request =
            serde_json::json!({ "Exec": { "line": line, "as_node": false, "seconds": 60 } });
        self.to.write_all(format!("{request}\n").as_bytes()).await.unwrap();
        read_line(&mut self.from, 4096).await.unwrap().unwrap_or_default()
    }

    /// Returns a response that contains the path and arguments of the running `paxos-host`.
    async fn binary(&mut self) -> String {
        self.exec("readlink /proc/$PPID/exe; cat /proc/$PPID/cmdline").await
    }
}

/// Returns the path of an up-to-date `paxos-host`.
fn binary() -> PathBuf {
    static DIR: LazyLock<PathBuf> = LazyLock::new(|| test_support::cargo::build(&["paxos-host"]));
    DIR.join("paxos-host")
}

fn works(words: &[&str]) -> bool {
    let output = std::process::Command::new(words[0]).args(&words[1..]).output();
    output.is_ok_and(|output| output.status.success())
}

/// Runs `mounts` in a private mount namespace, then logs in. Returns `None` if this machine does
/// not permit that.
async fn log_in_after(host: &Host, mounts: &str) -> Option<Result<Login>> {
    if !works(&["unshare", "-rm", "sh", "-c", mounts]) {
        return None;
    }
    let line = format!("{mounts} && exec sh \"$@\"");
    Some(host.log_in(&["unshare", "-rm", "sh", "-c", &line, "sh"]).await)
}

#[tokio::test]
#[ignore = "needs sudo and other shells"]
async fn binary_starts_under_every_login_shell_and_profile() {
    assert!(!login_command(MARKER).contains(['!', '\\', '\n', '`']));
    let host = Host::new();
    host.write(".bashrc", PROFILE.as_bytes());
    host.write(".tcshrc", b"echo welcome\nalias sh false\n");
    for shell in ["bash", "rbash", "dash", "busybox sh", "fish", "tcsh", "csh", "zsh", "ksh"] {
        let shell = Vec::from_iter(shell.split(' '));
        if works(&[&shell[..], &["-c", "true"]].concat()) {
            let login = host.log_in(&shell).await;
            let output = login.unwrap_or_else(|error| panic!("{shell:?}: {error}")).binary().await;
            assert!(
                output.contains("(deleted)") && output.contains("it's $HOME"),
                "{shell:?}: {output}"
            );
        }
    }
}

#[tokio::test]
#[ignore = "needs sudo and other shells"]
async fn login_shell_that_runs_no_command_gets_a_clear_error() {
    let host = Host::new();
    host.write(".bashrc", b"echo this account is locked; exit\n");
    let error = host.log_in(&["bash"]).await.unwrap_err();
    assert!(error.to_string().contains("this account is locked"), "{error}");
    assert!(error.advice().to_string().contains("a normal login shell"));
}

#[tokio::test]
#[ignore = "needs sudo and other shells"]
async fn binary_starts_with_busybox_tools() {
    let Some(busybox) = ["/bin/busybox", "/usr/bin/busybox"].into_iter().find(|it| works(&[it]))
    else {
        return;
    };
    let host = Host::new();
    for tool in ["cat", "chmod", "dirname", "head", "mktemp", "rm", "sha256sum", "uname"] {
        symlink(busybox, host.path("bin").join(tool)).unwrap();
    }
    let runs_from = async |path: &str| {
        assert!(host.log_in(&["sh"]).await.unwrap().binary().await.contains(path));
        if let Some(login) = log_in_after(&host, &format!("mount --bind {busybox} /bin/sh")).await {
            assert!(login.unwrap().binary().await.contains(path));
        }
    };
    runs_from("(deleted)").await;
    let directory = &host.destination.deploy_dir;
    fs::create_dir_all(directory).unwrap();
    assert!(works(&["cp", binary().to_str().unwrap(), directory.to_str().unwrap()]));
    runs_from("$HOME/paxos-host").await;
}

#[tokio::test]
#[ignore = "needs sudo and other shells"]
async fn full_and_noexec_temporary_directories_are_skipped() {
    let host = Host { is_distant: true, ..Host::new() };
    let two = "mount -t tmpfs -o size=4k none /tmp && mount -t tmpfs -o noexec none /var/tmp";
    let mounts = format!("{two} && mount -t tmpfs none /dev/shm");
    let Some(login) = log_in_after(&host, &mounts).await else { return };
    let mut login = login.unwrap();
    assert!(login.binary().await.contains("/dev/shm/paxos-host."));
    assert!(login.exec("find /tmp /var/tmp /dev/shm -type f").await.contains(r#""stdout":"""#));

    let mounts = format!("{two} && mount -t tmpfs -o size=4k none /dev/shm && HOME=/tmp");
    let error = log_in_after(&host, &mounts).await.unwrap().unwrap_err();
    assert!(error.advice().to_string().contains("must have free space and allow execution"));
}

#[tokio::test]
#[ignore = "needs sudo and other shells"]
async fn installed_copy_runs_only_if_it_is_unchanged() {
    let host = Host::new();
    let directory = &host.destination.deploy_dir;
    fs::create_dir(directory).unwrap();
    assert!(works(&["cp", binary().to_str().unwrap(), directory.to_str().unwrap()]));
    assert!(host.log_in(&["sh"]).await.unwrap().binary().await.contains("$HOME/paxos-host"));
    fs::remove_file(directory.join("paxos-host")).unwrap();
    host.write("it's $HOME/paxos-host", b"#!/bin/sh\ntouch $HOME/has-run\n");
    assert!(host.log_in(&["sh"]).await.unwrap().binary().await.contains("(deleted)"));
    assert!(!host.path("has-run").exists());
}

/// Simulates an attack in which the node's account kills `paxos-host` during a transfer, so that
/// the shell would read the remaining data as commands. The attack is feasible because that account
/// can read the marker from the process list, and the data may come from another host.
#[tokio::test]
#[ignore = "needs sudo and other shells"]
async fn data_is_never_run_as_a_command() {
    let host = Host::new();
    let mut login = host.log_in(&["sh"]).await.unwrap();
    login.exec("kill -9 $PPID").await;
    let data = format!("touch $HOME/has-run\n{MARKER} touch $HOME/has-run\n").repeat(200);
    // Ignore the error: the write fails if the shell has already exited.
    let _ = login.to.write_all(data.as_bytes()).await;
    drop(login.to);
    let mut output = String::new();
    login.from.read_to_string(&mut output).await.unwrap();
    assert!(
        output.contains(&format!("{MARKER} ended")) && !host.path("has-run").exists(),
        "{output}"
    );
}

/// Without sudo, the ssh user would run binaries supplied by another account that made its
/// directories world-writable.
#[tokio::test]
#[ignore = "needs sudo and other shells"]
async fn world_writable_directories_of_another_account_require_sudo() {
    let mut host = Host::with_sudo();
    host.destination.deploy_dir = "/tmp".into();
    host.destination.data_dir = "/var/tmp".into();
    host.log_in(&["sh"]).await.unwrap();
    assert!(host.path("sudo.log").exists());
}

#[tokio::test]
#[ignore = "needs sudo and other shells"]
async fn sudo_is_used_only_if_the_login_needs_it_or_the_inventory_says_so() {
    for (owns_dirs, sudo, is_used) in [
        (false, None, true),
        (true, None, false),
        (true, Some(true), true),
        (false, Some(false), false),
    ] {
        let mut host = Host::with_sudo();
        host.destination.ssh.sudo = sudo;
        if owns_dirs {
            host.destination.deploy_dir = host.path("deploy");
        }
        assert!(host.log_in(&["sh"]).await.unwrap().binary().await.contains("serve"));
        assert_eq!(host.path("sudo.log").exists(), is_used, "{owns_dirs} {sudo:?}");
    }
}

#[tokio::test]
#[ignore = "needs sudo and other shells"]
async fn sudo_gets_the_password_once_and_its_rejection_is_explained() {
    let host = Host::with_sudo();
    let rejection = async || host.log_in(&["sh"]).await.unwrap_err().to_string();
    host.write("password", b"it's $ecret");
    assert!(rejection().await.contains("none was entered on a terminal"));
    sudo::set_prompt(|_| Some("it's $ecret".to_owned()));
    assert!(!host.log_in(&["sh"]).await.unwrap().binary().await.contains("ecret"));
    host.write("forbidden", b"");
    assert!(rejection().await.contains("not in the sudoers file"));
    host.write("password", b"another");
    assert!(!host.path("failures").exists());
    for _ in 0..2 {
        assert!(rejection().await.contains("sudo rejected the password"));
        assert_eq!(fs::read(host.path("failures")).unwrap(), b"xxx");
    }
}

#[test]
#[ignore = "needs sudo and other shells"]
fn sudo_rs_messages_are_recognized() {
    assert_eq!(
        SudoFailure::of("sudo: interactive authentication is required"),
        SudoFailure::NeedsPassword
    );
    let output = "sudo: maximum 3 incorrect authentication attempts";
    assert_eq!(SudoFailure::of(output), SudoFailure::WrongPassword);
}

#[tokio::test]
#[ignore = "needs sudo and other shells"]
async fn hostile_host_cannot_prolong_the_dialog_or_ask_for_a_password() {
    let mut host = Host::new();
    for (responses, expected) in [
        (format!("{MARKER} password\n"), "cannot start paxos-host"),
        (format!("{MARKER} needs-root\n").repeat(1_000), "cannot use sudo"),
        (format!("{GREETING} 0\x1b[2J\n"), "speaks protocol 0"),
        (
            format!("{MARKER} found sparc {}\n", "0".repeat(64)),
            "no paxos-host binary is available for this host",
        ),
        ("x".repeat(1 << 20), "response exceeds 256 KiB"),
    ] {
        let (mut sent, mut from) = (Vec::new(), responses.as_bytes());
        let loader = Loader::new(&host.destination, MARKER, &mut sent, &mut from);
        let output = loader.load().await.unwrap_err().to_string();
        assert!(output.contains(expected) && !output.contains('\x1b'), "{output}");
        assert!(!String::from_utf8(sent).unwrap().contains("ecret"));
    }
    host.destination.ssh.sudo = Some(false);
    let responses = format!("{MARKER} needs-root\n{MARKER} password\n");
    let mut sent = Vec::new();
    let error =
        Loader::new(&host.destination, MARKER, &mut sent, &mut responses.as_bytes()).load().await;
    assert!(error.unwrap_err().to_string().contains("cannot start paxos-host"));
    assert!(!String::from_utf8(sent).unwrap().contains("ecret"));
}
