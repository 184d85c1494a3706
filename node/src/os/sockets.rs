//! Socket helpers shared by all of the node's ports: accepting, limiting and closing connections.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr};
use std::os::fd::AsRawFd;
use std::time::Duration;

use tokio::io::Interest;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

/// Listen backlog: the maximum number of established connections per port that the node has not
/// accepted yet.
pub(crate) const BACKLOG: u32 = 1_024;
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// A connection counts as new for this long, which is enough time to authenticate or send a
/// request.
const NEW_CONNECTION_AGE_MAX: Duration = Duration::from_secs(1);
/// A closing connection is dropped once the remote side has sent nothing for this long.
const CLOSE_IDLE_TIMEOUT: Duration = Duration::from_millis(200);

/// Maximum kernel receive buffer for an unauthenticated client. This is the kernel's initial buffer
/// size; with a smaller one, the kernel would drop bytes that a client sends right after its
/// credentials. Note that the kernel doubles the requested size.
const UNAUTHENTICATED_RECEIVED_BYTES_MAX: usize = 128 << 10;
/// An unauthenticated client is disconnected if its socket already uses more kernel memory than
/// this when the connection is accepted. A client that sends normal packets stays far below this
/// limit.
const UNAUTHENTICATED_BACKLOG_BYTES_MAX: usize = 768 << 10;
/// Maximum kernel send buffer for an unauthenticated client, including unacknowledged replies.
const UNAUTHENTICATED_SENT_BYTES_MAX: usize = 64 << 10;
/// Maximum number of unsent bytes that the kernel buffers for an unauthenticated client, and for how long.
const UNAUTHENTICATED_UNSENT_BYTES_MAX: u32 = 16 << 10;
const UNAUTHENTICATED_SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Like `UNAUTHENTICATED_UNSENT_BYTES_MAX`, but after authentication. The kernel's default is up to
/// 4 MiB, which cgroup v2 charges to the node's memory.
const UNSENT_BYTES_MAX: u32 = 256 << 10;

/// Limits the kernel memory used for an unauthenticated client. Without a fixed size, both socket
/// buffers can grow to many megabytes, including bytes that the node cannot read yet. This also
/// makes closing the socket send a reset, because unread replies would otherwise linger in the
/// kernel for minutes. To close it without losing data, call [`close_gracefully`].
///
/// The calls here and in [`lift_limits`] fail only if the connection is already closed.
pub(crate) fn limit_unauthenticated(stream: &TcpStream) {
    let socket = socket2::SockRef::from(stream);
    let _ = socket.set_recv_buffer_size(UNAUTHENTICATED_RECEIVED_BYTES_MAX / 2);
    let _ = socket.set_send_buffer_size(UNAUTHENTICATED_SENT_BYTES_MAX / 2);
    let _ = socket.set_tcp_notsent_lowat(UNAUTHENTICATED_UNSENT_BYTES_MAX);
    let _ = socket.set_tcp_user_timeout(Some(UNAUTHENTICATED_SEND_TIMEOUT));
    let _ = socket.set_linger(Some(Duration::ZERO));
}

/// Returns true if a new unauthenticated client uses too much kernel memory, in which case the
/// caller must drop the connection.
///
/// The buffer can grow before the node accepts the connection, and [`limit_unauthenticated`] does
/// not free memory. Setting a fixed size on the listener is not an option, because it would
/// permanently limit the TCP window.
pub(crate) fn exceeds_memory_limit(stream: &TcpStream) -> bool {
    let exceeds_memory_limit = received_memory_bytes(stream) > UNAUTHENTICATED_BACKLOG_BYTES_MAX;
    if exceeds_memory_limit {
        limit_unauthenticated(stream);
    }
    exceeds_memory_limit
}

/// Returns the kernel memory used by received packets, including out-of-order ones.
#[expect(unsafe_code, reason = "no socket library wraps `SO_MEMINFO`")]
fn received_memory_bytes(stream: &TcpStream) -> usize {
    let (fd, mut bytes, mut size) = (stream.as_raw_fd(), 0_u32, 4);
    // SAFETY: the kernel writes at most `size` bytes, which hold the first of its statistics.
    unsafe {
        libc::getsockopt(fd, libc::SOL_SOCKET, libc::SO_MEMINFO, (&raw mut bytes).cast(), &mut size)
    };
    bytes as usize
}

