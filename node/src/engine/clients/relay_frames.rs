//! Encodes the requests that a follower passes on to the leader for Redis clients without cluster
//! support, and the leader's answers.
//!
//! Each request and each answer is a frame: the length of its content as a `u32`, then the content.
//! Each client has its own connection to the leader, for its requests and for the answers in the
//! same order. After the answer "not executed", the leader executes no later request of this
//! connection, so the follower can send them all to the next leader.

use std::collections::VecDeque;

use bytes::{Buf, Bytes, BytesMut};
use paxos::NodeId;

use super::{ClientRequest, HeldRequest, OwnedCommand};
use crate::command;
use crate::engine::arguments::{Arguments, LONG_BYTES, Part, take_argument};
use crate::engine::transactions::Exec;
use crate::resp::Reply;
use crate::wire::{Input, Out, WireError};

#[derive(Debug, Default)]
pub struct PassedOn {
    leader: Option<NodeId>,
    pub requests: VecDeque<HeldRequest>,
    /// Whether the client already has a part of the reply to the oldest request. Then this request
    /// must not be sent to another leader.
    pub has_part: bool,
}

impl PassedOn {
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// The leader to which the unanswered requests were sent.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader.filter(|_| !self.requests.is_empty())
    }

    pub fn push(&mut self, leader: NodeId, held: HeldRequest) {
        assert!(
            self.is_empty() || self.leader == Some(leader),
            "all unanswered requests of a client must have been sent to the same leader"
        );
        self.leader = Some(leader);
        self.requests.push_back(held);
    }

    /// Removes and returns the oldest request, because the leader has answered it.
    pub fn pop(&mut self) -> Option<HeldRequest> {
        self.has_part = false;
        self.requests.pop_front()
    }

    pub fn has_watch(&self) -> bool {
        self.requests.iter().any(|held| matches!(held.request, ClientRequest::Watch(_)))
    }

    /// Returns true if no other leader may get these requests: one of them may have had an effect,
    /// or the client already has a part of its reply.
    pub fn is_final(&self) -> bool {
        self.has_part || self.requests.iter().any(|held| held.request.may_write())
    }
}

#[derive(Debug, PartialEq)]
pub enum RelayAnswer {
    /// The complete reply.
    Reply(Reply),
    /// A part of a long reply, in the encoding of the client.
    Part { bytes: Bytes, is_last: bool },
    /// Neither this request nor any later one on the same connection was executed.
    NotExecuted,
}

const LENGTH_BYTES: usize = 4;
/// Maximum memory that is reserved for a frame because of its announced length.
const RESERVED_BYTES_MAX: usize = 16 << 20;
/// Maximum depth of nested lists in a reply. No command returns deeper ones.
const DEPTH_MAX: usize = 16;

