//! Tests for what is sent on a client's upstream connection, before and after a reroute.

use gateway_core::{Reason, Socket};
use resp::CommandBuf;
use resp::gateway::Frame::{Blocked, Close, End, Executed, Reply, Unknown};

use crate::harness::{HOLD_TICKS, Harness, OK};

/// Returns a client with a write in flight to n1.
fn writing(command: &str) -> (Harness, Socket) {
    let mut harness = Harness::new(&["n1"]);
    let client = harness.gateway.accept();
    harness.send(client, command);
    harness.expect("link; open 1", &[End]);
    harness.expect(&format!("chunk 1.1+0; {command}"), &[]);
    (harness, client)
}

#[test]
fn pipeline_resumes_after_the_last_executed_command() {
    let mut harness = Harness::new(&["n1"]);
    let client = harness.gateway.accept();
    harness.send(client, "GET n; Object Encoding n; INCR n; GET n; INCR n");
    harness.expect("link; GET n; Object Encoding n", &[Reply(b"a"), Reply(b"b")]);
    harness.expect("open 1", &[End]);
    harness.expect("chunk 1.1+2; INCR n", &[Executed(b"c")]);
    harness.break_upstream();
    harness.expect("link; settle 1.1", &[Executed(b"c"), Executed(b"d"), End]);
    harness.expect("chunk 1.2+0; INCR n", &[Executed(b"e"), End]);
    assert_eq!(harness.replies(client), "abcde");
}

#[test]
fn only_complete_transactions_and_select_join_a_chunk() {
    for (further, count) in [
        ("SELECT 1; MULTI; INCR n; EXEC; GET n", 5),
        ("GET n; MULTI; INCR n", 1),
        ("MULTI; INCR n; DISCARD; GET n", 0),
        ("MULTI; SELECT 1; EXEC", 0),
        ("MULTI; EXEC; EXEC", 2),
        ("WATCH n; MULTI; INCR n; EXEC", 0),
    ] {
        let mut harness = Harness::new(&["n1"]);
        let client = harness.gateway.accept();
        harness.send(client, &format!("INCR n; {further}"));
        harness.expect("link; open 1", &[End]);
        harness.expect(&format!("chunk 1.1+{count}; INCR n"), &[]);
    }
}

#[test]
fn long_pipeline_is_sent_only_once_if_the_node_ends_chunks_at_each_transaction() {
    let mut harness = Harness::new(&["n1"]);
    let client = harness.gateway.accept();
    harness.send(client, &format!("INCR n{}", "; MULTI; INCR n; EXEC".repeat(100)));
    harness.expect("link; open 1", &[End]);
    harness.expect("chunk 1.1+300; INCR n", &[Executed(OK), End]);
    for number in 2..=100 {
        harness.expect("MULTI; INCR n", &[Reply(OK), Reply(OK)]);
        harness.expect(&format!("chunk 1.{number}+3; EXEC"), &[Executed(OK), End]);
    }
}

#[test]
fn new_upstream_gets_the_last_successful_settings() {
    let mut harness = Harness::new(&["n1"]);
    let client = harness.gateway.accept();
    let commands = "SELECT 1; HELLO 3 AUTH app right SETNAME me; SELECT 2; AUTH wrong";
    harness.send(client, commands);
    harness.expect(&format!("link; {commands}"), &[Reply(OK), Reply(OK), Reply(OK), Reply(b"-NO")]);
    harness.break_upstream();
    harness.send(client, "GET k");
    harness
        .expect("link; AUTH app right; HELLO 2 SETNAME me; HELLO 3; SELECT 2", &vec![Reply(OK); 4]);
    harness.expect("GET k", &[]);
}

#[test]
fn new_upstream_gets_no_touch_and_the_library_name_from_before_a_reset() {
    let mut harness = Harness::new(&["n1"]);
    let client = harness.gateway.accept();
    harness.send(client, "CLIENT SETINFO LIB-NAME mine");
    harness.expect("link; CLIENT SETINFO LIB-NAME mine", &[Reply(OK)]);
    for command in ["CLIENT NO-EVICT ON", "RESET", "CLIENT NO-TOUCH ON"] {
        harness.send(client, command);
        harness.expect(command, &[Reply(OK)]);
    }
    harness.break_upstream();
    harness.send(client, "GET k");
    harness
        .expect("link; CLIENT SETINFO LIB-NAME mine; CLIENT NO-TOUCH ON", &[Reply(OK), Reply(OK)]);
    harness.expect("GET k", &[]);
}

#[test]
fn reroute_closes_the_client_if_a_suppressed_reply_may_hide_a_state_change() {
    for (muted, is_closed) in
        [("SELECT 1", true), ("AUTH maybe", true), ("RESET x", true), ("GET k", false)]
    {
        let mut harness = Harness::new(&["n1"]);
        let client = harness.gateway.accept();
        let commands = format!("CLIENT REPLY SKIP; {muted}; GET k");
        harness.send(client, &commands);
        harness.expect(&format!("link; {commands}"), &[Reply(b""), Reply(b""), Reply(OK)]);
        harness.replies(client);
        harness.break_upstream();
        assert_eq!(harness.is_closed(client), is_closed, "{muted}");
    }
}

