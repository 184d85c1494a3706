//! Tests for lossy network paths, slow nodes and gateway stalls.

use gateway_core::Socket;
use resp::gateway::Frame::{End, Executed, Reply};

use crate::harness::{Harness, OK};

/// Returns the node that receives this client's next read.
pub(crate) fn node_of(harness: &mut Harness, client: Socket) -> String {
    harness.send(client, "GET k");
    let (upstream, address) = harness.upstream();
    // An idle client has reconnected in the meantime.
    if harness.sent_on(upstream).contains("HELLO") {
        harness.reply(upstream, &[Reply(OK)]);
    }
    harness.reply(upstream, &[Reply(OK)]);
    address
}

fn make_lossy(harness: &mut Harness, address: &str) {
    for _ in 0..4 {
        harness.retransmit_heartbeat(address);
        harness.run_ticks(3);
    }
}

fn silence_leader(harness: &mut Harness, ticks: u64) {
    harness.nodes.remove("n1");
    harness.run_ticks(ticks);
    harness.set_members(&[1, 2, 3]);
    harness.run_ticks(1);
}

#[test]
fn client_returns_to_a_lossy_leader_only_after_a_minute_without_loss() {
    let mut harness = Harness::new(&["n1"]);
    let client = harness.gateway.accept();
    assert_eq!(node_of(&mut harness, client), "n1");
    make_lossy(&mut harness, "n1");
    assert_eq!(Vec::from_iter(harness.gateway.lossy_nodes()), ["n1"]);
    assert_eq!(harness.gateway.serving_nodes(), ["n2", "n3", "n1"]);
    for _ in 0..50 {
        silence_leader(&mut harness, 10);
        assert_eq!(node_of(&mut harness, client), "n2");
    }
    harness.run_ticks(50);
    assert_eq!(node_of(&mut harness, client), "n1");
}

#[test]
fn lossy_path_is_used_only_if_no_other_node_serves() {
    let mut harness = Harness::new(&["n1"]);
    let client = harness.gateway.accept();
    make_lossy(&mut harness, "n1");
    make_lossy(&mut harness, "n2");
    assert_eq!(node_of(&mut harness, client), "n3");
    harness.nodes.remove("n3");
    harness.run_ticks(10);
    assert_eq!(node_of(&mut harness, client), "n1");
}

#[test]
fn late_replies_stalls_and_rare_losses_cause_no_reroute() {
    let mut harness = Harness::new(&["n1"]);
    let client = harness.gateway.accept();
    node_of(&mut harness, client);
    let (upstream, _) = harness.upstream();
    for _ in 0..20 {
        harness.retransmit_heartbeat("n1");
        harness.stall(30);
        for _ in 0..10 {
            silence_leader(&mut harness, 3);
        }
    }
    assert!(!harness.is_closed(upstream));
}

#[test]
fn reply_delayed_by_a_gateway_stall_is_in_doubt_if_the_client_disconnected() {
    // A client that disconnects long after the stall was still connected when the reply was
    // forwarded, so its write is not in doubt.
    for (stall_ticks, open_ticks, doubt_count) in [(10, 0, 1), (10, 10, 0), (0, 0, 0)] {
        let mut harness = Harness::new(&["n1"]);
        let client = harness.gateway.accept();
        harness.send(client, "INCR n");
        harness.expect("link; open 1", &[End]);
        harness.stall(stall_ticks);
        harness.expect("chunk 1.1+0; INCR n", &[Executed(OK), End]);
        harness.run_ticks(open_ticks);
        harness.end(client);
        assert_eq!(harness.doubt_count(), doubt_count);
    }
}
