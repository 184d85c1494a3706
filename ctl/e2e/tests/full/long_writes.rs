//! Tests writes of 64 MiB on real nodes. `node/tests/exactly_once/long_writes.rs` has more cases,
//! in virtual time.

use ctl::local::Spec;
use redis_client::Connection;
use redis_client::resp::Reply;
use test_support::wait::until;

use e2e::local_cluster::{TIMEOUT, TestCluster, admin, default_timeouts, start, status_of};

const VALUE_BYTES: usize = 64 << 20;

/// Returns a cluster with slow fsyncs, and its leader.
async fn cluster(change: fn(&mut Spec)) -> (TestCluster, u32) {
    let mut cluster = start(3, |spec| {
        change(spec);
        spec.behaviour.command_bytes_max = VALUE_BYTES as u64;
        spec.behaviour.chaos = true;
    })
    .await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    for id in 1..=3 {
        admin(&cluster, id, "chaos disk 50 600").unwrap();
    }
    (cluster, leader)
}

async fn connect(cluster: &TestCluster, id: u32) -> Connection {
    Connection::open(&cluster.client_addresses()[id as usize - 1], TIMEOUT).await.unwrap()
}

/// Returns a value made of 256 parts that all differ, so that a missing or reordered part is
/// noticed.
fn value() -> Vec<u8> {
    Vec::from_iter((0..=u8::MAX).map(|byte| vec![byte; VALUE_BYTES / 256])).concat()
}

mod alone_on_machine {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn write_of_64_mib_with_slow_fsyncs_causes_no_election() {
        let (mut cluster, leader) = cluster(default_timeouts).await;
        let ballot = status_of(&cluster, leader).await.ballot;
        let (mut writer, value) = (connect(&cluster, leader % 3 + 1).await, value());
        let reply = writer.call(&[b"SET", &[b'k'; 200], &value, b"EX", b"600"]).await.unwrap();
        assert_eq!(reply, Reply::Simple("OK".into()));
        let read = connect(&cluster, leader).await.call(&[b"GET", &[b'k'; 200]]).await.unwrap();
        assert!(read == Reply::Bulk(value.into()));
        assert_eq!(cluster.wait_until_caught_up(TIMEOUT).await.unwrap(), leader);
        assert_eq!(status_of(&cluster, leader).await.ballot, ballot, "there was an election");
    }
}

/// The leader is killed during two large writes. For the write sent to a follower, the follower
/// must forward the remaining parts to the new leader. The write sent to the killed leader may get
/// no reply, and must be applied completely or not at all.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_of_64_mib_is_atomic_when_the_leader_is_killed() {
    let (mut cluster, leader) = cluster(|_| ()).await;
    let first_slot = status_of(&cluster, leader).await.chosen_slot;
    let mut writes = Vec::new();
    for (id, key) in [(leader % 3 + 1, b"f"), (leader, b"l")] {
        let mut writer = connect(&cluster, id).await;
        writes.push(tokio::spawn(async move { writer.call(&[b"APPEND", key, &value()]).await }));
    }
    until("some parts", async || status_of(&cluster, leader).await.chosen_slot > first_slot + 30)
        .await;
    cluster.node(leader).kill();
    assert_eq!(writes.remove(0).await.unwrap().unwrap(), Reply::Integer(VALUE_BYTES as i64));
    let has_reply = writes.remove(0).await.unwrap().is_ok();
    cluster.node(leader).start().unwrap();
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let (mut reader, complete) = (connect(&cluster, leader).await, Reply::Bulk(value().into()));
    assert!(reader.call(&[b"GET", b"f"]).await.unwrap() == complete);
    let read = reader.call(&[b"GET", b"l"]).await.unwrap();
    assert!(read == complete || (read == Reply::Nil && !has_reply));
}
