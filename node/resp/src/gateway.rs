//! What a gateway and a node say to each other at the client port.
//!
//! A *link* is a connection from a gateway to a node, for one client or for several. The gateway passes on
//! the commands of the clients, and puts its own [`Request`]s between them. The node sends only [`Frame`]s. So the gateway
//! parses no reply, and no script can imitate a word of the node.
//!
//! If a node cannot serve, it ends its links instead of refusing their commands. It also ends a link that
//! sends a write outside a [`Chunk`], and executes nothing from this write on.

use std::net::SocketAddr;
use std::ops::Range;

use borsh::io::{self, Read, Write};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::{Buf, BufMut};

use super::command::{Command, put_word};

/// The name of the command that carries a [`Request`] as its only argument.
pub const NAME: &[u8] = b"GATEWAY";
/// A node serves the gateways of this version and of all earlier ones, because they are updated after
/// the cluster. It answers a request for a newer version with a [`Frame::Refusal`].
pub const VERSION: u16 = 1;
/// The client name of a shared link, for operators. Only nodes of release 0.2 act on it, because they
/// know no [`LinkKind`].
pub const SHARED_LINK_NAME: &str = "gateway-shared";
/// The shortest timeout that is expected of a client. A client that has only finished sending closes sooner.
pub const TIMED_OUT_US: u64 = 100_000;
/// Limits for [`Chunk::further`].
pub const FURTHER_COUNT_MAX: usize = 511;
pub const FURTHER_BYTES_MAX: usize = 256 << 10;

/// A random number that only its gateway and the nodes know. No command, log or page may show it,
/// because it gives access to the replies of the session.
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

/// The store executes a chunk only if its session exists, and has seen only lower numbers. A gateway
/// sends no number twice. The first number is 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ChunkId {
    pub session: SessionId,
    pub number: u64,
}

/// Numbers the next command of the link, which may be any command. All earlier commands are answered.
///
/// The answer is a [`Frame::Executed`] for each command that the store has executed, and then
/// [`Frame::End`]. The node may end a chunk behind any command. The gateway then sends the rest again.
/// A transaction among the further commands gets a frame for each command from `MULTI` to `EXEC`, or none.
/// `End` alone means that the store has executed nothing, because the session is gone or the number is void.
///
/// If the first command needs no log entry, is refused or times out, the answer is one [`Frame::Reply`].
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Chunk {
    pub id: ChunkId,
    /// How long the first command has waited since it was first sent. It shortens a blocking timeout.
    pub waited_ms: u64,
    /// The commands that the client has sent behind the first one. See [`Chunk::push`].
    pub further: Vec<u8>,
}

/// The place of a published message in the log. It is equal on all nodes.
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

/// The subscriptions of a client, and the first message that it may lack.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Resumption {
    pub position: Position,
    /// How many frames of the message at `position` the client has. Each matching pattern adds a frame.
    pub seen_count: u32,
    /// Channels, patterns and shard channels.
    pub names: [Vec<Vec<u8>>; 3],
}

/// Whose commands a link carries. It is the last field of [`Request::Link`], where older nodes ignore it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkKind {
    /// The gateway is older than release 0.3, and knows no [`Frame::Postponed`].
    #[default]
    Unstated,
    /// The link of one client, with the address at which the gateway sees it.
    Own(Option<SocketAddr>),
    /// The commands of a chunk come from several clients.
    Shared,
}

impl LinkKind {
    /// Returns the address of the client for an operator. A loopback address names no machine, so it gets
    /// the host of `link_address`.
    pub fn program_address(self, link_address: &str) -> Option<String> {
        let LinkKind::Own(Some(mut address)) = self else { return None };
        if address.ip().to_canonical().is_loopback()
            && let Ok(link) = link_address.parse::<SocketAddr>()
        {
            address.set_ip(link.ip());
        }
        Some(address.to_string())
    }
}

impl BorshSerialize for LinkKind {
    fn serialize<W: Write>(&self, out: &mut W) -> io::Result<()> {
        match self {
            LinkKind::Unstated => Ok(()),
            LinkKind::Own(address) => (1_u8, address).serialize(out),
            LinkKind::Shared => out.write_all(&[2]),
        }
    }
}

impl BorshDeserialize for LinkKind {
    fn deserialize_reader<R: Read>(input: &mut R) -> io::Result<LinkKind> {
        Ok(match u8::deserialize_reader(input) {
            Ok(1) => LinkKind::Own(BorshDeserialize::deserialize_reader(input)?),
            Ok(2) => LinkKind::Shared,
            _ => LinkKind::Unstated,
        })
    }
}

