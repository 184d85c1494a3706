//! Reads the `tls` key under `[security]`, which enables TLS on the client ports and selects the
//! source of the certificates.

use std::path::{Path, PathBuf};

use config::Problem;
use config::reader::Section;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tls {
    pub certificates: Certificates,
    /// Whether the client ports also serve clients without TLS.
    pub allow_plain: bool,
    /// Additional names or addresses to include in every node's certificate, such as a load
    /// balancer's.
    pub names: Vec<String>,
}

/// Where the nodes' certificates come from. All paths refer to PEM files on the operator's machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Certificates {
    /// `paxosctl` issues and renews the certificates with this CA.
    Issued { ca: PathBuf, ca_key: PathBuf },
    /// Certificates supplied by the operator. In `certificate` and `key`, `{name}` stands for the
    /// host name. Without `ca`, the certificates must be signed by a CA that this machine trusts.
    Files { ca: Option<PathBuf>, certificate: PathBuf, key: PathBuf },
}

impl Certificates {
    /// Returns the CA certificate that clients must trust.
    pub fn ca(&self) -> Option<&Path> {
        match self {
            Certificates::Issued { ca, .. } => Some(ca),
            Certificates::Files { ca, .. } => ca.as_deref(),
        }
    }

    /// Returns the CA's certificate and key, if `paxosctl` issues the certificates.
    pub fn authority(&self) -> Option<(&Path, &Path)> {
        match self {
            Certificates::Issued { ca, ca_key } => Some((ca, ca_key)),
            Certificates::Files { .. } => None,
        }
    }
}

/// Reads the `tls` table. Returns `None` if an error was reported. `resolve` makes a local path
/// absolute.
pub(crate) fn read(table: &Section<'_>, resolve: impl Fn(&str) -> PathBuf) -> Option<Tls> {
    let allow_plain = table.boolean("allow_plain").unwrap_or(false);
    let names = table.list("names", crate::validate::address).unwrap_or_default();
    let path = |key| table.parsed(key, |text| Ok(resolve(text)));
    let certificates = match (path("ca"), path("ca_key"), path("certificate"), path("key")) {
        (Some(ca), Some(ca_key), None, None) if ca != ca_key => Certificates::Issued { ca, ca_key },
        (ca, None, Some(certificate), Some(key)) => Certificates::Files { ca, certificate, key },
        _ => {
            let message = "tls needs two files: `ca` and `ca_key`, or `certificate` and `key`";
            table.findings.add(Problem::error(&table.content.span, message).hint(
                "with `ca` and `ca_key`, `paxosctl up` creates a CA at those paths and issues the \
                 certificates. Use `certificate` and `key` to supply your own",
            ));
            return None;
        }
    };
    Some(Tls { certificates, allow_plain, names })
}