#[test]
fn writes_after_a_rejected_multi_are_sent_in_a_chunk() {
    let mut harness = Harness::new(&["n1"]);
    let client = harness.gateway.accept();
    harness.send(client, "MULTI; INCR n; EXEC");
    harness.expect("link; MULTI; INCR n", &[Reply(b"-NOPERM\r\n")]);
    harness.break_upstream();
    harness.expect("link; open 1", &[End]);
    harness.expect("chunk 1.1+0; INCR n", &[]);
}

#[test]
fn client_is_closed_without_a_reply_if_no_node_knows_the_outcome() {
    let (mut harness, client) = writing("INCR n");
    harness.break_upstream();
    for address in ["n2", "n3", "n1"] {
        assert_eq!(harness.upstream().1, address);
        harness.run_ticks(u64::from(address == "n3"));
        harness.expect("link; settle 1.1", &[Unknown]);
    }
    assert!(harness.is_closed(client));
    assert_eq!(harness.reasons(), [Reason::UnknownOutcome]);
}

#[test]
fn clients_are_closed_without_a_reply_if_the_cluster_is_down() {
    let (mut harness, in_doubt) = writing("INCR n");
    harness.nodes.clear();
    harness.run_ticks(10);
    let late = harness.gateway.accept();
    harness.send(late, "INCR n");
    let reader = harness.gateway.accept();
    harness.send(reader, "GET n");
    harness.run_ticks(10);
    assert_eq!(harness.reasons(), []);
    harness.run_ticks(HOLD_TICKS - 20);
    assert_eq!(harness.reasons(), [Reason::NoService]);
    assert_eq!(harness.replies(late), "");
    assert!(harness.is_closed(late));
    harness.run_ticks(10);
    assert!(harness.is_closed(in_doubt) && harness.is_closed(reader));
    assert_eq!(harness.reasons(), [Reason::NoService; 3]);
}

#[test]
fn client_cannot_reconnect_in_a_busy_loop_during_a_long_outage() {
    let mut harness = Harness::new(&["n1"]);
    harness.nodes.clear();
    harness.run_ticks(2 * HOLD_TICKS);
    let client = harness.gateway.accept();
    harness.send(client, "BRPOP jobs 2");
    harness.run_ticks(2);
    assert!(!harness.is_closed(client));
    harness.run_ticks(1);
    assert!(harness.is_closed(client));
}

#[test]
fn pop_of_a_disconnected_client_is_voided() {
    let (mut harness, client) = writing("BLPOP jobs 0");
    harness.expect("", &[Blocked(CommandBuf::of(["BLPOP", "jobs", "0"]).as_command())]);
    harness.end(client);
    harness.expect("link; settle 1.1", &[End]);
    assert!(harness.is_closed(client));
}

#[test]
fn write_of_a_killed_client_is_not_retried() {
    let (mut harness, client) = writing("INCR n");
    harness.expect("", &[Close]);
    harness.expect("link; settle 1.1", &[End]);
    assert!(harness.is_closed(client));
}

#[test]
fn stopping_gateway_replies_to_commands_already_received() {
    let (mut harness, client) = writing("INCR n");
    harness.send(client, "GET n");
    harness.gateway.stop();
    harness.expect("", &[Executed(b"a"), End]);
    harness.expect("GET n", &[Reply(b"b")]);
    assert_eq!(harness.replies(client), "ab");
    assert_eq!(harness.gateway.stats().client_count, 0);
}

#[test]
fn client_cannot_send_gateway_requests() {
    let (mut harness, client) = writing("INCR n");
    harness.send(client, "GATEWAY \"\\x05\"");
    harness.expect("", &[Executed(OK), End]);
    harness.expect("chunk 1.2+0; GATEWAY", &[]);
}

#[test]
fn write_of_a_closed_client_is_retried_unless_the_client_timed_out() {
    for (ticks, is_repeated) in [(0, true), (20, false)] {
        let (mut harness, client) = writing("INCR n");
        harness.break_upstream();
        harness.run_ticks(ticks);
        harness.end(client);
        harness.expect("link; settle 1.1", &[End]);
        assert_eq!(harness.is_closed(client), !is_repeated);
    }
}

#[test]
fn write_is_not_retried_if_its_client_times_out_on_an_unresponsive_node() {
    // The client disconnects either before the gateway suspects the node, or while no node is
    // serving.
    for ticks in [2, 30] {
        let (mut harness, client) = writing("SET k old");
        harness.nodes.clear();
        harness.run_ticks(ticks);
        harness.end(client);
        harness.set_members(&[2, 3]);
        harness.run_ticks(10);
        harness.expect("link; settle 1.1", &[End]);
        assert!(harness.is_closed(client), "after {ticks} ticks");
    }
}

