//! Tests reads on a follower. The test acts as the leader n2, so it can delay, reorder and reject
//! read index replies.

use paxos::{Ballot, BatchId, Envelope, Heartbeat, Message, NodeId, Slot, Value};

use super::{TestNode, entry};
use crate::data::clients::ClientId;
use crate::log::entry::{Entry, Head};

const BALLOT: Ballot = Ballot { configuration: 0, round: 1, node: NodeId(2) };

pub(super) fn head() -> Head {
    Head { ballot: BALLOT, ..Head::default() }
}

impl TestNode {
    /// Advances time by `us` while the leader n2 sends heartbeats to this node. n2's first entry is
    /// chosen in slot 1.
    pub(super) fn follow(&mut self, us: u64) {
        self.follow_at(us, Slot(2));
    }

    /// Like `follow`, with a leader that reports `first_unchosen`.
    fn follow_at(&mut self, us: u64, first_unchosen: Slot) {
        let mark = Value::Batch { id: BatchId::default(), payload: Entry::encode(head(), &[]) };
        self.receive(2, Message::Chosen { first: Slot::FIRST, values: vec![mark] });
        for _ in 0..us / 10_000 {
            let heard = self.effects.sends.iter().filter_map(|envelope| match &envelope.message {
                Message::Heartbeat(own) => Some(own.sequence),
                _ => None,
            });
            let heartbeat = Heartbeat {
                sequence: self.now.mono_us,
                echo: heard.max().unwrap_or(0),
                leading: Some(BALLOT),
                working_leader: Some(NodeId(2)),
                can_accept: true,
                quorum_connected: true,
                connected: vec![NodeId(1), NodeId(3)],
                first_unchosen,
                chosen_below: Slot::FIRST,
                ..Heartbeat::default()
            };
            self.receive(2, Message::Heartbeat(heartbeat));
            self.advance(10_000);
        }
    }

    /// Returns the number of this follower's latest read index request.
    pub(super) fn last_round(&self) -> u64 {
        let asked = self.effects.sends.iter().filter_map(|envelope| match envelope.message {
            Message::ReadIndex { read } => Some(read),
            _ => None,
        });
        asked.max().expect("the follower sent a read index request")
    }

    pub(super) fn send_read_index(&mut self, read: u64, slot: Slot) {
        self.receive(2, Message::ReadFrom { read, slot: Some(slot), clock_ms: 0 });
    }

    pub(super) fn forwarded_count(&self) -> usize {
        let is_forward = |envelope: &&Envelope| matches!(envelope.message, Message::Forward { .. });
        self.effects.sends.iter().filter(is_forward).count()
    }

    /// Sends `GET k`. Returns the number of its read index request.
    fn get(&mut self, client: ClientId) -> u64 {
        self.submit(client, &[b"GET", b"k"]);
        self.run_until_idle();
        self.last_round()
    }

    /// Lets this follower learn that `INCR k` is chosen in its first unapplied slot.
    fn learn_increment(&mut self) {
        let first = self.engine.first_unapplied();
        let values = vec![entry(head(), (first.0, 0), [["INCR", "k"]])];
        self.receive(2, Message::Chosen { first, values });
    }
}

fn follower(seed: u64) -> (TestNode, ClientId) {
    let mut node = TestNode::seeded(3, seed);
    node.follow(100_000);
    let client = node.connect();
    (node, client)
}

/// The leader does not reply with a read index, or the follower cannot apply all slots up to the
/// read index in time.
#[test]
fn overdue_read_at_follower_is_rejected() {
    for read_index in [None, Some(Slot(99))] {
        let (mut node, client) = follower(0);
        let read = node.get(client);
        read_index.into_iter().for_each(|slot| node.send_read_index(read, slot));
        node.follow(900_000);
        assert_eq!(node.read(client), b"", "{read_index:?}");
        node.follow(400_000);
        let reply = node.read_text(client);
        assert!(reply.starts_with("-CLUSTERDOWN"), "{read_index:?}: {reply}");
        node.send_read_index(node.last_round(), Slot::FIRST);
        assert_eq!(node.read(client), b"", "a late reply has no effect");
    }
}

