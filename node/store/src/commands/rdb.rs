//! Integer and string encoding in RDB, the Redis serialization format. A `DUMP` *payload* consists
//! of one RDB-encoded value, the RDB version (u16) and a checksum (u64).
//!
//! Payloads come from clients, so no allocation is sized by a length in the payload, and every item
//! is charged to the step budget.

pub(super) mod listpack;
pub(super) mod ziplist;

use std::borrow::Cow;

use bytes::BufMut;
use crc::{CRC_64_REDIS, Crc, Table};

use super::prelude::*;
use crate::resp::rdb::{Encoded, Input, NUMBER_32, NUMBER_64};
use crate::state::Execution;

/// The RDB version of Redis 7.0.
const VERSION: u16 = 10;
/// The newest RDB versions that we can read. New versions add value encodings but never change
/// existing ones.
const REDIS_8_8_VERSION: u16 = 14;
const REDIS_8_12_VERSION: u16 = 17;
const VALKEY_9_0_VERSION: u16 = 80;
const VALKEY_9_2_VERSION: u16 = 81;
static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);
/// Bytes processed per budget step. Checksumming and decompression are slower than copying.
pub(super) const BYTES_PER_STEP: usize = 16;

pub(super) fn bad_format() -> Stop {
    error("ERR Bad data format")
}

pub(super) fn require(is_valid: bool) -> Outcome {
    if is_valid { Ok(()) } else { Err(bad_format()) }
}

pub(super) fn decimal(number: i64) -> Cow<'static, [u8]> {
    Cow::Owned(number.to_string().into_bytes())
}

/// Reads a signed little-endian integer of 1 to 8 bytes.
pub(super) fn decode_signed(bytes: &[u8]) -> i64 {
    let mut all = [0; 8];
    all[8 - bytes.len()..].copy_from_slice(bytes);
    i64::from_le_bytes(all) >> (64 - 8 * bytes.len())
}

pub(super) struct Reader<'a> {
    rest: Input<'a>,
    /// Valkey and Redis assign different encodings to RDB types 22 and above.
    pub(super) is_from_valkey: bool,
    execution: &'a Execution<'a>,
}

impl<'a> Reader<'a> {
    /// Checks a `DUMP` payload's version and checksum.
    pub(super) fn open(
        payload: &'a [u8],
        execution: &'a Execution,
        store_version: u32,
    ) -> Outcome<Reader<'a>> {
        let wrong = || error("ERR DUMP payload version or checksum are wrong");
        execution.spend(payload.len() / BYTES_PER_STEP)?;
        let (checked, checksum) = payload.split_last_chunk().ok_or_else(wrong)?;
        let (rest, version) = checked.split_last_chunk().ok_or_else(wrong)?;
        let version = u16::from_le_bytes(*version);
        let is_known = if store_version >= 5 {
            matches!(version, 0..=REDIS_8_12_VERSION | VALKEY_9_0_VERSION..=VALKEY_9_2_VERSION)
        } else {
            matches!(version, 0..=REDIS_8_8_VERSION | VALKEY_9_0_VERSION)
        };
        if !is_known || u64::from_le_bytes(*checksum) != CHECKSUM.checksum(checked) {
            return Err(wrong());
        }
        let is_from_valkey = version >= VALKEY_9_0_VERSION;
        Ok(Reader { rest: Input(rest), is_from_valkey, execution })
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.rest.0.is_empty()
    }

    pub(super) fn take(&mut self, length: u64) -> Outcome<&'a [u8]> {
        self.rest.take(length).ok_or_else(bad_format)
    }

    pub(super) fn bytes<const N: usize>(&mut self) -> Outcome<[u8; N]> {
        self.rest.bytes().ok_or_else(bad_format)
    }

    /// Reads a length or another unsigned integer.
    pub(super) fn number(&mut self) -> Outcome<u64> {
        self.rest.number().ok_or_else(bad_format)
    }

    pub(super) fn string(&mut self) -> Outcome<Cow<'a, [u8]>> {
        self.execution.spend(1)?;
        let encoded = self.rest.string().ok_or_else(bad_format)?;
        if let Encoded::Compressed { length, .. } = encoded {
            self.execution.budget().hold(length)?;
            self.execution.spend(length / BYTES_PER_STEP)?;
        }
        encoded.decode().ok_or_else(bad_format)
    }
}

/// Builds a payload, always uncompressed.
pub(super) struct Writer<'a> {
    payload: Vec<u8>,
    view: View<'a>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(view: View<'a>) -> Writer<'a> {
        Writer { payload: Vec::new(), view }
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) -> Outcome {
        self.view.spend(1 + bytes.len() / BYTES_PER_STEP)?;
        if self.payload.len() + bytes.len() > self.view.store.reply_bytes_max() {
            return Err(Limit::Reply.into());
        }
        self.view.budget().hold(1 + bytes.len())?;
        self.payload.extend_from_slice(bytes);
        Ok(())
    }

    pub(super) fn number(&mut self, number: u64) {
        if number < 1 << 6 {
            self.payload.put_u8(number as u8);
        } else if number < 1 << 14 {
            self.payload.put_u16(0x4000 | number as u16);
        } else if let Ok(number) = u32::try_from(number) {
            self.payload.put_u8(NUMBER_32);
            self.payload.put_u32(number);
        } else {
            self.payload.put_u8(NUMBER_64);
            self.payload.put_u64(number);
        }
    }

    pub(super) fn count(&mut self, count: usize) {
        self.number(count as u64);
    }

    pub(super) fn string(&mut self, string: &[u8]) -> Outcome {
        self.count(string.len());
        self.bytes(string)
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.payload.put_u16_le(VERSION);
        self.payload.put_u64_le(CHECKSUM.checksum(&self.payload));
        self.payload
    }
}
