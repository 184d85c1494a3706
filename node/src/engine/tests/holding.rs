//! Tests how long a request is held before it is rejected.

use paxos::{Ballot, Message, NodeId, Slot};

use super::TestNode;
use crate::status::metrics::Op;
use store::resp::Reply;

const HOLD_US: u64 = 1_000_000;

/// Two requests on one connection are held, and later only the first can be served. The second must
/// be rejected once it has itself waited for the full timeout, regardless of how long the first one
/// waited.
#[test]
fn second_request_is_rejected_after_its_own_timeout() {
    let mut node = TestNode::new(3);
    let client = node.connect();
    // There is no leader, so both requests wait.
    node.submit(client, &[b"GET", b"k"]);
    node.advance(HOLD_US - 200_000);
    node.submit(client, &[b"SET", b"k", b"1"]);
    let asked_us = node.now.mono_us;
    // A leader confirms the read, but a full disk then keeps the write held.
    node.follow(10_000);
    let read = node.last_round();
    node.engine.set_can_accept(false, true);
    node.send_read_index(read, Slot::FIRST);
    assert_eq!(node.read(client), b"$-1\r\n", "the first request was served");
    node.advance(250_000);
    assert_eq!(node.read(client), b"", "after {} us", node.now.mono_us - asked_us);
    node.advance(asked_us + HOLD_US - node.now.mono_us);
    let reply = node.read_text(client);
    assert!(reply.starts_with("-CLUSTERDOWN"), "{reply}");
}

/// Several MB of replies are queued behind a request that is held because there is no leader. The
/// client cannot read them yet, so they must not extend the request's timeout.
#[test]
fn replies_behind_a_held_request_do_not_extend_its_timeout() {
    let mut node = TestNode::new(3);
    let client = node.connect();
    node.submit(client, &[b"SET", b"k", b"v"]);
    for _ in 0..2 {
        node.engine.data.clients.reply_immediately(
            client,
            Op::Local,
            &Reply::bulk(vec![b'v'; 5 << 20]),
        );
    }
    node.advance(HOLD_US);
    assert!(node.read_text(client).starts_with("-CLUSTERDOWN"));
}

/// A leader accepts a read and is then deposed, so the read waits for a new leader. Its timeout
/// runs from its arrival, not from when the leader was deposed.
#[test]
fn read_timeout_runs_from_its_arrival() {
    let mut node = TestNode::new(3);
    let ballot = node.lead_under_a_lease();
    // The lease expires, and no other node replies in the quorum round for this read.
    node.advance(120_000);
    let client = node.connect();
    node.submit(client, &[b"GET", b"k"]);
    node.run_until_idle();
    let asked_us = node.now.mono_us;
    node.advance(100_000);
    assert!(node.engine.replica.leading().is_some());
    node.advance(300_000);
    let higher = Ballot { round: ballot.round + 1, node: NodeId(3), ..ballot };
    let (from_slot, holds) = (Slot::FIRST, Vec::new());
    node.receive(3, Message::Prepare { ballot: higher, from_slot, holds, release: None });
    assert!(node.engine.replica.leading().is_none());
    assert_eq!(node.read(client), b"");
    node.advance(asked_us + HOLD_US - node.now.mono_us);
    let reply = node.read_text(client);
    assert!(reply.starts_with("-CLUSTERDOWN"), "{reply}");
}

/// Clients send writes faster than the allowed rate. They get their replies at this rate, and
/// writes that wait too long are rejected as not executed. Reads are not throttled.
#[test]
fn throttled_writers_are_held_to_the_allowed_rate() {
    const TICK_US: u64 = 5_000;
    let mut node = TestNode::new(1);
    node.advance(500_000);
    let sessions: Vec<_> = (0..300).map(|_| node.connect()).collect();
    let reader = node.connect();
    node.engine.throttle_writers(Some((0, 4 << 10)));
    node.run_until_idle();
    let value = vec![b'v'; 900];
    for (number, client) in sessions.iter().enumerate() {
        node.submit(*client, &[b"SET", format!("k{number}").as_bytes(), &value]);
    }
    node.submit(reader, &[b"GET", b"k0"]);
    node.run_until_idle();
    assert_eq!(node.read(reader), b"$-1\r\n", "nothing was written, and a read does not wait");
    let (mut done, mut rejected) = (0, 0);
    for _ in 0..400 {
        // 500 bytes per 5 ms tick is 100,000 bytes per second.
        node.engine.throttle_writers(Some((500, 4 << 10)));
        node.advance(TICK_US);
        for client in &sessions {
            match &node.read(*client)[..] {
                b"" => {}
                b"+OK\r\n" => done += 1,
                rejection => {
                    assert!(rejection.starts_with(b"-TRYAGAIN"), "{rejection:?}");
                    rejected += 1;
                }
            }
        }
    }
    assert_eq!(done + rejected, 300);
    // On top of the allowed rate, 25 writes complete because they are already in the four sent
    // batches and the open batch.
    assert!((100..140).contains(&done), "{done} writes completed within the one-second timeout");

    node.engine.throttle_writers(None);
    node.run_until_idle();
    for (number, client) in sessions.iter().enumerate() {
        node.submit(*client, &[b"SET", format!("k{number}").as_bytes(), &value]);
    }
    node.run_until_idle();
    assert!(sessions.iter().all(|client| node.read(*client) == b"+OK\r\n"));
}
