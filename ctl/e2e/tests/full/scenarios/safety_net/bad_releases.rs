//! Tests failures of an unconfirmed release, or of its host. The host must roll back to the
//! previous release, with or without `paxosctl`.

use std::fs;
use std::process::Command;

use super::mixed_hosts::{HostKind, MIXES, MixedHosts};
use super::{FIRST_HOSTS, SafetyNet};
use crate::lab_harness::{CommandOutput, KILL_FIRST};
use e2e::binaries::node_binary;
use test_support::wait::blocking::eventually;

/// The path of the real node binary on each host, which `bad_node.c` uses.
const GOOD: &str = "/var/lib/good/paxos-node";

const FAILURES: [fn(&Deployments, &str); 8] = [
    Deployments::release_crashes_at_once,
    Deployments::release_crashes_after_a_second,
    Deployments::release_hangs,
    Deployments::release_never_becomes_healthy,
    Deployments::stopped_node_gets_a_bad_release,
    Deployments::deployment_is_never_confirmed,
    Deployments::disk_is_full,
    Deployments::power_is_cut,
];

/// Injects each failure on one host, rotating through the hosts.
#[test]
#[ignore = "needs root"]
fn bad_release_is_always_rolled_back() {
    let Some(deployments) = Deployments::new(&MIXES[0]) else { return };
    for (failure, host) in FAILURES.iter().zip(FIRST_HOSTS.iter().cycle()) {
        deployments.survive(*failure, host);
    }
}

struct Deployments {
    net: SafetyNet,
    /// The name of the release that works.
    good: String,
}

impl Deployments {
    fn new(kinds: &[HostKind]) -> Option<Deployments> {
        Deployments::named("trial", kinds)
    }

    fn named(purpose: &str, kinds: &[HostKind]) -> Option<Deployments> {
        let net = SafetyNet::new(purpose, &kinds[..3], KILL_FIRST)?;
        let hosts = &net.hosts;
        for host in FIRST_HOSTS {
            let good = hosts.site().disk(host).join(&GOOD[1..]);
            fs::create_dir(good.parent().unwrap()).unwrap();
            fs::copy(node_binary(), good).unwrap();
            // Put the binaries on a separate disk, which a test can fill.
            hosts.on(
                host,
                "mount -t tmpfs -o size=4g,mode=755 disk /opt; cp -a /mnt/disk/opt/. /opt",
            );
        }
        hosts.ctl(&["up", "--allow=volatile-storage"]).expect(0);
        let good = hosts.release_of("n1");
        Some(Deployments { net, good })
    }

    fn hosts(&self) -> &MixedHosts {
        &self.net.hosts
    }

    fn survive(&self, failure: fn(&Deployments, &str), host: &str) {
        failure(self, host);
        self.until_good_release_runs(host);
        self.hosts().until_healthy();
        self.net.check_writes();
        for host in FIRST_HOSTS {
            assert_eq!(self.hosts().release_of(host), self.good, "on {host}");
        }
    }

    fn until_good_release_runs(&self, host: &str) {
        eventually(&format!("{host} rolls back to the good release"), || {
            (self.hosts().release_of(host) == self.good).then_some(())
        });
    }

    /// Compiles `bad_node.c` into the node binary that the inventory selects. `fault` is the C
    /// macro that chooses how the binary fails.
    fn build(&self, fault: &str) {
        let source =
            concat!(env!("CARGO_MANIFEST_DIR"), "/tests/full/scenarios/safety_net/bad_node.c");
        let mut compiler = Command::new("cc");
        compiler.args([&format!("-D{fault}"), &format!("-DGOOD=\"{GOOD}\""), source, "-o"]);
        CommandOutput::of(compiler.arg(&self.hosts().releases.binary).output().unwrap()).expect(0);
    }

    #[track_caller]
    fn upgrade_fails(&self, host: &str, settle: &str) -> CommandOutput {
        let output = self.hosts().ctl(&["up", "--yes", "-n", host, "--settle", settle]);
        assert!([4, 9].contains(&output.code), "{output:?}");
        output.prints(&format!("rolled back to release {}", self.good))
    }

    /// Deploys a working release, and kills `paxosctl` before it can confirm the deployment.
    fn deploy_unconfirmed(&self, host: &str, settle: &str) {
        let MixedHosts { releases, .. } = self.hosts();
        let new = releases.build("a release that is never confirmed");
        self.hosts().reject_new_peers(host);
        let up = ["up", "--yes", "-n", host, "--settle", settle];
        let ended =
            releases.site.kill_at(&releases.inventory, &up, |line| line.contains(" started "));
        assert!(ended.is_none(), "{ended:?}");
        self.hosts().accept_new_peers(host);
        assert_eq!(self.hosts().release_of(host), new);
    }

    fn release_crashes_at_once(&self, host: &str) {
        self.build("CRASH_AT_ONCE");
        self.upgrade_fails(host, "10m").prints("I will not run");
    }

    fn release_crashes_after_a_second(&self, host: &str) {
        self.build("CRASH_AFTER_A_SECOND");
        self.upgrade_fails(host, "10m");
    }

    fn release_hangs(&self, host: &str) {
        self.build("HANG");
        self.upgrade_fails(host, "2s");
    }

    fn release_never_becomes_healthy(&self, host: &str) {
        self.hosts().releases.build("a release that reaches no other node");
        self.hosts().reject_new_peers(host);
        self.upgrade_fails(host, "2s");
        self.hosts().accept_new_peers(host);
    }

    fn stopped_node_gets_a_bad_release(&self, host: &str) {
        self.hosts().ctl(&["stop", "-n", host, "--yes"]).expect(0);
        self.build("CRASH_AT_ONCE");
        self.upgrade_fails(host, "10m").prints("I will not run");
    }

    fn deployment_is_never_confirmed(&self, host: &str) {
        self.deploy_unconfirmed(host, "2s");
    }

    /// With a full disk, the host cannot record that the deployment is confirmed, and must be able
    /// to roll back without writing to disk.
    fn disk_is_full(&self, host: &str) {
        self.deploy_unconfirmed(host, "10m");
        let shrink =
            "mount -o remount,size=$(df -k --output=used /opt | tail -n 1 | tr -d ' ')k /opt";
        self.hosts().on(host, shrink);
        let output = self.hosts().ctl(&["up", "--yes", "-n", host]);
        assert_ne!(output.prints("No space left").code, 0);
        self.hosts().site().crash_node(host);
        self.until_good_release_runs(host);
        self.hosts().on(host, "mount -o remount,size=4g /opt");
    }

    /// This failure must be the last one on its host, because the tmpfs that holds the binaries
    /// does not survive the power cut.
    fn power_is_cut(&self, host: &str) {
        self.deploy_unconfirmed(host, "10m");
        self.hosts().on(host, "cp -a /opt/. /mnt/disk/opt");
        self.hosts().cut_power(host);
    }
}

mod long_runs {
    use super::*;

    /// Injects every failure on every host.
    #[test]
    #[ignore = "long run"]
    fn bad_release_is_always_rolled_back_on_more_kinds_of_hosts() {
        std::thread::scope(|scope| {
            for (number, kinds) in MIXES.iter().enumerate() {
                scope.spawn(move || {
                    let Some(deployments) = Deployments::named(&format!("trial{number}"), kinds)
                    else {
                        return;
                    };
                    for failure in FAILURES {
                        for host in FIRST_HOSTS {
                            deployments.survive(failure, host);
                        }
                    }
                });
            }
        });
    }
}
