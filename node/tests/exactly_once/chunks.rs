//! Tests of the numbered chunks that gateways send. Each chunk is executed at most once, and any
//! node can report its outcome.

pub(super) mod upstream;

use rand::prelude::*;
use store::resp::gateway::{Chunk, Request};
use store::resp::{CommandBuf, put_word};

use self::upstream::{chunk, settle};
use super::cluster::{Cluster, id_of};
use super::upstreams::Upstream;
use super::waiting::{blocked, run_commands};

/// Returns a cluster, its leader, and an upstream connection to a follower.
pub(super) fn with_upstream() -> (Cluster, usize, Upstream) {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let upstream = Upstream::with_session(&mut cluster, follower);
    (cluster, leader, upstream)
}

/// PITFALLS 35: any node can return a chunk's original replies, even after all nodes have
/// restarted.
#[test]
fn every_node_can_resend_the_replies_even_after_a_full_restart() {
    let (mut cluster, _, upstream) = with_upstream();
    upstream.ask_plain(&mut cluster, "HELLO 3; SELECT 2");
    let random = ["SRANDMEMBER s -40"; 2].join("; ");
    let lines = format!("INCR n; GET k; SET k v; INCR k; GET k; SADD s a b c; {random}");
    let frames = upstream.ask_chunk(&mut cluster, 1, &lines);
    let replies = Vec::from_iter(frames.split(']'));
    let start = "[:1] [_] [+OK] [-ERR value is not an integer or out of range] [v] [:3] [*40";
    assert!(frames.starts_with(start), "{frames}");
    assert_ne!(replies[6], replies[7], "two reads used the same seed");
    for _ in 0..2 {
        for index in 0..3 {
            assert_eq!(settle(&mut cluster, index, 1), frames);
        }
        for index in 0..3 {
            cluster.restart(index);
        }
        cluster.leader();
    }
    assert_eq!(run_commands(&mut cluster, 0, "SELECT 2; GET n"), "+OK $1");
    cluster.assert_equal();
}

/// PITFALLS 35: once a chunk has been settled as not executed, a delayed copy of it must have no
/// effect.
#[test]
pub(crate) fn late_copy_of_a_settled_chunk_is_not_executed() {
    let (mut cluster, leader, late) = with_upstream();
    cluster.lose_forwards();
    late.send_chunk(&mut cluster, 1, "INCR n");
    cluster.step();
    assert_eq!(settle(&mut cluster, leader, 1), "end");
    let upstream = Upstream::with_session(&mut cluster, leader);
    cluster.lose(|_| false);
    let frames = late.await_reply(&mut cluster);
    assert_eq!(upstream.ask_chunk(&mut cluster, 2, "INCR n"), "[:1] end");
    assert_eq!(frames, "end");
    cluster.assert_equal();
}

/// PITFALLS 109: after a session has been removed, its new chunks are not executed, and the outcome
/// of its old chunks is unknown.
#[test]
pub(crate) fn removed_session_executes_nothing_and_has_no_outcome() {
    let (mut cluster, leader, upstream) = with_upstream();
    assert_eq!(upstream.ask_chunk(&mut cluster, 1, "INCR n"), "[:1] end");
    assert_eq!(settle(&mut cluster, leader, 2), "end");
    cluster.wait(500);
    for node in &mut cluster.nodes {
        node.data.store.clear_sessions();
    }
    assert_eq!(settle(&mut cluster, leader, 1), "unknown");
    assert_eq!(upstream.ask_chunk(&mut cluster, 2, "INCR n"), "end");
    assert_eq!(upstream.ask_plain(&mut cluster, "GET n"), "1");
}

#[test]
pub(crate) fn node_that_installed_a_snapshot_has_the_session_but_not_its_replies() {
    let (mut cluster, leader, behind) = Cluster::with_follower();
    let upstream = Upstream::with_session(&mut cluster, leader);
    upstream.ask_chunk(&mut cluster, 1, "INCR n");
    cluster.wait(500);
    cluster.partition(behind);
    upstream.ask_chunk(&mut cluster, 2, "INCR n");
    cluster.transfer_snapshot(leader, behind);
    cluster.heal();
    assert_eq!(settle(&mut cluster, behind, 2), "unknown");
    assert_eq!(settle(&mut cluster, leader, 2), "[:2] end");
    upstream.ask_chunk(&mut cluster, 3, "INCR n");
    assert_eq!(run_commands(&mut cluster, behind, "GET n"), "$3");
    cluster.assert_equal();
}

