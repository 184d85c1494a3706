//! Tests a real cluster with greedy clients, which either request as much as the protocol allows or
//! never read their replies.

use std::time::Duration;

use bench::greedy::{self, KINDS};
use config::Behaviour;
use e2e::local_cluster::{TIMEOUT, admin, default_timeouts, start, status_of};
use redis_client::Connection;
use redis_client::resp::Reply;

/// PITFALLS 46: the data threads of all nodes stall for two seconds, as they would during a long
/// write. That is more than ten times the timeout after which followers replace a silent leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_data_threads_cause_no_election() {
    let mut cluster = start(3, |spec| {
        default_timeouts(spec);
        spec.behaviour.chaos = true;
    })
    .await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let ballot = status_of(&cluster, leader).await.ballot;
    let mut connections = Vec::new();
    for address in cluster.client_addresses() {
        connections.push(Connection::open(&address, TIMEOUT).await.unwrap());
    }
    (1..=3).for_each(|id| drop(admin(&cluster, id, "chaos data 2").unwrap()));
    for (connection, count) in connections.iter_mut().zip(1..) {
        assert_eq!(connection.call(&[b"INCR", b"n"]).await.unwrap(), Reply::Integer(count));
    }
    assert_eq!(cluster.wait_until_caught_up(TIMEOUT).await.unwrap(), leader);
    let after = status_of(&cluster, leader).await;
    assert_eq!(after.ballot, ballot, "there was an election");
}

mod long_runs {
    use super::*;

    /// PITFALLS 46: greedy clients must not cause a leader change, and a normal client must still
    /// be served.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "long run"]
    async fn greedy_clients_cause_no_leader_change() {
        let mut cluster = start(3, |spec| {
            // Test clusters have smaller size limits than real ones. Restore the default limits here,
            // so that greedy clients can request as much as from a real cluster.
            let Behaviour { command_bytes_max, segment_bytes, .. } = Behaviour::default();
            spec.behaviour.command_bytes_max = command_bytes_max;
            spec.behaviour.segment_bytes = segment_bytes;
        })
        .await;
        let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
        let status = status_of(&cluster, leader).await;
        let address = cluster.node(leader).listen.client.to_string();
        let follower = cluster.node(leader % 3 + 1).listen.client.to_string();
        for kind in KINDS {
            let (address, follower) = (address.clone(), follower.clone());
            let measured = tokio::task::spawn_blocking(move || {
                greedy::measure(kind, &address, &follower, Duration::from_millis(500))
            });
            let seen = measured.await.unwrap();
            let seen = seen.unwrap_or_else(|error| panic!("alongside {}: {error}", kind.name));
            assert!(
                !seen.percentile(100.0).is_zero(),
                "a normal client was not served: {}",
                kind.name
            );
        }
        assert_eq!(cluster.wait_until_caught_up(TIMEOUT).await.unwrap(), leader);
        let after = status_of(&cluster, leader).await;
        assert_eq!(after.ballot, status.ballot, "there was an election");
    }
}
