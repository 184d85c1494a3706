//! Tests for what is sent on a shared upstream connection, and what happens to its commands when
//! something goes wrong.

use gateway_core::{Reason, Socket};
use resp::CommandBuf;
use resp::gateway::Capabilities;
use resp::gateway::Frame::{Blocked, Close, End, Executed, Postponed, Reply, Unknown};

use crate::harness::{Harness, MEMORY_BYTES_MAX, OK};

const TRANSACTION: &str = "MULTI; INCR n; EXEC";

/// Three clients with their own upstream connections, and a shared connection that can carry
/// `command`.
struct ClientGroup {
    harness: Harness,
    clients: [Socket; 3],
    own: [Socket; 3],
    shared: Socket,
}

impl ClientGroup {
    /// Creates a group whose nodes do not have [`Capabilities::BLOCKS`].
    fn new(command: &str) -> ClientGroup {
        ClientGroup::on(Harness::sharing(), command)
    }

    fn with_blocks(command: &str) -> ClientGroup {
        let mut harness = Harness::sharing();
        for status in harness.nodes.values_mut() {
            status.capabilities = Capabilities::BLOCKS;
        }
        harness.run_ticks(1);
        ClientGroup::on(harness, command)
    }

    fn on(mut harness: Harness, command: &str) -> ClientGroup {
        let clients = [(); 3].map(|()| harness.gateway.accept());
        let own = clients.map(|client| {
            harness.send(client, "AUTH app secret; SELECT 2");
            harness.expect("link; AUTH app secret; SELECT 2", &vec![Reply(OK); 2]);
            harness.replies(client);
            harness.upstream().0
        });
        // The first commands do not wait for the shared connection to open.
        for client in clients {
            harness.send(client, command);
        }
        let handshake = "link; AUTH app secret; HELLO 2 SETNAME gateway-shared; SELECT 2";
        harness.expect(handshake, &vec![Reply(OK); 3]);
        let shared = harness.upstream().0;
        for (client, upstream) in clients.into_iter().zip(own) {
            if harness.sent_on(upstream).starts_with("open") {
                harness.reply(upstream, &[End]);
                harness.sent_on(upstream);
            }
            harness.reply(upstream, &[Reply(OK)]);
            harness.replies(client);
        }
        ClientGroup { harness, clients, own, shared }
    }

    /// Creates a group in which each client has one write in flight, all in chunk 2 of session 3.
    fn writing() -> ClientGroup {
        let mut group = ClientGroup::new("INCR n");
        group.send_all("INCR n");
        assert_eq!(group.sent_on_shared(), "chunk 3.2+2; INCR n");
        group
    }

    fn send_all(&mut self, command: &str) {
        for client in self.clients {
            self.harness.send(client, command);
        }
    }

    fn sent_on_shared(&mut self) -> String {
        self.harness.sent_on(self.shared)
    }

    fn sent_on_own(&mut self) -> [String; 3] {
        self.own.map(|upstream| self.harness.sent_on(upstream))
    }

    fn replies(&mut self) -> [String; 3] {
        self.clients.map(|client| self.harness.replies(client))
    }
}

#[test]
fn simultaneous_writes_share_a_chunk_and_a_lone_one_does_not() {
    let mut group = ClientGroup::writing();
    group.harness.reply(group.shared, &[Executed(b"a"), Executed(b"b"), Executed(b"c"), End]);
    assert_eq!(group.replies(), ["a", "b", "c"]);
    group.harness.send(group.clients[1], "INCR n");
    assert_eq!(group.sent_on_own(), ["", "chunk 3.3+0; INCR n", ""]);
}

#[test]
fn next_command_waits_for_the_shared_one() {
    let mut group = ClientGroup::writing();
    group.harness.send(group.clients[0], "GET n; GET m");
    assert_eq!(group.sent_on_own(), ["", "", ""]);
    group.harness.reply(group.shared, &[Executed(b"a")]);
    assert_eq!(group.sent_on_own(), ["GET n; GET m", "", ""]);
}

