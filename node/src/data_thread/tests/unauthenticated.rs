//! Tests attacks by unauthenticated clients, which must get only a small share of the node's
//! memory, time and connections.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::*;
use crate::data::clients::Client;

const PASSWORD: &str = "5f0c8a7e2b914d36a1c07f5be8d2943610fb6c7d58e94a23b7160c9df2a8e354";

/// Adds a user, makes authentication mandatory, and returns the address of a new listener.
async fn listen_with_user(alone: &SingleNode) -> SocketAddr {
    let digest = hex::encode(ring::digest::digest(&ring::digest::SHA256, PASSWORD.as_bytes()));
    until(&alone.handle, |thread| thread.data.consensus_status.service.serves()).await;
    let words = ["add", "0", "app", &digest, api::users::ALL_PERMISSIONS];
    alone.administer("user", &words).await.expect("a valid user");
    alone.handle.thread.borrow_mut().set_open(false);
    alone.listen().await
}

/// Connects with small socket buffers, so that the kernel buffers few bytes.
async fn connect(address: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_send_buffer_size(16 << 10).expect("a small buffer");
    socket.set_recv_buffer_size(16 << 10).expect("a small buffer");
    socket.connect(address).await.expect("the node is listening")
}

async fn connect_authenticated(address: SocketAddr) -> TcpStream {
    let mut stream = connect(address).await;
    assert_eq!(ask(&mut stream, &format!("AUTH app {PASSWORD}\r\n")).await, "+OK\r\n");
    stream
}

async fn until_accepted(alone: &SingleNode, count: u64) {
    until(&alone.handle, |thread| {
        thread.data.clients.statistics.activity.totals.connections_received == count
    })
    .await;
}

/// Advances Tokio's clock, which the connection tasks use. The clock cannot stay paused, because
/// Tokio would then jump to the next timeout while the test waits for a socket.
async fn skip(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}

async fn is_closed(stream: &mut TcpStream) -> bool {
    match stream.read(&mut [0; 64]).await {
        Ok(count) => count == 0,
        Err(error) => error.kind() == std::io::ErrorKind::ConnectionReset,
    }
}

