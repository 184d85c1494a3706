//! The settings of a gateway.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct Options {
    /// The `host:port` of some nodes. They name the other members.
    pub seeds: Vec<String>,
    /// For the `host:port` of each node: where this machine reaches it. Other members are then not used.
    pub routes: Option<BTreeMap<String, String>>,
    /// The address for clients. With port 0, the system chooses a port.
    pub listen: SocketAddr,
    /// The address for `/metrics`, `/readyz` and `/healthz`.
    pub http: Option<SocketAddr>,
    /// Encrypts the connections to the nodes.
    pub tls: Option<Arc<rustls::ClientConfig>>,
    /// How long a client waits for a node that can serve.
    pub hold: Duration,
    /// The limit for the commands and replies of all clients.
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
            http: None,
            tls: None,
            hold,
            memory_bytes_max: 1 << 30,
        }
    }
}
