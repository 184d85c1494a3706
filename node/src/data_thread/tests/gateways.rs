//! Tests gateways' upstream and heartbeat connections with real sockets.

use store::resp::gateway::{Frame, Request, UpstreamKind, VERSION};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;

async fn send(stream: &mut TcpStream, request: Request) {
    let mut bytes = Vec::new();
    request.put(&mut bytes);
    stream.write_all(&bytes).await.expect("the connection is open");
}

async fn upstream(alone: &SingleNode) -> TcpStream {
    let mut upstream =
        TcpStream::connect(alone.listen().await).await.expect("the node is listening");
    send(
        &mut upstream,
        Request::Upstream {
            version: VERSION,
            cluster_uuid: String::new(),
            kind: UpstreamKind::Own(None),
        },
    )
    .await;
    assert_eq!(ask(&mut upstream, "PING\r\n").await, "R\x07\0\0\0+PONG\r\n");
    upstream
}

async fn remaining_bytes(mut upstream: TcpStream) -> String {
    let mut remaining_bytes = String::new();
    upstream.read_to_string(&mut remaining_bytes).await.expect("the connection is not reset");
    remaining_bytes
}

async fn send_heartbeat(stream: &mut TcpStream) {
    send(stream, Request::Status { version: VERSION, with_commands: false }).await;
    let mut bytes = Vec::new();
    while !matches!(Frame::take(&mut &bytes[..]), Ok(Some(Frame::Status(_)))) {
        assert_ne!(stream.read_buf(&mut bytes).await.expect("the connection is open"), 0);
    }
}

#[test]
fn kill_and_quit_close_the_client_but_shutdown_only_closes_the_upstream() {
    with_single_node(&FaultyDisk::new(1), async |alone, _ended| {
        let (killed, mut quitting) = (upstream(alone).await, upstream(alone).await);
        quitting
            .write_all(b"CLIENT KILL TYPE normal\r\nQUIT\r\n")
            .await
            .expect("the connection is open");
        assert_eq!(remaining_bytes(killed).await, "C\0\0\0\0");
        assert_eq!(remaining_bytes(quitting).await, "R\x04\0\0\0:1\r\nR\x05\0\0\0+OK\r\nC\0\0\0\0");
        let rerouted = upstream(alone).await;
        alone.stop();
        assert_eq!(remaining_bytes(rerouted).await, "");
    });
}

#[test]
fn kill_spares_a_heartbeat_but_not_a_client_that_imitates_one() {
    with_single_node(&FaultyDisk::new(1), async |alone, _ended| {
        let address = alone.listen().await;
        let mut heartbeat = TcpStream::connect(address).await.expect("the node is listening");
        let mut imitator = TcpStream::connect(address).await.expect("the node is listening");
        send_heartbeat(&mut heartbeat).await;
        send_heartbeat(&mut imitator).await;
        assert_eq!(ask(&mut imitator, "PING\r\n").await, "+PONG\r\n");
        send_heartbeat(&mut imitator).await;
        let mut killer = TcpStream::connect(address).await.expect("the node is listening");
        assert_eq!(ask(&mut killer, "CLIENT KILL TYPE normal\r\n").await, ":1\r\n");
        assert_eq!(remaining_bytes(imitator).await, "");
        send_heartbeat(&mut heartbeat).await;
    });
}

#[test]
fn heartbeat_does_not_wait_for_busy_clients() {
    for is_open in [true, false] {
        with_single_node(&FaultyDisk::new(1), async |alone, _ended| {
            let address = alone.listen().await;
            alone.handle.thread.borrow_mut().set_open(is_open);
            let mut heartbeat = TcpStream::connect(address).await.expect("the node is listening");
            send_heartbeat(&mut heartbeat).await;
            // No client gets a turn while the test holds the permit.
            let _permit = alone.handle.scheduler.enter().await;
            send_heartbeat(&mut heartbeat).await;
        });
    }
}

#[test]
fn new_upstreams_neither_displace_nor_delay_their_gateways_heartbeat() {
    with_single_node(&FaultyDisk::new(1), async |alone, _ended| {
        let address = alone.listen().await;
        alone.handle.thread.borrow_mut().set_open(false);
        alone.handle.thread.borrow_mut().behaviour.connections_max = 8;
        let mut heartbeat = TcpStream::connect(address).await.expect("the node is listening");
        send_heartbeat(&mut heartbeat).await;
        let _upstreams = [(); 20]
            .map(|()| std::net::TcpStream::connect(address).expect("the node is listening"));
        until(&alone.handle, |it| {
            it.data.clients.statistics.activity.totals.connections_received == 21
        })
        .await;
        // No unauthenticated client from this address gets a turn while the test holds this lock.
        let socket = alone.handle.thread.borrow().connections.sockets.values().next().cloned();
        let socket = socket.expect("a connection");
        let _guard = socket.source_locks[0].lock().await;
        send_heartbeat(&mut heartbeat).await;
    });
}