/// 150 clients send commands nonstop and never read the replies. The node must stop reading from
/// each after a few replies, then disconnect them, and still serve an authenticated client.
#[test]
fn unauthenticated_clients_that_never_read_get_few_replies() {
    const UNAUTHENTICATED_CLIENTS: usize = 150;
    const BYTES_MAX: usize = UNAUTHENTICATED_CLIENTS * (8 << 10);
    let requests = "COMMAND INFO\r\nHELLO\r\nHELLO\r\nHELLO\r\n".repeat(200);
    with_single_node(&FaultyDisk::new(1), async |alone, _ended| {
        let address = listen_with_user(alone).await;
        let mut unauthenticated_clients = Vec::new();
        for _ in 0..UNAUTHENTICATED_CLIENTS {
            unauthenticated_clients.push(connect(address).await);
        }
        until_accepted(alone, UNAUTHENTICATED_CLIENTS as u64).await;
        let are_closed = || {
            let thread = alone.handle.thread.borrow();
            let clients = thread.data.clients.table.iter();
            let bytes: usize = clients.map(|(_, client)| client.reply_bytes()).sum();
            assert_eq!(
                thread.data.clients.table.memory.bytes(),
                0,
                "they count against the client memory limit"
            );
            assert!(
                bytes < BYTES_MAX,
                "{UNAUTHENTICATED_CLIENTS} unauthenticated clients hold {bytes} bytes"
            );
            thread.connections.sockets.is_empty()
        };
        while !are_closed() {
            // A write fails if the socket is full or closed.
            unauthenticated_clients.iter().for_each(|unauthenticated_client| {
                drop(unauthenticated_client.try_write(requests.as_bytes()))
            });
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(ask(&mut connect_authenticated(address).await, "PING\r\n").await, "+PONG\r\n");
    });
}

/// The kernel grows receive buffers automatically, even for bytes after a missing segment, which
/// the node cannot read. An unauthenticated client's buffer must therefore have a fixed size. After
/// authentication it must be able to grow again, or long values would arrive slowly.
#[expect(unsafe_code, reason = "no socket library wraps `SO_BUF_LOCK`")]
#[test]
fn unauthenticated_client_has_a_small_fixed_receive_buffer() {
    use libc::{SO_BUF_LOCK, SOL_SOCKET, getsockopt};
    use std::os::fd::AsRawFd;

    with_single_node(&FaultyDisk::new(1), async |alone, _ended| {
        let mut client =
            TcpStream::connect(listen_with_user(alone).await).await.expect("the node is listening");
        // Returns the size of the node's receive buffer, or `None` if the kernel may enlarge it.
        let fixed_bytes = || {
            let thread = alone.handle.thread.borrow();
            let stream = &thread.connections.sockets.values().next().expect("a client").stream;
            let (fd, mut locks, mut size) = (stream.as_raw_fd(), 1_i32, 4);
            // SAFETY: the kernel writes at most `size` bytes.
            unsafe { getsockopt(fd, SOL_SOCKET, SO_BUF_LOCK, (&raw mut locks).cast(), &mut size) };
            socket2::SockRef::from(stream).recv_buffer_size().ok().filter(|_| locks != 0)
        };
        assert_eq!(ask(&mut client, "PING\r\n").await, "+PONG\r\n");
        assert_eq!(fixed_bytes(), Some(128 << 10));
        assert_eq!(ask(&mut client, &format!("AUTH app {PASSWORD}\r\n")).await, "+OK\r\n");
        assert!(fixed_bytes().is_none_or(|bytes| bytes > 128 << 10));
    });
}

#[test]
fn only_the_setting_allows_unauthenticated_access() {
    with_single_node(&FaultyDisk::new(1), async |alone, _ended| {
        let address = listen_with_user(alone).await;
        alone.handle.thread.borrow_mut().set_open(true);
        let (mut open, mut user) = (connect(address).await, connect_authenticated(address).await);
        assert_eq!(ask(&mut open, "DEL k\r\n").await, ":0\r\n");
        assert_eq!(alone.handle.thread.borrow_mut().set_open(false), 1);
        assert!(is_closed(&mut open).await);
        assert_eq!(ask(&mut user, "DEL k\r\n").await, ":0\r\n");
        alone.administer("user", &["remove", "1", "app"]).await.expect("the user exists");
        assert!(is_closed(&mut user).await);
        let mut late = connect(address).await;
        let auth = format!("AUTH default {PASSWORD}\r\n");
        assert!(ask(&mut late, &auth).await.starts_with("-WRONGPASS"));
        assert!(ask(&mut late, "DEL k\r\n").await.contains("`paxosctl user add`"));
        assert_eq!(alone.handle.thread.borrow().data.counts.failed_auths, 1);
    });
}

/// A user sends a write after many reads, and does not read the replies. The user is then removed.
/// When the client resumes reading, the write must not be executed.
#[test]
fn waiting_requests_of_a_removed_user_are_not_executed() {
    ["", "RESET\r\n"].into_iter().for_each(remove_user_with_waiting_requests);
}

fn remove_user_with_waiting_requests(last_request: &str) {
    with_single_node(&FaultyDisk::new(1), async |alone, _ended| {
        let address = listen_with_user(alone).await;
        let mut removed = connect_authenticated(address).await;
        let value = "v".repeat(200_000);
        let set = format!("*3\r\n$3\r\nSET\r\n$3\r\nbig\r\n$200000\r\n{value}\r\n");
        assert_eq!(ask(&mut removed, &set).await, "+OK\r\n");
        let requests = "GET big\r\n".repeat(200) + "SET planted 1\r\n" + last_request;
        removed.write_all(requests.as_bytes()).await.expect("the connection is open");
        let is_stuck = |client: &Client| client.has_held() && !client.is_below_output_limit();
        until(&alone.handle, |thread| thread.data.clients.table.iter().any(|(_, it)| is_stuck(it)))
            .await;
        alone.administer("user", &["remove", "1", "app"]).await.expect("the user exists");
        let _ = removed.read_to_end(&mut Vec::new()).await;
        alone.handle.thread.borrow_mut().set_open(true);
        assert_eq!(ask(&mut connect(address).await, "EXISTS planted\r\n").await, ":0\r\n");
    });
}

/// Within one second, one address opens more connections than the limit allows. These connections
/// must evict each other rather than a long-connected Sentinel client, even if little room is left
/// for unauthenticated clients.
#[test]
fn connection_flood_does_not_displace_an_old_client_from_another_address() {
    with_single_node(&FaultyDisk::new(1), async |alone, _ended| {
        let address = listen_with_user(alone).await;
        alone.handle.thread.borrow_mut().behaviour.connections_max = 24;
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 2], 0).into()).expect("a loopback address");
        let mut old = socket.connect(address).await.expect("the node is listening");
        until_accepted(alone, 1).await;
        skip(Duration::from_secs(1)).await;
        let mut flood = Vec::new();
        for _ in 0..30 {
            flood.push(connect(address).await);
        }
        until_accepted(alone, 31).await;
        assert_eq!(ask(&mut old, "PING\r\n").await, "+PONG\r\n");
    });
}

