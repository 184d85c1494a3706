//! Tests a follower that needs a snapshot of the whole store over a 2 MB/s link. The snapshot must
//! arrive even if the link is interrupted, and the other nodes must keep serving meanwhile. If
//! clients write more than the link can carry, the leader throttles them, and the operator must be
//! able to see which follower is the cause.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::lab_harness::{SMALL_FILES, Site};
use crate::{show, skipped};
use e2e::local_cluster::{assert_no_lost_writes, writes_per_second};
use rand::rngs::SmallRng;
use rand::{RngCore, SeedableRng};
use redis_client::{Client, CommandResult, Target};
use serde_json::Value;
use test_support::wait::blocking::eventually;
use test_support::wait::{until, wait_timeout};
use tokio::task::JoinHandle;
use workload::load::{Load, Spec as LoadSpec};

const LINK_BYTES_PER_S: u64 = 2_000_000;
const VALUE_BYTES: usize = 8 << 10;
/// Number of keys. Their values take 40 MiB in total.
const KEYS: usize = 5 << 10;
const SNAPSHOT_BYTES_MIN: u64 = 30 << 20;
const PIPELINE: usize = 32;
const CLIENTS: usize = 4;
const CUT: Duration = Duration::from_secs(2);
const HOSTS: [&str; 3] = ["n1", "n2", "n3"];
/// A node keeps an old snapshot for a peer until the peer has made no progress for this long.
const STREAM_TIMEOUT: Duration = Duration::from_secs(10);

mod long_runs {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "long run"]
    async fn snapshot_arrives_over_a_slow_link_while_writes_continue() {
        let Some(site) = Site::new("thin", 3) else { return };
        let inventory = site.open_inventory_with(SMALL_FILES);
        site.ctl(&inventory, &["up", "--yes"]).expect(0);
        let leader = eventually("a leader", || leader(&site.status(&inventory)));
        let far = *HOSTS.iter().find(|host| **host != leader).expect("three hosts");
        // Clients use only the other two nodes, because the follower behind the slow link cannot
        // serve until it has the data.
        let near = HOSTS.iter().filter(|host| **host != far);
        let target =
            Target::open(near.map(|host| format!("{}:6379", site.address(host))).collect());

        // The follower is down, so it misses all data that is written now.
        assert_eq!(site.kill_node(far), 1);
        fill(&target).await;
        for host in HOSTS.iter().filter(|host| **host != far) {
            site.lab.output(host, crate::scenarios::backup::SNAPSHOT).unwrap();
        }
        let load = Load::start(LoadSpec::new(target.clone(), CLIENTS));
        let without = writes_per_second(&load, Duration::from_secs(5)).await;

        let queue = format!("tbf rate {}bit burst 64kb latency 200ms", LINK_BYTES_PER_S * 8);
        if !change_queues(&site, far, "replace", &queue) {
            return skipped("tc cannot throttle a link (Debian: iproute2; kernel module: sch_tbf)");
        }
        site.start_node(far);
        let (began, writes) = (Instant::now(), load.stats().total().writes_ok);
        let incoming = || incoming_bytes(&site, far);
        until("a third of the snapshot", async || incoming() > SNAPSHOT_BYTES_MIN / 3).await;
        let before_cut = incoming();

        let (cut_at, cut_writes) = (Instant::now(), load.stats().total().writes_ok);
        site.partition(far);
        until("the other nodes accept writes during the partition", async || {
            load.stats().total().writes_ok > cut_writes
        })
        .await;
        // Wait until the snapshot file on the follower's host no longer grows. The host may still
        // write data that arrived before the interruption.
        let mut in_cut = before_cut;
        loop {
            tokio::time::sleep(CUT / 4).await;
            let before = std::mem::replace(&mut in_cut, incoming());
            if before == in_cut && cut_at.elapsed() >= CUT {
                break;
            }
        }
        site.heal(far);
        let is_brief = cut_at.elapsed() < STREAM_TIMEOUT;
        // The follower keeps the part of the snapshot that it received before the interruption, so
        // the file must keep growing from its current size until the snapshot is complete.
        until("the transfer resumes", async || {
            let (now, is_there) = (incoming(), installed_bytes(&site, far) > 0);
            assert!(now >= in_cut || is_there || !is_brief, "{now} bytes are left of {in_cut}");
            now > in_cut + (2 << 20) || is_there
        })
        .await;
        let meanwhile =
            (load.stats().total().writes_ok - writes) as f64 / began.elapsed().as_secs_f64();

        // Write more than the link can carry, until `status` reports that writers are throttled.
        let heavy = overwrite(&target);
        let (hint, status) = await_throttling(&site, &inventory, far).await;
        heavy.abort();
        until("the snapshot", async || installed_bytes(&site, far) >= SNAPSHOT_BYTES_MIN).await;
        let took = began.elapsed();
        until("the end of the throttling", async || {
            throttle_hint(&site.status(&inventory)).is_none()
        })
        .await;
        show(&format!(
            "a snapshot of {} MiB over {} MB/s with a partition of {CUT:?}: installed after \
             {:.0} s; {meanwhile:.0} writes/s meanwhile, {without:.0} without ({:.2}); then: \
             {hint}; the leader: {status}",
            installed_bytes(&site, far) >> 20,
            LINK_BYTES_PER_S / 1_000_000,
            took.as_secs_f64(),
            meanwhile / without,
        ));
        assert!(meanwhile * 3.0 > without, "the snapshot slows down the writes too much");
        assert!(
            took.as_secs() >= SNAPSHOT_BYTES_MIN / LINK_BYTES_PER_S,
            "the link was not throttled"
        );

        assert!(change_queues(&site, far, "delete", ""));
        until("a healthy cluster", async || site.ctl(&inventory, &["status"]).code == 0).await;
        assert_no_lost_writes(load.stop().await, &target).await;
    }
}