#[test]
#[ignore = "slow"]
fn replies_survive_an_outage_but_expire_after_a_minute_of_uptime() {
    let (mut cluster, leader, upstream) = with_upstream();
    upstream.ask_chunk(&mut cluster, 1, "INCR n");
    cluster.partition(leader);
    cluster.partition(upstream.index);
    cluster.wait(70_000);
    cluster.heal();
    cluster.leader();
    assert_eq!(settle(&mut cluster, leader, 1), "[:1] end");
    cluster.wait(62_000);
    assert_eq!(settle(&mut cluster, leader, 1), "unknown");
}

#[test]
pub(crate) fn transaction_has_all_its_replies_at_every_node() {
    let (mut cluster, leader, upstream) = with_upstream();
    upstream.ask_plain(&mut cluster, "MULTI; PING; SELECT 1; INCR n; ECHO hi; GET n");
    let frames = upstream.ask_chunk(&mut cluster, 1, "EXEC; INCR n");
    assert_eq!(settle(&mut cluster, leader, 1), "[*5 +PONG +OK :1 hi 1] end");
    assert_eq!(frames, "[*5 +PONG +OK :1 hi 1] end");
    assert_eq!(
        upstream.ask_plain(&mut cluster, "GET n; WATCH n; MULTI; INCR n"),
        "1 +OK +OK +QUEUED"
    );
    run_commands(&mut cluster, leader, "SELECT 1; INCR n");
    assert_eq!(upstream.ask_chunk(&mut cluster, 2, "EXEC"), "[*-1] end");
    assert_eq!(settle(&mut cluster, leader, 2), "[*-1] end");
    upstream.request(&mut cluster, &Request::BreakWatch);
    upstream.ask_plain(&mut cluster, "MULTI; INCR n");
    assert_eq!(upstream.ask_chunk(&mut cluster, 3, "EXEC"), "*-1");
}

#[test]
fn large_job_is_pushed_in_parts_and_its_pop_reply_can_be_resent() {
    let (mut cluster, leader, upstream) = with_upstream();
    let job = "j".repeat(5 << 20);
    assert_eq!(upstream.ask_chunk(&mut cluster, 1, &format!("RPUSH q {job}; INCR n")), "[:1] end");
    let expected = format!("[{job}] end");
    assert!(upstream.ask_chunk(&mut cluster, 2, "LPOP q; INCR n") == expected);
    assert!(settle(&mut cluster, leader, 2) == expected);
    assert_eq!(upstream.ask_chunk(&mut cluster, 3, "INCR n"), "[:1] end");
    cluster.assert_equal();
    assert!(cluster.nodes.iter().all(|node| node.data.clients.table.memory.bytes() < 1 << 20));
}

#[test]
fn command_without_a_log_entry_gets_a_plain_reply_and_ends_its_chunk() {
    let (mut cluster, _, upstream) = with_upstream();
    for (first, number) in ["PING", "GET n", "NOSUCH", "INCRBY n x", "EXEC"].into_iter().zip(1..) {
        let frames = upstream.ask_chunk(&mut cluster, number, &format!("{first}; INCR n"));
        assert_eq!(frames.trim(), run_commands(&mut cluster, upstream.index, first));
    }
    assert_eq!(
        upstream.ask_plain(&mut cluster, "INCR n"),
        "",
        "a later command reused the chunk's number"
    );
}

#[test]
pub(crate) fn chunk_ends_before_a_command_that_needs_the_ordinary_path() {
    let (mut cluster, leader, upstream) = with_upstream();
    run_commands(&mut cluster, leader, "SETRANGE long 99999 x");
    let others = "BLPOP q 0; XREAD BLOCK 0 STREAMS s $; PING; SELECT 16; SUBSCRIBE c; INCRBY n x; GET; \
                  SETNEXT k; GET long; MULTI 0 2 INCR m; PART x; SESSION \x03; USERS \0; GATEWAY x";
    for (other, number) in others.split("; ").zip(1..) {
        let frames =
            upstream.ask_chunk(&mut cluster, number, &format!("SET k v; GET k; {other}; INCR m"));
        assert_eq!(frames, "[+OK] [v] end", "{other}");
    }
    assert_eq!(upstream.ask_plain(&mut cluster, "GET m"), "$-1");
    cluster.assert_equal();
}