/// A client keeps sending after a protocol error. The node must close the connection soon.
#[test]
fn endless_bytes_after_a_protocol_error_are_not_read() {
    /// Includes the bytes buffered in both sockets.
    const BYTES_MAX: usize = 2 << 20;
    with_single_node(&FaultyDisk::new(1), async |alone, _ended| {
        let mut stream = connect(listen_with_user(alone).await).await;
        let reply = ask(&mut stream, "*x\r\n").await;
        assert!(reply.starts_with("-ERR Protocol error"), "{reply}");
        let mut sent_bytes = 0;
        while let Ok(count) = stream.write(&[b'x'; 8 << 10]).await {
            sent_bytes += count;
            assert!(sent_bytes < BYTES_MAX, "the node is still reading after {sent_bytes} bytes");
        }
    });
}

/// A user sends a value that is too long, and reads only after the whole command is sent. The error
/// must still arrive, because it names the limit.
#[test]
fn user_can_read_the_error_after_an_oversized_command() {
    with_single_node(&FaultyDisk::new(1), async |alone, _ended| {
        let address = listen_with_user(alone).await;
        let mut user = TcpStream::connect(address).await.expect("the node is listening");
        assert_eq!(ask(&mut user, &format!("AUTH app {PASSWORD}\r\n")).await, "+OK\r\n");
        let value = vec![b'v'; 10 << 20];
        let header = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n", value.len());
        user.write_all(header.as_bytes()).await.expect("the connection is open");
        user.write_all(&value).await.expect("the node reads the rest");
        let error = ask(&mut user, "\r\n").await;
        assert!(error.contains("command_bytes_max"), "{error}");
    });
}

/// The connection limit is reached. A new client must evict the oldest unauthenticated client, but
/// never an authenticated one.
#[test]
fn unauthenticated_clients_never_displace_users() {
    with_single_node(&FaultyDisk::new(1), async |alone, _ended| {
        let address = listen_with_user(alone).await;
        alone.handle.thread.borrow_mut().behaviour.connections_max = 3;
        let mut users = vec![connect_authenticated(address).await];
        let mut unauthenticated_clients = [connect(address).await, connect(address).await];
        for unauthenticated_client in &mut unauthenticated_clients {
            users.push(connect_authenticated(address).await);
            assert!(
                is_closed(unauthenticated_client).await,
                "it should have been displaced by a user"
            );
        }
        let rejected = ask(&mut connect(address).await, "").await;
        assert!(rejected.starts_with("-ERR max number of clients reached: 3"), "{rejected}");
        for user in &mut users {
            assert_eq!(ask(user, "PING\r\n").await, "+PONG\r\n");
        }
        // A user who logs out becomes an unauthenticated client.
        assert_eq!(ask(&mut users[1], "RESET\r\n").await, "+RESET\r\n");
        connect_authenticated(address).await;
        assert!(is_closed(&mut users[1]).await);
    });
}

