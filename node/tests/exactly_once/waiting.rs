//! Tests of blocked clients and subscribers across nodes and leader changes.

use std::collections::{BTreeSet, VecDeque};

use config::Behaviour;
use node::data::Hold;
use node::data::clients::ClientId;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::cluster::Cluster;

/// Connects a client that sends a blocking command, and waits until it is blocked.
pub(super) fn blocked(cluster: &mut Cluster, index: usize, command: &str) -> ClientId {
    let client = cluster.client(index);
    cluster.send(index, client, command);
    cluster.wait(50);
    assert!(cluster.nodes[index].data.is_blocked(client), "{}", cluster.replies(index, client));
    client
}

pub(super) fn subscribed(cluster: &mut Cluster, index: usize, command: &str) -> ClientId {
    let client = cluster.client(index);
    cluster.ask(index, client, command);
    client
}

/// Sends commands from a new client, and lets their effects reach all nodes.
pub(super) fn run_commands(cluster: &mut Cluster, index: usize, commands: &str) -> String {
    let client = cluster.client(index);
    let replies = cluster.ask(index, client, commands);
    cluster.wait(10);
    replies
}

#[test]
fn waiting_costs_no_log_entry_and_a_push_wakes_only_the_oldest_client() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let slot = cluster.nodes[leader].first_unapplied().0;
    let workers = [0; 5].map(|_| blocked(&mut cluster, follower, "BLPOP other jobs 0"));
    let with_timeout = blocked(&mut cluster, follower, "BLPOP jobs 0.5");
    cluster.wait(20_000);
    assert_eq!(cluster.replies(follower, with_timeout), "*-1");
    assert_eq!(cluster.nodes[leader].first_unapplied().0, slot);

    run_commands(&mut cluster, leader, "RPUSH jobs a b");
    let replies = workers.map(|worker| cluster.replies(follower, worker));
    assert_eq!(replies, ["*2 $jobs $a", "*2 $jobs $b", "", "", ""]);
    cluster.wait(100);
    assert_eq!(
        cluster.nodes[leader].first_unapplied().0,
        slot + 2,
        "one entry for the push and one for both pops"
    );
}

#[test]
fn read_after_a_remotely_triggered_blmove_sees_the_moved_element_popped() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let mover = blocked(&mut cluster, leader, "BLMOVE from to LEFT LEFT 0");
    blocked(&mut cluster, leader, "BLPOP to 0");
    let pusher = cluster.client(follower);
    cluster.send(follower, pusher, "LPUSH from a");
    for _ in 0..1_000 {
        cluster.step();
        if cluster.replies(leader, mover) == "$a" {
            return assert_eq!(cluster.ask(leader, mover, "LLEN to"), ":0");
        }
    }
    panic!("the element was not moved");
}

#[test]
pub(crate) fn pop_after_its_own_push_does_not_overtake_a_waiting_client() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    for (index, pop) in [(leader, "BLPOP k 0"), (follower, "BLPOP other k 0")] {
        let (older, pusher) = (blocked(&mut cluster, index, "BLPOP k 0"), cluster.client(index));
        // With a plain `LPUSH`, the older pop would share its batch.
        cluster.send(index, pusher, "EVAL return(redis.call('LPUSH','k','a')) 0");
        cluster.send(index, pusher, pop);
        cluster.wait(100);
        assert_eq!([older, pusher].map(|it| cluster.replies(index, it)), ["*2 $k $a", ":1"]);
        assert_eq!(cluster.nodes[index].data.counts.held[Hold::OlderPops as usize], 1);
        run_commands(&mut cluster, index, "LPUSH k b");
        assert_eq!(cluster.replies(index, pusher), "*2 $k $b");
    }
}

#[test]
fn client_that_loses_an_element_to_another_node_keeps_its_position_and_deadline() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let first = blocked(&mut cluster, follower, "BLPOP jobs 0");
    let second = blocked(&mut cluster, follower, "BLPOP jobs 1");
    let rival = blocked(&mut cluster, leader, "BLPOP jobs 0");
    run_commands(&mut cluster, leader, "RPUSH jobs a");
    assert_eq!(cluster.replies(leader, rival), "*2 $jobs $a");
    run_commands(&mut cluster, leader, "RPUSH jobs b");
    assert_eq!(cluster.replies(follower, first), "*2 $jobs $b");
    cluster.wait(900);
    assert_eq!(cluster.replies(follower, second), "*-1");
}

