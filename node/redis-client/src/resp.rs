//! The client side of the Redis protocol: encodes commands, and parses RESP2 and RESP3 replies.
//! This module does no I/O.

use bytes::{Buf, Bytes, BytesMut};

/// Maximum nesting depth of arrays. Redis never sends deeper arrays.
const DEPTH_MAX: usize = 16;
/// Default maximum reply length. It is more than a node sends with its default settings.
pub(crate) const REPLY_BYTES_MAX: usize = 129 << 20;
/// Maximum length of a string or array: twice Redis's maximum string length.
const LENGTH_MAX: i64 = 1 << 30;
/// Limits the number of array elements in a reply to the maximum reply length divided by this
/// value. An element takes as little as three bytes on the wire, but much more in memory.
const BYTES_PER_ELEMENT: usize = 16;
/// Maximum length of a line, such as an error.
const LINE_BYTES_MAX: usize = 64 << 10;

/// A server reply. A RESP3 boolean becomes an integer, and a RESP3 map becomes an array of
/// alternating keys and values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Simple(String),
    Error(String),
    Integer(i64),
    Bulk(Bytes),
    Nil,
    Array(Vec<Reply>),
}

impl Reply {
    /// Returns the first word of an error reply (`MOVED`, `CLUSTERDOWN`, `ERR`, …).
    pub fn error_code(&self) -> Option<&str> {
        match self {
            Reply::Error(text) => Some(text.split(' ').next().unwrap_or(text)),
            _ => None,
        }
    }

    pub fn memory_bytes(&self) -> usize {
        size_of::<Reply>()
            + match self {
                Reply::Simple(text) | Reply::Error(text) => text.len(),
                Reply::Bulk(bytes) => bytes.len(),
                Reply::Array(elements) => elements.iter().map(Reply::memory_bytes).sum(),
                Reply::Integer(_) | Reply::Nil => 0,
            }
    }

    /// Returns the address in the error reply `-MOVED <hash slot> <host:port>`.
    pub fn moved_to(&self) -> Option<&str> {
        let Reply::Error(text) = self else { return None };
        let mut words = text.split(' ');
        (words.next() == Some("MOVED")).then(|| words.nth(1)).flatten()
    }
}

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("not a RESP reply: {0}")]
pub struct InvalidReply(String);

/// A parse result. `Err(None)` means that the reply is incomplete.
type Parsed<T> = Result<T, Option<InvalidReply>>;

pub fn encode(out: &mut BytesMut, arguments: &[impl AsRef<[u8]>]) {
    let put_header = |out: &mut BytesMut, marker: &[u8], count: usize| {
        out.extend_from_slice(marker);
        out.extend_from_slice(itoa::Buffer::new().format(count).as_bytes());
        out.extend_from_slice(b"\r\n");
    };
    put_header(out, b"*", arguments.len());
    for argument in arguments {
        let argument = argument.as_ref();
        put_header(out, b"$", argument.len());
        out.extend_from_slice(argument);
        out.extend_from_slice(b"\r\n");
    }
}

/// Removes one reply from the front of `input`. If the reply is incomplete, returns `None` and
/// leaves `input` unchanged.
pub fn take(input: &mut BytesMut) -> Result<Option<Reply>, InvalidReply> {
    take_at_most(input, REPLY_BYTES_MAX)
}

/// Like [`take`], with a custom maximum reply length.
pub(crate) fn take_at_most(
    input: &mut BytesMut,
    bytes_max: usize,
) -> Result<Option<Reply>, InvalidReply> {
    let bytes = &input[..input.len().min(bytes_max)];
    let mut cursor = Cursor { bytes, bytes_max, at: 0, elements: 0 };
    match cursor.reply(0) {
        Ok(reply) => {
            let consumed = cursor.at;
            input.advance(consumed);
            Ok(Some(reply))
        }
        Err(None) if input.len() >= bytes_max => Err(too_long()),
        Err(None) => Ok(None),
        Err(Some(garbled)) => Err(garbled),
    }
}