/// Idle unauthenticated clients from several addresses have used up the connection limit. An
/// application opens all its connections at once, so its address has the most connections. They
/// must still evict the idle clients rather than each other, because they need only a quarter of
/// the limit.
#[test]
fn new_connections_displace_idle_unauthenticated_clients_and_not_each_other() {
    with_single_node(&FaultyDisk::new(1), async |alone, _ended| {
        let address = listen_with_user(alone).await;
        alone.handle.thread.borrow_mut().behaviour.connections_max = 16;
        let mut idle = Vec::new();
        for host in 2..18 {
            let socket = TcpSocket::new_v4().expect("a socket");
            socket.bind(([127, 0, 0, host], 0).into()).expect("a loopback address");
            idle.push(socket.connect(address).await.expect("the node is listening"));
        }
        until_accepted(alone, 16).await;
        skip(Duration::from_secs(1)).await;
        let _pool =
            [(); 4].map(|()| std::net::TcpStream::connect(address).expect("the node is listening"));
        for unauthenticated_client in &mut idle[..4] {
            assert!(is_closed(unauthenticated_client).await);
        }
    });
}

/// One unauthenticated client is silent, and one sends an endless request byte by byte. Both must be
/// disconnected. An unauthenticated client that sends complete requests stays connected, and so does a
/// silent user.
#[test]
fn unauthenticated_client_without_a_complete_request_is_disconnected() {
    const IDLE_MAX: Duration = Duration::from_secs(60);
    with_single_node(&FaultyDisk::new(1), async |alone, _ended| {
        let address = listen_with_user(alone).await;
        let (mut user, mut asking) = (connect_authenticated(address).await, connect(address).await);
        let began = tokio::time::Instant::now();
        let mut silent = connect(address).await;
        let (mut trickling, mut blank) = (connect(address).await, connect(address).await);
        let count = || alone.handle.thread.borrow().connections.sockets.len();
        until_accepted(alone, 5).await;
        while count() > 2 {
            assert!(count() == 5 || began.elapsed() >= IDLE_MAX, "closed too early");
            assert!(began.elapsed() < IDLE_MAX * 3 / 2, "{} connections are still open", count());
            // These writes fail once the node has closed the connections.
            let _ = trickling.write_all(b"x").await;
            let _ = blank.write_all(b"\r\n").await;
            assert_eq!(ask(&mut asking, "PING\r\n").await, "+PONG\r\n");
            skip(Duration::from_secs(1)).await;
        }
        assert!(is_closed(&mut silent).await);
        for client in [&mut asking, &mut user] {
            assert_eq!(ask(client, "PING\r\n").await, "+PONG\r\n");
        }
    });
}

/// Many new connections are waiting at once. The node must accept them only while the scheduler
/// lets connection tasks run, so that the event loop is not starved. Accepting must be scheduled
/// like the work of an unauthenticated client.
#[test]
fn new_connections_wait_for_the_event_loop_and_for_other_unauthenticated_clients() {
    const CONNECTIONS: u64 = 100;
    with_single_node(&FaultyDisk::new(1), async |alone, _ended| {
        let (address, scheduler) = (listen_with_user(alone).await, &alone.handle.scheduler);
        let received = || {
            alone
                .handle
                .thread
                .borrow()
                .data
                .clients
                .statistics
                .activity
                .totals
                .connections_received
        };
        let permit = scheduler.enter().await;
        let connect = |_| std::net::TcpStream::connect(address).expect("the node is listening");
        let unauthenticated_client = async {
            let _permit = scheduler.enter_as_unauthenticated(&Default::default()).await;
            assert_eq!(received(), 0);
        };
        let flood = async {
            let flood: Vec<_> = (0..CONNECTIONS).map(connect).collect();
            tokio::time::sleep(Duration::from_millis(50)).await;
            assert_eq!(received(), 0);
            // This authenticated client waits behind the unauthenticated one, but must not wait for
            // the connection flood too.
            let mut user = std::pin::pin!(scheduler.enter());
            let waker = &mut std::task::Context::from_waker(std::task::Waker::noop());
            assert!(user.as_mut().poll(waker).is_pending());
            drop(permit);
            let _permit = user.await;
            assert_eq!(received(), 0);
            flood
        };
        let ((), _flood) = tokio::join!(biased; unauthenticated_client, flood);
        until_accepted(alone, CONNECTIONS).await;
    });
}

