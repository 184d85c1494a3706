//! Tests brief outages of a follower's network link. Its clients must get no errors, and must not
//! have to wait for TCP retransmissions. The test prints how long they wait after the link comes
//! back.

use std::sync::Arc;
use std::time::{Duration, Instant};

use redis_client::Connection;
use redis_client::resp::Reply;

use crate::lab_harness::{HEALTHY, Site, TABLE};
use e2e::local_cluster::{TIMEOUT, assert_within, show_times};

/// How many milliseconds the link is down, and how many times in a row. It is up for 300 ms in
/// between.
const OUTAGES: [(u64, u32); 8] =
    [(700, 1), (700, 1), (700, 1), (1_500, 1), (2_500, 1), (300, 6), (300, 7), (300, 8)];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn clients_of_a_follower_get_no_error_while_its_link_flaps() {
    let Some(site) = Site::new("flap", 3).map(Arc::new) else { return };
    let inventory = site.lab.inventory();
    site.ctl(&inventory, &["up", "--yes"]).expect(0);
    let (mut count, mut waits) = (0, Vec::new());
    for (down_ms, repeats) in OUTAGES {
        site.ctl(&inventory, &HEALTHY).expect(0);
        let leader = site.status(&inventory)["leader"]["name"].clone();
        let host = if leader == "n1" { "n2" } else { "n1" };
        let address = format!("{}:6379", site.address(host));
        let mut client = Connection::open(&address, TIMEOUT).await.unwrap();
        let faults = tokio::task::spawn_blocking({
            let site = Arc::clone(&site);
            move || flap(&site, host, down_ms, repeats)
        });
        let mut reply_times = Vec::new();
        while !faults.is_finished() {
            count += 1;
            assert_eq!(client.call(&[b"INCR", b"n"]).await.unwrap(), Reply::Integer(count));
            let value = client.call(&[b"GET", b"n"]).await.unwrap();
            assert_eq!(value, Reply::Bulk(count.to_string().into()));
            reply_times.push(Instant::now());
        }
        let back_at = faults.await.unwrap();
        let first_after =
            |back: &Instant| reply_times.iter().find(|at| *at >= back).map(|at| *at - *back);
        waits.extend(back_at.iter().filter_map(first_after));
    }
    let log_file = site.lab.output("n1", "cat /var/lib/paxos/trace/*").unwrap();
    assert!(log_file.contains("reconnecting is faster"), "no connection was replaced");
    let (median, _) = show_times("from link recovery to the next reply", waits);
    assert_within("median wait", median, Duration::from_millis(300));
}

/// Drops the packets between a host and its peers. Returns the times at which the link came back.
fn flap(site: &Site, host: &str, down_ms: u64, repeats: u32) -> Vec<Instant> {
    let rules = "tcp sport 7380 drop; tcp dport 7380 drop;";
    // Drop packets at the receiver. Otherwise the sender's kernel would know about the loss.
    let table = format!(
        "table {TABLE} {{ chain input {{ type filter hook input priority -200; {rules} }}; }}"
    );
    let from_host = table.replace("tcp ", &format!("ip saddr {} tcp ", site.address(host)));
    let mut back_at = Vec::new();
    for _ in 0..repeats {
        for other in ["n1", "n2", "n3"] {
            let table = if other == host { &table } else { &from_host };
            site.lab.output(other, &format!("nft '{table}'")).unwrap();
        }
        std::thread::sleep(Duration::from_millis(down_ms));
        ["n1", "n2", "n3"].iter().for_each(|other| site.heal(other));
        back_at.push(Instant::now());
        std::thread::sleep(Duration::from_millis(300));
    }
    back_at
}
