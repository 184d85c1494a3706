//! The protocol between a gateway and a node, spoken on the client port.
//!
//! An *upstream connection* goes from a gateway to a node, on behalf of one client or several. The
//! gateway forwards the clients' commands, interleaved with its own [`Request`]s. The node sends
//! only [`Frame`]s, so the gateway never has to parse a reply, and a script cannot forge a protocol
//! message from the node.
//!
//! A node that cannot serve closes its upstream connections instead of rejecting their commands. It
//! also closes a connection that sends a write outside a [`Chunk`], and executes neither that write
//! nor anything after it.

mod census;
mod rounds;

use std::net::SocketAddr;
use std::ops::Range;

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::{Buf, BufMut};

pub use self::census::{GatewayReport, Introduction, MISSING_FIELD, Placement, Roster};
pub use self::census::{obstacle_in, put_heartbeat};
pub use self::rounds::{BallotId, Confirmation, Tentative};
use super::command::{Command, put_word};

/// The name of the command that carries a [`Request`] as its only argument.
pub const NAME: &[u8] = b"GATEWAY";
/// The protocol version. A node also serves the gateways of the previous release, because gateways
/// are upgraded after the cluster. The node replies to a request for a newer version with a
/// [`Frame::Rejection`].
pub const VERSION: u16 = 1;
/// The client name of a shared upstream connection, shown to operators.
pub const SHARED_UPSTREAM_NAME: &str = "gateway-shared";
/// The client name of a connection that carries commands such as `CLIENT LIST` to a node
/// other than the client's own.
pub const BROADCAST_NAME: &str = "gateway-broadcast";
/// The shortest timeout that a client is expected to have. A client that disconnects sooner than
/// this after its last command is assumed to have finished sending, not to have timed out.
pub const TIMED_OUT_US: u64 = 100_000;
/// Limits for [`Chunk::further`].
pub const FURTHER_COUNT_MAX: usize = 511;
pub const FURTHER_BYTES_MAX: usize = 256 << 10;

/// Identifies a gateway session with a random number, known only to that gateway and the nodes. It
/// must never appear in a command reply, log or HTTP endpoint, because it grants access to the
/// session's replies.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    BorshSerialize,
    BorshDeserialize
)]
pub struct SessionId(pub u128);

/// Identifies a multicast connection. It is as secret as a [`SessionId`], because it lets a
/// subscriber direct its messages to that connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct MulticastId(pub u128);

/// A gateway's name for a subscriber on a multicast connection.
pub type Token = [u8; 8];

/// Identifies a chunk, so that it is executed at most once. The store executes a chunk only if its
/// session exists and its number is higher than any that the session has seen. Numbers start at 1,
/// and a gateway never reuses one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ChunkId {
    pub session: SessionId,
    pub number: u64,
}

/// A group of commands that is executed at most once. Its first command, which may be any command,
/// follows this request on the connection. All earlier commands must already have their replies.
///
/// The node replies with a [`Frame::Executed`] for each command that the store executed, followed
/// by [`Frame::End`]. It may end a chunk after any command, and the gateway then resends the rest.
/// A transaction in [`Chunk::further`] gets either a frame for every command from `MULTI` to
/// `EXEC`, or none. `End` alone means that the store executed nothing, because the session is gone
/// or the number was voided.
///
/// If the first command needs no log entry, is rejected or times out, the reply is a single
/// [`Frame::Reply`].
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Chunk {
    pub id: ChunkId,
    /// Time since the first command was originally sent. It is subtracted from a blocking command's
    /// timeout.
    pub waited_ms: u64,
    /// The *further commands*: those that the client pipelined after the first one. See
    /// [`Chunk::push`].
    pub further: Vec<u8>,
}

/// The position of a published message in the log. It is the same on all nodes.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize
)]
pub struct Position {
    pub slot: u64,
    /// The number of earlier messages in this slot.
    pub index: u32,
}

