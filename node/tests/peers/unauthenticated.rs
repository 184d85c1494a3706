//! Tests input from unknown senders. A node must close their connections without affecting any
//! others.

use super::*;

/// An unauthenticated client sends random bytes, nothing, or half a hello. Its connection is closed,
/// and no member is affected.
#[test]
#[ignore = "slow"]
fn connections_of_unauthenticated_clients_are_closed() {
    run(async {
        for security in [PeerSecurity::Tls, PeerSecurity::Plain] {
            let ([one, two], listed) = format_cluster();
            let mut settings = one.settings(security);
            settings.limits.handshake = Duration::from_millis(300);
            let mut end_one = one.start_as(one.begin_process(), &listed, settings);
            let mut end_two = two.start(&listed, security);
            end_two.until(PeerEvent::Connected(NodeId(1))).await;
            end_one.until(PeerEvent::Connected(NodeId(2))).await;

            let mut half_a_hello = bytes_of(&Frame::Hello(hello_of(&two, NodeId(1), 1)));
            half_a_hello.truncate(half_a_hello.len() / 2);
            let garbage = (0..200_000_u32).map(|n| ((n * 7919) >> 3) as u8).collect::<Vec<_>>();
            for bytes in [&garbage[..], &[], &half_a_hello, b"GET / HTTP/1.1\r\n\r\n", &[0; 64]] {
                let mut unauthenticated_client =
                    TcpStream::connect(one.config.listen.peer).await.expect("dial");
                let _ = unauthenticated_client.write_all(bytes).await;
                let mut reply = Vec::new();
                let closed =
                    tokio::time::timeout(TIMEOUT, unauthenticated_client.read_to_end(&mut reply));
                let _ =
                    closed.await.expect("the unauthenticated client's connection was not closed");
                assert!(reply.len() < 1000, "an unauthenticated client got {} bytes", reply.len());
            }
            assert_eq!(end_two.send(NodeId(1), &Message::Ping), Sent::Queued);
            assert_eq!(end_one.until_message(NodeId(2)).await, Message::Ping);
            assert_eq!(end_one.disconnects(NodeId(2)), 0);
        }
    });
}

/// An unauthenticated client starts sending a 60 KB TLS hello, which would take milliseconds to
/// parse. The node must close the connection without waiting for the rest.
#[test]
fn long_tls_hello_of_an_unauthenticated_client_is_not_read() {
    run(async {
        let ([one, _two], listed) = format_cluster();
        let mut settings = one.settings(PeerSecurity::Tls);
        settings.limits.handshake = TIMEOUT * 3;
        let _end_one = one.start_as(one.begin_process(), &listed, settings);
        let mut unauthenticated_client =
            TcpStream::connect(one.config.listen.peer).await.expect("dial");
        // A 16 KiB handshake record that holds the start of a 60 KiB ClientHello.
        let mut record = vec![22, 3, 1, 0x40, 0, 1, 0, 0xf0, 0];
        record.resize(5 + (16 << 10), 0);
        let _ = unauthenticated_client.write_all(&record).await;
        is_closed(&mut unauthenticated_client).await;
    });
}

/// Handshakes take time away from the consensus thread, so the node starts at most one every 2 ms.
/// A slow machine only makes this test take longer.
#[test]
fn handshakes_with_unauthenticated_clients_are_rate_limited() {
    run(async {
        let ([one, _two], listed) = format_cluster();
        let _end_one = one.start(&listed, PeerSecurity::Tls);
        let (began, mut unauthenticated_clients) = (std::time::Instant::now(), Vec::new());
        for _ in 0..50 {
            let mut unauthenticated_client =
                TcpStream::connect(one.config.listen.peer).await.expect("dial");
            unauthenticated_client.write_all(&[0; 64]).await.expect("write");
            unauthenticated_clients.push(unauthenticated_client);
        }
        for unauthenticated_client in &mut unauthenticated_clients {
            is_closed(unauthenticated_client).await;
        }
        assert!(began.elapsed() >= 50 * Duration::from_millis(2));
    });
}

/// Unknown clients open many connections and send nothing. The node closes the oldest of these
/// connections, so that a member can still connect.
#[test]
fn silent_unauthenticated_clients_cannot_keep_a_member_out() {
    run(async {
        let ([one, two], listed) = format_cluster();
        let mut settings = one.settings(PeerSecurity::Tls);
        settings.limits.half_open_max = 8;
        // No unauthenticated client reaches the handshake timeout while this test runs.
        settings.limits.handshake = TIMEOUT * 3;
        let mut end_one = one.start_as(one.begin_process(), &listed, settings);
        let mut unauthenticated_clients = Vec::new();
        for _ in 0..40 {
            unauthenticated_clients
                .push(TcpStream::connect(one.config.listen.peer).await.expect("dial"));
        }
        let mut end_two = two.start(&listed, PeerSecurity::Tls);
        end_two.until(PeerEvent::Connected(NodeId(1))).await;
        end_one.until(PeerEvent::Connected(NodeId(2))).await;
        // If the node does not close these connections, the test times out.
        while unauthenticated_clients.len() > 8 {
            let mut open = Vec::new();
            for mut unauthenticated_client in unauthenticated_clients {
                let mut byte = [0; 1];
                let read = unauthenticated_client.read(&mut byte);
                if tokio::time::timeout(Duration::from_millis(20), read).await.is_err() {
                    open.push(unauthenticated_client);
                }
            }
            unauthenticated_clients = open;
        }
    });
}

