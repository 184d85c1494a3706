//! Tests that frames round-trip, that malicious input is handled safely, and that limits are
//! enforced. `tests/formats` checks the exact bytes.

use bytes::{BufMut, Bytes, BytesMut};
use paxos::{
    Accepted, Ballot, BatchId, Configuration, Heartbeat, LeaseTerms, Member, Message, NodeId,
    PromisedEntry, Record, Role, Slot, Value,
};
use proptest::prelude::*;

use super::*;

#[allow(dead_code, reason = "only some of the samples are used here")]
#[path = "../../tests/formats/samples.rs"]
mod samples;

use samples::{a_configuration, ballot, one_of_each};

fn ballots() -> impl Strategy<Value = Ballot> {
    (any::<u32>(), any::<u64>(), any::<u32>()).prop_map(|(configuration, round, node)| Ballot {
        configuration,
        round,
        node: NodeId(node),
    })
}

fn slots() -> impl Strategy<Value = Slot> {
    any::<u64>().prop_map(Slot)
}

fn batch_ids() -> impl Strategy<Value = BatchId> {
    (any::<u64>(), any::<u64>()).prop_map(|(incarnation, counter)| BatchId { incarnation, counter })
}

fn payloads() -> impl Strategy<Value = Bytes> {
    prop_oneof![
        prop::collection::vec(any::<u8>(), 0..64).prop_map(Bytes::from),
        (any::<u8>(), 16_000..40_000_usize).prop_map(|(byte, len)| Bytes::from(vec![byte; len])),
    ]
}

fn configurations() -> impl Strategy<Value = Configuration> {
    let member =
        (any::<bool>(), any::<u64>(), prop::collection::vec(any::<u8>(), 0..33), ".{0,20}")
            .prop_map(|(voter, incarnation, public_key, address)| Member {
                role: if voter { Role::Voter } else { Role::Learner },
                incarnation,
                public_key,
                client_address: format!("{address}:7379"),
                http_address: format!("{address}:7381"),
                name: "n".to_owned(),
                peer_address: address,
            });
    let members = prop::collection::btree_map(any::<u32>().prop_map(NodeId), member, 0..5);
    let terms = prop::option::of(
        (any::<u64>(), any::<u32>())
            .prop_map(|(lease_us, drift_percent)| LeaseTerms { lease_us, drift_percent }),
    );
    let settings = (terms, any::<u32>());
    (any::<u32>(), members, settings).prop_map(|(number, members, (lease_terms, store_version))| {
        let removed = [NodeId(number / 3), NodeId(77)].into();
        let slot = Slot(u64::from(number) * 5);
        Configuration {
            cluster_uuid: [7; 16],
            number,
            slot,
            members,
            removed,
            lease_terms,
            store_version,
        }
    })
}

fn values() -> impl Strategy<Value = Value> {
    prop_oneof![
        Just(Value::Noop),
        (batch_ids(), payloads()).prop_map(|(id, payload)| Value::Batch { id, payload }),
        (batch_ids(), configurations())
            .prop_map(|(id, configuration)| Value::Configuration { id, configuration }),
    ]
}

fn heartbeats() -> impl Strategy<Value = Heartbeat> {
    (
        (any::<u64>(), any::<u64>(), any::<u64>(), ballots(), prop::option::of(ballots())),
        (prop::option::of(any::<u32>()), any::<bool>(), any::<bool>()),
        (prop::collection::vec(1..=u32::MAX, 0..9), slots(), slots(), any::<u32>()),
        (any::<u64>(), any::<bool>(), any::<bool>(), any::<u64>()),
    )
        .prop_map(|(clock, state, rest, lease)| Heartbeat {
            sequence: clock.0,
            echo: clock.1,
            echo_age_us: clock.2,
            promised: clock.3,
            leading: clock.4,
            working_leader: state.0.map(NodeId),
            can_accept: state.1,
            quorum_connected: state.2,
            connected: rest.0.into_iter().map(NodeId).collect(),
            first_unchosen: rest.1,
            chosen_below: rest.2,
            priority: rest.3,
            lease_us: lease.0,
            requests_grant: lease.1,
            is_failover: lease.0 % 2 == 1,
            pace: Pace::RoundTripUs(lease.3),
            full: lease.2,
            wall_ms: lease.3 / 2,
            store_lags: lease.3 % 2 == 1,
            wants_reports: lease.3 % 3 == 1,
            data_bytes_max: lease.3,
            command_bytes_max: !lease.3,
        })
}

