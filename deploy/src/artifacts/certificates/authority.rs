//! A certificate authority (CA) that `paxosctl` creates, and the certificates that it issues. With
//! `tls.ca_key` in the inventory, it is two files on the operator's machine, and the key is never
//! sent to a host. Otherwise it is an [`super::AutomaticCa`].

use std::io::Write;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, SystemTime};

use certificate::{Chain, Key, pem};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};

use super::trust::Trust;
use super::{DAY, Pair, files};
use crate::error::{Error, Kind, Result};
use crate::{digest, local_file};

/// The CA's lifetime. Nothing warns before the CA expires, so it must outlive the cluster.
const AUTHORITY_DAYS: u32 = 100 * 365;
const CERTIFICATE_DAYS: u32 = 365;
/// How far a certificate's validity is backdated, in case a client's clock is behind.
const BACKDATED: Duration = DAY;

pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    trust: Trust,
}

impl Authority {
    /// Writes the certificate and key of a new CA. Never overwrites a file.
    pub fn create(ca: &Path, ca_key: &Path, now: SystemTime) -> Result<()> {
        if let Some(path) = [ca, ca_key].into_iter().find(|path| path.exists()) {
            return Err(Error::new(Kind::Guard, "cannot create a CA")
                .because(format!("{} already exists", path.display()))
                .hint(
                    "set `tls.ca` and `tls.ca_key` in the inventory to two paths that do not exist \
                     yet",
                ));
        }
        let Pair { chain, key } = generate(now - BACKDATED..now + DAY * AUTHORITY_DAYS)?;
        // Write the key first. If we were interrupted in between, a certificate without its key
        // would be mistaken for a CA whose key another operator holds.
        write(ca_key, 0o600, &key.to_pem())?;
        write(ca, 0o666, &chain.to_pem())
    }

    /// Reads the certificate and key of an existing CA, and checks that they match.
    pub fn load(ca: &Path, ca_key: &Path) -> Result<Authority> {
        if !ca_key.exists() {
            return Err(Error::usage("cannot issue a certificate for the client port")
                .because(format!("the CA key {} does not exist", ca_key.display()))
                .hint(
                    "get the key from the operator who enabled TLS, or ask them to run the \
                     command. If the key is lost, see `--new-ca` in `paxosctl up --help`",
                ));
        }
        let key = files::read_matching_key(&files::read_chain(ca)?, ca_key)?;
        Authority::new(&key, Trust::of(Some(ca))?).map_err(|cause| files::cannot_use(ca_key, cause))
    }

    pub(super) fn new(key: &Key, trust: Trust) -> Result<Authority, rcgen::Error> {
        let key = KeyPair::try_from(key.der())?;
        Ok(Authority { issuer: Issuer::new(authority_params(&key), key), trust })
    }

    /// Generates a new key and issues a certificate that is valid only for `names`, for one year.
    pub fn issue(&self, names: &[&str], now: SystemTime) -> Result<Pair> {
        self.issue_for(names, now - BACKDATED..now + DAY * CERTIFICATE_DAYS)
    }

    pub(super) fn issue_for(&self, names: &[&str], validity: Range<SystemTime>) -> Result<Pair> {
        let key = new_key()?;
        let owned = Vec::from_iter(names.iter().map(|name| (*name).to_owned()));
        let mut params = CertificateParams::new(owned).map_err(generation_error)?;
        params.distinguished_name.push(DnType::CommonName, "paxos node");
        params.not_before = validity.start.into();
        params.not_after = validity.end.into();
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        // Python 3.13 rejects a certificate without this extension.
        params.use_authority_key_identifier_extension = true;
        let signed = params.signed_by(&key, &self.issuer).map_err(generation_error)?;
        let pair = to_pair(&signed, &key)?;
        self.trust.verify(&pair.chain, names, validity.start + BACKDATED).map_err(|error| {
            error.hint(
                "`tls.ca_key` works only with a CA created by `paxosctl`. To use another CA, \
                 supply your own files with `tls.certificate` and `tls.key`",
            )
        })?;
        Ok(pair)
    }
}

/// Generates the certificate and key of a new CA.
pub(super) fn generate(validity: Range<SystemTime>) -> Result<Pair> {
    let key = new_key()?;
    let mut params = authority_params(&key);
    params.not_before = validity.start.into();
    params.not_after = validity.end.into();
    to_pair(&params.self_signed(&key).map_err(generation_error)?, &key)
}

fn to_pair(certificate: &rcgen::Certificate, key: &KeyPair) -> Result<Pair> {
    Ok(Pair {
        chain: Chain::parse(&pem("CERTIFICATE", certificate.der())).map_err(generation_error)?,
        key: Key::parse(&pem("PRIVATE KEY", key.serialized_der())).map_err(generation_error)?,
    })
}

/// Generates a P-256 key. The default curve, P-384, makes handshakes several times slower, which
/// matters when all clients reconnect after a failure.
fn new_key() -> Result<KeyPair> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(generation_error)
}

/// Derives the CA's name from its key, so that clients can tell two CAs apart and signing needs
/// only the key.
fn authority_params(key: &KeyPair) -> CertificateParams {
    let name = format!("paxosctl CA {:.12}", digest::of_bytes(key.public_key_raw()));
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

/// Writes a file atomically, creating its directory if necessary.
fn write(path: &Path, mode: u32, text: &str) -> Result<()> {
    let write = || {
        std::fs::create_dir_all(local_file::parent_dir(path))?;
        let mut temp_file = local_file::create_temp_for(path, mode)?;
        temp_file.write_all(text.as_bytes())?;
        local_file::persist(temp_file, path)
    };
    write().map_err(|cause| Error::usage(format!("cannot write {}", path.display())).because(cause))
}

pub(super) fn generation_error(cause: impl std::fmt::Display) -> Error {
    Error::new(Kind::Internal, "cannot generate a certificate").because(cause)
}
