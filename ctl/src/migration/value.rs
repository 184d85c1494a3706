//! The content of one key in memory, and the commands that create it.

use std::collections::HashSet;

use bytes::Bytes;

use crate::migration::pipeline::{Pipeline, word};
use crate::migration::stream::Stream;

/// The fixed amounts that each key and each element add to [`Size::weight_bytes`], besides their
/// own length.
const KEY_BYTES: usize = 48;
const ELEMENT_BYTES: usize = 24;

/// A Unix time in milliseconds, or `None` for never.
pub(crate) type Deadline = Option<i64>;

#[derive(Debug)]
pub(crate) struct Value {
    pub(crate) content: Content,
    pub(crate) deadline: Deadline,
}

#[derive(Debug)]
pub(crate) enum Content {
    Absent,
    String(Bytes),
    List(Vec<Bytes>),
    /// A hash, a set or a sorted set. An element can be in the list twice, because a scan may
    /// repeat it.
    Scanned(Scanned, Vec<Element>),
    Stream(Box<Stream>),
    /// A value of a module's type, which cannot be copied. The text is the name of the type.
    Foreign(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Scanned {
    Hash,
    Set,
    SortedSet,
}

#[derive(Debug)]
pub(crate) struct Element {
    pub(crate) name: Bytes,
    /// The value of a field, or a score. Empty in a set.
    pub(crate) value: Bytes,
    pub(crate) deadline: Deadline,
}

#[derive(Default)]
pub(crate) struct Size {
    /// An estimate of the work to copy the key: its bytes, plus a fixed amount for each element.
    pub(crate) weight_bytes: usize,
    /// The length of the longest element, string or key name. It must fit into one command.
    pub(crate) element_bytes_max: usize,
}

impl Value {
    pub(crate) const ABSENT: Value = Value { content: Content::Absent, deadline: None };

    pub(crate) fn size(&self, key: &[u8]) -> Size {
        let lengths: &mut dyn Iterator<Item = usize> = match &self.content {
            Content::Absent | Content::Foreign(_) => return Size::default(),
            Content::String(bytes) => &mut std::iter::once(bytes.len()),
            Content::List(items) => &mut items.iter().map(Bytes::len),
            Content::Scanned(_, all) => &mut all.iter().map(|it| it.name.len() + it.value.len()),
            Content::Stream(stream) => &mut stream.lengths(),
        };
        let mut size = Size { weight_bytes: key.len() + KEY_BYTES, element_bytes_max: key.len() };
        for length in lengths {
            size.weight_bytes += length + ELEMENT_BYTES;
            size.element_bytes_max = size.element_bytes_max.max(length);
        }
        size
    }

    /// Whether a server is sure to hold exactly this value after [`Value::write`]. A key may change
    /// between two pages of its read. Then a scan can return one name with two values, and the
    /// parts of a stream may not fit together.
    pub(crate) fn is_consistent(&self) -> bool {
        match &self.content {
            Content::Scanned(Scanned::Hash | Scanned::SortedSet, elements) => {
                let mut names = HashSet::with_capacity(elements.len());
                elements.iter().all(|element| names.insert(&element.name))
            }
            Content::Stream(_) => false,
            _ => true,
        }
    }

    /// Adds the commands that give `key` this value, whatever it holds now.
    pub(crate) fn write(&self, key: &[u8], out: &mut Pipeline) {
        out.at(key);
        if let Content::String(bytes) = &self.content {
            return match self.deadline {
                Some(ms) => out.push(&[b"SET", key, bytes, b"PXAT", &word(ms)]),
                None => out.push(&[b"SET", key, bytes]),
            };
        }
        out.push(&[b"UNLINK", key]);
        match &self.content {
            Content::Absent | Content::Foreign(_) | Content::String(_) => {}
            Content::List(items) => {
                out.push_in_parts([b"RPUSH", key], items.iter().map(|item| [&item[..]]));
            }
            Content::Scanned(Scanned::Set, all) => {
                out.push_in_parts([b"SADD", key], all.iter().map(|it| [&it.name[..]]));
            }
            Content::Scanned(Scanned::SortedSet, all) => {
                out.push_in_parts([b"ZADD", key], all.iter().map(|it| [&it.value[..], &it.name]));
            }
            Content::Scanned(Scanned::Hash, all) => {
                out.push_in_parts([b"HSET", key], all.iter().map(|it| [&it.name[..], &it.value]));
                for field in all {
                    if let Some(ms) = field.deadline {
                        out.push(&[b"HPEXPIREAT", key, &word(ms), b"FIELDS", b"1", &field.name]);
                    }
                }
            }
            Content::Stream(stream) => stream.write(key, out),
        }
        // The deadline comes last. Otherwise the key could expire, and a later part would create it again.
        if let Some(ms) = self.deadline {
            out.push(&[b"PEXPIREAT", key, &word(ms)]);
        }
    }
}
