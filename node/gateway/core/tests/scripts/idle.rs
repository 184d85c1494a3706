//! A gateway without clients sends fewer heartbeats, but its next client notices no difference.

use crate::harness::Harness;

fn heartbeats_in_ten_seconds(harness: &mut Harness) -> u64 {
    harness.heartbeat_count = 0;
    harness.run_ticks(100);
    harness.heartbeat_count
}

#[test]
fn only_a_gateway_without_clients_slows_its_heartbeats() {
    let mut harness = Harness::new(&["n1"]);
    harness.run_ticks(100);
    let health_check = harness.gateway.accept();
    harness.end(health_check);
    assert_eq!(heartbeats_in_ten_seconds(&mut harness), 30);
    let client = harness.gateway.accept();
    harness.run_ticks(200);
    assert_eq!(heartbeats_in_ten_seconds(&mut harness), 300);
    harness.end(client);
    assert!(heartbeats_in_ten_seconds(&mut harness) > 290, "another client may come soon");
    assert_eq!(heartbeats_in_ten_seconds(&mut harness), 30);
}

#[test]
fn first_client_leaves_a_frozen_leader_within_two_ticks() {
    // The failure can happen at any point between two heartbeats.
    for ticks in 200..210 {
        let mut harness = Harness::new(&["n1"]);
        harness.run_ticks(ticks);
        harness.nodes.remove("n1");
        harness.nodes.get_mut("n2").unwrap().leads = true;
        let client = harness.gateway.accept();
        harness.send(client, "GET k");
        harness.reply_to_heartbeats();
        harness.run_ticks(2);
        assert_eq!(harness.upstream().1, "n2", "after {ticks} ticks");
    }
}

#[test]
fn idle_gateway_notices_an_outage_and_its_end() {
    let mut harness = Harness::new(&["n1"]);
    harness.run_ticks(200);
    harness.nodes.clear();
    harness.run_ticks(14);
    assert!(!harness.gateway.is_ready());
    harness.set_members(&[1, 2, 3]);
    harness.run_ticks(1);
    assert!(harness.gateway.is_ready());
}
