//! The key `tls` under `[security]`: TLS on the client ports, and where its certificates come from.

use std::path::{Path, PathBuf};

use config::Problem;
use config::reader::Section;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tls {
    pub certificates: Certificates,
    /// Whether the client ports also serve clients without TLS.
    pub allow_plain: bool,
    /// Further names or addresses in the certificates of all nodes, such as that of a load balancer.
    pub names: Vec<String>,
}

/// All paths name PEM files on the operator's machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Certificates {
    /// `paxosctl` makes and renews the certificates with this CA.
    Issued { ca: PathBuf, ca_key: PathBuf },
    /// The operator's own certificates. In `certificate` and `key`, `{name}` stands for the name of a
    /// host. Without `ca`, a CA that this machine trusts must have signed them.
    Files { ca: Option<PathBuf>, certificate: PathBuf, key: PathBuf },
}

impl Certificates {
    /// Returns the certificate of the CA, which clients must trust.
    pub fn ca(&self) -> Option<&Path> {
        match self {
            Certificates::Issued { ca, .. } => Some(ca),
            Certificates::Files { ca, .. } => ca.as_deref(),
        }
    }

    /// Returns the certificate and the key of the CA, if `paxosctl` makes the certificates.
    pub fn authority(&self) -> Option<(&Path, &Path)> {
        match self {
            Certificates::Issued { ca, ca_key } => Some((ca, ca_key)),
            Certificates::Files { .. } => None,
        }
    }
}

/// Reads the table `tls`. `None` after a reported error. `resolve` makes a local path absolute.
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
                "with `ca` and `ca_key`, `paxosctl up` creates a CA there and makes the certificates. \
                 `certificate` and `key` name your own files",
            ));
            return None;
        }
    };
    Some(Tls { certificates, allow_plain, names })
}
