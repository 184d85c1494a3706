//! Tests that an endless script stays out of the log, and that an honest one is executed once.

use super::TestNode;
use crate::data::clients::ClientId;

const STEPS_MAX: u64 = 5_000_000;
/// Counts its calls, and then loops as often as the key `loops` says.
const SCRIPT: &[u8] = b"local n = redis.call('INCR', 'calls') \
    for i = 1, tonumber(redis.call('GET', 'loops')) do end return n";

impl TestNode {
    /// Runs both halves, but no round of a trial.
    fn turn_without_trials(&mut self) {
        for _ in 0..6 {
            self.engine.consensus.turn(self.now, &mut self.effects);
            self.engine.synced(self.now, self.effects.position);
            self.engine.turn_data(self.now, &mut Default::default());
        }
    }

    fn reply_to(&mut self, client: ClientId, words: &[&[u8]]) -> String {
        self.ask(client, words);
        self.turn();
        self.read_text(client)
    }

    fn with_loops(loops: &[u8]) -> (TestNode, ClientId) {
        let (mut node, client) = TestNode::single_with_steps(STEPS_MAX);
        node.reply_to(client, &[b"SET", b"loops", loops]);
        (node, client)
    }
}

#[test]
fn endless_script_delays_only_its_own_connection_and_is_never_logged() {
    let call: &[&[u8]] = &[b"EVAL", SCRIPT, b"0"];
    let read_only: &[&[u8]] = &[b"EVAL_RO", b"while true do end", b"0"];
    for request in
        [&[call][..], &[&[b"MULTI"], call, &[b"EXEC"]], &[&[b"MULTI"], read_only, &[b"EXEC"]]]
    {
        let (mut node, client) = TestNode::with_loops(b"1e18");
        let other = node.connect();
        for words in request {
            node.ask(client, words);
        }
        node.ask(client, &[b"GET", b"calls"]);
        node.ask(other, &[b"INCR", b"n"]);
        node.turn_without_trials();
        assert_eq!(node.read_text(other), ":1\r\n");
        assert!(!node.read_text(client).contains("too long"));
        let slot = node.engine.data.first_unapplied();
        node.turn();
        let replies = node.read_text(client);
        assert!(replies.contains("it ran too long") && replies.ends_with("$-1\r\n"), "{replies}");
        assert_eq!(node.engine.data.first_unapplied(), slot);
    }
}

#[test]
fn long_script_is_executed_once_and_tried_only_the_first_time() {
    let (mut node, client) = TestNode::with_loops(b"200000");
    assert_eq!(node.reply_to(client, &[b"EVAL", SCRIPT, b"0"]), ":1\r\n");
    node.ask(client, &[b"EVAL", SCRIPT, b"0"]);
    node.turn_without_trials();
    assert_eq!(node.read_text(client), ":2\r\n");
}

#[test]
fn known_script_that_turns_endless_reaches_the_log_only_once() {
    let (mut node, client) = TestNode::with_loops(b"1");
    node.reply_to(client, &[b"EVAL", SCRIPT, b"0"]);
    node.reply_to(client, &[b"SET", b"loops", b"1e18"]);
    for is_logged in [true, false] {
        let slot = node.engine.data.first_unapplied();
        assert!(node.reply_to(client, &[b"EVAL", SCRIPT, b"0"]).contains("it ran too long"));
        assert_eq!(node.engine.data.first_unapplied() > slot, is_logged);
    }
}

#[test]
fn script_is_not_known_by_a_call_before_its_load() {
    let (mut node, client) = TestNode::with_loops(b"1e18");
    let loaded = node.reply_to(client, &[b"SCRIPT", b"LOAD", SCRIPT]);
    let call = [b"EVALSHA", &loaded.as_bytes()[5..45], b"0"];
    node.reply_to(client, &[b"SCRIPT", b"FLUSH"]);
    assert!(node.reply_to(client, &call).starts_with("-NOSCRIPT"));
    // The trial must wait for this write of its connection.
    node.ask(client, &[b"SCRIPT", b"LOAD", SCRIPT]);
    node.ask(client, &call);
    node.turn_without_trials();
    assert_eq!(node.read_text(client), loaded);
}

#[test]
fn trial_ends_with_its_connection() {
    let (mut node, client) = TestNode::with_loops(b"1e18");
    node.ask(client, &[b"EVAL", SCRIPT, b"0"]);
    let trial = node.engine.data.begin_trial().expect("the first round was too short");
    node.engine.data.close(client);
    node.engine.data.finish_trial(trial.run());
    assert!(node.engine.data.begin_trial().is_none());
}

#[test]
fn brief_round_does_not_wait_for_the_long_round_of_an_endless_script() {
    let (mut node, client) = TestNode::with_loops(b"200000");
    let greedy = node.connect();
    node.ask(greedy, &[b"EVAL", b"while true do end", b"0"]);
    for _ in 0..2 {
        let brief = node.engine.data.begin_trial().unwrap();
        node.engine.data.finish_trial(brief.run());
    }
    let _long = node.engine.data.begin_trial().unwrap();
    assert_eq!(node.reply_to(client, &[b"EVAL", SCRIPT, b"0"]), ":1\r\n");
}

#[test]
fn script_that_its_own_pipeline_makes_endless_does_not_run_in_a_batch() {
    let (mut node, client) = TestNode::with_loops(b"1");
    node.ask(client, &[b"SET", b"loops", b"1e18"]);
    node.ask(client, &[b"EVAL_RO", b"for i = 1, redis.call('GET', 'loops') + 0 do end", b"0"]);
    assert_eq!(node.engine.data.clients.holding_count(), 1);
    node.turn();
    assert!(node.read_text(client).contains("it ran too long"));
}