/// A job queue workload with workers on each node. Times are in cluster steps.
#[derive(Clone, Copy, Debug)]
struct Load {
    /// The number of workers at the leader, then at each follower.
    workers: &'static [usize],
    pop: &'static str,
    push: &'static str,
    jobs_per_push: usize,
    steps_per_push: usize,
    steps_per_job: usize,
    /// The delay of each message between two nodes.
    delay_steps: usize,
}

const RARE_JOBS: Load = Load {
    workers: &[1, 1, 1],
    pop: "BLPOP jobs 0",
    push: "RPUSH jobs a",
    jobs_per_push: 1,
    steps_per_push: 6,
    steps_per_job: 1,
    delay_steps: 0,
};
const STEADY_STREAM: Load =
    Load { workers: &[4, 4, 4], jobs_per_push: 2, steps_per_push: 1, ..RARE_JOBS };
const PUSH_COUNT: usize = 30;

/// Returns how many jobs each node received, in the order of [`Load::workers`]. Counting stops
/// shortly after the last push, so delayed jobs are not included.
fn job_counts(load: Load) -> Vec<usize> {
    let node_count = load.workers.len();
    let (mut cluster, leader, pusher) = Cluster::with_client(node_count);
    cluster.ask(leader, pusher, "XGROUP CREATE stream g $ MKSTREAM");
    cluster.wait(200);
    let mut workers = Vec::new();
    for (index, count) in load.workers.iter().enumerate() {
        let node_index = (leader + index) % node_count;
        workers.extend(
            (0..*count).map(|_| (index, node_index, blocked(&mut cluster, node_index, load.pop))),
        );
    }
    let (mut counts, mut returns_at) = (vec![0; node_count], vec![None; workers.len()]);
    let push_steps = PUSH_COUNT * load.steps_per_push;
    cluster.lose(move |_| load.delay_steps > 0);
    let mut in_flight = VecDeque::from(vec![Vec::new(); load.delay_steps]);
    for step in 0..=push_steps {
        in_flight.push_back(std::mem::take(&mut cluster.lost));
        for envelope in in_flight.pop_front().unwrap() {
            cluster.deliver(envelope);
        }
        if step < push_steps && step % load.steps_per_push == 0 {
            cluster.send(leader, pusher, &vec![load.push; load.jobs_per_push].join("; "));
        }
        cluster.step();
        for (&(index, node_index, worker), returns_at) in workers.iter().zip(&mut returns_at) {
            let reply = cluster.replies(node_index, worker);
            if !reply.is_empty() {
                counts[index] += usize::from(reply != "*-1");
                *returns_at = Some(step + load.steps_per_job - 1);
            }
            if *returns_at == Some(step) {
                cluster.send(node_index, worker, load.pop);
            }
        }
    }
    counts
}

#[test]
#[ignore = "slow"]
fn nodes_with_idle_workers_get_equal_shares() {
    for load in [
        RARE_JOBS,
        Load { workers: &[4, 4, 4], ..RARE_JOBS },
        Load { workers: &[1, 1, 1, 1, 1], ..RARE_JOBS },
        Load { workers: &[8, 1, 2], ..RARE_JOBS },
        Load { pop: "BRPOP urgent jobs 0.07", ..RARE_JOBS },
        Load { pop: "BLMOVE jobs taken LEFT LEFT 0", ..RARE_JOBS },
        Load { pop: "BZPOPMIN jobs 0", push: "ZADD jobs 1 a", ..RARE_JOBS },
        Load {
            pop: "XREADGROUP GROUP g c BLOCK 0 STREAMS stream >",
            push: "XADD stream * f v",
            ..RARE_JOBS
        },
        Load { workers: &[4, 4, 4], jobs_per_push: 6, ..RARE_JOBS },
        Load { delay_steps: 2, steps_per_push: 30, ..RARE_JOBS },
        STEADY_STREAM,
        Load { steps_per_job: 4, ..STEADY_STREAM },
        Load { workers: &[4, 4, 4, 4, 4], ..STEADY_STREAM },
    ] {
        let (counts, total) = (job_counts(load), PUSH_COUNT * load.jobs_per_push);
        assert_eq!(counts.iter().sum::<usize>(), total, "{load:?}: {counts:?}");
        // A busy follower's workers return later than the leader's, by one forwarded read.
        let least = total / counts.len() * 2 / 3;
        assert!(counts.iter().all(|count| *count >= least), "{load:?}: {counts:?}");
    }
}

