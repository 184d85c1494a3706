//! The protocol between gateways and nodes. A gateway may be older than its cluster.

use store::resp::CommandBuf;
use store::resp::gateway::{
    BallotId, Capabilities, Chunk, ChunkId, Confirmation, Frame, GatewayReport, MulticastId, NAME,
    Placement, Position, Request, Resumption, Roster, SessionId, Status, Tentative, UpstreamKind,
    VERSION,
};

use super::golden;

const POSITION: Position = Position { slot: 7, index: 2 };

fn requests() -> [(&'static str, Request); 7] {
    let id = ChunkId { session: SessionId(0x0102), number: 3 };
    let mut chunk = Chunk { id, waited_ms: 4, further: Vec::new() };
    chunk.push(CommandBuf::of(["GET", "k"]).as_command());
    let names = ["channel", "pattern", "shard"].map(|name| vec![name.into()]);
    [
        ("ask_status", Request::Status { version: VERSION, with_commands: true }),
        (
            "link",
            Request::Upstream {
                version: VERSION,
                cluster_uuid: "c1".to_owned(),
                kind: UpstreamKind::Own(None),
            },
        ),
        ("open", Request::Open(id.session)),
        ("chunk", Request::Chunk(chunk)),
        ("settle", Request::Settle(id)),
        ("break_watch", Request::BreakWatch),
        ("resume", Request::Resume(Resumption { position: POSITION, seen_count: 1, names })),
    ]
}

#[test]
fn gateway_protocol_keeps_its_format() {
    let status = Status {
        cluster_uuid: "c1".to_owned(),
        cluster_name: "demo".to_owned(),
        node: 2,
        serves: true,
        leads: false,
        is_open: true,
        command_bytes_max: 1 << 20,
        members: vec![(2, "10.0.0.2:6379".to_owned())],
        repeatable: vec!["get".to_owned()],
        shareable: Vec::new(),
        capabilities: Capabilities::default(),
        pops: Vec::new(),
        roster: None,
        learners: Vec::new(),
    };
    let pop = CommandBuf::of(["BLPOP", "k", "0"]);
    let mut today = Vec::new();
    for (name, request) in requests() {
        let mut bytes = Vec::new();
        request.put(&mut bytes);
        today.push((name, bytes));
    }
    for (name, frame) in [
        ("reply", Frame::Reply(b"+OK\r\n")),
        ("executed", Frame::Executed(b"+OK\r\n")),
        ("end", Frame::End),
        ("unknown", Frame::Unknown),
        ("blocked", Frame::Blocked(pop.as_command())),
        ("push", Frame::Push(b"+line\r\n")),
        ("message", Frame::Message(POSITION, b"text")),
        ("position", Frame::Position(POSITION)),
        ("close", Frame::Close),
        ("status", Frame::Status(Box::new(status))),
        ("refusal", Frame::Rejection(b"-ERR no\r\n")),
    ] {
        let mut bytes = Vec::new();
        frame.put(&mut bytes);
        today.push((name, bytes));
    }
    let place = "VERSION in node/resp/src/gateway.rs";
    golden::check(&format!("gateway-{VERSION}.hex"), place, &golden::lines(today));
}

#[test]
fn only_requests_with_a_version_may_have_unknown_fields() {
    for (name, request) in requests() {
        let longer = borsh::to_vec(&(&request, "of tomorrow")).unwrap();
        let read = Request::read(CommandBuf::of([NAME, &longer]).as_command());
        assert_eq!(read, matches!(name, "ask_status" | "link").then_some(request));
    }
}

#[test]
fn messages_for_shared_upstreams_keep_their_format() {
    let upstream =
        |kind| Request::Upstream { version: VERSION, cluster_uuid: "c".to_owned(), kind };
    let id = ChunkId { session: SessionId(2), number: 3 };
    for (request, hex) in [
        (upstream(UpstreamKind::Own(None)), "01010001000000630100"),
        (
            upstream(UpstreamKind::Own("10.0.0.9:7".parse().ok())),
            "01010001000000630101000a0000090700",
        ),
        (upstream(UpstreamKind::Shared), "010100010000006302"),
        (
            Request::SettlePart { id, indexes: 4..6 },
            "070200000000000000000000000000000003000000000000000400000006000000",
        ),
        (Request::PutBack { id, index: 4 }, "1202000000000000000000000000000000030000000000000004"),
        (
            Request::Blocks(Chunk { id, waited_ms: 4, further: vec![9] }),
            "0802000000000000000000000000000000030000000000000004000000000000000100000009",
        ),
    ] {
        let bytes = borsh::to_vec(&request).unwrap();
        assert_eq!(golden::hex(&bytes), hex);
        assert_eq!(Request::read(CommandBuf::of([NAME, &bytes]).as_command()), Some(request));
    }
    let status =
        Status { capabilities: Capabilities::BLOCKS, pops: vec!["p".into()], ..Status::default() };
    for (frame, hex) in [
        (Frame::Postponed, "4c00000000".to_owned()),
        (
            Frame::Status(Box::new(status)),
            format!("412d000000{}02010000000100000070", "00".repeat(35)),
        ),
    ] {
        let mut bytes = Vec::new();
        frame.put(&mut bytes);
        assert_eq!(golden::hex(&bytes), hex);
    }
}

#[test]
fn messages_about_the_placement_of_clients_keep_their_format() {
    let placement = Placement { nodes: vec![2], displaced_count: 3 };
    for (request, hex) in [
        (Request::Report(placement.clone()), "09010000000200000003000000"),
        (Request::RollCall, "0a"),
        (Request::Age { ms: 4 }, "0b0400000000000000"),
        (Request::Release, "0d"),
    ] {
        assert_eq!(golden::hex(&borsh::to_vec(&request).unwrap()), hex);
    }
    let roster = Roster { has_direct_clients: true, connected: vec![2], absent: vec![3] };
    let report = GatewayReport { host: "h".into(), placement, is_trusted: true, is_silent: false };
    for (frame, hex) in [
        (
            Frame::Status(Box::new(Status { roster: Some(roster), ..Status::default() })),
            format!("4139000000{}0101000000020000000100000003000000", "00".repeat(40)),
        ),
        (
            Frame::RollCall(vec![report]),
            "47170000000100000001000000680100000002000000030000000100".to_owned(),
        ),
    ] {
        let mut bytes = Vec::new();
        frame.put(&mut bytes);
        assert_eq!(golden::hex(&bytes), hex);
    }
}

#[test]
fn messages_for_multicast_connections_keep_their_format() {
    let (id, token) = (MulticastId(2), [7; 8]);
    for (request, hex) in [
        (Request::Multicast(id), "0e02000000000000000000000000000000"),
        (Request::Join { id, token }, "0f020000000000000000000000000000000707070707070707"),
        (Request::Leave, "10"),
        (Request::Acknowledge { bytes: 3 }, "1103000000"),
    ] {
        assert_eq!(golden::hex(&borsh::to_vec(&request).unwrap()), hex);
    }
    let multicast = Frame::Multicast { tokens: &[token], frame: Box::new(Frame::Switch) };
    let mut bytes = Vec::new();
    multicast.put(&mut bytes);
    assert_eq!(golden::hex(&bytes), "4e0d00000057000000000707070707070707");
    assert_eq!(Frame::take(&mut &bytes[..]), Ok(Some(multicast)));
}

#[test]
fn messages_for_read_rounds_keep_their_format() {
    for (request, hex) in [
        (Request::AllowTentative(Some(2)), "13010200000000000000"),
        (Request::Rounds { cluster_uuid: "c".to_owned() }, "140100000063"),
        (Request::Confirm(2), "150200000000000000"),
    ] {
        assert_eq!(golden::hex(&borsh::to_vec(&request).unwrap()), hex);
    }
    let (round, ballot, ballot_hex) = (2, BallotId(5), format!("05{}", "00".repeat(15)));
    for (frame, hex) in [
        (
            Frame::Tentative(Tentative { round, ballot, needed_count: 1 }),
            format!("541c0000000200000000000000{ballot_hex}01000000"),
        ),
        (
            Frame::Confirmation(Confirmation { round, node: 3, ballot: Some(ballot) }),
            format!("461d00000002000000000000000300000001{ballot_hex}"),
        ),
    ] {
        let mut bytes = Vec::new();
        frame.put(&mut bytes);
        assert_eq!(golden::hex(&bytes), hex);
        assert_eq!(Frame::take(&mut &bytes[..]), Ok(Some(frame)));
    }
}
