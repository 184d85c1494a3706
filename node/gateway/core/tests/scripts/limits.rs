//! Tests for the gateway's memory limit and backpressure.

use gateway_core::Reason;
use resp::gateway::Frame::{End, Postponed, Reply};

use crate::harness::{HOLD_TICKS, Harness, MEMORY_BYTES_MAX, OK};

#[test]
fn only_the_client_that_never_reads_is_closed() {
    let mut harness = Harness::new(&["n1"]);
    let (normal, greedy) = (harness.gateway.accept(), harness.gateway.accept());
    harness.send(normal, "GET k");
    harness.send(greedy, "GET large");
    harness.expect("link; GET large", &[Reply(&vec![b'x'; 2 << 20])]);
    let (upstream, _) = harness.upstream();
    assert!(!harness.gateway.may_read(upstream));
    for _ in 0..MEMORY_BYTES_MAX / 64 {
        harness.send(greedy, "GET large");
        assert!(harness.gateway.stats().memory_bytes <= MEMORY_BYTES_MAX);
    }
    assert!(harness.is_closed(greedy));
    assert_eq!(harness.reasons(), [Reason::Memory]);
    harness.expect("link; GET k", &[Reply(OK)]);
    assert_eq!(harness.replies(normal), "+OK\r\n");
    assert_eq!(harness.gateway.stats().memory_bytes, 0);
}

#[test]
fn slow_node_pauses_a_fast_client() {
    let mut harness = Harness::new(&["n1"]);
    let client = harness.gateway.accept();
    while harness.gateway.may_read(client) {
        harness.send(client, "GET k");
    }
    assert_eq!(harness.reasons(), []);
    let (upstream, _) = harness.upstream();
    harness.reply(upstream, &[Reply(OK)]);
    assert!(harness.gateway.may_read(client));
}

#[test]
fn endless_pipeline_after_a_postponed_write_is_paused_not_closed() {
    let mut harness = Harness::new(&["n1"]);
    let client = harness.gateway.accept();
    harness.send(client, "EVAL long 0");
    harness.expect("link; open 1", &[End]);
    harness.expect("chunk 1.1+0; EVAL long 0", &[Postponed]);
    while harness.gateway.may_read(client) {
        harness.send(client, "GET k");
    }
    assert!(harness.gateway.stats().memory_bytes >= MEMORY_BYTES_MAX / 2);
    assert_eq!(harness.reasons(), []);
}

#[test]
fn error_for_an_oversized_command_follows_earlier_replies() {
    let mut harness = Harness::new(&["n1"]);
    let client = harness.gateway.accept();
    harness.send(client, "GET k; *1; $5000000");
    harness.expect("link; GET k", &[Reply(OK)]);
    assert!(harness.replies(client).starts_with("+OK\r\n-ERR Protocol error: invalid bulk length"));
    assert!(harness.is_closed(client));
}

#[test]
fn chunk_respects_a_low_command_size_limit() {
    let mut harness = Harness::new(&["n1"]);
    for status in harness.nodes.values_mut() {
        status.command_bytes_max = 1_024;
    }
    harness.run_ticks(2);
    let client = harness.gateway.accept();
    harness.send(client, &["INCR n"; 100].join("; "));
    harness.expect("link; open 1", &[End]);
    harness.expect("chunk 1.1+29; INCR n", &[]);
}

#[test]
fn slow_reader_survives_two_reroutes() {
    let mut harness = Harness::new(&["n1"]);
    let client = harness.gateway.accept();
    harness.send(client, "GET large; GET k");
    harness.expect("link; GET large; GET k", &[Reply(&vec![b'x'; 2 << 20])]);
    for _ in 0..2 {
        harness.break_upstream();
        harness.run_ticks(2 * HOLD_TICKS);
    }
    harness.expect("link; HELLO", &[Reply(OK)]);
    assert_eq!(harness.replies(client).len(), 2 << 20);
    harness.expect("GET k", &[]);
}