/// Returns true if the kernel has retransmitted data after a timeout and is still waiting for an
/// acknowledgment.
#[expect(unsafe_code, reason = "no socket library wraps `TCP_INFO`")]
pub(crate) fn is_retransmitting(stream: &TcpStream) -> bool {
    // The first three fields of `tcp_info`: state, congestion state and retransmit count.
    let (fd, mut fields, mut size) = (stream.as_raw_fd(), [0_u8; 3], 3);
    // SAFETY: the kernel writes at most `size` bytes.
    unsafe {
        libc::getsockopt(fd, libc::SOL_TCP, libc::TCP_INFO, fields.as_mut_ptr().cast(), &mut size)
    };
    fields[2] > 0
}

/// Undoes [`limit_unauthenticated`] after authentication. The kernel resets the connection if the
/// remote side accepts no bytes for `time_max`.
#[expect(unsafe_code, reason = "no socket library wraps `SO_BUF_LOCK`")]
pub(crate) fn lift_limits(stream: &TcpStream, time_max: Option<Duration>) {
    let (socket, no_locks) = (socket2::SockRef::from(stream), 0_i32);
    let _ = socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    let _ = socket.set_tcp_user_timeout(time_max);
    let _ = socket.set_linger(None);
    // Let the buffers grow again. Linux before 5.14 does not support this, so request a large size
    // instead.
    let (fd, value) = (stream.as_raw_fd(), (&raw const no_locks).cast());
    // SAFETY: the kernel reads the 4 bytes of `no_locks`.
    if unsafe { libc::setsockopt(fd, libc::SOL_SOCKET, libc::SO_BUF_LOCK, value, 4) } != 0 {
        let _ = socket.set_recv_buffer_size(4 << 20).and(socket.set_send_buffer_size(4 << 20));
    }
}

/// Reserves a port. The kernel refuses connections to it until `listen` is called.
pub(crate) fn reserve(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Binds the same port as `address` on the other IP version until the returned socket is dropped. A
/// host name often resolves to both an IPv4 and an IPv6 address. Another user could listen on the
/// unused one to capture client passwords and keep members from connecting.
pub(crate) fn block_other_ip_version(address: SocketAddr) -> Option<socket2::Socket> {
    let includes_ipv4 =
        || std::fs::read("/proc/sys/net/ipv6/bindv6only").ok() != Some("1\n".into());
    let twin = match address.ip().to_canonical() {
        IpAddr::V4(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, address.port())),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) if includes_ipv4() => return None,
        IpAddr::V6(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port())),
    };
    // If the host does not support this IP version, there is nothing to block, because no other
    // user can bind the port either.
    let domain = socket2::Domain::for_address(twin);
    let socket = socket2::Socket::new(domain, socket2::Type::STREAM, None).ok()?;
    let _ = socket.set_only_v6(true);
    // Several nodes may use this port on different addresses, so set `SO_REUSEPORT`. It lets only
    // sockets of the same Unix user share the port.
    let bound = socket.set_reuse_port(true).and_then(|()| socket.bind(&twin.into()));
    if bound.is_err_and(|error| error.kind() == ErrorKind::AddrInUse) {
        tracing::warn!(
            "another process is using {twin}; clients that connect by host name may reach that \
             process instead"
        );
    }
    Some(socket)
}

/// Calls `accept` until it succeeds, pausing briefly after each error. The most likely error is
/// file descriptor exhaustion.
///
/// Yields to other tasks before each connection, because some of them close evicted connections.
/// Otherwise a burst of new connections could use up the descriptors reserved for the node and
/// delay its heartbeats.
pub(crate) async fn accept<S, A, F: Future<Output = io::Result<(S, A)>>>(
    accept: impl Fn() -> F,
    failure: &str,
) -> (S, A) {
    let mut is_logged = false;
    tokio::task::yield_now().await;
    loop {
        match accept().await {
            Ok(connection) => return connection,
            Err(error) if !is_logged => tracing::warn!(%error, "{failure}; retrying"),
            Err(_) => {}
        }
        is_logged = true;
        sleep(ACCEPT_PAUSE).await;
    }
}

/// Returns the subnet of an address: /64 for IPv6, /24 for IPv4. A single sender may control the
/// whole subnet.
pub(crate) fn network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(address) => IpAddr::V4((address.to_bits() & !0xff).into()),
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() & u128::MAX << 64).into()),
    }
}