#[test]
fn error_for_the_first_client_returns_the_others_to_their_own_upstreams() {
    let mut group = ClientGroup::writing();
    group.harness.reply(group.shared, &[Reply(b"-NOPERM\r\n")]);
    assert_eq!(group.replies(), ["-NOPERM\r\n", "", ""]);
    assert_eq!(group.sent_on_own(), ["", "chunk 2.2+0; INCR n", "chunk 1.2+0; INCR n"]);
}

#[test]
fn each_client_settles_a_broken_chunk_and_gets_only_its_own_reply() {
    let mut group = ClientGroup::writing();
    group.harness.reply(group.shared, &[Close]);
    assert_eq!(group.sent_on_own(), ["settle 3.2 0..1", "settle 3.2 1..2", "settle 3.2 2..3"]);
    group.harness.reply(group.own[0], &[Executed(b"a"), End]);
    group.harness.reply(group.own[1], &[Executed(b"b"), End]);
    group.harness.reply(group.own[2], &[End]);
    assert_eq!(group.replies(), ["a", "b", ""]);
    assert_eq!(group.sent_on_own(), ["", "", "chunk 2.2+0; INCR n"]);
}

#[test]
fn unknown_outcome_closes_the_clients_of_the_chunk_that_have_no_reply() {
    let mut group = ClientGroup::writing();
    group.harness.reply(group.shared, &[Executed(b"a"), Executed(b"b")]);
    group.harness.end(group.shared);
    for _ in ["n1", "n2", "n3"] {
        let upstream = if group.harness.is_closed(group.own[2]) {
            group.harness.upstream().0
        } else {
            group.own[2]
        };
        if group.harness.sent_on(upstream).starts_with("link") {
            group.harness.reply(upstream, &[Reply(OK)]);
        }
        group.harness.reply(upstream, &[Unknown]);
    }
    assert_eq!(group.clients.map(|it| group.harness.is_closed(it)), [false, false, true]);
    assert_eq!(group.harness.reasons(), [Reason::UnknownOutcome]);
}

#[test]
fn postponed_write_keeps_the_upstream_and_the_others_continue_immediately() {
    let mut group = ClientGroup::writing();
    group.harness.reply(group.shared, &[Postponed]);
    assert_eq!(group.sent_on_own(), ["", "chunk 2.2+0; INCR n", "chunk 1.2+0; INCR n"]);
    group.harness.run_ticks(30);
    group.harness.reply(group.shared, &[Executed(b"a"), End]);
    assert_eq!(group.replies(), ["a", "", ""]);
    assert!(!group.harness.is_closed(group.shared));
}

#[test]
fn hang_up_during_a_dry_run_closes_the_shared_upstream_and_settles() {
    let mut group = ClientGroup::writing();
    group.harness.reply(group.shared, &[Postponed]);
    group.harness.run_ticks(4);
    group.harness.end(group.clients[0]);
    assert!(group.harness.is_closed(group.shared));
    group.harness.expect("link; AUTH app secret; settle 3.2 0..1", &[Reply(OK), End]);
    assert!(group.harness.is_closed(group.clients[0]));
}

#[test]
fn slow_read_delays_other_clients_only_once() {
    let mut group = ClientGroup::new("GET k");
    group.send_all("GET k");
    assert_eq!(group.sent_on_shared(), "GET k; GET k; GET k");
    group.harness.run_ticks(3);
    assert_eq!(group.sent_on_own(), ["GET k"; 3]);
    for upstream in group.own {
        group.harness.reply(upstream, &[Reply(OK)]);
    }
    group.harness.send(group.clients[0], "GET k");
    assert!(
        !group.harness.gateway.unsent(group.own[0]).is_empty(),
        "the command must not wait for other clients"
    );
}

#[test]
fn slow_write_keeps_its_upstream_until_its_node_is_lost() {
    let mut group = ClientGroup::writing();
    group.harness.run_ticks(30);
    assert!(!group.harness.is_closed(group.shared));
    group.harness.nodes.remove("n1");
    group.harness.run_ticks(6);
    assert!(group.harness.is_closed(group.shared));
    group.harness.expect("link; AUTH app secret; settle 3.2 2..3", &[]);
}

