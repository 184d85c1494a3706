//! Tests in which a real gateway reroutes a client from node to node without the client noticing.

pub(super) mod rig;

use rig::{Direction, Rig};

/// The size of a frame that carries a single-digit reply such as `:1`.
const NUMBER_FRAME_BYTES: usize = 9;

#[derive(Clone, Copy, Debug)]
enum Line {
    /// A pipeline from the client under test.
    Own(&'static str),
    /// A pipeline from another client.
    Other(&'static str),
}

use Line::{Other, Own};

/// A conversation (a sequence of pipelines) that tests writes. Each conversation ends with the
/// connection back in its initial state, so that it can be repeated.
const WRITES: &[Line] = &[
    Own("SELECT 2; CLIENT SETNAME app; GET n; INCR n"),
    Own("INCR n; GET n; LPOP n; APPEND n 0; GET n"),
    Own("INCR n; PING; NOTHING; INCR n"),
    Own("EVAL return(redis.call('INCR','n')) 0; GET n"),
    Own("MULTI; INCR n"),
    Own("ECHO a; SELECT 0; INCR n; EXEC; GET n"),
    Own("MULTI; INCR n; NOTHING"),
    Own("EXEC; WATCH n"),
    Other("INCR n"),
    Own("MULTI; INCR n; EXEC; CLIENT GETNAME"),
    Own("MULTI; INCR n; EXEC; RESET"),
];

const BLOCKS: &[Line] = &[
    Own("INCR n; SELECT 1; MULTI; INCRBY n 5; GET n; EXEC; INCR n"),
    Own("MULTI; INCR n; EXEC; MULTI; INCR n; EXEC; SELECT 2; MULTI; INCR n"),
    Own("EXEC; GET n; SELECT 0"),
    Own("GET n"),
    Own("MULTI; INCR n; PING; EXEC"),
];

const WAITS: &[Line] = &[
    Own("INCR n; BLPOP jobs 0; INCR n"),
    Other("RPUSH jobs a b c"),
    Own("BLMOVE jobs taken LEFT LEFT 0; LLEN jobs"),
    Own("BLPOP nothing 0.01; XADD s 1-0 f a"),
    Own("XREAD COUNT 1 BLOCK 0 STREAMS s $"),
    Other("XADD s 2-0 f b; XADD s 3-0 f c"),
];

const PUBSUB: &[Line] = &[
    Own("SUBSCRIBE a b; PSUBSCRIBE a* *"),
    Other("PUBLISH a 1; PUBLISH b 2"),
    Own("PUNSUBSCRIBE *; UNSUBSCRIBE b; SSUBSCRIBE b"),
    Other("PUBLISH b 3; SPUBLISH b 4; PUBLISH a 5"),
    Own("PING; INCR n; RESET"),
    Other("PUBLISH a 6"),
    Own("INCR n"),
];

/// Returns the replies that a direct client, without a gateway, receives after each line.
fn direct_replies(rig: &mut Rig, conversation: &[Line]) -> Vec<Vec<u8>> {
    let (leader, client) = rig.cluster.client_of_leader();
    let (mut replies, mut unsent) = (Vec::new(), Vec::new());
    for line in conversation {
        match line {
            Own(lines) => unsent.extend(lines.split("; ")),
            Other(lines) => _ = rig.ask_directly(lines),
        }
        while !unsent.is_empty() && rig.cluster.nodes[leader].data.clients.table.has_room(client) {
            rig.cluster.send(leader, client, unsent.remove(0));
            rig.cluster.wait(50);
        }
        replies.push(
            rig.cluster.nodes[leader].data.clients.table.get_mut(client).unwrap().take_replies(),
        );
    }
    replies
}

/// Runs a conversation repeatedly. In round N, the upstream connection breaks after N bytes of each
/// line. The replacement connection also breaks after N bytes, so that every step of a reroute gets
/// interrupted.
fn break_after_every_byte(conversation: &[Line]) {
    let mut rig = Rig::new();
    let expected = direct_replies(&mut rig, conversation);
    // A node ignores an incomplete command, so one break inside each command is enough.
    for (direction, stride) in
        [(Direction::FromNode, 1), (Direction::ToNode, "*1\r\n$4\r\nEXEC\r\n".len())]
    {
        for after_bytes in (0..).step_by(stride) {
            rig.ask_directly("FLUSHALL");
            let mut has_broken = false;
            for (line, expected) in conversation.iter().zip(&expected) {
                rig.break_after(direction, after_bytes);
                rig.break_after(direction, after_bytes);
                match line {
                    Own(lines) => rig.send(lines),
                    Other(lines) => _ = rig.ask_directly(lines),
                }
                rig.await_bytes(expected.len());
                assert_eq!(
                    String::from_utf8_lossy(&std::mem::take(&mut rig.received)),
                    String::from_utf8_lossy(expected),
                    "{line:?}, with breaks after {after_bytes} bytes {direction:?}"
                );
                has_broken |= std::mem::take(&mut rig.breaks).len() < 2;
            }
            if !has_broken {
                assert!(
                    after_bytes > 50,
                    "the upstream connections carried only {after_bytes} bytes {direction:?}"
                );
                break;
            }
        }
    }
    rig.cluster.assert_equal();
}

#[test]
#[ignore = "slow"]
fn writer_gets_the_same_bytes_wherever_its_upstream_breaks() {
    break_after_every_byte(WRITES);
}

#[test]
#[ignore = "slow"]
fn pipeline_of_transactions_gets_the_same_bytes_wherever_its_upstream_breaks() {
    break_after_every_byte(BLOCKS);
}

#[test]
#[ignore = "slow"]
fn waiter_gets_the_same_bytes_wherever_its_upstream_breaks() {
    break_after_every_byte(WAITS);
}

#[test]
#[ignore = "slow"]
fn subscriber_gets_the_same_bytes_wherever_its_upstream_breaks() {
    break_after_every_byte(PUBSUB);
}

#[test]
pub(crate) fn write_whose_reply_is_lost_is_executed_once() {
    let mut rig = Rig::new();
    rig.break_after(Direction::FromNode, 0);
    assert_eq!(rig.ask("INCR n"), ":1");
}

#[test]
pub(crate) fn late_copy_of_a_rerouted_write_is_not_executed() {
    let mut rig = Rig::new();
    rig.stalled = Some(rig.leader);
    assert_eq!(rig.ask("INCR n"), ":1");
    rig.stalled = None;
    rig.step();
    assert_eq!(rig.ask("GET n"), "$1");
}

#[test]
pub(crate) fn retried_read_does_not_see_the_write_after_it() {
    let mut rig = Rig::new();
    rig.break_after(Direction::FromNode, 0);
    assert_eq!(rig.ask("GET n; INCR n"), "$-1 :1");
}

#[test]
pub(crate) fn pipeline_interrupted_between_replies_gets_each_reply_once() {
    let mut rig = Rig::new();
    rig.break_after(Direction::FromNode, NUMBER_FRAME_BYTES);
    assert_eq!(rig.ask("INCR n; INCR n; INCR n"), ":1 :2 :3");
}

#[test]
pub(crate) fn client_is_closed_if_no_node_has_the_reply_to_its_write() {
    let mut rig = Rig::new();
    rig.break_after(Direction::FromNode, 0);
    rig.send("INCR n");
    rig.step();
    rig.restart_all_from_snapshots();
    assert_eq!(rig.replies(), "");
    assert!(rig.is_closed);
    assert_eq!(rig.ask_directly("GET n"), "$1");
}

#[test]
fn subscriber_is_closed_if_no_node_has_its_missed_message() {
    let mut rig = Rig::new();
    rig.ask("SUBSCRIBE a");
    rig.ask_directly("PUBLISH a 1");
    rig.restart_all_from_snapshots();
    assert_eq!(rig.replies(), "");
    assert!(rig.is_closed);
}

#[test]
pub(crate) fn transaction_aborts_if_its_watched_key_changed_before_a_reroute() {
    let mut rig = Rig::new();
    rig.ask("WATCH n");
    rig.ask_directly("INCR n");
    rig.break_after(Direction::ToNode, 0);
    assert_eq!(rig.ask("MULTI; INCR n; EXEC"), "+OK +QUEUED *-1");
}

#[test]
pub(crate) fn open_transaction_is_rerouted_with_its_commands() {
    let mut rig = Rig::new();
    rig.ask("MULTI; INCR n");
    rig.break_after(Direction::ToNode, 0);
    assert_eq!(rig.ask("INCR n; EXEC"), "+QUEUED *2 :1 :2");
}

#[test]
pub(crate) fn cache_keeps_no_old_value_if_its_invalidation_is_lost() {
    let mut rig = Rig::new();
    rig.ask("HELLO 3; CLIENT TRACKING ON; GET n");
    rig.break_after(Direction::FromNode, 0);
    rig.ask_directly("INCR n");
    assert!(rig.replies().ends_with(">2 $invalidate _"), "the cache kept the old value");
    assert_eq!(rig.ask("GET n"), "$1");
    rig.ask_directly("INCR n");
    assert_eq!(rig.replies(), ">2 $invalidate *1 $n");
}

#[test]
pub(crate) fn reader_gets_the_entry_that_was_added_during_its_reroute() {
    let mut rig = Rig::new();
    rig.ask("XREAD BLOCK 0 STREAMS s $");
    rig.stalled = Some(rig.leader);
    rig.ask_directly("XADD s 1-0 f a");
    assert_eq!(rig.replies(), "*1 *2 $s *1 *2 $1-0 *2 $f $a");
}

#[test]
fn rerouted_reader_of_the_last_entry_gets_only_the_last_one() {
    let mut rig = Rig::new();
    assert_eq!(rig.ask("XREAD BLOCK 0 STREAMS s +"), "");
    rig.stalled = Some(rig.leader);
    rig.ask_directly("XADD s 1-0 f a; XADD s 2-0 f b");
    assert_eq!(rig.replies(), "*1 *2 $s *1 *2 $2-0 *2 $f $b");
}

#[test]
fn rerouted_consumer_claims_an_idle_entry_once() {
    let mut rig = Rig::new();
    rig.ask_directly("XADD s 1 f v; XGROUP CREATE s g 0; XREADGROUP GROUP g dead STREAMS s >");
    assert_eq!(rig.ask("XREADGROUP GROUP g c BLOCK 0 CLAIM 2500 STREAMS s >"), "");
    rig.stalled = Some(rig.leader);
    assert_eq!(rig.replies(), "");
    assert!(rig.replies().starts_with("*1 *2 $s *1 *4 $1-0 *2 $f $v :25"));
    assert!(rig.ask_directly("XPENDING s g - + 1 c").ends_with(" :2"));
}

#[test]
pub(crate) fn rerouted_subscriber_gets_each_message_once() {
    let mut rig = Rig::new();
    rig.ask("SUBSCRIBE a");
    rig.ask_directly("PUBLISH a 1");
    rig.step();
    rig.stalled = Some(rig.leader);
    rig.ask_directly("PUBLISH a 2");
    assert_eq!(rig.replies(), "*3 $message $a $1 *3 $message $a $2");
}

#[test]
fn unreachable_node_pops_no_job_for_a_disconnected_worker() {
    let mut rig = Rig::new();
    rig.ask("BLPOP jobs 0");
    rig.stalled = Some(rig.leader);
    rig.hang_up();
    assert_eq!(rig.replies(), "");
    rig.ask_directly("RPUSH jobs a");
    rig.cluster.wait(100);
    assert_eq!(rig.ask_directly("LLEN jobs"), ":1");
}

#[test]
fn reroute_does_not_extend_the_timeout_of_a_pop() {
    let mut rig = Rig::new();
    assert_eq!(rig.ask("BLPOP jobs 2.5"), "");
    rig.stalled = Some(rig.leader);
    assert_eq!(rig.replies(), "");
    assert_eq!(rig.replies(), "*-1");
}

/// Returns a rig whose two clients have shared upstream connections for writes and for reads.
fn with_shared_upstreams() -> Rig {
    let mut rig = Rig::new();
    for command in ["DEL nothing", "DEL nothing", "GET nothing", "DEL nothing"] {
        rig.ask_both(command, command);
    }
    assert!(rig.shared_count() > 0);
    rig
}

#[test]
#[ignore = "slow"]
pub(crate) fn shared_writes_are_executed_once_wherever_their_upstream_breaks() {
    for after_bytes in 0..=2 * NUMBER_FRAME_BYTES {
        let mut rig = with_shared_upstreams();
        let shared_count = rig.shared_count();
        rig.break_after(Direction::FromNode, after_bytes);
        assert_eq!(rig.ask_both("INCR n", "INCR n"), [":1", ":2"], "after {after_bytes} bytes");
        assert_eq!(rig.shared_count(), shared_count + 2);
        assert_eq!(rig.ask_directly("GET n"), "$2");
    }
}

#[test]
pub(crate) fn client_rerouted_alone_still_gets_the_outcome_of_its_shared_write() {
    let mut rig = with_shared_upstreams();
    assert_eq!(rig.ask_both_and_break_own_upstream("INCR n", "INCR n"), [":1 :3", ":2"]);
}

#[test]
pub(crate) fn clients_of_different_databases_do_not_share_an_upstream() {
    let mut rig = with_shared_upstreams();
    rig.ask("SELECT 1");
    assert_eq!(rig.ask_both("INCR n", "INCR n"), [":1", ":1"]);
}

#[test]
pub(crate) fn read_of_a_caching_client_is_tracked_despite_a_concurrent_neighbor() {
    let mut rig = Rig::new();
    rig.ask_both("HELLO 3", "HELLO 3; CLIENT TRACKING ON");
    for key in ["a", "b"] {
        rig.ask_both("GET nothing", &format!("GET {key}"));
    }
    rig.ask_directly("INCR b");
    assert_eq!(rig.replies(), ">2 $invalidate *1 $b");
}

#[test]
pub(crate) fn transaction_is_executed_although_its_session_was_removed() {
    for pieces in [&["MULTI; INCR n; EXEC"][..], &["MULTI; INCR n", "EXEC"]] {
        let mut rig = Rig::new();
        for node in &mut rig.cluster.nodes {
            node.data.store.clear_sessions();
        }
        let replies = Vec::from_iter(pieces.iter().map(|piece| rig.ask(piece)));
        assert_eq!(replies.join(" "), "+OK +QUEUED *1 :1");
    }
}

#[test]
pub(crate) fn write_is_not_executed_if_its_client_disconnects_while_all_stores_are_busy() {
    let mut rig = Rig::new();
    rig.tick_without_nodes(6);
    rig.send("INCR n");
    rig.tick_without_nodes(10);
    rig.hang_up();
    rig.replies();
    assert_eq!(rig.ask_directly("GET n"), "$-1");
}

/// Models 2 MB jobs on nodes with 256 MiB, scaled down by a factor of 16.
#[test]
#[ignore = "slow"]
pub(crate) fn no_large_job_is_lost_if_workers_pop_a_full_store_at_once() {
    const JOB_COUNT: usize = 28;
    let job = "j".repeat(125_000);
    for leader_dies in [true, false] {
        let mut rig = Rig::with(config::Behaviour {
            store_bytes_max: 5 << 20,
            clients_bytes_max: 2 << 20,
            ..Default::default()
        });
        for count in 1..=JOB_COUNT {
            assert_eq!(rig.ask_directly(&format!("RPUSH later {job}")), format!(":{count}"));
            rig.add_worker("BLPOP jobs 0");
        }
        rig.replies();
        rig.ask_directly("RENAME later jobs");
        rig.cluster.wait(30);
        assert!(rig.cluster.nodes[rig.leader].data.store.is_empty(), "a job was not popped");
        if leader_dies {
            rig.stalled = Some(rig.leader);
            rig.cluster.partition(rig.leader);
        }
        rig.replies();
        rig.replies();
        let served = rig.workers.values().filter(|reply| reply.len() / job.len() == 1);
        assert_eq!(served.count(), JOB_COUNT, "leader_dies: {leader_dies}");
    }
}
