//! Tests `INCRBYFLOAT` with numbers of thousands of digits, which takes long (PITFALLS 46).

use super::TestNode;
use crate::types::PARSED;

#[test]
fn iteration_applies_few_commands_with_long_numbers() {
    for (value, expected) in [(&[b'3'; 4_900][..], 1..=20), (b"1e4900", 1..=20), (b"3", 100..=200)]
    {
        let (mut node, client) = TestNode::single();
        node.ask(client, &[b"SET", b"f", value]);
        node.turn();
        node.read(client);
        (0..200).for_each(|_| node.ask(client, &[b"INCRBYFLOAT", b"f", b"1"]));
        let replies_of_iteration = |_| {
            node.engine.turn(node.now, &mut node.effects);
            node.engine.synced(node.now, node.effects.position);
            node.read_text(client).matches('$').count()
        };
        let most = (0..3).map(replies_of_iteration).max().unwrap_or(0);
        assert!(expected.contains(&most), "{most} replies, {} digits", value.len());
    }
}

/// The leader checks a transaction in a single iteration. So it must not parse the numbers.
/// Another thread parses and adds them.
#[test]
fn long_numbers_of_a_transaction_are_left_to_another_thread() {
    let add: &[&[u8]] = &[b"INCRBYFLOAT", b"f", b"1e4900"];
    for command in [add, &[&[&b"ONCE"[..], b"1", b"1"], add].concat()] {
        let (mut node, client) = TestNode::single();
        PARSED.set(0);
        node.ask(client, &[b"MULTI"]);
        (0..500).for_each(|_| node.ask(client, command));
        node.ask(client, &[b"EXEC"]);
        let task = node.turn_until_long_task();
        assert_eq!(PARSED.get(), 0);
        node.engine.take_store_back(node.now, task.run());
        assert!(PARSED.get() >= 500);
    }
}
