//! A small collection as one block of bytes: the number of elements as a u8, then the name and the
//! value of each element. Each string begins with its length: one byte below 128, otherwise two.

use std::ops::Range;

use super::kind::{Element, Order};

const ELEMENTS_MAX: usize = 128;
const BYTES_MAX: usize = 4 << 10;
/// Marks the first byte of a length that has two bytes.
const TWO_BYTES: u8 = 0x80;

pub(super) fn len(packed: &[u8]) -> usize {
    packed.first().map_or(0, |count| (*count).into())
}

/// Returns each element with its position in the block. Ends at damaged bytes.
fn located(packed: &[u8]) -> impl Iterator<Item = (Element<'_>, Range<usize>)> {
    let mut rest = packed.get(1..).unwrap_or_default();
    std::iter::from_fn(move || {
        let start = packed.len() - rest.len();
        let element = [take_string(&mut rest)?, take_string(&mut rest)?];
        Some((element, start..packed.len() - rest.len()))
    })
}

pub(super) fn elements(packed: &[u8]) -> impl Iterator<Item = Element<'_>> {
    located(packed).map(|(element, _)| element)
}

fn take_string<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = match *rest.split_off_first()? {
        short @ ..TWO_BYTES => short.into(),
        high => u16::from_be_bytes([high - TWO_BYTES, *rest.split_off_first()?]).into(),
    };
    rest.split_off(..length)
}

fn encode(element: Element<'_>) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(4 + element[0].len() + element[1].len());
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
    located(packed).find(|(element, _)| element[0] == name).map(|(_, position)| position)
}

/// Adds or replaces an element, and returns whether it is new. Returns `None`, and changes nothing, if
/// the block would be too large.
pub(super) fn set(packed: &mut Vec<u8>, order: Order, element: Element<'_>) -> Option<bool> {
    let old = position(packed, element[0]);
    let kept_bytes = packed.len() - old.as_ref().map_or(0, Range::len);
    let count = len(packed) + usize::from(old.is_none());
    if count > ELEMENTS_MAX || kept_bytes + element[0].len() + element[1].len() > BYTES_MAX {
        return None;
    }
    packed.resize(packed.len().max(1), 0);
    packed[0] = count as u8;
    let replaced = match old.clone() {
        Some(old) if order != Order::ByScore => old,
        moved => {
            packed.drain(moved.unwrap_or(0..0));
            let later = located(packed).find(|(old, _)| order.compare(*old, element).is_gt());
            let start = later.map_or(packed.len(), |(_, position)| position.start);
            start..start
        }
    };
    packed.splice(replaced, encode(element));
    Some(old.is_none())
}

/// Returns false if there is no element with this name.
pub(super) fn remove(packed: &mut Vec<u8>, name: &[u8]) -> bool {
    let Some(position) = position(packed, name) else { return false };
    packed.drain(position);
    packed[0] = packed[0].saturating_sub(1);
    true
}
