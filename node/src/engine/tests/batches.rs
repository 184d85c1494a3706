//! Tests when a leader proposes the writes of its clients. The test plays the follower n2.

use paxos::{Message, NodeId, Slot, Value};

use super::TestNode;
use crate::log::entry::Entry;

impl TestNode {
    fn leader_with_preset(preset: &str) -> TestNode {
        let window_batches = config::preset(preset).expect("a preset").window_batches;
        let mut node =
            TestNode::with(3, 0, config::Behaviour { window_batches, ..Default::default() });
        node.lead_under_a_lease();
        node.effects.sends.clear();
        node
    }

    /// Gets one write in each iteration. Returns each new slot with its number of commands.
    fn proposals_for(&mut self, write_count: usize) -> Vec<(Slot, usize)> {
        for _ in 0..write_count {
            let client = self.connect();
            self.ask(client, &[b"SET", b"k", b"v"]);
            self.turn();
        }
        let mut proposals = Vec::new();
        for envelope in self.effects.sends.drain(..).filter(|envelope| envelope.to == NodeId(2)) {
            if let Message::Accept { slot, value: Value::Batch { payload, .. }, .. } =
                envelope.message
            {
                let batches = Entry::read(&payload).expect("an entry").batches();
                proposals.push((slot, batches.map(|batch| batch.commands().count()).sum()));
            }
        }
        proposals
    }

    fn accept(&mut self, proposals: &[(Slot, usize)]) {
        let ballot = self.engine.replica.leading().expect("this node leads");
        for &(slot, _) in proposals {
            self.receive(2, Message::Accepted { ballot, slot, first_unchosen: slot });
        }
    }
}

fn sizes(proposals: &[(Slot, usize)]) -> Vec<usize> {
    proposals.iter().map(|(_, count)| *count).collect()
}

#[test]
fn writes_gather_only_while_earlier_ones_are_in_flight() {
    let mut node = TestNode::leader_with_preset("default");
    let first = node.proposals_for(7);
    assert_eq!(sizes(&first), [1, 1, 2], "three writes wait for a fourth");
    node.accept(&first);
    let rest = node.proposals_for(0);
    assert_eq!(sizes(&rest), [3]);
    node.accept(&rest);
    assert_eq!(sizes(&node.proposals_for(1)), [1]);
}

#[test]
fn writes_between_distant_nodes_wait_for_no_earlier_ones() {
    let mut node = TestNode::leader_with_preset("wan");
    let first = node.proposals_for(1);
    node.pass(20_000);
    node.accept(&first);
    assert_eq!(sizes(&node.proposals_for(100)), [1; 100]);
}
