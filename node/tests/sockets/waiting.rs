//! Tests blocked clients and subscribers over real sockets.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};

use monitoring::exposition::metric_value;

use super::{Cluster, connect, read_line, text};
use crate::processes::Site;
use test_support::wait::blocking::until;

fn until_info(address: SocketAddr, line: &str) {
    until(line, || text(address, "INFO").contains(&format!("{line}\r\n")));
}

/// Waits until one of the follower's metric series has this value.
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

/// Publishes a message on the leader, and checks that the readers receive it. Returns the reply.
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
#[ignore = "slow"]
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
#[ignore = "slow"]
fn no_element_is_popped_for_a_disconnected_client() {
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
#[ignore = "slow"]
fn subscriber_that_does_not_read_is_closed_and_another_gets_every_message() {
    let cluster = cluster_with_little_memory();
    let follower = cluster.client_address(cluster.follower());
    let (mut lazy, mut eager) = (subscribe(follower), [subscribe(follower)]);
    until_metric(&cluster, "paxos_subscribers", 2);
    // These messages total less than the per-subscriber limit of 32 MiB, so it is the memory limit
    // for all clients that closes the subscriber.
    let is_closed = (1..500).any(|number| {
        let count = publish(&cluster, &format!("{number:60000}"), &mut eager);
        assert_eq!(text(follower, "INCR n"), format!(":{number}\r\n"), "another client is served");
        count == ":1\r\n"
    });
    assert!(is_closed);
    lazy.read_to_end(&mut Vec::new()).expect("the connection is closed");
    until_metric(&cluster, "paxos_subscribers", 1);
    until_metric(&cluster, "paxos_subscribers_closed_total{reason=\"memory\"}", 1);
}

#[test]
#[ignore = "slow"]
fn long_message_reaches_more_subscribers_than_its_copies_would_fit_into_memory() {
    let cluster = cluster_with_little_memory();
    let mut subscribers = [0; 100].map(|_| subscribe(cluster.client_address(cluster.follower())));
    for payload in ["x", "y"] {
        assert_eq!(publish(&cluster, &payload.repeat(1_000_000), &mut subscribers), ":100\r\n");
    }
    until_metric(&cluster, "paxos_messages_delivered_total", 200);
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

/// Reads a reply and compares it with `expected`, in which a space stands for a line ending.
#[track_caller]
fn expect(stream: &mut TcpStream, expected: &str) {
    let lines = Vec::from_iter(expected.split(' ').map(|_| read_line(stream)));
    assert_eq!(lines.concat().trim_end().replace("\r\n", " "), expected);
}

fn connect_in_resp3(address: SocketAddr) -> TcpStream {
    let mut stream = connect(address);
    stream.write_all(b"HELLO 3\r\nPING\r\n").unwrap();
    assert!((0..100).any(|_| read_line(&mut stream) == "+PONG\r\n"));
    stream
}

#[test]
#[ignore = "slow"]
fn subscriber_can_ping_and_resp3_has_pushes_and_maps() {
    let cluster = Cluster::start(Site::format());
    let follower = cluster.client_address(cluster.follower());
    let mut in_resp2 = connect(follower);
    in_resp2.write_all(b"SUBSCRIBE c\r\nPING\r\nPING x\r\n").unwrap();
    expect(&mut in_resp2, "*3 $9 subscribe $1 c :1 *2 $4 pong $0  *2 $4 pong $1 x");

    let mut in_resp3 = connect_in_resp3(follower);
    in_resp3.write_all(b"SUBSCRIBE c\r\nPING\r\nXREAD BLOCK 0 STREAMS s $\r\n").unwrap();
    expect(&mut in_resp3, ">3 $9 subscribe $1 c :1 +PONG");
    until_info(follower, "blocked_clients:1");
    text(cluster.leader_address(), "XADD s 1 f v");
    expect(&mut in_resp3, "%1 $1 s *1 *2 $3 1-0 *2 $1 f $1 v");
    text(cluster.leader_address(), "PUBLISH c m");
    expect(&mut in_resp2, "*3 $7 message $1 c $1 m");
    expect(&mut in_resp3, ">3 $7 message $1 c $1 m");
    in_resp3.write_all(b"XREAD BLOCK 1 STREAMS s $\r\n").unwrap();
    expect(&mut in_resp3, "_");
}

/// Mimics Spring Data, which reads `notify-keyspace-events`, sets it if it is empty, and then
/// subscribes to key expiry events.
#[test]
#[ignore = "slow"]
fn application_enables_keyspace_events_on_a_follower_and_is_notified_of_an_expired_key() {
    let cluster = Cluster::start(Site::format());
    let mut client = connect(cluster.client_address(cluster.follower()));
    let (get, name) = ("CONFIG GET notify-keyspace-events", "notify-keyspace-events");
    write!(client, "{get}\r\nCONFIG SET {name} Egx\r\n{get}\r\n").unwrap();
    expect(&mut client, &format!("*2 $22 {name} $0  +OK *2 $22 {name} $3 gxE"));
    client.write_all(b"SUBSCRIBE __keyevent@0__:expired\r\n").unwrap();
    expect(&mut client, "*3 $9 subscribe $22 __keyevent@0__:expired :1");

    let leader = cluster.leader_address();
    text(leader, "SET session v PX 50");
    expect(&mut client, "*3 $7 message $22 __keyevent@0__:expired $7 session");
    let rejection = text(leader, &format!("CONFIG SET slowlog-max-len 7 {name} KA"));
    assert!(rejection.ends_with("so set it alone\r\n"), "{rejection}");
    let values = text(leader, "CONFIG GET notify-* slowlog-max-len");
    assert!(values.contains("\r\ngxE\r\n") && !values.contains("\r\n7\r\n"), "{values}");
}

/// To disconnect, the ioredis client only half-closes its connection, and then waits for the server
/// to close it.
#[test]
#[ignore = "slow"]
fn blocked_client_is_disconnected_when_it_half_closes() {
    let cluster = Cluster::start(Site::format());
    let follower = cluster.client_address(cluster.follower());
    let mut worker = connect(follower);
    worker.write_all(b"BLPOP jobs 0\r\n").unwrap();
    until_info(follower, "blocked_clients:1");
    worker.shutdown(Shutdown::Write).unwrap();
    let mut rest = String::new();
    worker.read_to_string(&mut rest).expect("the connection is closed");
    assert_eq!(rest, "*-1\r\n");
    assert_eq!(text(follower, "RPUSH jobs a\r\nLLEN jobs"), ":1\r\n:1\r\n");
}

/// A stopping node must close a blocked client's connection without sending an error, because
/// Celery and RQ workers exit on an error.
#[test]
#[ignore = "slow"]
fn stopping_leader_closes_its_blocked_client_and_a_client_of_another_node_gets_the_element() {
    let mut cluster = Cluster::start(Site::format());
    let follower = cluster.client_address(cluster.follower());
    let [mut at_leader, mut at_follower] = [cluster.leader_address(), follower].map(|address| {
        let mut worker = connect(address);
        worker.write_all(b"BRPOP jobs 0\r\n").unwrap();
        until_info(address, "blocked_clients:1");
        worker
    });
    let leader = cluster.nodes[cluster.leader as usize - 1].take().unwrap();
    leader.signal("TERM");
    assert_eq!(at_leader.read(&mut [0]).expect("the connection is closed"), 0);
    until("a new leader", || text(follower, "LPUSH jobs a") == ":1\r\n");
    expect(&mut at_follower, "*2 $4 jobs $1 a");
}
