//! Tests reads of a key that has expired by the leader's clock but not yet by the log's timestamps.
//! Such a read has to wait until the log contains a new timestamp.

use paxos::{Ballot, Message, NodeId, Slot};

use super::TestNode;
use crate::data::clients::ClientId;

/// Returns a leader and a client. The key `short` has expired by the leader's clock, but not yet by
/// the log's timestamps.
fn leader_with_expired_key() -> (TestNode, ClientId) {
    let (mut node, client) = TestNode::single();
    node.submit(client, &[b"SET", b"short", b"v", b"PX", b"100"]);
    node.run_until_idle();
    assert_eq!(node.read(client), b"+OK\r\n");
    node.now.mono_us += 200_000;
    (node, client)
}

/// Writes are throttled, but the leader must still propose the new timestamp that the read is
/// waiting for.
#[test]
fn read_of_expired_key_does_not_wait_for_throttled_writes() {
    for (command, reply) in [
        (&[&b"GET"[..], b"short"][..], "$-1\r\n"),
        (&[b"KEYS", b"*"], "*0\r\n"),
        (&[b"WATCH", b"short"], "+OK\r\n"),
    ] {
        let (mut node, client) = leader_with_expired_key();
        let writer = node.connect();
        node.engine.throttle_writers(Some((0, 4 << 10)));
        node.submit(writer, &[b"SET", b"k", b"v"]);
        node.submit(client, command);
        node.run_until_idle();
        (0..3).for_each(|_| node.advance(20_000));
        assert_eq!(node.read_text(client), reply);
        assert_eq!(node.read(writer), b"", "the write is throttled");
        node.engine.throttle_writers(None);
        node.run_until_idle();
        assert_eq!(node.read(writer), b"+OK\r\n");
    }
}

/// A client sends two reads at once. Only the first one touches an expired key, and so has to wait
/// for a new timestamp in the log. Meanwhile, another client creates the key `b`. If the first read
/// sees `b`, the second one must see it too.
#[test]
fn later_read_sees_no_older_data_than_read_of_expired_key() {
    // A read of 5,000 keys is long enough to be served by a background thread.
    let many = [&[&b"EXISTS"[..], b"short"][..], &[&b"b"[..]; 5_000]].concat();
    for (first, reply) in [
        (&[&b"EXISTS"[..], b"short", b"b"][..], ":1\r\n"),
        (&[b"KEYS", b"b"], "*1\r\n$1\r\nb\r\n"),
        (&many, ":5000\r\n"),
    ] {
        let (mut node, client) = leader_with_expired_key();
        let writer = node.connect();
        node.submit(writer, &[b"SET", b"b", b"v"]);
        node.submit(client, first);
        node.submit(client, &[b"EXISTS", b"b"]);
        node.run_until_idle();
        (0..3).for_each(|_| node.advance(20_000));
        assert_eq!(node.read_text(client), format!("{reply}:1\r\n"));
    }
}

/// A read of an expired key waits for a new timestamp, but the leader is deposed before that
/// timestamp is chosen. The read, and a later read on the same connection, wait for the next
/// leader. There is none, so both are rejected.
#[test]
fn deposed_leader_rejects_reads_waiting_for_a_timestamp() {
    let mut node = TestNode::new(3);
    let ballot = node.lead_under_a_lease();
    let client = node.connect();
    node.submit(client, &[b"SET", b"short", b"v", b"PX", b"1"]);
    node.run_until_idle();
    node.receive(2, Message::Accepted { ballot, slot: Slot(3), first_unchosen: Slot(3) });
    assert_eq!(node.read(client), b"+OK\r\n");
    node.now.mono_us += 5_000;
    node.submit(client, &[b"GET", b"short"]);
    node.submit(client, &[b"GET", b"k"]);
    node.run_until_idle();
    assert_eq!(node.read(client), b"");

    node.advance(300_000);
    let higher = Ballot { round: ballot.round + 1, node: NodeId(3), ..ballot };
    let (from_slot, holds) = (Slot(4), Vec::new());
    node.receive(3, Message::Prepare { ballot: higher, from_slot, holds, release: None });
    assert!(node.engine.replica.leading().is_none());
    assert_eq!(node.read(client), b"");
    (0..2).for_each(|_| node.advance(500_000));
    let replies = node.read_text(client);
    assert_eq!(replies.matches("-CLUSTERDOWN").count(), 2, "{replies}");
}

/// Many keys have expired and are still in memory. `RANDOMKEY` may have to visit all of them, so
/// another thread must serve it.
#[test]
fn random_key_among_many_expired_keys_runs_in_the_background() {
    let (mut node, client) = TestNode::single();
    node.set_expiring_keys(client, "100");
    node.read(client);
    node.now.mono_us += 200_000;
    node.submit(client, &[b"RANDOMKEY"]);
    let read = node.long_read();
    node.engine.data.finish_task(read.run());
    node.run_until_idle();
    assert_eq!(node.read(client), b"$-1\r\n");
}
