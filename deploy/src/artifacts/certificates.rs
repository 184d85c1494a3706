//! Selects the TLS certificate for each node's client port. The certificate is stored in the
//! reloadable part of `node.toml`, so `up` can install and replace it without a restart.
//!
//! An installed certificate is reused as long as it is valid, so that all operators get the same
//! plan and most plans do not need the operator's private keys. It is verified before reuse,
//! because its host may be compromised.

mod authority;
mod automatic;
mod external;
mod files;
mod trust;

use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use api::format::sanitize_word;
use api::status::CERTIFICATE_WARNING_DAYS;
use certificate::{Chain, Invalid, Key};
use config::ClientTls;
use hosts::{Certificates, Host, Inventory, Tls};
use monitoring::date::rfc3339;
use rustls::pki_types::ServerName;
use serde::Deserialize;

use crate::digest;
use crate::error::{Error, Result};
pub use authority::Authority;
pub use automatic::AutomaticCa;
pub use certificate::explain_io;
pub use external::{ExternalTls, HandshakeFailure};
pub use trust::Trust;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// `up` renews a certificate that expires within this many days, which is well before the expiry
/// warning.
const RENEW_DAYS: u64 = 90;

/// The current time, read once per `paxosctl` command so that all certificates issued by that
/// command's plans have the same expiry.
static NOW: LazyLock<SystemTime> = LazyLock::new(SystemTime::now);

/// A certificate chain with its private key.
pub struct Pair {
    pub chain: Chain,
    pub key: Key,
}

impl Pair {
    fn parse(tls: &ClientTls) -> Result<Pair, Invalid> {
        let pair = Pair { chain: Chain::parse(&tls.certificate)?, key: Key::parse(&tls.key)? };
        pair.chain.with_key(&pair.key)?;
        Ok(pair)
    }

    pub fn settings(&self, allow_plain: bool) -> ClientTls {
        ClientTls { allow_plain, certificate: self.chain.to_pem(), key: self.key.to_pem() }
    }
}

/// Extracts the `[tls]` table from the contents of a `node.toml`, without validating it.
pub fn installed(node_toml: &str) -> Option<ClientTls> {
    #[derive(Deserialize)]
    struct File {
        tls: ClientTls,
    }
    toml::from_str(node_toml).ok().map(|file: File| file.tls)
}

/// Returns the certificate and key that the host should have: the installed ones, or new ones. The
/// inventory must name certificate files or a CA key.
pub(crate) fn choose(tls: &Tls, host: &Host, installed: Option<&ClientTls>) -> Result<Pair> {
    let installed = installed.and_then(|installed| Pair::parse(installed).ok());
    let chosen = match &tls.certificates {
        Certificates::Automatic { .. } => panic!("only `AutomaticCa` issues these certificates"),
        Certificates::Issued { ca, ca_key } => keep_or_issue(ca, ca_key, tls, host, installed),
        Certificates::Files { ca, certificate, key } => {
            let (certificate, key) = (host.expand_path(certificate), host.expand_path(key));
            from_files(ca.as_deref(), &certificate, &key, &required_names(tls, host), installed)
        }
    };
    chosen.map_err(|error| error.on(&*host.name))
}

/// Keeps the installed certificate if it has the right names and is not due for renewal. Otherwise
/// issues a new one.
fn keep_or_issue(
    ca: &Path,
    ca_key: &Path,
    tls: &Tls,
    host: &Host,
    installed: Option<Pair>,
) -> Result<Pair> {
    if !ca.exists() {
        return Err(Error::usage(format!("the CA certificate {} does not exist", ca.display()))
            .hint(
                "get this file from the operator who enabled TLS, for example with `git pull`. If \
                 there is no CA, create one with `paxosctl up --new-ca`",
            ));
    }
    let trust = Trust::of(Some(ca))?;
    let names = issued_names(tls, host);
    let can_keep = |Pair { chain, .. }: &Pair| {
        // Nothing can be issued without the CA key, so keep any certificate that still works.
        if !ca_key.exists() {
            return trust.verify(chain, &required_names(tls, host), *NOW).is_ok();
        }
        trust.verify(chain, &names, *NOW).is_ok()
            && trust::names_in(chain).len() == names.len()
            && !expires_within(chain, RENEW_DAYS)
    };
    match installed.filter(can_keep) {
        Some(pair) => Ok(pair),
        None => Authority::load(ca, ca_key)?.issue(&names, *NOW),
    }
}

