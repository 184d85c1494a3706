//! Tests for what is sent on a client's upstream connection, before and after a reroute.

use gateway_core::{Reason, Socket};
use resp::CommandBuf;
use resp::gateway::Frame::{Blocked, Close, End, Executed, Reply, Unknown};

use crate::stage::{HOLD_TICKS, OK, Stage};

/// Returns a client with a write in flight to n1.
fn writing(command: &str) -> (Stage, Socket) {
    let mut stage = Stage::new(&["n1"]);
    let client = stage.gateway.accept();
    stage.send(client, command);
    stage.expect("link; open 1", &[End]);
    stage.expect(&format!("chunk 1.1+0; {command}"), &[]);
    (stage, client)
}

#[test]
fn pipeline_continues_behind_the_last_executed_command() {
    let mut stage = Stage::new(&["n1"]);
    let client = stage.gateway.accept();
    stage.send(client, "GET n; Object Encoding n; INCR n; GET n; INCR n");
    stage.expect("link; GET n; Object Encoding n", &[Reply(b"a"), Reply(b"b")]);
    stage.expect("open 1", &[End]);
    stage.expect("chunk 1.1+2; INCR n", &[Executed(b"c")]);
    stage.break_upstream();
    stage.expect("link; settle 1.1", &[Executed(b"c"), Executed(b"d"), End]);
    stage.expect("chunk 1.2+0; INCR n", &[Executed(b"e"), End]);
    assert_eq!(stage.replies(client), "abcde");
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
        let mut stage = Stage::new(&["n1"]);
        let client = stage.gateway.accept();
        stage.send(client, &format!("INCR n; {further}"));
        stage.expect("link; open 1", &[End]);
        stage.expect(&format!("chunk 1.1+{count}; INCR n"), &[]);
    }
}

#[test]
fn node_that_cuts_before_each_transaction_gets_the_long_pipeline_only_once() {
    let mut stage = Stage::new(&["n1"]);
    let client = stage.gateway.accept();
    stage.send(client, &format!("INCR n{}", "; MULTI; INCR n; EXEC".repeat(100)));
    stage.expect("link; open 1", &[End]);
    stage.expect("chunk 1.1+300; INCR n", &[Executed(OK), End]);
    for number in 2..=100 {
        stage.expect("MULTI; INCR n", &[Reply(OK), Reply(OK)]);
        stage.expect(&format!("chunk 1.{number}+3; EXEC"), &[Executed(OK), End]);
    }
}

#[test]
fn new_upstream_gets_the_last_successful_settings() {
    let mut stage = Stage::new(&["n1"]);
    let client = stage.gateway.accept();
    let commands = "SELECT 1; HELLO 3 AUTH app right SETNAME me; SELECT 2; AUTH wrong";
    stage.send(client, commands);
    stage.expect(&format!("link; {commands}"), &[Reply(OK), Reply(OK), Reply(OK), Reply(b"-NO")]);
    stage.break_upstream();
    stage.send(client, "GET k");
    stage
        .expect("link; AUTH app right; HELLO 2 SETNAME me; HELLO 3; SELECT 2", &vec![Reply(OK); 4]);
    stage.expect("GET k", &[]);
}

#[test]
fn new_upstream_gets_no_touch_and_the_library_name_from_before_a_reset() {
    let mut stage = Stage::new(&["n1"]);
    let client = stage.gateway.accept();
    stage.send(client, "CLIENT SETINFO LIB-NAME mine");
    stage.expect("link; CLIENT SETINFO LIB-NAME mine", &[Reply(OK)]);
    for command in ["CLIENT NO-EVICT ON", "RESET", "CLIENT NO-TOUCH ON"] {
        stage.send(client, command);
        stage.expect(command, &[Reply(OK)]);
    }
    stage.break_upstream();
    stage.send(client, "GET k");
    stage.expect("link; CLIENT SETINFO LIB-NAME mine; CLIENT NO-TOUCH ON", &[Reply(OK), Reply(OK)]);
    stage.expect("GET k", &[]);
}

#[test]
fn reroute_closes_the_client_if_a_suppressed_reply_may_hide_a_state_change() {
    for (muted, is_closed) in
        [("SELECT 1", true), ("AUTH maybe", true), ("RESET x", true), ("GET k", false)]
    {
        let mut stage = Stage::new(&["n1"]);
        let client = stage.gateway.accept();
        let commands = format!("CLIENT REPLY SKIP; {muted}; GET k");
        stage.send(client, &commands);
        stage.expect(&format!("link; {commands}"), &[Reply(b""), Reply(b""), Reply(OK)]);
        stage.replies(client);
        stage.break_upstream();
        assert_eq!(stage.is_closed(client), is_closed, "{muted}");
    }
}

