//! Converts RESP2 replies into Rust values.

use std::str::FromStr;

use bytes::Bytes;
use redis_client::resp::Reply;

/// The result of parsing a reply. The error is either the server's error message or
/// [`UNEXPECTED_FORMAT`].
pub(crate) type Parsed<T> = Result<T, String>;

pub(crate) const UNEXPECTED_FORMAT: &str = "unexpected reply format";

fn unexpected(reply: Reply) -> String {
    match reply {
        Reply::Error(message) => message,
        _ => UNEXPECTED_FORMAT.to_owned(),
    }
}

pub(crate) fn no_error(reply: Reply) -> Parsed<Reply> {
    match reply {
        Reply::Error(message) => Err(message),
        reply => Ok(reply),
    }
}

pub(crate) fn string(reply: Reply) -> Parsed<Bytes> {
    match reply {
        Reply::Bulk(bytes) => Ok(bytes),
        Reply::Simple(text) => Ok(text.into()),
        other => Err(unexpected(other)),
    }
}

pub(crate) fn text(reply: Reply) -> Parsed<String> {
    Ok(String::from_utf8_lossy(&string(reply)?).into_owned())
}

/// Parses a string that holds a number or an ID.
pub(crate) fn parse<T: FromStr>(reply: Reply) -> Parsed<T> {
    text(reply)?.parse().map_err(|_| UNEXPECTED_FORMAT.to_owned())
}

pub(crate) fn integer(reply: Reply) -> Parsed<i64> {
    match reply {
        Reply::Integer(number) => Ok(number),
        other => Err(unexpected(other)),
    }
}

pub(crate) fn array(reply: Reply) -> Parsed<Vec<Reply>> {
    match reply {
        Reply::Array(items) => Ok(items),
        other => Err(unexpected(other)),
    }
}

pub(crate) fn strings(reply: Reply) -> Parsed<Vec<Bytes>> {
    array(reply)?.into_iter().map(string).collect()
}

/// Returns the first `N` items of a list and ignores the rest, because later Redis versions often
/// append items.
pub(crate) fn first<const N: usize>(mut items: Vec<Reply>) -> Parsed<[Reply; N]> {
    items.truncate(N);
    items.try_into().map_err(|_| UNEXPECTED_FORMAT.to_owned())
}

/// Looks up `name` in a flat list of name-value pairs. Returns nil if it is absent.
pub(crate) fn field(pairs: &[Reply], name: &str) -> Reply {
    let is_named = |pair: &&[Reply]| matches!(&pair[0], Reply::Bulk(it) if it == name.as_bytes());
    pairs.chunks_exact(2).find(is_named).map_or(Reply::Nil, |pair| pair[1].clone())
}

/// Parses the reply to `TIME` into Unix milliseconds.
pub(crate) fn unix_ms(reply: Reply) -> Parsed<i64> {
    let [seconds, micros] = first(array(reply)?)?;
    Ok(i64::from(parse::<u32>(seconds)?) * 1000 + i64::from(parse::<u32>(micros)?) / 1000)
}

/// Parses the reply to a command such as `SCAN`. The cursor is `None` after the last page.
pub(crate) fn page(reply: Reply) -> Parsed<(Option<Bytes>, Vec<Bytes>)> {
    let [cursor, items] = first(array(reply)?)?;
    let cursor = string(cursor)?;
    Ok(((cursor != "0").then_some(cursor), strings(items)?))
}

/// Parses the major, minor and patch number of a version. A missing patch number counts as 0.
pub(crate) fn version(text: &str) -> Option<[u32; 3]> {
    let mut numbers = text.split('.').map(|part| part.parse().ok());
    Some([numbers.next()??, numbers.next()??, numbers.next().flatten().unwrap_or(0)])
}

/// The concatenated `INFO` replies from all masters of the source or the target.
pub(crate) struct Info(pub(crate) String);

impl Info {
    /// For each `name:value` line whose name starts with `prefix`, returns the rest of the name and
    /// the value.
    pub(crate) fn lines<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.0.lines().filter_map(move |line| line.strip_prefix(prefix)?.split_once(':'))
    }

    pub(crate) fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.lines(name).filter_map(|(rest, value)| rest.is_empty().then_some(value))
    }

    pub(crate) fn has(&self, name: &str, wanted: &str) -> bool {
        self.values(name).any(|value| value == wanted)
    }

    pub(crate) fn sum(&self, name: &str) -> u64 {
        self.values(name).filter_map(|value| value.parse().ok()).fold(0, u64::saturating_add)
    }

    /// Returns the command name and call count from each line of the `commandstats` section.
    pub(crate) fn calls(&self) -> impl Iterator<Item = (&str, u64)> {
        self.lines("cmdstat_").filter_map(|(name, value)| {
            Some((name, value.strip_prefix("calls=")?.split(',').next()?.parse().ok()?))
        })
    }
}
