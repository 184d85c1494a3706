//! The command durations behind `paxos_gateway_command_duration_seconds`.

use gateway_core::TICK_US;
use resp::CommandBuf;
use resp::gateway::Frame::{Blocked, End, Executed, Reply};

use crate::harness::{HOLD_TICKS, Harness};

#[test]
fn duration_includes_a_reroute_and_the_wait_in_a_pipeline() {
    let mut harness = Harness::new(&["n1"]);
    let client = harness.gateway.accept();
    harness.send(client, "GET a");
    harness.run_ticks(2);
    harness.send(client, "GET b");
    harness.break_upstream();
    harness.run_ticks(3);
    harness.expect("link; GET a; GET b", &[Reply(b"a"), Reply(b"b")]);
    assert_eq!(harness.gateway.durations_us(), [5 * TICK_US, 3 * TICK_US]);
    harness.run_ticks(1);
    assert!(harness.gateway.durations_us().is_empty());
}

#[test]
fn blocked_command_and_those_behind_it_have_no_duration() {
    let mut harness = Harness::new(&["n1"]);
    let client = harness.gateway.accept();
    let pop = CommandBuf::of(["BLPOP", "k", "0"]);
    harness.send(client, "BLPOP k 0");
    harness.expect("link; open 1", &[End]);
    harness.expect("chunk 1.1+0; BLPOP k 0", &[Blocked(pop.as_command())]);
    harness.send(client, "GET a");
    harness.run_ticks(5);
    harness.expect("", &[Executed(b"job"), End]);
    harness.expect("GET a", &[Reply(b"a")]);
    harness.send(client, "GET b");
    harness.expect("GET b", &[Reply(b"b")]);
    assert_eq!(harness.replies(client), "jobab");
    assert_eq!(harness.gateway.durations_us(), [0]);
}

#[test]
fn command_that_never_gets_a_reply_counts_until_its_client_is_closed() {
    let mut harness = Harness::new(&["n1"]);
    let client = harness.gateway.accept();
    harness.nodes.clear();
    harness.send(client, "GET a");
    while !harness.is_closed(client) {
        harness.run_ticks(1);
    }
    let &[duration_us] = harness.gateway.durations_us() else { panic!("one command has ended") };
    assert!(duration_us >= HOLD_TICKS * TICK_US);
}