#[test]
fn corrupt_commands_in_a_chunk_are_not_executed() {
    let (mut cluster, _, upstream) = with_upstream();
    let intact = chunk(0, "DEL k other").further;
    let mut corrupt = Vec::from_iter((0..intact.len()).map(|end| intact[..end].to_vec()));
    let command = CommandBuf::of(["DEL", "k"]);
    for inside in [&b""[..], &[0xff; 9], &[command.as_command().encoded(), b"\x01"].concat()] {
        corrupt.push(Vec::new());
        put_word(corrupt.last_mut().unwrap(), inside);
    }
    for (further, number) in corrupt.into_iter().zip(1..) {
        upstream.request(&mut cluster, &Request::Chunk(Chunk { further, ..chunk(number, "") }));
        assert_eq!(upstream.ask_plain(&mut cluster, "SET k v"), "[+OK] end");
    }
    cluster.assert_equal();
}

/// Each costly command becomes costly only while the chunk executes, so the client's node cannot
/// predict it. All stores must still end the chunk at the same command.
#[test]
fn all_nodes_end_a_chunk_at_the_same_costly_command() {
    let (mut cluster, leader, upstream) = with_upstream();
    let cases = [
        ("SETRANGE a 299999 x; GET a", 1),
        ("SETRANGE b 999 x; LCS b b LEN", 1),
        ("SET k v; GETDEL a", 2),
        ("SET k v; EVAL for\ti=1,3000000\tdo\tend 0", 2),
    ];
    // Cache the script first: a chunk ends before a script that its node has not seen.
    run_commands(&mut cluster, upstream.index, "EVAL for\ti=1,3000000\tdo\tend 0");
    for ((lines, count), number) in cases.into_iter().zip(1..) {
        let frames = upstream.ask_chunk(&mut cluster, number, &format!("{lines}; INCR n"));
        assert_eq!(frames.matches('[').count(), count, "{lines}: {frames:.200}");
        assert!(settle(&mut cluster, leader, number) == frames, "{lines}");
    }
    cluster.assert_equal();
}

#[test]
pub(crate) fn write_outside_a_chunk_closes_the_upstream_after_the_earlier_replies() {
    let (mut cluster, leader, _) = with_upstream();
    run_commands(&mut cluster, leader, "RPUSH q job");
    for (lines, replies) in [
        ("LLEN q; DEL q; PING; LLEN q", ":1"),
        ("LLEN q; BLPOP q 0", ":1"),
        ("LLEN q; MULTI; DEL q; EXEC; PING", ":1 +OK +QUEUED"),
    ] {
        let upstream = Upstream::open(&mut cluster, (leader + 1) % 3);
        let frames = upstream.ask_plain(&mut cluster, lines);
        assert_eq!(run_commands(&mut cluster, leader, "LLEN q"), ":1", "{lines}");
        assert_eq!(frames, replies);
        assert!(cluster.is_closing(upstream.index, upstream.id));
    }
}

#[test]
fn pubsub_messages_and_invalidations_arrive_in_the_same_order_as_for_a_direct_client() {
    let (mut cluster, leader, upstream) = with_upstream();
    let setup = "HELLO 3; CLIENT TRACKING ON; SUBSCRIBE c";
    let lines =
        "SET k 1; GET k; PUBLISH c hi; SET k 2; GET j; EVAL return(redis.call('get','k')) 0; DEL k";
    run_commands(&mut cluster, upstream.index, "EVAL return(redis.call('get','k')) 0");
    upstream.ask_plain(&mut cluster, setup);
    let frames = upstream.ask_chunk(&mut cluster, 1, lines);
    assert_eq!(frames.matches("invalidate").count(), 2, "{frames}");
    upstream.ask_plain(&mut cluster, "UNSUBSCRIBE");
    let direct = cluster.client(leader);
    cluster.ask(leader, direct, setup);
    let replies = cluster.ask(leader, direct, lines);
    assert_eq!(frames.replace(['[', ']'], ""), replies.replace('$', "") + " end");
}

