//! Tests `restart --reboot`. On a lab host, `reboot` just makes the lab kill and restart that host.

use super::mixed_hosts::MIXES;
use super::{FIRST_HOSTS, SafetyNet};
use crate::lab_harness::KILL_FIRST;
use test_support::wait::blocking::eventually;

const REBOOT: [&str; 3] = ["restart", "--reboot", "--yes"];

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn interrupted_reboot_leaves_no_node_down_and_is_finished_by_the_next() {
        let Some(net) = SafetyNet::before_reboots("boot") else { return };
        let (hosts, site) = (&net.hosts, net.hosts.site());
        let before = net.boots();
        hosts.ctl(&REBOOT).expect(4).prints("account ops, which is not allowed to reboot");
        net.let_ops_reboot();
        assert_eq!(net.boots(), before);

        // `paxosctl` is killed after the node has exited, and before the host goes down.
        hosts.ctl(&["member", "lead", "n2"]).expect(0);
        hosts.on("n1", "printf '#!/bin/sh\\ntouch /run/ordered' > /tmp/late; chmod +x /tmp/late; mount --bind /tmp/late /mnt/bin/reboot");
        site.kill_at(&hosts.releases.inventory, &REBOOT, |line| {
            let is_requested = line.ends_with(" rebooting");
            if is_requested {
                eventually("the reboot request", || {
                    site.lab.output("n1", "test -e /run/ordered").ok()
                });
            }
            is_requested
        });
        assert_eq!(site.running_release("n1"), None);
        hosts.on("n1", "umount -l /mnt/bin/reboot");
        site.lab.run("n1", "/mnt/bin/reboot").unwrap();
        hosts.until_healthy();

        let before = net.boots();
        let output = hosts.ctl(&REBOOT).expect(0);
        let order = output.stderr.lines().filter_map(|line| line.strip_suffix(" rebooting"));
        assert_eq!(Vec::from_iter(order.map(str::trim)), ["n1", "n3", "n2"]);
        assert!(net.boots().iter().zip(before).all(|(now, before)| *now != before));
        net.check_writes();
    }
}

impl SafetyNet {
    fn before_reboots(purpose: &str) -> Option<SafetyNet> {
        let net = SafetyNet::new(purpose, &MIXES[0][..3], KILL_FIRST)?;
        net.hosts.ctl(&["up"]).expect(0);
        net.check_writes();
        Some(net)
    }

    fn let_ops_reboot(&self) {
        self.hosts.on("n3", "echo 'ops ALL=(root) NOPASSWD: /mnt/bin/reboot' >> /etc/sudoers");
    }

    /// Returns the start time of each host's init process.
    fn boots(&self) -> [String; 3] {
        FIRST_HOSTS.map(|host| self.hosts.on(host, "cut -d ' ' -f 22 /proc/1/stat"))
    }
}
