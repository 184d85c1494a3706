//! Tests for lossy network paths, slow nodes and gateway stalls.

use gateway_core::Socket;
use resp::gateway::Frame::{End, Executed, Reply};

use crate::stage::{OK, Stage};

/// Returns the node that receives this client's next read.
fn node_of(stage: &mut Stage, client: Socket) -> String {
    stage.send(client, "GET k");
    let (upstream, address) = stage.upstream();
    stage.reply(upstream, &[Reply(OK)]);
    address
}

fn make_lossy(stage: &mut Stage, address: &str) {
    for _ in 0..4 {
        stage.retransmit_heartbeat(address);
        stage.pass(3);
    }
}

fn silence_leader(stage: &mut Stage, ticks: u64) {
    stage.nodes.remove("n1");
    stage.pass(ticks);
    stage.set_members(&[1, 2, 3]);
    stage.pass(1);
}

#[test]
fn client_returns_to_a_lossy_leader_only_after_a_clean_minute() {
    let mut stage = Stage::new(&["n1"]);
    let client = stage.gateway.accept();
    assert_eq!(node_of(&mut stage, client), "n1");
    make_lossy(&mut stage, "n1");
    assert_eq!(Vec::from_iter(stage.gateway.lossy_nodes()), ["n1"]);
    assert_eq!(stage.gateway.serving_nodes(), ["n2", "n3", "n1"]);
    for _ in 0..50 {
        silence_leader(&mut stage, 10);
        assert_eq!(node_of(&mut stage, client), "n2");
    }
    stage.pass(50);
    assert_eq!(node_of(&mut stage, client), "n1");
}

#[test]
fn lossy_path_is_used_only_if_no_other_node_serves() {
    let mut stage = Stage::new(&["n1"]);
    let client = stage.gateway.accept();
    make_lossy(&mut stage, "n1");
    make_lossy(&mut stage, "n2");
    assert_eq!(node_of(&mut stage, client), "n3");
    stage.nodes.remove("n3");
    stage.pass(10);
    assert_eq!(node_of(&mut stage, client), "n1");
}

#[test]
fn late_replies_stalls_and_rare_losses_cause_no_reroute() {
    let mut stage = Stage::new(&["n1"]);
    let client = stage.gateway.accept();
    node_of(&mut stage, client);
    let (upstream, _) = stage.upstream();
    for _ in 0..20 {
        stage.retransmit_heartbeat("n1");
        stage.stall(30);
        for _ in 0..10 {
            silence_leader(&mut stage, 3);
        }
    }
    assert!(!stage.is_closed(upstream));
}

#[test]
fn reply_that_has_waited_for_a_stalled_gateway_is_in_doubt_if_its_client_has_closed() {
    // A client that disconnects much later was still connected, and received the reply.
    for (stall_ticks, open_ticks, doubt_count) in [(10, 0, 1), (10, 10, 0), (0, 0, 0)] {
        let mut stage = Stage::new(&["n1"]);
        let client = stage.gateway.accept();
        stage.send(client, "INCR n");
        stage.expect("link; open 1", &[End]);
        stage.stall(stall_ticks);
        stage.expect("chunk 1.1+0; INCR n", &[Executed(OK), End]);
        stage.pass(open_ticks);
        stage.end(client);
        assert_eq!(stage.doubt_count(), doubt_count);
    }
}
