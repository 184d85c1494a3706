//! Encodes and decodes the messages to other nodes and the records of the journal.
//!
//! Nodes exchange *frames*. This is the format of a frame. All numbers are little-endian:
//! ```text
//! 0  u32 length of everything from byte 8 on   8  u8  version      10  u32 group, 0 for now
//! 4  u32 crc32 of the length and of the rest   9  u8  frame kind   14  fields
//! ```
//!
//! Records in the journal also begin with a version, a group and a kind. The journal adds the
//! length and a checksum. Tests compare all formats with the files in `tests/formats`, so that no
//! format changes by accident. There is one version of each format now. A release that adds a
//! version must also read the previous one, so that a cluster can be upgraded node by node.
//!
//! The received bytes may come from an attacker. So the decoder never panics, and it limits the
//! memory that a frame can use. Long payloads are not copied, but stay in the receive buffer.

mod bytes;
mod field;
mod hello;
mod message;
mod record;
mod value;

use ::bytes::{Buf, Bytes, BytesMut};
use paxos::{Ballot, Configuration, Message, Slot};

use self::bytes::{Checksum, Count};

pub(crate) use self::bytes::Input;
pub use self::bytes::Out;
pub(crate) use self::field::{Field, Numbered, fields, variants};
pub use self::hello::{Hello, Lane, Led, Pulse, Refusal, RefusalCode};
pub use self::message::kind_index;
pub use self::record::{
    JournalRecord, PeerDisk, PeerDisks, RECORD_VERSION, decode_record, decode_records,
    encode_record, encode_records,
};

pub const WIRE_VERSION: u8 = 4;
/// The oldest frame version that this release reads. If a release raises [`WIRE_VERSION`], it must
/// still read the version of the release before it.
pub const WIRE_VERSION_OLDEST: u8 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    pub oldest: u8,
    pub newest: u8,
}

impl Versions {
    pub const OURS: Versions = Versions { oldest: WIRE_VERSION_OLDEST, newest: WIRE_VERSION };

    pub fn agree(self, theirs: Versions) -> Option<u8> {
        let version = self.newest.min(theirs.newest);
        (version >= self.oldest.max(theirs.oldest)).then_some(version)
    }
}

/// The version of the handshake frames. It never changes, because any two releases must understand
/// each other's handshake. New fields are added at the end, and older releases ignore them.
const HANDSHAKE_VERSION: u8 = 1;

/// The version of a configuration in a snapshot. In frames and records, it has their version.
const CONFIGURATION_VERSION: u8 = 4;

/// The number of the Paxos group. There is only one (DESIGN §11).
pub(crate) const GROUP: u32 = 0;

/// Maximum size of a log value, in bytes. A value of this size fits into every kind of message that
/// contains values.
pub const VALUE_BYTES_MAX: usize = 16 << 20;
/// Maximum length of a frame in bytes, including its header.
pub const FRAME_BYTES_MAX: usize = VALUE_BYTES_MAX + (1 << 20);
/// Maximum length of a frame in bytes while its sender is not authenticated yet.
pub const HANDSHAKE_FRAME_BYTES_MAX: usize = 1 << 10;
pub use self::bytes::LIST_COUNT_MAX;

const FRAME_HEAD_LEN: usize = 8;
/// Maximum capacity of an empty receive buffer in bytes. A larger empty buffer is freed.
const KEEP_BYTES_MAX: usize = 4 * READ_BYTES;
/// Free space in the receive buffer for the next read, in bytes.
const READ_BYTES: usize = 64 << 10;

const _: () = assert!(WIRE_VERSION < WIRE_VERSION_OLDEST + 2);
const _: () = assert!(FRAME_BYTES_MAX < u32::MAX as usize);
const _: () = assert!(self::bytes::COPY_BYTES_MAX < READ_BYTES);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// A protocol message.
    Paxos(Message),
    /// A message about the transfer of a snapshot. `snapshot.rs` encodes and decodes it.
    Snapshot(Bytes),
    /// Pairs of a slot and the hash of the sender's state after this slot was applied.
    States(Vec<(Slot, u128)>),
    /// Shows that the sender is alive if it has sent no other frame for a while.
    KeepAlive,
    /// The sender's highest promise and its last log slot, as synced to its disk.
    Durable { promised: Ballot, last_slot: Slot },
    /// Sent with each heartbeat, to detect that a member runs twice (`peers/duplicates.rs`).
    Pulse { own: Pulse, heard: Vec<Pulse> },
    /// The first frame on a connection, from the node that opened it.
    Hello(Hello),
    /// The answer to a `Hello`, with the same fields.
    Welcome(Hello),
    /// The answer to a `Hello` if the connection is refused.
    Refused(Refusal),
}

