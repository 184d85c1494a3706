//! Tests of client-side caching (`CLIENT TRACKING`) across nodes and leader changes.

pub(crate) mod caches;

use config::Behaviour;
use node::data::clients::ClientId;
use node::data::{BackgroundTask, Effects};
use store::UserId;
use store::commands::AuthenticatedUser;

use super::cluster::Cluster;

/// A script that reads the key in its first argument. It runs too long to execute on the data
/// thread.
const LONG_GET: &str = "EVAL_RO for\ti=1,2e4\tdo\tend\treturn(redis.call('get',ARGV[1])) 0";

/// Sends commands, lets their effects reach all nodes, and returns what the client has received.
fn ask(cluster: &mut Cluster, index: usize, id: ClientId, lines: &str) -> String {
    cluster.send(index, id, lines);
    cluster.wait(50);
    cluster.replies(index, id)
}

fn run_commands(cluster: &mut Cluster, index: usize, lines: &str) {
    let id = cluster.client(index);
    let replies = ask(cluster, index, id, lines);
    assert!(!replies.is_empty() && !replies.contains('-'), "{replies}");
}

/// Connects a RESP3 client. `commands` enable tracking for it.
fn tracker(cluster: &mut Cluster, index: usize, commands: &str) -> ClientId {
    let id = cluster.client(index);
    let replies = ask(cluster, index, id, &format!("HELLO 3; {commands}"));
    assert!(!replies.contains('-'), "{replies}");
    id
}

/// Runs a node's data side and returns its next long read, if any. Unlike [`Cluster::step`], this
/// leaves it to the caller to run the read.
fn begin_long_read(cluster: &mut Cluster, index: usize) -> Option<BackgroundTask> {
    let (now, mut effects) = (cluster.now(index), Effects::default());
    // The first iteration only detects that the read is long.
    for _ in 0..2 {
        cluster.nodes[index].run_data_iteration(now, &mut effects);
    }
    cluster.nodes[index].data.begin_task()
}

#[test]
fn tracking_costs_no_log_entry_and_expiry_invalidates_in_an_idle_cluster() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    run_commands(&mut cluster, leader, "SET k v PX 3000");
    let slot = cluster.nodes[leader].first_unapplied();
    let client = tracker(&mut cluster, follower, "CLIENT TRACKING ON; GET k");
    cluster.wait(2_850);
    assert_eq!(cluster.replies(follower, client), "");
    assert_eq!(cluster.nodes[leader].first_unapplied(), slot);
    cluster.wait(70);
    assert_eq!(cluster.replies(follower, client), ">2 $invalidate *1 $k");
}

#[test]
pub(crate) fn invalidation_follows_the_replies_that_wait_behind_a_write() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let client = tracker(&mut cluster, follower, "PING");
    cluster.lose_forwards();
    cluster.send(follower, client, "INCR n; CLIENT TRACKING ON BCAST PREFIX k");
    run_commands(&mut cluster, leader, "SET k 1");
    assert_eq!(cluster.replies(follower, client), "");
    cluster.lose(|_| false);
    cluster.wait(2_000);
    assert_eq!(cluster.replies(follower, client), ":1 +OK >2 $invalidate *1 $k");
}

#[test]
fn blocked_client_gets_invalidations_while_it_waits() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let client = tracker(&mut cluster, follower, "CLIENT TRACKING ON; GET k; BLPOP jobs 0");
    run_commands(&mut cluster, leader, "SET k 1");
    assert_eq!(cluster.replies(follower, client), ">2 $invalidate *1 $k");
}

#[test]
pub(crate) fn old_value_of_a_long_read_is_invalidated_after_its_reply() {
    for (options, early) in [("ON", ""), ("ON BCAST", ">2 $invalidate *1 $k")] {
        let (mut cluster, leader, _) = Cluster::with_leases();
        let follower = (leader + 1) % 3;
        run_commands(&mut cluster, follower, "SET k old");
        let client = tracker(&mut cluster, leader, &format!("CLIENT TRACKING {options}"));
        cluster.send(leader, client, &format!("{LONG_GET} k"));
        let read = begin_long_read(&mut cluster, leader).expect("the lease confirms the read");
        run_commands(&mut cluster, follower, "SET k new");
        assert_eq!(cluster.replies(leader, client), early);
        cluster.nodes[leader].data.finish_task(read.run());
        assert_eq!(cluster.replies(leader, client), "$old >2 $invalidate *1 $k");
    }
}

