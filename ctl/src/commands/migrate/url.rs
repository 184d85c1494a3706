//! The Redis server's URL and TLS options for a migration.

use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use deploy::artifacts::certificates::ExternalTls;
use deploy::remote::ssh::quote;
use migration::Endpoint;

use crate::cluster::discovery;
use crate::error::{Error, Result};

const HEADING: &str = "Redis server TLS options";

/// The option names match those of redis-cli.
#[derive(Debug, Default, PartialEq, clap::Args)]
pub(super) struct TlsOptions {
    /// Use TLS. Same as `rediss://`.
    #[arg(long, help_heading = HEADING)]
    tls: bool,
    /// The server's CA certificate, as a PEM file [default: this machine's CA certificates].
    #[arg(long, visible_alias = "redis-ca", value_name = "FILE", help_heading = HEADING)]
    cacert: Option<PathBuf>,
    /// Directory of CA certificates in PEM format.
    #[arg(long, value_name = "DIR", help_heading = HEADING)]
    cacertdir: Option<PathBuf>,
    /// Client certificate, as a PEM file. Redis requires one by default.
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    cert: Option<PathBuf>,
    /// Private key of the client certificate, as a PEM file without a passphrase [default: the
    /// --cert file].
    #[arg(long, value_name = "FILE", requires = "cert", help_heading = HEADING)]
    key: Option<PathBuf>,
    /// Server name to request and to expect in the certificate [default: the host in the URL].
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    sni: Option<String>,
    /// Accept any certificate signed by the CA, regardless of its names. redis-cli always does
    /// this.
    #[arg(long, help_heading = HEADING)]
    any_name: bool,
    /// Accept any certificate. An attacker on the network can then read the password and the data.
    #[arg(long, help_heading = HEADING)]
    insecure: bool,
}

impl TlsOptions {
    /// Returns the same options as shell words for redis-cli, which needs no `--any-name`.
    fn for_cli(&self) -> Vec<String> {
        let mut words = vec!["--tls".to_owned()];
        let key = self.key.as_ref().or(self.cert.as_ref());
        for (name, path) in [
            ("cacert", self.cacert.as_ref()),
            ("cacertdir", self.cacertdir.as_ref()),
            ("cert", self.cert.as_ref()),
            ("key", key),
        ] {
            words.extend(path.map(|it| format!("--{name} {}", quote(&it.to_string_lossy()))));
        }
        words.extend(self.sni.as_ref().map(|name| format!("--sni {}", quote(name))));
        words.extend(self.insecure.then(|| "--insecure".to_owned()));
        words
    }
}

