//! A reply represented as a value. It is used for errors, for the short replies of commands that do
//! not touch the store, and for parsed replies. Data commands use a [`ReplyWriter`] instead.

use std::borrow::Cow;

use bytes::Bytes;

use super::writer::{Protocol, ReplyWriter};

#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    Simple(Cow<'static, str>),
    /// The text begins with the error code, as in `ERR syntax error`.
    Error(Cow<'static, str>),
    Integer(i64),
    Double(f64),
    Bulk(Bytes),
    Null,
    NullArray,
    Array(Vec<Reply>),
    /// Alternating keys and values.
    Map(Vec<Reply>),
    Set(Vec<Reply>),
    /// Human-readable text.
    Verbatim(String),
    /// An already encoded script reply that fits no other variant, such as a boolean.
    Encoded(Bytes),
}

impl Reply {
    pub const OK: Reply = Reply::Simple(Cow::Borrowed("OK"));
    pub const SYNTAX_ERROR: Reply = Reply::Error(Cow::Borrowed("ERR syntax error"));

    /// Creates an error reply. `text` must begin with an error code, as in `ERR no such key`.
    pub fn error(text: impl Into<Cow<'static, str>>) -> Reply {
        Reply::Error(text.into())
    }

    pub fn bulk(bytes: impl AsRef<[u8]>) -> Reply {
        Reply::Bulk(Bytes::copy_from_slice(bytes.as_ref()))
    }

    pub fn status(text: &'static str) -> Reply {
        Reply::Simple(Cow::Borrowed(text))
    }

    pub fn statuses(texts: impl IntoIterator<Item = &'static str>) -> Vec<Reply> {
        texts.into_iter().map(Reply::status).collect()
    }

    pub fn bulks<T: AsRef<[u8]>>(texts: impl IntoIterator<Item = T>) -> Vec<Reply> {
        texts.into_iter().map(Reply::bulk).collect()
    }

    pub fn map<K: AsRef<[u8]>>(fields: impl IntoIterator<Item = (K, Reply)>) -> Reply {
        Reply::Map(
            fields.into_iter().flat_map(|(name, value)| [Reply::bulk(name), value]).collect(),
        )
    }

    pub fn is_error(&self) -> bool {
        matches!(self, Reply::Error(_))
    }

    /// Returns an error reply's code (its first word), such as `ERR` or `MOVED`.
    pub fn error_code(&self) -> Option<&str> {
        match self {
            Reply::Error(text) => text.split(' ').next(),
            _ => None,
        }
    }

    pub fn write(&self, out: &mut ReplyWriter) {
        match self {
            Reply::Simple(text) => out.status(text),
            Reply::Error(text) => out.error(text),
            Reply::Integer(value) => out.integer(*value),
            Reply::Double(value) => out.double(*value),
            Reply::Bulk(bytes) => out.bulk(bytes),
            Reply::Null => out.null(),
            Reply::NullArray => out.null_array(),
            Reply::Array(items) => out.array(items.len()),
            Reply::Map(items) => out.map(items.len() / 2),
            Reply::Set(items) => out.set(items.len()),
            Reply::Verbatim(text) => out.verbatim(text),
            Reply::Encoded(bytes) => out.append_encoded(bytes),
        }
        if let Reply::Array(items) | Reply::Map(items) | Reply::Set(items) = self {
            for item in items {
                item.write(out);
            }
        }
    }

    pub fn to_bytes(&self, protocol: Protocol) -> Vec<u8> {
        let mut out = ReplyWriter::new(protocol, usize::MAX);
        self.write(&mut out);
        out.into_bytes()
    }

    /// Removes the first reply from `bytes`, which must have been written by a [`ReplyWriter`].
    /// Returns `None` if the reply is incomplete.
    pub fn take(bytes: &mut &[u8]) -> Option<Reply> {
        let line = bytes.split_off(..bytes.iter().position(|byte| *byte == b'\n')? + 1)?;
        let (marker, text) = line.strip_suffix(b"\r\n")?.split_first()?;
        let text = str::from_utf8(text).ok()?;
        let mut items = |each: usize| -> Option<Vec<Reply>> {
            (0..text.parse::<usize>().ok()? * each).map(|_| Reply::take(bytes)).collect()
        };
        Some(match (marker, text) {
            (b'+', _) => Reply::Simple(text.to_owned().into()),
            (b'-', _) => Reply::error(text.to_owned()),
            (b':', _) => Reply::Integer(text.parse().ok()?),
            (b',', _) => Reply::Double(text.parse().ok()?),
            (b'_', _) | (b'$', "-1") => Reply::Null,
            (b'*', "-1") => Reply::NullArray,
            (b'*', _) => Reply::Array(items(1)?),
            (b'%', _) => Reply::Map(items(2)?),
            (b'~', _) => Reply::Set(items(1)?),
            (b'$', _) => Reply::bulk(take_string(bytes, text)?),
            (b'=', _) => {
                let text = take_string(bytes, text)?.strip_prefix(b"txt:")?;
                Reply::Verbatim(String::from_utf8_lossy(text).into_owned())
            }
            _ => return None,
        })
    }
}

fn take_string<'a>(bytes: &mut &'a [u8], length: &str) -> Option<&'a [u8]> {
    bytes.split_off(..length.parse::<usize>().ok()? + 2)?.strip_suffix(b"\r\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(reply: Reply, resp2: &str, resp3: &str) {
        assert_eq!(String::from_utf8(reply.to_bytes(Protocol::Resp2)).unwrap(), resp2);
        assert_eq!(String::from_utf8(reply.to_bytes(Protocol::Resp3)).unwrap(), resp3);
        let read = Reply::take(&mut resp3.as_bytes()).expect("a complete reply");
        assert_eq!(read.to_bytes(Protocol::Resp3), resp3.as_bytes());
    }

    #[test]
    fn both_versions() {
        check(Reply::OK, "+OK\r\n", "+OK\r\n");
        check(Reply::error("ERR a\r\nb"), "-ERR a  b\r\n", "-ERR a  b\r\n");
        check(Reply::Integer(i64::MIN), ":-9223372036854775808\r\n", ":-9223372036854775808\r\n");
        check(Reply::bulk("a\r\n"), "$3\r\na\r\n\r\n", "$3\r\na\r\n\r\n");
        check(Reply::Null, "$-1\r\n", "_\r\n");
        check(Reply::NullArray, "*-1\r\n", "_\r\n");
        check(Reply::Array(vec![Reply::Integer(0)]), "*1\r\n:0\r\n", "*1\r\n:0\r\n");
        let map = Reply::Map(vec![Reply::bulk("a"), Reply::Integer(1)]);
        check(map, "*2\r\n$1\r\na\r\n:1\r\n", "%1\r\n$1\r\na\r\n:1\r\n");
        check(Reply::Double(1.5), "$3\r\n1.5\r\n", ",1.5\r\n");
        check(Reply::Set(vec![Reply::status("x")]), "*1\r\n+x\r\n", "~1\r\n+x\r\n");
        let text = Reply::Verbatim("hi".to_owned());
        check(text, "$2\r\nhi\r\n", "=6\r\ntxt:hi\r\n");
    }
}
