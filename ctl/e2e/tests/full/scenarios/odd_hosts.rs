//! Tests one cluster on unusual hosts: login profiles that print text and read stdin, other login
//! shells, disks mounted at the data directory, unusable directories, two names for one machine,
//! and new addresses for all hosts, including IPv6. One test covers all of this, because starting a
//! cluster is slow.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::lab_harness::{ALLOW_PLAIN, CommandOutput, HEALTHY, Site};
use crate::skipped;
use test_support::wait::blocking::eventually;

/// A login profile that interferes with commands in every way we know of. It also leaves a
/// background process that keeps the output open.
const PROFILE: &str = "echo welcome; echo to stderr >&2; read answer; cd /; umask 077\n\
    alias sh=false; export LC_ALL=tr_TR.UTF-8 PATH=/nonexistent CDPATH=/usr; set -u\n\
    trap 'echo bye' EXIT; /bin/sleep 3 & printf 'no line break'\n";

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn cluster_works_on_unusual_hosts() {
        let Some(site) = Site::new("ssh-odd", 3) else { return };
        let on = |host: &str, script: &str| site.lab.output(host, script).unwrap();
        let inventory = &site.open_inventory();
        let name = site.lab.name().to_owned();

        // Give each host a different login profile or login shell, because `paxosctl` must work
        // with all of them.
        fs::write(site.lab.dir().join("hosts/n1/disk/root/.bashrc"), PROFILE).unwrap();
        for (host, shell) in [("n2", "/usr/bin/fish"), ("n3", "/usr/bin/tcsh")] {
            if !Path::new(shell).exists() {
                skipped(&format!("{shell} as a login shell, because it is not installed"));
                continue;
            }
            let edit = format!("s|^\\(root:.*:\\)[^:]*$|\\1{shell}|");
            on(host, &format!("sed '{edit}' /etc/passwd > /run/passwd"));
            on(host, "mount --bind /run/passwd /etc/passwd");
        }
        site.ctl(inventory, &["exec", "--", "echo \"it's $(umask)\""])
            .expect(0)
            .prints("n1: it's 0022")
            .prints("n2: it's 0022")
            .prints("n3: it's 0022");

        // Some directories are unusable, and the inventory has two names for one machine. `check`
        // must report all of this, and `up` must fail before its first step.
        on("n2", "mount -o remount,bind,noexec /opt");
        on(
            "n3",
            "mkdir -p /var/lib/paxos; mount -t tmpfs -o size=512m,mode=755 disk /var/lib/paxos",
        );
        on("n3", "mkdir -m 700 /var/lib/paxos/lost+found; mount -o remount,ro /var/lib/paxos");
        on("n2", &format!("ip address add {}/24 dev eth0", offset_address(&site, "n2", 31)));
        let twice = inventory_with_addresses(&site, "twice.toml", &[("n1", "n2", 31)]);
        let output = site.ctl(&twice, &["check"]).expect(4);
        let output = output
            .prints("/opt is mounted with the option `noexec`")
            .prints("with the option `ro`");
        output.prints("refer to the same machine");
        site.ctl(inventory, &["up"]).expect(4).prints("error[REMOTE] n2").prints("`noexec`");
        on("n2", "mount -o remount,bind,exec /opt");
        site.ctl(&twice, &["up"]).expect(7).prints("refer to the same machine");
        site.ctl(inventory, &["up"]).expect(4).prints("error[REMOTE] n3").prints("`ro`");
        on("n3", "mount -o remount,rw /var/lib/paxos");
        let in_memory = "data_dir /var/lib/paxos is in memory";
        site.ctl(inventory, &["check", "-n", "n3"]).expect(4).prints(in_memory);
        site.ctl(inventory, &["check", "-n", "n3", "--allow=volatile-storage"])
            .expect(0)
            .prints(in_memory);
        site.ctl(inventory, &["up", "--yes"]).expect(2).prints(in_memory);
        for (host, expect) in [("n1", ""), ("n2", ""), ("n3", "lost+found\n")] {
            assert_eq!(on(host, "ls -A /opt; ls -A /var/lib/paxos 2>/dev/null || true"), expect);
        }

        site.ctl(inventory, &["up", "--allow=volatile-storage"]).expect(0);
        site.ctl(inventory, &["call", "SET", "k", "kept"]).expect(0);
        site.ctl(inventory, &["logs", "--lines", "3"]).expect(0).prints("n1");

        // So far, this cluster's clients need no password. Adding a user does not change that.
        let output = site.ctl(inventory, &["user", "add", "app"]).expect(0);
        let password = output.prints("this cluster is open").stdout.trim().to_owned();
        site.ctl(inventory, &["status"]).expect(0).prints("INSECURE: clients need no password");

        // All hosts get new addresses while the cluster is down, and clients must now authenticate
        // and use TLS.
        site.ctl(inventory, &["stop", "--all", "--yes"]).expect(0);
        let new = [("n1", "n1", 41), ("n2", "n2", 41), ("n3", "n3", 41)];
        for (host, _, offset) in new {
            let address = offset_address(&site, host, offset);
            on(host, &format!("ip address flush dev eth0; ip address add {address}/24 dev eth0"));
        }
        let moved_inventory = inventory_with_addresses(&site, "moved.toml", &new);
        let closed = fs::read_to_string(&moved_inventory).unwrap().replace("\"open\"", "\"auth\"");
        fs::write(&moved_inventory, closed.replace(ALLOW_PLAIN, "")).unwrap();
        let output = site.ctl(&moved_inventory, &["up", "--dry-run"]).expect(0);
        output.prints(&format!(
            "{}:7380 -> {}:7380",
            site.address("n1"),
            offset_address(&site, "n1", 41)
        ));
        site.ctl(&moved_inventory, &["up", "--allow=lockout"]).expect(0);
        site.ctl(&moved_inventory, &["up"]).expect(0).prints("No changes");
        let status = site.ctl(&moved_inventory, &HEALTHY).expect(0);
        assert!(!status.stdout.contains("INSECURE"), "{}", status.stdout);
        let mut get = site.command(&moved_inventory, &["call", "--user", "app", "GET", "k"]);
        let got =
            CommandOutput::of(get.env("PAXOS_PASSWORD", &password).output().unwrap()).expect(0);
        assert_eq!(got.stdout, "kept\n");

        hosts_move_to_ipv6(&site, &moved_inventory, &password);

        // n3's data directory is a mount point and cannot be removed, so `destroy` removes only its
        // contents.
        site.ctl(&moved_inventory, &["destroy", "--yes-destroy", &name]).expect(0);
        assert_eq!(on("n3", "ls -A /var/lib/paxos"), "lost+found\n");
    }
}