/// Changes the `tc` queues at both ends of a host's network link. A queue limits the rate in one
/// direction, and delays packets before it drops them, like a router in front of a slow link.
/// Returns false if `tc` fails on this machine.
fn change_queues(site: &Site, host: &str, action: &str, queue: &str) -> bool {
    let [.., lab, _] = site.lab.address_of(host).unwrap().octets();
    let ends = [(format!("pxl{lab}"), host), (format!("pxl{lab}-{host}"), "eth0")];
    ends.iter().all(|(namespace, device)| {
        let command = format!("tc -n {namespace} qdisc {action} dev {device} root {queue}");
        Command::new("sh").args(["-c", &command]).status().is_ok_and(|status| status.success())
    })
}

fn key_of(number: usize) -> String {
    format!("far:{number:06}")
}

/// Returns random bytes, because they cannot be compressed.
fn value(seed: u64) -> Vec<u8> {
    let mut bytes = vec![0; VALUE_BYTES];
    SmallRng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes
}

/// Writes every key once. Retries failed commands, which is safe because the writes are idempotent.
async fn fill(target: &Target) {
    let mut client = Client::new(target.clone(), 0);
    for first in (0..KEYS).step_by(PIPELINE) {
        let commands: Vec<_> = (first..first + PIPELINE)
            .map(|key| vec!["SET".into(), key_of(key).into(), value(key as u64).into()])
            .collect();
        let deadline = Instant::now() + wait_timeout();
        while !client
            .run(&commands)
            .await
            .iter()
            .all(|result| matches!(result, CommandResult::Done(_)))
        {
            assert!(Instant::now() < deadline, "nothing can be written");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Overwrites the same keys as fast as the cluster allows, until the task is aborted.
fn overwrite(target: &Target) -> JoinHandle<()> {
    let mut client = Client::new(target.clone(), 0);
    tokio::spawn(async move {
        for round in 1.. {
            let commands: Vec<_> = (0..PIPELINE)
                .map(|step| {
                    let key = (round * PIPELINE + step) % KEYS;
                    vec![
                        "SET".into(),
                        key_of(key).into(),
                        value((round * PIPELINE + step) as u64).into(),
                    ]
                })
                .collect();
            client.run(&commands).await;
        }
    })
}

/// Waits until the leader throttles writers because `host` lags. Returns the messages from
/// `paxosctl status` and from the leader's `/status` endpoint.
async fn await_throttling(site: &Site, inventory: &Path, host: &str) -> (String, String) {
    let mut seen = None;
    until("a message about throttled writers", async || {
        let status = site.status(inventory);
        let Some(hint) = throttle_hint(&status) else { return false };
        let Some(leader) = leader(&status) else { return false };
        let ask = "/opt/paxos/paxos-host node get /status";
        let page: Value = serde_json::from_str(&site.lab.output(&leader, ask).unwrap()).unwrap();
        let Some(words) = page["writers_slowed"].as_str() else { return false };
        seen = Some((hint, words.to_owned()));
        true
    })
    .await;
    let (hint, words) = seen.expect("just seen");
    for words in [&hint, &words] {
        let begin = format!("writes are throttled to wait for {host}, which is ");
        assert!(words.starts_with(&begin) && words.contains(" slots"), "{words}");
    }
    (hint, words)
}

fn throttle_hint(status: &Value) -> Option<String> {
    let hints = status["hints"].as_array()?.iter().filter_map(Value::as_str);
    hints.map(str::to_owned).find(|hint| hint.contains("writes are throttled"))
}

fn leader(status: &Value) -> Option<String> {
    status["leader"]["name"].as_str().map(str::to_owned)
}

/// Returns how many bytes of the snapshot for `host` have arrived so far.
fn incoming_bytes(site: &Site, host: &str) -> u64 {
    longest(site, host, |name| name.starts_with("incoming-"))
}

/// The size of the largest complete snapshot of `host`.
fn installed_bytes(site: &Site, host: &str) -> u64 {
    longest(site, host, |name| name.starts_with("snapshot-") && !name.ends_with(".part"))
}

fn longest(site: &Site, host: &str, wanted: impl Fn(&str) -> bool) -> u64 {
    let directory = site.lab.dir().join("hosts").join(host).join("disk/var/lib/paxos/snapshots");
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    let files = files.filter(|file| file.file_name().to_str().is_some_and(&wanted));
    files.filter_map(|file| file.metadata().ok()).map(|data| data.len()).max().unwrap_or(0)
}