/// A follower requests a read index from its leader n2 and then restarts. n2's reply arrives after
/// the restart, and the follower must not use it for a new read.
#[test]
fn restarted_process_does_not_reuse_read_index_request_numbers() {
    let (mut previous, client) = follower(1);
    let before = previous.get(client);
    let (mut node, client) = follower(2);
    let read = node.get(client);
    node.send_read_index(before, Slot::FIRST);
    assert_eq!(node.read(client), b"", "requested {read}, but accepted the reply to {before}");
    node.send_read_index(read, Slot::FIRST);
    assert_eq!(node.read(client), b"$-1\r\n");
}

/// The read index for the second read arrives first, then the key changes, and then the read index
/// for the first read arrives. The first read must not see newer data than the second.
#[test]
fn reads_of_a_connection_stay_in_order_if_replies_are_reordered() {
    let (mut node, client) = follower(0);
    let [first, second] = [node.get(client), node.get(client)];
    node.send_read_index(second, Slot::FIRST);
    node.learn_increment();
    node.send_read_index(first, Slot(2));
    assert_eq!(node.read_text(client), "$-1\r\n$-1\r\n");
}

/// The leader rejects the first of two reads. The second read must not be served before the first
/// one, and a later write must wait for both.
#[test]
fn reads_of_a_connection_stay_in_order_if_the_leader_rejects_one() {
    let (mut node, client) = follower(0);
    let [first, second] = [node.get(client), node.get(client)];
    node.submit(client, &[b"SET", b"k", b"own"]);
    node.receive(2, Message::ReadFrom { read: first, slot: None, clock_ms: 0 });
    node.send_read_index(second, Slot::FIRST);
    node.learn_increment();
    assert_eq!(node.forwarded_count(), 0, "the write overtook the reads");
    node.send_read_index(node.last_round(), Slot(2));
    assert_eq!(node.read_text(client), "$1\r\n1\r\n$1\r\n1\r\n");
    assert_eq!(node.forwarded_count(), 1);
}

/// The reply to a read index request is not valid for a read that arrived after that request.
#[test]
fn read_does_not_use_the_index_of_an_earlier_round() {
    let (mut node, client) = follower(0);
    let [first, second] = [node.get(client), node.get(client)];
    node.send_read_index(first, Slot::FIRST);
    node.send_read_index(second, Slot(2));
    assert_eq!(node.read_text(client), "$-1\r\n");
    node.learn_increment();
    assert_eq!(node.read_text(client), "$1\r\n1\r\n");
}

/// A follower that lags far behind rejects requests: the leader would execute its writes, but the
/// follower could not apply them in time to reply.
#[test]
fn follower_that_is_far_behind_rejects_requests() {
    // If the follower's disk is full, lagging by one slot is enough, even if the leader needs this
    // follower for its quorum.
    for (is_full, leader_slot) in [(false, Slot(5_000)), (true, Slot(3))] {
        let (mut node, client) = follower(0);
        node.engine.set_can_accept(true, is_full);
        node.follow_at(20_000, leader_slot);
        node.submit(client, &[b"DEL", b"k"]);
        node.submit(client, &[b"GET", b"k"]);
        node.follow_at(1_100_000, leader_slot);
        let replies = node.read_text(client);
        assert_eq!(replies.matches("-CLUSTERDOWN This node is behind").count(), 2, "{replies}");
        assert_eq!(node.engine.data.pending_count(), 0);
    }
}

/// The follower is missing only one slot, but a slot can hold megabytes, which take a long time to
/// transfer on a slow link.
#[test]
fn follower_stuck_on_one_slot_rejects_new_requests_but_leaves_no_write_in_doubt() {
    let (mut node, writer) = follower(0);
    node.submit(writer, &[b"DEL", b"k"]);
    node.follow_at(1_100_000, Slot(3));
    let reader = node.connect();
    node.submit(reader, &[b"GET", b"k"]);
    node.follow_at(11_000_000, Slot(3));
    assert!(node.read_text(reader).starts_with("-CLUSTERDOWN This node is behind"));
    assert_eq!((node.engine.data.pending_count(), node.engine.counts.batches_unknown), (1, 0));
}
