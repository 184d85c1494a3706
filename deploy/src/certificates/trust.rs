//! Verifies certificates as a client does.

use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use certificate::Chain;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, RootCertStore};

use crate::error::{Error, Result};

/// The CAs that a client trusts.
pub struct Trust(RootCertStore);

impl Trust {
    /// Trusts the certificates in the file `ca`. Without a file, trusts the CAs of this machine.
    pub fn of(ca: Option<&Path>) -> Result<Trust> {
        let mut roots = RootCertStore::empty();
        let Some(path) = ca else {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            return Ok(Trust(roots));
        };
        let error =
            Error::usage(format!("cannot read the certificate of the CA in {}", path.display()));
        let text = std::fs::read(path).map_err(|cause| error.clone().because(cause))?;
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&text).flatten());
        if roots.is_empty() {
            return Err(error.because("there is no certificate in PEM form"));
        }
        Ok(Trust(roots))
    }

    /// Returns whether none of these CAs has signed the chain, which must be valid at the time `at`.
    pub(super) fn lacks_issuer_of(&self, chain: &Chain, at: SystemTime) -> bool {
        use CertificateError::{BadSignature, UnknownIssuer};
        let own = ParsedCertificate::try_from(chain.own()).expect("`Chain` has parsed it");
        let at = UnixTime::since_unix_epoch(at.duration_since(UNIX_EPOCH).unwrap_or_default());
        let algorithms = default_provider().signature_verification_algorithms.all;
        let others = chain.intermediates();
        matches!(
            verify_server_cert_signed_by_trust_anchor(&own, &self.0, others, at, algorithms),
            Err(rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature))
        )
    }

    pub fn client_config(self) -> Arc<ClientConfig> {
        let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions");
        Arc::new(builder.with_root_certificates(self.0).with_no_client_auth())
    }

    /// Returns an error if a client that connects to `address` would refuse the chain.
    pub fn verify(&self, chain: &Chain, address: &str, now: SystemTime) -> Result<()> {
        let error = Error::usage("clients would refuse the certificate");
        let name = ServerName::try_from(address).map_err(|cause| error.clone().because(cause))?;
        let own = ParsedCertificate::try_from(chain.own()).expect("`Chain` has parsed it");
        verify_server_name(&own, &name).map_err(|cause| {
            error.clone().because(cause).hint(format!(
                "nodes send Sentinel and Cluster clients to {address}. Get a certificate with this \
                 subject alternative name, or set `advertise` of the host to a name in the certificate"
            ))
        })?;
        let now = UnixTime::since_unix_epoch(now.duration_since(UNIX_EPOCH).unwrap_or_default());
        let algorithms = default_provider().signature_verification_algorithms.all;
        let others = chain.intermediates();
        verify_server_cert_signed_by_trust_anchor(&own, &self.0, others, now, algorithms).map_err(
            |cause| {
                let hint = match cause {
                    rustls::Error::InvalidCertificate(
                        CertificateError::ExpiredContext { .. }
                        | CertificateError::NotValidYetContext { .. },
                    ) => "get a new certificate, or correct the clock of this machine",
                    _ => {
                        "name the certificate of its CA with `tls.ca` in the inventory, and append \
                         those of intermediate CAs to the file. The certificate of a node must not be a CA"
                    }
                };
                error.because(cause).hint(hint)
            },
        )
    }
}
