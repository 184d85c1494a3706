//! The wire format: encodes and decodes peer messages and journal records.
//!
//! Fields are encoded with `borsh`, in declaration order and with little-endian integers. An enum
//! starts with a one-byte variant index, so add new variants at the end.
//!
//! Nodes exchange *frames*:
//! ```text
//! 0  u32 length of everything from byte 8 on   8  u8  version
//! 4  u32 crc32 of the length and of the rest   9  the `Frame`
//! ```
//! A *payload* is a log entry, a batch or a snapshot part. Payloads are left empty in the encoded
//! [`Frame`], which is followed by their lengths (u32 each) and then their bytes. This way a large
//! payload is copied neither into the send buffer nor out of the receive buffer.
//!
//! Tests compare every format with the files in `tests/formats` to catch accidental changes. A
//! release that adds a version must still read and write the previous one, to allow rolling
//! upgrades.
//!
//! Received bytes may come from an attacker, so the decoder never panics and limits the memory that
//! a frame can use.

mod hello;
mod record;
mod stats;
mod transfer;

use borsh::{BorshDeserialize, BorshSerialize, io};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use paxos::{Ballot, Message, Pace, Slot, Value};
use smallvec::{SmallVec, smallvec};

pub use self::hello::{Hello, Lane, LeaderActivity, Pulse, Rejection, RejectionCode};
pub use self::record::{
    JournalRecord, PeerDisk, PeerDisks, RECORD_VERSION, decode_records, encode_records,
};
pub use self::stats::{LeaderChanges, Stats};
pub use self::transfer::{FileId, TransferMessage};

pub const WIRE_VERSION: u8 = 11;
/// The oldest frame version that this release reads. A release that raises [`WIRE_VERSION`] must
/// still read the previous release's version.
pub const WIRE_VERSION_OLDEST: u8 = 11;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct Versions {
    pub oldest: u8,
    pub newest: u8,
}

impl Versions {
    pub const OURS: Versions = Versions { oldest: WIRE_VERSION_OLDEST, newest: WIRE_VERSION };

    /// The version range for a format that has only one version.
    pub(crate) const fn only(version: u8) -> Versions {
        Versions { oldest: version, newest: version }
    }

    /// Returns an error if version `found` of the format `what` is outside this range.
    pub(crate) fn check(self, what: &'static str, found: u8) -> Result<(), WireError> {
        match self {
            Versions { newest, .. } if found > newest => {
                Err(WireError::NewerVersion { what, found, newest })
            }
            Versions { oldest, .. } if found < oldest => {
                Err(WireError::OlderVersion { what, found, oldest })
            }
            _ => Ok(()),
        }
    }

    pub fn negotiate(self, theirs: Versions) -> Option<u8> {
        let version = self.newest.min(theirs.newest);
        (version >= self.oldest.max(theirs.oldest)).then_some(version)
    }
}

/// The version of the handshake frames. It never changes, because any two releases must understand
/// each other's handshake. New fields are appended, and older releases ignore them.
const HANDSHAKE_VERSION: u8 = 3;

/// Maximum size of a log value, in bytes. A value of this size fits in every message type that
/// carries values.
pub const VALUE_BYTES_MAX: usize = 16 << 20;
/// Maximum length of a frame in bytes, including its header.
pub const FRAME_BYTES_MAX: usize = VALUE_BYTES_MAX + (1 << 20);
/// Maximum length of a frame in bytes until its sender is authenticated.
pub const HANDSHAKE_FRAME_BYTES_MAX: usize = 1 << 10;

const FRAME_HEAD_LEN: usize = 8;
/// Payloads up to this size are copied out of the receive buffer. The log retains payloads for a
/// long time, and without the copy a small payload would pin its entire receive buffer (at least 64
/// KiB). Copying 16 KiB takes less than a microsecond.
const COPY_BYTES_MAX: usize = 16 << 10;
/// Maximum capacity of an empty receive buffer in bytes. A larger empty buffer is freed.
const KEEP_BYTES_MAX: usize = 4 * READ_BYTES;
/// Free space in the receive buffer for the next read, in bytes.
const READ_BYTES: usize = 64 << 10;

const _: () = assert!(WIRE_VERSION < WIRE_VERSION_OLDEST + 2);
const _: () = assert!(FRAME_BYTES_MAX < u32::MAX as usize);
const _: () = assert!(COPY_BYTES_MAX < READ_BYTES);