#[test]
fn busy_queue_keeps_each_worker_busy() {
    let load = Load { workers: &[1, 2, 4], jobs_per_push: 10, ..STEADY_STREAM };
    assert_eq!(job_counts(load), [1, 2, 4].map(|workers| workers * (PUSH_COUNT + 1)));
}

#[test]
fn waiter_is_delayed_only_once_for_a_disconnected_rival() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let rival = blocked(&mut cluster, follower, "BLPOP jobs 0");
    let pusher = cluster.client(leader);
    let steps_until_job = |cluster: &mut Cluster| {
        let worker = blocked(cluster, leader, "BLPOP jobs 0");
        cluster.send(leader, pusher, "RPUSH jobs a");
        (1..100).find(|_| {
            cluster.step();
            cluster.replies(leader, worker) == "*2 $jobs $a"
        })
    };
    assert_eq!(steps_until_job(&mut cluster), Some(1));
    cluster.nodes[follower].data.close(rival);
    assert_eq!([0; 3].map(|_| steps_until_job(&mut cluster)), [Some(3), Some(1), Some(1)]);
}

#[test]
fn long_message_counts_once_until_the_last_subscriber_has_it() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let [slow, fast @ ..] = [0; 20].map(|_| subscribed(&mut cluster, follower, "SUBSCRIBE c"));
    let megabytes =
        |cluster: &Cluster| cluster.nodes[follower].data.clients.table.memory.bytes() >> 20;
    run_commands(&mut cluster, leader, &format!("PUBLISH c {}", "x".repeat(1 << 20)));
    assert_eq!(megabytes(&cluster), 1);
    for subscriber in fast {
        assert!(cluster.replies(follower, subscriber).len() > 1 << 20);
        cluster.nodes[follower].data.close(subscriber);
    }
    assert_eq!(megabytes(&cluster), 1);
    cluster.nodes[follower].data.close(slow);
    assert_eq!(megabytes(&cluster), 0);
}

#[test]
pub(crate) fn element_goes_to_the_next_client_if_the_woken_one_takes_another() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let gone = blocked(&mut cluster, follower, "BLPOP b 0");
    let first = blocked(&mut cluster, follower, "BLPOP a b 0");
    let second = blocked(&mut cluster, follower, "BLPOP b 0");
    cluster.nodes[follower].data.close(gone);
    run_commands(&mut cluster, leader, "MULTI; RPUSH b 2; RPUSH a 1; EXEC");
    assert_eq!(cluster.replies(follower, first), "*2 $a $1");
    assert_eq!(cluster.replies(follower, second), "*2 $b $2");
}

#[test]
fn each_kind_of_waiter_on_one_key_is_woken_by_its_own_kind() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    run_commands(
        &mut cluster,
        leader,
        "XGROUP CREATE k g $ MKSTREAM; XGROUP CREATE k h $; XADD k 1 f v",
    );
    run_commands(&mut cluster, leader, "XGROUP SETID k g $; XGROUP SETID k h $");
    let readers = [
        "XREAD BLOCK 0 STREAMS k $",
        "XREADGROUP GROUP g c BLOCK 0 STREAMS k >",
        "XREADGROUP GROUP h c BLOCK 0 STREAMS k >",
    ];
    let readers = readers.map(|command| blocked(&mut cluster, follower, command));
    let late = blocked(&mut cluster, follower, "XREADGROUP GROUP g d BLOCK 0 STREAMS k >");
    run_commands(&mut cluster, leader, "XADD k 2 f w");
    for reader in readers {
        assert_eq!(cluster.replies(follower, reader), "*1 *2 $k *1 *2 $2-0 *2 $f $w");
    }
    run_commands(&mut cluster, leader, "DEL k");
    assert!(cluster.replies(follower, late).starts_with("-NOGROUP No such key 'k'"));

    let list = blocked(&mut cluster, follower, "BLPOP k 0");
    let sorted = blocked(&mut cluster, follower, "BZPOPMIN k 0");
    run_commands(&mut cluster, leader, "ZADD k 1 m");
    assert_eq!(cluster.replies(follower, sorted), "*3 $k $m $1");
    assert_eq!(cluster.replies(follower, list), "");
}

