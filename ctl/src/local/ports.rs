//! Detects ports that are already in use, and the processes using them, before a cluster starts.

use std::fs;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::PathBuf;

/// Returns an error message for each address that is currently in use.
pub fn describe_conflicts(addresses: &[SocketAddr]) -> Vec<String> {
    let why_taken = |address: &SocketAddr| {
        // `bind` sets SO_REUSEADDR, so it succeeds if only closed connections (TIME_WAIT) use the
        // port.
        let error = TcpListener::bind(address).err()?;
        Some(match listening_process(*address) {
            Some((process_name, pid)) => format!("{address} is used by {process_name} (pid {pid})"),
            None => format!("{address}: {error}"),
        })
    };
    addresses.iter().filter_map(why_taken).collect()
}

/// Returns the name and pid of the process listening on `address`.
pub fn listening_process(address: SocketAddr) -> Option<(String, u32)> {
    let socket = PathBuf::from(format!("socket:[{}]", listening_inode(address)?));
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let mut pids: Vec<u32> =
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    // A parent and its children can share a socket. Report the parent, which usually has the lowest
    // pid.
    pids.sort_unstable();
    let pid = pids.into_iter().find(|pid| {
        // Other users' processes are skipped, because their open files cannot be read.
        let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        files.any(|file| fs::read_link(file.path()).is_ok_and(|link| link == socket))
    })?;
    let command = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    Some((command.trim().to_owned(), pid))
}

/// Returns the inode of the socket listening on this IPv4 address and port, or on this port with a
/// wildcard address.
fn listening_inode(address: SocketAddr) -> Option<String> {
    // The columns of `/proc/net/tcp`.
    const LOCAL_ADDRESS: usize = 1;
    const STATE: usize = 3;
    const INODE: usize = 9;
    // The state of a listening socket.
    const LISTEN: &str = "0A";
    let IpAddr::V4(ip) = address.ip() else { return None };
    // The kernel prints addresses in hex, in native byte order.
    let ip = format!("{:08X}", u32::from_ne_bytes(ip.octets()));
    let port = format!("{:04X}", address.port());
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"];
    let tables = tables.map(|table| fs::read_to_string(table).unwrap_or_default()).concat();
    tables.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (found_ip, found_port) = fields.get(LOCAL_ADDRESS)?.split_once(':')?;
        let is_wildcard = found_ip.bytes().all(|digit| digit == b'0');
        let listens_there =
            found_port == port && (found_ip == ip || is_wildcard) && fields[STATE] == LISTEN;
        listens_there.then(|| fields[INODE].to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn used_port_is_reported_with_its_process() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        // Closing the listener would not free its port while another test starts a process.
        let free = SocketAddr::from(([127, 0, 0, 2], address.port()));
        let found = describe_conflicts(&[free, address]);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].starts_with(&format!("{address} is used by ")), "{found:?}");
        assert!(found[0].ends_with(&format!("(pid {})", std::process::id())), "{found:?}");
    }

    #[test]
    fn wildcard_listener_uses_the_port_on_every_address() {
        let listener = TcpListener::bind("0.0.0.0:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let found = describe_conflicts(&[SocketAddr::from(([127, 0, 0, 1], port))]);
        assert!(found[0].contains(" is used by "), "{found:?}");
    }
}