pub(super) fn password_from_env() -> Option<Vec<u8>> {
    let value = ["REDISCLI_AUTH", "VALKEYCLI_AUTH"].into_iter().find_map(std::env::var_os);
    value.map(OsStringExt::into_vec)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Url {
    address: String,
    uses_tls: bool,
    user: Option<String>,
    /// `None` means all databases.
    database: Option<u32>,
}

impl Url {
    /// Parses a Redis server URL. `has_password` is true if the environment provides a password.
    pub(super) fn parse(text: &str, has_password: bool) -> std::result::Result<Url, String> {
        let syntax_hint =
            "expected redis://HOST:PORT, such as redis://127.0.0.1:6379, or unix:///PATH";
        let (scheme, rest) = match text.split_once("://") {
            Some((scheme, rest)) => (scheme.to_ascii_lowercase(), rest),
            None if text.starts_with('/') && !text.ends_with(".rdb") => ("unix".to_owned(), text),
            None => return Err(syntax_hint.to_owned()),
        };
        if !matches!(scheme.as_str(), "redis" | "valkey" | "rediss" | "valkeys" | "unix") {
            return Err(syntax_hint.to_owned());
        }
        let uses_tls = matches!(scheme.as_str(), "rediss" | "valkeys");
        let is_socket = scheme == "unix";
        let (userinfo, address_and_database) = match rest.rsplit_once('@') {
            Some(parts) if !rest.starts_with('/') => parts,
            _ => ("", rest),
        };
        let separator = if is_socket { "?db=" } else { "/" };
        let (address, database) =
            address_and_database.split_once(separator).unwrap_or((address_and_database, ""));
        let has_options =
            userinfo.contains('?') || address.contains('?') || database.contains(['?', '&']);
        // Reject anything that could be a password: some client libraries take it from
        // `?password=`, and redis-cli from `PASSWORD@`.
        if userinfo.contains(':') || has_options || (!userinfo.is_empty() && !has_password) {
            let why = "the URL must not contain a password or options, because other users on this \
                       machine can see the arguments of every process. Put the password in the \
                       environment variable REDISCLI_AUTH";
            return Err(why.to_owned());
        }
        let database = match database {
            "" => None,
            number => Some(
                number
                    .parse()
                    .map_err(|_| format!("the database must be a number, not `{number}`"))?,
            ),
        };
        let has_port =
            address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        if address.is_empty() || address.starts_with(':') || is_socket != address.starts_with('/') {
            return Err(syntax_hint.to_owned());
        }
        Ok(Url {
            address: if has_port || is_socket {
                address.to_owned()
            } else {
                format!("{address}:6379")
            },
            uses_tls,
            user: (!userinfo.is_empty()).then(|| percent_decode(userinfo)).transpose()?,
            database,
        })
    }

    /// Returns the connection settings for this server, including its TLS options and the password
    /// from the environment.
    pub(super) fn endpoint(self, options: &TlsOptions) -> Result<Endpoint> {
        let Url { address, uses_tls, user, database } = self;
        let uses_tls = uses_tls || options.tls;
        if address.starts_with('/') && *options != TlsOptions::default() {
            return Err(
                Error::usage("a Unix socket does not support TLS").hint("omit the TLS options")
            );
        }
        if !uses_tls && *options != TlsOptions::default() {
            return Err(Error::usage("options such as --cacert need TLS")
                .hint("start the URL with `rediss://`"));
        }
        let tls_settings = ExternalTls {
            ca: options.cacert.as_deref(),
            ca_dir: options.cacertdir.as_deref(),
            certificate: options.cert.as_deref(),
            key: options.key.as_deref(),
            checks_name: !options.any_name,
            checks_issuer: !options.insecure,
        };
        let database_suffix = database.map(|number| format!("/{number}")).unwrap_or_default();
        let mut cli_options = if uses_tls { options.for_cli() } else { Vec::new() };
        cli_options.extend(user.as_ref().map(|name| format!("--user {}", quote(name))));
        let auth_args = match discovery::credentials_for(&address).filter(|_| user.is_none()) {
            Some((user, password)) => vec![user.into(), password.into()],
            None => user.map(String::into_bytes).into_iter().chain(password_from_env()).collect(),
        };
        Ok(Endpoint {
            name: format!("the Redis server {address}{database_suffix}"),
            address,
            tls: if uses_tls { Some(tls_settings.client_config()?) } else { None },
            tls_name: options.sni.clone(),
            auth_args,
            cli_options,
            database,
        })
    }
}

/// Percent-decodes the user name in a URL, for example `%40` to `@`.
fn percent_decode(text: &str) -> std::result::Result<String, String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let code = part.get(..2).filter(|code| code.bytes().all(|c| c.is_ascii_hexdigit()));
        let byte = code.and_then(|code| u8::from_str_radix(code, 16).ok());
        bytes.push(byte.ok_or("encode `%` in a user name as `%25`")?);
        bytes.extend_from_slice(&part.as_bytes()[2..]);
    }
    String::from_utf8(bytes).map_err(|_| "the user name is not valid UTF-8".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redis_urls_are_parsed() {
        let url = |address: &str, user: Option<&str>, database| Url {
            address: address.to_owned(),
            uses_tls: false,
            user: user.map(str::to_owned),
            database,
        };
        let parse = |text| Url::parse(text, true).unwrap();
        assert_eq!(parse("redis://cache/"), url("cache:6379", None, None));
        assert_eq!(
            parse("redis://ann@10.0.0.1:7000/3"),
            url("10.0.0.1:7000", Some("ann"), Some(3))
        );
        assert_eq!(parse("redis://%40%2f%25%C3%A9@h"), url("h:6379", Some("@/%é"), None));
        for wrong in ["cache:6379", "http://h", "redis://", "redis://:6379", "redis://h/x"] {
            assert!(Url::parse(wrong, true).is_err(), "{wrong}");
        }
        for wrong in ["redis://50%@h", "redis://%+1@h", "redis://%é@h", "redis://%ff@h"] {
            assert!(Url::parse(wrong, true).is_err(), "{wrong}");
        }
        for text in ["rediss://h", "valkeys://h", "REDISS://h"] {
            assert_eq!(parse(text), Url { uses_tls: true, ..url("h:6379", None, None) });
        }
        assert_eq!(parse("valkey://[::1]/2"), url("[::1]:6379", None, Some(2)));
        assert_eq!(parse("/run/redis@1.sock"), url("/run/redis@1.sock", None, None));
        assert_eq!(parse("unix://ann@/run/r?db=3"), url("/run/r", Some("ann"), Some(3)));
        for wrong in ["unix://r", "unix:///r?db=1&password=secret", "unix:///r?password=secret"] {
            assert!(!Url::parse(wrong, true).unwrap_err().contains("secret"), "{wrong}");
        }
    }
}
