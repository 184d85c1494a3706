//! Tests ssh logins to hosts: host keys, jump hosts and proxy commands.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::lab_harness::{CommandOutput, HEALTHY, Site, read_until};
use e2e::binaries::paxosctl_binary;
use test_support::wait::blocking::eventually;

/// Returns a command that runs its arguments with `config` in place of the system's ssh
/// configuration.
fn under_ssh_config(config: &Path) -> Command {
    let script = r#"mount --bind "$0" /etc/ssh/ssh_config && exec "$@""#;
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", script]).arg(config);
    command
}

fn with_ssh_config(config: &Path, inventory: &Path, args: &[&str]) -> CommandOutput {
    let mut command = under_ssh_config(config);
    CommandOutput::of(
        command.arg(paxosctl_binary()).arg("-i").arg(inventory).args(args).output().unwrap(),
    )
}

/// Runs `command` with an /etc/passwd in which root's home directory is `home`.
pub(crate) fn with_home(home: &Path, command: &Command) -> CommandOutput {
    let accounts = home.with_extension("passwd");
    fs::write(&accounts, format!("root:x:0:0::{}:/bin/sh\n", home.display())).unwrap();
    let mut unshare = Command::new("unshare");
    unshare
        .args(["--mount", "sh", "-c", r#"mount --bind "$0" /etc/passwd && exec "$@""#])
        .arg(accounts);
    unshare.arg(command.get_program()).args(command.get_args()).current_dir(home);
    unshare.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    CommandOutput::of(unshare.output().unwrap())
}

/// Every command rejects a host whose key has changed.
#[test]
#[ignore = "needs root"]
fn pitfall_93_changed_host_key_is_rejected_by_every_command() {
    let Some(site) = Site::new("swapped", 1) else { return };
    let inventory = &site.open_inventory();
    site.ctl(inventory, &["check"]).expect(0);
    // Replace the recorded key. To `paxosctl`, this looks like a host whose key has changed.
    let known_hosts = site.lab.known_hosts();
    let other = site.path("other");
    let made = std::process::Command::new("ssh-keygen")
        .args(["-q", "-t", "ed25519", "-N", "", "-f"])
        .arg(&other)
        .status();
    assert!(made.unwrap().success());
    let public = fs::read_to_string(other.with_extension("pub")).unwrap();
    let key: Vec<&str> = public.split_whitespace().take(2).collect();
    let text = fs::read_to_string(&known_hosts).unwrap();
    let subject = text.split_whitespace().next().unwrap();
    // The file has comments in Latin-1, which is not UTF-8.
    let (comment, line) = (b"# caf\xe9\n", format!("{subject} {}", key.join(" ")));
    fs::write(&known_hosts, [comment, line.as_bytes(), b" m\xfcller\n"].concat()).unwrap();
    let verbs: [&[&str]; 9] = [
        &["up", "--dry-run"],
        &["up"],
        &["stop", "--all", "--yes"],
        &["destroy"],
        &["logs"],
        &["exec", "true"],
        &["debug", "audit"],
        &["debug", "lock", "show"],
        &["check"],
    ];
    for verb in verbs {
        let output = site.ctl(inventory, verb).expect(3);
        assert!(
            format!("{}{}", output.stdout, output.stderr)
                .contains("key differs from the recorded one"),
            "{verb:?}"
        );
    }
    site.ctl(inventory, &["status", "-o", "wide"])
        .prints("key differs from the recorded one")
        .prints("unreachable");
    site.ctl(inventory, &["check", "--trust", "--yes"])
        .expect(3)
        .prints("CHANGED")
        .prints("--replace");
    site.ctl(inventory, &["check", "--trust", "--yes", "--replace"]).expect(0);
    let saved = fs::read(&known_hosts).unwrap();
    assert!(saved.starts_with(comment) && !saved.contains(&0xfc), "{}", saved.escape_ascii());

    // A newer version of ssh recorded a key of a type that this version does not know.
    fs::write(&known_hosts, [comment, subject.as_bytes(), b" ssh-future AAAA\n"].concat()).unwrap();
    site.ctl(inventory, &["check", "--trust", "--yes"]).expect(3).prints("CHANGED");
    site.ctl(inventory, &["check", "--trust", "--yes", "--replace"]).expect(0);
    assert_eq!(fs::read(&known_hosts).unwrap(), saved);

    // An attacker presents a key of a different type than the recorded one.
    let host_key = site.lab.dir().join("hosts/n1/etc/ssh_host_ed25519_key");
    fs::remove_file(&host_key).unwrap();
    let mut make = Command::new("ssh-keygen");
    make.args(["-q", "-t", "ecdsa", "-N", "", "-f"]).arg(&host_key);
    assert!(make.status().unwrap().success());
    site.lab.power_off("n1").unwrap();
    site.lab.power_on("n1").unwrap();
    site.ctl(inventory, &["check", "--trust", "--yes"])
        .expect(3)
        .prints("CHANGED")
        .prints("--replace");

    // The old key is recorded only in a file that the ssh configuration names as
    // `UserKnownHostsFile`.
    let (home, named) = (site.path("home"), site.path("named file"));
    let own_file = home.join(".ssh/known_hosts");
    fs::create_dir_all(home.join(".ssh")).unwrap();
    let at_home = |inventory: &Path, args: &[&str]| {
        with_home(&home, site.command(inventory, args).env("TMPDIR", "/nowhere"))
    };
    let trust = |args: &[&str]| at_home(inventory, args);
    let old = fs::read(&known_hosts).unwrap();
    fs::rename(&known_hosts, &named).unwrap();
    let config = format!("UserKnownHostsFile {named:?}\nForkAfterAuthentication yes");
    fs::write(home.join(".ssh/config"), config).unwrap();
    let accepting = inventory.with_file_name("accepting.toml");
    let text = fs::read_to_string(inventory).unwrap();
    let text = text.replace("[defaults.ssh]", "[defaults.ssh]\nhost_keys = \"accept-new\"");
    fs::write(&accepting, text).unwrap();
    at_home(&accepting, &["exec", "true"]).expect(3).prints("key differs from the recorded one");
    trust(&["check", "--trust", "--yes"]).expect(3).prints("CHANGED");
    assert!(!known_hosts.exists());
    trust(&["check", "--trust", "--yes", "--replace"]).expect(0);
    assert_eq!(fs::read(&named).unwrap(), comment, "ssh would accept the old key");
    fs::write(&known_hosts, old).unwrap();

    // The old key is only in the operator's own known_hosts file, with a hashed name.
    fs::rename(&known_hosts, &own_file).unwrap();
    let mut hash = Command::new("ssh-keygen");
    assert!(hash.args(["-q", "-H", "-f"]).arg(&own_file).output().unwrap().status.success());
    trust(&["check", "--trust", "--yes"]).expect(3).prints("CHANGED").prints("--replace");
    trust(&["check", "--trust", "--yes", "--replace"]).expect(0);
    assert_eq!(fs::read(&own_file).unwrap(), comment, "ssh would accept the old key");
    site.ctl(inventory, &["check"]).expect(0);

    // The ssh configuration pins a different key than the one in the default file.
    fs::rename(&known_hosts, &own_file).unwrap();
    fs::write(&named, &saved).unwrap();
    at_home(inventory, &["exec", "true"]).expect(3).prints("key differs from the recorded one");
    fs::rename(&own_file, &known_hosts).unwrap();

    // A new key alongside the recorded one does not count as a change, even though ssh prefers the
    // new key's type.
    let second_key = host_key.with_file_name("second_key");
    let mut make = Command::new("ssh-keygen");
    make.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&second_key);
    assert!(make.status().unwrap().success());
    let config = host_key.with_file_name("sshd_config");
    let text = fs::read_to_string(&config).unwrap();
    fs::write(&config, format!("HostKey /mnt/etc/second_key\n{text}")).unwrap();
    site.lab.power_off("n1").unwrap();
    site.lab.power_on("n1").unwrap();
    site.ctl(inventory, &["check", "--trust", "--yes"])
        .expect(0)
        .prints("already trusted")
        .prints("ecdsa");

    // Only the operator's `~/.ssh/known_hosts` has the host's key, listed after a key that the host
    // does not have. Only the correct key must be copied to the inventory's known_hosts file.
    let right = fs::read(&known_hosts).unwrap();
    fs::write(home.join(".ssh/config"), "").unwrap();
    fs::write(&own_file, [subject.as_bytes(), b" ssh-future AAAA\n", &right].concat()).unwrap();
    fs::remove_file(&known_hosts).unwrap();
    trust(&["check", "--trust"]).expect(0);
    assert_eq!(fs::read(&known_hosts).unwrap(), right);

    // The operator revokes the key.
    let revoked = site.path("revoked");
    fs::write(home.join(".ssh/config"), format!("RevokedHostKeys {revoked:?}")).unwrap();
    fs::write(&revoked, "").unwrap();
    let with_config = |args: &[&str]| with_ssh_config(&home.join(".ssh/config"), inventory, args);
    with_config(&["exec", "true"]).expect(0);
    fs::copy(host_key.with_extension("pub"), &revoked).unwrap();
    with_config(&["exec", "true"]).expect(3);

    // `paxosctl` cannot read the keys that ssh gets from a `KnownHostsCommand`, so `check --trust`
    // must fail.
    fs::write(home.join(".ssh/config"), "KnownHostsCommand /bin/true").unwrap();
    fs::rename(&known_hosts, &named).unwrap();
    with_config(&["check", "--trust", "--yes"]).expect(2).prints("KnownHostsCommand");
    fs::rename(&named, &known_hosts).unwrap();
}

mod long_runs {
    use super::*;

    /// n2 can be reached only through the jump host n1. All commands must connect to n2 through n1.
    #[test]
    #[ignore = "long run"]
    fn commands_work_through_a_jump_host() {
        let Some(site) = Site::new("bastion", 2) else { return };
        let inventory = &site.path("mine.toml");
        let text = fs::read_to_string(site.open_inventory()).unwrap();
        // n1 is only the jump host. The cluster consists of n2.
        let (head, hosts) = text.split_once("[[host]]").unwrap();
        let (_, rest) = hosts.split_once("[[host]]").unwrap();
        let ssh = format!("known_hosts = \"mine\"\njump = [\"root@{}\"]", site.address("n1"));
        let head = head.replace("known_hosts = \"known_hosts\"", &ssh);
        let text = format!("{head}[[host]]{rest}");
        fs::write(inventory, text).unwrap();
        fs::copy(site.lab.identity_file(), site.path("id_ed25519")).unwrap();

        site.ctl(inventory, &["up", "--dry-run"]).expect(3);
        unverified_hosts_get_no_sharing_or_forwarding(&site, inventory);
        jump_host_cannot_choose_another_hosts_key(&site, inventory);
        let output = site.ctl(inventory, &["check", "--trust", "--yes"]).expect(0);
        for host in ["n1", "n2"] {
            assert!(output.stdout.contains(&site.address(host)), "{}", output.stdout);
        }
        ctrl_c_does_not_close_the_connection(&site, inventory);
        site.ctl(inventory, &["up"]).expect(0);
        site.ctl(inventory, &HEALTHY).expect(0);
        killed_command_leaves_no_ssh(&site, inventory);
        assert!(site.lab.processes("n1", "paxos-node").unwrap().is_empty());
    }
}

fn jump_host_cannot_choose_another_hosts_key(site: &Site, inventory: &Path) {
    let [accepting, keys, of_jump, config] =
        ["accepting.toml", "keys", "of_jump", "ssh_config"].map(|name| site.path(name));
    let text = fs::read_to_string(inventory).unwrap();
    fs::write(&accepting, text.replace("\"mine\"", "\"keys\"\nhost_keys = \"accept-new\""))
        .unwrap();
    site.ctl(&accepting, &["exec", "true"]).expect(0);
    let lines = fs::read_to_string(&keys).unwrap();
    let [(jump, jump_key), (host, host_key)] =
        Vec::from_iter(lines.lines().flat_map(|line| line.split_once(' ')))[..]
    else {
        panic!("{lines}");
    };

    // The key of the jump host has changed.
    let changed = format!("{jump} {host_key}\n");
    fs::write(&keys, &changed).unwrap();
    site.ctl(&accepting, &["exec", "true"]).expect(3).prints("key differs from the recorded one");
    assert_eq!(fs::read_to_string(&keys).unwrap(), changed);

    // The target host's key has changed, and the known_hosts file configured for the jump host
    // trusts the new key for all names. The change must still be detected.
    fs::write(&keys, format!("{host} {jump_key}\n")).unwrap();
    fs::write(&of_jump, format!("* {jump_key}\n* {host_key}\n")).unwrap();
    fs::write(&config, format!("Host {jump}\nUserKnownHostsFile {of_jump:?}")).unwrap();
    with_ssh_config(&config, &accepting, &["exec", "true"])
        .expect(3)
        .prints("key differs from the recorded one");
    with_ssh_config(&config, &accepting, &["check", "--trust", "--yes"])
        .expect(3)
        .prints("CHANGED");
}

/// The user's own ssh configuration shares connections and forwards a socket. Neither may apply
/// when `check --trust` logs in to hosts whose keys are not verified yet.
fn unverified_hosts_get_no_sharing_or_forwarding(site: &Site, inventory: &Path) {
    let (config, shared) = (site.path("ssh_config"), site.path("shared"));
    let (jump, host) = (site.address("n1"), site.address("n2"));
    let text = format!(
        "Host {jump}\nControlMaster auto\nControlPersist 20\nControlPath {}\n\
         Host {host}\nRemoteForward /tmp/forwarded /run/agent\nExitOnForwardFailure yes\n",
        shared.display()
    );
    fs::write(&config, text).unwrap();
    with_ssh_config(&config, inventory, &["check", "--trust", "--dry-run"]).expect(0).prints(&jump);
    assert!(!shared.exists(), "plain ssh would use the connection to the unverified jump host");
    site.lab.output("n2", "test ! -e /tmp/forwarded").unwrap();
}

/// Checks that no ssh process is left behind when `logs --follow` is killed while the node logs
/// nothing.
fn killed_command_leaves_no_ssh(site: &Site, inventory: &Path) {
    // Use a private TMPDIR to recognize this command's ssh processes, whose arguments name a file
    // in it.
    let tmpdir = tempfile::tempdir_in("/tmp").unwrap();
    let count_ssh = || {
        let is_ssh = |process: &fs::DirEntry| {
            let words = fs::read_to_string(process.path().join("cmdline")).unwrap_or_default();
            words.starts_with("ssh") && words.contains(tmpdir.path().to_str().unwrap())
        };
        fs::read_dir("/proc").unwrap().flatten().filter(is_ssh).count()
    };
    let mut logs = site.command(inventory, &["logs", "--follow"]);
    logs.env("TMPDIR", tmpdir.path()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut logs = logs.spawn().unwrap();
    read_until(logs.stdout.as_mut().unwrap(), "\n");
    assert_eq!(count_ssh(), 3, "one process for each login, and one that connects them");
    logs.kill().unwrap();
    logs.wait().unwrap();
    eventually("all processes exit", || (count_ssh() == 0).then_some(()));
}

/// Checks that Ctrl-C does not break the ssh connection, although a terminal sends SIGINT to the
/// whole process group, including the ssh process for the jump host.
fn ctrl_c_does_not_close_the_connection(site: &Site, inventory: &Path) {
    let mut up = site.command(inventory, &["up"]);
    up.env("SHELL", "/bin/sh").process_group(0).stdout(Stdio::piped()).stderr(Stdio::piped());
    let up = up.spawn().unwrap();
    let is_locked = || site.is_locked("n2");
    eventually("`up` takes the lock", || is_locked().then_some(()));
    kill_process_group(Pid::from_child(&up), Signal::INT).unwrap();
    let output = CommandOutput::of(up.wait_with_output().unwrap());
    output.prints("stopping after the current step").never_prints("connection was lost");
    assert!(!is_locked());
}

/// The operator has logged in to the host before, and reaches it through a `ProxyCommand`.
#[test]
#[ignore = "needs root"]
fn typical_operator_ssh_setup_works() {
    let Some(site) = Site::new("usual", 1) else { return };
    let inventory = &site.open_inventory();
    operators_host_keys_are_shared_with_a_colleague(&site, inventory);
    proxy_command_has_a_terminal_and_enough_memory(&site, inventory);

    let binaries = site.path("only-ssh");
    fs::create_dir(&binaries).unwrap();
    std::os::unix::fs::symlink("/usr/bin/ssh", binaries.join("ssh")).unwrap();
    let mut exec = site.command(inventory, &["exec", "true"]);
    CommandOutput::of(exec.env("PATH", binaries).output().unwrap()).expect(0);
}

fn operators_host_keys_are_shared_with_a_colleague(site: &Site, inventory: &Path) {
    let (home, shared) = (site.path("home"), site.lab.known_hosts());
    fs::create_dir_all(home.join(".ssh")).unwrap();
    fs::rename(&shared, home.join(".ssh/known_hosts")).unwrap();
    let operator = |args: &[&str]| with_home(&home, &site.command(inventory, args));
    operator(&["check", "--trust", "--dry-run"]).expect(0).prints("trusted on this machine");
    assert!(!shared.exists());
    operator(&["check", "--trust"]).expect(0).prints("saved the keys of 1 of 1 hosts");
    site.ctl(inventory, &["exec", "true"]).expect(0);
}

fn proxy_command_has_a_terminal_and_enough_memory(site: &Site, inventory: &Path) {
    let [proxy, config] = ["proxy.sh", "ssh_config"].map(|name| site.path(name));
    let script = "set -e; printf 'code? ' >/dev/tty; read -r code </dev/tty; [ \"$code\" = 1234 ]\n\
                  dd if=/dev/zero of=/dev/null bs=200M count=1\n\
                  exec 3<>\"/dev/tcp/$1/$2\"; cat <&3 & cat >&3; kill $!\n";
    fs::write(&proxy, script).unwrap();
    fs::write(&config, format!("ProxyCommand bash {} %h %p", proxy.display())).unwrap();
    let long_timeout = inventory.with_file_name("patient-login.toml");
    let text = fs::read_to_string(inventory).unwrap();
    let text = text.replace("[defaults.ssh]", "[defaults.ssh]\nconnect_timeout = \"60s\"");
    fs::write(&long_timeout, text).unwrap();

    let typed = format!("{} -i {} exec true", paxosctl_binary(), long_timeout.display());
    let mut terminal = under_ssh_config(&config);
    terminal.args(["script", "-qec", &typed, "/dev/null"]);
    let mut terminal = terminal.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut screen = terminal.stdout.take().unwrap();
    let mut output = read_until(&mut screen, "code? ");
    terminal.stdin.as_mut().unwrap().write_all(b"1234\n").unwrap();
    screen.read_to_string(&mut output).unwrap();
    assert!(terminal.wait().unwrap().success(), "{output}");
}