#[test]
fn writes_after_a_rejected_multi_are_sent_in_a_chunk() {
    let mut stage = Stage::new(&["n1"]);
    let client = stage.gateway.accept();
    stage.send(client, "MULTI; INCR n; EXEC");
    stage.expect("link; MULTI; INCR n", &[Reply(b"-NOPERM\r\n")]);
    stage.break_upstream();
    stage.expect("link; open 1", &[End]);
    stage.expect("chunk 1.1+0; INCR n", &[]);
}

#[test]
fn client_is_closed_without_a_reply_if_no_node_knows_the_outcome() {
    let (mut stage, client) = writing("INCR n");
    stage.break_upstream();
    for address in ["n2", "n3", "n1"] {
        assert_eq!(stage.upstream().1, address);
        stage.pass(u64::from(address == "n3"));
        stage.expect("link; settle 1.1", &[Unknown]);
    }
    assert!(stage.is_closed(client));
    assert_eq!(stage.reasons(), [Reason::UnknownOutcome]);
}

#[test]
fn without_a_cluster_clients_are_closed_without_a_reply() {
    let (mut stage, in_doubt) = writing("INCR n");
    stage.nodes.clear();
    stage.pass(10);
    let late = stage.gateway.accept();
    stage.send(late, "INCR n");
    stage.pass(HOLD_TICKS - 10);
    assert_eq!(stage.reasons(), []);
    stage.pass(10);
    assert!(stage.is_closed(in_doubt));
    assert_eq!(stage.replies(late), "");
    assert!(stage.is_closed(late));
    assert_eq!(stage.reasons(), [Reason::NoService; 2]);
}

#[test]
fn client_cannot_reconnect_in_a_busy_loop_during_a_long_outage() {
    let mut stage = Stage::new(&["n1"]);
    stage.nodes.clear();
    stage.pass(2 * HOLD_TICKS);
    let client = stage.gateway.accept();
    stage.send(client, "BRPOP jobs 2");
    stage.pass(2);
    assert!(!stage.is_closed(client));
    stage.pass(1);
    assert!(stage.is_closed(client));
}

#[test]
fn pop_of_a_client_that_has_left_becomes_void() {
    let (mut stage, client) = writing("BLPOP jobs 0");
    stage.expect("", &[Blocked(CommandBuf::of(["BLPOP", "jobs", "0"]).as_command())]);
    stage.end(client);
    stage.expect("link; settle 1.1", &[End]);
    assert!(stage.is_closed(client));
}

#[test]
fn killed_client_does_not_repeat_its_write() {
    let (mut stage, client) = writing("INCR n");
    stage.expect("", &[Close]);
    stage.expect("link; settle 1.1", &[End]);
    assert!(stage.is_closed(client));
}

#[test]
fn stopping_gateway_replies_to_commands_already_received() {
    let (mut stage, client) = writing("INCR n");
    stage.send(client, "GET n");
    stage.gateway.stop();
    stage.expect("", &[Executed(b"a"), End]);
    stage.expect("GET n", &[Reply(b"b")]);
    assert_eq!(stage.replies(client), "ab");
    assert_eq!(stage.gateway.stats().client_count, 0);
}

#[test]
fn client_cannot_speak_for_the_gateway() {
    let (mut stage, client) = writing("INCR n");
    stage.send(client, "GATEWAY \"\\x05\"");
    stage.expect("", &[Executed(OK), End]);
    stage.expect("chunk 1.2+0; GATEWAY", &[]);
}

#[test]
fn write_of_a_closed_client_is_repeated_unless_it_has_timed_out() {
    for (ticks, is_repeated) in [(0, true), (20, false)] {
        let (mut stage, client) = writing("INCR n");
        stage.break_upstream();
        stage.pass(ticks);
        stage.end(client);
        stage.expect("link; settle 1.1", &[End]);
        assert_eq!(stage.is_closed(client), !is_repeated);
    }
}

#[test]
fn write_is_not_repeated_if_its_client_times_out_at_a_silent_node() {
    // The client disconnects either before the gateway suspects the node, or while no node is
    // serving.
    for ticks in [2, 30] {
        let (mut stage, client) = writing("SET k old");
        stage.nodes.clear();
        stage.pass(ticks);
        stage.end(client);
        stage.set_members(&[2, 3]);
        stage.pass(10);
        stage.expect("link; settle 1.1", &[End]);
        assert!(stage.is_closed(client), "after {ticks} ticks");
    }
}