/// A client's `AUTH` arrives before the node has accepted its connection. It must not wait behind
/// the other unauthenticated clients from the same address, or the connections of a large pool
/// would evict each other.
#[test]
fn early_auth_overtakes_unauthenticated_clients_from_the_same_address() {
    with_single_node(&FaultyDisk::new(1), async |alone, _ended| {
        let address = listen_with_user(alone).await;
        let _other = connect(address).await;
        until_accepted(alone, 1).await;
        let other = alone.handle.thread.borrow().connections.sockets.values().next().cloned();
        let _guard = other.as_ref().expect("a connection").source_locks[0].lock().await;
        let mut client = std::net::TcpStream::connect(address).expect("the node is listening");
        client
            .write_all(format!("AUTH app {PASSWORD}\r\n").as_bytes())
            .expect("the connection is open");
        until(&alone.handle, |thread| thread.connections.commands == 1).await;
    });
}

/// Users who log out count as unauthenticated clients, so logging out cannot push the number of
/// such clients over its limit.
#[test]
fn logout_displaces_an_unauthenticated_client_if_there_are_too_many() {
    crate::os::descriptors::raise_limit().expect("enough open files");
    with_single_node(&FaultyDisk::new(1), async |alone, _ended| {
        let address = listen_with_user(alone).await;
        let (mut user, mut unauthenticated_clients) =
            (connect_authenticated(address).await, Vec::new());
        for _ in 0..1_000 {
            unauthenticated_clients.push(connect(address).await);
        }
        until_accepted(alone, 1_001).await;
        assert_eq!(ask(&mut user, "RESET\r\n").await, "+RESET\r\n");
        assert_eq!(alone.handle.thread.borrow().connections.sockets.len(), 1_000);
    });
}

/// Redis Sentinel clients send no password. They must get the master's address, but no information
/// about other clients.
#[test]
fn unauthenticated_clients_learn_nothing_about_other_clients() {
    with_single_node(&FaultyDisk::new(1), async |alone, _ended| {
        let address = listen_with_user(alone).await;
        let mut unauthenticated_client = connect(address).await;
        for (request, expected) in [
            ("HELLO 3", "%7\r\n"),
            ("CLIENT SETNAME s", "+OK"),
            ("CLIENT SETINFO LIB-NAME s", "+OK"),
            ("PING", "+PONG"),
            ("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", "*2\r\n"),
            ("SENTINEL MASTERS", "*"),
            ("SENTINEL SENTINELS mymaster", "*"),
            ("GET k", "-NOAUTH"),
            ("INFO", "-NOAUTH"),
            ("ROLE", "-NOAUTH"),
            ("CLUSTER NODES", "-NOAUTH"),
            ("CLIENT LIST", "-NOAUTH"),
            ("CLIENT LIST ID 1", "-NOAUTH"),
            ("COMMAND INFO", "-NOAUTH"),
        ] {
            let reply = ask(&mut unauthenticated_client, &format!("{request}\r\n")).await;
            assert!(reply.starts_with(expected), "{request}: {reply}");
        }
        let mut user = connect_authenticated(address).await;
        assert!(ask(&mut user, "CLIENT LIST\r\n").await.contains("user=app"));
    });
}
