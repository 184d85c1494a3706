//! A *listpack* is Redis's compact list of strings and integers. It consists of its size in bytes
//! (u32), the item count (u16), the items and an end marker. Each item is followed by its length,
//! so that Redis can also traverse the list backward.

use std::borrow::Cow;

use bytes::{Buf, BufMut};

use crate::commands::prelude::*;

const HEADER_BYTES: usize = 6;
const END: u8 = 0xff;
/// The count stored in the header when the real count does not fit in a u16.
const UNKNOWN_COUNT: u16 = u16::MAX;
const LONG_STRING: u8 = 0xf0;
const INTEGER_64: u8 = 0xf4;
const TRAILER_THRESHOLDS: [usize; 4] = [128, 16_383, 2_097_151, 268_435_455];

/// A cursor over the items. Its methods return `None` if the listpack is corrupt.
#[derive(Clone)]
pub(in crate::commands) struct Items<'a> {
    rest: &'a [u8],
    /// Whether an item whose length is one of the [`TRAILER_THRESHOLDS`] may have a trailer that is
    /// one byte shorter. Some releases of Redis 8.8 and 8.10 write that.
    allows_short_trailers: bool,
}

enum Item<'a> {
    String(&'a [u8]),
    Integer(i64),
}

/// Returns the number of bytes that encode an item's length. The irregular thresholds are part of
/// the format.
fn trailer_bytes(length: usize) -> usize {
    1 + TRAILER_THRESHOLDS.iter().filter(|limit| length >= **limit).count()
}

impl<'a> Items<'a> {
    pub(in crate::commands) fn of(listpack: &'a [u8], store_version: u32) -> Option<Items<'a>> {
        let mut rest = listpack.strip_suffix(&[END])?;
        let (length, count) = (rest.try_get_u32_le().ok()?, rest.try_get_u16_le().ok()?);
        let all = Items { rest, allows_short_trailers: store_version >= 5 };
        let (mut items, mut found) = (all.clone(), 0);
        while !items.is_empty() {
            items.item()?;
            found += 1;
        }
        let has_count = count == UNKNOWN_COUNT || usize::from(count) == found;
        (has_count && length as usize == listpack.len()).then_some(all)
    }

    pub(in crate::commands) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    fn item(&mut self) -> Option<Item<'a>> {
        let (before, rest) = (self.rest.len(), &mut self.rest);
        let item = match rest.try_get_u8().ok()? {
            small @ ..0x80 => Item::Integer(small.into()),
            first @ ..0xc0 => Item::String(rest.split_off(..usize::from(first & 0x3f))?),
            first @ ..0xe0 => {
                // The shifts sign-extend a 13-bit integer.
                let bits = i16::from_be_bytes([first, rest.try_get_u8().ok()?]);
                Item::Integer((bits << 3 >> 3).into())
            }
            first @ ..LONG_STRING => {
                let length = u16::from_be_bytes([first & 0x0f, rest.try_get_u8().ok()?]);
                Item::String(rest.split_off(..usize::from(length))?)
            }
            LONG_STRING => {
                let length = rest.try_get_u32_le().ok()?;
                Item::String(rest.split_off(..length as usize)?)
            }
            0xf1 => Item::Integer(rest.try_get_i16_le().ok()?.into()),
            0xf2 => {
                let bits = rest.try_get_uint_le(3).ok()? as i64;
                Item::Integer(bits << 40 >> 40)
            }
            0xf3 => Item::Integer(rest.try_get_i32_le().ok()?.into()),
            INTEGER_64 => Item::Integer(rest.try_get_i64_le().ok()?),
            _ => return None,
        };
        let length = before - rest.len();
        // At these lengths, the regular trailer starts with 0.
        let is_short = self.allows_short_trailers
            && TRAILER_THRESHOLDS[1..].contains(&length)
            && rest.first() == Some(&0x7f);
        rest.split_off(..trailer_bytes(length) - usize::from(is_short))?;
        Some(item)
    }

    pub(in crate::commands) fn string(&mut self) -> Option<Cow<'a, [u8]>> {
        Some(match self.item()? {
            Item::String(string) => Cow::Borrowed(string),
            Item::Integer(number) => Cow::Owned(number.to_string().into_bytes()),
        })
    }

    pub(in crate::commands) fn integer(&mut self) -> Option<i64> {
        match self.item()? {
            Item::String(string) => parse_i64(string),
            Item::Integer(number) => Some(number),
        }
    }
}

#[derive(Default)]
pub(in crate::commands) struct Listpack {
    items: Vec<u8>,
    count: usize,
}

impl Listpack {
    pub(in crate::commands) fn integer(&mut self, number: i64) {
        match number {
            0..0x80 => self.push(&[number as u8], &[]),
            _ => self.push(&[INTEGER_64], &number.to_le_bytes()),
        }
    }

    pub(in crate::commands) fn string(&mut self, string: &[u8]) {
        let [a, b, c, d] = (string.len() as u32).to_le_bytes();
        match string.len() {
            ..0x40 => self.push(&[0x80 | a], string),
            _ => self.push(&[LONG_STRING, a, b, c, d], string),
        }
    }

    fn push(&mut self, head: &[u8], body: &[u8]) {
        self.items.extend_from_slice(head);
        self.items.extend_from_slice(body);
        let length = head.len() + body.len();
        // Each byte holds 7 bits of the length. The high bit is set in all bytes except the first.
        let mut high_bit = 0;
        for place in (0..trailer_bytes(length)).rev() {
            self.items.push(high_bit | ((length >> (7 * place)) as u8 & 0x7f));
            high_bit = 0x80;
        }
        self.count += 1;
    }

    pub(in crate::commands) fn finish(self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put_u32_le((HEADER_BYTES + self.items.len() + 1) as u32);
        bytes.put_u16_le(self.count.try_into().unwrap_or(UNKNOWN_COUNT));
        bytes.extend_from_slice(&self.items);
        bytes.push(END);
        bytes
    }
}