#[test]
pub(crate) fn waiter_survives_a_snapshot_but_a_subscriber_is_closed() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let worker = blocked(&mut cluster, follower, "BRPOP jobs 0");
    let subscriber = subscribed(&mut cluster, follower, "SUBSCRIBE news");
    cluster.partition(follower);
    assert_eq!(run_commands(&mut cluster, leader, "RPUSH jobs a; PUBLISH news lost"), ":1 :1");
    cluster.transfer_snapshot(leader, follower);
    cluster.heal();
    cluster.wait(1_000);
    assert_eq!(cluster.replies(follower, worker), "*2 $jobs $a");
    assert!(cluster.is_closing(follower, subscriber));
    assert_eq!(run_commands(&mut cluster, leader, "PUBSUB NUMSUB news"), "*2 $news :0");
    subscribed(&mut cluster, follower, "SUBSCRIBE news");
    assert_eq!(run_commands(&mut cluster, leader, "PUBLISH news found"), ":1");
    cluster.assert_equal();
}

#[test]
fn waiter_that_does_not_read_delays_no_other_client() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let lazy = subscribed(&mut cluster, follower, "SUBSCRIBE big");
    let connection =
        &mut cluster.nodes[follower].data.clients.table.get_mut(lazy).unwrap().connection;
    connection.protocol = store::resp::Protocol::Resp3;
    cluster.send(follower, lazy, "BLPOP jobs 0");
    for _ in 0..3 {
        run_commands(&mut cluster, leader, &format!("PUBLISH big {}", "x".repeat(4 << 20)));
    }
    let other = blocked(&mut cluster, follower, "BLPOP jobs 0");
    let pusher = cluster.client(follower);
    cluster.ask(follower, pusher, "RPUSH jobs a b");
    assert_eq!(cluster.ask(follower, pusher, "LLEN jobs"), ":0");
    assert_eq!(cluster.replies(follower, other), "*2 $jobs $b");
}

#[test]
fn blocking_command_with_endless_options_is_rejected() {
    let (mut cluster, leader, client) = Cluster::with_client(3);
    let command = format!("XREAD {}BLOCK 0 STREAMS s $", "COUNT 1 ".repeat(2_000));
    assert!(cluster.ask(leader, client, &command).starts_with("-ERR a command that waits"));
}

#[test]
#[ignore = "slow"]
fn isolated_node_disconnects_its_waiters_and_subscribers() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let worker = blocked(&mut cluster, follower, "BLPOP jobs 0");
    let subscriber = subscribed(&mut cluster, follower, "PSUBSCRIBE n*");
    cluster.wait(60_000);
    assert_eq!(
        run_commands(&mut cluster, leader, "PUBSUB NUMPAT"),
        ":1",
        "the lease should have been renewed"
    );
    cluster.partition(follower);
    cluster.wait(4_000);
    assert_eq!(cluster.replies(follower, worker), "");
    cluster.wait(2_000);
    assert!(cluster.is_closing(follower, worker));
    assert!(cluster.is_closing(follower, subscriber));
    assert_eq!(cluster.nodes[follower].data.pubsub_counts().subscribers_closed, 1);
    cluster.wait(30_000);
    assert_eq!(run_commands(&mut cluster, leader, "PUBSUB NUMPAT; PUBLISH news 1"), ":0 :0");
}

#[test]
#[ignore = "slow"]
fn publish_counts_subscribers_on_all_nodes_and_a_rolled_back_script_publishes_nothing() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let here = subscribed(&mut cluster, leader, "SUBSCRIBE news sport");
    let there = subscribed(&mut cluster, follower, "PSUBSCRIBE n*");
    let shard = subscribed(&mut cluster, follower, "SSUBSCRIBE news");
    assert_eq!(run_commands(&mut cluster, follower, "PUBLISH news 1; SPUBLISH news 2"), ":2 :1");
    let greedy = "EVAL redis.call('publish','news',3)string.rep('x',1e9) 0";
    assert!(run_commands(&mut cluster, leader, greedy).contains("was not executed"));
    assert_eq!(cluster.replies(leader, here), "*3 $message $news $1");
    assert_eq!(cluster.replies(follower, there), "*4 $pmessage $n* $news $1");
    assert_eq!(cluster.replies(follower, shard), "*3 $smessage $news $2");

    // Each of these clients is closed while its subscription change is still on its way to the log.
    let late = cluster.client(leader);
    for (client, command) in [(here, "UNSUBSCRIBE news"), (late, "SUBSCRIBE news sport")] {
        cluster.send(leader, client, command);
        let now = cluster.now(leader);
        cluster.nodes[leader].run_data_iteration(now, &mut Default::default());
        cluster.nodes[leader].data.close(client);
    }
    subscribed(&mut cluster, leader, "SUBSCRIBE news");
    cluster.wait(50);
    assert_eq!(
        run_commands(&mut cluster, follower, "PUBSUB NUMSUB news sport"),
        "*4 $news :1 $sport :0"
    );
}

