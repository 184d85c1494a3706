//! A lab whose hosts differ in their login, in the supervisor that starts the node, and in their
//! shell.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::lab_harness::{CommandOutput, HEALTHY, Releases, Site};
use crate::skipped;
use test_support::wait::blocking::eventually;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Login {
    Root,
    Sudo,
    /// An account without root privileges.
    Plain,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Supervisor {
    /// A system unit, or a user unit for a plain login.
    Systemd,
    Cron,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Shell {
    Bash,
    /// BusyBox provides the login shell, `/bin/sh`, and every tool that it implements.
    BusyBox,
    Fish,
    Tcsh,
}

#[derive(Clone, Copy)]
pub(super) struct HostKind(Login, Supervisor, Shell);

/// Three sets of host kinds. Each set includes every login, supervisor and shell. Together, the
/// sets cover every pair of login and supervisor, and every pair of login and shell.
pub(super) const MIXES: [[HostKind; 4]; 3] = {
    use Login::{Plain, Root, Sudo};
    use Shell::{Bash, BusyBox, Fish, Tcsh};
    use Supervisor::{Cron, Systemd};
    [
        [
            HostKind(Root, Systemd, Tcsh),
            HostKind(Sudo, Cron, BusyBox),
            HostKind(Plain, Systemd, Fish),
            HostKind(Sudo, Systemd, Bash),
        ],
        [
            HostKind(Plain, Cron, BusyBox),
            HostKind(Root, Cron, Fish),
            HostKind(Sudo, Systemd, Tcsh),
            HostKind(Plain, Systemd, Bash),
        ],
        [
            HostKind(Sudo, Systemd, Fish),
            HostKind(Plain, Systemd, Tcsh),
            HostKind(Root, Systemd, BusyBox),
            HostKind(Root, Cron, Bash),
        ],
    ]
};

impl HostKind {
    fn user(self) -> &'static str {
        match self.0 {
            Login::Root => "root",
            Login::Sudo => "ubuntu",
            Login::Plain => "ops",
        }
    }

    fn shell(self) -> &'static str {
        match self.2 {
            Shell::Bash => "/bin/bash",
            Shell::BusyBox => "/bin/sh",
            Shell::Fish => "/usr/bin/fish",
            Shell::Tcsh => "/usr/bin/tcsh",
        }
    }

    /// Returns the expected value of `facts.service.boot` in the `status` JSON for this kind of
    /// host.
    fn boot(self) -> &'static str {
        match (self.0, self.1) {
            (_, Supervisor::Cron) => "cron",
            (Login::Plain, Supervisor::Systemd) => "user",
            (_, Supervisor::Systemd) => "system",
        }
    }
}

pub(super) struct MixedHosts {
    pub(super) releases: Releases,
    kinds: Vec<HostKind>,
}

impl MixedHosts {
    /// Creates one host of each kind. The inventory has the first three of them.
    pub(super) fn new(purpose: &str, kinds: &[HostKind]) -> Option<MixedHosts> {
        for binary in ["sudo", "busybox", "fish", "tcsh"] {
            if !Path::new("/usr/bin").join(binary).exists() {
                skipped(&format!("no {binary} (Debian: {binary})"));
                return None;
            }
        }
        let releases = Releases::of(Site::with_systemd(purpose, kinds.len())?);
        let text = fs::read_to_string(&releases.inventory).unwrap();
        fs::write(&releases.inventory, text.split_once("\n[[host]]").unwrap().0).unwrap();
        let hosts = MixedHosts { releases, kinds: kinds.to_vec() };
        for host in ["n1", "n2", "n3"] {
            hosts.add_to_inventory(host);
        }
        Some(hosts)
    }

    pub(super) fn site(&self) -> &Site {
        &self.releases.site
    }

    pub(super) fn ctl(&self, args: &[&str]) -> CommandOutput {
        self.site().ctl(&self.releases.inventory, args)
    }

    pub(super) fn on(&self, host: &str, script: &str) -> String {
        self.site().lab.output(host, script).unwrap()
    }

    fn kind(&self, host: &str) -> HostKind {
        self.kinds[id_of(host) - 1]
    }

