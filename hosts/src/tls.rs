//! Reads the `tls` key under `[security]`, which selects the source of the client ports'
//! certificates.

use std::path::{Path, PathBuf};

use config::Problem;
use config::reader::Section;
use config::spanned::Value;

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
    /// The default: `paxosctl` creates a CA, and keeps it on the nodes' hosts.
    Automatic {
        /// Where `paxosctl` saves the CA's certificate, for clients.
        ca: PathBuf,
        /// The certificate itself, once a command has read it from the hosts. It takes precedence
        /// over the file, which may be missing or outdated.
        from_hosts: Option<String>,
    },
    /// `paxosctl` issues and renews the certificates with this CA.
    Issued { ca: PathBuf, ca_key: PathBuf },
    /// Certificates supplied by the operator. In `certificate` and `key`, `{name}` stands for the
    /// host name. Without `ca`, the certificates must be signed by a CA that this machine trusts.
    Files { ca: Option<PathBuf>, certificate: PathBuf, key: PathBuf },
}

impl Tls {
    /// Returns the settings of an inventory without a `tls` key.
    pub(crate) fn automatic(ca: PathBuf) -> Tls {
        let certificates = Certificates::Automatic { ca, from_hosts: None };
        Tls { certificates, allow_plain: false, names: Vec::new() }
    }
}

impl Certificates {
    /// Returns the CA certificate that clients must trust.
    pub fn ca(&self) -> Option<&Path> {
        match self {
            Certificates::Automatic { ca, .. } | Certificates::Issued { ca, .. } => Some(ca),
            Certificates::Files { ca, .. } => ca.as_deref(),
        }
    }

    /// Returns the CA's certificate and key, if both are files on the operator's machine.
    pub fn authority(&self) -> Option<(&Path, &Path)> {
        match self {
            Certificates::Issued { ca, ca_key } => Some((ca, ca_key)),
            Certificates::Automatic { .. } | Certificates::Files { .. } => None,
        }
    }
}

/// Reads the `tls` key of `security`. Returns `None` for `tls = false`, or if an error was reported.
/// `default` applies to whatever the key leaves out. `resolve` makes a local path absolute.
pub(crate) fn read(
    security: &Section<'_>,
    default: Tls,
    resolve: impl Fn(&str) -> PathBuf,
) -> Option<Tls> {
    match security.get("tls").map(|item| &item.value) {
        None | Some(Value::Boolean(true)) => Some(default),
        Some(Value::Boolean(false)) => None,
        Some(_) => security.table("tls", |table| read_table(table, default, resolve)).flatten(),
    }
}

fn read_table(table: &Section<'_>, default: Tls, resolve: impl Fn(&str) -> PathBuf) -> Option<Tls> {
    let allow_plain = table.boolean("allow_plain").unwrap_or(false);
    let names = table.list("names", crate::validate::address).unwrap_or_default();
    let path = |key| table.parsed(key, |text| Ok(resolve(text)));
    let certificates = match (path("ca"), path("ca_key"), path("certificate"), path("key")) {
        (None, None, None, None) => default.certificates,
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
