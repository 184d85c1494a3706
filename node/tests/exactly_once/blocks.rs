//! Tests of transactions and `SELECT` inside a chunk.

use store::resp::gateway::{Frame, Request, UpstreamKind};

use super::chunks::upstream::{SESSION, chunk, settle};
use super::chunks::with_upstream;
use super::cluster::{Cluster, as_text};
use super::reroutes::rig::{Direction, Rig};
use super::upstreams::{Upstream, parse};
use super::users::{ALL, with_user};
use super::waiting::{blocked, run_commands};

#[track_caller]
fn assert_declined(cluster: &mut Cluster, upstream: Upstream, number: u64, lines: &str) {
    upstream.request(cluster, &Request::Blocks(chunk(number, lines)));
    assert_eq!(parse(&upstream.bytes(cluster)), [Frame::Reply(b"")], "{lines}");
}

#[test]
fn pipeline_of_50_transactions_takes_one_round_trip_and_one_entry() {
    let mut rig = Rig::new();
    let slot = rig.cluster.nodes[rig.leader].first_unapplied();
    rig.send(&["MULTI; INCR n; EXEC"; 50].join("; "));
    rig.step();
    let expected = Vec::from_iter((1..=50).map(|n| format!("+OK +QUEUED *1 :{n}")));
    assert_eq!(as_text(std::mem::take(&mut rig.received)), expected.join(" "));
    assert_eq!(rig.cluster.nodes[rig.leader].first_unapplied(), slot.next());
}

#[test]
#[ignore = "slow"]
fn pipeline_of_200_blocks_takes_few_entries_and_gets_the_same_replies_as_a_direct_client() {
    for block in [
        "MULTI; INCR n; EXEC",
        "SELECT 1; INCR n; SELECT 2; INCRBY n 2",
        "SELECT 3; multi; INCR n; GET n; exec; SELECT 0; GET n",
        "MULTI; DEL n; EXEC; MULTI; INCR n; EXEC",
        "INCR n; MULTI; LPOP n; INCRBY n x; BLPOP q 0; EXEC; MULTI; EXEC",
    ] {
        let mut rig = Rig::new();
        let expected = Vec::from_iter((0..200).map(|_| rig.ask_directly(block))).join(" ");
        rig.ask_directly("FLUSHALL");
        let next_slot = |rig: &Rig| rig.cluster.nodes[rig.leader].first_unapplied().0;
        let first_slot = next_slot(&rig);
        assert_eq!(rig.ask(&[block; 200].join("; ")), expected, "{block}");
        let entry_count = next_slot(&rig) - first_slot;
        assert!(entry_count <= 15, "{block}: {entry_count} entries");
        rig.cluster.assert_equal();
    }
}

#[test]
#[ignore = "slow"]
fn blocks_are_executed_once_whenever_the_leader_is_lost() {
    let lines = "MULTI; INCR n; EXEC; SELECT 1; MULTI; INCRBY n 5; EXEC; INCR n";
    let expected = "+OK +QUEUED *1 :1 +OK +OK +QUEUED *1 :5 :6";
    // In addition to losing the leader, break the upstream connection: before the first reply,
    // after the `SELECT`, or inside a transaction.
    for after_bytes in [0, 24, 47, 57, 71] {
        for step_count in 0..8 {
            let mut rig = Rig::new();
            rig.break_after(Direction::FromNode, after_bytes);
            rig.send(lines);
            for _ in 0..step_count {
                rig.step();
            }
            rig.stalled = Some(rig.leader);
            rig.cluster.partition(rig.leader);
            rig.leader = rig.cluster.leader();
            rig.await_bytes(expected.replace(' ', "\r\n").len());
            let replies = as_text(std::mem::take(&mut rig.received));
            assert_eq!(replies, expected, "{after_bytes} bytes, {step_count} steps");
            assert_eq!(rig.ask("GET n; SELECT 0; GET n"), "$6 +OK $1");
        }
    }
}

#[test]
pub(crate) fn select_applies_to_the_rest_of_its_chunk_and_to_its_upstream() {
    let (mut cluster, leader, upstream) = with_upstream();
    let waiter = blocked(&mut cluster, leader, "BLPOP q 0");
    upstream.ask_plain(&mut cluster, "SELECT 1");
    let lines = "SET k 1; SELECT 0; GET k; MULTI; SET k 0; RPUSH q job; EXEC";
    let frames = upstream.ask_chunk(&mut cluster, 1, lines);
    assert_eq!(frames, "[+OK] [+OK] [$-1] [+OK] [+QUEUED] [+QUEUED] [*2 +OK :1] end");
    for index in 0..3 {
        assert_eq!(settle(&mut cluster, index, 1), frames);
    }
    assert_eq!(upstream.ask_plain(&mut cluster, "GET k"), "0");
    assert_eq!(cluster.replies(leader, waiter), "*2 $q $job");

    // The `GET` of the long value is too costly, so the store ends the chunk there and never
    // executes the `SELECT`.
    let lines = "SETRANGE long 299999 x; GET long; SELECT 1";
    assert_eq!(upstream.ask_chunk(&mut cluster, 2, lines), "[:300000] end");
    assert_eq!(upstream.ask_plain(&mut cluster, "GET k"), "0");
    cluster.assert_equal();
}