/// A client's subscriptions, and the first message that it may have missed.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Resumption {
    pub position: Position,
    /// How many frames of the message at `position` the client has received. One message can
    /// produce several frames, because it is delivered again for each matching pattern.
    pub seen_count: u32,
    /// Channels, patterns and shard channels.
    pub names: [Vec<Vec<u8>>; 3],
}

/// Whose commands an upstream connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
#[borsh(use_discriminant = true)]
#[repr(u8)]
pub enum UpstreamKind {
    /// The connection carries the commands of a single client. The field is that client's address
    /// as the gateway sees it.
    Own(Option<SocketAddr>) = 1,
    /// The connection is shared, so one chunk can contain commands from several clients.
    Shared = 2,
}

impl UpstreamKind {
    /// Returns the client address to show to operators. A loopback address does not identify a
    /// machine, so its IP is replaced with that of `upstream_address`.
    pub fn client_address(self, upstream_address: &str) -> Option<String> {
        let UpstreamKind::Own(Some(mut address)) = self else { return None };
        if address.ip().to_canonical().is_loopback()
            && let Ok(upstream) = upstream_address.parse::<SocketAddr>()
        {
            address.set_ip(upstream.ip());
        }
        Some(address.to_string())
    }
}

/// A request from the gateway itself, as opposed to a client command. `MULTI`, subscriptions,
/// `CLIENT REPLY`, `CLIENT CACHING` and command permissions do not apply to it. `Open`, `Settle`,
/// `PutBack`, `Resume`, `RollCall`, `Multicast` and `Join` require authentication, and can fail with
/// an error in a [`Frame::Reply`].
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Request {
    /// The heartbeat, sent on a dedicated connection. The reply is [`Frame::Status`].
    Status {
        version: u16,
        with_commands: bool,
    },
    /// Turns a new connection into an upstream connection. There is no reply on success. A node of
    /// another cluster sends a rejection.
    Upstream {
        version: u16,
        cluster_uuid: String,
        kind: UpstreamKind,
    },
    /// Creates a session through the log. The reply is [`Frame::End`].
    Open(SessionId),
    Chunk(Chunk),
    /// Determines, by way of a log entry, the outcome of a chunk whose connection broke. If the
    /// store executed the chunk, the node resends its frames. Otherwise the chunk's number is
    /// voided, so that it can never be executed, and the reply is [`Frame::End`]. The reply is
    /// [`Frame::Unknown`] if the session is gone or this node does not have the replies.
    Settle(ChunkId),
    /// Makes the client's next `EXEC` abort, as if a watched key had been modified. There is no
    /// reply.
    BreakWatch,
    /// Resubscribes without sending confirmations. The node replies with the missed messages and
    /// [`Frame::End`], or with [`Frame::Unknown`] if it does not have all of them.
    Resume(Resumption),
    /// Like `Settle`, but returns only the replies to the commands at `indexes`. [`Frame::End`]
    /// alone means that none of them was executed.
    SettlePart {
        id: ChunkId,
        indexes: Range<u32>,
    },
    /// A chunk whose commands are all in [`Chunk::further`], so that it can start with `MULTI`. If
    /// the node cannot run even the first command in this form, it *declines* the chunk with a
    /// [`Frame::Reply`] that belongs to no command. The gateway then resends the commands without
    /// using this request. Requires [`Capabilities::BLOCKS`].
    Blocks(Chunk),
    /// Sent on the heartbeat connection whenever the placement changes. There is no reply. Requires
    /// [`Status::roster`].
    Report(Placement),
    /// Asks for the last report of every gateway. The reply is [`Frame::RollCall`]. Requires
    /// [`Status::roster`].
    RollCall,
    /// How long the client was connected to the gateway before this connection was opened, for
    /// `CLIENT KILL MAXAGE`. There is no reply. Requires [`Status::roster`].
    Age {
        ms: u64,
    },
    /// Sent once on the heartbeat connection. There is no reply. Requires [`Status::roster`].
    Introduce(Introduction),
    /// Ends an idle upstream connection, but keeps its socket and TLS session for a few seconds. The
    /// reply is [`Frame::End`], after which the node treats the socket as a new connection. It may
    /// also just close it. Requires [`Status::roster`].
    Release,
    /// Turns this connection into a multicast connection, which then receives only
    /// [`Frame::Multicast`]. The reply is [`Frame::End`]. Requires [`Status::roster`].
    Multicast(MulticastId),
    /// Moves an idle subscriber's messages and positions to a multicast connection, until its next
    /// request, or until the node moves them back. The node marks both moves with [`Frame::Switch`].
    Join {
        id: MulticastId,
        token: Token,
    },
    /// Has no effect of its own, and no reply. Like any request, it ends a [`Request::Join`].
    Leave,
    /// Sent on a multicast connection, after the gateway has received messages of this total length.
    /// There is no reply.
    Acknowledge {
        bytes: u32,
    },
    /// Returns to their key the elements that the blocking pop at `index` in a chunk has taken. Send
    /// it after `Settle` has delivered the pop's reply on this connection. It has an effect at most
    /// once, and only while the chunk is the last of its session.
    ///
    /// The reply is a [`Frame::Reply`], which is an error if the elements are lost, or
    /// [`Frame::End`] if there is nothing left to do. It is [`Frame::Unknown`] as for `Settle`.
    PutBack {
        id: ChunkId,
        index: u8,
    },
    /// With `Some`, lets the leader reply to the pending and the following commands before a quorum
    /// has confirmed it ([`Frame::Tentative`]). The gateway's read round with this number starts after
    /// all of them have arrived. There is no reply. Requires [`Capabilities::ROUNDS`].
    AllowTentative(Option<u64>),
    /// Turns a new connection into one for [`Request::Confirm`]. There is no reply on success. A node
    /// of another cluster sends a rejection. Requires [`Capabilities::ROUNDS`].
    Rounds {
        cluster_uuid: String,
    },
    /// Asks a follower to take part in a read round. The reply is [`Frame::Confirmation`].
    Confirm(u64),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Status {
    pub cluster_uuid: String,
    pub cluster_name: String,
    pub node: u32,
    pub serves: bool,
    pub leads: bool,
    /// Whether clients can run commands without authenticating.
    pub is_open: bool,
    pub command_bytes_max: u64,
    /// The id and the client address of each member.
    pub members: Vec<(u32, String)>,
    /// The commands that never write or block and are therefore safe to retry, such as `get` and
    /// `client|id`. Empty unless the request set `with_commands`.
    pub repeatable: Vec<String>,
    /// The commands that clients with the same credentials, database and protocol may send on a
    /// shared connection: non-blocking writes and fast reads. Empty unless requested.
    #[borsh(skip)]
    pub shareable: Vec<String>,
    #[borsh(skip)]
    pub capabilities: Capabilities,
    /// The blocking commands, such as `blpop`, that may be sent on a shared connection in
    /// [`Request::Blocks`]. If such a command would block, the node ends the chunk before it. Empty
    /// unless the request set `with_commands`.
    #[borsh(skip)]
    pub pops: Vec<String>,
    /// `None` on nodes of release 0.4.
    #[borsh(skip)]
    pub roster: Option<Roster>,
    /// The members that do not vote. It is sent only with a roster.
    #[borsh(skip)]
    pub learners: Vec<u32>,
}

/// Which optional requests a node supports within the same protocol [`VERSION`]. A higher value
/// includes the lower ones. Adding a request does not bump `VERSION`, because nodes that were
/// rolled back would then reject the gateway.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Capabilities(u8);

impl Capabilities {
    /// What every node supports. Gateways of release 0.4 look for this value.
    pub const BASIC: Capabilities = Capabilities(1);
    /// The node also supports [`Request::Blocks`], because store version 3 is in effect.
    pub const BLOCKS: Capabilities = Capabilities(2);
    /// The node also takes part in a gateway's read rounds. A node that uses leases does not.
    pub const ROUNDS: Capabilities = Capabilities(3);
}

impl Status {
    /// Encodes the status. Empty trailing fields are omitted, to match the releases that predate
    /// them.
    fn encode(&self) -> Vec<u8> {
        let mut bytes = encode(self);
        if self.capabilities != Capabilities::default() || self.roster.is_some() {
            bytes.extend(encode(&(&self.shareable, self.capabilities.0, &self.pops)));
            bytes.extend(self.roster.iter().flat_map(encode));
            if self.roster.is_some() && !self.learners.is_empty() {
                bytes.extend(encode(&self.learners));
            }
        } else if !self.shareable.is_empty() {
            bytes.extend(encode(&self.shareable));
        }
        bytes
    }

    fn decode(mut body: &[u8]) -> Option<Box<Status>> {
        let mut status: Box<Status> = decode(&mut body)?;
        if !body.is_empty() {
            status.shareable = decode(&mut body)?;
        }
        if !body.is_empty() {
            status.capabilities = Capabilities(decode(&mut body)?);
            status.pops = decode(&mut body)?;
        }
        if !body.is_empty() {
            status.roster = Some(decode(&mut body)?);
        }
        if !body.is_empty() {
            status.learners = decode(&mut body)?;
        }
        Some(status)
    }
}

/// A message from a node to a gateway. It is encoded as a one-byte kind, a little-endian u32 body
/// length, and the body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    /// The complete reply to one command. Empty after `CLIENT REPLY OFF`.
    Reply(&'a [u8]),
    /// Like `Reply`, for the next command of a chunk.
    Executed(&'a [u8]),
    End,
    Unknown,
    /// The chunk's first command is now blocked on a key. The frame carries the command to resend
    /// if the wait must resume on another node. For `XREAD`, each `$` in that command is replaced
    /// by a concrete stream ID.
    Blocked(Command<'a>),
    /// The chunk's first command is a long write, which the node must try in a dry run before
    /// executing it. The chunk's number is still unused, so the gateway can still void the chunk.
    /// On a shared connection, the node has dropped the chunk's other commands, so the gateway may
    /// resend them immediately.
    Postponed,
    /// Output that is neither a reply nor a Pub/Sub message: an invalidation or a `MONITOR` line.
    Push(&'a [u8]),
    Message(Position, &'a [u8]),
    /// The subscriber has received all its messages before this position. The node sends this
    /// periodically, and before the reply to every subscription change.
    Position(Position),
    /// The node is closing this client on purpose, for example for `CLIENT KILL`, so the client
    /// must not be rerouted.
    Close,
    Status(Box<Status>),
    RollCall(Vec<GatewayReport>),
    /// A `Message`, `Position` or `Switch` for each of these subscribers.
    Multicast {
        tokens: &'a [Token],
        frame: Box<Frame<'a>>,
    },
    /// The subscriber's next frames are on its other connection. See [`Request::Join`].
    Switch,
    Tentative(Tentative),
    Confirmation(Confirmation),
    /// A RESP error line without a frame header, sent by a server that rejects the connection.
    Rejection(&'a [u8]),
}

/// The first byte of a [`Frame`]. No RESP reply or TLS record starts with any of these bytes.
pub mod kind {
    pub const REPLY: u8 = b'R';
    pub const EXECUTED: u8 = b'X';
    pub const END: u8 = b'E';
    pub const UNKNOWN: u8 = b'U';
    pub const BLOCKED: u8 = b'B';
    pub const POSTPONED: u8 = b'L';
    pub const PUSH: u8 = b'I';
    pub const MESSAGE: u8 = b'M';
    pub const POSITION: u8 = b'P';
    pub const CLOSE: u8 = b'C';
    pub const STATUS: u8 = b'A';
    pub const ROLL_CALL: u8 = b'G';
    pub const MULTICAST: u8 = b'N';
    pub const SWITCH: u8 = b'W';
    pub const TENTATIVE: u8 = b'T';
    pub const CONFIRMATION: u8 = b'F';
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the reply does not come from the client port of a node")]
pub struct InvalidFrame;

const HEADER_BYTES: usize = 5;
const REJECTION_BYTES_MAX: usize = 4 << 10;

/// Returns just a frame header, so that a large body can be sent without copying it.
pub fn header(kind: u8, body_bytes: usize) -> [u8; HEADER_BYTES] {
    let length = u32::try_from(body_bytes).expect("a reply is smaller than 4 GiB");
    let mut header = [kind; HEADER_BYTES];
    header[1..].copy_from_slice(&length.to_le_bytes());
    header
}

/// Returns the total length of the frame that begins with `start`, or `None` if its header is
/// incomplete.
pub fn frame_bytes(start: &[u8]) -> Option<usize> {
    Some(HEADER_BYTES + start.get(1..)?.try_get_u32_le().ok()? as usize)
}

/// Splits a buffer of complete frames. Each item includes its header.
pub fn split_frames(mut frames: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = frame_bytes(frames)?;
        frames.split_off(..length)
    })
}

/// Writes a command as RESP.
pub fn put_command<'a>(out: &mut impl BufMut, words: impl ExactSizeIterator<Item = &'a [u8]>) {
    put_length(out, b'*', words.len());
    for word in words {
        put_length(out, b'$', word.len());
        out.put_slice(word);
        out.put_slice(b"\r\n");
    }
}

fn put_length(out: &mut impl BufMut, marker: u8, length: usize) {
    out.put_u8(marker);
    out.put_slice(itoa::Buffer::new().format(length).as_bytes());
    out.put_slice(b"\r\n");
}

fn encode(value: &impl BorshSerialize) -> Vec<u8> {
    borsh::to_vec(value).expect("no list has 2^32 items")
}

impl Chunk {
    /// Appends a command to [`Chunk::further`], storing its [encoded](Command::encoded) form as one
    /// word.
    pub fn push(&mut self, command: Command<'_>) {
        put_word(&mut self.further, command.encoded());
    }
}

impl Request {
    pub fn put(&self, out: &mut impl BufMut) {
        put_command(out, [NAME, &encode(self)].into_iter());
    }

    /// Decodes a gateway request. Returns `None` if `command` is not a valid one.
    pub fn read(command: Command<'_>) -> Option<Request> {
        if command.len() != 2 || command.name() != NAME {
            return None;
        }
        let mut body = command.words_after(1).next()?;
        let request = decode(&mut body)?;
        // Tolerate trailing bytes in requests that carry a version: a newer gateway may send
        // additional fields, and the node must still be able to read the version.
        let has_version = matches!(request, Request::Status { .. } | Request::Upstream { .. });
        (has_version || body.is_empty()).then_some(request)
    }
}

impl<'a> Frame<'a> {
    pub fn put(&self, out: &mut impl BufMut) {
        let (kind, head, rest): (u8, Vec<u8>, &[u8]) = match self {
            Frame::Reply(bytes) => (kind::REPLY, Vec::new(), bytes),
            Frame::Executed(bytes) => (kind::EXECUTED, Vec::new(), bytes),
            Frame::End => (kind::END, Vec::new(), b""),
            Frame::Unknown => (kind::UNKNOWN, Vec::new(), b""),
            Frame::Blocked(command) => (kind::BLOCKED, Vec::new(), command.encoded()),
            Frame::Postponed => (kind::POSTPONED, Vec::new(), b""),
            Frame::Push(bytes) => (kind::PUSH, Vec::new(), bytes),
            Frame::Message(position, bytes) => (kind::MESSAGE, encode(position), bytes),
            Frame::Position(position) => (kind::POSITION, encode(position), b""),
            Frame::Close => (kind::CLOSE, Vec::new(), b""),
            Frame::Status(status) => (kind::STATUS, status.encode(), b""),
            Frame::RollCall(reports) => (kind::ROLL_CALL, encode(reports), b""),
            Frame::Multicast { tokens, frame } => {
                let mut inner = Vec::new();
                frame.put(&mut inner);
                (kind::MULTICAST, inner, tokens.as_flattened())
            }
            Frame::Switch => (kind::SWITCH, Vec::new(), b""),
            Frame::Tentative(it) => (kind::TENTATIVE, encode(it), b""),
            Frame::Confirmation(it) => (kind::CONFIRMATION, encode(it), b""),
            Frame::Rejection(line) => return out.put_slice(line),
        };
        out.put_slice(&header(kind, head.len() + rest.len()));
        out.put_slice(&head);
        out.put_slice(rest);
    }

    /// Removes the first frame from `input`. Returns `None` if it is incomplete.
    pub fn take(input: &mut &'a [u8]) -> Result<Option<Frame<'a>>, InvalidFrame> {
        let mut rest = *input;
        let Ok(kind) = rest.try_get_u8() else { return Ok(None) };
        // Fail immediately on an unknown kind, because the length that follows is meaningless.
        let read: fn(&'a [u8]) -> Option<Frame<'a>> = match kind {
            kind::REPLY => |body| Some(Frame::Reply(body)),
            kind::EXECUTED => |body| Some(Frame::Executed(body)),
            kind::END => |_| Some(Frame::End),
            kind::UNKNOWN => |_| Some(Frame::Unknown),
            kind::BLOCKED => |body| Some(Frame::Blocked(Command::decode(body))),
            kind::POSTPONED => |_| Some(Frame::Postponed),
            kind::PUSH => |body| Some(Frame::Push(body)),
            kind::MESSAGE => |mut body| Some(Frame::Message(decode(&mut body)?, body)),
            kind::POSITION => |mut body| decode(&mut body).map(Frame::Position),
            kind::CLOSE => |_| Some(Frame::Close),
            kind::STATUS => |body| Status::decode(body).map(Frame::Status),
            kind::ROLL_CALL => |mut body| decode(&mut body).map(Frame::RollCall),
            kind::MULTICAST => Frame::read_multicast,
            kind::SWITCH => |_| Some(Frame::Switch),
            kind::TENTATIVE => |mut body| decode(&mut body).map(Frame::Tentative),
            kind::CONFIRMATION => |mut body| decode(&mut body).map(Frame::Confirmation),
            b'-' => return Frame::take_rejection(input),
            _ => return Err(InvalidFrame),
        };
        let Ok(length) = rest.try_get_u32_le() else { return Ok(None) };
        let Some(body) = rest.split_off(..length as usize) else { return Ok(None) };
        *input = rest;
        read(body).map(Some).ok_or(InvalidFrame)
    }

    fn read_multicast(mut body: &'a [u8]) -> Option<Frame<'a>> {
        if !matches!(*body.first()?, kind::MESSAGE | kind::POSITION | kind::SWITCH) {
            return None;
        }
        let frame = Box::new(Frame::take(&mut body).ok()??);
        let (tokens, []) = body.as_chunks() else { return None };
        Some(Frame::Multicast { tokens, frame })
    }

    fn take_rejection(input: &mut &'a [u8]) -> Result<Option<Frame<'a>>, InvalidFrame> {
        match input.iter().position(|byte| *byte == b'\n') {
            Some(end) => Ok(input.split_off(..=end).map(Frame::Rejection)),
            None if input.len() > REJECTION_BYTES_MAX => Err(InvalidFrame),
            None => Ok(None),
        }
    }
}

/// Decodes a value and leaves any trailing bytes in `body`, so that later releases can add fields.
fn decode<T: BorshDeserialize>(body: &mut &[u8]) -> Option<T> {
    T::deserialize(body).ok()
}

#[cfg(test)]
mod tests;
