//! Tests what the consensus half does while the data half does not run.

use paxos::{Message, Slot};

use super::TestNode;

/// The data half stands still for two seconds, as behind a long command (PITFALLS 46). The leader
/// goes on with its heartbeats, and the waiting write gets its answer afterwards.
#[test]
fn heartbeats_go_on_while_the_data_half_stands_still() {
    let (mut node, client) = TestNode::single();
    let ballot = node.engine.replica.leading().expect("it leads");
    node.ask(client, &[b"INCR", b"n"]);
    node.engine.turn_data(node.now, &mut Default::default());
    for _ in 0..400 {
        node.now.mono_us += 5_000;
        node.engine.consensus.tick(node.now);
        node.engine.consensus.turn(node.now, &mut node.effects);
        node.engine.synced(node.now, node.effects.position);
    }
    assert_eq!(node.engine.replica.leading(), Some(ballot));
    assert!(node.engine.first_unpassed() > node.engine.first_unapplied(), "the write waits");
    node.turn();
    assert_eq!(node.read_text(client), ":1\r\n");
}

/// While a snapshot replaces the store, a command of a later store version waits like any other.
#[test]
fn node_without_a_store_keeps_its_store_version() {
    let mut node = TestNode::new(3);
    node.engine.data.store.set_version(store::STORE_VERSION_NEWEST);
    let (client, configuration) = (node.connect(), node.engine.configuration().clone());
    assert!(node.engine.give_up_store(node.now, Slot(9), &configuration));
    node.turn();
    node.ask(client, &[b"HGET", b"h", b"f"]);
    assert_eq!(node.read(client), b"");
    assert_eq!(node.engine.data.store.version(), store::STORE_VERSION_NEWEST);
}

/// Waking a thread takes longer than applying a slot. So slots for which no client of this node
/// waits wake the data thread only once per tick.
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
        node.engine.consensus.turn(node.now, &mut node.effects);
        wakes.extend(node.effects.wakes_data.then_some(slot));
    }
    assert_eq!(wakes, [2, 7]);
}
