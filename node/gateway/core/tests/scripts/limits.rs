//! Tests for the gateway's memory limit and backpressure.

use gateway_core::{Queued, Reason};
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
fn kernel_buffers_count_against_the_limit() {
    let mut harness = Harness::new(&["n1"]);
    let (normal, stalled) = (harness.gateway.accept(), harness.gateway.accept());
    harness.send(stalled, "GET k");
    let (upstream, _) = harness.upstream();
    let half = MEMORY_BYTES_MAX / 2;
    harness.gateway.on_queued(stalled, Queued { input_bytes: 0, output_bytes: half });
    assert_eq!(harness.reasons(), []);
    harness.gateway.on_queued(upstream, Queued { input_bytes: half, output_bytes: 0 });
    assert_eq!(harness.reasons(), [Reason::Memory]);
    assert!(harness.is_closed(stalled) && !harness.is_closed(normal));
}

#[test]
fn departing_client_is_counted_until_the_kernel_has_delivered_its_replies() {
    let mut harness = Harness::new(&["n1"]);
    let client = harness.gateway.accept();
    harness.gateway.on_queued(client, Queued { input_bytes: 0, output_bytes: 100_000 });
    harness.end(client);
    assert!(!harness.is_closed(client));
    assert_eq!(harness.gateway.stats().memory_bytes, 100_000);
    harness.gateway.on_queued(client, Queued::default());
    assert!(harness.is_closed(client));
}

#[test]
fn room_for_the_rest_of_a_request_counts_against_the_limit() {
    let mut harness = Harness::new(&["n1"]);
    for _ in 0..3 {
        let client = harness.gateway.accept();
        harness.send(client, "*1; $4000000");
        for _ in 0..20 {
            harness.receive(client, &[b'x'; 64 << 10]);
        }
    }
    assert_eq!(harness.reasons(), [Reason::Memory]);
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
