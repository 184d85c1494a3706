//! The limit of open files, which also counts connections. If clients used up all of it, the node
//! could not open its next journal file and would have to stop. So a part is reserved for the node.

use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use anyhow::{Context, Result, bail};
use rustix::process::{Resource, getrlimit, setrlimit};

/// Open files that are reserved for the node: up to 128 unfinished handshakes and 32 connections
/// between nodes, 96 connections to the HTTP pages, 16 to the admin socket, up to 48 clients that
/// are being refused, and the files of the journal, snapshots, log file and name lookups.
const RESERVED: u64 = 384;
/// The reserve above is enough for this many peers.
const PEERS_RESERVED: usize = 8;
/// Each further peer needs four connections between the nodes, and one for its status page.
const FILES_PER_PEER: u64 = 5;
static RESERVED_FOR_MORE_PEERS: AtomicU64 = AtomicU64::new(0);
/// With a lower limit, the node would serve hardly any clients.
const LIMIT_MIN: u64 = 512;

/// Raises the limit of open files as far as the operating system allows. Many shells and cron start
/// programs with a low limit that the program itself may raise.
pub(crate) fn raise_limit() -> Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).context("cannot raise the limit of open files")?;
    let limit = self::limit();
    if limit < LIMIT_MIN {
        bail!(
            "this node may open only {limit} files and connections, but it needs {LIMIT_MIN}: \
             raise the limit in /etc/security/limits.conf, or with `nofile` in the inventory"
        );
    }
    Ok(())
}

pub(crate) fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(1 << 30)
}

/// Call this whenever the number of peers changes.
pub(crate) fn reserve_for_peers(count: usize) {
    RESERVED_FOR_MORE_PEERS
        .store(count.saturating_sub(PEERS_RESERVED) as u64 * FILES_PER_PEER, Relaxed);
}

/// Maximum number of connections of clients.
pub(crate) fn for_clients() -> u64 {
    limit().saturating_sub(RESERVED + RESERVED_FOR_MORE_PEERS.load(Relaxed))
}

/// Returns true if `socket` took a descriptor from the reserve. The operating system always assigns
/// the lowest free number, so all lower numbers are in use.
pub(crate) fn is_reserved(socket: &impl AsRawFd) -> bool {
    socket.as_raw_fd() as u64 >= for_clients()
}