#[test]
fn woken_client_that_finds_nothing_keeps_its_first_deadline() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let worker = blocked(&mut cluster, follower, "BLPOP jobs 1");
    cluster.wait(500);
    // The worker's pop reaches the log only after another client's pop.
    cluster.lose_forwards();
    run_commands(&mut cluster, leader, "RPUSH jobs a");
    assert_eq!(run_commands(&mut cluster, leader, "LPOP jobs"), "$a");
    cluster.lose(|_| false);
    let pops = std::mem::take(&mut cluster.lost);
    assert!(!pops.is_empty(), "the worker should have been woken");
    for pop in pops {
        cluster.deliver(pop);
    }
    cluster.wait(300);
    assert_eq!(cluster.replies(follower, worker), "");
    cluster.wait(200);
    assert_eq!(cluster.replies(follower, worker), "*-1");
}

/// The push arrives after the follower has found the key empty, but while it is still confirming
/// that read with the leader. The client must still be woken.
#[test]
fn push_between_the_check_and_the_wait_wakes_the_client() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    for (command, push, expected) in [
        ("BLPOP jobs 0", "RPUSH jobs a", "*2 $jobs $a"),
        ("XREAD BLOCK 0 STREAMS s 0", "XADD s 1 f v", "*1 *2 $s *1 *2 $1-0 *2 $f $v"),
    ] {
        let worker = cluster.client(follower);
        cluster.lose(|envelope| matches!(envelope.message, paxos::Message::ReadFrom { .. }));
        cluster.send(follower, worker, command);
        cluster.step();
        run_commands(&mut cluster, leader, push);
        cluster.lose(|_| false);
        let replies = std::mem::take(&mut cluster.lost);
        assert!(!replies.is_empty(), "the check should still be pending");
        for reply in replies {
            cluster.deliver(reply);
        }
        cluster.wait(50);
        assert_eq!(cluster.replies(follower, worker), expected);
    }
}

#[test]
fn older_waiter_for_a_list_does_not_hide_a_consumer_of_the_same_key() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let list = blocked(&mut cluster, follower, "BLPOP k 0");
    run_commands(&mut cluster, leader, "XGROUP CREATE k g $ MKSTREAM");
    let consumer = blocked(&mut cluster, follower, "XREADGROUP GROUP g c BLOCK 0 STREAMS k >");
    run_commands(&mut cluster, leader, "XADD k 1 f v");
    assert_eq!(cluster.replies(follower, consumer), "*1 *2 $k *1 *2 $1-0 *2 $f $v");
    run_commands(&mut cluster, leader, "DEL k; RPUSH k a");
    assert_eq!(cluster.replies(follower, list), "*2 $k $a");
}

#[test]
fn reader_of_an_emptied_stream_waits() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    run_commands(&mut cluster, leader, "XADD s 5 f v; XGROUP CREATE s g 0; XDEL s 5");
    let readers = ["XREAD BLOCK 0 STREAMS s 0", "XREADGROUP GROUP g c BLOCK 0 STREAMS s >"];
    let readers = readers.map(|command| blocked(&mut cluster, follower, command));
    run_commands(&mut cluster, leader, "MULTI; XADD s 6 f v; XDEL s 6; EXEC");
    assert_eq!(readers.map(|reader| cluster.replies(follower, reader)), ["", ""]);
    run_commands(&mut cluster, leader, "XADD s 7 f v");
    for reader in readers {
        assert_eq!(cluster.replies(follower, reader), "*1 *2 $s *1 *2 $7-0 *2 $f $v");
    }
}