/// Returns the names that any certificate for this host must cover, starting with its `advertise`
/// address.
fn required_names<'a>(tls: &'a Tls, host: &'a Host) -> Vec<&'a str> {
    let mut names = Vec::new();
    for name in std::iter::once(&host.advertise).chain(&tls.names) {
        add_name(&mut names, name);
    }
    names
}

/// Appends a name unless it is there already. A certificate has no dot at the end of a name.
fn add_name<'a>(names: &mut Vec<&'a str>, name: &'a str) {
    if !names.iter().any(|known| is_same_name(known, name)) {
        names.push(name.trim_end_matches('.'));
    }
}

fn is_same_name(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|name| name.trim_end_matches('.'));
    one.eq_ignore_ascii_case(other) || hosts::is_same_address(one, other)
}

/// Fails if no certificate can have one of the host's names.
pub(crate) fn ensure_valid_names(tls: &Tls, host: &Host) -> Result<()> {
    let names = required_names(tls, host);
    let Some(name) = names.into_iter().find(|it| ServerName::try_from(*it).is_err()) else {
        return Ok(());
    };
    Err(Error::usage(format!("{name} is not a valid name for a certificate"))
        .on(&*host.name)
        .hint("use a DNS name or an IP address as `advertise` and in `tls.names`"))
}

/// Returns the names for a certificate issued by `paxosctl`. They do not depend on the local ssh
/// configuration, because all operators must get the same plan.
fn issued_names<'a>(tls: &'a Tls, host: &'a Host) -> Vec<&'a str> {
    let (mut names, address) = (required_names(tls, host), host.address.as_str());
    let is_usable = !hosts::is_loopback(address) && ServerName::try_from(address).is_ok();
    if is_usable {
        add_name(&mut names, address);
    }
    names
}

/// Returns the operator-supplied certificate and its key. A certificate that is not installed yet
/// must be valid for `names`.
fn from_files(
    ca: Option<&Path>,
    certificate: &Path,
    key: &Path,
    names: &[&str],
    installed: Option<Pair>,
) -> Result<Pair> {
    let chain = files::read_chain(certificate)?;
    // Do not re-verify a certificate that is already installed. Otherwise, once it expired, it
    // would block all other changes.
    if let Some(pair) = installed.filter(|pair| pair.chain == chain) {
        return Ok(pair);
    }
    verify_file(ca, certificate, names)?;
    Ok(Pair { key: files::read_matching_key(&chain, key)?, chain })
}

fn verify_file(ca: Option<&Path>, certificate: &Path, names: &[&str]) -> Result<()> {
    let verified =
        Trust::of(ca)?.verify(&files::read_chain(certificate)?, names, SystemTime::now());
    let headline = format!("clients would reject the certificate {}", certificate.display());
    verified.map_err(|error| Error { headline, ..error })
}

/// Returns whether one of the CAs in the PEM text `certificates` has issued a working certificate.
pub(crate) fn is_issued_by(certificates: &str, installed: &ClientTls) -> bool {
    let trust = Trust::of_pem(certificates);
    Pair::parse(installed).is_ok_and(|pair| trust.verify(&pair.chain, &[], *NOW).is_ok())
}

/// Returns whether an installed certificate was issued by a CA other than the inventory's.
pub(crate) fn is_from_other_ca(tls: &Tls, installed: &ClientTls) -> bool {
    match (Trust::of(tls.certificates.ca()), Chain::parse(&installed.certificate)) {
        (Ok(trust), Ok(chain)) => trust.is_unknown_issuer(&chain, expiry(&chain).min(*NOW)),
        _ => false,
    }
}