struct Cursor<'a> {
    bytes: &'a [u8],
    bytes_max: usize,
    at: usize,
    /// Total number of elements declared by the array headers so far.
    elements: usize,
}

impl<'a> Cursor<'a> {
    fn reply(&mut self, depth: usize) -> Parsed<Reply> {
        if depth > DEPTH_MAX {
            return Err(invalid_reply(format!("arrays nested deeper than {DEPTH_MAX}")));
        }
        let line = self.line()?;
        let Some((&kind, rest)) = line.split_first() else {
            return Err(invalid_reply("an empty line"));
        };
        Ok(match kind {
            b'+' | b',' | b'(' => Reply::Simple(text(rest)),
            b'-' => Reply::Error(text(rest)),
            b':' => Reply::Integer(number(rest)?),
            b'$' | b'=' => self.bulk(length(rest)?)?,
            b'*' | b'~' | b'>' => self.array(length(rest)?, depth)?,
            b'%' => self.array(length(rest)?.map(|pairs| 2 * pairs), depth)?,
            b'_' => Reply::Nil,
            b'#' => Reply::Integer(i64::from(rest == b"t")),
            other => return Err(invalid_reply(format!("type byte {:?}", char::from(other)))),
        })
    }

    fn bulk(&mut self, length: Option<usize>) -> Parsed<Reply> {
        let Some(length) = length else { return Ok(Reply::Nil) };
        if length > self.bytes_max {
            return Err(Some(too_long()));
        }
        let body = self.bytes.get(self.at..self.at + length + 2).ok_or(None)?;
        let Some(content) = body.strip_suffix(b"\r\n") else {
            return Err(invalid_reply(format!(
                "a bulk string of {length} bytes without a terminating CRLF"
            )));
        };
        self.at += body.len();
        Ok(Reply::Bulk(Bytes::copy_from_slice(content)))
    }

    fn array(&mut self, length: Option<usize>, depth: usize) -> Parsed<Reply> {
        let Some(length) = length else { return Ok(Reply::Nil) };
        self.elements += length;
        if self.elements > self.bytes_max / BYTES_PER_ELEMENT {
            return Err(Some(too_long()));
        }
        // Do not preallocate, because the server may declare many elements and send none.
        let elements = (0..length).map(|_| self.reply(depth + 1));
        elements.collect::<Parsed<Vec<Reply>>>().map(Reply::Array)
    }

    fn line(&mut self) -> Parsed<&'a [u8]> {
        let rest = &self.bytes[self.at..];
        let end = rest.windows(2).take(LINE_BYTES_MAX).position(|pair| pair == b"\r\n");
        let end = end.ok_or_else(|| (rest.len() > LINE_BYTES_MAX).then(too_long))?;
        self.at += end + 2;
        Ok(&rest[..end])
    }
}

pub(crate) fn too_long() -> InvalidReply {
    InvalidReply("it needs too much memory".to_owned())
}

