//! Probes TCP connections to detect firewalls and former members. `paxosctl` uses the same code to
//! probe from the operator's machine.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use crate::files::read_system_file;
use crate::protocol::{Connection, Target};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of resolved addresses to try per host name.
const ADDRESSES_MAX: usize = 2;
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// With HTTP/1.0, the server closes the connection after the response.
const REQUEST: &[u8] = b"GET /status HTTP/1.0\r\n\r\n";
/// The state of a listening socket in `/proc/net/tcp`.
const LISTENING: &str = "0A";

/// Probes all targets concurrently, because each blocked port takes seconds.
pub fn connect_all(targets: &[Target]) -> Vec<Connection> {
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(targets.iter().map(|target| scope.spawn(|| connect(target))));
        threads.into_iter().map(|thread| thread.join().unwrap_or(Connection::TimedOut)).collect()
    })
}

/// Tries each of the target's addresses and returns the best outcome.
fn connect(target: &Target) -> Connection {
    let mut best = Connection::Unresolved;
    // A name may resolve to several addresses. An accepted connection takes precedence over a
    // refused one, and a refused one over any other failure.
    for address in target.address.to_socket_addrs().into_iter().flatten().take(ADDRESSES_MAX) {
        match connect_to(address, target) {
            accepted @ Connection::Accepted { .. } => return accepted,
            _ if matches!(best, Connection::Refused { .. }) => {}
            failed => best = failed,
        }
    }
    best
}

/// Connects to `address` up to `target.attempts` times. Returns the outcome of the last attempt,
/// with the duration of the fastest one.
fn connect_to(address: SocketAddr, target: &Target) -> Connection {
    let (mut took_us, mut stream) = (u64::MAX, None);
    for _ in 0..target.attempts.max(1) {
        let started_at = Instant::now();
        stream = match TcpStream::connect_timeout(&address, RESPONSE_TIMEOUT) {
            Ok(stream) => Some(stream),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => None,
            Err(error) if error.kind() == ErrorKind::TimedOut => return Connection::TimedOut,
            Err(_) => return Connection::NoRoute,
        };
        took_us = took_us.min(started_at.elapsed().as_micros() as u64);
    }
    match stream {
        Some(stream) if target.reads_status => {
            Connection::Accepted { took_us, response: read_status(stream) }
        }
        Some(_) => Connection::Accepted { took_us, response: String::new() },
        None => Connection::Refused { took_us },
    }
}

/// Requests `/status` and returns whatever arrives before the timeout. Even a partial response
/// shows which server is listening.
fn read_status(mut stream: TcpStream) -> String {
    let deadline = Instant::now() + RESPONSE_TIMEOUT;
    let (mut response, mut length) = (vec![0; RESPONSE_BYTES_MAX], 0);
    let _ = stream.write_all(REQUEST);
    // At the deadline the remaining time is zero, which `set_read_timeout` rejects, so the loop
    // ends.
    while stream.set_read_timeout(Some(deadline.saturating_duration_since(Instant::now()))).is_ok()
        && let Ok(count @ 1..) = stream.read(&mut response[length..])
    {
        length += count;
    }
    String::from_utf8_lossy(&response[..length]).into_owned()
}

/// Returns the address and inode of every listening TCP socket on this host.
pub(crate) fn listeners() -> Vec<(SocketAddr, String)> {
    let tables = read_system_file("/proc/net/tcp") + &read_system_file("/proc/net/tcp6");
    let listener = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, address, _, LISTENING, _, _, _, _, _, inode, ..] = fields[..] else { return None };
        Some((parse_address(address)?, inode.to_owned()))
    };
    tables.lines().filter_map(listener).collect()
}

/// Parses a hex `ADDRESS:PORT` from `/proc/net/tcp` or `tcp6`. The kernel prints the address as
/// 32-bit words in native byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (digits, port) = text.split_once(':')?;
    let mut octets = Vec::new();
    for word_start in (0..digits.len()).step_by(8) {
        octets.extend(
            u32::from_str_radix(digits.get(word_start..word_start + 8)?, 16).ok()?.to_ne_bytes(),
        );
    }
    let address = match <[u8; 4]>::try_from(&octets[..]) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(&octets[..]).ok()?),
    };
    Some(SocketAddr::new(address, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn open_port_accepts_and_closed_port_refuses_connections() {
        let listener = TcpListener::bind("127.0.0.2:0").unwrap();
        let open = listener.local_addr().unwrap();
        assert!(listeners().iter().any(|(address, _)| *address == open));
        let closed = SocketAddr::new([127, 0, 0, 3].into(), open.port());
        let target = |address: SocketAddr| Target {
            address: address.to_string(),
            attempts: 2,
            reads_status: false,
        };
        let found = connect_all(&[target(open), target(closed)]);
        assert!(
            matches!(found[..], [Connection::Accepted { .. }, Connection::Refused { .. }]),
            "{found:?}"
        );
    }
}
