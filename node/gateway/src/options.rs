//! The settings of a gateway.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct Options {
    /// The `host:port` of some nodes. The gateway learns the other members from them.
    pub seeds: Vec<String>,
    /// Maps the `host:port` of each node to the address at which this machine reaches it. If set,
    /// the gateway uses only these nodes.
    pub routes: Option<BTreeMap<String, String>>,
    /// The address for clients. With port 0, the system chooses a port.
    pub listen: SocketAddr,
    /// The path of a Unix socket for clients, besides `listen`.
    pub socket: Option<PathBuf>,
    /// The address for `/metrics`, `/readyz` and `/healthz`.
    pub http: Option<SocketAddr>,
    /// Encrypts the connections to the nodes.
    pub tls: Option<Arc<rustls::ClientConfig>>,
    /// How long a client waits for a node that can serve.
    pub hold: Duration,
    /// Maximum memory for the commands and replies of all clients together.
    pub memory_bytes_max: usize,
}

impl Options {
    /// Returns the defaults of `paxosctl gateway`.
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
        }
    }
}

/// The options that can change while a gateway runs. They apply to new links.
#[derive(Debug)]
pub struct Update {
    pub seeds: Vec<String>,
    pub tls: Option<Arc<rustls::ClientConfig>>,
}
