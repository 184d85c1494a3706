//! Tests for the gateway's memory limit and backpressure.

use gateway_core::Reason;
use resp::gateway::Frame::{End, Postponed, Reply};

use crate::stage::{HOLD_TICKS, MEMORY_BYTES_MAX, OK, Stage};

#[test]
fn client_that_never_reads_is_closed_alone() {
    let mut stage = Stage::new(&["n1"]);
    let (normal, greedy) = (stage.gateway.accept(), stage.gateway.accept());
    stage.send(normal, "GET k");
    stage.send(greedy, "GET large");
    stage.expect("link; GET large", &[Reply(&vec![b'x'; 2 << 20])]);
    let (upstream, _) = stage.upstream();
    assert!(!stage.gateway.may_read(upstream));
    for _ in 0..MEMORY_BYTES_MAX / 64 {
        stage.send(greedy, "GET large");
        assert!(stage.gateway.stats().memory_bytes <= MEMORY_BYTES_MAX);
    }
    assert!(stage.is_closed(greedy));
    assert_eq!(stage.reasons(), [Reason::Memory]);
    stage.expect("link; GET k", &[Reply(OK)]);
    assert_eq!(stage.replies(normal), "+OK\r\n");
    assert_eq!(stage.gateway.stats().memory_bytes, 0);
}

#[test]
fn slow_node_pauses_a_fast_client() {
    let mut stage = Stage::new(&["n1"]);
    let client = stage.gateway.accept();
    while stage.gateway.may_read(client) {
        stage.send(client, "GET k");
    }
    assert_eq!(stage.reasons(), []);
    let (upstream, _) = stage.upstream();
    stage.reply(upstream, &[Reply(OK)]);
    assert!(stage.gateway.may_read(client));
}

#[test]
fn endless_pipeline_behind_a_postponed_write_is_paused_and_not_closed() {
    let mut stage = Stage::new(&["n1"]);
    let client = stage.gateway.accept();
    stage.send(client, "EVAL long 0");
    stage.expect("link; open 1", &[End]);
    stage.expect("chunk 1.1+0; EVAL long 0", &[Postponed]);
    while stage.gateway.may_read(client) {
        stage.send(client, "GET k");
    }
    assert!(stage.gateway.stats().memory_bytes >= MEMORY_BYTES_MAX / 2);
    assert_eq!(stage.reasons(), []);
}

#[test]
fn error_for_a_too_long_command_follows_the_earlier_replies() {
    let mut stage = Stage::new(&["n1"]);
    let client = stage.gateway.accept();
    stage.send(client, "GET k; *1; $5000000");
    stage.expect("link; GET k", &[Reply(OK)]);
    assert!(stage.replies(client).starts_with("+OK\r\n-ERR Protocol error: invalid bulk length"));
    assert!(stage.is_closed(client));
}

#[test]
fn chunk_stays_below_a_low_limit_for_commands() {
    let mut stage = Stage::new(&["n1"]);
    for status in stage.nodes.values_mut() {
        status.command_bytes_max = 1_024;
    }
    stage.pass(2);
    let client = stage.gateway.accept();
    stage.send(client, &["INCR n"; 100].join("; "));
    stage.expect("link; open 1", &[End]);
    stage.expect("chunk 1.1+29; INCR n", &[]);
}

#[test]
fn slow_reader_survives_two_reroutes() {
    let mut stage = Stage::new(&["n1"]);
    let client = stage.gateway.accept();
    stage.send(client, "GET large; GET k");
    stage.expect("link; GET large; GET k", &[Reply(&vec![b'x'; 2 << 20])]);
    for _ in 0..2 {
        stage.break_upstream();
        stage.pass(2 * HOLD_TICKS);
    }
    assert_eq!(stage.replies(client).len(), 2 << 20);
    stage.expect("link; GET k", &[]);
}
