//! Reads the integers and strings of RDB, the format of a `DUMP` payload. Each function returns
//! `None` for invalid input.

mod lzf;

use std::borrow::Cow;

// The leading bytes of large numbers and of specially encoded strings.
pub const NUMBER_32: u8 = 0x80;
pub const NUMBER_64: u8 = 0x81;
const STRING_I8: u8 = 0xc0;
const STRING_I16: u8 = 0xc1;
const STRING_I32: u8 = 0xc2;
const STRING_LZF: u8 = 0xc3;
/// Maximum LZF expansion ratio: three bytes expand to at most 264.
const EXPANSION_MAX: u64 = 88;

/// The unread part of a payload.
pub struct Input<'a>(pub &'a [u8]);

/// A string as it is stored.
pub enum Encoded<'a> {
    Plain(&'a [u8]),
    Integer(i64),
    Compressed { bytes: &'a [u8], length: usize },
}

impl<'a> Input<'a> {
    pub fn take(&mut self, length: u64) -> Option<&'a [u8]> {
        self.0.split_off(..length as usize)
    }

    pub fn bytes<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N as u64)?.try_into().ok()
    }

    /// Reads a length or another unsigned integer.
    pub fn number(&mut self) -> Option<u64> {
        Some(match self.bytes()? {
            [short @ ..0x40] => short.into(),
            [high @ ..NUMBER_32] => u16::from_be_bytes([high & 0x3f, self.bytes::<1>()?[0]]).into(),
            [NUMBER_32] => u32::from_be_bytes(self.bytes()?).into(),
            [NUMBER_64] => u64::from_be_bytes(self.bytes()?),
            _ => return None,
        })
    }

    pub fn string(&mut self) -> Option<Encoded<'a>> {
        if *self.0.first()? < STRING_I8 {
            let length = self.number()?;
            return self.take(length).map(Encoded::Plain);
        }
        Some(match self.bytes()? {
            [STRING_I8] => Encoded::Integer(i8::from_le_bytes(self.bytes()?).into()),
            [STRING_I16] => Encoded::Integer(i16::from_le_bytes(self.bytes()?).into()),
            [STRING_I32] => Encoded::Integer(i32::from_le_bytes(self.bytes()?).into()),
            [STRING_LZF] => {
                let (compressed_length, length) = (self.number()?, self.number()?);
                let bytes = self.take(compressed_length)?;
                let is_possible = length <= EXPANSION_MAX * compressed_length;
                is_possible.then_some(Encoded::Compressed { bytes, length: length as usize })?
            }
            _ => return None,
        })
    }
}

impl<'a> Encoded<'a> {
    pub fn decode(self) -> Option<Cow<'a, [u8]>> {
        match self {
            Encoded::Plain(bytes) => Some(Cow::Borrowed(bytes)),
            Encoded::Integer(number) => Some(Cow::Owned(number.to_string().into_bytes())),
            Encoded::Compressed { bytes, length } => lzf::decompress(bytes, length).map(Cow::Owned),
        }
    }
}