#[derive(Clone, Debug, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
#[borsh(use_discriminant = true)]
#[repr(u8)]
pub enum Frame {
    /// A protocol message.
    Paxos(Message),
    /// A snapshot transfer message.
    Snapshot(TransferMessage),
    /// Slots, each with the sender's state hash after applying it.
    States(Vec<(Slot, u128)>),
    /// Sent on an otherwise idle connection to show that the sender is alive.
    KeepAlive,
    /// The sender's highest promise and last log slot, as fsynced to its disk.
    Durable { promised: Ballot, last_slot: Slot },
    /// Sent with each heartbeat to detect a member that is running twice (`peers/duplicates.rs`).
    Pulse { own: Pulse, heard: Vec<Pulse> },
    /// Cluster-wide statistics as known to the sender, for monitoring.
    Stats(Stats),
    /// The first frame on a connection, from the node that opened it.
    Hello(Hello) = 16,
    /// The reply that accepts a `Hello`. It has the same fields.
    Welcome(Hello),
    /// The reply that rejects a `Hello`.
    Rejected(Rejection),
}

/// Frame kinds from this number upward are handshake frames.
const HANDSHAKE_KIND_MIN: u8 = 16;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    #[error("cannot decode the fields: {0}")]
    Fields(String),
    #[error("the message has {length} bytes, but at most {limit} are allowed")]
    TooLong { length: usize, limit: usize },
    #[error(
        "the message is corrupt: its checksum is {computed:08x}, but its header specifies \
         {stated:08x}"
    )]
    Checksum { stated: u32, computed: u32 },
    #[error("{what} version {found} is newer than {newest}, the newest that this release reads")]
    NewerVersion { what: &'static str, found: u8, newest: u8 },
    #[error("{what} version {found} is older than {oldest}, the oldest that this release reads")]
    OlderVersion { what: &'static str, found: u8, oldest: u8 },
}

impl From<io::Error> for WireError {
    fn from(error: io::Error) -> WireError {
        WireError::Fields(error.to_string())
    }
}

/// An encoded frame whose payloads are still held by reference.
pub struct EncodedFrame {
    /// All bytes before the payloads. [`EncodedFrame::finish`] fills in the header.
    head: Vec<u8>,
    payloads: SmallVec<[Bytes; 1]>,
    is_handshake: bool,
}

impl Frame {
    /// Encodes this frame. Returns an error if a peer would reject it as too long.
    pub fn encode(mut self) -> Result<EncodedFrame, WireError> {
        let payloads: SmallVec<_> = self.payloads().into_iter().map(std::mem::take).collect();
        let mut head = Vec::with_capacity(256);
        ([0_u8; FRAME_HEAD_LEN], WIRE_VERSION, &self).serialize(&mut head)?;
        payloads.iter().for_each(|payload: &Bytes| head.put_u32_le(payload.len() as u32));
        if let Frame::Paxos(Message::Heartbeat(heartbeat)) = &self {
            heartbeat.pace.serialize(&mut head)?;
        }
        let is_handshake = variant_number(&self) >= HANDSHAKE_KIND_MIN;
        let frame = EncodedFrame { head, payloads, is_handshake };
        match frame.len_bytes() {
            ..=FRAME_BYTES_MAX => Ok(frame),
            length => Err(WireError::TooLong { length, limit: FRAME_BYTES_MAX }),
        }
    }

    /// Encodes this frame into one contiguous buffer. Panics if the frame is too long.
    pub fn into_bytes(self, version: u8) -> Vec<u8> {
        let (mut bytes, payloads) =
            self.encode().expect("the frame is not too long").finish(version);
        payloads.iter().for_each(|payload| bytes.put_slice(payload));
        bytes
    }

    /// Returns the payload fields of this frame, which are sent without copying. Any other field is
    /// still transmitted, but is copied.
    fn payloads(&mut self) -> SmallVec<[&mut Bytes; 1]> {
        fn payload_of(value: &mut Value) -> Option<&mut Bytes> {
            if let Value::Batch { payload, .. } = value { Some(payload) } else { None }
        }
        match self {
            Frame::Paxos(Message::Accept { value, .. }) => payload_of(value).into_iter().collect(),
            Frame::Paxos(Message::Chosen { values, .. }) => {
                values.iter_mut().filter_map(payload_of).collect()
            }
            Frame::Paxos(Message::Promise { entries, .. }) => {
                entries.iter_mut().filter_map(|entry| payload_of(entry.value.as_mut()?)).collect()
            }
            Frame::Paxos(Message::Forward { batch, .. }) => smallvec![batch],
            Frame::Snapshot(TransferMessage::Part { bytes, .. }) => smallvec![bytes],
            _ => SmallVec::new(),
        }
    }
}

impl EncodedFrame {
    /// The frame's length in the newest version. It may be shorter in an older one.
    pub fn len_bytes(&self) -> usize {
        self.head.len() + self.payloads.iter().map(Bytes::len).sum::<usize>()
    }

    /// Fills in the header. Returns the bytes to send first, and the payloads that follow them.
    pub fn finish(mut self, version: u8) -> (Vec<u8>, SmallVec<[Bytes; 1]>) {
        let length = (self.len_bytes() - FRAME_HEAD_LEN) as u32;
        let (mut header, body) = self.head.split_at_mut(FRAME_HEAD_LEN);
        body[0] = if self.is_handshake { HANDSHAKE_VERSION } else { version };
        header.put_u32_le(length);
        header.put_u32_le(checksum(length, body, &self.payloads));
        (self.head, self.payloads)
    }
}

fn checksum(length: u32, body: &[u8], payloads: &[Bytes]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&length.to_le_bytes());
    hasher.update(body);
    payloads.iter().for_each(|payload| hasher.update(payload));
    hasher.finalize()
}

