//! Parses the client port's certificates and keys from PEM. The node and `paxosctl` share this
//! crate, so a node accepts every certificate that `paxosctl` accepts.

mod errors;
mod trust;

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, RootCertStore};

pub use errors::{explain, explain_io, is_marked_as_ca};
pub use trust::{client_config, gateway_config, roots};

/// Why a certificate or key is unusable. The error messages never quote the input, because it may
/// contain a private key.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    #[error("no X.509 version 3 certificate in PEM format was found")]
    Certificate,
    #[error("no private key in PEM format was found, or the key has a passphrase")]
    Key,
    #[error("the key must be ECDSA (P-256, P-384), Ed25519, or RSA with 2048 to 4096 bits")]
    UnsupportedKey,
    #[error("the key does not match the certificate")]
    KeyMismatch,
}

/// A node's certificate, followed by any intermediate CA certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chain {
    certificates: Vec<CertificateDer<'static>>,
    expires_ms: u64,
}

pub struct Key(PrivateKeyDer<'static>);

impl Chain {
    /// Parses the certificates in `pem`, ignoring everything else, such as comments and keys.
    pub fn parse(pem: &str) -> Result<Chain, Invalid> {
        let certificates: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        let certificates = certificates.map_err(|_| Invalid::Certificate)?;
        let expires = certificates.first().and_then(expiry).ok_or(Invalid::Certificate)?;
        Ok(Chain { certificates, expires_ms: expires.as_secs() * 1_000 })
    }

    pub fn leaf(&self) -> &CertificateDer<'static> {
        &self.certificates[0]
    }

    pub fn intermediates(&self) -> &[CertificateDer<'static>] {
        &self.certificates[1..]
    }

    /// Returns the expiry time of the leaf certificate, in milliseconds since the Unix epoch.
    pub fn expires_ms(&self) -> u64 {
        self.expires_ms
    }

    /// Checks that the key matches the leaf certificate, and returns the pair for rustls.
    pub fn with_key(&self, key: &Key) -> Result<CertifiedKey, Invalid> {
        let certificates = self.certificates.clone();
        match CertifiedKey::from_der(certificates, key.0.clone_key(), &default_provider()) {
            Ok(certified_key) => Ok(certified_key),
            Err(rustls::Error::InconsistentKeys(_)) => Err(Invalid::KeyMismatch),
            Err(_) => Err(Invalid::UnsupportedKey),
        }
    }

    pub fn to_pem(&self) -> String {
        self.certificates.iter().map(|der| pem("CERTIFICATE", der)).collect()
    }
}

impl Key {
    /// Parses the private key in `pem`, ignoring everything else, such as comments and
    /// certificates.
    pub fn parse(pem: &str) -> Result<Key, Invalid> {
        PrivateKeyDer::from_pem_slice(pem.as_bytes()).map(Key).map_err(|_| Invalid::Key)
    }

    pub fn der(&self) -> &PrivateKeyDer<'static> {
        &self.0
    }

    pub fn to_pem(&self) -> String {
        let label = match self.0 {
            PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
            PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
            _ => "PRIVATE KEY",
        };
        pem(label, self.0.secret_der())
    }
}

pub fn pem(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

/// Strips keys and comments from PEM input.
pub fn only_certificates(text: &[u8]) -> String {
    CertificateDer::pem_slice_iter(text).flatten().map(|der| pem("CERTIFICATE", &der)).collect()
}

/// Returns a certificate's expiry time. rustls exposes it only in the error for an expired
/// certificate, so this verifies the certificate at the latest representable time. That avoids a
/// second X.509 parser.
fn expiry(der: &CertificateDer<'_>) -> Option<UnixTime> {
    let parsed = ParsedCertificate::try_from(der).ok()?;
    let (roots, end) = (RootCertStore::empty(), UnixTime::since_unix_epoch(Duration::MAX));
    match verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], end, &[]) {
        Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext {
            not_after,
            ..
        })) => Some(not_after),
        _ => None,
    }
}
