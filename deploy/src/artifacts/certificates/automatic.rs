//! The CA of a cluster whose inventory names no certificates. Its key is stored on the nodes' hosts,
//! which are trusted with the data anyway, so the operator has no secret to keep.

use std::fmt;
use std::ops::Range;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use certificate::{Chain, Key, pem};
use config::ClientTls;
use hosts::{Host, Tls};

use super::authority::{self, Authority};
use super::{Pair, Trust, is_issued_by, is_same_name, issued_names, trust};
use crate::error::Result;

#[derive(Clone, PartialEq, Eq)]
pub struct AutomaticCa {
    /// In PEM format.
    certificate: String,
    /// In PEM format.
    key: String,
    /// The certificates of the CAs that this one replaces, in PEM format. Clients must trust them
    /// until every node has a certificate from this one.
    previous: Vec<String>,
}

/// Returns the validity of the CA and its certificates: from 2000 to 3000. With the CA's key on the
/// same hosts, an expiry would protect nothing, and a wrong clock could cause an outage.
fn validity() -> Range<SystemTime> {
    let [start, end] = [946_684_800, 32_503_680_000].map(Duration::from_secs);
    UNIX_EPOCH + start..UNIX_EPOCH + end
}

impl AutomaticCa {
    pub fn generate() -> Result<AutomaticCa> {
        AutomaticCa::replacing("")
    }

    /// Generates a CA that replaces those whose certificates are in the PEM text `previous`.
    pub fn replacing(previous: &str) -> Result<AutomaticCa> {
        let Pair { chain, key } = authority::generate(validity())?;
        let text = chain.to_pem() + previous + &key.to_pem();
        AutomaticCa::parse(&text).ok_or_else(|| authority::generation_error("invalid PEM text"))
    }

    /// Parses a host's copy. Returns `None` unless it has the key of its first certificate.
    pub fn parse(text: &str) -> Option<AutomaticCa> {
        let (chain, key) = (Chain::parse(text).ok()?, Key::parse(text).ok()?);
        chain.with_key(&key).ok()?;
        Some(AutomaticCa {
            certificate: pem("CERTIFICATE", chain.leaf()),
            key: key.to_pem(),
            previous: chain.intermediates().iter().map(|der| pem("CERTIFICATE", der)).collect(),
        })
    }

    /// Returns the file that a node's host stores. It contains the private key.
    pub fn to_secret_pem(&self) -> String {
        format!("{}{}{}", self.certificate, self.previous.concat(), self.key)
    }

    pub(crate) fn previous_certificates(&self) -> &[String] {
        &self.previous
    }

    /// Returns the public certificate, in PEM format.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    pub fn has_issued(&self, installed: &ClientTls) -> bool {
        is_issued_by(&self.certificate, installed)
    }

    /// Returns the host's installed certificate if this CA issued it for the right names, and a new
    /// one otherwise.
    ///
    /// A node that `is_moving` to another address keeps its previous names, because it gets its
    /// certificate while the gateways still use the old address. They come before the `advertise`
    /// address, which tells them from the names that have left `tls.names`.
    pub(crate) fn keep_or_issue(
        &self,
        tls: &Tls,
        host: &Host,
        installed: Option<&ClientTls>,
        is_moving: bool,
    ) -> Result<Pair> {
        let installed =
            installed.filter(|it| self.has_issued(it)).and_then(|it| Pair::parse(it).ok());
        let present = installed.as_ref().map(|it| trust::names_in(&it.chain)).unwrap_or_default();
        let issued = issued_names(tls, host);
        let mut names = Vec::from_iter(present.iter().map(String::as_str));
        if !is_moving && let Some(at) = names.iter().position(|it| is_same_name(it, issued[0])) {
            names.truncate(at);
        }
        names.retain(|name| !issued.iter().any(|it| is_same_name(it, name)));
        names.extend(issued);
        let has_these_names = names.len() == present.len()
            && names.iter().zip(&present).all(|(one, other)| is_same_name(one, other));
        match installed {
            Some(pair) if has_these_names => Ok(pair),
            _ => self.issue(&names),
        }
    }

    /// Generates a new key and issues a certificate that is valid only for `names`.
    pub fn issue(&self, names: &[&str]) -> Result<Pair> {
        let key = Key::parse(&self.key).map_err(authority::generation_error)?;
        let authority = Authority::new(&key, self.trust()).map_err(authority::generation_error)?;
        authority.issue_for(names, validity())
    }

    fn trust(&self) -> Trust {
        Trust::of_pem(&self.certificate)
    }
}

impl fmt::Debug for AutomaticCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AutomaticCa")
            .field("certificate", &self.certificate)
            .finish_non_exhaustive()
    }
}