/// Producers on all nodes add stream entries in bursts, sometimes just as a consumer's timeout
/// expires.
#[test]
#[ignore = "slow"]
fn consumers_under_load_get_one_reply_for_each_request_and_each_entry_once() {
    let (mut cluster, ..) = Cluster::with_follower();
    let mut random = SmallRng::seed_from_u64(1);
    run_commands(&mut cluster, 0, "XGROUP CREATE s g $ MKSTREAM");
    let consumers = Vec::from_iter((0..6).map(|index| (index % 3, cluster.client(index % 3))));
    let producers = [0, 1, 2].map(|node_index| cluster.client(node_index));
    let (mut added, mut taken) = (0, Vec::new());
    for step in 0..600 {
        while (1..500).contains(&step) && random.random_ratio(1, 2) {
            let node_index = random.random_range(0..3);
            cluster.send(node_index, producers[node_index], &format!("XADD s * f {added}"));
            added += 1;
        }
        for &(node_index, consumer) in &consumers {
            if cluster.nodes[node_index].data.clients.table.get(consumer).unwrap().has_pending() {
                continue;
            }
            match Vec::from_iter(cluster.replies(node_index, consumer).split(' '))[..] {
                [""] => assert_eq!(step, 0),
                ["*-1"] => {}
                ["*1", "*2", "$s", "*1", "*2", _, "*2", "$f", value] => {
                    taken.push(value.to_owned())
                }
                ref other => panic!("{other:?} is not one reply"),
            }
            cluster.send(node_index, consumer, "XREADGROUP GROUP g c COUNT 1 BLOCK 10 STREAMS s >");
        }
        cluster.step();
    }
    assert_eq!((taken.len(), BTreeSet::from_iter(&taken).len()), (added, added));
}

#[test]
#[ignore = "slow"]
fn message_that_matches_many_patterns_arrives_once_for_each() {
    const COUNT: usize = 10_000;
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let patterns = Vec::from_iter((0..COUNT).map(|number| format!("[n{number}]ews")));
    let subscriber =
        subscribed(&mut cluster, follower, &format!("PSUBSCRIBE {}", patterns.join(" ")));
    // Wait for the follower's next heartbeat, which asks the leader to report chosen slots to it
    // immediately.
    cluster.wait(200);
    let slot = cluster.nodes[leader].first_unapplied().0;
    assert_eq!(run_commands(&mut cluster, leader, "PUBLISH news hello"), format!(":{COUNT}"));
    assert_eq!(cluster.nodes[leader].first_unapplied().0, slot + 1);
    let messages = cluster.replies(follower, subscriber) + " ";
    let mut messages = Vec::from_iter(messages.split("*4 $pmessage $").skip(1));
    let mut expected = Vec::from_iter(patterns.iter().map(|it| format!("{it} $news $hello ")));
    messages.sort_unstable();
    expected.sort_unstable();
    assert!(messages == expected, "{} messages", messages.len());
    assert!(!cluster.is_closing(follower, subscriber));
}

/// Redis Cluster clients subscribe on any node and do not expect `MOVED` for `SUBSCRIBE` or
/// `UNSUBSCRIBE`.
#[test]
fn follower_that_redirects_serves_subscribe_and_unsubscribe_itself() {
    let behaviour = Behaviour { redirect: true, ..Behaviour::default() };
    let mut cluster = Cluster::start(&[0; 3], vec![behaviour; 3]);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    cluster.wait(200);
    assert!(run_commands(&mut cluster, follower, "GET k").starts_with("-MOVED"));
    let subscriber = subscribed(&mut cluster, follower, "SUBSCRIBE news sport");
    cluster.wait(200);
    assert_eq!(cluster.ask(follower, subscriber, "UNSUBSCRIBE news"), "*3 $unsubscribe $news :1");
    assert_eq!(run_commands(&mut cluster, leader, "PUBLISH news 1; PUBLISH sport 2"), ":0 :1");
    assert_eq!(cluster.replies(follower, subscriber), "*3 $message $sport $2");
    assert_eq!(cluster.ask(follower, subscriber, "UNSUBSCRIBE"), "*3 $unsubscribe $sport :0");
    assert_eq!(cluster.ask(follower, subscriber, "UNSUBSCRIBE"), "*3 $unsubscribe $-1 :0");
    assert_eq!(run_commands(&mut cluster, leader, "PUBSUB NUMSUB sport"), "*2 $sport :0");
}