/// Returns the index of the connection to evict in favor of a new one: the oldest connection from
/// the busiest IP address in the busiest subnet. A sender that opens many connections thus evicts
/// its own. `all` lists each connection's address and open time, oldest first.
///
/// New connections are spared if there are older ones, because otherwise an application that opens
/// many connections at once would evict its own. However, if more than a quarter of the connections
/// are new, this is treated as an attack and none are spared.
pub(crate) fn eviction_candidate(all: &[(IpAddr, Instant)]) -> Option<usize> {
    let old = all.partition_point(|(_, opened_at)| opened_at.elapsed() >= NEW_CONNECTION_AGE_MAX);
    let from = if all.len() - old <= all.len() / 4 { &all[..old] } else { all };
    let mut sorted: Vec<(IpAddr, usize)> = from.iter().map(|(from, _)| *from).zip(0..).collect();
    sorted.sort_unstable();
    let networks = sorted.chunk_by(|one, next| network(one.0) == network(next.0));
    let senders = networks.flat_map(|in_network| {
        let addresses = in_network.chunk_by(|one, next| one.0 == next.0);
        addresses
            .map(|from_address| (in_network.len(), from_address.len(), Reverse(from_address[0].1)))
    });
    senders.max().map(|(_, _, Reverse(oldest))| oldest)
}

/// Limits the number of unauthenticated connections. When all permits are in use, a new connection
/// evicts an older one, so idle connections cannot block a port.
#[derive(Default)]
pub(crate) struct ConnectionPermits {
    /// The connections that hold a permit, oldest first. Dropping the sender revokes the permit.
    holders: VecDeque<((IpAddr, Instant), oneshot::Sender<Infallible>)>,
}

/// One connection's permit. Drop it when the connection closes or no longer needs it.
pub(crate) struct ConnectionPermit(oneshot::Receiver<Infallible>);

impl ConnectionPermits {
    /// Returns a permit for a new connection. If `count_max` permits are in use, evicts another
    /// connection: see [`eviction_candidate`].
    pub(crate) fn acquire(&mut self, from: IpAddr, count_max: usize) -> ConnectionPermit {
        self.holders.retain(|(_, permit)| !permit.is_closed());
        if self.holders.len() >= count_max {
            let all = Vec::from_iter(self.holders.iter().map(|(opened, _)| *opened));
            eviction_candidate(&all).and_then(|at| self.holders.remove(at));
        }
        let (sender, permit) = oneshot::channel();
        self.holders.push_back(((from.to_canonical(), Instant::now()), sender));
        ConnectionPermit(permit)
    }
}

impl ConnectionPermit {
    /// Runs the connection's task. If a newer connection evicts this one, cancels the task and
    /// returns `None`.
    pub(crate) async fn run<T>(self, task: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = task => Some(done),
            _ = self.0 => None,
        }
    }
}

/// Shuts down the write side, then discards whatever the remote side still sends, for at most
/// `time_limit`. Closing a socket with unread bytes would reset the connection, and the remote side
/// would lose the last replies. After `ignored_bytes_max` bytes the connection is reset anyway, so
/// that discarding does not tie up the event loop. An unauthenticated client must also have
/// received all its replies within `time_limit`.
pub(crate) async fn close_gracefully(
    stream: &TcpStream,
    time_limit: Duration,
    ignored_bytes_max: usize,
) {
    let socket = socket2::SockRef::from(stream);
    let _ = socket.shutdown(Shutdown::Write);
    let until_closed = async {
        let mut ignored_bytes = 0;
        while ignored_bytes < ignored_bytes_max
            && let Ok(Ok(())) = timeout(CLOSE_IDLE_TIMEOUT, stream.readable()).await
        {
            match stream.try_read(&mut [0; 8 << 10]) {
                Ok(0) => break,
                Ok(count) => ignored_bytes += count,
                Err(error) if error.kind() != ErrorKind::WouldBlock => return,
                Err(_) => {}
            }
            // Yield to the event loop, because Tokio would otherwise allow many consecutive reads.
            tokio::task::yield_now().await;
        }
        while socket.linger().is_ok_and(|linger| linger.is_some()) && has_undelivered(stream) {
            sleep(CLOSE_IDLE_TIMEOUT).await;
        }
        let _ = socket.set_linger(None);
    };
    let _ = timeout(time_limit, until_closed).await;
}

