//! The trust store that clients use to verify nodes.

use std::sync::Arc;

use rustls::crypto::ring::default_provider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};

/// Returns the CAs in `pem`, or the system's CAs if it is `None`.
pub fn roots(pem: Option<&[u8]>) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    match pem {
        Some(pem) => roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem).flatten()),
        None => roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs),
    };
    roots
}

pub fn client_config(roots: RootCertStore) -> Arc<ClientConfig> {
    config_for(roots, rustls::DEFAULT_VERSIONS)
}

/// Returns the settings for a gateway, which opens a connection for each of its clients, thousands
/// at once in a failover. It uses TLS 1.2, because a resumed session then needs no public-key
/// operation. TLS 1.3 repeats the key exchange, which is most of a handshake's CPU time.
pub fn gateway_config(roots: RootCertStore) -> Arc<ClientConfig> {
    config_for(roots, &[&rustls::version::TLS12])
}

fn config_for(
    roots: RootCertStore,
    versions: &[&'static SupportedProtocolVersion],
) -> Arc<ClientConfig> {
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_protocol_versions(versions)
        .expect("ring supports TLS 1.2 and 1.3");
    Arc::new(builder.with_root_certificates(roots).with_no_client_auth())
}
