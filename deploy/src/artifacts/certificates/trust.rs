//! Verifies certificates the way a client would.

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
#[derive(Clone)]
pub struct Trust(pub(super) RootCertStore);

impl PartialEq for Trust {
    fn eq(&self, other: &Trust) -> bool {
        self.0.roots == other.0.roots
    }
}

impl Trust {
    /// Trusts the certificates in the file `ca`, or the system's CAs if it is `None`.
    pub fn of(ca: Option<&Path>) -> Result<Trust> {
        let Some(path) = ca else { return Ok(Trust(certificate::roots(None))) };
        let error = Error::usage(format!("cannot read the CA certificate {}", path.display()));
        let text = config::text::read_lossy(path).map_err(|cause| error.clone().because(cause))?;
        let roots = certificate::roots(Some(text.as_bytes()));
        if roots.is_empty() {
            return Err(error.because("the file contains no PEM certificate"));
        }
        Ok(Trust(roots))
    }

    pub fn of_pem(certificates: &str) -> Trust {
        Trust(certificate::roots(Some(certificates.as_bytes())))
    }

    /// Trusts all certificates found in the files of a directory.
    pub(super) fn from_dir(path: &Path) -> Result<Trust> {
        let error = Error::usage(format!("cannot read the CA certificates in {}", path.display()));
        let mut roots = RootCertStore::empty();
        for entry in std::fs::read_dir(path).map_err(|cause| error.clone().because(cause))? {
            // Ignore entries that fail to load: the directory may also contain keys, and files that
            // this account cannot read.
            if let Some(trust) = entry.ok().and_then(|it| Trust::of(Some(&it.path())).ok()) {
                roots.extend(trust.0.roots);
            }
        }
        if roots.is_empty() {
            return Err(error.because("no file contains a PEM certificate"));
        }
        Ok(Trust(roots))
    }

    /// Returns true if none of the trusted CAs signed the chain. The chain must be valid at time
    /// `at`.
    pub(super) fn is_unknown_issuer(&self, chain: &Chain, at: SystemTime) -> bool {
        use CertificateError::{BadSignature, UnknownIssuer};
        let leaf = ParsedCertificate::try_from(chain.leaf()).expect("`Chain` already parsed it");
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

    pub fn gateway_config(self) -> Arc<ClientConfig> {
        certificate::gateway_config(self.0)
    }

    /// Returns an error if a client that connects to any of `names` would reject the chain.
    pub fn verify(&self, chain: &Chain, names: &[&str], now: SystemTime) -> Result<()> {
        let error = || Error::usage("clients would reject the certificate");
        let rejection = |cause| error().because(explain(&cause)).hint(remedy(&cause, names));
        let leaf = ParsedCertificate::try_from(chain.leaf()).expect("`Chain` already parsed it");
        let now = UnixTime::since_unix_epoch(now.duration_since(UNIX_EPOCH).unwrap_or_default());
        let algorithms = default_provider().signature_verification_algorithms.all;
        let intermediates = chain.intermediates();
        verify_server_cert_signed_by_trust_anchor(&leaf, &self.0, intermediates, now, algorithms)
            .map_err(rejection)?;
        for name in names {
            let invalid =
                |_| error().because(format!("{name} is not a valid name for a certificate"));
            verify_server_name(&leaf, &ServerName::try_from(*name).map_err(invalid)?)
                .map_err(rejection)?;
        }
        Ok(())
    }
}

/// Returns the names that a certificate covers. rustls exposes them only in its name mismatch
/// error, formatted as `DnsName("db")` or `IpAddress(10.0.0.1)`.
pub(super) fn names_in(chain: &Chain) -> Vec<String> {
    use CertificateError::NotValidForNameContext;
    let leaf = ParsedCertificate::try_from(chain.leaf()).expect("`Chain` already parsed it");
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

/// Returns the hint for a certificate that must be valid for `names` and was rejected with `cause`.
fn remedy(cause: &rustls::Error, names: &[&str]) -> String {
    use CertificateError::{BadSignature, ExpiredContext, NotValidYetContext, UnknownIssuer};
    use rustls::Error::InvalidCertificate;
    let name_type = |name: &str| if name.parse::<IpAddr>().is_ok() { "IP" } else { "DNS" };
    let names =
        Vec::from_iter(names.iter().map(|name| format!("{}:{name}", name_type(name)))).join(",");
    match cause {
        InvalidCertificate(ExpiredContext { .. } | NotValidYetContext { .. }) => {
            "get a new certificate, or fix this machine's clock".to_owned()
        }
        InvalidCertificate(UnknownIssuer | BadSignature) => {
            "set `tls.ca` in the inventory to the issuing CA's certificate, and append any \
             intermediate CA certificates to the certificate file"
                .to_owned()
        }
        InvalidCertificate(cause) if is_marked_as_ca(cause) => format!(
            "run `openssl req -x509` with `-addext basicConstraints=critical,CA:FALSE` and \
             `-addext subjectAltName={names}`, and also add the certificate to the `tls.ca` file. \
             Alternatively, set `tls.ca` and `tls.ca_key` to let paxosctl issue the certificates"
        ),
        _ => format!(
            "get a server certificate with `subjectAltName={names}`. It must cover the host's \
             `advertise` address and `tls.names`"
        ),
    }
}
