//! Tests of a subscriber that a gateway reroutes to another node. It either receives each message
//! exactly once, or is told that it cannot resume.

use config::Behaviour;
use store::UserChange;
use store::resp::gateway::{Frame, Position, Request, Resumption};

use super::cluster::Cluster;
use super::events::write_with_too_many_events;
use super::upstreams::{Upstream, parse, show};
use super::users::{ALL, change_unseen, with_user};
use super::waiting::run_commands;

/// A subscriber that tracks its position the way a gateway does.
struct Subscriber {
    upstream: Upstream,
    resumption: Resumption,
}

impl Subscriber {
    /// Opens an upstream connection and subscribes. `names` holds three space-separated lists:
    /// channels, patterns and shard channels.
    fn new(cluster: &mut Cluster, index: usize, names: [&str; 3]) -> Subscriber {
        let lists = names.map(|names| names.split_whitespace().map(Vec::from).collect());
        let resumption = Resumption { position: Position::default(), seen_count: 0, names: lists };
        let mut subscriber = Subscriber { upstream: Upstream::open(cluster, index), resumption };
        for (command, names) in ["SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE"].into_iter().zip(names) {
            if !names.is_empty() {
                cluster.send(index, subscriber.upstream.id, &format!("{command} {names}"));
                assert!(subscriber.read_at_most(cluster, 1).starts_with("Reply(*3"));
            }
        }
        subscriber
    }

    fn of_news(cluster: &mut Cluster, index: usize) -> Subscriber {
        Subscriber::new(cluster, index, ["news", "", ""])
    }

    /// Returns the first `count` frames, not counting position frames. The rest are discarded.
    fn read_at_most(&mut self, cluster: &mut Cluster, count: usize) -> String {
        let mut shown = Vec::new();
        for frame in parse(&self.upstream.bytes(cluster)) {
            if shown.len() == count {
                break;
            }
            let Resumption { position: known, seen_count, .. } = &mut self.resumption;
            if let Frame::Message(position, _) | Frame::Position(position) = frame {
                assert!(position >= *known, "the position moved backward");
                if std::mem::replace(known, position) != position {
                    *seen_count = 0;
                }
                *seen_count += u32::from(matches!(frame, Frame::Message(..)));
            }
            if !matches!(frame, Frame::Position(_)) {
                shown.push(show(&frame));
            }
        }
        shown.join(" ")
    }

    fn read(&mut self, cluster: &mut Cluster) -> String {
        self.read_at_most(cluster, usize::MAX)
    }

    /// Closes the upstream connection and waits until the replicated subscriber counts no longer
    /// include this subscriber.
    fn disconnect(&self, cluster: &mut Cluster) {
        cluster.nodes[self.upstream.index].data.close(self.upstream.id);
        cluster.wait(200);
    }

    fn resume_on(&mut self, cluster: &mut Cluster, upstream: Upstream) {
        self.upstream = upstream;
        upstream.request(cluster, &Request::Resume(self.resumption.clone()));
    }

    fn resume(&mut self, cluster: &mut Cluster, index: usize) -> String {
        let upstream = Upstream::open(cluster, index);
        self.resume_on(cluster, upstream);
        self.read(cluster)
    }
}

const FIRST_NEWS: &str = "Message(*3 message news 1) End";

/// Returns a three-node cluster whose Pub/Sub ring buffers hold 128 KiB.
fn with_small_rings() -> Cluster {
    let behaviour = Behaviour { clients_bytes_max: 1 << 20, ..Behaviour::default() };
    let mut cluster = Cluster::start(&[0; 3], vec![behaviour; 3]);
    cluster.leader();
    cluster.wait(200);
    cluster
}

fn fill_small_rings(cluster: &mut Cluster) {
    for _ in 0..8 {
        run_commands(cluster, 0, &format!("PUBLISH other {}", "v".repeat(20_000)));
    }
}

