//! TLS client settings for an external Redis server, meaning one that `paxosctl` did not install.
//!
//! Redis uses OpenSSL, which accepts two kinds of certificates that rustls rejects: X.509 version 1
//! certificates, and CA certificates used as server certificates. `openssl` generates both by
//! default, so this module accepts them too.

use std::io;
use std::path::Path;
use std::sync::Arc;

use certificate::{Invalid, Key, is_marked_as_ca};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::ring::default_provider;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Result, BERReader, Tag};

use super::trust::Trust;
use crate::error::{Error, Result};

/// TLS options for connecting to an external server. If neither `ca` nor `ca_dir` is set, the
/// system's CAs are trusted.
pub struct ExternalTls<'a> {
    pub ca: Option<&'a Path>,
    pub ca_dir: Option<&'a Path>,
    /// The client certificate.
    pub certificate: Option<&'a Path>,
    /// The client's private key. `None` if it is in the certificate file.
    pub key: Option<&'a Path>,
    pub checks_name: bool,
    /// If false, any server certificate is accepted.
    pub checks_issuer: bool,
}

impl ExternalTls<'_> {
    /// Builds the rustls configuration: trusted CAs, server verification, and the client
    /// certificate.
    pub fn client_config(&self) -> Result<Arc<ClientConfig>> {
        let mut roots = RootCertStore::empty();
        if self.ca.is_some() || self.ca_dir.is_none() {
            roots = Trust::of(self.ca)?.0;
        }
        if let Some(directory) = self.ca_dir {
            roots.extend(Trust::from_dir(directory)?.0.roots);
        }
        let verifier = Verifier {
            roots: self.checks_issuer.then_some(roots),
            checks_name: self.checks_name,
            algorithms: default_provider().signature_verification_algorithms,
        };
        let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let Some(certificate) = self.certificate else {
            return Ok(Arc::new(builder.with_no_client_auth()));
        };
        let pair = read_pair(certificate, self.key.unwrap_or(certificate))?;
        Ok(Arc::new(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)))))
    }
}

/// Reads a client's certificate chain and private key, and checks that they match.
fn read_pair(certificate: &Path, key: &Path) -> Result<CertifiedKey> {
    let error = |path: &Path| Error::usage(format!("cannot use {}", path.display()));
    let read = |path| config::text::read_lossy(path).map_err(|cause| error(path).because(cause));
    let chain =
        Vec::from_iter(CertificateDer::pem_slice_iter(read(certificate)?.as_bytes()).flatten());
    let Some(public_key) = chain.first().and_then(|leaf| public_key(leaf).ok()) else {
        return Err(error(certificate).because("the file contains no PEM certificate"));
    };
    let private_key = Key::parse(&read(key)?).map_err(|cause| {
        let hint = "specify the key with `--key FILE`. To remove a passphrase, use \
             `openssl pkey -in FILE`";
        error(key).because(cause).hint(hint)
    })?;
    let signer = default_provider().key_provider.load_private_key(private_key.der().clone_key());
    let signer = signer.map_err(|_| error(key).because(Invalid::UnsupportedKey))?;
    if signer.public_key().is_some_and(|it| it != public_key) {
        return Err(error(key).because(Invalid::KeyMismatch));
    }
    Ok(CertifiedKey::new(chain, signer))
}

/// Why a TLS handshake failed.
pub enum HandshakeFailure {
    /// The server's certificate is not signed by a trusted CA.
    Issuer,
    /// The server's certificate does not cover the expected name.
    Name,
    /// The server's certificate is invalid for another reason.
    Certificate,
    /// The server rejected the client.
    Client,
    Other,
}

impl HandshakeFailure {
    /// Classifies a TLS handshake error.
    pub fn of(error: &io::Error) -> HandshakeFailure {
        use CertificateError as Is;
        match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(cause)) => match cause {
                Is::UnknownIssuer | Is::BadSignature => HandshakeFailure::Issuer,
                Is::NotValidForName | Is::NotValidForNameContext { .. } => HandshakeFailure::Name,
                _ => HandshakeFailure::Certificate,
            },
            Some(rustls::Error::AlertReceived(_)) => HandshakeFailure::Client,
            _ => HandshakeFailure::Other,
        }
    }
}

#[derive(Debug)]
struct Verifier {
    /// The trusted CAs. `None` accepts any certificate.
    roots: Option<RootCertStore>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// Checks that a certificate is within its validity period and is signed directly by one of
    /// `roots`.
    fn verify_directly(
        &self,
        certificate: &CertificateDer<'_>,
        roots: &RootCertStore,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let signed =
            SignedCertificate::parse(certificate).map_err(|_| CertificateError::BadEncoding)?;
        // Skip CAs with name constraints, because this function cannot enforce them.
        let mut roots = roots.roots.iter().filter(|root| root.name_constraints.is_none());
        let algorithms = self.algorithms.all;
        if !roots.any(|root| {
            is_valid_signature(
                &webpki::spki_for_anchor(root),
                algorithms,
                &signed.body,
                &signed.signature,
            )
        }) {
            return Err(CertificateError::UnknownIssuer);
        }
        match now.as_secs() as i64 {
            now if now < signed.not_before => Err(CertificateError::NotValidYet),
            now if now > signed.not_after => Err(CertificateError::Expired),
            _ => Ok(()),
        }
    }
}

