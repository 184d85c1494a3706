//! The formats that nodes exchange: frames, snapshot parts inside frames, and log entries with
//! batches of commands. Log entries are also stored in journals.

use bytes::Bytes;
use node::log::batch::{BatchBuilder, Mode};
use node::log::entry::{Entry, Head};
use node::log::order::BatchName;
use node::log::order::ProcessId;
use node::wire::{
    FRAME_BYTES_MAX, FileId, Frame, FrameDecoder, Hello, Lane, LeaderActivity, LeaderChanges,
    Pulse, Rejection, RejectionCode, Stats, TransferMessage, Versions, WIRE_VERSION,
    WIRE_VERSION_OLDEST, WireError,
};
use paxos::{Heartbeat, Message, NodeId, Pace, Slot};
use store::Limits;
use store::apply::{ChunkHead, ChunkKind, SessionAction};
use store::commands::LocalReply;
use store::resp::Reply;
use store::resp::gateway::{ChunkId, SessionId};

use super::golden;
use super::samples::{a_configuration, ballot, one_of_each, user_changes};

pub(crate) fn hello() -> Hello {
    Hello {
        versions: Versions { oldest: 3, newest: 3 },
        cluster: *b"\x00\x11\x22\x33\x44\x55\x66\x77\x88\x99\xaa\xbb\xcc\xdd\xee\xff",
        id: NodeId(2),
        incarnation: 0x0123_4567_89ab_cdef,
        to: NodeId(3),
        lane: Lane::Bulk,
        starts: 7,
        process: 0xfeed,
        previous_processes: [0xbeef, 0xcafe, 0, 0, 0, 0, 0, 0],
        promised: ballot(7),
        last_slot: Slot(12),
        store_version_newest: Some(3),
        leader_activity: Some(LeaderActivity { log_ms: 0x0102_0304_0506, ago_us: 0x0708 }),
    }
}

fn one_of_each_frame() -> Vec<(&'static str, Frame)> {
    let mut frames: Vec<_> = one_of_each(a_configuration())
        .into_iter()
        .map(|message| (message.kind(), Frame::Paxos(message)))
        .collect();
    let pulse = Pulse { node: NodeId(2), starts: 7, process: 0xcafe, number: 1_000, mark: 0xfeed };
    let heard = Pulse { node: NodeId(3), process: 0xbeef, ..pulse };
    let states = vec![(Slot(64), 1 << 100 | 7), (Slot(128), 9)];
    let file = FileId { below: Slot(9), bytes: 16, sum: 0x0102_0304_0506_0708_090a };
    let transfer = [
        ("offer", TransferMessage::Offer { file, first_kept: Slot(5) }),
        ("fetch", TransferMessage::Fetch { file, offset: 4, length: 12 }),
        ("part", TransferMessage::Part { file, offset: 4, bytes: "file's bytes".into() }),
        ("unusable", TransferMessage::Unusable(file)),
    ];
    frames.extend(transfer.map(|(name, message)| (name, Frame::Snapshot(message))));
    frames.extend([
        ("states", Frame::States(states)),
        ("keep_alive", Frame::KeepAlive),
        ("durable", Frame::Durable { promised: ballot(7), last_slot: Slot(12) }),
        ("pulse", Frame::Pulse { own: pulse, heard: vec![heard] }),
        ("hello", Frame::Hello(hello())),
        ("welcome", Frame::Welcome(hello())),
        (
            "refused",
            Frame::Rejected(Rejection::new(RejectionCode::WrongIncarnation, "who are you?")),
        ),
    ]);
    let leader_changes = LeaderChanges { ballot: ballot(7), count: 3 };
    frames.push(("figures", Frame::Stats(Stats { leader_changes, lag_slots: Some(12) })));
    for (name, pace) in [("pace", Pace::RoundTripUs(300)), ("resigned", Pace::Resigned)] {
        let heartbeat = Heartbeat { pace, ..Heartbeat::default() };
        frames.push((name, Frame::Paxos(Message::Heartbeat(heartbeat))));
    }
    frames
}

fn decode(bytes: &[u8]) -> Result<Frame, WireError> {
    let mut decoder = FrameDecoder::new(FRAME_BYTES_MAX);
    decoder.receive_buffer().extend_from_slice(bytes);
    decoder.next_frame().map(|frame| frame.expect("a complete frame"))
}