/// Writes a frame: its length, then the bytes that `put` writes.
fn put_frame(out: &mut Vec<u8>, put: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.u32(0);
    put(out);
    let length =
        u32::try_from(out.len() - start - LENGTH_BYTES).expect("a frame is smaller than 4 GiB");
    out[start..start + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
}

/// Removes the next complete frame from the received bytes and returns its content.
pub fn take_frame(received: &mut BytesMut) -> Option<Bytes> {
    let length = u32::from_le_bytes(*received.first_chunk::<LENGTH_BYTES>()?) as usize;
    let missing_bytes = (LENGTH_BYTES + length).saturating_sub(received.len());
    if missing_bytes > 0 {
        // Reserve memory for many bytes at once, so that they are not copied again and again. The
        // kernel provides this memory only when bytes are written to it.
        received.reserve(missing_bytes.min(RESERVED_BYTES_MAX));
        return None;
    }
    received.advance(LENGTH_BYTES);
    let frame = received.split_to(length).freeze();
    if received.is_empty() && length > LONG_BYTES {
        // An empty buffer would keep the memory of the long frame.
        *received = BytesMut::new();
    }
    Some(frame)
}

/// Returns the frame of a request, in parts.
pub fn request_frame(request: &ClientRequest) -> Vec<Part> {
    let (kind, words) = match request {
        ClientRequest::Command(command) => (0, vec![command.arguments.clone()]),
        ClientRequest::Watch(keys) => (1, vec![keys.clone()]),
        ClientRequest::Exec(exec) => (2, exec.log_command().0),
        ClientRequest::Unwatch(_) => unreachable!("UNWATCH is never passed on to the leader"),
    };
    let words_bytes = match request {
        ClientRequest::Command(command) => command.payload_bytes(),
        _ => words.iter().map(Arguments::payload_bytes).sum(),
    };
    let mut head = Vec::new();
    head.count(1 + words_bytes);
    head.u8(kind);
    std::iter::once(Part::Bytes(head.into())).chain(words.into_iter().map(Part::from)).collect()
}

/// Decodes a request. The inner result is an error for the client if its command is invalid.
pub fn take_request(frame: Bytes) -> Result<Result<ClientRequest, Reply>, WireError> {
    let mut input = Input::new(frame);
    let kind = input.u8("kind of request")?;
    let arguments = take_arguments(input.rest())?;
    let is_empty = arguments.buffer().is_empty();
    match kind {
        0 if !is_empty => Ok(check_command(&arguments).map(ClientRequest::Command)),
        1 if !is_empty => Ok(Ok(ClientRequest::Watch(arguments))),
        2 => Exec::of_log_command(&arguments.slices())
            .map(|exec| Ok(ClientRequest::Exec(Box::new(exec))))
            .ok_or(WireError::UnknownKind { what: "transaction", value: kind }),
        value => Err(WireError::UnknownKind { what: "kind of request", value }),
    }
}

fn check_command(arguments: &Arguments) -> Result<OwnedCommand, Reply> {
    let argv = arguments.slices();
    let spec = command::check(&argv)?;
    command::check_size(spec, &argv)?;
    command::validate(spec, &argv)?;
    if !spec.is_data() {
        // The other node passes on only data commands. So it runs another release, in which this is
        // a data command.
        return Err(Reply::error(
            "ERR the leader runs another release, which does not support this command: install the \
             same release on all nodes",
        ));
    }
    Ok(OwnedCommand::new(&argv, arguments))
}

/// Checks the arguments, but does not copy them.
fn take_arguments(payload: Bytes) -> Result<Arguments, WireError> {
    let mut rest = &payload[..];
    while !rest.is_empty() {
        let count = rest.len();
        take_argument(&mut rest).ok_or(WireError::LeftOver { count })?;
    }
    Ok(Arguments::Payload(payload))
}

pub(super) fn put_not_executed(out: &mut Vec<u8>) {
    put_frame(out, |out| out.u8(0));
}

pub(super) fn put_reply(out: &mut Vec<u8>, reply: &Reply) {
    put_frame(out, |out| {
        out.u8(1);
        put_value(out, reply);
    });
}

pub(super) fn part_frame(part: &[u8], is_last: bool) -> Vec<u8> {
    let mut frame = Vec::with_capacity(LENGTH_BYTES + 1 + part.len());
    put_frame(&mut frame, |out| {
        out.u8(if is_last { 3 } else { 2 });
        out.bytes(part);
    });
    frame
}

fn put_value(out: &mut Vec<u8>, reply: &Reply) {
    let blob = |out: &mut Vec<u8>, kind, bytes: &[u8]| {
        out.u8(kind);
        out.blob(bytes);
    };
    let list = |out: &mut Vec<u8>, kind, items: &[Reply]| {
        out.u8(kind);
        out.count(items.len());
        items.iter().for_each(|item| put_value(out, item));
    };
    match reply {
        Reply::Simple(line) => blob(out, 0, line.as_bytes()),
        Reply::Error(line) => blob(out, 1, line.as_bytes()),
        Reply::Integer(value) => {
            out.u8(2);
            out.u64(*value as u64);
        }
        Reply::Bulk(bytes) => blob(out, 3, bytes),
        Reply::Null => out.u8(4),
        Reply::NullArray => out.u8(5),
        Reply::Array(items) => list(out, 6, items),
        Reply::Set(items) => list(out, 7, items),
        Reply::Map(pairs) => {
            out.u8(8);
            out.count(pairs.len());
            for (key, value) in pairs {
                put_value(out, key);
                put_value(out, value);
            }
        }
        Reply::Verbatim(words) => blob(out, 3, words.as_bytes()),
    }
}

pub fn take_answer(frame: Bytes) -> Result<RelayAnswer, WireError> {
    let mut input = Input::new(frame);
    match input.u8("kind of answer")? {
        0 => Ok(RelayAnswer::NotExecuted),
        1 => take_value(&mut input, DEPTH_MAX).map(RelayAnswer::Reply),
        kind @ (2 | 3) => Ok(RelayAnswer::Part { bytes: input.rest(), is_last: kind == 3 }),
        value => Err(WireError::UnknownKind { what: "kind of answer", value }),
    }
}

fn take_value(input: &mut Input, depth_left: usize) -> Result<Reply, WireError> {
    let kind = input.u8("kind of reply")?;
    let unknown = WireError::UnknownKind { what: "kind of reply", value: kind };
    let Some(depth_left) = depth_left.checked_sub(1) else { return Err(unknown) };
    let text = |input: &mut Input| {
        input.blob("text").map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
    };
    let items = |input: &mut Input, each: usize| {
        let count = input.u32("number of items")? as usize * each;
        // Each item takes at least one byte, so there cannot be more items than bytes.
        let mut items = Vec::with_capacity(count.min(input.remaining()));
        for _ in 0..count {
            items.push(take_value(input, depth_left)?);
        }
        Ok::<_, WireError>(items)
    };
    Ok(match kind {
        0 => Reply::Simple(text(input)?.into()),
        1 => Reply::Error(text(input)?.into()),
        2 => Reply::Integer(input.u64("integer")? as i64),
        3 => Reply::Bulk(input.blob("bulk")?),
        4 => Reply::Null,
        5 => Reply::NullArray,
        6 => Reply::Array(items(input, 1)?),
        7 => Reply::Set(items(input, 1)?),
        8 => {
            let mut flat = items(input, 2)?.into_iter();
            let pairs = std::iter::from_fn(|| Some((flat.next()?, flat.next()?)));
            Reply::Map(pairs.collect())
        }
        _ => return Err(unknown),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::arguments::copy_parts;

    fn words(line: &str) -> Arguments {
        let words: Vec<&str> = line.split(' ').collect();
        Arguments::new(&words, &Arguments::default())
    }

    fn answer_of(bytes: &[u8]) -> Result<RelayAnswer, WireError> {
        let mut received = BytesMut::from(bytes);
        take_answer(take_frame(&mut received).expect("a whole frame"))
    }

    #[test]
    fn replies_arrive_as_they_were() {
        let replies = [
            Reply::OK,
            Reply::error("ERR no"),
            Reply::Integer(-7),
            Reply::bulk([0, 255, b'\r', b'\n']),
            Reply::Null,
            Reply::NullArray,
            Reply::Array(vec![Reply::Array(vec![]), Reply::Null]),
            Reply::Set(vec![Reply::status("x")]),
            Reply::Map(vec![(Reply::bulk("len"), Reply::Integer(2))]),
        ];
        for reply in replies {
            let mut out = Vec::new();
            put_reply(&mut out, &reply);
            assert_eq!(answer_of(&out), Ok(RelayAnswer::Reply(reply)));
        }
        let mut out = Vec::new();
        put_not_executed(&mut out);
        assert_eq!(answer_of(&out), Ok(RelayAnswer::NotExecuted));
    }

    #[test]
    fn requests_arrive_as_they_were_also_in_pieces() {
        let command = OwnedCommand::new(&[b"SET", b"k", b"v"], &Arguments::default());
        let sent = [ClientRequest::Command(command), ClientRequest::Watch(words("a b"))];
        let mut out = Vec::new();
        copy_parts(&mut sent.iter().flat_map(request_frame).collect(), &mut out, usize::MAX);
        let mut received = BytesMut::new();
        let mut requests = Vec::new();
        for byte in out {
            received.extend_from_slice(&[byte]);
            while let Some(frame) = take_frame(&mut received) {
                requests.push(take_request(frame).expect("our own").expect("valid"));
            }
        }
        let [ClientRequest::Command(command), ClientRequest::Watch(keys)] = &requests[..] else {
            panic!("{requests:?}");
        };
        assert_eq!(command.arguments.slices()[..], [b"SET", &b"k"[..], b"v"]);
        assert_eq!(keys.slices()[..], [b"a", b"b"]);
    }

    #[test]
    fn memory_of_a_long_frame_is_freed() {
        let value = Bytes::from(vec![b'v'; 1 << 20]);
        let command = OwnedCommand::new(&[&value], &Arguments::default());
        let mut received = BytesMut::new();
        let mut parts = request_frame(&ClientRequest::Command(command)).into();
        copy_parts(&mut parts, &mut received, usize::MAX);
        assert!(take_frame(&mut received).is_some_and(|frame| frame.len() > 1 << 20));
        assert_eq!(received.capacity(), 0);
    }

    #[test]
    fn damaged_frames_are_refused() {
        let mut out = Vec::new();
        put_reply(&mut out, &Reply::Array(vec![Reply::bulk("value"), Reply::OK]));
        let frame = Bytes::from(out.split_off(LENGTH_BYTES));
        for cut in 0..frame.len() {
            assert!(take_answer(frame.slice(..cut)).is_err(), "cut at {cut}");
        }
        let nested = [vec![1], [6, 1, 0, 0, 0].repeat(100), vec![4]].concat();
        assert!(take_answer(nested.into()).is_err());
        assert!(take_answer(Bytes::from_static(&[1, 6, 255, 255, 255, 255])).is_err());
        for bad in [&[][..], &[0], &[1], &[2], &[2, 1, 0, 0, 0, b'x'], &[9], &[0, 9, 0, 0, 0, 1]] {
            assert!(take_request(Bytes::copy_from_slice(bad)).is_err(), "{bad:?}");
        }
    }
}
