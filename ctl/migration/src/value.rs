//! The in-memory value of one key, and the commands that recreate it.

use std::collections::HashSet;

use bytes::Bytes;

use crate::pipeline::{Pipeline, arg};
use crate::stream::Stream;

/// Fixed overheads that each key and each element add to [`Size::weight_bytes`], on top of their
/// length.
const KEY_BYTES: usize = 48;
const ELEMENT_BYTES: usize = 24;

/// An expiry time in Unix milliseconds, or `None` for no expiry.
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
    /// A hash, set or sorted set. The list may contain duplicates, because a scan can return an
    /// element more than once.
    Scanned(Scanned, Vec<Element>),
    Stream(Box<Stream>),
    /// A value of a module-defined or newer type, which cannot be copied. Contains the type's name.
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
    /// A field's value or a member's score. Empty in a set.
    pub(crate) value: Bytes,
    pub(crate) deadline: Deadline,
}

#[derive(Default)]
pub(crate) struct Size {
    /// An estimate of the cost of copying the key: its size plus a fixed overhead per element.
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

    /// Whether a server is guaranteed to hold exactly this value after [`Value::write`]. If a key
    /// changes between two pages of a read, a scan can return one name with two values, and the
    /// parts of a stream may be inconsistent.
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

    /// Appends the commands that set `key` to this value, regardless of its current contents.
    pub(crate) fn write(&self, key: &[u8], out: &mut Pipeline) {
        out.route_by_key(key);
        if let Content::String(bytes) = &self.content {
            return match self.deadline {
                Some(ms) => out.push(&[b"SET", key, bytes, b"PXAT", &arg(ms)]),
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
                        out.push(&[b"HPEXPIREAT", key, &arg(ms), b"FIELDS", b"1", &field.name]);
                    }
                }
            }
            Content::Stream(stream) => stream.write(key, out),
        }
        // Set the expiry time last. Otherwise the key could expire midway and be recreated by a
        // later command.
        if let Some(ms) = self.deadline {
            out.push(&[b"PEXPIREAT", key, &arg(ms)]);
        }
    }
}
