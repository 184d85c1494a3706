//! The Redis server from which an import reads: its URL, its connection and its databases.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use deploy::certificates::Trust;
use proof::connection::{Command, Connection, Lost, command};
use proof::resp::Reply;

use crate::error::{Error, Kind, Result};
use crate::login::explain;

pub(super) const REPLY_WITHIN: Duration = Duration::from_secs(30);
/// The number of databases in the cluster.
const DATABASES: u32 = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) address: String,
    uses_tls: bool,
    user: Option<String>,
    /// `None` stands for all databases.
    database: Option<u32>,
}

/// The number of a database in the Redis server, and the number of its copy in the cluster.
#[derive(Clone, Copy)]
pub(super) struct Database {
    pub(super) from: u32,
    pub(super) to: u32,
}

pub(super) async fn ask(source: &mut Connection, commands: &[Command]) -> Result<Vec<Reply>> {
    let replies = source.call_all(commands).await.map_err(|lost| cannot_read(explain(&lost)))?;
    match replies.iter().find(|reply| matches!(reply, Reply::Error(_))) {
        Some(Reply::Error(said)) => Err(cannot_read(said)),
        _ => Ok(replies),
    }
}

pub(super) fn cannot_read(cause: impl Display) -> Error {
    Error::new(Kind::Remote, "cannot read from the Redis server").because(cause)
}

impl Source {
    pub(super) fn parse(text: &str, has_password: bool) -> std::result::Result<Source, String> {
        let form = "write redis://HOST:PORT, such as redis://127.0.0.1:6379";
        let (uses_tls, rest) = match text.split_once("://") {
            Some(("redis", rest)) => (false, rest),
            Some(("rediss", rest)) => (true, rest),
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
        Ok(Source {
            address: if has_port { address.to_owned() } else { format!("{address}:6379") },
            uses_tls,
            user: (!login.is_empty()).then(|| decode(login)).transpose()?,
            database,
        })
    }

    /// `ca` is the file of `--source-ca`.
    pub(super) async fn open(&self, ca: Option<&Path>) -> Result<Connection> {
        if ca.is_some() && !self.uses_tls {
            return Err(
                Error::usage("--source-ca needs TLS").hint("begin the URL with `rediss://`")
            );
        }
        let tls = if self.uses_tls { Some(Trust::of(ca)?.client_config()) } else { None };
        let opened = Connection::open_with(&self.address, tls.as_ref(), REPLY_WITHIN).await;
        let mut connection = opened.map_err(|lost| {
            let doing = format!("cannot connect to the Redis server {}", self.address);
            let error = Error::new(Kind::Remote, doing).because(explain(&lost));
            match lost {
                Lost::Handshake(_) => error.hint(
                    "use the host name that is in the server's certificate. For a private CA, add \
                     `--source-ca FILE`. For a server without TLS, write `redis://`",
                ),
                _ => error,
            }
        })?;
        if let Ok(password) = std::env::var("REDISCLI_AUTH") {
            let mut words: Vec<&[u8]> = vec![b"AUTH"];
            words.extend(self.user.as_ref().map(|user| user.as_bytes()));
            words.push(password.as_bytes());
            ask(&mut connection, &[command(&words)]).await?;
        }
        Ok(connection)
    }

    /// Returns the databases that the import copies.
    pub(super) async fn databases(&self, connection: &mut Connection) -> Result<Vec<Database>> {
        if let Some(from) = self.database {
            return Ok(vec![Database { from, to: 0 }]);
        }
        let reply = ask(connection, &[command(&[b"INFO", b"keyspace"])]).await?.pop();
        let Some(Reply::Bulk(text)) = reply else {
            return Err(cannot_read("the reply to INFO has an unknown form"));
        };
        // Each database with keys has a line such as `db3:keys=1,expires=0,avg_ttl=0`.
        let number = |line: &str| line.strip_prefix("db")?.split_once(':')?.0.parse().ok();
        let numbers: BTreeSet<u32> =
            String::from_utf8_lossy(&text).lines().filter_map(number).collect();
        if let Some(number) = numbers.last().filter(|number| **number >= DATABASES) {
            return Err(Error::usage(format!("cannot import all databases of {}", self.address))
                .because(format!(
                    "database {number} has keys, but the cluster has only {DATABASES} databases"
                ))
                .hint("nothing was imported. A URL that ends with `/N` imports only database N"));
        }
        Ok(numbers.into_iter().map(|number| Database { from: number, to: number }).collect())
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
        let source = |address: &str, user: Option<&str>, database| Source {
            address: address.to_owned(),
            uses_tls: false,
            user: user.map(str::to_owned),
            database,
        };
        let parse = |text| Source::parse(text, true).unwrap();
        assert_eq!(parse("redis://cache/"), source("cache:6379", None, None));
        assert_eq!(
            parse("redis://ann@10.0.0.1:7000/3"),
            source("10.0.0.1:7000", Some("ann"), Some(3))
        );
        assert_eq!(parse("redis://%40%2f%25%C3%A9@h"), source("h:6379", Some("@/%é"), None));
        for wrong in ["cache:6379", "http://h", "redis://", "redis://:6379", "redis://h/x"] {
            assert!(Source::parse(wrong, true).is_err(), "{wrong}");
        }
        for wrong in ["redis://50%@h", "redis://%+1@h", "redis://%é@h", "redis://%ff@h"] {
            assert!(Source::parse(wrong, true).is_err(), "{wrong}");
        }
        assert_eq!(parse("rediss://h"), Source { uses_tls: true, ..source("h:6379", None, None) });
    }
}
