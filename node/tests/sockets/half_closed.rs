//! Tests clients that half-close their connection right after the request, like `nc -N`.

use std::io::Write;
use std::net::Shutdown;
use std::time::{Duration, Instant};

use super::{Cluster, ask, connect, half_closed, read_line};
use crate::processes::Site;
use crate::redis_equivalence::real::Real;
use test_support::wait::blocking::until;

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
#[ignore = "needs Redis"]
fn half_closed_client_gets_the_same_replies_as_from_redis() {
    let cluster = Cluster::start(Site::format());
    for count in 1..=50 {
        assert_eq!(text(&cluster.half_closed(b"INCR single\r\n")), format!(":{count}\r\n"));
    }
    let pipeline = b"INCR n\r\n".repeat(2_000);
    let streams: [&[u8]; 8] = [
        &pipeline,
        b"SET k v\r\nGET k\r\nAPPEND k w\r\nGET k\r\n",
        b"SET k x\r\n*2\r\n$3\r\nGET\r\n$1\r\n",
        b"MULTI\r\nINCR m\r\nGET m\r\nEXEC\r\n",
        b"MULTI\r\nINCR half\r\n",
        b"GET half\r\n",
        b"INCR q\r\nQUIT\r\nINCR q\r\n",
        b"",
    ];
    let real = Real::start();
    for stream in streams {
        let ours = cluster.half_closed(stream);
        if let Some(real) = &real {
            let theirs = half_closed(real.address(), stream);
            assert_eq!(
                text(&ours),
                text(&theirs),
                "after {}",
                text(&stream[..stream.len().min(80)])
            );
        }
    }
    assert_eq!(text(&cluster.half_closed(b"GET n\r\n")), "$4\r\n2000\r\n");
    assert_eq!(text(&cluster.half_closed(b"GET half\r\n")), "$-1\r\n");
}

/// The replies are much larger than the socket buffer, so the node must keep sending them after the
/// client has half-closed the connection.
#[test]
#[ignore = "slow"]
fn half_closed_client_gets_long_replies_completely() {
    let cluster = Cluster::start(Site::format());
    let value = "v".repeat(900_000);
    let set = format!("*3\r\n$3\r\nSET\r\n$3\r\nbig\r\n$900000\r\n{value}\r\n");
    assert_eq!(cluster.half_closed(set.as_bytes()), b"+OK\r\n");
    let reply = cluster.half_closed(&b"GET big\r\n".repeat(40));
    assert!(reply == format!("$900000\r\n{value}\r\n").repeat(40).as_bytes(), "{}", reply.len());
}

/// A half-closed connection must not stay open forever if the client does not read, or if no node
/// can execute its request.
#[test]
#[ignore = "slow"]
fn half_closed_connection_does_not_stay_open() {
    let mut cluster = Cluster::start(Site::format());
    let (address, follower) = (cluster.leader_address(), cluster.follower());
    let value = "v".repeat(900_000);
    let set = format!("*3\r\n$3\r\nSET\r\n$3\r\nbig\r\n$900000\r\n{value}\r\n");
    assert_eq!(half_closed(address, set.as_bytes()), b"+OK\r\n");
    let clients = |address| {
        let info = text(&half_closed(address, b"INFO clients\r\n"));
        let line = info.lines().find_map(|line| line.strip_prefix("connected_clients:"));
        line.unwrap_or_else(|| panic!("{info}")).parse::<usize>().unwrap()
    };
    let began = Instant::now();
    let mut silent = connect(address);
    silent.write_all(&b"GET big\r\n".repeat(40)).unwrap();
    silent.shutdown(Shutdown::Write).unwrap();
    until("the client that does not read to be disconnected", || clients(address) == 1);
    assert!(began.elapsed() > Duration::from_secs(5), "a slow client needs time to read");

    // Stop the other nodes, so that there is no quorum.
    let others: Vec<u32> = (1..=3).filter(|id| *id != follower).collect();
    others.iter().for_each(|id| drop(cluster.nodes[*id as usize - 1].take()));
    let address = cluster.client_address(follower);
    until("a rejection", || {
        ask(address, b"INCR n\r\n").is_some_and(|reply| reply.starts_with("-CLUSTERDOWN"))
    });
    let mut pipeline = connect(address);
    pipeline.write_all(b"INCR n\r\nPING\r\n").unwrap();
    pipeline.shutdown(Shutdown::Write).unwrap();
    let rejection = read_line(&mut pipeline);
    assert!(rejection.starts_with("-CLUSTERDOWN"), "{rejection}");
    assert_eq!(read_line(&mut pipeline), "+PONG\r\n");
    assert_eq!(read_line(&mut pipeline), "", "the connection is closed");
    until("no client but this one", || clients(address) == 1);
}
