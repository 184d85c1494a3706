//! Tests `INCRBYFLOAT` with numbers of thousands of digits, which takes long (PITFALLS 46).

use super::TestNode;

#[test]
fn iteration_applies_few_commands_with_long_numbers() {
    for (value, expected) in [(&[b'3'; 4_900][..], 1..=30), (b"1e4900", 1..=30), (b"3", 100..=200)]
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