variants!(Frame {
    1 => Paxos(message),
    2 => Snapshot(part),
    3 => KeepAlive,
    4 => Durable { promised, last_slot },
    5 => States(states),
    6 => Pulse { own, heard },
    16 => Hello(hello),
    17 => Welcome(hello),
    18 => Refused(refusal),
});

/// Frame kinds from this number on belong to the handshake.
const HANDSHAKE_KIND_MIN: u8 = 16;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    #[error("{what}: the data ends {missing} bytes too early")]
    Truncated { what: &'static str, missing: usize },
    #[error("the data has {count} unexpected bytes after its last field")]
    LeftOver { count: usize },
    #[error("the message has {length} bytes, but at most {limit} are allowed")]
    TooLong { length: usize, limit: usize },
    #[error("{what}: the list has {count} elements, but at most {LIST_COUNT_MAX} are allowed")]
    TooMany { what: &'static str, count: usize },
    #[error(
        "the message is damaged: its checksum is {computed:08x}, but its header says {stated:08x}"
    )]
    Checksum { stated: u32, computed: u32 },
    #[error("{what} version {found} is newer than {newest}, the newest that this release reads")]
    NewerVersion { what: &'static str, found: u8, newest: u8 },
    #[error("{what} version {found} is older than {oldest}, the oldest that this release reads")]
    OlderVersion { what: &'static str, found: u8, oldest: u8 },
    #[error("the message is for Paxos group {found}, but this node has only group {GROUP}")]
    UnknownGroup { found: u32 },
    #[error("{what}: unknown kind {value}")]
    UnknownKind { what: &'static str, value: u8 },
    #[error("{what}: the id {id} appears twice")]
    Duplicate { what: &'static str, id: u32 },
    #[error("{what}: the text is not valid UTF-8")]
    NotText { what: &'static str },
}

impl Frame {
    /// Returns the length of this frame with its header, or why a peer would refuse it.
    pub fn encoded_len(&self) -> Result<usize, WireError> {
        let count = self.count();
        let length = FRAME_HEAD_LEN + count.bytes;
        if count.longest_list > LIST_COUNT_MAX {
            return Err(WireError::TooMany { what: "message", count: count.longest_list });
        }
        if length > FRAME_BYTES_MAX {
            return Err(WireError::TooLong { length, limit: FRAME_BYTES_MAX });
        }
        Ok(length)
    }

    /// Appends this frame. It must not be too long: see [`Frame::encoded_len`].
    pub fn encode(&self, version: u8, out: &mut impl Out) {
        let length = u32::try_from(self.count().bytes).expect("the frame is not too long");
        let mut checksum = Checksum::default();
        checksum.u32(length);
        self.put_body(version, &mut checksum);
        out.u32(length);
        out.u32(checksum.0.finalize());
        self.put_body(version, out);
    }

    fn count(&self) -> Count {
        let mut count = Count::default();
        self.put_body(WIRE_VERSION, &mut count);
        count
    }

    fn put_body(&self, version: u8, out: &mut impl Out) {
        let kind = self.number();
        out.u8(if kind < HANDSHAKE_KIND_MIN { version } else { HANDSHAKE_VERSION });
        out.u8(kind);
        out.u32(GROUP);
        self.put_fields(out);
    }
}

fn checksum(length: u32, body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&length.to_le_bytes());
    hasher.update(body);
    hasher.finalize()
}

/// Encodes a configuration for a snapshot.
pub fn put_configuration(out: &mut impl Out, configuration: &Configuration) {
    out.u8(CONFIGURATION_VERSION);
    configuration.put(out);
}

pub fn decode_configuration(bytes: Bytes) -> Result<Configuration, WireError> {
    let input = &mut Input::new(bytes);
    let found = input.u8("configuration version")?;
    check_version("configuration", found, (CONFIGURATION_VERSION, CONFIGURATION_VERSION))?;
    let configuration = Field::take(input, "configuration")?;
    input.end()?;
    Ok(configuration)
}

/// Splits the bytes that arrive on a connection into frames. The caller appends the bytes to the
/// buffer that [`FrameDecoder::spare`] returns. After an error, the caller must close the
/// connection, because the start of the next frame is unknown.
///
/// When the first 32 KB of a long frame have arrived, memory for the whole frame is reserved, up to
/// `limit`. A false length in the header costs little, because the kernel provides memory only when
/// it is used.
#[derive(Debug)]
pub struct FrameDecoder {
    buffer: BytesMut,
    /// Maximum length of a frame. It is raised when the sender is authenticated.
    pub(crate) limit: usize,
    pub(crate) versions: Versions,
}

impl FrameDecoder {
    pub fn new(limit: usize) -> FrameDecoder {
        FrameDecoder { buffer: BytesMut::new(), limit, versions: Versions::OURS }
    }

    /// Returns the receive buffer, with enough free space for the next read from the socket.
    pub fn spare(&mut self) -> &mut BytesMut {
        let room = self.buffer.capacity() - self.buffer.len();
        if room < READ_BYTES / 16 {
            // Reserve memory for all of a long frame, so that it is copied only once.
            let length = self.buffer.first_chunk().map_or(0, |length| u32::from_le_bytes(*length));
            let missing = (length as usize).min(self.limit).saturating_sub(self.buffer.len());
            let is_long = self.buffer.len() >= READ_BYTES / 2;
            let more = if is_long { missing + 2 * READ_BYTES } else { READ_BYTES.min(self.limit) };
            // Do not use `BytesMut::reserve`: it could also copy earlier frames that are still in
            // the buffer.
            let mut longer = BytesMut::with_capacity(self.buffer.len() + more);
            longer.extend_from_slice(&self.buffer);
            self.buffer = longer;
        }
        &mut self.buffer
    }

    pub fn next_frame(&mut self) -> Result<Option<Frame>, WireError> {
        if self.buffer.len() < FRAME_HEAD_LEN {
            return Ok(None);
        }
        let mut head = &self.buffer[..FRAME_HEAD_LEN];
        let (length, stated) = (head.get_u32_le(), head.get_u32_le());
        let frame_len = FRAME_HEAD_LEN.saturating_add(length as usize);
        if frame_len > self.limit {
            return Err(WireError::TooLong { length: frame_len, limit: self.limit });
        }
        if self.buffer.len() < frame_len {
            return Ok(None);
        }
        let buffer_bytes = self.buffer.capacity();
        let mut frame = self.buffer.split_to(frame_len).freeze();
        let mut body = frame.split_off(FRAME_HEAD_LEN);
        if self.buffer.is_empty() && self.buffer.capacity() > KEEP_BYTES_MAX {
            self.buffer = BytesMut::new();
        }
        let computed = checksum(length, &body);
        if computed != stated {
            return Err(WireError::Checksum { stated, computed });
        }
        // The frame is a slice that keeps the whole receive buffer in memory. If the buffer is much
        // larger than the frame, copy the frame.
        let wasted_bytes = buffer_bytes - frame_len;
        if frame_len > self::bytes::COPY_BYTES_MAX && wasted_bytes > frame_len / 8 {
            body = Bytes::copy_from_slice(&body);
        }
        decode_body(body, self.versions).map(Some)
    }
}

fn decode_body(body: Bytes, versions: Versions) -> Result<Frame, WireError> {
    let input = &mut Input::new(body);
    let version = input.u8("frame version")?;
    let kind = input.u8("frame kind")?;
    let is_handshake = kind >= HANDSHAKE_KIND_MIN;
    let versions = match is_handshake {
        true => (HANDSHAKE_VERSION, HANDSHAKE_VERSION),
        false => (versions.oldest, versions.newest),
    };
    check_version("frame", version, versions)?;
    check_group(input)?;
    let frame = Frame::take_fields(kind, input, "frame")?;
    // A handshake frame may have more fields at its end, which later releases have added.
    if !is_handshake {
        input.end()?;
    }
    Ok(frame)
}

pub(crate) fn check_version(
    what: &'static str,
    found: u8,
    (oldest, newest): (u8, u8),
) -> Result<(), WireError> {
    if found > newest {
        return Err(WireError::NewerVersion { what, found, newest });
    }
    if found < oldest {
        return Err(WireError::OlderVersion { what, found, oldest });
    }
    Ok(())
}

fn check_group(input: &mut Input) -> Result<(), WireError> {
    match input.u32("group")? {
        GROUP => Ok(()),
        found => Err(WireError::UnknownGroup { found }),
    }
}

#[cfg(test)]
mod tests;
