//! Tests when a leader proposes its clients' writes. The test acts as the follower n2.

use paxos::{Message, NodeId, Slot, Value};
use store::resp::CommandBuf;
use store::resp::gateway::{Chunk, ChunkId, Request, SessionId, UpstreamKind};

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

    /// Submits one write per iteration. Returns each newly proposed slot with its number of
    /// commands.
    fn proposals_for(&mut self, write_count: usize) -> Vec<(Slot, usize)> {
        for _ in 0..write_count {
            let client = self.connect();
            self.submit(client, &[b"SET", b"k", b"v"]);
            self.run_until_idle();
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

    /// Runs only the data side, so that no batch is executed. Returns the total number of sent
    /// batches.
    fn run_data_side_only(&mut self) -> usize {
        let engine = &mut self.engine;
        engine.data.run_iteration(self.now, &mut engine.consensus.to_data, &mut Default::default());
        engine.data.to_consensus.batches.len()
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
fn writes_accumulate_only_while_earlier_ones_are_in_flight() {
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
fn writes_accumulate_up_to_the_command_count_of_an_in_flight_chunk() {
    let mut node = TestNode::leader_with_preset("default");
    let (upstream, write): (_, [&[u8]; 3]) = (node.connect(), [b"SET", b"k", b"v"]);
    let id = ChunkId { session: SessionId(1), number: 1 };
    let mut chunk = Chunk { id, waited_ms: 0, further: Vec::new() };
    for _ in 0..4 {
        chunk.push(CommandBuf::of(write).as_command());
    }
    let client = node.engine.data.clients.table.get_mut(upstream).expect("a client");
    client.connection.become_upstream(UpstreamKind::Shared);
    node.submit(upstream, &[b"GATEWAY", &borsh::to_vec(&Request::Chunk(chunk)).unwrap()]);
    node.submit(upstream, &write);
    node.run_until_idle();
    assert_eq!(sizes(&node.proposals_for(4)), [1], "only the chunk");
    assert_eq!(sizes(&node.proposals_for(1)), [5]);
}

#[test]
fn writes_between_distant_nodes_do_not_wait_for_earlier_ones() {
    let mut node = TestNode::leader_with_preset("wan");
    let first = node.proposals_for(1);
    node.advance(20_000);
    node.accept(&first);
    assert_eq!(sizes(&node.proposals_for(100)), [1; 100]);
}

#[test]
fn small_batches_on_a_slow_disk_count_a_quarter_toward_the_window() {
    let mut node = TestNode::leader_with_preset("default");
    let first = node.proposals_for(1);
    node.advance(3_000);
    node.accept(&first);
    let second = node.proposals_for(20);
    assert_eq!(sizes(&second), [1; 16]);
    node.accept(&second);
    assert_eq!(sizes(&node.proposals_for(0)), [4]);
}

#[test]
fn batches_in_flight_stay_within_both_windows() {
    for (window_batches, expected_count) in [(2, 2), (256, 4)] {
        let behaviour =
            config::Behaviour { window_batches, window_bytes: 1 << 20, ..Default::default() };
        let mut node = TestNode::with(3, 0, behaviour);
        node.lead_under_a_lease();
        node.engine.consensus.to_data.consensus_status.batch_bytes_max = 100_000;
        node.run_data_side_only();
        let client = node.connect();
        for _ in 0..20 {
            node.submit(client, &[b"SET", b"k", &[b'v'; 60_000]]);
        }
        assert_eq!(node.run_data_side_only(), expected_count);
    }
}

#[test]
fn write_times_out_behind_a_full_batch_but_not_behind_large_writes() {
    let (mut node, filler) = TestNode::single();
    let [small, large] = [(); 2].map(|()| node.connect());
    let large_write: [&[u8]; 3] = [b"SET", b"k", &[b'v'; 100_000]];
    for _ in 0..3 {
        node.submit(filler, &large_write);
    }
    for _ in 0..5_000 {
        node.submit(filler, &[b"INCR", b"n"]);
    }
    node.run_data_side_only();
    node.submit(small, &[b"INCR", b"n"]);
    node.submit(large, &large_write);
    let overloaded = "-TRYAGAIN The cluster is overloaded, the command was not executed\r\n";
    for (passed_us, expected) in [(900_000, ""), (100_000, overloaded)] {
        node.now.mono_us += passed_us;
        node.run_data_side_only();
        assert_eq!([small, large, filler].map(|id| node.read_text(id)), [expected, "", ""]);
    }
}

#[test]
fn transaction_of_a_greedy_client_is_held_at_the_memory_limit() {
    let (mut node, client) = TestNode::single();
    node.submit(client, &[b"SETRANGE", b"k", b"1500000", b"x"]);
    node.submit(client, &[b"GETEX", b"k"]);
    node.run_until_idle();
    node.engine.data.clients.table.memory.limit_bytes(1 << 20);
    for words in [&[&b"MULTI"[..]][..], &[b"INCR", b"n"], &[b"EXEC"]] {
        node.submit(client, words);
    }
    node.run_until_idle();
    assert!(node.read(client).ends_with(b"+QUEUED\r\n"));
    node.run_until_idle();
    assert_eq!(node.read_text(client), "*1\r\n:1\r\n");
}