fn entries() -> impl Strategy<Value = PromisedEntry> {
    let accepted = prop_oneof![ballots().prop_map(Accepted::Under), Just(Accepted::Chosen)];
    (slots(), accepted, prop::option::of(values()))
        .prop_map(|(slot, accepted, value)| PromisedEntry { slot, accepted, value })
}

fn messages() -> impl Strategy<Value = Message> {
    let promise = (
        (ballots(), slots(), prop::option::of(slots()), slots()),
        prop::collection::vec(entries(), 0..4),
        any::<u64>(),
    )
        .prop_map(|((ballot, from_slot, to_slot, first_unchosen), entries, wall_ms)| {
            Message::Promise { ballot, from_slot, to_slot, entries, first_unchosen, wall_ms }
        });
    prop_oneof![
        (
            ballots(),
            slots(),
            prop::collection::vec((slots(), ballots()), 0..9),
            prop::option::of(ballots())
        )
            .prop_map(|(ballot, from_slot, holds, release)| Message::Prepare {
                ballot,
                from_slot,
                holds,
                release
            }),
        promise,
        (ballots(), ballots()).prop_map(|(ballot, promised)| Message::Nack { ballot, promised }),
        (ballots(), slots(), slots()).prop_map(|(ballot, first_kept, first_unchosen)| {
            Message::Behind { ballot, first_kept, first_unchosen }
        }),
        (ballots(), slots(), values(), slots()).prop_map(|(ballot, slot, value, chosen_below)| {
            Message::Accept { ballot, slot, value, chosen_below }
        }),
        (ballots(), slots(), slots()).prop_map(|(ballot, slot, first_unchosen)| {
            Message::Accepted { ballot, slot, first_unchosen }
        }),
        heartbeats().prop_map(Message::Heartbeat),
        Just(Message::Ping),
        (slots(), prop::collection::vec(values(), 0..4))
            .prop_map(|(first, values)| Message::Chosen { first, values }),
        slots().prop_map(|first_unchosen| Message::Learned { first_unchosen }),
        slots().prop_map(|first_unchosen| Message::CatchUp { first_unchosen }),
        (ballots(), any::<u64>()).prop_map(|(ballot, round)| Message::Confirm { ballot, round }),
        (ballots(), any::<u64>()).prop_map(|(ballot, round)| Message::Confirmed { ballot, round }),
        (ballots(), any::<u64>(), any::<u64>()).prop_map(|(ballot, sequence, length_us)| {
            Message::Grant { ballot, sequence, length_us }
        }),
        (ballots(), slots())
            .prop_map(|(ballot, first_unchosen)| Message::Release { ballot, first_unchosen }),
        any::<u64>().prop_map(|read| Message::ReadIndex { read }),
        (any::<u64>(), prop::option::of(slots()), any::<u64>())
            .prop_map(|(read, slot, clock_ms)| Message::ReadFrom { read, slot, clock_ms }),
        (ballots(), payloads()).prop_map(|(ballot, batch)| Message::Forward { ballot, batch }),
        (ballots(), slots()).prop_map(|(ballot, below)| Message::ChosenBelow { ballot, below }),
    ]
}