#[test]
#[ignore = "slow"]
pub(crate) fn resumed_subscriber_gets_messages_published_to_zero_subscribers() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    run_commands(&mut cluster, leader, "PUBLISH news 0; CONFIG SET notify-keyspace-events K$");
    let mut subscriber = Subscriber::new(&mut cluster, leader, ["news", "__key*", "shard"]);
    subscriber.disconnect(&mut cluster);
    let lines = "PUBLISH news 1; SPUBLISH news 2; SPUBLISH __key 3; SPUBLISH shard 4; SET k v";
    assert_eq!(run_commands(&mut cluster, leader, lines), ":0 :0 :0 :0 +OK");
    run_commands(
        &mut cluster,
        leader,
        "EVAL redis.call('publish','news','undone')string.rep('x',1e9) 0",
    );
    assert_eq!(
        subscriber.resume(&mut cluster, follower),
        "Message(*3 message news 1) Message(*3 smessage shard 4) \
         Message(*4 pmessage __key* __keyspace@0__:k set) End"
    );
    assert_eq!(run_commands(&mut cluster, leader, "PUBLISH news 5"), ":1");
    assert_eq!(subscriber.read(&mut cluster), "Message(*3 message news 5)");
    cluster.assert_equal();
}

#[test]
pub(crate) fn upstream_may_break_after_any_frame_of_a_message() {
    let (mut cluster, leader, _) = Cluster::with_follower();
    let names = ["news", "ne* *s n*", ""];
    for count in 1..=8 {
        let mut staying = Subscriber::new(&mut cluster, 0, names);
        let mut rerouted = Subscriber::new(&mut cluster, 0, names);
        run_commands(
            &mut cluster,
            leader,
            "MULTI; PUBLISH news 1; PUBLISH x 2; PUBLISH news 3; EXEC",
        );
        let before = rerouted.read_at_most(&mut cluster, count);
        let after = rerouted.resume(&mut cluster, 1);
        assert_eq!(format!("{before} {after}"), staying.read(&mut cluster) + " End");
    }
}

#[test]
pub(crate) fn full_ring_evicts_the_oldest_position() {
    let mut cluster = with_small_rings();
    let mut subscriber = Subscriber::of_news(&mut cluster, 0);
    subscriber.disconnect(&mut cluster);
    run_commands(&mut cluster, 0, "PUBLISH news 1");
    fill_small_rings(&mut cluster);
    assert_eq!(subscriber.resume(&mut cluster, 1), "Unknown");
    assert_eq!(run_commands(&mut cluster, 0, "PUBLISH news 2"), ":0");
}

#[test]
pub(crate) fn idle_subscriber_outlives_the_messages_of_other_channels() {
    let mut cluster = with_small_rings();
    let mut subscriber = Subscriber::of_news(&mut cluster, 0);
    fill_small_rings(&mut cluster);
    assert_eq!(subscriber.read(&mut cluster), "");
    assert_eq!(subscriber.resume(&mut cluster, 1), "End");
}

/// The smaller message is too large for the ring buffer. The larger one is already dropped by the
/// store.
#[test]
fn huge_message_stops_only_its_own_subscribers() {
    for bytes in [200_000, 5_000_000] {
        let mut cluster = with_small_rings();
        let mut other = Subscriber::of_news(&mut cluster, 0);
        let mut own = Subscriber::new(&mut cluster, 0, ["huge", "", ""]);
        own.disconnect(&mut cluster);
        let script = format!("redis.call('publish','huge',string.rep('x',{bytes}))");
        assert_eq!(
            run_commands(&mut cluster, 0, &format!("PUBLISH news 1; EVAL {script} 0")),
            ":1 $-1"
        );
        assert_eq!(other.resume(&mut cluster, 1), FIRST_NEWS);
        assert_eq!(own.resume(&mut cluster, 1), "Unknown");
    }
}

#[test]
pub(crate) fn journal_fills_the_ring_but_a_snapshot_does_not() {
    let (mut cluster, leader, restarted) = Cluster::with_follower();
    let behind = (restarted + 1) % 3;
    let mut subscriber = Subscriber::of_news(&mut cluster, leader);
    cluster.partition(behind);
    run_commands(&mut cluster, leader, "PUBLISH news 1");
    cluster.transfer_snapshot(leader, behind);
    cluster.heal();
    cluster.restart(restarted);
    cluster.wait(1_000);
    assert_eq!(subscriber.resume(&mut cluster, behind), "Unknown");
    assert_eq!(subscriber.resume(&mut cluster, restarted), FIRST_NEWS);

    // A snapshot does not prevent resuming if it covers only slots that the subscriber has already
    // passed.
    run_commands(&mut cluster, leader, "SET k v");
    cluster.wait(200);
    let snapshot = cluster.snapshot(behind);
    cluster.restart_from(behind, snapshot);
    cluster.wait(1_000);
    subscriber.read(&mut cluster);
    assert_eq!(subscriber.resume(&mut cluster, behind), "End");
}

