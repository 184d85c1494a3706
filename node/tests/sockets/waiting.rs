//! Blocked clients and subscribers behind real sockets.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use monitoring::exposition::metric_value;

use super::{Cluster, connect, read_line, text};
use crate::processes::{Site, until};

fn until_info(address: SocketAddr, line: &str) {
    until(line, || text(address, "INFO").contains(&format!("{line}\r\n")));
}

/// Waits until a series of the follower has this value.
fn until_metric(cluster: &Cluster, series: &str, value: usize) {
    let address = cluster.site.configs[cluster.follower() as usize - 1].listen.http;
    until(&format!("{series} is {value}"), || {
        let mut stream = connect(address);
        stream
            .write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            .unwrap();
        metric_value(&std::io::read_to_string(stream).unwrap(), series) == Some(value as f64)
    });
}

/// Starts a cluster whose nodes have 8 MiB for all their clients.
fn cluster_with_little_memory() -> Cluster {
    let mut site = Site::format();
    site.configs.iter_mut().for_each(|config| config.behaviour.clients_bytes_max = 8 << 20);
    Cluster::start(site)
}

fn subscribe(address: SocketAddr) -> TcpStream {
    let mut subscriber = connect(address);
    subscriber.write_all(b"SUBSCRIBE c\r\n").unwrap();
    while read_line(&mut subscriber) != ":1\r\n" {}
    subscriber
}

/// Publishes a message at the leader, and checks that the readers get it. Returns the reply.
fn publish(cluster: &Cluster, payload: &str, readers: &mut [TcpStream]) -> String {
    let end = format!("$1\r\nc\r\n${}\r\n{payload}\r\n", payload.len());
    let reply = text(cluster.leader_address(), &format!("*3\r\n$7\r\nPUBLISH\r\n{end}"));
    let expected = format!("*3\r\n$7\r\nmessage\r\n{end}");
    let mut received = vec![0; expected.len()];
    for reader in readers {
        reader.read_exact(&mut received).unwrap();
        assert!(received == expected.as_bytes());
    }
    reply
}

#[test]
fn pipeline_gets_earlier_replies_at_once_and_continues_after_its_pop() {
    let cluster = Cluster::start(Site::format());
    let follower = cluster.client_address(cluster.follower());
    let mut worker = connect(follower);
    worker.write_all(b"INCR n\r\nBLMOVE jobs taken LEFT LEFT 0\r\nINCR n\r\n").unwrap();
    assert_eq!(read_line(&mut worker), ":1\r\n");
    until_info(follower, "blocked_clients:1");
    worker.write_all(b"LLEN taken\r\n").unwrap();
    assert_eq!(text(cluster.leader_address(), "GET n\r\nRPUSH jobs a"), "$1\r\n1\r\n:1\r\n");
    let replies = [0; 4].map(|_| read_line(&mut worker)).concat();
    assert_eq!(replies, "$1\r\na\r\n:2\r\n:1\r\n");
}

#[test]
fn no_element_is_taken_for_a_client_that_has_left() {
    let cluster = Cluster::start(Site::format());
    let follower = cluster.client_address(cluster.follower());
    let mut worker = connect(follower);
    worker.write_all(b"BLPOP jobs 0\r\n").unwrap();
    worker.write_all(&b"PING\r\n".repeat(20_000)).unwrap();
    until_info(follower, "blocked_clients:1");
    until_metric(&cluster, "paxos_blocked_clients", 1);
    drop(worker);
    until_info(follower, "blocked_clients:0");
    text(follower, "RPUSH jobs a");
    assert_eq!(text(follower, "LLEN jobs"), ":1\r\n");
}

#[test]
fn subscriber_that_does_not_read_is_closed_and_another_gets_every_message() {
    let cluster = cluster_with_little_memory();
    let follower = cluster.client_address(cluster.follower());
    let (mut lazy, mut eager) = (subscribe(follower), [subscribe(follower)]);
    until_metric(&cluster, "paxos_subscribers", 2);
    // These messages have less than 32 MiB, which is the limit for one subscriber.
    let is_closed = (1..500).any(|number| {
        let count = publish(&cluster, &format!("{number:60000}"), &mut eager);
        assert_eq!(text(follower, "INCR n"), format!(":{number}\r\n"), "another client is served");
        count == ":1\r\n"
    });
    assert!(is_closed);
    lazy.read_to_end(&mut Vec::new()).expect("the connection ends");
    until_metric(&cluster, "paxos_subscribers", 1);
    until_metric(&cluster, "paxos_subscribers_closed_total{reason=\"memory\"}", 1);
}

#[test]
fn long_message_reaches_more_subscribers_than_its_copies_would_fit_into_memory() {
    let cluster = cluster_with_little_memory();
    let mut subscribers = [0; 100].map(|_| subscribe(cluster.client_address(cluster.follower())));
    for payload in ["x", "y"] {
        assert_eq!(publish(&cluster, &payload.repeat(1_000_000), &mut subscribers), ":100\r\n");
    }
    until_metric(&cluster, "paxos_messages_delivered_total", 200);
}