#[test]
#[ignore = "slow"]
fn chunk_ends_before_the_multi_of_an_unusual_transaction() {
    let (mut cluster, leader, upstream) = with_upstream();
    let endings = [
        "GET n",
        "DISCARD",
        "EXEC now",
        "NOSUCH; EXEC",
        "GET; EXEC",
        "PING; EXEC",
        "SELECT 1; EXEC",
        "MULTI; EXEC",
        "MULTI 0 2 INCR n; EXEC",
        "WATCH k; EXEC",
        "SUBSCRIBE c; EXEC",
        "EVAL while\ttrue\tdo\tend 0; EXEC",
    ];
    for (ending, number) in endings.into_iter().zip(1..) {
        assert_declined(&mut cluster, upstream, number, &format!("MULTI; INCR n; {ending}"));
        let lines = format!("SET k v; MULTI; INCR n; {ending}; INCR n");
        assert_eq!(upstream.ask_chunk(&mut cluster, number, &lines), "[+OK] end", "{ending}");
        assert_eq!(settle(&mut cluster, leader, number), "[+OK] end", "{ending}");
    }
    assert_eq!(upstream.ask_plain(&mut cluster, "GET n"), "$-1");
    cluster.assert_equal();
}

#[test]
pub(crate) fn watch_aborts_only_the_next_transaction_of_a_pipeline() {
    let mut rig = Rig::new();
    let replies = rig.ask("WATCH n; INCR n; MULTI; INCR n; EXEC; MULTI; INCR n; EXEC");
    assert_eq!(replies, "+OK :1 +OK +QUEUED *-1 +OK +QUEUED *1 :2");

    let (mut cluster, _, upstream) = with_upstream();
    upstream.request(&mut cluster, &Request::BreakWatch);
    assert_eq!(upstream.ask_chunk(&mut cluster, 1, "INCR n; MULTI; INCR n; EXEC"), "[:1] end");
    assert_declined(&mut cluster, upstream, 2, "MULTI; INCR n; EXEC");
}

#[test]
fn chunk_ends_before_a_forbidden_block() {
    let transaction = "MULTI; INCR n; EXEC";
    for (name, block) in [
        ("select", "SELECT 1"),
        ("multi", transaction),
        ("exec", transaction),
        ("incr", transaction),
    ] {
        let (mut cluster, leader, _) = with_user(&format!("{ALL} -{name}"));
        let upstream = Upstream::log_in(&mut cluster, leader);
        upstream.request(&mut cluster, &Request::Open(SESSION));
        upstream.await_reply(&mut cluster);
        let frames = upstream.ask_chunk(&mut cluster, 1, &format!("SET k v; {block}"));
        assert_eq!(frames, "[+OK] end", "{name}");
        assert_declined(&mut cluster, upstream, 2, block);
    }
}

#[test]
fn store_version_2_ends_a_chunk_before_multi_and_select() {
    let (mut cluster, _, upstream) = with_upstream();
    cluster.wait(500);
    for node in &mut cluster.nodes {
        node.data.store.set_version(2);
    }
    assert_eq!(upstream.ask_chunk(&mut cluster, 1, "INCR n; SELECT 1; INCR n"), "[:1] end");
    assert_eq!(upstream.ask_chunk(&mut cluster, 2, "INCR n; MULTI; INCR n; EXEC"), "[:2] end");
    assert_declined(&mut cluster, upstream, 3, "INCR n");
}

#[test]
fn read_in_a_block_is_tracked_in_the_selected_database() {
    let (mut cluster, _, upstream) = with_upstream();
    upstream.ask_plain(&mut cluster, "HELLO 3; CLIENT TRACKING ON");
    let lines = "DEL k; SELECT 1; MULTI; GET k; EXEC; MULTI; INCR k; EXEC";
    assert_eq!(
        upstream.ask_chunk(&mut cluster, 1, lines),
        "[:0] [+OK] [+OK] [+QUEUED] [*1 _] [+OK] [+QUEUED] [*1 :1] >2 invalidate *1 k end"
    );
}

#[test]
pub(crate) fn leader_with_full_disk_executes_a_deleting_transaction_followed_by_a_set() {
    let (mut cluster, _, upstream) = with_upstream();
    upstream.ask_plain(&mut cluster, "MULTI; DEL a");
    cluster.lose_forwards();
    upstream.send_chunk(&mut cluster, 1, "EXEC; DEL b; SET k v");
    cluster.step();
    for index in 0..3 {
        cluster.set_full(index, true);
    }
    cluster.wait(100);
    cluster.lose(|_| false);
    assert_eq!(upstream.await_reply(&mut cluster), "[*1 :0] end");
}

#[test]
fn shared_pop_is_declined_if_it_has_too_many_keys_or_an_older_waiter_exists() {
    let (mut cluster, leader, upstream) = with_upstream();
    let table = &mut cluster.nodes[upstream.index].data.clients.table;
    table.update(upstream.id, |client| client.connection.become_upstream(UpstreamKind::Shared));
    run_commands(&mut cluster, leader, "RPUSH q a");
    blocked(&mut cluster, upstream.index, "BLPOP awaited 0");
    cluster.wait(200);
    let pop = |empty_count| format!("BLPOP {}q 0", "empty ".repeat(empty_count));
    assert_declined(&mut cluster, upstream, 1, &pop(1_000));
    assert_declined(&mut cluster, upstream, 2, "BLPOP awaited q 0");
    upstream.request(&mut cluster, &Request::Blocks(chunk(3, &pop(999))));
    assert_eq!(upstream.await_reply(&mut cluster), "[*2 q a] end");
}
