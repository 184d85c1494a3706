//! Tests upgrading to a release that would diverge, because it changes one letter of an error
//! message that a Lua script depends on. The upgrade must not change any data.

use std::fs;
use std::time::Duration;

use crate::lab_harness::{CommandOutput, HEALTHY, Releases, Site};
use e2e::binaries::node_binary;
use test_support::wait::blocking::until;

const SCRIPT: &str = "if redis.pcall('RENAME', 'missing', 'other').err == 'ERR no such key' then \
                      return redis.call('INCRBY', 'balance', 100) end";
const REASON: &str = "computes other data from the log";

struct Cluster {
    releases: Releases,
    hosts: &'static [&'static str],
    /// The name of the first release.
    good: String,
}

impl Cluster {
    /// Starts the unmodified release. The next `up` installs the modified one.
    fn new(purpose: &str, count: usize) -> Option<Cluster> {
        let releases = Releases::of(Site::new(purpose, count)?);
        releases.site.ctl(&releases.inventory, &["up"]).expect(0);
        let good = releases.site.running_release("n1").unwrap();
        let mut binary = fs::read(&releases.binary).unwrap();
        let text = b"ERR no such key";
        let offsets =
            (0..binary.len()).filter(|at| binary[*at] == b'E' && binary[*at..].starts_with(text));
        let offsets = Vec::from_iter(offsets);
        assert!(!offsets.is_empty(), "the binary does not contain the error message");
        for at in offsets {
            binary[at + 4] = b'N';
        }
        fs::write(&releases.binary, binary).unwrap();
        Some(Cluster { releases, hosts: &["n1", "n2", "n3"][..count], good })
    }

    fn ctl(&self, args: &[&str]) -> CommandOutput {
        self.releases.site.ctl(&self.releases.inventory, args)
    }

    fn ask(&self, host: &str, words: &[&str]) -> redis::RedisResult<u64> {
        let client = redis::Client::open((self.releases.site.address(host), 6379))?;
        let mut connection = client.get_connection()?;
        connection.set_read_timeout(Some(Duration::from_secs(120)))?;
        redis::cmd(words[0]).arg(&words[1..]).query(&mut connection)
    }

    fn add_100(&self) {
        self.ask("n1", &["EVAL", SCRIPT, "0"]).unwrap();
    }

    #[track_caller]
    fn upgrade_fails(&self, args: &[&str]) {
        let output = self.ctl(&[&["up", "--yes"], args].concat());
        let output = output.prints(REASON).prints(&format!("rolled back to release {}", self.good));
        assert_ne!(output.code, 0);
    }

    #[track_caller]
    fn good_release_serves(&self, balance: u64) {
        self.ctl(&[&HEALTHY[..], &["--every", "200ms"]].concat()).expect(0);
        for host in self.hosts {
            assert_eq!(self.releases.site.running_release(host).as_ref(), Some(&self.good));
            assert_eq!(self.ask(host, &["GET", "balance"]).unwrap(), balance, "at {host}");
        }
    }
}

#[test]
#[ignore = "needs root"]
fn stopped_cluster_rejects_the_release_and_runs_the_previous_one() {
    for count in [3, 1] {
        let Some(cluster) = Cluster::new("changed-all", count) else { return };
        cluster.add_100();
        cluster.ctl(&["stop", "--all", "--yes"]).expect(0);
        cluster.upgrade_fails(&[]);
        cluster.good_release_serves(100);
    }
}

#[test]
#[ignore = "needs root"]
fn upgraded_node_that_fails_replay_or_diverges_is_rolled_back() {
    let Some(cluster) = Cluster::new("changed-one", 3) else { return };
    let site = &cluster.releases.site;
    cluster.add_100();
    cluster.upgrade_fails(&["-n", "n3"]);
    cluster.good_release_serves(100);

    // Once a snapshot includes the script's effect, the new release does not replay the script, so
    // the deployment is confirmed.
    let admin = |words: &str| -> serde_json::Value {
        let command = format!("/opt/paxos/paxos-host node admin {words}");
        serde_json::from_str(&site.lab.output("n3", &command).unwrap()).unwrap()
    };
    let below = admin("status")["applied_slot"].as_str().unwrap().parse::<u64>().unwrap() + 1;
    until("a snapshot", || admin(&format!("snapshot {below}"))["below"].as_u64() >= Some(below));
    cluster.ctl(&["up", "--yes", "-n", "n3"]).expect(0);
    let changed = cluster.ask("n3", &["RENAME", "missing", "other"]).unwrap_err();
    assert_eq!(changed.detail(), Some("No such key"));
    let peers = || ["n1", "n2"].map(|host| site.lab.processes(host, "paxos-node").unwrap());
    let peers_before = peers();
    cluster.add_100();
    until("the agent exits", || site.lab.processes("n3", "paxos-host").unwrap().is_empty());
    cluster.ctl(&["logs", "-n", "n3"]).prints("differs from the data of the other members");
    cluster.ctl(&["rollback", "--yes"]).expect(0);
    cluster.good_release_serves(200);
    assert_eq!(peers(), peers_before);
}

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn previous_release_is_restored_from_a_backup_after_the_majority_diverged() {
        let Some(cluster) = Cluster::new("changed-most", 3) else { return };
        cluster.ctl(&["up", "--yes"]).expect(0);
        let script = SCRIPT.replace("no such", "No such");
        assert_eq!(cluster.ask("n1", &["EVAL", &script, "0"]).unwrap(), 100);
        let rejected =
            cluster.ctl(&["rollback", "--yes"]).prints(REASON).prints("restore --set-aside");
        assert_ne!(rejected.code, 0);

        cluster.ctl(&HEALTHY).expect(0);
        cluster.ctl(&["backup", "present.paxos"]).expect(0);
        cluster.ctl(&["stop", "--all", "--yes"]).expect(0);
        fs::copy(node_binary(), &cluster.releases.binary).unwrap();
        cluster.ctl(&["restore", "--set-aside", "present.paxos", "--yes"]).expect(0);
        cluster.good_release_serves(100);
    }
}
