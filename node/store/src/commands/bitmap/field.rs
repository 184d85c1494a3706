//! A *field* is an integer of 1 to 64 bits at any bit offset in a string, stored most significant
//! bit first.

use std::ops::Range;

use smallvec::SmallVec;

use crate::resp::number::parse_i64;
use crate::state::{Outcome, error};

#[derive(Clone, Copy)]
pub(super) struct Field {
    offset_bits: usize,
    width_bits: usize,
    is_signed: bool,
}

/// How to handle a value that does not fit in its field.
#[derive(Clone, Copy)]
pub(super) enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

impl Overflow {
    /// `name` must be lowercase.
    pub(super) fn parse(name: &[u8]) -> Outcome<Overflow> {
        match name {
            b"wrap" => Ok(Overflow::Wrap),
            b"sat" => Ok(Overflow::Saturate),
            b"fail" => Ok(Overflow::Fail),
            _ => Err(error("ERR Invalid OVERFLOW type specified")),
        }
    }
}

impl Field {
    /// Parses `offset` and returns the one-bit field at that position.
    pub(super) fn parse_bit(offset: &[u8]) -> Outcome<Field> {
        Ok(Field { offset_bits: parse_offset(offset, 1)?, width_bits: 1, is_signed: false })
    }

    /// Parses a type such as `i8` and an offset. The offset `#3` means three times the field width.
    pub(super) fn parse([type_name, offset]: [&[u8]; 2]) -> Outcome<Field> {
        let (is_signed, width) = match (type_name.first(), type_name.get(1..).and_then(parse_i64)) {
            (Some(b'i'), Some(width @ 1..=64)) => (true, width),
            (Some(b'u'), Some(width @ 1..=63)) => (false, width),
            _ => {
                return Err(error(
                    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not \
                     supported but i64 is.",
                ));
            }
        };
        let offset_bits = match offset.strip_prefix(b"#") {
            Some(index) => parse_offset(index, width)?,
            None => parse_offset(offset, 1)?,
        };
        Ok(Field { offset_bits, width_bits: width as usize, is_signed })
    }

    /// The range of bytes that contain the field (at most 9).
    pub(super) fn bytes(self) -> Range<usize> {
        self.offset_bits / 8..(self.offset_bits + self.width_bits).div_ceil(8)
    }

    pub(super) fn get(self, value: &[u8]) -> i64 {
        self.wrap(self.window(value) >> self.trailing_bits())
    }

    /// Returns the new contents of [`Field::bytes`] with the field set to `number`.
    pub(super) fn bytes_with(self, value: &[u8], number: i64) -> SmallVec<[u8; 16]> {
        let mask = ((1 << self.width_bits) - 1) << self.trailing_bits();
        let field = (i128::from(number) << self.trailing_bits()) & mask;
        let window = (self.window(value) & !mask) | field;
        SmallVec::from_slice(&window.to_be_bytes()[size_of::<i128>() - self.bytes().len()..])
    }

    /// Interprets the value argument of `SET`. As in Redis, a negative argument for an unsigned
    /// field is treated as a very large number.
    pub(super) fn interpret(self, argument: i64) -> i128 {
        if self.is_signed { argument.into() } else { argument.cast_unsigned().into() }
    }

    /// Returns the value to store for `number`, or `None` if the field must stay unchanged.
    pub(super) fn fit(self, number: i128, overflow: Overflow) -> Option<i64> {
        let (min, max) = (self.min(), self.min() + (1 << self.width_bits) - 1);
        match overflow {
            Overflow::Wrap => Some(self.wrap(number)),
            Overflow::Saturate => Some(number.clamp(min, max) as i64),
            Overflow::Fail => (min..=max).contains(&number).then_some(number as i64),
        }
    }

    fn min(self) -> i128 {
        if self.is_signed { -(1 << (self.width_bits - 1)) } else { 0 }
    }

    /// Wraps `number` into the field's range by keeping its low bits.
    fn wrap(self, number: i128) -> i64 {
        (((number - self.min()) & ((1 << self.width_bits) - 1)) + self.min()) as i64
    }

    /// Reads [`Field::bytes`] of `value` as a single big-endian integer.
    fn window(self, value: &[u8]) -> i128 {
        let bytes = self.bytes().map(|position| value.get(position).copied().unwrap_or(0));
        bytes.fold(0, |window, byte| (window << 8) | i128::from(byte))
    }

    /// The number of bits between the end of the field and the end of its last byte.
    fn trailing_bits(self) -> usize {
        self.bytes().end * 8 - self.offset_bits - self.width_bits
    }
}

/// An offset must be below 2^32, because a string is at most 512 MiB.
fn parse_offset(text: &[u8], unit_bits: i64) -> Outcome<usize> {
    match parse_i64(text).and_then(|count| count.checked_mul(unit_bits)).map(u32::try_from) {
        Some(Ok(offset)) => Ok(offset as usize),
        _ => Err(error("ERR bit offset is not an integer or out of range")),
    }
}
