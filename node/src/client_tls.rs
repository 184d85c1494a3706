//! TLS configuration for the client port. `data_thread/transport.rs` applies it to each connection.

use std::sync::Arc;

use anyhow::{Context, Result};
use certificate::{Chain, Key};
use config::NodeConfig;
use rustls::ServerConfig;
use rustls::crypto::ring::{Ticketer, default_provider, kx_group};
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;

#[derive(Clone)]
pub struct ClientTls {
    pub server: Arc<ServerConfig>,
    pub allows_plain: bool,
    /// Certificate expiry time, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
}

impl ClientTls {
    /// Returns `None` if TLS is disabled. Accepts an expired certificate, because refusing to start
    /// would cost the cluster this node's vote.
    pub fn of(config: &NodeConfig) -> Result<Option<ClientTls>> {
        let tls = config.tls.as_ref().map(ClientTls::new).transpose();
        tls.context("cannot use the certificate and key under [tls] in node.toml")
    }

    fn new(settings: &config::ClientTls) -> Result<ClientTls> {
        let chain = Chain::parse(&settings.certificate)?;
        let certified_key = chain.with_key(&Key::parse(&settings.key)?)?;
        let mut provider = default_provider();
        // Omit P-384: it is the most expensive key exchange group, so an attacker would choose it
        // to waste CPU time.
        provider.kx_groups = vec![kx_group::X25519, kx_group::SECP256R1];
        let mut server = ServerConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified_key)));
        // A gateway resumes a TLS 1.2 session for each of its clients (see
        // `certificate::gateway_config`). Tickets keep that state on the client, whereas
        // unauthenticated clients could fill a cache.
        server.ticketer = Ticketer::new()?;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        let (allows_plain, expires_ms) = (settings.allow_plain, chain.expires_ms());
        Ok(ClientTls { server: Arc::new(server), allows_plain, expires_ms })
    }
}
