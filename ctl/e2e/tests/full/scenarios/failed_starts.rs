//! Tests each reason why a node may fail to start, on one node and on a majority.
//!
//! A cell is one case from `CASES`, applied to one node or to a majority. Each cell causes the
//! failure on lab hosts, checks the cause that `status` and `start` report, tries the destructive
//! commands, follows the advice, and reads back all acknowledged writes. `CELLS='owner majority'`
//! runs only the cells whose names contain all of these words.

mod cases;

use std::fs;
use std::path::PathBuf;

use test_support::wait::blocking::eventually;

use self::cases::{CASES, Case, Guard, MOUNT_VOLUME, Repair};
use crate::lab_harness::{CommandOutput, HEALTHY, SMALL_FILES, Site};

const HOSTS: [&str; 3] = ["n1", "n2", "n3"];
const ONE_NODE: &[&str] = &["n1"];
const MAJORITY: &[&str] = &["n1", "n2"];
const KEY_COUNT: usize = 100;

#[test]
#[ignore = "needs root"]
fn unmounted_majority_is_not_recovered_from_the_lagging_node() {
    check_cell(case("volume not mounted after a reboot"), MAJORITY);
}

#[test]
#[ignore = "needs root"]
fn node_with_root_owned_files_is_repaired_and_not_rebuilt() {
    check_cell(case("files owned by root"), ONE_NODE);
}

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn each_failure_of_one_node_is_reported_and_its_advice_loses_nothing() {
        check_cells(ONE_NODE, "one");
    }

    #[test]
    #[ignore = "long run"]
    fn each_failure_of_a_majority_is_reported_and_its_advice_loses_nothing() {
        check_cells(MAJORITY, "majority");
    }

    /// Covers what is different under systemd: the unit's sandbox hides mounts, and the host starts
    /// its node without an operator.
    #[test]
    #[ignore = "long run"]
    fn systemd_does_not_start_a_stale_copy_and_starts_the_node_when_its_volume_is_back() {
        let Some(site) = Site::with_systemd("sandbox", 3) else { return };
        let cluster = Cluster { inventory: site.open_inventory_with(SMALL_FILES), site };
        cluster.ctl("up").expect(0);
        cluster.ctl("stop -n n1 --yes").expect(0);
        let volume = "mkdir volume && mount -t tmpfs none volume && cp -a paxos/. volume";
        cluster.on("n1", &format!("cd /var/lib && {volume} && {MOUNT_VOLUME}"));
        cluster.ctl("start -n n1").expect(0);
        cluster.site.write_keys("n1", "k", KEY_COUNT);

        let unit = "$(cd /etc/systemd/system && echo paxos-*.service)";
        cluster.on(
            "n1",
            &format!("systemctl stop {unit} && umount /var/lib/paxos && systemctl start {unit}"),
        );
        eventually("the host waits for the volume", || {
            cluster
                .site
                .lab
                .output("n1", "grep 'is not mounted' /var/lib/paxos/trace/node.out")
                .ok()
        });
        cluster.ctl("status").expect(12).prints("is not mounted at /var/lib/paxos");
        cluster.ctl("up --yes").expect(2).prints("--allow unmounted-volume");
        cluster.on("n1", MOUNT_VOLUME);
        cluster.ctl("start -n n1").expect(0);
        cluster.expect_all_keys();
    }

    fn check_cells(victims: &[&str], extent: &str) {
        let wanted = std::env::var("CELLS").unwrap_or_default();
        let mut failed = Vec::new();
        for case in CASES {
            let name = format!("{}: {extent}", case.name);
            if wanted.split_whitespace().all(|word| name.contains(word)) {
                crate::show(&name);
                if std::panic::catch_unwind(|| check_cell(case, victims)).is_err() {
                    failed.push(name);
                }
            }
        }
        assert!(failed.is_empty(), "{failed:#?}");
    }
}

fn case(name: &str) -> &'static Case {
    CASES.iter().find(|case| case.name == name).expect("the table has this case")
}

