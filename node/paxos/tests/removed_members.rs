//! Tests of what a removed member can still do. Its key stays valid for a short time so that it can
//! learn of its removal, and that key may have been stolen.

use paxos::{
    Ballot, BatchId, Configuration, Envelope, Heartbeat, Member, Message, NodeId, Now, OnDisk,
    Output, Replica, Settings, Slot, Value,
};

/// An attacker with the key of the removed node n2 forges a chosen write, a leader, and a
/// leadership transfer.
#[test]
fn messages_from_a_removed_member_are_ignored() {
    let members = [1, 3].map(|id| (NodeId(id), Member::default())).into();
    let removed = [NodeId(2)].into();
    let configuration =
        Configuration { members, removed, store_version: 1, ..Configuration::default() };
    let ballot = Ballot { configuration: 0, round: u64::MAX, node: NodeId(2) };
    let newer = Ballot { configuration: 9, ..ballot };
    let payload = b"a forged write".as_slice().into();
    let values = vec![Value::Batch { id: BatchId::default(), payload }];
    let heartbeat = Heartbeat {
        promised: newer,
        leading: Some(ballot),
        working_leader: Some(NodeId(2)),
        can_accept: true,
        quorum_connected: true,
        ..Heartbeat::default()
    };
    for message in [
        Message::Chosen { first: Slot::FIRST, values },
        Message::Heartbeat(heartbeat),
        Message::Nack { ballot, promised: newer },
        Message::Release { ballot, first_unchosen: Slot::FIRST },
        // The node must not loop over all slots up to this huge forged slot number.
        Message::Release { ballot: Ballot { round: 0, ..ballot }, first_unchosen: Slot(1 << 62) },
    ] {
        let (settings, on_disk) = (Settings::new(NodeId(1), 7, 7), OnDisk::default());
        let (mut now, mut output) = (Now { mono_us: 0, wall_ms: 0 }, Output::default());
        let mut replica =
            Replica::start(settings, configuration.clone(), on_disk, now, &mut output);
        let seen =
            Message::Nack { ballot, promised: Ballot { round: 1, node: NodeId(3), ..ballot } };
        replica.step(now, Envelope { from: NodeId(3), to: NodeId(1), message: seen }, &mut output);
        let kind = message.kind();
        replica.step(now, Envelope { from: NodeId(2), to: NodeId(1), message }, &mut output);
        assert!(output.applicable.is_empty(), "{kind}: {:?}", output.applicable);
        assert_eq!(replica.leader(), None, "{kind}");
        // The node must still be able to start its next ballot.
        for _ in 0..1_000 {
            now.mono_us += 5_000;
            replica.tick(now, &mut output);
        }
    }
}

/// n2 is removed in slot 1. A client writes in slot 2, and slot 3 changes the configuration again.
#[test]
fn removed_member_reads_nothing_after_its_removal() {
    let members = |ids: &[u32]| ids.iter().map(|id| (NodeId(*id), Member::default())).collect();
    let first = Configuration { members: members(&[1, 2, 3]), ..Configuration::default() };
    let change = |number, slot| Value::Configuration {
        id: BatchId::default(),
        configuration: Configuration {
            number,
            slot: Slot(slot),
            members: members(&[1, 3]),
            removed: [NodeId(2)].into(),
            ..Configuration::default()
        },
    };
    let secret = Value::Batch { id: BatchId::default(), payload: "secret".into() };
    let (now, mut output) = (Now::default(), Output::default());
    let settings = Settings::new(NodeId(1), 7, 7);
    let mut replica = Replica::start(settings, first, OnDisk::default(), now, &mut output);
    let log =
        Message::Chosen { first: Slot::FIRST, values: vec![change(1, 1), secret, change(2, 3)] };
    for (from, message) in [(3, log), (2, Message::CatchUp { first_unchosen: Slot::FIRST })] {
        replica.step(now, Envelope { from: NodeId(from), to: NodeId(1), message }, &mut output);
    }
    let sent = output.now.iter().filter(|sent| sent.to == NodeId(2)).map(|sent| &sent.message);
    let expected = Message::Chosen { first: Slot::FIRST, values: vec![change(1, 1)] };
    assert_eq!(Vec::from_iter(sent), [&expected]);
}