#[test]
fn frames_keep_their_format() {
    let today = one_of_each_frame();
    let today = today.iter().map(|(name, frame)| (*name, frame.clone().into_bytes(WIRE_VERSION)));
    let name = format!("wire-{WIRE_VERSION}.hex");
    golden::check(&name, "WIRE_VERSION in node/src/wire.rs", &golden::lines(today));
    for version in WIRE_VERSION_OLDEST..=WIRE_VERSION {
        let kept = golden::read_lines(&format!("wire-{version}.hex"));
        let expected = one_of_each_frame();
        assert_eq!(kept.len(), expected.len());
        for ((name, bytes), (expected_name, expected)) in kept.iter().zip(expected) {
            assert_eq!(name, expected_name);
            assert_eq!(*bytes, expected.clone().into_bytes(version), "{name} of version {version}");
            assert_eq!(decode(bytes), Ok(expected), "{name} of version {version}");
        }
    }
}

/// A node rejects any frame whose version is too new, and the error names that version. This
/// includes handshake frames, although real nodes never change the version of those.
#[test]
fn frame_with_the_next_version_is_rejected() {
    for (name, bytes) in golden::read_lines(&format!("wire-{WIRE_VERSION}.hex")) {
        let mut bytes = bytes;
        bytes[8] += 1;
        let mut crc = crc32fast::Hasher::new();
        crc.update(&bytes[..4]);
        crc.update(&bytes[8..]);
        bytes[4..8].copy_from_slice(&crc.finalize().to_le_bytes());
        let error = decode(&bytes).expect_err("a newer version").to_string();
        assert!(
            error.contains(&format!("frame version {} is newer than", bytes[8])),
            "{name}: {error}"
        );
    }
}

/// This release shares a protocol version with the previous release and with the next one, but not
/// with releases two steps away.
#[test]
fn only_consecutive_releases_agree_on_a_version() {
    let agree = |oldest, newest| Versions::OURS.negotiate(Versions { oldest, newest });
    let ours = WIRE_VERSION;
    assert_eq!(agree(ours, ours + 1), Some(ours), "a node that is one release ahead");
    assert_eq!(agree(WIRE_VERSION_OLDEST - 1, WIRE_VERSION_OLDEST), Some(WIRE_VERSION_OLDEST));
    assert_eq!(agree(ours + 1, ours + 2), None);
    assert_eq!(agree(0, WIRE_VERSION_OLDEST - 1), None);
}

#[test]
fn log_entries_keep_their_format() {
    let limits = Limits {
        data_bytes_max: 1 << 30,
        value_bytes_max: 8 << 20,
        steps_max: 400_000_000,
        working_bytes: 256 << 20,
    };
    let head = Head {
        ballot: ballot(7),
        stamp_ms: 0x0102_0304_0506,
        wall_offset_ms: 9,
        seed: 0x1122,
        limits,
    };
    let batch = |node, commands: &[[&str; 3]]| {
        let mut builder = BatchBuilder::default();
        commands.iter().for_each(|argv| builder.push(argv, argv[0] == "SET"));
        let process = ProcessId { start: 7, nonce: 0xfeed };
        builder.finish(BatchName { node: NodeId(node), process, number: 12 })
    };
    let commands = [["SET", "key", "value"], ["DEL", "a", ""]];
    let mut internal = BatchBuilder::default();
    let mode = Mode { db: 3, user_id: store::UserId(0x0a0b), ..Mode::default() };
    for change in user_changes() {
        internal.push_encoded(mode, &[change.as_command().encoded()], false);
    }
    let id = ChunkId { session: SessionId(0x0c0d), number: 3 };
    for action in [SessionAction::Open(id.session), SessionAction::Settle(id), SessionAction::Clear]
    {
        internal.push_encoded(mode, &[action.command().as_command().encoded()], false);
    }
    let chunk = ChunkHead { id, kind: ChunkKind::MayBlock, is_muted: false };
    let chunk =
        chunk.command(&[LocalReply { position: 1, reply: Reply::OK }], mode.protocol, b"further");
    internal.push_encoded(mode, &[chunk.as_command().encoded()], false);
    let batches =
        [batch(2, &commands), batch(3, &commands[1..]), internal.finish(BatchName::default())];
    let payload = Entry::encode(head, &batches);
    let version = payload[0];
    let name = format!("entry-{version}.hex");
    let place = "VERSION in node/src/log/entry.rs";
    golden::check(&name, place, &golden::lines([("entry", payload.to_vec())]));

    let kept = Bytes::from(golden::read_lines(&name).remove(0).1);
    let entry = Entry::read(&kept).unwrap();
    assert_eq!(entry.head, head);
    let read: Vec<_> = entry.batches().collect();
    assert_eq!(read, batches);
    let read: Vec<_> = read[0].commands().map(|it| Vec::from_iter(it.command.words())).collect();
    assert_eq!(read, commands.map(|argv| argv.map(str::as_bytes)));
    for other in [version - 1, version + 1] {
        let payload = [&[other], &kept[1..]].concat().into();
        let error = Entry::read(&payload).expect_err("another version").to_string();
        let words = format!("log entry version {other} is");
        assert!(error.contains(&words), "{error}");
    }
}