/// Unauthenticated clients control many addresses in the members' network. A connection from a
/// member's address must not be evicted, even though it is the oldest.
#[test]
fn unauthenticated_clients_do_not_evict_members() {
    run(async {
        let ([one, two], listed) = format_cluster();
        let mut settings = one.settings(PeerSecurity::Plain);
        (settings.limits.half_open_max, settings.limits.handshake) = (4, TIMEOUT * 3);
        let mut end_one = one.start_as(one.begin_process(), &listed, settings);
        let _end_two = two.start(&listed, PeerSecurity::Plain);
        end_one.until(PeerEvent::Connected(NodeId(2))).await;
        let mut streams = Vec::new();
        for from in [two.config.listen.peer.ip()]
            .into_iter()
            .chain((200..208).map(|n| [127, 0, 0, n].into()))
        {
            let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
            socket.bind((from, 0).into()).expect("a loopback address");
            streams.push(socket.connect(one.config.listen.peer).await.expect("dial"));
        }
        is_closed(&mut streams[3]).await;
        let read = tokio::time::timeout(Duration::from_millis(50), streams[0].read_u8()).await;
        assert!(read.is_err(), "the member's connection was closed");
    });
}

/// By default the kernel would connect from 127.0.0.1, and the peer would mistake the node for an
/// unauthenticated client. The node must use the address at which the peer reached it, and fall
/// back to the default if that fails.
#[test]
#[ignore = "slow"]
fn member_connects_from_the_address_that_its_peer_knows() {
    run(async {
        let ([one, two], listed) = format_cluster();
        let _end_one = one.start(&listed, PeerSecurity::Plain);
        let _stream = dial_expecting_welcome(&one, hello_on(&two, Lane::Control)).await;
        let listener = tokio::net::TcpListener::bind(two.config.listen.peer).await.expect("listen");
        let mut own_count = 0;
        for _ in 0..8 {
            let (_, from) = listener.accept().await.expect("a connection");
            own_count += usize::from(from.ip() == one.config.listen.peer.ip());
        }
        assert!((1..8).contains(&own_count), "{own_count} of 8 came from the known address");
    });
}

fn hello_on(disk: &Disk, lane: Lane) -> Hello {
    Hello { lane, ..hello_of(disk, NodeId(1), 1) }
}

pub(super) async fn is_closed(stream: &mut TcpStream) {
    let mut rest = Vec::new();
    let closed = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut rest));
    let _ = closed.await.expect("the connection was not closed");
}

/// A member sends something that is not a frame, or only part of a frame. That connection is
/// closed. The earlier frames are still handled, and the next connection is accepted.
#[test]
#[ignore = "slow"]
fn connection_with_an_invalid_frame_is_closed() {
    run(async {
        let ([one, two], listed) = format_cluster();
        let mut settings = one.settings(PeerSecurity::Plain);
        // This timeout is longer than the pause between a member's hello and its first frame, even
        // on a busy machine.
        settings.limits.idle = Duration::from_secs(1);
        let mut end_one = one.start_as(one.begin_process(), &listed, settings);
        let ping = bytes_of(&Frame::Paxos(Message::Ping));
        let mut flipped = bytes_of(&Frame::Paxos(accept(1, 100)));
        flipped[40] ^= 1;
        let mut newer = ping.clone();
        newer[8] = 99;
        let mut endless = ping.clone();
        endless[..4].copy_from_slice(&u32::MAX.to_le_bytes());
        let half = bytes_of(&Frame::Paxos(accept(1, 1 << 20))).split_to(1000);
        let second_hello = bytes_of(&Frame::Hello(hello_of(&two, NodeId(1), 1)));
        for invalid in [&[0xaa; 300][..], &flipped, &newer, &endless, &half, &second_hello, &[]] {
            for lane in Lane::ALL {
                let mut stream = dial_expecting_welcome(&one, hello_on(&two, lane)).await;
                stream.write_all(&[&ping[..], invalid].concat()).await.expect("write");
                is_closed(&mut stream).await;
                let event = end_one.next().await;
                let frames = vec![Frame::Paxos(Message::Ping)];
                assert_eq!(event, PeerEvent::Received { from: NodeId(2), frames });
            }
        }
    });
}

/// A member connects a second time, because its first connection was lost. The other node has not
/// noticed the loss, but it must accept the new connection and close the old one.
#[test]
fn a_newer_connection_replaces_the_older_one() {
    run(async {
        let ([one, two], listed) = format_cluster();
        let mut settings = one.settings(PeerSecurity::Plain);
        // With this timeout, no silent connection is closed while the test runs.
        settings.limits.idle = TIMEOUT * 10;
        let _end_one = one.start_as(one.begin_process(), &listed, settings);
        let mut older = dial_expecting_welcome(&one, hello_on(&two, Lane::Control)).await;
        let mut bulk = dial_expecting_welcome(&one, hello_on(&two, Lane::Bulk)).await;
        let mut newer = dial_expecting_welcome(&one, hello_on(&two, Lane::Control)).await;
        is_closed(&mut older).await;
        for stream in [&mut bulk, &mut newer] {
            let mut byte = [0; 1];
            let read = tokio::time::timeout(Duration::from_millis(50), stream.read(&mut byte));
            assert!(read.await.is_err(), "another connection was closed too");
        }
    });
}