/// Whether any sent bytes are still unacknowledged. The FIN counts as one byte.
#[expect(unsafe_code, reason = "no socket library wraps `TIOCOUTQ`")]
fn has_undelivered(stream: &TcpStream) -> bool {
    let mut bytes = 0_i32;
    // SAFETY: the kernel writes the 4 bytes of `bytes`.
    unsafe { libc::ioctl(stream.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    bytes > 1 && stream.peer_addr().is_ok()
}

/// Clears Tokio's read readiness for a socket. After a read that did not fill the buffer, this
/// saves a needless system call. No data is missed: the kernel signals new data with a new event
/// (epoll is edge-triggered), and Tokio remembers end of stream.
pub(crate) fn clear_readiness(socket: &TcpStream) {
    let _: io::Result<()> = socket.try_io(Interest::READABLE, || Err(ErrorKind::WouldBlock.into()));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If an unauthenticated client never reads its replies, the kernel must discard them when the
    /// node closes the connection. A client that reads late, but within the time limit, receives
    /// all of them.
    #[tokio::test]
    async fn kernel_discards_unread_replies_of_closed_unauthenticated_client() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        for reads_in_time in [false, true] {
            let mut unauthenticated_client =
                TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (stream, _) = listener.accept().await.unwrap();
            limit_unauthenticated(&stream);
            unauthenticated_client.shutdown().await.unwrap();
            let mut sent_bytes = 0;
            while timeout(CLOSE_IDLE_TIMEOUT, stream.writable()).await.is_ok() {
                sent_bytes += stream.try_write(&[0; 4_096]).unwrap_or(0);
            }
            let time_limit = Duration::from_millis(if reads_in_time { 60_000 } else { 50 });
            let closed =
                tokio::spawn(async move { close_gracefully(&stream, time_limit, 1).await });
            match reads_in_time {
                true => sleep(2 * CLOSE_IDLE_TIMEOUT).await,
                false => closed.await.unwrap(),
            }
            let read = unauthenticated_client.read_to_end(&mut Vec::new()).await;
            assert_eq!(read.ok(), reads_in_time.then_some(sent_bytes));
        }
    }

    /// Before the node accepts its connection, an unauthenticated client sends thousands of
    /// one-byte packets with sequence gaps between them. The node cannot read them, and each uses
    /// far more than one byte of memory.
    #[tokio::test]
    async fn client_that_fills_kernel_buffer_before_accept_is_detected() {
        use socket2::{Domain, Protocol, Socket, Type};
        use std::io::Read;

        let Ok(raw) = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::TCP)) else {
            return eprintln!("skipped: this test requires root");
        };
        // No other test uses this address, so the raw socket receives only this test's packets.
        raw.bind(&SocketAddr::from(([127, 33, 0, 1], 0)).into()).unwrap();
        // Before `bind`, the socket received every TCP packet on the machine, which may have filled
        // its buffer.
        let mut packet = [0; 128];
        raw.set_nonblocking(true).unwrap();
        while (&raw).read(&mut packet).is_ok() {}
        raw.set_nonblocking(false).unwrap();
        let listener = tokio::net::TcpListener::bind("127.33.0.1:0").await.unwrap();
        let (address, unauthenticated_client) =
            (listener.local_addr().unwrap(), TcpSocket::new_v4().unwrap());
        unauthenticated_client.bind((address.ip(), 0).into()).unwrap();
        let _unauthenticated_client = unauthenticated_client.connect(address).await.unwrap();
        // The handshake ends with a bare ACK to the listener. Reuse its TCP header, without
        // options.
        while packet[22..24] != address.port().to_be_bytes() || packet[33] != 0x10 {
            assert!((&raw).read(&mut packet).unwrap() >= 40);
        }
        let mut segment = [&packet[20..40], &b"x\0"[..]].concat();
        let first = u32::from_be_bytes(segment[4..8].try_into().unwrap());
        for gap in 1..4_000 {
            segment[4..8].copy_from_slice(&first.wrapping_add(2 * gap).to_be_bytes());
            (segment[12], segment[16], segment[17]) = (5 << 4, 0, 0);
            // The checksum also covers both addresses, the protocol (6) and the length (21).
            let words = packet[12..20].chunks(2).chain(segment.chunks(2));
            let sum: u32 = words.map(|word| u32::from(word[0]) << 8 | u32::from(word[1])).sum();
            segment[16..18].copy_from_slice(&(!((sum + 6 + 21) % 0xffff) as u16).to_be_bytes());
            raw.send_to(&segment[..21], &SocketAddr::from((address.ip(), 0)).into()).unwrap();
        }
        let (stream, _) = listener.accept().await.unwrap();
        // A busy kernel may deliver the packets late.
        let deadline = Instant::now() + Duration::from_secs(120);
        while received_memory_bytes(&stream) <= UNAUTHENTICATED_SENT_BYTES_MAX {
            assert!(Instant::now() < deadline, "the packets were lost");
            sleep(Duration::from_millis(1)).await;
        }
        // Older kernels drop most of these packets.
        assert!(received_memory_bytes(&stream) <= 1 << 20 || exceeds_memory_limit(&stream));
    }

    /// The kernel grows the send buffer of a fast connection. An unauthenticated client could then
    /// fill it with replies that it never acknowledges.
    #[tokio::test]
    async fn send_buffer_grows_only_after_authentication() {
        use tokio::io::AsyncWriteExt;

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut stream, _) = listener.accept().await.unwrap();
        tokio::spawn(async move { tokio::io::copy(&mut client, &mut tokio::io::sink()).await });
        limit_unauthenticated(&stream);
        for is_limited in [true, false] {
            stream.write_all(&vec![0; 4 << 20]).await.unwrap();
            let bytes = socket2::SockRef::from(&stream).send_buffer_size().unwrap();
            assert_eq!(bytes <= UNAUTHENTICATED_SENT_BYTES_MAX, is_limited, "{bytes}");
            lift_limits(&stream, None);
        }
    }

    #[test]
    fn port_is_blocked_for_the_other_ip_version() {
        use std::net::{TcpListener, TcpStream};

        for (own, twin) in [("127.0.0.1", "::1"), ("127.0.0.2", "::1"), ("::1", "127.0.0.1")] {
            // Binding `::` makes the kernel choose a port that is free for both IPv4 and IPv6.
            let free = TcpListener::bind("[::]:0").and_then(|both| both.local_addr());
            let Ok(node) = free.and_then(|free| TcpListener::bind((own, free.port()))) else {
                return eprintln!("skipped: this machine has no IPv6");
            };
            let address = node.local_addr().unwrap();
            // Two nodes share the port, and the first one stops.
            let [first, _second] = [address; 2].map(block_other_ip_version);
            drop(first);
            assert!(TcpListener::bind((twin, address.port())).is_err(), "{own}");
            assert!(TcpStream::connect((twin, address.port())).is_err(), "{own}");
        }
    }

    #[test]
    fn sender_with_many_addresses_evicts_its_own_connections() {
        for from in [
            ["fd33::1", "fd33::1", "fd44::1", "fd44::2", "fd44::3"],
            ["10.0.0.1", "10.0.0.1", "10.0.9.1", "10.0.9.2", "10.0.9.3"],
        ] {
            let all = from.map(|from| (from.parse().unwrap(), Instant::now()));
            assert_eq!(eviction_candidate(&all), Some(2));
        }
    }

    /// Idle unauthenticated clients from many subnets hold all permits when health checks arrive
    /// from a single subnet.
    #[test]
    fn idle_connections_are_evicted_before_new_ones() {
        let mut permits = ConnectionPermits::default();
        let _idle = Vec::from_iter((0..32).map(|net| permits.acquire([10, net, 0, 1].into(), 32)));
        permits
            .holders
            .iter_mut()
            .for_each(|((_, opened_at), _)| *opened_at -= NEW_CONNECTION_AGE_MAX);
        let checks =
            Vec::from_iter((0..8).map(|host| permits.acquire([10, 99, 0, host].into(), 32)));
        for mut check in checks {
            assert_eq!(check.0.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        }
    }

    #[test]
    fn new_connection_evicts_oldest_from_busiest_address() {
        let mut permits = ConnectionPermits::default();
        let mut held = Vec::new();
        // The last octet of each IP address, in connection order.
        for from in [1, 2, 2, 3, 3, 3, 4] {
            held.push((from, permits.acquire([10, 0, 0, from].into(), 4)));
        }
        let lost = |(_, permit): &mut (u8, ConnectionPermit)| {
            permit.0.try_recv() == Err(oneshot::error::TryRecvError::Closed)
        };
        let lost: Vec<bool> = held.iter_mut().map(lost).collect();
        assert_eq!(lost, [false, true, false, true, true, false, false]);
        held.remove(0);
        held.push((5, permits.acquire([10, 0, 0, 5].into(), 4)));
        assert_eq!(permits.holders.len(), 4);
    }
}
