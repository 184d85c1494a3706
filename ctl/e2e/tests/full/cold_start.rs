//! Tests key expiry on real nodes that restart after all of them were down. The nodes write the
//! keys while their clocks are set back, so they later find an outage of that length.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use e2e::binaries::node_with_test_hooks;
use e2e::local_cluster::{TIMEOUT, TestCluster, admin, call, start, status_of};
use redis_client::Client;
use redis_client::resp::Reply;
use test_support::wait::until;

const DAY: Duration = Duration::from_secs(24 * 3_600);
/// The keys with a TTL, and with an absolute expiry time, of one hour.
const KEYS: [&[u8]; 2] = [b"lock", b"fixed"];

/// The nodes consider their clocks synchronized while this file exists.
fn synchronized_file(cluster: &TestCluster) -> PathBuf {
    cluster.dir.path().join("synchronized")
}

/// Writes [`KEYS`] at a time that lies `ago`, kills all nodes, and starts them with clocks that are
/// not synchronized.
async fn restart_after(ago: Duration) -> TestCluster {
    let mut cluster = start(3, |spec| {
        let (dir, node) = (spec.dir.display(), node_with_test_hooks());
        let script = format!(
            "#!/bin/sh\nPAXOS_SYNCHRONIZED_IF='{dir}/synchronized' exec '{}' \"$@\"\n",
            node.display()
        );
        spec.binary = spec.dir.join("node.sh");
        fs::write(&spec.binary, script).unwrap();
        fs::set_permissions(&spec.binary, fs::Permissions::from_mode(0o755)).unwrap();
        spec.behaviour.chaos = true;
    })
    .await;
    for id in 1..=3 {
        admin(&cluster, id, &format!("chaos clock -{} 600", ago.as_millis())).unwrap();
    }
    let mut client = Client::new(cluster.target(), 0);
    let at = (UNIX_EPOCH.elapsed().unwrap() - ago).as_secs() + 3_600;
    until("the log follows the clocks", async || {
        call(&mut client, &[b"SET", b"fixed", b"v", b"EXAT", at.to_string().as_bytes()]).await;
        call(&mut client, &[b"EXISTS", b"fixed"]).await == Reply::Integer(1)
    })
    .await;
    call(&mut client, &[b"SET", b"lock", b"v", b"EX", b"3600"]).await;
    fs::write(synchronized_file(&cluster), "").unwrap();
    for node in &cluster.nodes {
        let history = || fs::read_to_string(node.data_dir().join("clock")).unwrap();
        until("the node trusts its clock", async || history().starts_with("verified")).await;
    }
    // A node notes a chosen slot on disk only with a later record.
    for _ in 0..2 {
        call(&mut client, &[b"INCR", b"writes"]).await;
        cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    }
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    fs::remove_file(synchronized_file(&cluster)).unwrap();
    for node in &mut cluster.nodes {
        node.start().unwrap();
    }
    cluster
}

fn count_logs_with(cluster: &TestCluster, text: &str) -> usize {
    let logs = cluster.nodes.iter().map(|node| fs::read_to_string(node.log_path()).unwrap());
    logs.filter(|log| log.contains(text)).count()
}

async fn count_keys(cluster: &mut TestCluster) -> Reply {
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    call(&mut Client::new(cluster.target(), 0), &[b"EXISTS", KEYS[0], KEYS[1]]).await
}

#[tokio::test]
async fn nodes_wait_for_their_clocks_and_then_count_the_outage() {
    let mut cluster = restart_after(DAY).await;
    let waiting = "for this host's clock to be synchronized";
    until("all nodes wait", async || count_logs_with(&cluster, waiting) == 3).await;
    fs::write(synchronized_file(&cluster), "").unwrap();
    assert_eq!(count_keys(&mut cluster).await, Reply::Integer(0));
    assert_eq!(count_logs_with(&cluster, "the outage counts against TTLs"), 1);
}

#[tokio::test]
async fn nodes_serve_all_keys_if_their_clocks_stay_unsynchronized() {
    let mut cluster = restart_after(6 * DAY).await;
    assert_eq!(count_keys(&mut cluster).await, Reply::Integer(2));
    assert_eq!(count_logs_with(&cluster, "the outage does not count against TTLs"), 1);
    assert!(status_of(&cluster, 1).await.awaits_clock_synchronization);

    fs::write(synchronized_file(&cluster), "").unwrap();
    until("the absolute expiry time passes", async || {
        count_keys(&mut cluster).await == Reply::Integer(1)
    })
    .await;
    assert!(!status_of(&cluster, 1).await.awaits_clock_synchronization);
}