/// Returns the names that the `old` certificate covers and the `new` one does not. The list is
/// empty if `old` was issued for a different `advertise` address: the host has moved, so dropping
/// its old names is expected.
pub(crate) fn lost_names(host: &Host, old: &ClientTls, new: &ClientTls) -> Vec<String> {
    let names =
        |tls: &ClientTls| Chain::parse(&tls.certificate).map(|chain| trust::names_in(&chain));
    match (names(old), names(new)) {
        (Ok(old), Ok(new)) if old.iter().any(|name| is_same_name(name, &host.advertise)) => {
            old.iter().filter(|name| !new.contains(name)).map(|name| sanitize_word(name)).collect()
        }
        _ => Vec::new(),
    }
}

fn expiry(chain: &Chain) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(chain.expires_ms())
}

fn expires_within(chain: &Chain, days: u64) -> bool {
    expiry(chain) < *NOW + DAY * days as u32
}

/// Describes a certificate for plans and for the host's history. Within one `paxosctl` command,
/// every plan gets the same description.
pub(crate) fn describe(pem: &str) -> String {
    match Chain::parse(pem) {
        Ok(chain) => format!("expires {}", rfc3339(expiry(&chain))),
        Err(_) => "damaged".to_owned(),
    }
}

/// Returns the `node.toml` digest that a saved plan records to detect changed inputs. A certificate
/// that this plan issues is excluded from the digest, because every run generates a different one.
pub(crate) fn digest_for_plan(
    inventory: &Inventory,
    node_toml: &str,
    installed_before: Option<&ClientTls>,
) -> String {
    let is_issued = |tls: &Tls| !matches!(tls.certificates, Certificates::Files { .. });
    let has_own_ca = inventory.tls.as_ref().is_some_and(is_issued);
    let is_new = |tls: &ClientTls| {
        installed_before
            .is_none_or(|installed_before| installed_before.certificate != tls.certificate)
    };
    let pinned = match installed(node_toml) {
        Some(tls) if has_own_ca && is_new(&tls) => {
            node_toml.replace(&tls.to_toml(), "new certificate")
        }
        _ => node_toml.to_owned(),
    };
    digest::of_bytes(pinned.as_bytes())
}

/// The result of [`check`] for a certificate that clients accept.
pub(crate) struct CheckedCertificate {
    pub(crate) description: String,
    /// Advice for the operator. Set if the certificate expires soon and the next `up` will not
    /// replace it.
    pub(crate) warning: Option<String>,
}

/// Checks the certificate that a host will have after the next `up`, and the related files on the
/// operator's machine. The inventory must name certificate files or a CA key.
pub(crate) fn check(
    tls: &Tls,
    host: &Host,
    installed: Option<&ClientTls>,
) -> Result<CheckedCertificate> {
    let Pair { chain, .. } = choose(tls, host, installed)?;
    let (warning_days, remedy) = match &tls.certificates {
        Certificates::Automatic { .. } => unreachable!("`choose` rejects this"),
        Certificates::Issued { ca, ca_key } => {
            if ca_key.exists() {
                Authority::load(ca, ca_key)?;
            }
            let remedy = format!(
                "the CA key {} does not exist, so ask an operator who has the key to run \
                 `paxosctl up`",
                ca_key.display()
            );
            (RENEW_DAYS, remedy)
        }
        Certificates::Files { ca, certificate, key } => {
            let (certificate, key) = (host.expand_path(certificate), host.expand_path(key));
            verify_file(ca.as_deref(), &certificate, &required_names(tls, host))?;
            if key.exists() {
                files::read_matching_key(&chain, &key)?;
            }
            let remedy = format!("renew {}, then run `paxosctl up`", certificate.display());
            (CERTIFICATE_WARNING_DAYS, remedy)
        }
    };
    let (trust, mut names) = (Trust::of(tls.certificates.ca())?, issued_names(tls, host));
    names.retain(|name| trust.verify(&chain, &[name], *NOW).is_ok());
    let description = format!("for {}, expires {}", names.join(" and "), rfc3339(expiry(&chain)));
    Ok(CheckedCertificate {
        description,
        warning: expires_within(&chain, warning_days).then_some(remedy),
    })
}
