//! Tests graceful shutdown of nodes while their clients are writing.

use std::io::Write;
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::{Cluster, connect, read_line, text};
use crate::processes::Site;
use test_support::wait::blocking::until;

const CLIENTS: u64 = 8;

/// Increments a key until the node closes the connection. Counts the replies in `replies`, and
/// returns the last value.
fn increment(mut stream: TcpStream, key: u64, replies: &AtomicU64) -> u64 {
    let mut value = 0;
    loop {
        // Ignore errors, because the read below also detects the closed connection.
        let _ = stream.write_all(format!("INCR {key}\r\n").as_bytes());
        let reply = read_line(&mut stream);
        if reply.is_empty() {
            return value;
        }
        value += 1;
        assert_eq!(reply, format!(":{value}\r\n"));
        replies.fetch_add(1, Relaxed);
    }
}

/// No client may get an error, and the cluster must execute only writes whose clients got a reply.
fn stop_under_load(mut cluster: Cluster, id: u32) {
    let (address, other) = (cluster.client_address(id), cluster.client_address(id % 3 + 1));
    let replies = &AtomicU64::new(0);
    let values: Vec<u64> = std::thread::scope(|scope| {
        let node = cluster.nodes[id as usize - 1].take().unwrap();
        let mut clients = Vec::new();
        for key in 0..CLIENTS {
            let stream = connect(address);
            clients.push(scope.spawn(move || increment(stream, key, replies)));
        }
        until("busy clients", || replies.load(Relaxed) > 20 * CLIENTS);
        node.signal("TERM");
        let (code, output) = node.wait_for_exit();
        assert_eq!(code, Some(0), "{output}");
        clients.into_iter().map(|client| client.join().unwrap()).collect()
    });
    for (key, value) in values.iter().enumerate() {
        assert_eq!(text(other, &format!("INCRBY {key} 0")), format!(":{value}\r\n"));
    }
}

/// These tests are timing-sensitive: a stopping node waits only one second for in-flight writes.
mod alone_on_machine {
    use super::*;

    #[test]
    #[ignore = "needs an idle machine"]
    fn stopping_leader_leaves_no_write_in_doubt() {
        let cluster = Cluster::start(Site::format());
        let leader = cluster.leader;
        stop_under_load(cluster, leader);
    }

    #[test]
    #[ignore = "needs an idle machine"]
    fn stopping_follower_leaves_no_write_in_doubt() {
        let cluster = Cluster::start(Site::format());
        let follower = cluster.follower();
        stop_under_load(cluster, follower);
    }
}