#[test]
fn new_leader_closes_both_connections_of_a_redirect() {
    for command in ["SUBSCRIBE __redis__:invalidate", "CLIENT TRACKING ON REDIRECT 7"] {
        let mut stage = Stage::new(&["n1"]);
        let client = stage.gateway.accept();
        stage.send(client, command);
        stage.expect(&format!("link; {command}"), &[Reply(OK)]);
        stage.pass(3);
        assert_eq!((&stage.replies(client)[..], stage.is_closed(client)), ("+OK\r\n", false));
        stage.set_members(&[2, 1, 3]);
        stage.pass(3);
        assert!(stage.is_closed(client), "{command}");
    }
}

#[test]
fn stopping_gateway_completes_a_reroute() {
    let (mut stage, _) = writing("INCR n");
    stage.set_members(&[2, 3]);
    stage.pass(20);
    stage.gateway.stop();
    stage.expect("link; settle 1.1", &[End]);
    stage.expect("chunk 1.2+0; INCR n", &[]);
}

#[test]
fn upstream_to_a_stopping_node_stays_open_while_a_reply_is_arriving() {
    let (mut stage, client) = writing("LPOP jobs");
    let ((upstream, _), mut bytes) = (stage.upstream(), Vec::new());
    Executed(b"a long job").put(&mut bytes);
    stage.nodes.get_mut("n1").unwrap().serves = false;
    for byte in bytes {
        stage.pass(1);
        stage.receive(upstream, &[byte]);
    }
    assert_eq!(stage.replies(client), "a long job");
}

#[test]
fn failed_select_in_a_transaction_is_not_repeated() {
    let mut stage = Stage::new(&["n1"]);
    let client = stage.gateway.accept();
    stage.send(client, "MULTI; SELECT 2; SELECT 99; EXEC; GET k");
    stage.expect("link; MULTI; SELECT 2; SELECT 99", &vec![Reply(OK); 3]);
    stage.expect("open 1", &[End]);
    stage.expect("chunk 1.1+1; EXEC", &[Executed(b"*2\r\n+OK\r\n-ERR\r\n"), End]);
    stage.break_upstream();
    stage.expect("link; SELECT 2", &[]);
}

#[test]
fn client_waits_a_moment_for_the_only_node_that_can_have_its_reply() {
    for returns in [true, false] {
        let mut stage = Stage::new(&["n1"]);
        let client = stage.gateway.accept();
        stage.send(client, "set k v");
        stage.expect("link; open 1", &[End]);
        stage.nodes.retain(|address, _| address == "n2");
        stage.pass(8);
        stage.expect("link; settle 1.1", &[Unknown]);
        assert!(!stage.is_closed(client));
        if returns {
            stage.set_members(&[1, 2, 3]);
        }
        stage.pass(20);
        stage.expect("link; settle 1.1", &[Unknown]);
        if returns {
            stage.expect("link; settle 1.1", &[Executed(OK), End]);
            assert_eq!(stage.replies(client), "+OK\r\n");
        } else {
            assert_eq!(stage.reasons(), [Reason::UnknownOutcome]);
        }
    }
}

#[test]
fn write_of_a_client_that_has_timed_out_is_reported_unless_it_is_void() {
    for (frames, count) in [(&[Executed(OK), End][..], 1), (&[End], 0)] {
        let (mut stage, client) = writing("INCR n");
        stage.break_upstream();
        stage.pass(10);
        stage.end(client);
        stage.expect("link; settle 1.1", frames);
        assert_eq!(stage.doubt_count(), count);
    }
}

#[test]
fn waiting_write_leaves_a_silent_leader_as_soon_as_another_node_leads() {
    let (mut stage, _) = writing("INCR n");
    let worker = stage.gateway.accept();
    stage.send(worker, "BLPOP jobs 0");
    stage.expect("link; open 2", &[End]);
    stage.expect(
        "chunk 2.1+0; BLPOP jobs 0",
        &[Blocked(CommandBuf::of(["BLPOP", "jobs", "0"]).as_command())],
    );
    stage.nodes.remove("n1");
    stage.pass(1);
    stage.nodes.get_mut("n2").unwrap().leads = true;
    stage.pass(1);
    assert_eq!(stage.upstream().1, "n2");
    stage.expect("link; settle 1.1", &[]);
    stage.pass(2);
    stage.expect("link; settle 2.1", &[]);
}

#[test]
fn waiting_write_leaves_a_silent_node_within_half_a_second_without_a_new_leader() {
    let (mut stage, _) = writing("INCR n");
    stage.nodes.remove("n1");
    stage.pass(5);
    stage.expect("link; settle 1.1", &[]);
}