fn records() -> impl Strategy<Value = Record> {
    prop_oneof![
        ballots().prop_map(Record::Promised),
        (slots(), ballots(), values()).prop_map(|(slot, ballot, value)| Record::Accepted {
            slot,
            ballot,
            value
        }),
        (slots(), values()).prop_map(|(slot, value)| Record::Chosen { slot, value }),
        (slots(), slots()).prop_map(|(from, below)| Record::ChosenRange { from, below }),
        slots().prop_map(Record::TrimmedBelow),
        configurations().prop_map(Record::Configuration),
    ]
}

fn hello() -> Hello {
    Hello {
        versions: Versions { oldest: 1, newest: 1 },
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
        store_version_newest: Some(2),
        leader_activity: Some(LeaderActivity { log_ms: 77, ago_us: 78 }),
    }
}

fn encode(frame: &Frame) -> Vec<u8> {
    let bytes = frame.clone().into_bytes(WIRE_VERSION);
    assert_eq!(frame.clone().encode().map(|frame| frame.len_bytes()), Ok(bytes.len()));
    bytes
}

/// Feeds `bytes` to the decoder in pieces of `piece` bytes, as they might arrive from a socket.
fn decode_in_pieces(bytes: &[u8], piece: usize) -> Result<Vec<Frame>, WireError> {
    let mut decoder = FrameDecoder::new(FRAME_BYTES_MAX);
    let mut frames = Vec::new();
    for piece in bytes.chunks(piece.max(1)) {
        decoder.receive_buffer().extend_from_slice(piece);
        while let Some(frame) = decoder.next_frame()? {
            frames.push(frame);
        }
    }
    Ok(frames)
}

const PAXOS: u8 = 0;

/// Appends a frame with a valid header and arbitrary fields.
fn put_frame(out: &mut BytesMut, version: u8, kind: u8, fields: impl FnOnce(&mut BytesMut)) {
    let mut body = BytesMut::from(&[version, kind][..]);
    fields(&mut body);
    out.put_u32_le(body.len() as u32);
    out.put_u32_le(checksum(body.len() as u32, &body, &[]));
    out.put_slice(&body);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn messages_round_trip_through_a_stream(messages in prop::collection::vec(messages(), 1..5), piece in 1..5000_usize) {
        let mut bytes = BytesMut::new();
        for message in &messages {
            bytes.extend(encode(&Frame::Paxos(message.clone())));
        }
        let frames = decode_in_pieces(&bytes, piece).expect("decode");
        let sent = messages.into_iter().map(Frame::Paxos).collect::<Vec<_>>();
        prop_assert_eq!(frames, sent);
    }

    #[test]
    fn records_round_trip(record in records()) {
        let bytes = encode_records(std::slice::from_ref(&record), &[]);
        prop_assert_eq!(decode_records(&bytes), Ok(vec![JournalRecord::Log(record)]));
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..600), piece in 1..99_usize) {
        let _ = decode_in_pieces(&bytes, piece);
        let _ = decode_records(&bytes);
    }

    /// Decoding a frame with a valid header and checksum but random fields must not panic.
    #[test]
    fn arbitrary_bodies_never_panic(kind in 0..20_u8, message_kind in 0..16_u8, fields in prop::collection::vec(any::<u8>(), 0..600)) {
        let mut bytes = BytesMut::new();
        let version = if kind < HANDSHAKE_KIND_MIN { WIRE_VERSION } else { HANDSHAKE_VERSION };
        put_frame(&mut bytes, version, kind, |out| { out.put_u8(message_kind); out.put_slice(&fields) });
        let _ = decode_in_pieces(&bytes, 1 << 20);
        let mut record = vec![RECORD_VERSION, 0, message_kind];
        record.extend_from_slice(&fields);
        let _ = decode_records(&record);
    }

    /// A truncated message fails to decode; it never decodes as a different valid message.
    #[test]
    fn truncated_message_is_rejected(message in messages(), cut in any::<prop::sample::Index>()) {
        let fields = encode(&Frame::Paxos(message)).split_off(FRAME_HEAD_LEN + 2);
        let cut = cut.index(fields.len());
        let mut bytes = BytesMut::new();
        put_frame(&mut bytes, WIRE_VERSION, PAXOS, |out| out.put_slice(&fields[..cut]));
        prop_assert!(decode_in_pieces(&bytes, 1 << 20).is_err());
    }

    #[test]
    fn flipped_bit_is_detected(message in messages(), bit in any::<prop::sample::Index>()) {
        let mut bytes = encode(&Frame::Paxos(message));
        let bit = bit.index(bytes.len() * 8);
        bytes[bit / 8] ^= 1 << (bit % 8);
        // The decoder usually returns an error. If the flipped bit increases the frame length, it
        // waits for more bytes instead and returns no frame.
        if let Ok(frames) = decode_in_pieces(&bytes, 1 << 20) {
            prop_assert_eq!(frames, []);
        }
    }
}

