//! Gateway configuration.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct Options {
    /// `host:port` addresses of some of the nodes. The gateway discovers the other members through
    /// them.
    pub seeds: Vec<String>,
    /// Maps the `host:port` of each node to the address at which this machine reaches it. If set,
    /// the gateway uses only these nodes.
    pub routes: Option<BTreeMap<String, String>>,
    /// The address that clients connect to. With port 0, the operating system picks a port.
    pub listen: SocketAddr,
    /// The path of a Unix socket for clients, in addition to `listen`.
    pub socket: Option<PathBuf>,
    /// The address for `/metrics`, `/readyz` and `/healthz`.
    pub http: Option<SocketAddr>,
    /// TLS configuration for the connections to the nodes.
    pub tls: Option<Arc<rustls::ClientConfig>>,
    /// How long a client may wait for a node to become available before the gateway closes it.
    pub hold: Duration,
    /// Combined memory limit for all clients' buffers. The process uses up to twice as much.
    pub memory_bytes_max: usize,
    /// Returns the free memory of the process's allocator to the kernel.
    pub trim_memory: fn(),
    /// The name of the cluster, for the metrics. Only an installed gateway knows it.
    pub cluster_name: Option<String>,
}

impl Options {
    /// Returns options with the `paxosctl gateway` defaults.
    pub fn new(seeds: Vec<String>, listen: SocketAddr) -> Options {
        let hold = Duration::from_secs(15);
        Options {
            seeds,
            routes: None,
            listen,
            socket: None,
            http: None,
            tls: None,
            hold,
            memory_bytes_max: 1 << 30,
            trim_memory: crate::memory::trim_system_allocator,
            cluster_name: None,
        }
    }
}

/// The options that can be changed while the gateway is running. They apply to new upstream
/// connections.
#[derive(Debug)]
pub struct Update {
    pub seeds: Vec<String>,
    pub tls: Option<Arc<rustls::ClientConfig>>,
}
