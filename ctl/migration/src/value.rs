//! The content of one key in memory: how it is compared, and the commands that create it.

use std::collections::HashMap;

use bytes::Bytes;

use crate::pipeline::{Pipeline, word};
use crate::stream::Stream;

/// Two deadlines are equal if they differ by at most this much. Redis 6 shows only the time that is left, and
/// a node of ours converts deadlines between two clocks.
const TOLERANCE_MS: i64 = 1_000;
/// Estimates of the memory that a server needs beside the bytes of a key, and of an element.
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
    /// A scan can return an element twice.
    Scanned(Scanned, Vec<Element>),
    Stream(Box<Stream>),
    /// The name of a type that only a module has.
    Foreign(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    pub(crate) memory_bytes: usize,
    /// The largest part that must fit into one command.
    pub(crate) element_bytes_max: usize,
}

impl Value {
    pub(crate) const ABSENT: Value = Value { content: Content::Absent, deadline: None };

    pub(crate) fn first_field_deadline(&self) -> Deadline {
        let Content::Scanned(_, elements) = &self.content else { return None };
        elements.iter().filter_map(|element| element.deadline).min()
    }

    pub(crate) fn size(&self, key: &[u8]) -> Size {
        let lengths: &mut dyn Iterator<Item = usize> = match &self.content {
            Content::Absent | Content::Foreign(_) => return Size::default(),
            Content::String(bytes) => &mut std::iter::once(bytes.len()),
            Content::List(items) => &mut items.iter().map(Bytes::len),
            Content::Scanned(_, all) => &mut all.iter().map(|it| it.name.len() + it.value.len()),
            Content::Stream(stream) => &mut stream.lengths(),
        };
        let mut size = Size { memory_bytes: key.len() + KEY_BYTES, element_bytes_max: key.len() };
        for length in lengths {
            size.memory_bytes += length + ELEMENT_BYTES;
            size.element_bytes_max = size.element_bytes_max.max(length);
        }
        size
    }

    /// Whether clients see the same in both values. They were read at different moments before `now_ms`, so one
    /// may still have a key or a field that has expired.
    pub(crate) fn matches(&self, other: &Value, now_ms: i64) -> bool {
        if self.is_gone(now_ms) && other.is_gone(now_ms) {
            return true;
        }
        are_close(self.deadline, other.deadline)
            && match (&self.content, &other.content) {
                (Content::String(one), Content::String(other)) => one == other,
                (Content::List(one), Content::List(other)) => one == other,
                (Content::Scanned(kind, one), Content::Scanned(other_kind, other)) => {
                    kind == other_kind
                        && contains(*kind, one, other, now_ms)
                        && contains(*kind, other, one, now_ms)
                }
                (Content::Stream(one), Content::Stream(other)) => one.matches(other),
                _ => false,
            }
    }

    fn is_gone(&self, now_ms: i64) -> bool {
        is_due(self.deadline, now_ms)
            || match &self.content {
                Content::Absent => true,
                Content::Scanned(_, all) => all.iter().all(|it| is_due(it.deadline, now_ms)),
                _ => false,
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

pub(crate) fn is_due(deadline: Deadline, now_ms: i64) -> bool {
    deadline.is_some_and(|ms| ms <= now_ms + TOLERANCE_MS)
}

pub(crate) fn earlier(one: Deadline, other: Deadline) -> Deadline {
    one.into_iter().chain(other).min()
}

fn are_close(one: Deadline, other: Deadline) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => one.abs_diff(other) <= TOLERANCE_MS as u64,
        _ => one == other,
    }
}

/// Whether `all` has each element of `wanted` that has not expired.
fn contains(kind: Scanned, all: &[Element], wanted: &[Element], now_ms: i64) -> bool {
    let all: HashMap<&[u8], &Element> = all.iter().map(|it| (&it.name[..], it)).collect();
    let mut wanted = wanted.iter().filter(|element| !is_due(element.deadline, now_ms));
    wanted.all(|one| match all.get(&one.name[..]) {
        None => false,
        // Versions of Redis print the same score with different digits.
        Some(other) if kind == Scanned::SortedSet => score(&one.value) == score(&other.value),
        Some(other) => one.value == other.value && are_close(one.deadline, other.deadline),
    })
}

fn score(text: &[u8]) -> f64 {
    String::from_utf8_lossy(text).parse().unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: i64 = 100_000;
    const PAST: Deadline = Some(NOW_MS - 1);
    const SOON: Deadline = Some(NOW_MS + 5_000);
    const LATER: Deadline = Some(NOW_MS + 7_000);

    fn string(text: &'static str, deadline: Deadline) -> Value {
        Value { content: Content::String(text.into()), deadline }
    }

    fn list(items: [&'static str; 2]) -> Value {
        Value { content: Content::List(items.map(Bytes::from).to_vec()), deadline: None }
    }

    fn scanned(kind: Scanned, elements: &[(&'static str, &'static str, Deadline)]) -> Value {
        let elements = elements.iter().map(|&(name, value, deadline)| Element {
            name: name.into(),
            value: value.into(),
            deadline,
        });
        Value { content: Content::Scanned(kind, elements.collect()), deadline: None }
    }

    #[test]
    fn values_match_only_if_clients_see_the_same() {
        let hash = |fields: &[_]| scanned(Scanned::Hash, fields);
        let sorted = |score| scanned(Scanned::SortedSet, &[("a", score, None)]);
        let (a, b) = (("a", "1", None), ("b", "2", None));
        let groups_of_equals = [
            vec![Value::ABSENT, string("x", PAST), hash(&[("a", "1", PAST)])],
            vec![string("", None)],
            vec![string("x", None)],
            vec![string("x", SOON), string("x", Some(NOW_MS + 5_100))],
            vec![string("x", LATER)],
            vec![list(["a", "b"])],
            vec![list(["b", "a"])],
            vec![hash(&[a]), hash(&[a, ("b", "2", PAST)])],
            vec![hash(&[a, b]), hash(&[b, a, b])],
            vec![hash(&[("a", "1.0", None)])],
            vec![hash(&[("a", "1", SOON)])],
            vec![hash(&[("a", "1", LATER)])],
            vec![sorted("1")],
            vec![sorted("0.1"), sorted("0.10000000000000001")],
            vec![sorted("0.10000000000000002")],
            vec![sorted("-inf")],
        ];
        let groups = groups_of_equals.iter().enumerate();
        let all = groups.flat_map(|(group, values)| values.iter().map(move |it| (group, it)));
        for (group, one) in all.clone() {
            for (other_group, other) in all.clone() {
                assert_eq!(one.matches(other, NOW_MS), group == other_group, "{one:?} {other:?}");
            }
        }
    }
}