/// These requests are not commands of the client. `MULTI`, subscriptions, `CLIENT REPLY`, `CLIENT CACHING`
/// and the rights to commands do not apply to them. `Open`, `Settle` and `Resume` need a login, and can
/// fail with an error in a [`Frame::Reply`].
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Request {
    /// The heartbeat, on a connection of its own. The answer is [`Frame::Status`].
    Status {
        version: u16,
        with_commands: bool,
    },
    /// Makes a new connection a link. It has no answer. A node of another cluster sends a refusal.
    Link {
        version: u16,
        cluster_uuid: String,
        kind: LinkKind,
    },
    /// Creates a session through the log. The answer is [`Frame::End`].
    Open(SessionId),
    Chunk(Chunk),
    /// Decides through the log about a chunk whose link has broken. If the store has executed the chunk,
    /// the answer repeats its frames. Otherwise its number becomes void, and the answer is [`Frame::End`].
    /// It is [`Frame::Unknown`] if the session is gone, or if this node lacks the replies.
    Settle(ChunkId),
    /// Acts like the change of a watched key. It has no answer.
    BreakWatch,
    /// Subscribes without confirmations. The answer is the missed messages and [`Frame::End`], or
    /// [`Frame::Unknown`] if this node lacks some of them.
    Resume(Resumption),
    /// Like `Settle`, but the answer has only the replies to the commands with these indexes.
    /// [`Frame::End`] alone means that none of them was executed. It needs [`Abilities::RELEASE_0_3`].
    SettlePart {
        id: ChunkId,
        indexes: Range<u32>,
    },
    /// A chunk that has only further commands, so that it can begin with `MULTI`. If it ends before its first
    /// command, the node *declines* it with a [`Frame::Reply`] that answers no command. The gateway then sends
    /// this command in another way. It needs [`Abilities::BLOCKS`].
    Blocks(Chunk),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Status {
    pub cluster_uuid: String,
    pub cluster_name: String,
    pub node: u32,
    pub serves: bool,
    pub leads: bool,
    /// Whether clients need no login.
    pub is_open: bool,
    pub command_bytes_max: u64,
    /// The id and the client address of each member.
    pub members: Vec<(u32, String)>,
    /// The commands that never write data and never block, such as `get` and `client|id`. Empty unless
    /// the request asks for them.
    pub repeatable: Vec<String>,
    /// The commands that clients with the same login, database and protocol may send on one link: writes
    /// that never block, and quick reads. Empty like `repeatable`, and at a node of release 0.1.
    #[borsh(skip)]
    pub shareable: Vec<String>,
    #[borsh(skip)]
    pub abilities: Abilities,
    /// The blocking commands that a shared link may send as [`Request::Blocks`]. The chunk ends before such a
    /// command if it would wait. Empty like `repeatable`.
    #[borsh(skip)]
    pub pops: Vec<String>,
}

/// The requests that a node understands within [`VERSION`]. A higher value includes the lower ones. A new
/// request does not raise `VERSION`, because nodes would refuse the gateway after their rollback.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Abilities(u8);

impl Abilities {
    /// Earlier releases announce nothing, which is the default value.
    pub const RELEASE_0_3: Abilities = Abilities(1);
    /// Store version 3 is in effect too.
    pub const BLOCKS: Abilities = Abilities(2);
}

impl Status {
    /// Leaves out the last fields if they are empty, like the releases that lack them.
    fn encode(&self) -> Vec<u8> {
        let mut bytes = encode(self);
        if self.abilities != Abilities::default() {
            bytes.extend(encode(&(&self.shareable, self.abilities.0, &self.pops)));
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
            status.abilities = Abilities(decode(&mut body)?);
            status.pops = decode(&mut body)?;
        }
        Some(status)
    }
}

/// Each frame has one byte for its kind, the length of its body as a little-endian u32, and its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    /// All bytes that answer one command. After `CLIENT REPLY OFF`, there are none.
    Reply(&'a [u8]),
    /// Like `Reply`, for the next command of a chunk.
    Executed(&'a [u8]),
    End,
    Unknown,
    /// The first command of the chunk has begun to wait for a key. This form of the command continues the
    /// wait at another node: it has an ID for each `$` of `XREAD`.
    Blocked(Command<'a>),
    /// The first command of the chunk is long, and waits for its dry run. Its number is still free. On a
    /// shared link, the node has dropped the further commands, so the gateway may send them again at once.
    Postponed,
    /// Bytes that answer no command and are no message: an invalidation, or a line of `MONITOR`.
    Push(&'a [u8]),
    Message(Position, &'a [u8]),
    /// The subscriber has all its messages below this position. The node sends it before the reply to
    /// each change of the subscriptions, and from time to time.
    Position(Position),
    /// The node closes this client on purpose, as for `CLIENT KILL`. So the client must not move.
    Close,
    Status(Box<Status>),
    /// An error line of RESP, without a header. It comes from a server that does not take the connection.
    Refusal(&'a [u8]),
}

/// The first byte of a [`Frame`]. No reply of RESP and no record of TLS begins with one of them.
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
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the answer does not come from the client port of a node")]
pub struct InvalidFrame;

const HEADER_BYTES: usize = 5;
const REFUSAL_BYTES_MAX: usize = 4 << 10;

/// Returns the header of a frame, for a long body that is not copied.
pub fn header(kind: u8, body_bytes: usize) -> [u8; HEADER_BYTES] {
    let length = u32::try_from(body_bytes).expect("a reply is smaller than 4 GiB");
    let mut header = [kind; HEADER_BYTES];
    header[1..].copy_from_slice(&length.to_le_bytes());
    header
}

/// Returns the length of the frame that begins with `start`, or `None` if its header is incomplete.
pub fn frame_bytes(start: &[u8]) -> Option<usize> {
    Some(HEADER_BYTES + start.get(1..)?.try_get_u32_le().ok()? as usize)
}

/// Splits whole frames. Each item includes its header.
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
    /// Adds a further command: its [encoded](Command::encoded) form, as one word.
    pub fn push(&mut self, command: Command<'_>) {
        put_word(&mut self.further, command.encoded());
    }
}

impl Request {
    pub fn put(&self, out: &mut impl BufMut) {
        put_command(out, [NAME, &encode(self)].into_iter());
    }

    /// Returns `None` if `command` is no valid request.
    pub fn read(command: Command<'_>) -> Option<Request> {
        if command.len() != 2 || command.name() != NAME {
            return None;
        }
        let mut body = command.words_after(1).next()?;
        let request = decode(&mut body)?;
        // A newer gateway may send more fields. The node must still learn its version.
        let has_version = matches!(request, Request::Status { .. } | Request::Link { .. });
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
            Frame::Refusal(line) => return out.put_slice(line),
        };
        out.put_slice(&header(kind, head.len() + rest.len()));
        out.put_slice(&head);
        out.put_slice(rest);
    }

    /// Removes the first frame from `input`. Returns `None` if it is incomplete.
    pub fn take(input: &mut &'a [u8]) -> Result<Option<Frame<'a>>, InvalidFrame> {
        let mut rest = *input;
        let Ok(kind) = rest.try_get_u8() else { return Ok(None) };
        // An unknown kind fails at once, because its length means nothing.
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
            b'-' => return Frame::take_refusal(input),
            _ => return Err(InvalidFrame),
        };
        let Ok(length) = rest.try_get_u32_le() else { return Ok(None) };
        let Some(body) = rest.split_off(..length as usize) else { return Ok(None) };
        *input = rest;
        read(body).map(Some).ok_or(InvalidFrame)
    }

    fn take_refusal(input: &mut &'a [u8]) -> Result<Option<Frame<'a>>, InvalidFrame> {
        match input.iter().position(|byte| *byte == b'\n') {
            Some(end) => Ok(input.split_off(..=end).map(Frame::Refusal)),
            None if input.len() > REFUSAL_BYTES_MAX => Err(InvalidFrame),
            None => Ok(None),
        }
    }
}

/// Leaves the bytes behind the value in `body`. So a later release can add fields.
fn decode<T: BorshDeserialize>(body: &mut &[u8]) -> Option<T> {
    T::deserialize(body).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CommandBuf;

    #[test]
    fn frame_is_read_only_when_it_is_complete() {
        let (position, pop) = (Position { slot: 7, index: 2 }, CommandBuf::of(["BLPOP", "k", "0"]));
        for frame in [
            Frame::Reply(b""),
            Frame::Executed(b"+OK\r\n"),
            Frame::End,
            Frame::Unknown,
            Frame::Postponed,
            Frame::Blocked(pop.as_command()),
            Frame::Push(b"+line\r\n"),
            Frame::Message(position, b"text"),
            Frame::Position(position),
            Frame::Close,
            Frame::Status(Box::default()),
            Frame::Status(Box::new(Status { shareable: vec!["get".into()], ..Status::default() })),
            Frame::Status(Box::new(Status {
                abilities: Abilities::BLOCKS,
                pops: vec!["brpop".into()],
                ..Status::default()
            })),
            Frame::Refusal(b"-ERR no\r\n"),
        ] {
            let mut bytes = Vec::new();
            frame.put(&mut bytes);
            for cut in 0..bytes.len() {
                assert_eq!(Frame::take(&mut &bytes[..cut]), Ok(None), "{frame:?}");
            }
            let mut input = &bytes[..];
            assert_eq!((Frame::take(&mut input), input.len()), (Ok(Some(frame)), 0));
        }
    }

    #[test]
    fn program_on_loopback_gets_the_host_of_its_gateway() {
        for (seen, shown) in [
            ("127.0.0.1:7", "10.0.0.5:7"),
            ("[::1]:7", "10.0.0.5:7"),
            ("[::ffff:127.0.0.1]:7", "10.0.0.5:7"),
            ("10.0.0.9:7", "10.0.0.9:7"),
        ] {
            let address = LinkKind::Own(seen.parse().ok()).program_address("10.0.0.5:4711");
            assert_eq!(address.as_deref(), Some(shown));
        }
    }

    #[test]
    fn greeting_of_another_server_is_invalid_at_once() {
        for greeting in ["HTTP/1.1 400", "SSH-2.0", "+OK\r\n", "\x15\x03\x03"] {
            assert_eq!(Frame::take(&mut greeting.as_bytes()), Err(InvalidFrame));
        }
    }
}
