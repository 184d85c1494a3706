//! Stream entry IDs and their syntax in command arguments.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::commands::prelude::*;

/// The longest string that Redis parses as an ID.
const TEXT_BYTES_MAX: usize = 127;

/// A time in milliseconds in the upper 64 bits, and a sequence number in the lower 64 bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[derive(BorshSerialize, BorshDeserialize)]
pub(super) struct Id(u128);

impl Counted for Id {
    const BYTES: usize = 16;
}

impl Id {
    pub(super) const ZERO: Id = Id(0);
    pub(super) const MAX: Id = Id(u128::MAX);

    pub(super) fn new(ms: u64, sequence: u64) -> Id {
        Id(u128::from(ms) << 64 | u128::from(sequence))
    }

    pub(super) fn ms(self) -> u64 {
        (self.0 >> 64) as u64
    }

    pub(super) fn sequence(self) -> u64 {
        self.0 as u64
    }

    pub(super) fn next(self) -> Option<Id> {
        self.0.checked_add(1).map(Id)
    }

    pub(super) fn previous(self) -> Option<Id> {
        self.0.checked_sub(1).map(Id)
    }

    /// Encodes the ID in big-endian order, so that the bytes sort in the same order as the IDs.
    pub(super) fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    /// Returns the ID at the end of an element's name.
    pub(super) fn at_end_of(name: &[u8]) -> Id {
        Id(u128::from_be_bytes(name.last_chunk().copied().unwrap_or_default()))
    }

    pub(super) fn write(self, reply: &mut ReplyWriter) {
        let [mut ms, mut sequence] = [itoa::Buffer::new(); 2];
        reply.bulk([ms.format(self.ms()), "-", sequence.format(self.sequence())].concat());
    }

    /// Parses `ms-sequence`, or just `ms`, which implies sequence number 0.
    pub(super) fn parse(text: &[u8]) -> Outcome<Id> {
        parse_with_default(text, 0)
    }

    /// Like [`Id::parse`], but also accepts `-` and `+` for the lowest and the highest ID.
    pub(super) fn parse_bound(text: &[u8], default_sequence: u64) -> Outcome<Id> {
        match text {
            b"-" => Ok(Id::ZERO),
            b"+" => Ok(Id::MAX),
            _ => parse_with_default(text, default_sequence),
        }
    }

    /// Parses the start of a range into its first ID. A `(` prefix makes the bound exclusive.
    pub(super) fn parse_start(text: &[u8]) -> Outcome<Id> {
        let Some(excluded) = text.strip_prefix(b"(") else { return Id::parse_bound(text, 0) };
        Id::parse(excluded)?.next().ok_or(error("ERR invalid start ID for the interval"))
    }

    /// Parses the end of a range into its last ID. A `(` prefix makes the bound exclusive.
    pub(super) fn parse_end(text: &[u8]) -> Outcome<Id> {
        let Some(excluded) = text.strip_prefix(b"(") else {
            return Id::parse_bound(text, u64::MAX);
        };
        let previous = parse_with_default(excluded, u64::MAX)?.previous();
        previous.ok_or(error("ERR invalid end ID for the interval"))
    }
}

/// The ID argument of `XADD`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NewId {
    /// `*`: the store generates the whole ID.
    Automatic,
    /// `ms-*`: the store generates only the sequence number.
    InMillisecond(u64),
    Exact(Id),
}

impl NewId {
    pub(super) fn parse(text: &[u8]) -> Outcome<NewId> {
        match text.strip_suffix(b"-*") {
            Some(ms) if text.len() <= TEXT_BYTES_MAX => Ok(NewId::InMillisecond(parse_number(ms)?)),
            _ if text == b"*" => Ok(NewId::Automatic),
            _ => Ok(NewId::Exact(Id::parse(text)?)),
        }
    }

    /// Returns the ID for an entry that follows `last`.
    pub(super) fn after(self, last: Id, unix_ms: u64) -> Outcome<Id> {
        let lowest = last.next().ok_or(error(
            "ERR The stream has exhausted the last possible ID, unable to add more items",
        ))?;
        match self {
            NewId::Automatic => Ok(lowest.max(Id::new(unix_ms, 0))),
            NewId::InMillisecond(ms) if ms >= lowest.ms() => Ok(lowest.max(Id::new(ms, 0))),
            NewId::Exact(id) if id >= lowest => Ok(id),
            _ => Err(error(
                "ERR The ID specified in XADD is equal or smaller than the target stream top item",
            )),
        }
    }
}

fn parse_with_default(text: &[u8], default_sequence: u64) -> Outcome<Id> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(invalid_id_error());
    }
    Ok(match text.iter().position(|byte| *byte == b'-') {
        Some(dash) => Id::new(parse_number(&text[..dash])?, parse_number(&text[dash + 1..])?),
        None => Id::new(parse_number(text)?, default_sequence),
    })
}

/// Parses one half of an ID. As in Redis, it may have leading spaces, `+` or zeros.
fn parse_number(text: &[u8]) -> Outcome<u64> {
    let text = std::str::from_utf8(text.trim_ascii_start()).map_err(|_| invalid_id_error())?;
    text.parse().map_err(|_| invalid_id_error())
}

fn invalid_id_error() -> Stop {
    error("ERR Invalid stream ID specified as stream command argument")
}
