//! The packed encoding, which stores a small collection in one block of bytes: the element count as
//! a u8, then the name and value of each element. Each string is prefixed with its length, which
//! takes one byte if it is below 128 and two otherwise. A field with a deadline has [`DEADLINE`]
//! and a little-endian u64 before its name.

use std::ops::Range;

use super::expires::ExpiresAt;
use super::kind::{Element, Order};

const ELEMENTS_MAX: usize = 128;
const BYTES_MAX: usize = 4 << 10;
/// Marks the first byte of a two-byte length.
const TWO_BYTES: u8 = 0x80;
/// The marker byte that precedes a deadline. It is unambiguous, because no encoded length starts
/// with this byte.
const DEADLINE: u8 = 0xff;
const DEADLINE_BYTES: usize = 9;

pub(super) fn len(packed: &[u8]) -> usize {
    packed.first().map_or(0, |count| (*count).into())
}

/// Returns each element with its byte range in the block. Stops at corrupt bytes.
fn with_ranges(packed: &[u8]) -> impl Iterator<Item = (Element<'_>, Range<usize>)> {
    let mut rest = packed.get(1..).unwrap_or_default();
    std::iter::from_fn(move || {
        let start = packed.len() - rest.len();
        if rest.first() == Some(&DEADLINE) {
            rest = rest.get(DEADLINE_BYTES..)?;
        }
        let element = [take_string(&mut rest)?, take_string(&mut rest)?];
        Some((element, start..packed.len() - rest.len()))
    })
}

pub(super) fn elements(packed: &[u8]) -> impl Iterator<Item = Element<'_>> {
    with_ranges(packed).map(|(element, _)| element)
}

/// Returns the deadline of the element at byte offset `start`.
fn deadline_at(packed: &[u8], start: usize) -> ExpiresAt {
    match packed.get(start..).and_then(<[u8]>::first_chunk::<DEADLINE_BYTES>) {
        Some([DEADLINE, deadline @ ..]) => ExpiresAt(u64::from_le_bytes(*deadline)),
        _ => ExpiresAt::NEVER,
    }
}

pub(super) fn has_deadlines(packed: &[u8]) -> bool {
    packed.get(1) == Some(&DEADLINE)
}

pub(super) fn with_deadlines(packed: &[u8]) -> impl Iterator<Item = (Element<'_>, ExpiresAt)> {
    with_ranges(packed).map(|(element, position)| (element, deadline_at(packed, position.start)))
}

pub(super) fn find<'a>(packed: &'a [u8], name: &[u8]) -> Option<(Element<'a>, ExpiresAt)> {
    let (element, position) = with_ranges(packed).find(|(element, _)| element[0] == name)?;
    Some((element, deadline_at(packed, position.start)))
}

fn take_string<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = match *rest.split_off_first()? {
        short @ ..TWO_BYTES => short.into(),
        high => u16::from_be_bytes([high - TWO_BYTES, *rest.split_off_first()?]).into(),
    };
    rest.split_off(..length)
}

fn encode(element: Element<'_>, expires: ExpiresAt) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(DEADLINE_BYTES + 4 + element[0].len() + element[1].len());
    if !expires.is_never() {
        bytes.push(DEADLINE);
        bytes.extend(expires.0.to_le_bytes());
    }
    for string in element {
        match (string.len() as u16).to_be_bytes() {
            [0, short @ ..TWO_BYTES] => bytes.push(short),
            [high, low] => bytes.extend([high + TWO_BYTES, low]),
        }
        bytes.extend_from_slice(string);
    }
    bytes
}

fn position(packed: &[u8], name: &[u8]) -> Option<Range<usize>> {
    with_ranges(packed).find(|(element, _)| element[0] == name).map(|(_, position)| position)
}

/// Adds or replaces an element, and returns whether it is new. If the block would become too large,
/// returns `None` and leaves it unchanged.
pub(super) fn set(
    packed: &mut Vec<u8>,
    order: Order,
    element: Element<'_>,
    expires: ExpiresAt,
) -> Option<bool> {
    let old = position(packed, element[0]);
    let kept_bytes = packed.len() - old.as_ref().map_or(0, Range::len);
    let count = len(packed) + usize::from(old.is_none());
    if count > ELEMENTS_MAX || kept_bytes + element[0].len() + element[1].len() > BYTES_MAX {
        return None;
    }
    packed.resize(packed.len().max(1), 0);
    packed[0] = count as u8;
    let replaced = match old.clone() {
        Some(old) if order != Order::ByScore && deadline_at(packed, old.start) == expires => old,
        moved => {
            packed.drain(moved.unwrap_or(0..0));
            let later = with_ranges(packed).find(|(old, position)| {
                if expires.is_never() {
                    return order.compare(*old, element).is_gt();
                }
                let other = deadline_at(packed, position.start);
                other.is_never() || other >= expires
            });
            let start = later.map_or(packed.len(), |(_, position)| position.start);
            start..start
        }
    };
    packed.splice(replaced, encode(element, expires));
    Some(old.is_none())
}

/// Removes an element. Returns false if there is no element with this name.
pub(super) fn remove(packed: &mut Vec<u8>, name: &[u8]) -> bool {
    let Some(position) = position(packed, name) else { return false };
    packed.drain(position);
    packed[0] = packed[0].saturating_sub(1);
    true
}
