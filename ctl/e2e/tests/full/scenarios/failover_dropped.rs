//! Measures how long writes are unavailable when all packets to and from the leader's host are
//! dropped. No connection is closed, so the other nodes can detect the failure only by timeout. The
//! test prints the total time and its phases, which depend on the machine. It checks that the
//! packets were really dropped, that writes resume every time, and that no acknowledged write is
//! lost.
//!
//! For reportable numbers with the default timeouts, use `cargo xtask measures`.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::lab_harness::Site;
use crate::show;
use e2e::local_cluster::{
    TIMEOUT, assert_no_lost_writes, assert_within, is_strict, number_from_env, show_times,
    wait_for_writes,
};
use redis_client::Target;
use serde_json::Value;
use test_support::wait::blocking::eventually;
use workload::load::{Load, Spec as LoadSpec};

/// The client timeout. It is short, because otherwise the test would measure how long clients wait
/// for the unreachable node. Commands that time out have an unknown outcome, which the consistency
/// check allows.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(100);
const DAY: Duration = Duration::from_secs(86_400);
const CLIENTS: usize = 8;
/// The number of rounds between cluster restarts. After three elections within a minute, the nodes
/// wait twice as long before the next one, which would skew the results. Cluster startup counts as
/// the first election, which leaves two rounds.
const ROUNDS_PER_RESTART: usize = 2;

/// The timings of one round, measured from when packet dropping starts.
struct Round {
    /// The time until the next leader started phase 1. This covers detecting that the old leader is
    /// silent, having the other nodes confirm it, and waiting for higher-priority candidates to go
    /// first.
    phase1_began: Duration,
    led: Duration,
    gap: Duration,
}

mod long_runs {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "long run"]
    async fn writes_resume_after_the_leaders_packets_are_dropped() {
        let rounds = number_from_env("FAILOVER_DROPS").unwrap_or(3) as usize;
        let Some(site) = Site::new("drop", 3) else { return };
        // With the default timeouts, a busy machine can replace the leader before the test does.
        let inventory = if is_strict() { site.lab.inventory() } else { site.open_inventory() };
        site.ctl(&inventory, &["up", "--yes"]).expect(0);
        let hosts = ["n1", "n2", "n3"];
        let nodes = hosts.iter().map(|host| format!("{}:6379", site.address(host))).collect();
        let mut target = Target::open(nodes);
        target.timeout = CLIENT_TIMEOUT;
        let load = Load::start(LoadSpec::new(target.clone(), CLIENTS));
        let mut seen = Vec::new();
        for round in 0..rounds {
            // After three elections within a minute, the nodes wait twice as long before the next
            // one. Restart all nodes every two rounds to reset the election count.
            if round > 0 && round % ROUNDS_PER_RESTART == 0 {
                site.ctl(&inventory, &["stop", "--all", "--yes"]).expect(0);
                site.ctl(&inventory, &["up", "--yes"]).expect(0);
            }
            seen.push(drop_the_leader(&site, &inventory, &load).await);
        }
        let numbers = |what: &str, of: fn(&Round) -> Duration| {
            show_times(what, seen.iter().map(of).collect())
        };
        show("leader's packets dropped:");
        numbers("  until the next leader started phase 1", |round| round.phase1_began);
        numbers("  until it became the leader", |round| round.led);
        let (median, worst) = numbers("  time without a write", |round| round.gap);
        assert_within("median without a leader", median, Duration::from_millis(300));
        assert_within("worst without a leader", worst, Duration::from_millis(800));

        target.timeout = TIMEOUT;
        assert_no_lost_writes(load.stop().await, &target).await;
    }
}

/// Drops the leader's packets until another node is the leader and writes resume.
async fn drop_the_leader(site: &Site, inventory: &Path, load: &Load) -> Round {
    let leader = eventually("a cluster without lag", || settled(site, inventory));
    wait_for_writes(load, 20).await;
    for host in ["n1", "n2", "n3"] {
        // The start of phase 1 is logged only at `debug` level.
        let command = "/opt/paxos/paxos-host node admin log-level \
                       info,node=debug";
        site.lab.output(host, command).unwrap();
    }
    let lines: BTreeMap<&str, usize> =
        ["n1", "n2", "n3"].map(|host| (host, log_file(site, host).len())).into();

    load.stats().reset_gap();
    let cut_at = since_midnight();
    site.partition(&leader);
    let elected = eventually("another leader", || {
        let status = site.status(inventory);
        let name = status["leader"]["name"].as_str()?.to_owned();
        (name != leader).then_some(name)
    });
    wait_for_writes(load, 100).await;
    let gap = load.stats().longest_gap();
    assert_unreachable(site, &leader);
    site.heal(&leader);

    let new = log_file(site, &elected).split_off(lines[elected.as_str()]);
    let at = |words: &str| {
        let line = new.iter().rfind(|line| line.contains(words));
        let time =
            time_of(line.unwrap_or_else(|| panic!("no `{words}` after the partition: {new:#?}")));
        if time < cut_at { time + DAY - cut_at } else { time - cut_at }
    };
    Round { phase1_began: at("starting phase 1"), led: at("this node leads"), gap }
}

/// Returns the leader's name if all three nodes are running with little lag.
fn settled(site: &Site, inventory: &Path) -> Option<String> {
    let status = site.status(inventory);
    let rows = status["rows"].as_array()?;
    let close = |row: &Value| row["lag_slots"].as_u64().is_none_or(|lag| lag < 1_000);
    let up = |row: &Value| row["state"].as_str().is_some_and(|state| state != "down");
    let all = rows.len() == 3 && rows.iter().all(|row| up(row) && close(row));
    let leader = status["leader"]["name"].as_str()?.to_owned();
    all.then_some(leader)
}

/// Checks that a host's packets are really being dropped: its node must still be running, but
/// connecting to it must time out instead of being refused.
fn assert_unreachable(site: &Site, host: &str) {
    assert_eq!(
        site.lab.processes(host, "paxos-node").unwrap().len(),
        1,
        "the leader is still running"
    );
    let address: SocketAddr = format!("{}:6379", site.address(host)).parse().unwrap();
    let error = TcpStream::connect_timeout(&address, Duration::from_millis(300))
        .expect_err("the partitioned host is unreachable");
    assert_eq!(error.kind(), std::io::ErrorKind::TimedOut, "{error}");
}

/// Returns all lines of a node's log.
fn log_file(site: &Site, host: &str) -> Vec<String> {
    let text = site.lab.output(host, "cat /var/lib/paxos/trace/*").unwrap();
    text.lines().map(str::to_owned).collect()
}

fn since_midnight() -> Duration {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    now - Duration::from_secs(now.as_secs() / 86_400 * 86_400)
}

/// Returns the time of day from the start of a log line, `2026-01-31T12:34:56.123456Z`.
fn time_of(line: &str) -> Duration {
    let time = line.split_once('T').and_then(|(_, rest)| rest.split_once('Z')).expect("a time").0;
    let parts: Vec<f64> = time.split(':').map(|part| part.parse().expect("a number")).collect();
    let [hours, minutes, seconds] = parts[..] else { panic!("no time of day: {line}") };
    Duration::from_secs_f64(hours * 3_600.0 + minutes * 60.0 + seconds)
}
