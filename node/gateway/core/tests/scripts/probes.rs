//! Tests for nodes whose old connections work, while new ones do not.

use gateway_core::{Condition, Introduction};

use crate::harness::Harness;
use crate::paths::node_of;

/// Enough for the interval between probes, and for two that time out.
const DETECTION_TICKS: u64 = 125;

fn probing() -> Harness {
    let mut harness = Harness::new(&["n1"]);
    harness.gateway.introduce_as(Introduction { release: [1, 0, 0], is_installed: false });
    harness.run_ticks(1);
    harness
}

#[test]
fn idle_gateway_notices_a_firewall_for_new_connections_and_its_removal() {
    let mut harness = probing();
    harness.run_ticks(200);
    assert_eq!(harness.gateway.serving_nodes(), ["n1", "n2", "n3"]);
    harness.firewalled.extend(["n1", "n2", "n3"].map(String::from));
    harness.run_ticks(DETECTION_TICKS);
    assert!(harness.gateway.serving_nodes().is_empty());
    assert_eq!(harness.gateway.probe_failures().next(), Some(("n1", &Condition::Silent)));
    harness.firewalled.clear();
    harness.run_ticks(41);
    assert_eq!(harness.gateway.serving_nodes(), ["n1", "n2", "n3"]);
}

#[test]
fn only_new_clients_avoid_a_leader_that_accepts_no_new_connections() {
    let mut harness = probing();
    let old = harness.gateway.accept();
    assert_eq!(node_of(&mut harness, old), "n1");
    let (upstream, _) = harness.upstream();
    harness.firewalled.insert("n1".into());
    harness.run_ticks(DETECTION_TICKS);
    assert_eq!(node_of(&mut harness, old), "n1");
    let new = harness.gateway.accept();
    assert_eq!(node_of(&mut harness, new), "n2");
    assert!(!harness.is_closed(upstream));
    harness.firewalled.clear();
    harness.run_ticks(41);
    assert_eq!(node_of(&mut harness, new), "n1");
}

#[test]
fn one_lost_probe_changes_nothing() {
    let mut harness = probing();
    harness.firewalled.insert("n1".into());
    harness.run_ticks(55);
    harness.firewalled.clear();
    for _ in 0..DETECTION_TICKS {
        harness.run_ticks(1);
        assert_eq!(harness.gateway.serving_nodes(), ["n1", "n2", "n3"]);
    }
}
