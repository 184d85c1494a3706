//! Tests for node selection and membership changes.

use gateway_core::{Reason, Socket};
use resp::gateway::Frame::Reply;
use resp::gateway::Status;

use crate::harness::{HOLD_TICKS, Harness, OK, status};

fn reader(harness: &mut Harness) -> Socket {
    let client = harness.gateway.accept();
    harness.send(client, "GET k");
    client
}

#[test]
fn gateway_survives_replacement_of_all_initial_members() {
    let mut harness = Harness::new(&["n1"]);
    reader(&mut harness);
    for members in [[2, 3, 4], [3, 4, 5], [4, 5, 6]] {
        harness.set_members(&members);
        harness.run_ticks(10);
        assert_eq!(harness.upstream().1, format!("n{}", members[0]));
    }
    let addresses = Vec::from_iter(harness.gateway.conditions().map(|(address, _)| address));
    assert_eq!(addresses, ["n1", "n4", "n5", "n6"]);
}

#[test]
fn client_follows_a_new_leader_only_if_it_loses_no_state() {
    for (command, address) in [("GET k", "n2"), ("WATCH k", "n1")] {
        let mut harness = Harness::new(&["n1"]);
        let client = harness.gateway.accept();
        harness.send(client, command);
        harness.expect(&format!("link; {command}"), &[Reply(OK)]);
        harness.set_members(&[2, 1, 3]);
        harness.run_ticks(10);
        harness.send(client, "GET k");
        assert_eq!(harness.upstream().1, address);
    }
}

#[test]
fn pause_of_all_nodes_causes_no_reroute() {
    let mut harness = Harness::new(&["n1"]);
    reader(&mut harness);
    let (upstream, _) = harness.upstream();
    harness.nodes.clear();
    harness.run_ticks(HOLD_TICKS - 10);
    harness.set_members(&[1, 2, 3]);
    harness.run_ticks(HOLD_TICKS);
    assert!(!harness.is_closed(upstream));
}

#[test]
fn restored_cluster_gets_only_new_clients() {
    let mut harness = Harness::new(&["n1"]);
    harness.gateway.accept();
    for status in harness.nodes.values_mut() {
        status.cluster_uuid = "second".into();
    }
    harness.run_ticks(HOLD_TICKS + 10);
    assert_eq!(harness.reasons(), [Reason::ClusterReplaced]);
    reader(&mut harness);
    harness.expect("link; GET k", &[]);
}

#[test]
fn outage_does_not_switch_to_another_cluster() {
    for (address, name) in [("typo", "jobs"), ("n1", "staging")] {
        let mut harness = Harness::new(&["n1", "typo"]);
        let other =
            Status { cluster_uuid: "other".into(), cluster_name: name.into(), ..status(1, &[1]) };
        harness.nodes = [(address.into(), other)].into();
        harness.run_ticks(3 * HOLD_TICKS);
        assert!(!harness.gateway.is_ready(), "{name} at {address}");
    }
}

#[test]
fn command_that_stalls_each_node_for_a_second_is_rerouted_only_once() {
    let mut harness = Harness::new(&["n1"]);
    reader(&mut harness);
    for must_reroute in [true, false] {
        let (upstream, address) = harness.upstream();
        harness.nodes.remove(&address);
        harness.run_ticks(10);
        assert_eq!(harness.is_closed(upstream), must_reroute);
    }
}

#[test]
fn new_seeds_switch_to_a_cluster_restored_on_other_machines() {
    let mut harness = Harness::new(&["n1"]);
    harness.set_members(&[4, 5, 6]);
    for status in harness.nodes.values_mut() {
        status.cluster_uuid = "restored".into();
    }
    harness.run_ticks(2 * HOLD_TICKS);
    assert!(!harness.gateway.is_ready());
    harness.gateway.set_seeds(vec!["n4".into()]);
    harness.run_ticks(10);
    let addresses = Vec::from_iter(harness.gateway.conditions().map(|(address, _)| address));
    assert_eq!(addresses, ["n4", "n5", "n6"]);
    assert!(harness.gateway.is_ready());
}