/// Message kind numbers must not change, because counters and the files in `tests/formats` depend
/// on them.
#[test]
fn kind_index_matches_message_kinds() {
    for (index, message) in one_of_each(a_configuration()).iter().enumerate() {
        assert_eq!(kind_index(message), index, "{}", message.kind());
        assert_eq!(Message::KINDS[index], message.kind());
    }
}

/// PITFALLS 3: the decoder must not allocate memory based on a bogus length in a frame header.
#[test]
fn claimed_length_allocates_no_memory() {
    let mut decoder = FrameDecoder::new(FRAME_BYTES_MAX);
    let length = u32::try_from(FRAME_BYTES_MAX - FRAME_HEAD_LEN).expect("fits");
    decoder.receive_buffer().put_u32_le(length);
    decoder.receive_buffer().put_u32_le(0);
    assert_eq!(decoder.next_frame(), Ok(None));
    assert!(decoder.receive_buffer().capacity() <= 2 * READ_BYTES);

    let mut decoder = FrameDecoder::new(FRAME_BYTES_MAX);
    decoder.receive_buffer().put_u32_le(length + 1);
    decoder.receive_buffer().put_u32_le(0);
    assert!(matches!(decoder.next_frame(), Err(WireError::TooLong { .. })));
}

/// If a frame claims that a list has a huge number of elements, the decoder must reject it before
/// allocating memory for them.
#[test]
fn claimed_count_allocates_no_memory() {
    let chosen = |count: u32, values: usize| {
        let mut bytes = BytesMut::new();
        put_frame(&mut bytes, WIRE_VERSION, PAXOS, |out| {
            out.put_u8(8);
            out.put_u64_le(1);
            out.put_u32_le(count);
            out.put_bytes(0, values);
        });
        decode_in_pieces(&bytes, 1 << 20)
    };
    let most = Message::ENTRIES_MAX;
    assert!(chosen(most, 10).is_err());
    assert!(chosen(most, most as usize).is_ok());
    let rejected = chosen(most + 1, most as usize + 1).expect_err("too many").to_string();
    assert!(rejected.contains("a list has 65537 entries"), "{rejected}");
}

/// PITFALLS 66: a value of the maximum size fits in every message. If a value is larger, the sender
/// drops that message and continues with the next ones.
#[test]
fn values_at_the_limit_round_trip_and_larger_ones_are_rejected() {
    let batch = |len: usize| Value::Batch { id: BatchId::default(), payload: vec![7; len].into() };
    let accept = |len| Message::Accept {
        ballot: Ballot::ZERO,
        slot: Slot(1),
        value: batch(len),
        chosen_below: Slot(1),
    };
    let small = vec![batch(256 << 10), batch(VALUE_BYTES_MAX)];
    for message in [
        accept(VALUE_BYTES_MAX - 1),
        accept(VALUE_BYTES_MAX),
        Message::Chosen { first: Slot(1), values: small },
    ] {
        let bytes = encode(&Frame::Paxos(message.clone()));
        let frames = decode_in_pieces(&bytes, 1 << 16).expect("decode");
        assert_eq!(frames, [Frame::Paxos(message)]);
    }
    let too_long = Frame::Paxos(accept(FRAME_BYTES_MAX));
    assert!(matches!(too_long.encode(), Err(WireError::TooLong { .. })));
}

