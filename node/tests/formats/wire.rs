//! The formats that nodes exchange: frames, snapshot parts in frames, and log entries with
//! batches of commands. Log entries are also stored in journals.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use faulty_disk::FaultyDisk;
use journal::Disk;
use node::batch::BatchBuilder;
use node::entry::{Entry, Head};
use node::engine::{Engine};
use node::store::{ProcessId};
use node::consensus::{RestoredState};
use node::metrics::Metrics;
use node::snapshot::{Done, FileId, Job, Snapshots};
use node::store::{BatchName, Limits};
use node::wire::{
    self, FRAME_BYTES_MAX, Frame, FrameDecoder, HeardPulse, Hello, Lane, Led, Pulse, Refusal,
    RefusalCode, Versions, WIRE_VERSION, WIRE_VERSION_OLDEST, WireError,
};
use paxos::{Member, NodeId, Now, OnDisk, Output, Replica, Settings, Slot};

use super::golden;
use super::samples::{a_configuration, ballot, one_of_each, without_terms};
use crate::snapshot_driver::Outbox;

const NOW: Now = Now { mono_us: 1_000_000, wall_ms: 1_000_000 };

pub(crate) fn hello() -> Hello {
    Hello {
        version_oldest: 3,
        version_newest: 3,
        cluster: *b"\x00\x11\x22\x33\x44\x55\x66\x77\x88\x99\xaa\xbb\xcc\xdd\xee\xff",
        id: NodeId(2),
        incarnation: 0x0123_4567_89ab_cdef,
        to: NodeId(3),
        lane: Lane::Bulk,
        starts: 7,
        process: 0xfeed,
        former: [0xbeef, 0xcafe, 0, 0, 0, 0, 0, 0],
        promised: ballot(7),
        last_slot: Slot(12),
        store_version_newest: Some(3),
        led: Some(Led { log_ms: 0x0102_0304_0506, ago_us: 0x0708 }),
    }
}

fn one_of_each_frame() -> Vec<(&'static str, Frame)> {
    let mut frames: Vec<_> = one_of_each(without_terms())
        .into_iter()
        .map(|message| (message.kind(), Frame::Paxos(message)))
        .collect();
    let pulse = Pulse { number: 1_000, mark: 0xfeed };
    let heard = HeardPulse { node: NodeId(3), process: 0xbeef, pulse };
    let states = vec![(Slot(64), 1 << 100 | 7), (Slot(128), 9)];
    frames.extend([
        ("snapshot", Frame::Snapshot(Bytes::from_static(b"opaque"))),
        ("states", Frame::States(states)),
        ("keep_alive", Frame::KeepAlive),
        ("durable", Frame::Durable { promised: ballot(7), last_slot: Slot(12) }),
        ("pulse", Frame::Pulse { own: pulse, heard: vec![heard] }),
        ("hello", Frame::Hello(hello())),
        ("welcome", Frame::Welcome(hello())),
        ("refused", Frame::Refused(Refusal::new(RefusalCode::WrongIncarnation, "who are you?"))),
    ]);
    frames
}

fn encode(frame: &Frame) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    frame.encode(WIRE_VERSION, &mut bytes);
    bytes.to_vec()
}

fn decode(bytes: &[u8]) -> Result<Frame, WireError> {
    let mut decoder = FrameDecoder::new(FRAME_BYTES_MAX);
    decoder.spare().extend_from_slice(bytes);
    decoder.next_frame().map(|frame| frame.expect("a whole frame"))
}

#[test]
fn frames_keep_their_format() {
    let today = one_of_each_frame();
    let today = today.iter().map(|(name, frame)| (*name, encode(frame)));
    let name = format!("wire-{WIRE_VERSION}.hex");
    golden::check(&name, "WIRE_VERSION in node/src/wire.rs", &golden::lines(today));
    for version in WIRE_VERSION_OLDEST..=WIRE_VERSION {
        let kept = golden::read_lines(&format!("wire-{version}.hex"));
        let expected = one_of_each_frame();
        assert_eq!(kept.len(), expected.len());
        for ((name, bytes), (expected_name, expected)) in kept.iter().zip(expected) {
            assert_eq!(name, expected_name);
            assert_eq!(decode(bytes), Ok(expected), "{name} of version {version}");
        }
    }
}

