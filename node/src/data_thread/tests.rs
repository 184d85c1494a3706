//! Tests the data thread with real sockets, in a single-node cluster.

use std::io::{Read, Write};
use std::time::Duration;

use faulty_disk::FaultyDisk;

use super::*;
use crate::consensus_thread::tests::{SingleNode, ask, with_single_node};

mod gateways;
mod unauthenticated;

/// Waits until `holds` returns true, checking between iterations.
async fn until(handle: &Handle, holds: impl Fn(&DataThread) -> bool) {
    while !holds(&handle.thread.borrow()) {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// The memory limit counts only the received bytes of a request.
#[test]
fn announced_value_length_is_not_preallocated() {
    with_single_node(&FaultyDisk::new(1), async |alone, _ended| {
        let _client =
            std::net::TcpStream::connect(alone.listen().await).expect("the node is listening");
        until(&alone.handle, |thread| {
            thread.data.clients.statistics.activity.totals.connections_received == 1
        })
        .await;
        let first = alone.handle.thread.borrow().connections.sockets.clone().into_iter().next();
        let (id, socket) = first.expect("a connection");
        let bytes = [&b"*2\r\n$3\r\nGET\r\n$4000000\r\n"[..], &[b'k'; 70_000]].concat();
        let (mut parser, mut rest) = Default::default();
        connection::parse_requests(&alone.handle, id, &socket, &mut parser, &mut rest, &bytes);
        let bytes = rest.capacity() + parser.memory_bytes();
        assert!((70_000..200_000).contains(&bytes), "{bytes}");
    });
}

/// The event loop has new work after every iteration, as it would while applying long writes from
/// another node. The node must still read its own clients' requests between iterations.
#[test]
fn busy_event_loop_reads_requests_between_two_iterations() {
    with_single_node(&FaultyDisk::new(1), async |alone, _ended| {
        let mut client =
            std::net::TcpStream::connect(alone.listen().await).expect("the node is listening");
        until(&alone.handle, |thread| {
            thread.data.clients.statistics.activity.totals.connections_received == 1
        })
        .await;
        client.write_all(b"PING\r\n").expect("the connection is open");
        client.set_nonblocking(true).expect("the connection is open");
        (0..20).for_each(|_| {
            alone.handle.mailboxes.request(ControlRequest::Sleep(Duration::from_millis(1)))
        });
        let (send, has_reply) = tokio::sync::oneshot::channel();
        let check_reply =
            move |_| send.send(client.read(&mut [0; 64]).is_ok()).expect("the test is waiting");
        alone.handle.mailboxes.request(ControlRequest::SetOpen(true, Box::new(check_reply)));
        assert_eq!(has_reply.await, Ok(true));
    });
}

/// The node is told to stop while its sockets still hold unread requests. It must reply to them,
/// and then close the connections without a reset, which would drop the replies.
#[test]
fn stopping_node_replies_to_requests_already_received() {
    with_single_node(&FaultyDisk::new(1), async |alone, ended| {
        let address = alone.listen().await;
        let connect = || std::net::TcpStream::connect(address).expect("the node is listening");
        let (mut known, mut unread) = (connect(), String::new());
        known.write_all(b"SET k 1\r\n").expect("the connection is open");
        until(&alone.handle, |thread| thread.connections.commands == 1).await;
        // Connect, send the request and stop the node with no await in between, so that the node
        // cannot read the request before it is told to stop.
        let mut unaccepted = connect();
        unaccepted.write_all(b"PING\r\n").expect("the connection is open");
        known.write_all(b"INCR k\r\nGET k\r\n").expect("the connection is open");
        alone.stop();
        ended.await.expect("the node does not panic").expect("a graceful shutdown");
        known.read_to_string(&mut unread).expect("the connection is not reset");
        assert_eq!(unread, "+OK\r\n:2\r\n$1\r\n2\r\n");
        unread.clear();
        unaccepted.read_to_string(&mut unread).expect("the connection is not reset");
        assert_eq!(unread, "+PONG\r\n");
        let verdict = alone.handle.thread.borrow().latest_status.check_service();
        assert_eq!(verdict, Err("this node is stopping".to_owned()));
    });
}

/// A client sends its next request just after shutdown has started. It must see EOF as soon as it
/// has the reply.
#[test]
fn stopping_node_closes_a_connection_together_with_its_last_reply() {
    with_single_node(&FaultyDisk::new(1), async |alone, _ended| {
        let mut client =
            std::net::TcpStream::connect(alone.listen().await).expect("the node is listening");
        until(&alone.handle, |thread| {
            thread.data.clients.statistics.activity.totals.connections_received == 1
        })
        .await;
        alone.handle.thread.borrow_mut().begin_stop(clock::now());
        client.write_all(b"PING\r\n").expect("the connection is open");
        client.set_nonblocking(true).expect("the connection is open");
        let mut reply = [0; 64];
        let count = loop {
            match client.read(&mut reply) {
                Ok(count) => break count,
                Err(_) => tokio::task::yield_now().await,
            }
        };
        assert_eq!(&reply[..count], b"+PONG\r\n");
        assert_eq!(client.read(&mut reply).expect("EOF has arrived"), 0);
    });
}