#[test]
fn first_command_of_a_client_uses_its_own_upstream() {
    let mut harness = Harness::sharing();
    for client in [(); 2].map(|()| harness.gateway.accept()) {
        harness.send(client, "GET k");
    }
    harness.expect("link; GET k", &[]);
}

#[test]
fn rejected_upstream_pauses_sharing_only_for_its_user() {
    for rejection in [Reply(b"-NOPERM\r\n"), Close] {
        for (user, ticks, upstream_count) in [("bob", 0, 1), ("ann", 0, 0), ("ann", 2, 1)] {
            let mut harness = Harness::sharing();
            read_in_pair(&mut harness, "ann");
            let (shared, _) = harness.upstream();
            harness.reply(shared, std::slice::from_ref(&rejection));
            harness.run_ticks(ticks);
            read_in_pair(&mut harness, user);
            assert_eq!(
                harness.gateway.stats().shared_upstream_count,
                upstream_count,
                "{user} {ticks}"
            );
        }
    }
}

/// Two new clients authenticate and then read at the same time.
fn read_in_pair(harness: &mut Harness, user: &str) {
    let clients = [(); 2].map(|()| harness.gateway.accept());
    for client in clients {
        harness.send(client, &format!("AUTH {user} secret"));
        harness.expect(&format!("link; AUTH {user} secret"), &[Reply(OK)]);
    }
    for client in clients {
        harness.send(client, "GET k");
    }
    harness.gateway.flush();
}

#[test]
fn pipelined_reads_share_a_batch_and_are_sent_once() {
    let mut group = ClientGroup::with_blocks("GET k");
    group.send_all("GET a; GET b");
    assert_eq!(group.sent_on_shared(), ["GET a; GET b"; 3].join("; "));
    group.harness.reply(group.shared, &[Reply(b"1")]);
    assert_eq!(group.replies(), ["1", "", ""]);
    assert_eq!(group.sent_on_own(), [""; 3]);
    group.harness.reply(group.shared, &[Reply(b"2"), Reply(b"3"), Close]);
    assert_eq!(group.replies(), ["2", "3", ""]);
    assert_eq!(group.sent_on_own(), ["", "GET b", "GET a; GET b"]);
}

#[test]
fn read_with_a_large_reply_is_retried_on_its_own_upstream() {
    let mut group = ClientGroup::new("GET k");
    group.send_all("GET k");
    group.sent_on_shared();
    let mut frame = Vec::new();
    Reply(&vec![b'x'; 1 << 20]).put(&mut frame);
    group.harness.receive(group.shared, &frame[..128 << 10]);
    assert!(group.harness.is_closed(group.shared));
    assert_eq!(group.sent_on_own(), ["GET k"; 3]);
}

#[test]
fn reply_on_a_shared_upstream_counts_toward_the_memory_limit() {
    let mut group = ClientGroup::writing();
    let mut frame = Vec::new();
    Executed(&vec![b'x'; 2 * MEMORY_BYTES_MAX]).put(&mut frame);
    for piece in frame.chunks(64 << 10) {
        group.harness.receive(group.shared, piece);
        assert!(group.harness.gateway.stats().memory_bytes <= MEMORY_BYTES_MAX);
    }
    assert!(group.harness.is_closed(group.shared));
}

#[test]
fn killed_client_gets_no_reply_and_the_others_continue() {
    let mut group = ClientGroup::writing();
    group.harness.reply(group.own[1], &[Close]);
    group.harness.reply(group.shared, &[Executed(b"a"), Executed(b"b"), Executed(b"c"), End]);
    assert_eq!(group.replies(), ["a", "", "c"]);
    group.harness.expect("link; AUTH app secret; settle 3.2 1..2", &[]);
}

#[test]
fn idle_shared_upstream_is_closed() {
    let mut group = ClientGroup::new("GET k");
    group.harness.run_ticks(20);
    assert!(group.harness.is_closed(group.shared));
    assert_eq!(group.own.map(|upstream| group.harness.is_closed(upstream)), [false; 3]);
}