#[test]
#[ignore = "slow"]
pub(crate) fn noloop_hides_only_own_writes_and_keeps_the_key() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let client = tracker(&mut cluster, follower, "CLIENT TRACKING ON NOLOOP");
    let replies = ask(&mut cluster, follower, client, "MULTI; SET k 1; GET k; EXEC");
    assert_eq!(replies, "+OK +QUEUED +QUEUED *2 +OK $1");
    run_commands(&mut cluster, leader, "SET k 2");
    assert_eq!(cluster.replies(follower, client), ">2 $invalidate *1 $k");

    // Applying an entry removes only a limited number of expired keys before its commands run. The
    // long write below removes the rest, and `NOLOOP` must not hide their invalidations.
    let keys = Vec::from_iter((0..4_200).map(|number| format!("k{number}")));
    let script = "for\ti=0,4199\tdo\tredis.call('set','k'..i,1,'px',500)end\treturn(1)";
    run_commands(&mut cluster, leader, &format!("EVAL {script} 0"));
    let client = tracker(&mut cluster, leader, "CLIENT TRACKING ON NOLOOP");
    ask(&mut cluster, leader, client, &format!("MGET {}", keys.join(" ")));
    let deadline_ms =
        cluster.nodes[leader].data.store.next_deadline_ms().expect("the keys have a TTL");
    while cluster.nodes[leader].log_time_ms(cluster.now(leader)).unwrap() + 5 < deadline_ms {
        cluster.step();
    }
    let replies = ask(&mut cluster, leader, client, "SETRANGE other 1100000 1");
    assert_eq!(replies.matches("invalidate").count(), keys.len());
}

#[test]
fn too_many_changed_or_read_keys_invalidate_the_whole_cache() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let keys = Vec::from_iter((0..20).map(|number| format!("{number}{}", "k".repeat(60_000))));
    let client = tracker(&mut cluster, follower, "CLIENT TRACKING ON; GET k");
    run_commands(&mut cluster, leader, &format!("MSET {} v k v", keys.join(" v ")));
    assert_eq!(cluster.replies(follower, client), ">2 $invalidate _");
    let replies = ask(&mut cluster, follower, client, &format!("EXISTS {}", keys.join(" ")));
    assert_eq!(replies, ":20 >2 $invalidate _");
    for command in ["SWAPDB 0 1", "FLUSHDB", "FLUSHALL"] {
        run_commands(&mut cluster, leader, command);
        assert_eq!(cluster.replies(follower, client), ">2 $invalidate _", "{command}");
    }
}

fn with_little_memory() -> (Cluster, usize) {
    let behaviour = Behaviour { clients_bytes_max: 1 << 20, ..Behaviour::default() };
    let mut cluster = Cluster::start(&[0; 3], vec![behaviour; 3]);
    let leader = cluster.leader();
    cluster.wait(200);
    (cluster, leader)
}

#[test]
fn tracked_keys_count_as_memory_and_are_evicted_with_an_invalidation() {
    let (mut cluster, leader) = with_little_memory();
    let client = tracker(&mut cluster, leader, "CLIENT TRACKING ON");
    let mut invalidated = 0;
    for round in 0..30 {
        let keys = Vec::from_iter((0..100).map(|number| format!("k{round}:{number}")));
        let replies = ask(&mut cluster, leader, client, &format!("MGET {}", keys.join(" ")));
        invalidated += replies.matches("invalidate").count();
    }
    let data = &mut cluster.nodes[leader].data;
    assert_eq!(data.tracking_stats().keys + invalidated, 3_000);
    data.clients.table.recount(client);
    assert!(
        (250 << 10..=256 << 10).contains(&data.clients.table.memory.bytes()),
        "{}",
        data.clients.table.memory.bytes()
    );
    data.close(client);
    assert_eq!((data.clients.table.memory.bytes(), data.tracking_stats().keys), (0, 0));
}

