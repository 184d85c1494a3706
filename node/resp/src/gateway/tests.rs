//! Tests the encoding of frames, and the addresses that operators see.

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
            capabilities: Capabilities::BLOCKS,
            pops: vec!["brpop".into()],
            ..Status::default()
        })),
        Frame::Status(Box::new(Status { roster: Some(Roster::default()), ..Status::default() })),
        Frame::Status(Box::new(Status {
            roster: Some(Roster::default()),
            learners: vec![4],
            ..Status::default()
        })),
        Frame::RollCall(vec![GatewayReport::default()]),
        Frame::Multicast {
            tokens: &[[1; 8], [2; 8]],
            frame: Frame::Message(position, b"a").into(),
        },
        Frame::Switch,
        Frame::Rejection(b"-ERR no\r\n"),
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
fn client_on_loopback_is_shown_with_the_ip_of_its_gateway() {
    for (seen, shown) in [
        ("127.0.0.1:7", "10.0.0.5:7"),
        ("[::1]:7", "10.0.0.5:7"),
        ("[::ffff:127.0.0.1]:7", "10.0.0.5:7"),
        ("10.0.0.9:7", "10.0.0.9:7"),
    ] {
        let address = UpstreamKind::Own(seen.parse().ok()).client_address("10.0.0.5:4711");
        assert_eq!(address.as_deref(), Some(shown));
    }
}

#[test]
fn greeting_from_another_protocol_is_rejected_immediately() {
    for greeting in ["HTTP/1.1 400", "SSH-2.0", "+OK\r\n", "\x15\x03\x03"] {
        assert_eq!(Frame::take(&mut greeting.as_bytes()), Err(InvalidFrame));
    }
}

#[test]
fn heartbeat_with_an_obstacle_is_still_a_status_request() {
    for obstacle in [None, Some(2)] {
        let mut bytes = Vec::new();
        put_heartbeat(&mut bytes, false, obstacle);
        let mut parser = crate::RequestParser::default();
        let parsed = parser.parse(&bytes, &crate::RequestLimits::authenticated(1 << 20));
        let command = parsed.unwrap().unwrap().command;
        let request = Request::Status { version: VERSION, with_commands: false };
        assert_eq!((Request::read(command), obstacle_in(command)), (Some(request), obstacle));
    }
}