    /// Sets the host's shell, and appends the host to the inventory. For a plain login, also
    /// bootstraps it as root.
    pub(super) fn add_to_inventory(&self, host: &str) {
        let kind = self.kind(host);
        self.set_login_shell(host);
        self.install_busybox(host);
        let (id, address, user) = (id_of(host), self.site().address(host), kind.user());
        let mut text = fs::read_to_string(&self.releases.inventory).unwrap();
        text += &format!(
            "\n[[host]]\nname = \"{host}\"\nid = {id}\naddress = \"{address}\"\nssh.user = \"{user}\"\n"
        );
        if kind.1 == Supervisor::Cron {
            text += "supervisor = \"process\"\n";
        }
        fs::write(&self.releases.inventory, text).unwrap();
        if kind.0 == Login::Plain {
            self.ctl(&["bootstrap", "--as", "root", "-n", host, "--yes"]).expect(0);
        }
    }

    fn set_login_shell(&self, host: &str) {
        let kind = self.kind(host);
        let path = self.site().lab.dir().join(format!("hosts/{host}/etc/passwd"));
        let mut passwd = String::new();
        for line in fs::read_to_string(&path).unwrap().lines() {
            let (account, shell) = line.rsplit_once(':').unwrap();
            let is_login = account.split(':').next() == Some(kind.user());
            passwd += &format!("{account}:{}\n", if is_login { kind.shell() } else { shell });
        }
        fs::write(&path, passwd).unwrap();
    }

    /// Installs BusyBox as `/bin/sh` and as the standard tools, if that is the host's shell. Call
    /// it again after a power cut, which undoes the mount on `/bin/sh`.
    fn install_busybox(&self, host: &str) {
        if self.kind(host).2 != Shell::BusyBox {
            return;
        }
        let tools =
            CommandOutput::of(Command::new("busybox").arg("--list").output().unwrap()).stdout;
        // This directory comes first in the host's PATH, so the symlinks override the standard
        // tools. Do not overwrite the lab's own tools in it.
        let directory = self.site().lab.dir().join(format!("hosts/{host}/bin"));
        for tool in tools.lines().map(|tool| directory.join(tool)).filter(|tool| !tool.exists()) {
            std::os::unix::fs::symlink("/usr/bin/busybox", tool).unwrap();
        }
        self.on(host, "mount --bind /usr/bin/busybox /bin/sh");
    }

    /// Rejects new peer connections. The running node keeps its existing ones, but cannot reach any
    /// peer after a restart.
    pub(super) fn reject_new_peers(&self, host: &str) {
        let chain = |way: &str| {
            format!(
                "chain {way} {{ type filter hook {way} priority 0; \
                 tcp flags syn tcp dport 7380 reject with tcp reset; }};"
            )
        };
        self.on(host, &format!("nft 'table ip new {{ {} {} }}'", chain("input"), chain("output")));
    }

    pub(super) fn accept_new_peers(&self, host: &str) {
        self.on(host, "nft delete table ip new");
    }

    pub(super) fn cut_power(&self, host: &str) {
        self.site().lab.power_off(host).unwrap();
        self.site().lab.power_on(host).unwrap();
        self.install_busybox(host);
    }

    /// Checks that each node runs under the supervisor and the account that its host's kind
    /// specifies.
    pub(super) fn check_kinds(&self) {
        let shown = self.ctl(&["status", "-o", "wide-json"]).json();
        for host in shown["hosts"].as_array().unwrap() {
            let name = host["name"].as_str().unwrap();
            let kind = self.kind(name);
            assert_eq!(host["facts"]["supervisor"]["boot"], kind.boot(), "{host}");
            let account = if kind.0 == Login::Plain { "ops\n" } else { "paxos\n" };
            assert_eq!(self.on(name, "stat -c %U /proc/$(pidof paxos-node)"), account, "{name}");
        }
    }

    /// Waits until the host runs exactly one node, and returns the name of its release.
    pub(super) fn release_of(&self, host: &str) -> String {
        eventually(&format!("the node on {host} is running"), || self.site().running_release(host))
    }

    /// Waits until the cluster is healthy without any help, and returns the output of `status`.
    #[track_caller]
    pub(super) fn until_healthy(&self) -> CommandOutput {
        self.ctl(&[&HEALTHY[..], &["--every", "200ms"]].concat()).expect(0)
    }
}

fn id_of(host: &str) -> usize {
    host[1..].parse().unwrap()
}