#[test]
fn client_reply_and_client_caching_apply_to_the_right_commands() {
    let (mut cluster, leader, upstream) = with_upstream();
    upstream.ask_plain(&mut cluster, "CLIENT REPLY SKIP");
    assert_eq!(upstream.ask_chunk(&mut cluster, 1, "INCR n; INCR n"), "[] end");
    upstream.ask_plain(&mut cluster, "CLIENT REPLY OFF");
    assert_eq!(upstream.ask_chunk(&mut cluster, 2, "INCR n; INCR n"), "[] [] end");
    assert_eq!(settle(&mut cluster, leader, 2), "[] [] end");
    upstream.ask_plain(
        &mut cluster,
        "CLIENT REPLY ON; HELLO 3; CLIENT TRACKING ON OPTOUT; CLIENT CACHING NO",
    );
    assert_eq!(upstream.ask_chunk(&mut cluster, 3, "INCR n; GET n"), "[:4] end");
    assert_eq!(upstream.ask_chunk(&mut cluster, 4, "INCR n; GET n"), "[:5] [5] end");
}

#[test]
fn sessions_and_deletions_work_while_all_disks_are_full() {
    let (mut cluster, leader, upstream) = with_upstream();
    upstream.ask_chunk(&mut cluster, 1, "MSET a 1 b 1 c 1");
    // Delay this chunk until the disks are full, so that the follower admits it and only the leader
    // rejects its `SET`.
    cluster.lose_forwards();
    upstream.send_chunk(&mut cluster, 2, "DEL a; SET k v");
    cluster.step();
    for index in 0..3 {
        cluster.set_full(index, true);
    }
    cluster.wait(100);
    cluster.lose(|_| false);
    assert_eq!(upstream.await_reply(&mut cluster), "[:1] end");

    let upstream = Upstream::with_session(&mut cluster, upstream.index);
    assert!(upstream.ask_chunk(&mut cluster, 3, "SET k v; DEL b").starts_with("-OOM"));
    assert_eq!(
        upstream.ask_chunk(&mut cluster, 4, "DEL b; DEL c; SET k v; DEL k"),
        "[:1] [:1] end"
    );
    assert_eq!(settle(&mut cluster, leader, 4), "[:1] [:1] end");
    cluster.assert_equal();
}

#[test]
fn sessions_and_deletions_work_while_the_memory_is_full() {
    // An empty store already counts as 1 MiB, so this limit makes the store full from the start.
    let behaviour = config::Behaviour { store_bytes_max: 1 << 20, ..Default::default() };
    let mut cluster = Cluster::start(&[0; 3], vec![behaviour; 3]);
    let leader = cluster.leader();
    let upstream = Upstream::with_session(&mut cluster, leader);
    assert!(upstream.ask_chunk(&mut cluster, 1, "SET k v; DEL k").starts_with("-OOM"));
    assert_eq!(upstream.ask_chunk(&mut cluster, 2, "DEL k; LPOP q; SET k v"), "[:0] [$-1] end");
    assert_eq!(settle(&mut cluster, leader, 2), "[:0] [$-1] end");
}

/// Any client can open an upstream connection and then violate the gateway protocol.
#[test]
fn requests_in_any_order_preserve_the_invariants() {
    let (mut cluster, _, mut upstream) = with_upstream();
    let mut random = SmallRng::seed_from_u64(1);
    let lines = "PING; GET k; MULTI; EXEC; WATCH k; RESET; HELLO 3; CLIENT REPLY SKIP; SUBSCRIBE c; \
                 INCR k; DEL k; PUBLISH c m; RPUSH q j; BLPOP q 0.01";
    let lines = Vec::from_iter(lines.split("; "));
    let mut executed_count = 0;
    for number in 1..3_000 {
        let some = Vec::from_iter(lines.choose_multiple(&mut random, 3).copied());
        let chunk = chunk(number, some[0]);
        let has_room = cluster.nodes[upstream.index].data.clients.table.has_room(upstream.id);
        match random.random_range(0..10) {
            0 if has_room => upstream.request(&mut cluster, &Request::Open(chunk.id.session)),
            1 if has_room => upstream.request(&mut cluster, &Request::Settle(chunk.id)),
            2 if has_room => upstream.request(&mut cluster, &Request::Chunk(chunk)),
            3 | 4 if has_room => upstream.send_chunk(&mut cluster, number, &some.join("; ")),
            5 | 6 if has_room => cluster.send(upstream.index, upstream.id, some[0]),
            7 if has_room => upstream.request(&mut cluster, &Request::Blocks(chunk)),
            _ => executed_count += upstream.await_reply(&mut cluster).matches('[').count(),
        }
        if cluster.is_closing(upstream.index, upstream.id) || random.random_ratio(1, 20) {
            cluster.nodes[upstream.index].data.close(upstream.id);
            upstream = Upstream::open(&mut cluster, random.random_range(0..3));
        }
    }
    assert!(executed_count > 50, "only {executed_count} commands were executed");
    cluster.assert_equal();
}