#[test]
fn new_leader_closes_both_connections_of_a_redirect() {
    for command in ["SUBSCRIBE __redis__:invalidate", "CLIENT TRACKING ON REDIRECT 7"] {
        let mut harness = Harness::new(&["n1"]);
        let client = harness.gateway.accept();
        harness.send(client, command);
        harness.expect(&format!("link; {command}"), &[Reply(OK)]);
        harness.run_ticks(3);
        assert_eq!((&harness.replies(client)[..], harness.is_closed(client)), ("+OK\r\n", false));
        harness.set_members(&[2, 1, 3]);
        harness.run_ticks(3);
        assert!(harness.is_closed(client), "{command}");
    }
}

#[test]
fn stopping_gateway_completes_a_reroute() {
    let (mut harness, _) = writing("INCR n");
    harness.set_members(&[2, 3]);
    harness.run_ticks(20);
    harness.gateway.stop();
    harness.expect("link; settle 1.1", &[End]);
    harness.expect("chunk 1.2+0; INCR n", &[]);
}

#[test]
fn upstream_to_a_stopping_node_stays_open_while_a_reply_is_arriving() {
    let (mut harness, client) = writing("LPOP jobs");
    let ((upstream, _), mut bytes) = (harness.upstream(), Vec::new());
    Executed(b"a long job").put(&mut bytes);
    harness.nodes.get_mut("n1").unwrap().serves = false;
    for byte in bytes {
        harness.run_ticks(1);
        harness.receive(upstream, &[byte]);
    }
    assert_eq!(harness.replies(client), "a long job");
}

#[test]
fn failed_select_in_a_transaction_is_not_replayed() {
    let mut harness = Harness::new(&["n1"]);
    let client = harness.gateway.accept();
    harness.send(client, "MULTI; SELECT 2; SELECT 99; EXEC; GET k");
    harness.expect("link; MULTI; SELECT 2; SELECT 99", &vec![Reply(OK); 3]);
    harness.expect("open 1", &[End]);
    harness.expect("chunk 1.1+1; EXEC", &[Executed(b"*2\r\n+OK\r\n-ERR\r\n"), End]);
    harness.break_upstream();
    harness.expect("link; SELECT 2", &[]);
}

#[test]
fn client_waits_briefly_for_the_only_node_that_may_have_its_reply() {
    for returns in [true, false] {
        let mut harness = Harness::new(&["n1"]);
        let client = harness.gateway.accept();
        harness.send(client, "set k v");
        harness.expect("link; open 1", &[End]);
        harness.nodes.retain(|address, _| address == "n2");
        harness.run_ticks(8);
        harness.expect("link; settle 1.1", &[Unknown]);
        assert!(!harness.is_closed(client));
        if returns {
            harness.set_members(&[1, 2, 3]);
        }
        harness.run_ticks(20);
        harness.expect("link; settle 1.1", &[Unknown]);
        if returns {
            harness.expect("link; settle 1.1", &[Executed(OK), End]);
            assert_eq!(harness.replies(client), "+OK\r\n");
        } else {
            assert_eq!(harness.reasons(), [Reason::UnknownOutcome]);
        }
    }
}

#[test]
fn write_of_a_timed_out_client_is_reported_unless_it_was_voided() {
    for (frames, count) in [(&[Executed(OK), End][..], 1), (&[End], 0)] {
        let (mut harness, client) = writing("INCR n");
        harness.break_upstream();
        harness.run_ticks(10);
        harness.end(client);
        harness.expect("link; settle 1.1", frames);
        assert_eq!(harness.doubt_count(), count);
    }
}

#[test]
fn pending_write_leaves_an_unresponsive_leader_as_soon_as_another_node_leads() {
    let (mut harness, _) = writing("INCR n");
    let worker = harness.gateway.accept();
    harness.send(worker, "BLPOP jobs 0");
    harness.expect("link; open 2", &[End]);
    harness.expect(
        "chunk 2.1+0; BLPOP jobs 0",
        &[Blocked(CommandBuf::of(["BLPOP", "jobs", "0"]).as_command())],
    );
    harness.nodes.remove("n1");
    harness.run_ticks(1);
    harness.nodes.get_mut("n2").unwrap().leads = true;
    harness.run_ticks(1);
    assert_eq!(harness.upstream().1, "n2");
    harness.expect("link; settle 1.1", &[]);
    harness.run_ticks(2);
    harness.expect("link; settle 2.1", &[]);
}

#[test]
fn pending_write_leaves_an_unresponsive_node_within_half_a_second_without_a_new_leader() {
    let (mut harness, _) = writing("INCR n");
    harness.nodes.remove("n1");
    harness.run_ticks(5);
    harness.expect("link; settle 1.1", &[]);
}
