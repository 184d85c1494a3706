//! Tests sums of numbers with thousands of digits, which take long (PITFALLS 46).

use super::TestNode;
use crate::store::STORE_VERSION_NEWEST;

#[test]
fn iteration_applies_few_commands_with_long_numbers() {
    let long = "3".repeat(4_900);
    for (set, add) in [("SET k", "INCRBYFLOAT k 1"), ("HSET k f", "HINCRBYFLOAT k f 1")] {
        for (value, expected) in [(&*long, 1..=30), ("1e4900", 1..=30), ("3", 100..=200)] {
            let (mut node, client) = TestNode::single();
            node.engine.data.store.set_version(STORE_VERSION_NEWEST);
            node.ask(client, &Vec::from_iter(set.split(' ').chain([value]).map(str::as_bytes)));
            node.turn();
            node.read(client);
            let argv = Vec::from_iter(add.split(' ').map(str::as_bytes));
            (0..200).for_each(|_| node.ask(client, &argv));
            let replies_of_iteration = |_| {
                node.engine.turn(node.now, &mut node.effects);
                node.engine.synced(node.now, node.effects.position);
                node.read_text(client).matches('$').count()
            };
            let most = (0..3).map(replies_of_iteration).max().unwrap_or(0);
            assert!(expected.contains(&most), "{add}: {most} replies, {} digits", value.len());
        }
    }
}
