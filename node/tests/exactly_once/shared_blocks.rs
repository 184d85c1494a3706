//! Tests of chunks that combine transactions, short pipelines and blocking pops from several
//! clients.

use config::Behaviour;

use super::cluster::as_text;
use super::neighbors::{LONG, few_steps, with_shared_upstream};
use super::reroutes::rig::{Direction, Rig};
use super::users::{ALL, addition, change, password};

const POP: &str = "BLPOP q 0";

/// Returns the points at which to break the upstream connection: before the chunk is sent, and
/// after each frame of a reply of `reply_bytes` bytes.
fn breaks(reply_bytes: usize) -> impl Iterator<Item = (Direction, usize)> {
    const FRAME_BYTES_MIN: usize = 9;
    let offsets = (0..reply_bytes + FRAME_BYTES_MIN).step_by(FRAME_BYTES_MIN);
    offsets.map(|bytes| (Direction::FromNode, bytes)).chain([(Direction::ToNode, 0)])
}

#[test]
#[ignore = "slow"]
pub(crate) fn shared_pipelines_are_executed_once_wherever_their_upstream_breaks() {
    let one = ("MULTI; INCR a; INCR a; EXEC; GET a", "+OK +QUEUED +QUEUED *2 :1 :2 $2");
    let other = ("INCRBY b 4; MULTI; INCR b; EXEC", ":4 +OK +QUEUED *1 :5");
    for [(first, first_replies), (second, second_replies)] in [[one, other], [other, one]] {
        for (direction, bytes) in breaks(113) {
            let mut rig = with_shared_upstream(Behaviour::default());
            let shared_count = rig.shared_count();
            rig.break_after(direction, bytes);
            assert_eq!(
                rig.ask_both(first, second),
                [first_replies, second_replies],
                "{bytes} {direction:?}"
            );
            assert_eq!(rig.shared_count(), shared_count + 9);
            assert_eq!(rig.ask_directly("GET a; GET b"), "$2 $5");
        }
    }
}