fn invalid_reply(what: impl Into<String>) -> Option<InvalidReply> {
    Some(InvalidReply(what.into()))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn number(bytes: &[u8]) -> Parsed<i64> {
    let number = std::str::from_utf8(bytes).ok().and_then(|digits| digits.parse().ok());
    number.ok_or_else(|| invalid_reply(format!("expected a number, found {:?}", text(bytes))))
}

fn length(bytes: &[u8]) -> Parsed<Option<usize>> {
    match number(bytes)? {
        -1 => Ok(None),
        length if length > LENGTH_MAX => Err(Some(too_long())),
        length @ 0.. => Ok(Some(length as usize)),
        length => Err(invalid_reply(format!("invalid length {length}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(bytes: &[u8]) -> Reply {
        take(&mut BytesMut::from(bytes)).expect("is RESP").expect("is complete")
    }

    #[test]
    fn every_reply_type_is_parsed() {
        assert_eq!(all(b"+OK\r\n"), Reply::Simple("OK".into()));
        assert_eq!(all(b"-ERR no\r\n"), Reply::Error("ERR no".into()));
        assert_eq!(all(b":-7\r\n"), Reply::Integer(-7));
        assert_eq!(all(b"$-1\r\n"), Reply::Nil);
        assert_eq!(all(b"_\r\n"), Reply::Nil);
        assert_eq!(all(b"$0\r\n\r\n"), Reply::Bulk(Bytes::new()));
        let nested = all(b"*2\r\n:1\r\n*1\r\n$2\r\na\n\r\n");
        let inner = Reply::Array(vec![Reply::Bulk(Bytes::from_static(b"a\n"))]);
        assert_eq!(nested, Reply::Array(vec![Reply::Integer(1), inner]));
        assert_eq!(all(b"#t\r\n"), Reply::Integer(1));
        assert_eq!(all(b",1.5\r\n"), Reply::Simple("1.5".into()));
        let map = Reply::Array(vec![Reply::Simple("k".into()), Reply::Integer(2)]);
        assert_eq!(all(b"%1\r\n+k\r\n:2\r\n"), map);
    }

    #[test]
    fn only_a_moved_error_names_another_node() {
        let moved_to = |text: &str| Reply::Error(text.into()).moved_to().map(str::to_owned);
        assert_eq!(moved_to("MOVED 3999 10.0.0.12:6379").as_deref(), Some("10.0.0.12:6379"));
        assert_eq!(moved_to("ERR MOVED 1 x:1"), None);
        assert_eq!(moved_to("MOVED 1"), None);
    }

    #[test]
    fn incomplete_reply_stays_in_the_buffer() {
        let complete = b"*2\r\n$3\r\nabc\r\n-MOVED 1 127.0.0.1:6379\r\n";
        for cut in 0..complete.len() {
            let mut input = BytesMut::from(&complete[..cut]);
            assert_eq!(take(&mut input), Ok(None), "cut at {cut}");
            assert_eq!(input.len(), cut);
        }
        let mut input = BytesMut::from(&complete[..]);
        input.extend_from_slice(b"+next");
        let Ok(Some(Reply::Array(elements))) = take(&mut input) else { panic!("an array") };
        assert_eq!(elements[1].moved_to(), Some("127.0.0.1:6379"));
        assert_eq!(elements[1].error_code(), Some("MOVED"));
        assert_eq!(&input[..], b"+next");
    }

    #[test]
    fn garbage_is_rejected() {
        let garbage = [&b"hello\r\n"[..], b"$x\r\n", b"$-2\r\n", b"$1\r\nabc\r\n", b"\r\n"];
        for garbage in garbage.into_iter().chain([&b"HTTP/1.1 400\r\n"[..], b"$99999999999\r\n"]) {
            assert!(take(&mut BytesMut::from(garbage)).is_err(), "{garbage:?}");
        }
        let deep = b"*1\r\n".repeat(DEPTH_MAX + 2);
        assert!(take(&mut BytesMut::from(&deep[..])).is_err());
    }

    #[test]
    fn huge_reply_is_rejected_before_it_arrives() {
        for head in ["$500000000\r\n", "*100000000\r\n_\r\n", "*5000000\r\n*5000000\r\n"] {
            assert_eq!(take(&mut BytesMut::from(head)), Err(too_long()), "{head}");
        }
        assert_eq!(take(&mut BytesMut::from(&*"-".repeat(70_000))), Err(too_long()));
    }

    #[test]
    fn a_command_is_an_array_of_bulk_strings() {
        let mut out = BytesMut::new();
        encode(&mut out, &["SET", "k", "0123456789"]);
        assert_eq!(&out[..], b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$10\r\n0123456789\r\n");
    }
}
