//! Blocked clients and subscribers behind real sockets.

use std::io::{Read, Write};
use std::net::SocketAddr;

use super::{Cluster, connect, read_line, text};
use crate::processes::{Site, until};

fn until_info(address: SocketAddr, line: &str) {
    until(line, || text(address, "INFO").contains(&format!("{line}\r\n")));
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
    drop(worker);
    until_info(follower, "blocked_clients:0");
    text(follower, "RPUSH jobs a");
    assert_eq!(text(follower, "LLEN jobs"), ":1\r\n");
}

#[test]
fn subscriber_that_does_not_read_is_closed_and_another_gets_every_message() {
    let mut site = Site::format();
    site.configs.iter_mut().for_each(|config| config.behaviour.clients_bytes_max = 32 << 20);
    let cluster = Cluster::start(site);
    let follower = cluster.client_address(cluster.follower());
    let [mut lazy, mut eager] = [0; 2].map(|_| {
        let mut subscriber = connect(follower);
        subscriber.write_all(b"SUBSCRIBE c\r\n").unwrap();
        while read_line(&mut subscriber) != ":1\r\n" {}
        subscriber
    });
    let payload = "x".repeat(60_000);
    let expected = format!("*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$60000\r\n{payload}\r\n");
    let mut received = vec![0; expected.len()];
    let is_alone = (0..2_000).any(|_| {
        let count = text(cluster.leader_address(), &format!("PUBLISH c {payload}"));
        eager.read_exact(&mut received).unwrap();
        assert!(received == expected.as_bytes());
        count == ":1\r\n"
    });
    assert!(is_alone);
    lazy.read_to_end(&mut Vec::new()).expect("the connection ends");
}

#[test]
fn invalidations_are_redirected_only_to_a_connection_of_the_same_node() {
    let cluster = Cluster::start(Site::format());
    let follower = cluster.client_address(cluster.follower());
    let [(mut target, id), (_elsewhere, foreign_id)] =
        [follower, cluster.leader_address()].map(|address| {
            let mut stream = connect(address);
            stream.write_all(b"CLIENT ID\r\nSUBSCRIBE __redis__:invalidate\r\n").unwrap();
            let id: u64 = read_line(&mut stream)[1..].trim().parse().unwrap();
            while read_line(&mut stream) != ":1\r\n" {}
            (stream, id)
        });
    assert!(id.abs_diff(foreign_id) > 1_000_000, "each node has its own range of ids");
    let mut client = connect(follower);
    let on = "CLIENT TRACKING ON REDIRECT";
    client.write_all(format!("{on} {foreign_id}\r\n{on} {id}\r\nGET k\r\n").as_bytes()).unwrap();
    assert!(read_line(&mut client).contains("does not exist at this node"));
    assert_eq!([0; 2].map(|_| read_line(&mut client)), ["+OK\r\n", "$-1\r\n"]);
    let line = text(follower, "CLIENT LIST");
    assert!(line.contains(" flags=t ") && line.contains(&format!(" redir={id} ")), "{line}");
    text(cluster.leader_address(), "SET k v");
    let message = [0; 8].map(|_| read_line(&mut target)).concat();
    assert_eq!(message, "*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n*1\r\n$1\r\nk\r\n");
}