/// A node refuses each frame whose version is too new, and the error names this version. The test
/// also changes the version of handshake frames, which never changes in a real node.
#[test]
fn frame_with_the_next_version_is_refused() {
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

/// This release has a protocol version in common with the release before it and with the next one,
/// but not with releases that are two steps away.
#[test]
fn only_consecutive_releases_agree_on_a_version() {
    let agree = |oldest, newest| Versions::OURS.agree(Versions { oldest, newest });
    let ours = WIRE_VERSION;
    assert_eq!(agree(ours, ours + 1), Some(ours), "a node that is one release ahead");
    assert_eq!(agree(WIRE_VERSION_OLDEST.saturating_sub(1), WIRE_VERSION_OLDEST), Some(ours));
    assert_eq!(agree(ours + 1, ours + 2), None);
    assert_eq!(agree(0, WIRE_VERSION_OLDEST - 1), None);
}

fn idle_node() -> Engine {
    let mut output = Output::default();
    let members = (1..=3).map(|id| (NodeId(id), Member::default())).collect();
    let configuration = paxos::Configuration { members, ..Default::default() };
    let settings = Settings::new(NodeId(2), 7, 0);
    let loaded = RestoredState::nothing(configuration.clone());
    let replica = Replica::start(settings, configuration, OnDisk::default(), NOW, &mut output);
    let process = ProcessId { start: 1, nonce: 7 };
    Engine::new(replica, loaded, config::Behaviour::default(), process, output, NOW)
}

/// The messages of a snapshot transfer, in both directions. They have no version of their own, but
/// use the version of the frame.
#[test]
fn messages_of_a_snapshot_transfer_keep_their_format() {
    let disk = FaultyDisk::new(1);
    let handle = disk.create("snapshot-00000000000000000009").unwrap();
    handle.write_at(0, b"the file's bytes").unwrap();
    let disk: Arc<dyn Disk> = Arc::new(disk);
    let metrics = Arc::new(Metrics::new("test", "none"));
    let found = vec![(Slot(9), 16)];
    let (mut snapshots, jobs) = Snapshots::new(disk, 1 << 30, found, metrics);
    let mut node = idle_node();
    let sent = Outbox::default();
    // The node reads its snapshot file, offers it to a peer that has no part of it, and sends it.
    snapshots.wanted(NOW, NodeId(3), &node, &sent);
    let file = FileId { below: Slot(9), bytes: 16, sum: 0x0102_0304_0506_0708_090a };
    jobs.results.send(Done::Checked { below: Slot(9), result: Ok(file) }).unwrap();
    snapshots.tick(NOW, &mut node, &sent, 0);
    let have_nothing = [&b"\x02"[..], &[9, 0, 0, 0, 0, 0, 0, 0], &[0; 8]];
    snapshots.received(NOW, NodeId(3), have_nothing.concat().into(), &node, &sent);
    // A peer sends a snapshot that is older than the state of this node. The node replies that it
    // has the whole file, so that the peer stops.
    let old_news = [&b"\x01"[..], &[1, 0, 0, 0, 0, 0, 0, 0], &[0; 8], &[16, 0, 0, 0, 0, 0, 0, 0]];
    snapshots.received(NOW, NodeId(3), old_news.concat().into(), &node, &sent);
    let messages = Vec::from(sent.0.take());
    let [offer, part, have] = &messages[..] else { panic!("{} messages", messages.len()) };
    // n1 sends a snapshot file to this node. n3 offers the same file, and this node tells n3 how
    // much of it has arrived. n1 also sends a part of another file, which this node refuses. In the
    // end, the received file is damaged, and this node reports that to n1.
    snapshots.received(NOW, NodeId(1), offer.clone(), &node, &sent);
    snapshots.received(NOW, NodeId(3), offer.clone(), &node, &sent);
    let other = [&b"\x01"[..], &[9, 0, 0, 0, 0, 0, 0, 0], &[0; 8], &[17, 0, 0, 0, 0, 0, 0, 0]];
    snapshots.received(NOW, NodeId(1), other.concat().into(), &node, &sent);
    let job = std::iter::from_fn(|| jobs.received.try_recv().ok()).last().expect("a job");
    assert!(matches!(job, Job::Offered(offered) if offered == file));
    snapshots.received(NOW, NodeId(1), part.clone(), &node, &sent);
    let job = jobs.received.try_recv().expect("a part to be written");
    let Job::Receive { file: written, offset, bytes } = job else { panic!("another job") };
    assert_eq!((written, offset, &bytes[..]), (file, 0, &b"the file's bytes"[..]));
    let (error, bad) = ("no good".to_owned(), true);
    jobs.results.send(Done::ReceiveFailed { file, error, bad }).unwrap();
    snapshots.tick(NOW, &mut node, &sent, 0);
    let answers = Vec::from(sent.0.take());
    let [busy, refused, failed] = &answers[..] else { panic!("{} answers", answers.len()) };
    let named = ["offer", "part", "have", "busy", "refused", "failed"].into_iter();
    let named = named.zip([offer, part, have, busy, refused, failed].map(|one| one.to_vec()));
    let (name, place) =
        (format!("transfer-{WIRE_VERSION}.hex"), "WIRE_VERSION in node/src/wire.rs");
    golden::check(&name, place, &golden::lines(named));

    // A part of a file that was not offered is ignored.
    snapshots.received(NOW, NodeId(1), part.clone(), &node, &sent);
    assert!(jobs.received.try_recv().is_err() && sent.0.take().is_empty());
}

#[test]
fn log_entries_keep_their_format() {
    let limits = Limits { data_bytes_max: 1 << 30, value_bytes_max: 8 << 20 };
    let head =
        Head { ballot: ballot(7), stamp_ms: 0x0102_0304_0506, behind_ms: 9, seed: 0x1122, limits };
    let batch = |node, commands: &[[&str; 3]]| {
        let mut builder = BatchBuilder::default();
        commands.iter().for_each(|argv| builder.push(argv, argv[0] == "SET"));
        let process = ProcessId { start: 7, nonce: 0xfeed };
        builder.finish(BatchName { node: NodeId(node), process, number: 12 })
    };
    let commands = [["SET", "key", "value"], ["DEL", "a", ""]];
    let batches = [batch(2, &commands), batch(3, &commands[1..])];
    let payload = Entry::encode(head, &batches);
    let version = payload[0];
    let name = format!("entry-{version}.hex");
    let place = "VERSION in node/src/engine/entry.rs";
    golden::check(&name, place, &golden::lines([("entry", payload.to_vec())]));

    let kept = Bytes::from(golden::read_lines(&name).remove(0).1);
    let entry = Entry::read(&kept).unwrap();
    assert_eq!(entry.head, head);
    let read: Vec<_> = entry.batches().collect();
    assert_eq!(read, batches);
    let read: Vec<_> = read[0].commands().map(|argv| argv.to_vec()).collect();
    assert_eq!(read, commands.map(|argv| argv.map(str::as_bytes)));
    for other in [version - 1, version + 1] {
        let payload = [&[other], &kept[1..]].concat().into();
        let error = Entry::read(&payload).expect_err("another version").to_string();
        let words =
            format!("format version {other}, but this release reads only version {version}");
        assert!(error.contains(&words), "{error}");
    }
}

/// Tests the format of a configuration that is not in a log entry, but in the header of a snapshot.
#[test]
fn configurations_keep_their_format() {
    let mut today = Vec::new();
    wire::put_configuration(&mut today, &a_configuration());
    let name = format!("configuration-{}.hex", today[0]);
    let place = "CONFIGURATION_VERSION in node/src/wire.rs";
    golden::check(&name, place, &golden::lines([("configuration", today)]));
    let kept = golden::read_lines(&name).remove(0).1;
    assert_eq!(wire::decode_configuration(kept.into()), Ok(a_configuration()));
    for (version, words) in [(5, "version 5 is newer than 4"), (3, "version 3 is older than 4")] {
        let error = wire::decode_configuration(vec![version, 0, 0].into()).unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
}
