//! Verifies certificates as a client does.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use certificate::{Chain, explain, is_marked_as_ca};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::ring::default_provider;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, RootCertStore};

use crate::error::{Error, Result};

/// The CAs that a client trusts.
pub struct Trust(pub(super) RootCertStore);

impl Trust {
    /// Trusts the certificates in the file `ca`. Without a file, trusts the CAs of this machine.
    pub fn of(ca: Option<&Path>) -> Result<Trust> {
        let Some(path) = ca else { return Ok(Trust(certificate::roots(None))) };
        let error =
            Error::usage(format!("cannot read the certificate of the CA in {}", path.display()));
        let text = std::fs::read(path).map_err(|cause| error.clone().because(cause))?;
        let roots = certificate::roots(Some(&text));
        if roots.is_empty() {
            return Err(error.because("there is no certificate in PEM form"));
        }
        Ok(Trust(roots))
    }

    /// Trusts the certificates in all files of a folder.
    pub(super) fn of_folder(path: &Path) -> Result<Trust> {
        let error =
            Error::usage(format!("cannot read the certificates of CAs in {}", path.display()));
        let mut roots = RootCertStore::empty();
        for entry in std::fs::read_dir(path).map_err(|cause| error.clone().because(cause))? {
            // The folder may also have keys, and files that this account cannot read.
            if let Some(trust) = entry.ok().and_then(|it| Trust::of(Some(&it.path())).ok()) {
                roots.extend(trust.0.roots);
            }
        }
        if roots.is_empty() {
            return Err(error.because("no file has a certificate in PEM form"));
        }
        Ok(Trust(roots))
    }

    /// Returns whether none of these CAs has signed the chain, which must be valid at the time `at`.
    pub(super) fn lacks_issuer_of(&self, chain: &Chain, at: SystemTime) -> bool {
        use CertificateError::{BadSignature, UnknownIssuer};
        let leaf = ParsedCertificate::try_from(chain.own()).expect("`Chain` has parsed it");
        let at = UnixTime::since_unix_epoch(at.duration_since(UNIX_EPOCH).unwrap_or_default());
        let algorithms = default_provider().signature_verification_algorithms.all;
        let intermediates = chain.intermediates();
        matches!(
            verify_server_cert_signed_by_trust_anchor(
                &leaf,
                &self.0,
                intermediates,
                at,
                algorithms
            ),
            Err(rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature))
        )
    }

    pub fn client_config(self) -> Arc<ClientConfig> {
        certificate::client_config(self.0)
    }

    /// Returns an error if a client that connects to any of `names` would refuse the chain.
    pub fn verify(&self, chain: &Chain, names: &[&str], now: SystemTime) -> Result<()> {
        let error = || Error::usage("clients would refuse the certificate");
        let refusal = |cause| error().because(explain(&cause)).hint(remedy(&cause, names));
        let leaf = ParsedCertificate::try_from(chain.own()).expect("`Chain` has parsed it");
        let now = UnixTime::since_unix_epoch(now.duration_since(UNIX_EPOCH).unwrap_or_default());
        let algorithms = default_provider().signature_verification_algorithms.all;
        let intermediates = chain.intermediates();
        verify_server_cert_signed_by_trust_anchor(&leaf, &self.0, intermediates, now, algorithms)
            .map_err(refusal)?;
        for name in names {
            let invalid = |_| error().because(format!("no certificate can have the name {name}"));
            verify_server_name(&leaf, &ServerName::try_from(*name).map_err(invalid)?)
                .map_err(refusal)?;
        }
        Ok(())
    }
}

/// Returns the names in a certificate. rustls lists them only in the error for another name, as
/// `DnsName("db")` or `IpAddress(10.0.0.1)`.
pub(super) fn names_in(chain: &Chain) -> Vec<String> {
    use CertificateError::NotValidForNameContext;
    let leaf = ParsedCertificate::try_from(chain.own()).expect("`Chain` has parsed it");
    let wrong_name = ServerName::try_from("name.invalid").expect("this is a DNS name");
    let Err(rustls::Error::InvalidCertificate(NotValidForNameContext { presented, .. })) =
        verify_server_name(&leaf, &wrong_name)
    else {
        return Vec::new();
    };
    let bare_name =
        |text: &String| Some(text.split_once('(')?.1.trim_matches(['"', ')']).to_owned());
    presented.iter().filter_map(bare_name).collect()
}

/// Returns the hint for a certificate that was refused with `cause`, and must be valid for `names`.
fn remedy(cause: &rustls::Error, names: &[&str]) -> String {
    use CertificateError::{BadSignature, ExpiredContext, NotValidYetContext, UnknownIssuer};
    use rustls::Error::InvalidCertificate;
    let name_type = |name: &str| if name.parse::<IpAddr>().is_ok() { "IP" } else { "DNS" };
    let names =
        Vec::from_iter(names.iter().map(|name| format!("{}:{name}", name_type(name)))).join(",");
    match cause {
        InvalidCertificate(ExpiredContext { .. } | NotValidYetContext { .. }) => {
            "get a new certificate, or correct the clock of this machine".to_owned()
        }
        InvalidCertificate(UnknownIssuer | BadSignature) => {
            "name the certificate of its CA with `tls.ca` in the inventory, and append those of \
             intermediate CAs to the file"
                .to_owned()
        }
        InvalidCertificate(cause) if is_marked_as_ca(cause) => format!(
            "run `openssl req -x509` with `-addext basicConstraints=critical,CA:FALSE` and `-addext \
             subjectAltName={names}`, and put the certificate into the file `tls.ca` too. Or let \
             paxosctl make the certificates, with `tls.ca` and `tls.ca_key`"
        ),
        _ => format!(
            "get a certificate for servers with `subjectAltName={names}`. Clients need `advertise` \
             of the host, and `tls.names`"
        ),
    }
}