#[test]
pub(crate) fn pop_that_finds_nothing_in_the_log_keeps_its_number() {
    let (mut cluster, leader, upstream) = with_upstream();
    // Block a client at the leader too, because a node tracks fairness between nodes only while it
    // has blocked clients.
    blocked(&mut cluster, leader, "BLPOP other 0");
    assert_eq!(upstream.ask_chunk(&mut cluster, 1, "BLPOP q 0; INCR n"), "blocked BLPOP q 0");
    cluster.lose_forwards();
    run_commands(&mut cluster, leader, "RPUSH q a");
    cluster.wait(50);
    assert!(cluster.lost.iter().any(|lost| lost.from == id_of(upstream.index)));
    run_commands(&mut cluster, leader, "LPOP q");
    cluster.lose(|_| false);
    assert_eq!(upstream.await_reply(&mut cluster), "");

    // The follower's client lost the race for the previous element, so it has priority over `rival`
    // for the next one.
    let rival = blocked(&mut cluster, leader, "BLPOP q 0");
    run_commands(&mut cluster, leader, "RPUSH q b");
    cluster.wait(50);
    assert_eq!(upstream.await_reply(&mut cluster), "[*2 q b] end");
    assert_eq!(settle(&mut cluster, leader, 1), "[*2 q b] end");
    assert_eq!(cluster.replies(leader, rival), "");
}

#[test]
fn waiter_whose_chunk_is_void_leaves_the_job_to_the_next_waiter() {
    let (mut cluster, leader, stale) = with_upstream();
    stale.ask_chunk(&mut cluster, 1, "BLPOP q 0");
    let next = blocked(&mut cluster, stale.index, "BLPOP q 0");
    assert_eq!(settle(&mut cluster, leader, 1), "end");
    run_commands(&mut cluster, leader, "RPUSH q job");
    cluster.wait(50);
    assert_eq!(stale.await_reply(&mut cluster), "end");
    assert_eq!(cluster.replies(stale.index, next), "*2 $q $job");
}

#[test]
fn blocked_reader_reports_its_ids_and_waits_only_for_its_remaining_timeout() {
    let (mut cluster, leader, upstream) = with_upstream();
    run_commands(&mut cluster, leader, "XADD s 5-1 f v");
    let cases =
        [(9_000, 8_500, "*-1"), (9_000, 9_000, "*-1"), (9_000, u64::MAX, "*-1"), (0, 9, "")];
    for ((timeout_ms, waited_ms, reply), number) in cases.into_iter().zip(1..) {
        upstream.request(&mut cluster, &Request::Chunk(Chunk { waited_ms, ..chunk(number, "") }));
        let read = format!("XREAD BLOCK {timeout_ms} STREAMS s");
        cluster.send(upstream.index, upstream.id, &format!("{read} $"));
        cluster.wait(400);
        let is_blocked = cluster.nodes[upstream.index].data.is_blocked(upstream.id);
        assert_eq!(is_blocked, waited_ms < 9_000);
        cluster.wait(200);
        assert_eq!(
            upstream.await_reply(&mut cluster),
            format!("blocked {read} 5-1 {reply}").trim()
        );
    }
}

#[test]
pub(crate) fn upstream_without_memory_for_popped_jobs_is_closed_so_they_can_be_settled() {
    let (mut cluster, leader) = Cluster::with_behaviour(config::Behaviour {
        store_bytes_max: 16 << 20,
        clients_bytes_max: 1 << 20,
        ..Default::default()
    });
    let job = "j".repeat(125_000);
    for _ in 0..20 {
        run_commands(&mut cluster, leader, &format!("RPUSH jobs {job}"));
    }
    let upstream = Upstream::with_session(&mut cluster, leader);
    upstream.send_chunk(&mut cluster, 1, "LPOP jobs 20");
    let frames = upstream.frames(&mut cluster);
    assert!(frames.is_empty() && cluster.is_closing(leader, upstream.id), "{frames:.50}");
    assert_eq!(settle(&mut cluster, leader, 1).len() / job.len(), 20);
}
