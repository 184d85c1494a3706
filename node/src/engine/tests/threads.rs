//! Tests the consensus side while the data side is not running.

use paxos::{Message, Slot};

use super::TestNode;

/// The data side stalls for two seconds, as it would during a long command (PITFALLS 46). The
/// leader keeps sending heartbeats, and the waiting write gets its reply afterward.
#[test]
fn heartbeats_continue_while_the_data_side_is_stalled() {
    let (mut node, client) = TestNode::single();
    let ballot = node.engine.replica.leading().expect("the node is the leader");
    node.submit(client, &[b"INCR", b"n"]);
    node.engine.run_data_iteration(node.now, &mut Default::default());
    for _ in 0..400 {
        node.now.mono_us += 5_000;
        node.engine.consensus.tick(node.now);
        node.engine.consensus.run_iteration(node.now, &mut node.effects);
        node.engine.synced(node.now, node.effects.position);
    }
    assert_eq!(node.engine.replica.leading(), Some(ballot));
    assert!(
        node.engine.first_undelivered() > node.engine.first_unapplied(),
        "the write is waiting to be applied"
    );
    node.run_until_idle();
    assert_eq!(node.read_text(client), ":1\r\n");
}

/// While a snapshot is replacing the store, a command that requires a later store version is held
/// like any other.
#[test]
fn node_without_a_store_keeps_its_store_version() {
    let mut node = TestNode::new(3);
    node.engine.data.store.set_version(store::STORE_VERSION_NEWEST);
    let (client, configuration) = (node.connect(), node.engine.configuration().clone());
    assert!(node.engine.discard_store(node.now, Slot(9), &configuration));
    node.run_until_idle();
    node.submit(client, &[b"HGET", b"h", b"f"]);
    assert_eq!(node.read(client), b"");
    assert_eq!(node.engine.data.store.version(), store::STORE_VERSION_NEWEST);
}

/// Waking a thread takes longer than applying a slot. If no local client is waiting for the new
/// slots, the data thread is therefore woken only once per tick.
#[test]
fn slots_of_other_nodes_wake_the_data_thread_once_per_tick() {
    let mut node = TestNode::new(3);
    node.follow(100_000);
    let mut wakes = Vec::new();
    for slot in 2..12 {
        if slot % 5 == 2 {
            node.now.mono_us += 5_000;
            node.engine.consensus.tick(node.now);
        }
        let values = vec![super::entry(super::following::head(), (slot, 0), [["INCR", "k"]])];
        node.deliver(2, Message::Chosen { first: Slot(slot), values });
        node.effects.wakes_data = false;
        node.engine.consensus.run_iteration(node.now, &mut node.effects);
        wakes.extend(node.effects.wakes_data.then_some(slot));
    }
    assert_eq!(wakes, [2, 7]);
}