fn check_cell(case: &Case, victims: &[&str]) {
    let Some(cluster) = Cluster::new() else { return };
    (case.prepare)(&cluster, victims);
    // If following the advice can preserve the victims' data, stop n3 before writing. The victims
    // then hold the only copies of the writes, so destructive advice would lose them.
    let is_n3_behind = victims == MAJORITY && !case.needs_n3;
    match is_n3_behind {
        true => cluster.ctl("stop -n n3 --yes").expect(0),
        false => cluster.ctl("member lead n3").expect(0),
    };
    cluster.site.write_keys("n2", "k", KEY_COUNT);
    for host in if is_n3_behind { MAJORITY } else { &HOSTS } {
        assert_eq!(cluster.site.key_count(&cluster.inventory, host), KEY_COUNT);
    }
    let names = victims.join(",");
    cluster.ctl(&format!("stop -n {names} --yes --accept-quorum-loss")).expect(0);
    for host in victims {
        (case.accident)(&cluster, host);
    }
    if is_n3_behind {
        cluster.ctl("start -n n3 --settle 1s");
    }

    for host in victims {
        let output = cluster.ctl(&format!("start -n {host}")).prints(case.cause);
        assert_ne!(output.code, 0);
    }
    let status = eventually(case.cause, || {
        let status = cluster.ctl("status");
        // Two causes share a line only if they are identical, which file names can prevent.
        let cause_count = status.stdout.matches(case.status_cause.unwrap_or(case.cause)).count()
            + status.stdout.matches("(same for n2)").count();
        let names_cause = cause_count >= victims.len();
        // The host keeps restarting a failing node, so `status` may see it as starting. Retry in
        // that case.
        (names_cause && !status.stdout.contains(" is starting: ")).then_some(status)
    });
    crate::show(&status.stdout);
    if let Some(guard) = &case.guard {
        cluster.expect_rejection(case, guard, victims);
    }
    match case.repair {
        Repair::Lossless(by_hand) => {
            let status =
                status.never_prints("recover").never_prints("rebuild").never_prints("restore ");
            cluster.follow_lossless_advice(&status, case, by_hand, victims);
        }
        Repair::MoveBack(by_hand) => {
            status.prints(if victims == MAJORITY { "put it back" } else { "move it back" });
            victims.iter().for_each(|host| by_hand(&cluster, host));
            cluster.ctl("start").expect(0);
        }
        Repair::Replace if victims == ONE_NODE => {
            assert_eq!(status.suggested(), ["member rebuild n1"]);
            cluster.ctl("member rebuild n1 --yes").expect(0);
        }
        Repair::Replace => {
            let status = eventually("the advice for a majority", || {
                Some(cluster.ctl("status")).filter(|it| it.stdout.contains("too few voters"))
            });
            assert_eq!(status.suggested(), ["stop --all"]);
            cluster.ctl("stop --all --yes").expect(0);
            cluster.ctl("recover --yes --accept-data-loss NAME --accept-damage").expect(0);
        }
    }
    cluster.expect_all_keys();
}

/// Three nodes, each with its data on a volume that `/etc/fstab` does not list.
struct Cluster {
    site: Site,
    inventory: PathBuf,
}

impl Cluster {
    fn new() -> Option<Cluster> {
        // Cells run concurrently, so each needs a unique lab name.
        let thread = rustix::thread::gettid().as_raw_nonzero();
        let site = Site::new(&format!("s{thread}"), 3)?;
        let cluster = Cluster { inventory: site.open_inventory_with(SMALL_FILES), site };
        for host in HOSTS {
            cluster.on(host, &format!("mkdir /var/lib/volume /var/lib/paxos && {MOUNT_VOLUME}"));
        }
        cluster.ctl("up").expect(0);
        Some(cluster)
    }

    fn ctl(&self, line: &str) -> CommandOutput {
        let line = line.replace("NAME", self.site.lab.name());
        self.site.ctl(&self.inventory, &Vec::from_iter(line.split(' ')))
    }

    #[track_caller]
    fn on(&self, host: &str, script: &str) {
        self.site.lab.output(host, script).unwrap();
    }

    /// Power-cycles a host. Its volume is not mounted afterward.
    fn reboot(&self, host: &str) {
        self.site.lab.power_off(host).unwrap();
        self.site.lab.power_on(host).unwrap();
    }

    /// Checks that the destructive command that would be right after real data loss (`recover` or
    /// `member rebuild`) is rejected, even with all the general confirmation flags.
    fn expect_rejection(&self, case: &Case, guard: &Guard, victims: &[&str]) {
        let command = match (victims == MAJORITY, guard) {
            (true, _) => "recover --yes --accept-data-loss NAME --accept-damage",
            (false, Guard::RecoverNeedsAllow(_)) => return,
            (false, _) => "member rebuild n1 --yes",
        };
        let inventory = fs::read_to_string(&self.inventory).unwrap();
        let output = self.ctl(command);
        match guard {
            Guard::NeedsAllow(risk) | Guard::RecoverNeedsAllow(risk) => {
                output.expect(2).prints(case.cause).prints(&format!("--allow {risk}"))
            }
            Guard::Rejects => {
                assert_ne!(output.code, 0, "{output:?}");
                output.prints(case.cause)
            }
        };
        assert_eq!(fs::read_to_string(&self.inventory).unwrap(), inventory);
    }

    /// Follows the hint that `status` printed. First performs the manual step (`by_hand`), then
    /// runs the hint's shell commands as root on the hosts, and finally runs the `paxosctl`
    /// commands.
    fn follow_lossless_advice(
        &self,
        status: &CommandOutput,
        case: &Case,
        by_hand: fn(&Cluster, &str),
        victims: &[&str],
    ) {
        let cause = case.status_cause.unwrap_or(case.cause);
        let hint = status.stdout.lines().skip_while(|line| !line.contains(cause)).nth(1).unwrap();
        let quoted = hint.split('`').skip(1).step_by(2);
        for host in victims {
            by_hand(self, host);
            let is_for_shell = |text: &&str| text.contains(' ') && !text.contains("paxosctl");
            for command in quoted.clone().filter(is_for_shell) {
                self.on(host, command);
            }
        }
        // `status` merges identical problems, so a single command usually starts all failed nodes.
        for arguments in status.suggested() {
            self.ctl(&format!("{arguments} --yes")).expect(0);
        }
    }

    fn expect_all_keys(&self) {
        self.site.ctl(&self.inventory, &HEALTHY).expect(0).prints("can lose 1 node");
        for host in HOSTS {
            assert_eq!(self.site.key_count(&self.inventory, host), KEY_COUNT, "at {host}");
        }
    }
}
