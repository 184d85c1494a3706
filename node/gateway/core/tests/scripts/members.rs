//! Tests for node selection and membership changes.

use gateway_core::{Reason, Socket};
use resp::gateway::Frame::Reply;
use resp::gateway::Status;

use crate::stage::{HOLD_TICKS, OK, Stage, status};

fn reader(stage: &mut Stage) -> Socket {
    let client = stage.gateway.accept();
    stage.send(client, "GET k");
    client
}

#[test]
fn gateway_outlives_all_members_that_it_began_with() {
    let mut stage = Stage::new(&["n1"]);
    reader(&mut stage);
    for members in [[2, 3, 4], [3, 4, 5], [4, 5, 6]] {
        stage.set_members(&members);
        stage.pass(10);
        assert_eq!(stage.upstream().1, format!("n{}", members[0]));
    }
    let addresses = Vec::from_iter(stage.gateway.conditions().map(|(address, _)| address));
    assert_eq!(addresses, ["n1", "n4", "n5", "n6"]);
}

#[test]
fn client_follows_a_new_leader_only_if_it_loses_nothing() {
    for (command, address) in [("GET k", "n2"), ("WATCH k", "n1")] {
        let mut stage = Stage::new(&["n1"]);
        let client = stage.gateway.accept();
        stage.send(client, command);
        stage.expect(&format!("link; {command}"), &[Reply(OK)]);
        stage.set_members(&[2, 1, 3]);
        stage.pass(10);
        stage.send(client, "GET k");
        assert_eq!(stage.upstream().1, address);
    }
}

#[test]
fn pause_of_all_nodes_causes_no_reroute() {
    let mut stage = Stage::new(&["n1"]);
    reader(&mut stage);
    let (upstream, _) = stage.upstream();
    stage.nodes.clear();
    stage.pass(HOLD_TICKS - 10);
    stage.set_members(&[1, 2, 3]);
    stage.pass(HOLD_TICKS);
    assert!(!stage.is_closed(upstream));
}

#[test]
fn restored_cluster_gets_only_new_clients() {
    let mut stage = Stage::new(&["n1"]);
    stage.gateway.accept();
    for status in stage.nodes.values_mut() {
        status.cluster_uuid = "second".into();
    }
    stage.pass(HOLD_TICKS + 10);
    assert_eq!(stage.reasons(), [Reason::ClusterReplaced]);
    reader(&mut stage);
    stage.expect("link; GET k", &[]);
}

#[test]
fn outage_does_not_lead_to_another_cluster() {
    for (address, name) in [("typo", "jobs"), ("n1", "staging")] {
        let mut stage = Stage::new(&["n1", "typo"]);
        let other =
            Status { cluster_uuid: "other".into(), cluster_name: name.into(), ..status(1, &[1]) };
        stage.nodes = [(address.into(), other)].into();
        stage.pass(3 * HOLD_TICKS);
        assert!(!stage.gateway.is_ready(), "{name} at {address}");
    }
}

#[test]
fn command_that_stalls_each_node_for_a_second_is_rerouted_only_once() {
    let mut stage = Stage::new(&["n1"]);
    reader(&mut stage);
    for must_reroute in [true, false] {
        let (upstream, address) = stage.upstream();
        stage.nodes.remove(&address);
        stage.pass(10);
        assert_eq!(stage.is_closed(upstream), must_reroute);
    }
}

#[test]
fn new_seeds_lead_to_a_cluster_that_was_restored_on_other_machines() {
    let mut stage = Stage::new(&["n1"]);
    stage.set_members(&[4, 5, 6]);
    for status in stage.nodes.values_mut() {
        status.cluster_uuid = "restored".into();
    }
    stage.pass(2 * HOLD_TICKS);
    assert!(!stage.gateway.is_ready());
    stage.gateway.set_seeds(vec!["n4".into()]);
    stage.pass(10);
    let addresses = Vec::from_iter(stage.gateway.conditions().map(|(address, _)| address));
    assert_eq!(addresses, ["n4", "n5", "n6"]);
    assert!(stage.gateway.is_ready());
}