/// PITFALLS 96: for a frame or record written by a newer release, the error states that the version
/// is too new.
#[test]
fn error_reports_unsupported_version() {
    let mut bytes = BytesMut::new();
    put_frame(&mut bytes, WIRE_VERSION + 1, PAXOS, |out| out.put_u8(7));
    let error = decode_in_pieces(&bytes, 99).expect_err("newer");
    assert_eq!(
        error.to_string(),
        "frame version 12 is newer than 11, the newest that this release reads"
    );
    let next = RECORD_VERSION + 1;
    let error = decode_records(&[next, 1]).expect_err("newer");
    assert_eq!(
        error.to_string(),
        format!(
            "record version {next} is newer than {RECORD_VERSION}, the newest that this release reads"
        )
    );
    let error = decode_records(&[0, 1]).expect_err("older");
    assert!(matches!(error, WireError::OlderVersion { .. }));
}

/// If a later release adds fields to its `Hello`, an older release still reads the fields it knows.
#[test]
fn hello_with_extra_fields_is_decoded() {
    let mut bytes = BytesMut::new();
    put_frame(&mut bytes, HANDSHAKE_VERSION, 16, |out| {
        out.put_slice(&borsh::to_vec(&hello()).expect("encode"));
        out.put_slice(b"fields of tomorrow");
    });
    assert_eq!(decode_in_pieces(&bytes, 99), Ok(vec![Frame::Hello(hello())]));
}

/// If a later release rejects this node for an unknown reason, the text is still shown, without
/// control characters.
#[test]
fn unknown_rejection_code_is_decoded() {
    let mut bytes = BytesMut::new();
    let fields = borsh::to_vec(&(77_u8, "go\x1baway")).expect("encode");
    put_frame(&mut bytes, HANDSHAKE_VERSION, 18, |out| out.put_slice(&fields));
    let rejection = Rejection { code: RejectionCode::Other, text: "go away".to_owned() };
    assert_eq!(decode_in_pieces(&bytes, 99), Ok(vec![Frame::Rejected(rejection)]));
}

/// Each side supports a range of versions. Both must choose the newest version that is in both
/// ranges, or report that there is none.
#[test]
fn newest_common_version_is_negotiated() {
    let ours = Versions::only(8);
    let agree = |oldest, newest| ours.negotiate(Versions { oldest, newest });
    assert_eq!(agree(8, 8), Some(8));
    assert_eq!(agree(8, 9), Some(8));
    assert_eq!(agree(9, 10), None);
    assert_eq!(agree(7, 7), None);
}

/// The decoder does not copy a long payload, but returns a slice of the receive buffer. However, a
/// slice pins the whole buffer, so a payload that is much shorter than the buffer is copied.
#[test]
fn only_large_payloads_are_slices_of_the_receive_buffer() {
    for (len, is_slice) in [(100, false), (16 << 10, false), (40 << 10, false), (60 << 10, true)] {
        let message = Message::Chosen {
            first: Slot(1),
            values: vec![Value::Batch { id: BatchId::default(), payload: vec![1; len].into() }],
        };
        let mut decoder = FrameDecoder::new(FRAME_BYTES_MAX);
        decoder.receive_buffer().extend_from_slice(&encode(&Frame::Paxos(message)));
        let buffer = decoder.buffer.as_ptr_range();
        let frame = decoder.next_frame().expect("decode").expect("a complete frame");
        let Frame::Paxos(Message::Chosen { values, .. }) = frame else {
            panic!("unexpected frame")
        };
        let Value::Batch { payload, .. } = &values[0] else { panic!("unexpected value") };
        assert_eq!(buffer.contains(&payload.as_ptr()), is_slice, "payload of {len} bytes");
    }
}
