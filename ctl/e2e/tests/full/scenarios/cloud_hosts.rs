//! Tests hosts without a root login: the operator logs in to an account that may use sudo.

use std::fs;
use std::path::{Path, PathBuf};

use lab::SUDO_PASSWORD;

use crate::lab_harness::{HEALTHY, Site};
use crate::skipped;
use crate::terminal::tmux::Tmux;
use e2e::binaries::paxosctl_binary;

/// A PAM configuration in which `faillock` records each sudo failure, and keeps the record after a
/// success.
const PAM: &str = "auth sufficient pam_unix.so nodelay
auth requisite pam_faillock.so authfail nodelay dir=/run/lock
auth required pam_deny.so
account required pam_permit.so
session required pam_permit.so";

/// Creates a lab and an inventory with these logins, following the steps in the README.
fn init(purpose: &str, logins: &[&str]) -> Option<(Site, PathBuf)> {
    if !Path::new("/usr/bin/sudo").exists() {
        skipped("no sudo (Debian: sudo)");
        return None;
    }
    let site = Site::new(purpose, logins.len())?;
    let (inventory, key) = (site.path("mine.toml"), site.lab.identity_file());
    let hosts = site.lab.host_names();
    let address = |(login, host): (&&str, &String)| format!("{login}@{}", site.address(host));
    let addresses: Vec<String> = logins.iter().zip(&hosts).map(address).collect();
    let mut init = vec!["init", "--name=demo", "--identity-file", key.to_str().unwrap()];
    init.extend(addresses.iter().map(String::as_str));
    fs::write(&inventory, site.ctl(&inventory, &init).expect(0).stdout).unwrap();
    fs::copy(site.lab.known_hosts(), site.path("known_hosts")).unwrap();
    Some((site, inventory))
}

/// Returns the owners and modes of a node's process and of its most important files.
fn owners(site: &Site, host: &str) -> String {
    let files = "/proc/$(pidof paxos-node) /var/lib/paxos /var/lib/paxos/identity /opt/paxos \
                 /opt/paxos/access.toml /opt/paxos/releases/*/paxos-node";
    site.lab.output(host, &format!("stat -c '%U:%G %a' {files}")).unwrap()
}

#[test]
#[ignore = "needs root"]
fn login_with_sudo_gives_the_same_result_as_root() {
    let Some((site, inventory)) = init("cloud", &["ubuntu", "ubuntu", "root"]) else { return };
    let configure =
        |line: &str| site.lab.output("n1", &format!("echo '{line}' >> /etc/sudoers")).unwrap();
    configure("Defaults requiretty");
    let remedy = "Defaults:ubuntu !requiretty";
    site.ctl(&inventory, &["check", "-n", "n1"]).expect(4).prints(remedy).never_prints("NOPASSWD");
    configure(remedy);
    site.ctl(&inventory, &["check"]).expect(0);
    assert_eq!(site.lab.output("n1", "ls -A /opt").unwrap(), "", "`check` leaves nothing behind");
    site.ctl(&inventory, &["up"]).expect(0);
    site.ctl(&inventory, &HEALTHY).expect(0);
    site.ctl(&inventory, &["up"]).expect(0).prints("No changes");
    assert!(owners(&site, "n1").starts_with("paxos:paxos"));
    assert_eq!(owners(&site, "n1"), owners(&site, "n3"));
    site.ctl(&inventory, &["logs", "-n", "n1"]).expect(0).prints("n1");
    site.ctl(&inventory, &["backup", "saved.paxos"]).expect(0);
    site.ctl(&inventory, &["destroy", "--yes-destroy", "demo"]).expect(0);
}

#[test]
#[ignore = "needs root"]
fn sudo_password_is_requested_once_and_only_on_a_terminal() {
    let Some((site, inventory)) = init("asked", &["admin"; 3]) else { return };
    let on_all =
        |script: &str| ["n1", "n2", "n3"].map(|host| site.lab.output(host, script).unwrap());
    on_all(&format!("echo '{PAM}' > /run/pam && mount --bind /run/pam /etc/pam.d/sudo"));
    for command in ["check", "up"] {
        let output =
            site.ctl(&inventory, &[command]).prints("sudo").prints("password").prints("terminal");
        assert_ne!(output.code, 0);
    }
    let Some(terminal) = Tmux::open(site.directory.path(), 200) else { return };
    let is_prompt = |line: &str| line.contains("sudo") && line.trim_end().ends_with(':');
    terminal.enter(&format!("{} -i mine.toml up --yes", paxosctl_binary()));
    terminal.until("the password prompt", |screen| screen.lines().any(is_prompt));
    terminal.answer("mistyped");
    terminal.until("the second prompt", |screen| screen.contains("wrong password"));
    terminal.answer(SUDO_PASSWORD);
    terminal.until_exit(0);
    let shown = terminal.history();
    assert_eq!(shown.lines().filter(|line| is_prompt(line)).count(), 2, "{shown}");
    let failures = on_all("faillock --dir /run/lock --user admin").concat();
    assert_eq!(failures.lines().filter(|line| line.ends_with(" V")).count(), 1, "{failures}");
    assert!(!shown.contains(SUDO_PASSWORD), "{shown}");
    assert!(owners(&site, "n1").starts_with("paxos:paxos"));
    let search = format!("! grep -rlsF {SUDO_PASSWORD} /opt /var/lib /var/log /tmp /home");
    site.lab.output("n1", &search).unwrap();
}
