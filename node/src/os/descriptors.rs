//! Manages the open file limit, which also applies to sockets. If clients exhausted it, the node
//! could not open its next journal file and would have to stop, so some file descriptors are
//! reserved for the node.

use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use anyhow::{Context, Result, bail};
use rustix::process::{Resource, getrlimit, setrlimit};

/// File descriptors reserved for the node: up to 128 handshakes in progress and 32 peer
/// connections, 96 HTTP connections, 16 admin socket connections, up to 48 clients that are being
/// rejected, plus files for the journal, snapshots, logging and name resolution.
const RESERVED: u64 = 384;
/// `RESERVED` is enough for this many peers.
const PEERS_RESERVED: usize = 8;
/// Each additional peer needs four peer connections, plus one to query its status.
const FILES_PER_PEER: u64 = 5;
static RESERVED_FOR_MORE_PEERS: AtomicU64 = AtomicU64::new(0);
/// With a lower limit, the node could serve almost no clients.
const LIMIT_MIN: u64 = 512;

/// Raises the soft open file limit to the hard limit. Many shells and cron start processes with a
/// low soft limit.
pub(crate) fn raise_limit() -> Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).context("cannot raise the open file limit")?;
    let limit = self::limit();
    if limit < LIMIT_MIN {
        bail!(
            "the open file limit is {limit}, but this node needs at least {LIMIT_MIN}: raise it in \
             /etc/security/limits.conf, or set `nofile` in the inventory"
        );
    }
    Ok(())
}

pub(crate) fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(1 << 30)
}

/// Reserves file descriptors for `count` peers. Call this whenever the number of peers changes.
pub(crate) fn reserve_for_peers(count: usize) {
    RESERVED_FOR_MORE_PEERS
        .store(count.saturating_sub(PEERS_RESERVED) as u64 * FILES_PER_PEER, Relaxed);
}

/// Returns the maximum number of client connections.
pub(crate) fn client_connections_max() -> u64 {
    limit().saturating_sub(RESERVED + RESERVED_FOR_MORE_PEERS.load(Relaxed))
}

/// Returns true if `socket` uses a reserved descriptor. The kernel always assigns the lowest free
/// number, so all lower descriptors are in use.
pub(crate) fn is_reserved(socket: &impl AsRawFd) -> bool {
    socket.as_raw_fd() as u64 >= client_connections_max()
}