#[test]
#[ignore = "slow"]
pub(crate) fn subscriber_cannot_resume_before_lost_events() {
    for is_counted in [false, true] {
        let (mut cluster, leader, follower) = Cluster::with_follower();
        let mut subscriber = Subscriber::new(&mut cluster, leader, ["__keyevent@0__:del", "", ""]);
        if is_counted {
            Subscriber::new(&mut cluster, leader, ["", "*", ""]);
            write_with_too_many_events(&mut cluster, leader);
        } else {
            subscriber.disconnect(&mut cluster);
            run_commands(&mut cluster, leader, "CONFIG SET notify-keyspace-events KEA");
            let script =
                "for\ti=1,100\tdo\tredis.call('set',KEYS[1],1)end\tredis.call('del',KEYS[1])";
            run_commands(&mut cluster, leader, &format!("EVAL {script} 1 {}", "k".repeat(60_000)));
        }
        assert_eq!(subscriber.resume(&mut cluster, follower), "Unknown");
    }
}

#[test]
pub(crate) fn subscriber_of_a_stopping_node_keeps_its_position() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let mut subscriber = Subscriber::of_news(&mut cluster, follower);
    cluster.nodes[follower].data.clients.table.close_after_replies(subscriber.upstream.id);
    run_commands(&mut cluster, leader, "PUBLISH news 1");
    cluster.wait(2_000);
    assert_eq!(subscriber.read(&mut cluster), "");
    assert_eq!(subscriber.resume(&mut cluster, leader), FIRST_NEWS);
}

#[test]
fn subscriber_of_a_paused_node_resumes_after_its_lease_expires() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let mut subscriber = Subscriber::of_news(&mut cluster, follower);
    cluster.stalled_data.insert(follower);
    cluster.wait(31_000);
    assert_eq!(run_commands(&mut cluster, leader, "PUBLISH news 1"), ":0");
    cluster.stalled_data.clear();
    assert_eq!(subscriber.read(&mut cluster), "");
    assert!(subscriber.upstream.is_closed(&cluster));
    assert_eq!(subscriber.resume(&mut cluster, leader), FIRST_NEWS);
}

#[test]
pub(crate) fn resuming_requires_authentication_and_current_permissions() {
    let (mut cluster, leader, follower) = with_user(ALL);
    let mut subscriber = Subscriber::of_news(&mut cluster, leader);
    run_commands(&mut cluster, leader, "PUBLISH news 1");
    let unauthenticated_client = Upstream::open_as_unauthenticated(&mut cluster, leader);
    let [lagging, current] = [follower, leader].map(|index| Upstream::log_in(&mut cluster, index));
    change_unseen(&mut cluster, leader, follower, UserChange::SetRules("&other +@all".into()));
    for (upstream, error) in
        [(lagging, "NOPERM"), (current, "NOPERM"), (unauthenticated_client, "NOAUTH")]
    {
        subscriber.resume_on(&mut cluster, upstream);
        cluster.wait(1_000);
        let frames = subscriber.read(&mut cluster);
        assert!(frames.starts_with(&format!("Reply(-{error}")), "{frames}");
    }
    assert_eq!(run_commands(&mut cluster, leader, "PUBLISH news 2"), ":1");
}

#[test]
fn upstream_gets_no_sentinel_events() {
    let (mut cluster, leader, _) = Cluster::with_follower();
    let mut subscriber = Subscriber::new(&mut cluster, leader, ["", "*", ""]);
    cluster.nodes[leader].data.announce_master("mymaster a 1 b 1");
    assert_eq!(subscriber.read(&mut cluster), "");
    let unauthenticated_client = Upstream::open_as_unauthenticated(&mut cluster, leader);
    assert!(unauthenticated_client.ask(&mut cluster, "PSUBSCRIBE *").starts_with("Reply(-NOAUTH"));
}
