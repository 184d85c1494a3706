//! The URL of the Redis server in a move.

use std::path::Path;

use deploy::certificates::Trust;
use migration::Endpoint;

use crate::backup_file::RDB_HINT;
use crate::error::{Error, Result};

pub(super) const PASSWORD_VARIABLE: &str = "REDISCLI_AUTH";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Url {
    address: String,
    uses_tls: bool,
    user: Option<String>,
    /// `None` stands for all databases.
    database: Option<u32>,
}

impl Url {
    pub(super) fn parse(text: &str, has_password: bool) -> std::result::Result<Url, String> {
        let form = "write redis://HOST:PORT, such as redis://127.0.0.1:6379";
        let (uses_tls, rest) = match text.split_once("://") {
            Some(("redis", rest)) => (false, rest),
            Some(("rediss", rest)) => (true, rest),
            None if text.ends_with(".rdb") => return Err(format!("this is a file; {RDB_HINT}")),
            _ => return Err(form.to_owned()),
        };
        let (login, place) = rest.rsplit_once('@').unwrap_or(("", rest));
        // Some client libraries take the password from `?password=`, and redis-cli from `PASSWORD@`.
        if login.contains(':') || rest.contains('?') || (!login.is_empty() && !has_password) {
            let why = "the URL must have no password and no options, because all accounts of this \
                       machine can read the arguments of every program. Write the password into \
                       the environment variable REDISCLI_AUTH";
            return Err(why.to_owned());
        }
        let (address, database) = place.split_once('/').unwrap_or((place, ""));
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
        if address.is_empty() || address.starts_with(':') {
            return Err(form.to_owned());
        }
        Ok(Url {
            address: if has_port { address.to_owned() } else { format!("{address}:6379") },
            uses_tls,
            user: (!login.is_empty()).then(|| decode(login)).transpose()?,
            database,
        })
    }

    /// `ca` is the file of `--redis-ca`.
    pub(super) fn endpoint(self, ca: Option<&Path>) -> Result<Endpoint> {
        let Url { address, uses_tls, user, database } = self;
        if ca.is_some() && !uses_tls {
            return Err(Error::usage("--redis-ca needs TLS").hint("begin the URL with `rediss://`"));
        }
        let ending = database.map(|number| format!("/{number}")).unwrap_or_default();
        Ok(Endpoint {
            name: format!("the Redis server {address}{ending}"),
            address,
            tls: if uses_tls { Some(Trust::of(ca)?.client_config()) } else { None },
            login: user.into_iter().chain(std::env::var(PASSWORD_VARIABLE).ok()).collect(),
            database,
        })
    }
}

/// Decodes a user name from a URL, where `%40` stands for `@`.
fn decode(text: &str) -> std::result::Result<String, String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let code = part.get(..2).filter(|code| code.bytes().all(|c| c.is_ascii_hexdigit()));
        let byte = code.and_then(|code| u8::from_str_radix(code, 16).ok());
        bytes.push(byte.ok_or("write `%` in a user name as `%25`")?);
        bytes.extend_from_slice(&part.as_bytes()[2..]);
    }
    String::from_utf8(bytes).map_err(|_| "the user name is not valid UTF-8".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redis_urls_are_read() {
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
        assert_eq!(parse("rediss://h"), Url { uses_tls: true, ..url("h:6379", None, None) });
    }
}
