//! The reply to a command, and its encoding for RESP2 and RESP3.

use std::borrow::Cow;

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    #[default]
    Resp2 = 2,
    Resp3 = 3,
}

/// The sessions of `ONCE` store replies with the numbers of these variants. Add new ones at the end.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub enum Reply {
    Simple(Cow<'static, str>),
    /// The text begins with the error code, as in `ERR syntax error`.
    Error(Cow<'static, str>),
    Integer(i64),
    Bulk(Bytes),
    Null,
    NullArray,
    Array(Vec<Reply>),
    /// Keys and values in turn.
    Map(Vec<Reply>),
    /// A flat array in RESP2. In RESP3, each two items form an array of their own.
    Pairs(Vec<Reply>),
    Set(Vec<Reply>),
    /// Very many strings, which are already encoded, because this needs less memory. With `is_map`,
    /// they are keys and values in turn.
    Strings {
        encoded: Vec<u8>,
        count: u32,
        is_map: bool,
    },
    /// A text for people to read.
    Verbatim(String),
}

impl Reply {
    pub const OK: Reply = Reply::Simple(Cow::Borrowed("OK"));

    /// `text` must begin with an error code, as in `ERR no such key`.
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

    /// Returns the first word of an error, such as `ERR` or `MOVED`.
    pub fn error_code(&self) -> Option<&str> {
        match self {
            Reply::Error(text) => text.split(' ').next(),
            _ => None,
        }
    }

    pub fn value_bytes(&self) -> usize {
        match self {
            Reply::Bulk(bytes) => bytes.len(),
            Reply::Array(items) | Reply::Map(items) | Reply::Pairs(items) => {
                items.iter().map(Reply::value_bytes).sum()
            }
            Reply::Strings { encoded, .. } => encoded.len(),
            _ => 0,
        }
    }

    pub fn encode(&self, protocol: Protocol, out: &mut Vec<u8>) {
        let resp3 = protocol == Protocol::Resp3;
        let write_items = |out: &mut Vec<u8>, marker, count: usize, items: &[Reply]| {
            // Without this, the buffer would double for a long reply. The extra bytes are for the heads.
            out.reserve(items.iter().map(Reply::value_bytes).sum::<usize>() / 64 * 65);
            write_integer(out, marker, count as i64);
            items.iter().for_each(|item| item.encode(protocol, out));
        };
        match self {
            Reply::Simple(text) => write_line(out, b'+', text),
            Reply::Error(text) => write_line(out, b'-', text),
            Reply::Integer(value) => write_integer(out, b':', *value),
            Reply::Bulk(bytes) => write_bulk(out, bytes),
            Reply::Null | Reply::NullArray if resp3 => out.extend_from_slice(b"_\r\n"),
            Reply::Null => out.extend_from_slice(b"$-1\r\n"),
            Reply::NullArray => out.extend_from_slice(b"*-1\r\n"),
            Reply::Set(items) if resp3 => write_items(out, b'~', items.len(), items),
            Reply::Map(items) if resp3 => write_items(out, b'%', items.len() / 2, items),
            Reply::Pairs(items) if resp3 => {
                write_integer(out, b'*', items.len() as i64 / 2);
                items.chunks(2).for_each(|pair| write_items(out, b'*', 2, pair));
            }
            Reply::Array(items) | Reply::Set(items) | Reply::Map(items) | Reply::Pairs(items) => {
                write_items(out, b'*', items.len(), items);
            }
            Reply::Strings { encoded, count, is_map } => {
                let (marker, count) =
                    if resp3 && *is_map { (b'%', count / 2) } else { (b'*', *count) };
                write_integer(out, marker, count.into());
                out.extend_from_slice(encoded);
            }
            Reply::Verbatim(text) if resp3 => {
                write_integer(out, b'=', text.len() as i64 + 4);
                out.extend_from_slice(b"txt:");
                out.extend_from_slice(text.as_bytes());
                out.extend_from_slice(b"\r\n");
            }
            Reply::Verbatim(text) => write_bulk(out, text.as_bytes()),
        }
    }

    pub fn to_bytes(&self, protocol: Protocol) -> Vec<u8> {
        let mut out = Vec::new();
        self.encode(protocol, &mut out);
        out
    }
}

/// Appends `$length\r\nbytes\r\n`.
pub fn write_bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    out.reserve(bytes.len() + 16);
    write_integer(out, b'$', bytes.len() as i64);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// Appends a line with a type marker (such as `:`) and a number.
fn write_integer(out: &mut Vec<u8>, marker: u8, value: i64) {
    out.push(marker);
    out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// Appends a line. Line ends in `text` become spaces, because a client may have sent a part of it.
fn write_line(out: &mut Vec<u8>, marker: u8, text: &str) {
    out.push(marker);
    out.extend(text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(reply: Reply, resp2: &str, resp3: &str) {
        assert_eq!(String::from_utf8(reply.to_bytes(Protocol::Resp2)).unwrap(), resp2);
        assert_eq!(String::from_utf8(reply.to_bytes(Protocol::Resp3)).unwrap(), resp3);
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
        let pairs = Reply::Pairs(vec![Reply::Integer(1), Reply::Integer(2)]);
        check(pairs, "*2\r\n:1\r\n:2\r\n", "*1\r\n*2\r\n:1\r\n:2\r\n");
        check(Reply::Set(vec![Reply::status("x")]), "*1\r\n+x\r\n", "~1\r\n+x\r\n");
        let text = Reply::Verbatim("hi".to_owned());
        check(text, "$2\r\nhi\r\n", "=6\r\ntxt:hi\r\n");
    }
}
