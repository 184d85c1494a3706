//! Socket options, TCP connection state, and the open file limit.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::AsRawFd;
use std::time::Duration;

use gateway_core::Queued;
use mio::net::TcpStream;
use rustix::process::{Resource, getrlimit, setrlimit};
use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};

/// The listen backlog. The kernel caps it at `net.core.somaxconn`.
const BACKLOG: i32 = 65_535;
/// Maximum number of unsent bytes that the kernel buffers per socket. The default is up to 4 MiB.
const UNSENT_BYTES_MAX: u32 = 256 << 10;
/// The kernel's receive buffer for a client, which is its initial size. The kernel would grow it to
/// several MiB, and clients could then fill all these buffers before the gateway can count them.
const CLIENT_INPUT_BYTES: usize = 128 << 10;
/// Idle time before the kernel sends keepalive probes.
const UPSTREAM_IDLE: Duration = Duration::from_secs(10);
const CLIENT_IDLE: Duration = Duration::from_secs(60);
/// A connection is considered dead after this many unacknowledged retransmissions or probes. On a
/// LAN, the retransmissions take three seconds.
const UNACKED_PACKETS_MAX: u8 = 4;
/// The length of the kernel's `tcp_info`, up to the end of `tcpi_total_retrans`.
const TCP_INFO_BYTES: usize = 104;

/// Opens a listener. Accepted connections inherit its socket options.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
    socket.set_reuse_address(true)?;
    configure(&socket, CLIENT_IDLE)?;
    // The kernel doubles the requested size.
    socket.set_recv_buffer_size(CLIENT_INPUT_BYTES / 2)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Starts a non-blocking connect to a node.
pub(crate) fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address)?;
    let socket = SockRef::from(&stream);
    configure(&socket, UPSTREAM_IDLE)?;
    // Close with a reset. Otherwise every short-lived client connection would tie up a local port
    // in `TIME_WAIT` for a minute.
    socket.set_linger(Some(Duration::ZERO))?;
    Ok(stream)
}

fn configure(socket: &Socket, idle: Duration) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    // Some container sandboxes do not support this option.
    let _ = socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(idle).with_interval(idle / 10))
}

/// Whether the remote host has stopped acknowledging data or probes. `TCP_USER_TIMEOUT` cannot
/// replace this check, because it also aborts a connection whose node has merely paused reading.
pub(crate) fn loses_all_packets(stream: &impl AsRawFd) -> bool {
    let [_, _, retransmissions, probes, ..] = tcp_info(stream);
    retransmissions.max(probes) >= UNACKED_PACKETS_MAX
}

pub(crate) fn is_connecting(stream: &impl AsRawFd) -> bool {
    const SYN_SENT: u8 = 2;
    let [state, ..] = tcp_info(stream);
    state == SYN_SENT
}

/// Whether the peer has yet to acknowledge some of our data, on a socket whose sending side was
/// shut down.
pub(crate) fn has_undelivered(stream: &impl AsRawFd) -> bool {
    const FIN_WAIT_1: u8 = 4;
    let [state, ..] = tcp_info(stream);
    state == FIN_WAIT_1
}

/// Returns the number of packets that TCP has retransmitted on this connection
/// (`tcpi_total_retrans`).
pub(crate) fn retransmission_count(stream: &impl AsRawFd) -> u32 {
    let [.., a, b, c, d] = tcp_info(stream);
    u32::from_ne_bytes([a, b, c, d])
}

/// Returns the start of the socket's `tcp_info`, or zeros for a Unix socket.
#[expect(unsafe_code, reason = "no socket library has a function for `TCP_INFO`")]
fn tcp_info(stream: &impl AsRawFd) -> [u8; TCP_INFO_BYTES] {
    let (fd, mut fields, mut size) =
        (stream.as_raw_fd(), [0_u8; TCP_INFO_BYTES], TCP_INFO_BYTES as u32);
    // SAFETY: the kernel writes at most `size` bytes, which are the first fields of `tcp_info`.
    unsafe {
        libc::getsockopt(fd, libc::SOL_TCP, libc::TCP_INFO, fields.as_mut_ptr().cast(), &mut size)
    };
    fields
}

/// Returns the memory of the socket's kernel buffers, which a cgroup charges to this process.
#[expect(unsafe_code, reason = "no socket library has a function for `SO_MEMINFO`")]
pub(crate) fn queued(stream: &impl AsRawFd) -> Queued {
    let (fd, mut fields) = (stream.as_raw_fd(), [0_u32; 6]);
    let (pointer, mut size) = (fields.as_mut_ptr().cast(), size_of_val(&fields) as u32);
    // SAFETY: the kernel writes at most `size` bytes, which are the first of its statistics.
    unsafe { libc::getsockopt(fd, libc::SOL_SOCKET, libc::SO_MEMINFO, pointer, &mut size) };
    let [received, _, unix_sent, _, _, tcp_sent] = fields.map(|bytes| bytes as usize);
    Queued { input_bytes: received, output_bytes: unix_sent.max(tcp_sent) }
}

/// Whether a connection to `address` would reach the listener bound to `own`.
pub(crate) fn reaches_listener(address: SocketAddr, own: SocketAddr) -> bool {
    // An address is local if the kernel picks it as the source address for a connection to it.
    // Connecting a UDP socket reveals the source address without sending a packet.
    let source = || {
        let socket = UdpSocket::bind((own.ip(), 0))?;
        socket.connect(address)?;
        socket.local_addr().map(|source| source.ip().to_canonical())
    };
    let is_local = || address.ip().is_loopback() || source().is_ok_and(|ip| ip == address.ip());
    address == own || (address.port() == own.port() && own.ip().is_unspecified() && is_local())
}

/// Raises the open file limit to the hard limit, and returns the resulting limit.
pub(crate) fn raise_file_limit() -> usize {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _ = setrlimit(Resource::Nofile, limit);
    getrlimit(Resource::Nofile).current.unwrap_or(1 << 30) as usize
}