/// Returns the first byte of an encoded enum.
fn variant_number(value: &impl BorshSerialize) -> u8 {
    let mut number = [0];
    // Serialization stops with an error as soon as this one byte is written.
    let _ = value.serialize(&mut &mut number[..]);
    number[0]
}

/// Returns the index of the message's kind in [`Message::KINDS`].
pub fn kind_index(message: &Message) -> usize {
    variant_number(message).into()
}

/// Splits a connection's byte stream into frames. The caller appends received bytes to the buffer
/// returned by [`FrameDecoder::receive_buffer`]. After an error, the caller must close the
/// connection, because the next frame boundary is unknown.
///
/// Once the first 32 KB of a large frame have arrived, memory is reserved for the whole frame, up
/// to `limit`. A forged length in the header costs little, because the kernel commits memory only
/// when it is used.
#[derive(Debug)]
pub struct FrameDecoder {
    buffer: BytesMut,
    /// Maximum frame length in bytes. Raised once the sender is authenticated.
    pub(crate) limit: usize,
    pub(crate) versions: Versions,
}

impl FrameDecoder {
    pub fn new(limit: usize) -> FrameDecoder {
        FrameDecoder { buffer: BytesMut::new(), limit, versions: Versions::OURS }
    }

    /// Returns the receive buffer, with enough free space for the next read from the socket.
    pub fn receive_buffer(&mut self) -> &mut BytesMut {
        let room = self.buffer.capacity() - self.buffer.len();
        if room < READ_BYTES / 16 {
            // Reserve memory for the whole of a large frame, so that it is copied only once.
            let length = self.buffer.first_chunk().map_or(0, |length| u32::from_le_bytes(*length));
            let missing = (length as usize).min(self.limit).saturating_sub(self.buffer.len());
            let is_long = self.buffer.len() >= READ_BYTES / 2;
            let more = if is_long { missing + 2 * READ_BYTES } else { READ_BYTES.min(self.limit) };
            // Do not use `BytesMut::reserve`: it could also copy earlier frames that are still in
            // the buffer.
            let mut new_buffer = BytesMut::with_capacity(self.buffer.len() + more);
            new_buffer.extend_from_slice(&self.buffer);
            self.buffer = new_buffer;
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
        let computed = checksum(length, &body, &[]);
        if computed != stated {
            return Err(WireError::Checksum { stated, computed });
        }
        // The frame is a slice that pins the entire receive buffer. If the buffer is much larger
        // than the frame, copy the frame.
        let wasted_bytes = buffer_bytes - frame_len;
        if frame_len > COPY_BYTES_MAX && wasted_bytes > frame_len / 8 {
            body = Bytes::copy_from_slice(&body);
        }
        decode_body(&body, self.versions).map(Some)
    }
}

fn decode_body(body: &Bytes, versions: Versions) -> Result<Frame, WireError> {
    let rest = &mut &body[..];
    let version = u8::deserialize(rest)?;
    let is_handshake = rest.first().is_some_and(|kind| *kind >= HANDSHAKE_KIND_MIN);
    let versions = if is_handshake { Versions::only(HANDSHAKE_VERSION) } else { versions };
    versions.check("frame", version)?;
    let mut frame = Frame::deserialize(rest)?;
    let payloads = frame.payloads();
    let mut lengths = take(rest, 4 * payloads.len())?;
    for payload in payloads {
        *payload = match take(rest, lengths.get_u32_le() as usize)? {
            short if short.len() <= COPY_BYTES_MAX => Bytes::copy_from_slice(short),
            long => body.slice_ref(long),
        };
    }
    if let Frame::Paxos(Message::Heartbeat(heartbeat)) = &mut frame {
        heartbeat.pace = Pace::deserialize(rest)?;
    }
    // A handshake frame may have trailing fields added by later releases.
    if !is_handshake && !rest.is_empty() {
        return Err(WireError::Fields(format!(
            "{} trailing bytes after the last field",
            rest.len()
        )));
    }
    Ok(frame)
}

fn take<'a>(rest: &mut &'a [u8], len: usize) -> Result<&'a [u8], WireError> {
    rest.split_off(..len).ok_or_else(|| WireError::Fields("a payload is truncated".to_owned()))
}

#[cfg(test)]
mod tests;