/// The cluster state in which a transaction is tested. Most of these states prevent it from
/// completing in one round trip.
#[derive(Clone, Copy, Debug)]
enum Scenario {
    Usual,
    Forbidden(&'static str),
    FullMemory,
    FullDisks,
    StoreVersion2,
}

impl Scenario {
    /// Returns a rig in this state, and the command that each client must send first.
    fn prepare(self) -> (Rig, String) {
        let mut rig = Rig::with(match self {
            // An empty store already counts as 1 MiB, so this limit makes the store full.
            Scenario::FullMemory => Behaviour { store_bytes_max: 1 << 20, ..few_steps() },
            _ => few_steps(),
        });
        rig.ask_directly("RPUSH q a b c");
        rig.replies();
        match self {
            Scenario::Usual | Scenario::FullMemory => {}
            Scenario::Forbidden(name) => {
                change(&mut rig.cluster, rig.leader, addition(1, &format!("{ALL} -{name}")));
                return (rig, format!("AUTH app {}", password(1)));
            }
            Scenario::FullDisks => {
                for index in 0..3 {
                    rig.cluster.set_full(index, true);
                }
                rig.replies();
            }
            Scenario::StoreVersion2 => {
                for node in &mut rig.cluster.nodes {
                    node.data.store.set_version(2);
                }
            }
        }
        (rig, "PING".to_owned())
    }
}

#[test]
#[ignore = "slow"]
fn unusual_transaction_and_its_neighbor_get_the_same_replies_as_direct_clients() {
    const USUAL: &str = "MULTI; INCR n; EXEC";
    const NEIGHBOR: &str = "LPOP q; LLEN q";
    const READ_BACK: &str = "GET n; LLEN q";
    let long = format!("MULTI; INCR n; {LONG}; EXEC");
    for (scenario, lines) in [
        (Scenario::Forbidden("multi"), USUAL),
        (Scenario::Forbidden("incr"), USUAL),
        (Scenario::Usual, "MULTI; INCR n; NOSUCH; EXEC"),
        (Scenario::Usual, "MULTI; INCR n; GET; EXEC"),
        (Scenario::Usual, "MULTI; INCR n; PING; EXEC"),
        (Scenario::Usual, long.as_str()),
        (Scenario::Usual, "WATCH n; INCR n; MULTI; INCR n; EXEC"),
        (Scenario::FullMemory, USUAL),
        (Scenario::FullDisks, USUAL),
        (Scenario::FullDisks, "MULTI; DEL n; EXEC"),
        (Scenario::StoreVersion2, USUAL),
    ] {
        let (Rig { mut cluster, .. }, greeting) = scenario.prepare();
        let (leader, client) = cluster.client_of_leader();
        cluster.ask(leader, client, &greeting);
        let direct = [lines, NEIGHBOR, READ_BACK].map(|lines| {
            let replies = lines.split("; ").map(|line| cluster.ask(leader, client, line));
            Vec::from_iter(replies).join(" ")
        });
        for is_first in [true, false] {
            let (mut rig, _) = scenario.prepare();
            for command in [greeting.as_str(), "DEL nothing", "DEL nothing"] {
                rig.ask_both(command, command);
            }
            assert!(rig.shared_count() > 0, "{scenario:?}");
            let [own, neighbor_replies] = if is_first {
                rig.ask_both(lines, NEIGHBOR)
            } else {
                let [neighbor_replies, own] = rig.ask_both(NEIGHBOR, lines);
                [own, neighbor_replies]
            };
            // The unknown-command error ends with a space, so collapse the resulting double space.
            let replies = [own.replace("  ", " "), neighbor_replies, rig.ask(READ_BACK)];
            assert_eq!(replies, direct, "{scenario:?}, {lines}, is_first: {is_first}");
        }
    }
}

/// Returns a rig whose two clients have a shared upstream connection for pops and do not need to
/// open a session.
fn with_shared_pops() -> Rig {
    let mut rig = Rig::new();
    for _ in 0..4 {
        rig.add_worker("DEL nothing");
    }
    for _ in 0..3 {
        rig.ask_directly("RPUSH q x x");
        rig.ask_both(POP, POP);
    }
    assert!(rig.shared_count() > 0);
    rig
}

#[test]
#[ignore = "slow"]
fn shared_pops_take_one_element_each_wherever_their_upstream_breaks() {
    for (direction, bytes) in breaks(46) {
        let mut rig = with_shared_pops();
        let shared_count = rig.shared_count();
        rig.ask_directly("RPUSH q a b c");
        rig.break_after(direction, bytes);
        let mut replies = rig.ask_both(POP, POP);
        replies.sort();
        assert_eq!(replies, ["*2 $q $a", "*2 $q $b"], "{bytes} {direction:?}");
        assert_eq!(rig.shared_count(), shared_count + 2);
        assert_eq!(rig.ask_directly("LLEN q"), ":1");
    }
}

#[test]
pub(crate) fn shared_pop_waits_if_its_neighbor_takes_the_element() {
    let mut rig = with_shared_pops();
    rig.ask_directly("RPUSH q a");
    assert_eq!(rig.ask_both(POP, POP), ["*2 $q $a", ""]);
    rig.ask_directly("RPUSH q b");
    assert_eq!(rig.replies(), "*2 $q $b");
    rig.cluster.assert_equal();
}

#[test]
fn shared_pops_of_an_empty_key_cost_no_log_entry() {
    let mut rig = with_shared_pops();
    let shared_count = rig.shared_count();
    let slot = rig.cluster.nodes[rig.leader].first_unapplied();
    assert_eq!(rig.ask_both(POP, POP), ["", ""]);
    assert_eq!(rig.shared_count(), shared_count + 2);
    assert_eq!(rig.cluster.nodes[rig.leader].first_unapplied(), slot);
}

#[test]
fn shared_pop_does_not_overtake_an_older_waiter() {
    let mut rig = with_shared_pops();
    rig.add_worker(POP);
    for _ in 0..10 {
        rig.step();
    }
    // The push arrives just before the shared pops, so the pops could land in the same log entry
    // and take the element ahead of the older waiter.
    let producer = rig.cluster.client(rig.leader);
    rig.cluster.send(rig.leader, producer, "RPUSH q a");
    assert_eq!(rig.ask_both(POP, POP), ["", ""]);
    let (_, waiter_replies) = rig.workers.pop_last().unwrap();
    assert_eq!(as_text(waiter_replies), "*2 $q $a");
}
