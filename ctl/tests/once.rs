//! Tests writes with the command `ONCE` while the client's own node, the leader, is killed. The
//! clients are our Rust client and the Python client from `node/CLIENTS.md`. Each write must be
//! executed exactly once, although the clients retry it (PITFALLS 35, 82).

mod client;

use std::process::{Command, Stdio};
use std::time::Duration;

use crate::local_cluster::{SOON, TestCluster, counter, start};
use crate::skipped;
use proof::client::{Client, Target};
use proof::once::{OnceClient, OnceError};
use proof::resp::Reply;
use wait::until;

const WRITES: i64 = 400;

/// Returns the client addresses, with the leader first. Both clients begin with the first address.
async fn leader_first(cluster: &mut TestCluster) -> Vec<String> {
    let leader = cluster.wait_for_leader(SOON, |_| true).await.unwrap();
    let mut addresses = cluster.client_addresses();
    addresses.rotate_left(leader as usize - 1);
    addresses
}

/// Kills the leader after a third of the writes, and restarts it when another node leads.
async fn change_the_leader(cluster: &mut TestCluster, key: &str) {
    let mut ours = Client::new(cluster.target(), 0);
    until("a third of the writes", async || counter(&mut ours, key).await >= WRITES / 3).await;
    let leader = cluster.wait_for_leader(SOON, |_| true).await.unwrap();
    // Freeze the leader first, so that the client certainly waits for a reply at the kill.
    cluster.node(leader).pause();
    tokio::time::sleep(Duration::from_millis(100)).await;
    cluster.node(leader).kill();
    cluster.wait_for_leader(SOON, |id| id != leader).await.unwrap();
    cluster.node(leader).start().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_write_of_the_rust_client_is_done_once() {
    let mut cluster = start(3, |_| ()).await;
    let mut target = Target::open(leader_first(&mut cluster).await);
    target.patience = Duration::from_millis(200);
    let mut once = OnceClient::open(target, SOON).await.unwrap();
    assert_eq!(
        once.write(&[b"INCR", b"a", b"b"], SOON).await,
        Err(OnceError::Refused("ERR".into())),
        "nonsense"
    );
    once.write(&[b"SET", b"text", b"x"], SOON).await.unwrap();
    for _ in 0..2 {
        // A command that fails with an error has still used its sequence number. So the client
        // sends the next command with a new number.
        let error = once.write(&[b"INCR", b"text"], SOON).await;
        assert_eq!(error, Err(OnceError::Refused("ERR".into())));
    }
    let writer = tokio::spawn(async move {
        for value in 1..=WRITES {
            let reply = once.write(&[b"INCR", b"n"], SOON).await;
            assert_eq!(reply, Ok(Reply::Integer(value)), "each reply is the next number");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        once.repeated()
    });
    change_the_leader(&mut cluster, "n").await;
    let repeated = writer.await.unwrap();
    assert!(repeated > 0, "no write had to be sent again: the test proves nothing");
    let mut ours = Client::new(cluster.target(), 0);
    assert_eq!(counter(&mut ours, "n").await, WRITES);
    cluster.wait_until_caught_up(SOON).await.unwrap();
}

/// Returns a Python program: the client from `node/CLIENTS.md`, followed by a short test.
fn guide() -> String {
    let guide = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../node/CLIENTS.md"));
    let guide = guide.expect("the guide is there");
    let (_, code) = guide.split_once("```python\n").expect("the guide has a client");
    let (code, _) = code.split_once("\n```").expect("it ends");
    format!(
        "{code}\n\n\
         import sys\n\
         once = Once(sys.argv[2:])\n\
         once.write('SET', 'text', 'x')\n\
         for _ in range(2):\n    \
             try:\n        \
                 once.write('INCR', 'text')\n        \
                 sys.exit('a text was counted')\n    \
             except Refused as refused:\n        \
                 assert 'not an integer' in str(refused), refused\n\
         for value in range(1, int(sys.argv[1]) + 1):\n    \
             assert once.write('INCR', 'n') == value\n    \
             time.sleep(0.002)\n"
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_write_of_the_guides_python_client_is_done_once() {
    if Command::new("python3").arg("--version").stdout(Stdio::null()).status().is_err() {
        return skipped("there is no python3");
    }
    let mut cluster = start(3, |_| ()).await;
    let script = cluster.dir.path().join("once.py");
    std::fs::write(&script, guide()).unwrap();
    let mut python = Command::new("python3");
    python.arg(&script).arg(WRITES.to_string()).args(leader_first(&mut cluster).await);
    let mut child = python.stdin(Stdio::null()).spawn().unwrap();
    change_the_leader(&mut cluster, "n").await;
    let ended = tokio::task::spawn_blocking(move || child.wait());
    let status = tokio::time::timeout(3 * SOON, ended).await;
    let status = status.expect("it ends").unwrap().unwrap();
    assert!(status.success(), "{status}");
    let mut ours = Client::new(cluster.target(), 0);
    assert_eq!(counter(&mut ours, "n").await, WRITES);
}