/// Moves the running nodes, which listen only on IPv4, to IPv6 addresses. ssh still uses IPv4,
/// because the lab's sshd has no other address.
fn hosts_move_to_ipv6(site: &Site, inventory: &Path, password: &str) {
    let hosts = ["n1", "n2", "n3"];
    let lab = site.lab.address_of("n1").unwrap().octets()[2];
    let own = format!("fd77:{lab}::99/64");
    let add = ["address", "add", &own, "dev", &format!("pxl{lab}"), "nodad"];
    if !Command::new("ip").args(add).status().unwrap().success() {
        return skipped("IPv6, because this machine has none");
    }
    lab::keep_on_this_machine(&format!("fd77:{lab}::/64")).unwrap();
    let ipv4 = fs::read_to_string(inventory).unwrap();
    let mut ipv6 = ipv4.clone();
    for host in hosts {
        let (name, address) = (format!("name = \"{host}\""), format!("fd77:{lab}::{}", &host[1..]));
        site.lab.output(host, &format!("ip address add {address}/64 dev eth0 nodad")).unwrap();
        ipv6 = ipv6.replace(&name, &format!("{name}\nadvertise = \"{address}\""));
    }
    // While the old addresses still work, a node changes its address with one restart, in either
    // direction.
    for text in [&ipv6, &ipv4] {
        fs::write(inventory, text).unwrap();
        site.ctl(inventory, &["up", "-n", "n1", "--yes"]).expect(0).prints("Quorum is maintained");
    }
    // Now block IPv4 between the nodes.
    for host in hosts {
        let rule = "type filter hook output priority 0; tcp dport 7380 reject with tcp reset;";
        site.lab
            .output(host, &format!("nft 'table ip gone {{ chain out {{ {rule} }}; }}'"))
            .unwrap();
    }
    site.until_status_shows(inventory, 5, &[]);
    fs::write(inventory, ipv6).unwrap();
    eventually("no node knows a leader", || {
        let plan = site.ctl(inventory, &["up", "--dry-run"]).expect(0).stdout;
        plan.contains("- n1,n2,n3  stop the node").then_some(())
    });
    site.ctl(inventory, &["up", "--yes"]).expect(0).prints(&format!("[fd77:{lab}::3]:7380"));
    site.ctl(inventory, &HEALTHY).expect(0);
    let mut get = site.command(inventory, &["call", "--user", "app", "GET", "k"]);
    CommandOutput::of(get.env("PAXOS_PASSWORD", password).output().unwrap())
        .expect(0)
        .prints("kept");
}

/// Returns an unused address in the network of the lab: the address of `host` plus `offset`.
fn offset_address(site: &Site, host: &str, offset: u8) -> String {
    let [a, b, c, d] = site.lab.address_of(host).unwrap().octets();
    format!("{a}.{b}.{c}.{}", d + offset)
}

/// Writes a copy of the inventory in which some hosts have new addresses. Each change (`host`,
/// `target`, `offset`) gives `host` the address of `target` plus `offset` (see [`offset_address`]),
/// and adds the ssh host key of `target` to `known_hosts` for that address.
fn inventory_with_addresses(site: &Site, name: &str, changes: &[(&str, &str, u8)]) -> PathBuf {
    let mut text = fs::read_to_string(site.open_inventory()).unwrap();
    let known_hosts = site.lab.known_hosts();
    for (host, target, offset) in changes {
        let new = offset_address(site, target, *offset);
        let known = fs::read_to_string(&known_hosts).unwrap();
        let old = format!("{} ", site.address(target));
        let key = known.lines().find_map(|line| line.strip_prefix(&old)).unwrap();
        fs::write(&known_hosts, format!("{known}{new} {key}\n")).unwrap();
        text = text.replace(&format!("\"{}\"", site.address(host)), &format!("\"{new}\""));
    }
    let path = site.lab.dir().join(name);
    fs::write(&path, text).unwrap();
    path
}
