//! Tests that the cost of stream queue commands does not grow with the backlog or the number of
//! pending entries.

use store::Limits;
use store::resp::Reply;

use crate::{Node, command, numbered};

/// Returns a node on which group `g` has read all entries of stream `s`, and acknowledged none.
fn node_with_pending_entries(count: usize) -> Node {
    let mut node = Node::new(Limits::default());
    node.run_line(&format!("MULTI 0 {}", numbered("5 XADD s # f v", count)));
    node.run_line("XGROUP CREATE s g 0");
    node.run_line("XREADGROUP GROUP g c STREAMS s >");
    node
}

/// Asserts that the command uses few steps, and that its reply contains `expected`.
fn check_cheap(node: &mut Node, line: &str, expected: &str) {
    let applied = node.apply(&command(line), usize::MAX);
    let reply = String::from_utf8(applied.reply).unwrap().replace("\r\n", " ");
    assert!(reply.contains(expected), "{line}: {reply}");
    assert!(applied.cost.steps < 1_000, "{line}: {} steps", applied.cost.steps);
}

#[test]
fn queue_commands_do_not_scan_all_pending_entries() {
    let node = &mut node_with_pending_entries(2_000);
    node.run_line("XCLAIM s g c 0 1100 IDLE 1");
    assert_eq!(node.run_line("XTRIM s MAXLEN 0 ACKED"), Reply::Integer(0));
    for (line, expected) in [
        ("XREADGROUP GROUP g d CLAIM 1 STREAMS s >", "1100-0 *2 $1 f $1 v :1 :2"),
        ("XREADGROUP GROUP g d CLAIM 1 STREAMS s >", "*-1"),
        ("XREADGROUP GROUP g d CLAIM 0 COUNT 1 STREAMS s >", " 1-0 "),
        ("XACK s g 1 900", ":2"),
        ("XTRIM s MAXLEN 0 ACKED", ":2"),
        ("XADD s MAXLEN 0 ACKED 20000 f v", "20000-0"),
        ("XACKDEL s g ACKED IDS 1 800", ":1"),
        ("XDELEX s DELREF IDS 1 700", ":1"),
        ("XTRIM s MINID 3 DELREF", ":1"),
    ] {
        check_cheap(node, line, expected);
    }
}

#[test]
fn claim_scans_each_deleted_entry_only_once() {
    let node = &mut node_with_pending_entries(12_000);
    node.run_line("XTRIM s MAXLEN 1");
    let claim = "XREADGROUP GROUP g c CLAIM 0 STREAMS s >";
    assert_eq!(node.run_line(claim), Reply::NullArray, "one call scans at most 10,000 entries");
    assert_ne!(node.run_line(claim), Reply::NullArray);
    check_cheap(node, claim, "12000-0");
    check_cheap(node, "XPENDING s g", ":12000");
}

#[test]
fn deleted_entries_leave_nothing_behind_after_a_trim_with_acked() {
    let acknowledge = format!("XACKDEL s g IDS 300 {}", numbered("#", 300));
    for deletion in [&acknowledge, "XTRIM s MAXLEN 0 DELREF"] {
        let mut nodes = [300; 2].map(node_with_pending_entries);
        nodes[0].run_line("XTRIM s MAXLEN 0 ACKED");
        for node in &mut nodes {
            node.run_line(deletion);
        }
        assert_eq!(nodes[0].store.memory_bytes(), nodes[1].store.memory_bytes());
    }
}
