//! A *ziplist* is the compact list that Redis used before 7.0. It consists of its size in bytes
//! (u32), the offset of its last item (u32), the item count (u16), the items and an end marker.
//! Each item starts with the length of the previous item.

use std::borrow::Cow;

use bytes::Buf;

const END: u8 = 0xff;
/// The count stored in the header when the real count does not fit in a u16.
const UNKNOWN_COUNT: u16 = u16::MAX;
/// Indicates that the previous item's length follows as a u32.
const LONG_PREVIOUS: u8 = 0xfe;

/// Returns `None` if the ziplist is corrupt.
pub(in crate::commands) fn items(ziplist: &[u8]) -> Option<impl Iterator<Item = Cow<'_, [u8]>>> {
    let mut rest = ziplist.strip_suffix(&[END])?;
    let (length, _last_offset) = (rest.try_get_u32_le().ok()?, rest.try_get_u32_le().ok()?);
    let count = rest.try_get_u16_le().ok()?;
    let (mut unchecked, mut found) = (rest, 0);
    while !unchecked.is_empty() {
        take_item(&mut unchecked)?;
        found += 1;
    }
    let has_count = count == UNKNOWN_COUNT || usize::from(count) == found;
    let is_intact = has_count && length as usize == ziplist.len();
    is_intact.then(|| std::iter::from_fn(move || take_item(&mut rest)))
}

fn take_item<'a>(rest: &mut &'a [u8]) -> Option<Cow<'a, [u8]>> {
    if rest.try_get_u8().ok()? == LONG_PREVIOUS {
        rest.try_get_u32_le().ok()?;
    }
    let length = match rest.try_get_u8().ok()? {
        short @ ..0x40 => short.into(),
        high @ ..0x80 => u16::from_be_bytes([high & 0x3f, rest.try_get_u8().ok()?]).into(),
        0x80 => rest.try_get_u32().ok()? as usize,
        first => return Some(Cow::Owned(take_integer(first, rest)?.to_string().into_bytes())),
    };
    rest.split_off(..length).map(Cow::Borrowed)
}

fn take_integer(first: u8, rest: &mut &[u8]) -> Option<i64> {
    Some(match first {
        0xc0 => rest.try_get_i16_le().ok()?.into(),
        0xd0 => rest.try_get_i32_le().ok()?.into(),
        0xe0 => rest.try_get_i64_le().ok()?,
        // The shifts sign-extend a 24-bit integer.
        0xf0 => (rest.try_get_uint_le(3).ok()? as i64) << 40 >> 40,
        small @ 0xf1..=0xfd => (small - 0xf1).into(),
        0xfe => rest.try_get_i8().ok()?.into(),
        _ => return None,
    })
}