impl ServerCertVerifier for Verifier {
    /// Verifies the certificate as rustls does, but also accepts a version 1 certificate or a CA
    /// certificate if it is signed directly by a trusted CA.
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(roots) = &self.roots else { return Ok(ServerCertVerified::assertion()) };
        if matches!(
            webpki::EndEntityCert::try_from(certificate),
            Err(webpki::Error::UnsupportedCertVersion)
        ) {
            self.verify_directly(certificate, roots, now)?;
            // Version 1 certificates have no subject alternative names.
            if self.checks_name {
                let (expected, presented) = (name.to_owned(), Vec::new());
                return Err(CertificateError::NotValidForNameContext { expected, presented }.into());
            }
            return Ok(ServerCertVerified::assertion());
        }
        let (parsed, algorithms) = (ParsedCertificate::try_from(certificate)?, self.algorithms.all);
        match verify_server_cert_signed_by_trust_anchor(
            &parsed,
            roots,
            intermediates,
            now,
            algorithms,
        ) {
            Err(rustls::Error::InvalidCertificate(cause)) if is_marked_as_ca(&cause) => {
                self.verify_directly(certificate, roots, now)?;
            }
            other => other?,
        }
        if self.checks_name {
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    /// Verifies the signature with the raw public key, because rustls rejects version 1
    /// certificates.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let scheme_entry =
            self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        let algorithms = scheme_entry.map_or(&[][..], |(_, algorithms)| algorithms);
        if !is_valid_signature(&public_key(certificate)?, algorithms, message, signed.signature()) {
            return Err(CertificateError::BadSignature.into());
        }
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature_with_raw_key(message, &public_key(leaf)?, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Extracts a certificate's public key. webpki can parse a version 1 certificate only as a trust
/// anchor, but parsing it as one does not make it trusted.
fn public_key(
    certificate: &CertificateDer<'_>,
) -> Result<SubjectPublicKeyInfoDer<'static>, CertificateError> {
    let parts = webpki::anchor_from_trusted_cert(certificate);
    Ok(webpki::spki_for_anchor(&parts.map_err(|_| CertificateError::BadEncoding)?))
}

/// Returns whether `signature` is a valid signature of `message` by `key`, under any of the
/// `algorithms`.
fn is_valid_signature(
    key: &SubjectPublicKeyInfoDer<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let Ok(key) = webpki::RawPublicKeyEntity::try_from(key) else { return false };
    algorithms.iter().any(|it| key.verify_signature(*it, message, signature).is_ok())
}

/// The parts of a certificate that are needed to verify its signature and its validity period (RFC
/// 5280, 4.1). Times are Unix timestamps in seconds.
struct SignedCertificate {
    body: Vec<u8>,
    signature: Vec<u8>,
    not_before: i64,
    not_after: i64,
}

impl SignedCertificate {
    /// Parses a DER certificate, which is a sequence of body, algorithm and signature. The body
    /// starts with an optional version, followed by the serial number, algorithm, issuer and
    /// validity.
    fn parse(certificate: &[u8]) -> ASN1Result<SignedCertificate> {
        let (body, signature) = yasna::parse_der(certificate, |reader| {
            reader.read_sequence(|parts| {
                let body = parts.next().read_der()?;
                let _algorithm = parts.next().read_der()?;
                Ok((body, parts.next().read_bitvec_bytes()?.0))
            })
        })?;
        let (not_before, not_after) = yasna::parse_der(&body, |reader| {
            reader.read_sequence(|parts| {
                parts.read_optional(|version| {
                    version.read_tagged(Tag::context(0), |it| it.read_u8())
                })?;
                for _serial_algorithm_issuer in 0..3 {
                    parts.next().read_der()?;
                }
                let validity = parts.next().read_sequence(|it| {
                    Ok((read_timestamp(it.next())?, read_timestamp(it.next())?))
                })?;
                // Skip the remaining fields, because the parser rejects trailing data.
                while parts.read_optional(|other| other.read_der())?.is_some() {}
                Ok(validity)
            })
        })?;
        Ok(SignedCertificate { body, signature, not_before, not_after })
    }
}

fn read_timestamp(reader: BERReader<'_, '_>) -> ASN1Result<i64> {
    if reader.lookahead_tag()? == TAG_UTCTIME {
        return Ok(reader.read_utctime()?.datetime().unix_timestamp());
    }
    Ok(reader.read_generalized_time()?.datetime().unix_timestamp())
}
