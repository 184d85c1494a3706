//! Tests the first start of a real node after an interrupted `paxos-node format`.

use std::fs;

use ctl::local::{LocalCluster, last_lines};
use e2e::local_cluster::{TIMEOUT, TestCluster, call, spec};
use tempfile::TempDir;
use test_support::wait::until;

/// `format` was interrupted after creating the node's identity but before creating its journal.
/// Such a node has never made a Paxos promise, so it may create the journal on its first start.
/// This must work even if earlier starts failed.
#[tokio::test]
async fn first_start_completes_an_interrupted_format() {
    let dir = TempDir::with_prefix("paxos-test-").unwrap();
    let cluster = LocalCluster::prepare(spec(1, &dir)).unwrap();
    let mut cluster = TestCluster { cluster, dir };
    let data = cluster.node(1).data_dir();
    fs::remove_dir_all(data.join("journal")).unwrap();
    let in_the_way = data.join("snapshots");
    let _ = fs::remove_dir_all(&in_the_way);
    fs::write(&in_the_way, b"somebody's file").unwrap();

    for _ in 0..2 {
        cluster.node(1).start().unwrap();
        until("the node exits", async || cluster.node(1).has_exited()).await;
        let node = cluster.node(1);
        assert!(node.exit_status().is_some_and(|status| !status.success()));
        let output = last_lines(&node.log_path(), 10);
        assert!(output.contains("snapshots"), "{output}");
    }

    fs::remove_file(&in_the_way).unwrap();
    cluster.node(1).start().unwrap();
    cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    let mut client = redis_client::Client::new(cluster.target(), 0);
    call(&mut client, &[b"SET", b"k", b"v"]).await;
    cluster.node(1).kill();

    // The node has now acknowledged a write, so it must refuse to start without its journal.
    fs::remove_dir_all(data.join("journal")).unwrap();
    cluster.node(1).start().unwrap();
    until("the node exits without its journal", async || cluster.node(1).has_exited()).await;
    let output = last_lines(&cluster.node(1).log_path(), 10);
    assert!(output.contains("journal"), "{output}");
}