#[test]
fn tracker_that_does_not_read_is_closed() {
    let (mut cluster, leader) = with_little_memory();
    let [lazy, eager] = [0; 2].map(|_| tracker(&mut cluster, leader, "CLIENT TRACKING ON BCAST"));
    let key = "k".repeat(60_000);
    for _ in 0..30 {
        run_commands(&mut cluster, leader, &format!("SET {key} v"));
        assert!(cluster.replies(leader, eager).ends_with(&key));
        cluster.nodes[leader].data.clients.table.recount(eager);
    }
    assert!(cluster.is_closing(leader, lazy) && !cluster.is_closing(leader, eager));
}

#[test]
fn isolated_node_closes_its_trackers_and_their_targets() {
    let (mut cluster, _, follower) = Cluster::with_follower();
    let [target, other] = [0; 2].map(|_| tracker(&mut cluster, follower, "PING"));
    let on = format!("CLIENT TRACKING ON REDIRECT {}", target.0);
    let client = tracker(&mut cluster, follower, &on);
    let previous = tracker(&mut cluster, follower, "CLIENT TRACKING ON; RESET");
    cluster.partition(follower);
    cluster.wait(6_000);
    let closing = [client, target, other, previous].map(|id| cluster.is_closing(follower, id));
    assert_eq!(closing, [true, true, false, false]);
}

#[test]
fn redirect_to_another_user_is_rejected() {
    let (mut cluster, leader, client) = Cluster::with_client(3);
    let target = cluster.client(leader);
    let viewer = AuthenticatedUser { name: "viewer".to_owned(), user_id: UserId(1) };
    cluster.nodes[leader].data.clients.table.get_mut(target).unwrap().connection.identity =
        Some(viewer);
    let on = format!("CLIENT TRACKING ON REDIRECT {}", target.0);
    assert!(ask(&mut cluster, leader, client, &on).ends_with("of the same user"));
}

#[test]
fn deauthenticated_redirect_target_receives_no_key_names() {
    let (mut cluster, leader, _) = Cluster::with_follower();
    let target = tracker(&mut cluster, leader, "PING");
    tracker(&mut cluster, leader, &format!("CLIENT TRACKING ON BCAST REDIRECT {}", target.0));
    run_commands(&mut cluster, leader, "SET public 1");
    assert!(cluster.replies(leader, target).ends_with("$public"));
    cluster.nodes[leader].data.clients.table.get_mut(target).unwrap().connection.identity = None;
    run_commands(&mut cluster, leader, "SET secret 1");
    assert_eq!(cluster.replies(leader, target), "");
}

#[test]
fn tracker_of_an_isolated_node_gets_the_reply_to_its_write_before_it_is_closed() {
    let (mut cluster, _, follower) = Cluster::with_follower();
    let client = tracker(&mut cluster, follower, "CLIENT TRACKING ON");
    cluster.partition(follower);
    cluster.send(follower, client, "INCR n");
    cluster.wait(7_000);
    assert_eq!(cluster.replies(follower, client), ">2 $invalidate _");
    assert!(!cluster.is_closing(follower, client));
    cluster.heal();
    cluster.wait(2_000);
    assert_eq!(cluster.replies(follower, client), ":1");
    assert!(cluster.is_closing(follower, client));
}

#[test]
#[ignore = "slow"]
fn lost_keyspace_events_do_not_close_a_tracking_client() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let subscriber = super::waiting::subscribed(&mut cluster, follower, "PSUBSCRIBE *");
    let client = tracker(&mut cluster, follower, "CLIENT TRACKING ON");
    super::events::write_with_too_many_events(&mut cluster, leader);
    assert_eq!([subscriber, client].map(|id| cluster.is_closing(follower, id)), [true, false]);
}

#[test]
pub(crate) fn tracker_keeps_no_old_value_if_a_snapshot_covers_the_write() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let client = tracker(&mut cluster, follower, "CLIENT TRACKING ON; GET k");
    cluster.partition(follower);
    run_commands(&mut cluster, leader, "SET k new");
    cluster.transfer_snapshot(leader, follower);
    cluster.heal();
    cluster.wait(500);
    let is_invalidated = cluster.replies(follower, client).contains("invalidate");
    assert!(is_invalidated || cluster.is_closing(follower, client), "the client's cache is stale");
}