#[test]
fn only_short_complete_pipelines_that_start_with_a_write_are_shared() {
    let long = ["INCR n"; 33].join("; ");
    for (commands, at_old_node, at_new_node) in [
        ("INCR n; GET n", "chunk 3.2+5; INCR n", "chunk 3.2+5; INCR n"),
        (TRANSACTION, "", "blocks 3.2+9"),
        ("INCR n; MULTI; INCR n; EXEC", "", "chunk 3.2+11; INCR n"),
        ("MULTI; INCR n", "", ""),
        ("MULTI; PING; EXEC", "", ""),
        ("GET n; INCR n", "", ""),
        ("GET n; MULTI", "", ""),
        ("INCR n; SELECT 1", "", ""),
        ("INCR n; BLPOP q 0", "", ""),
        (long.as_str(), "", ""),
    ] {
        let sent =
            [ClientGroup::new("INCR n"), ClientGroup::with_blocks("INCR n")].map(|mut group| {
                group.send_all(commands);
                group.sent_on_shared()
            });
        assert_eq!(sent, [at_old_node, at_new_node], "{commands}");
    }
}

#[test]
fn declined_transaction_is_queued_and_the_next_takes_one_round_trip() {
    let ClientGroup { mut harness, clients: [client, ..], own: [upstream, ..], .. } =
        ClientGroup::with_blocks("INCR n");
    harness.send(client, TRANSACTION);
    for (sent, frames) in [
        ("blocks 3.2+3", vec![Reply(b"")]),
        ("MULTI; INCR n", vec![Reply(OK), Reply(b"+QUEUED\r\n")]),
        ("chunk 3.3+0; EXEC", vec![Executed(b"*0\r\n"), End]),
    ] {
        assert_eq!(harness.sent_on(upstream), sent);
        harness.reply(upstream, &frames);
    }
    assert_eq!(harness.replies(client), "+OK\r\n+QUEUED\r\n*0\r\n");
    harness.send(client, TRANSACTION);
    assert_eq!(harness.sent_on(upstream), "blocks 3.4+3");
}

#[test]
fn error_after_partial_replies_does_not_retry_the_transaction() {
    let ClientGroup { mut harness, clients: [client, ..], own: [upstream, ..], .. } =
        ClientGroup::with_blocks("INCR n");
    harness.send(client, TRANSACTION);
    assert_eq!(harness.sent_on(upstream), "blocks 3.2+3");
    harness.reply(upstream, &[Executed(OK), Reply(b"-ERR unexpected\r\n")]);
    assert_eq!(harness.sent_on(upstream), "");
    assert_eq!(harness.replies(client), "+OK\r\n");
}

#[test]
fn client_with_partial_replies_settles_only_the_missing_ones() {
    let mut group = ClientGroup::with_blocks("INCR n");
    group.send_all(TRANSACTION);
    group.sent_on_shared();
    group.harness.reply(group.shared, &vec![Executed(OK); 4]);
    group.harness.end(group.shared);
    assert_eq!(group.sent_on_own(), ["", "settle 3.2 4..6", "settle 3.2 6..9"]);
}

#[test]
fn pop_blocks_on_its_own_upstream_and_the_next_one_is_not_shared() {
    let mut group = ClientGroup::with_blocks("BLPOP q 0");
    group.send_all("BLPOP q 0");
    assert_eq!(group.sent_on_shared(), "blocks 3.2+3");
    group.harness.reply(group.shared, &[Executed(b"a"), Executed(b"b"), End]);
    assert_eq!(group.sent_on_own(), ["", "", "chunk 2.2+0; BLPOP q 0"]);
    let pop = CommandBuf::of(["BLPOP", "q", "0"]);
    group.harness.reply(group.own[2], &[Blocked(pop.as_command()), Executed(b"c"), End]);
    assert_eq!(group.replies(), ["a", "b", "c"]);
    group.send_all("BLPOP q 0");
    assert_eq!(group.sent_on_shared(), "blocks 3.3+2");
}
