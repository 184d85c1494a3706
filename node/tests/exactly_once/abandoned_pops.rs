//! Tests that a blocking pop through a gateway consumes nothing if its client leaves before the reply.

use config::Behaviour;
use store::apply::Pop;
use store::commands::pop_names;
use store::resp::CommandBuf;

use super::neighbors::with_shared_upstream;
use super::reroutes::rig::{Direction, Rig};
use super::users::{addition, change, password};

const FILL: &str = "SELECT 3; RPUSH q a b c; ZADD z -inf low 0.1 mid 1e300 high";
const READ: &str = "SELECT 3; LRANGE q 0 -1; ZRANGE z 0 -1 WITHSCORES";
const POPS: [&str; 8] = [
    "BLPOP none q 0",
    "brpop q 0",
    "BLMPOP 0 2 right q LEFT COUNT 2",
    "BLMPOP 0 2 left q RIGHT COUNT 9",
    "BZPOPMIN z 0",
    "BZPOPMAX none z 0",
    "BZMPOP 0 1 z MIN COUNT 2",
    "BZMPOP 0 1 z MAX COUNT 9",
];

/// Returns a rig whose client has left after `BRPOP q` has taken `b` from the list `a b`.
fn with_abandoned_pop(mut rig: Rig) -> Rig {
    rig.ask_directly("RPUSH q a b");
    abandon(&mut rig, "BRPOP q 0");
    rig
}

fn abandon(rig: &mut Rig, pop: &str) {
    let read = |rig: &mut Rig| rig.ask_directly(&format!("LLEN q; {READ}"));
    let before = read(rig);
    rig.send(pop);
    rig.execute_without_replies();
    assert_ne!(read(rig), before, "{pop} was not executed");
    rig.hang_up();
}

#[track_caller]
fn assert_list(rig: &mut Rig, expected: &str) {
    assert_eq!(rig.replies(), "");
    assert!(rig.lost_pops.is_empty(), "{:?}", rig.lost_pops);
    assert_eq!(rig.ask_directly("LRANGE q 0 -1"), expected);
    assert_eq!((rig.client_count(), rig.doubt_count), (1, 0), "only the neighbor remains");
    rig.cluster.assert_equal();
}

#[test]
pub(crate) fn every_kind_of_pop_is_put_back_in_both_protocols() {
    for name in pop_names() {
        let is_tested = POPS.iter().any(|pop| pop.to_lowercase().starts_with(&format!("{name} ")));
        let is_move = matches!(&name[..], "blmove" | "brpoplpush");
        assert!(is_tested || is_move && Pop::of(CommandBuf::of([&name]).as_command()).is_none());
    }
    for (pop, protocol) in POPS.iter().flat_map(|pop| [(pop, 2), (pop, 3)]) {
        let mut rig = Rig::new();
        rig.ask_directly(FILL);
        let before = rig.ask_directly(READ);
        rig.ask(&format!("HELLO {protocol}; SELECT 3"));
        abandon(&mut rig, pop);
        assert_eq!(rig.replies(), "");
        assert_eq!(rig.ask_directly(READ), before, "{pop} in RESP{protocol}");
        assert!(rig.is_closed && rig.lost_pops.is_empty());
    }
}

#[test]
pub(crate) fn pop_is_put_back_once_wherever_the_upstream_breaks() {
    let to_node = (0..250).step_by(50).map(|bytes| (Direction::ToNode, bytes));
    for (direction, bytes) in (0..42).step_by(5).map(|it| (Direction::FromNode, it)).chain(to_node)
    {
        let mut rig = with_abandoned_pop(Rig::new());
        rig.break_after(direction, bytes);
        assert_list(&mut rig, "*2 $a $b");
    }
}

#[test]
fn pop_is_put_back_once_whenever_the_leader_fails() {
    for step_count in 0..12 {
        let mut rig = with_abandoned_pop(Rig::new());
        for _ in 0..step_count {
            rig.step();
        }
        rig.cluster.lose_power(rig.leader);
        rig.stalled = Some(rig.leader);
        rig.run_ticks(20);
        rig.cluster.heal();
        rig.stalled = None;
        assert_list(&mut rig, "*2 $a $b");
    }
}

#[test]
fn only_the_pop_of_the_client_that_left_is_put_back_from_a_shared_chunk() {
    let mut rig = with_shared_upstream(Behaviour::default());
    rig.ask_directly("RPUSH q 1 2 3 4 5 6 a b c");
    for _ in 0..3 {
        rig.ask_both("BLPOP q 0", "BLPOP q 0");
    }
    let shared_count = rig.shared_count();
    rig.send_as_neighbor("BLPOP q 0");
    abandon(&mut rig, "BLPOP q 0");
    assert_eq!(rig.shared_count(), shared_count + 2);
    // The neighbor's next write must not reuse the session.
    rig.send_as_neighbor("INCR n");
    assert_list(&mut rig, "*2 $b $c");
}

#[test]
fn element_that_is_put_back_wakes_another_worker() {
    let mut rig = Rig::new();
    rig.ask_directly("RPUSH q job");
    abandon(&mut rig, "BRPOP q 0");
    let (leader, worker) = rig.cluster.client_of_leader();
    rig.cluster.send(leader, worker, "BRPOP q 0");
    rig.cluster.wait(50);
    assert_eq!(rig.cluster.replies(leader, worker), "");
    assert_list(&mut rig, "*0");
    assert_eq!(rig.cluster.replies(leader, worker), "*2 $q $job");
}

#[test]
pub(crate) fn pop_is_put_back_without_permission_to_push_and_while_memory_and_disks_are_full() {
    let mut rig = Rig::with(Behaviour { store_bytes_max: 2 << 20, ..Behaviour::default() });
    change(&mut rig.cluster, rig.leader, addition(1, "~q +brpop"));
    assert_eq!(rig.ask(&format!("AUTH app {}", password(1))), "+OK");
    let job = "j".repeat(200_000);
    rig.ask_directly(&format!("RPUSH q {job}"));
    abandon(&mut rig, "BRPOP q 0");
    let filler = "f".repeat(50_000);
    while !rig.ask_directly(&format!("RPUSH filler {filler}")).starts_with("-OOM") {}
    for index in 0..3 {
        rig.cluster.set_full(index, true);
    }
    // Full disks cause an election.
    rig.cluster.wait(2_000);
    assert_list(&mut rig, &format!("*1 ${job}"));
}

#[test]
fn element_that_is_longer_than_a_batch_is_put_back() {
    let mut rig = Rig::new();
    let job = "j".repeat(3 << 20);
    rig.ask_directly(&format!("RPUSH q {job}"));
    abandon(&mut rig, "BRPOP q 0");
    assert_list(&mut rig, &format!("*1 ${job}"));
}

#[test]
fn newer_score_and_the_copy_of_a_move_are_kept() {
    let mut rig = Rig::new();
    rig.ask_directly("SELECT 3; ZADD z 1 job");
    rig.ask("SELECT 3");
    abandon(&mut rig, "BZPOPMIN z 0");
    rig.ask_directly("SELECT 3; ZADD z 7 job");
    rig.replies();
    assert_eq!(rig.ask_directly("SELECT 3; ZSCORE z job"), "+OK $7");

    let mut rig = Rig::new();
    rig.ask_directly("RPUSH q a b");
    abandon(&mut rig, "BLMOVE q running RIGHT LEFT 0");
    assert_list(&mut rig, "*1 $a");
    assert_eq!(rig.ask_directly("LRANGE running 0 -1"), "*1 $b");
}

#[test]
fn element_that_cannot_be_put_back_is_reported_with_the_cause() {
    type Obstacle = fn(&mut Rig);
    let obstacles: [(&str, Obstacle); 3] = [
        ("WRONGTYPE", |rig| drop(rig.ask_directly("SET q text"))),
        ("no node could determine", Rig::restart_all_from_snapshots),
        ("up --finish", |rig| {
            rig.cluster.wait(200);
            rig.cluster.nodes.iter_mut().for_each(|node| node.data.store.set_version(4));
        }),
    ];
    for (cause, obstacle) in obstacles {
        let mut rig = with_abandoned_pop(Rig::new());
        obstacle(&mut rig);
        rig.run_ticks(30);
        assert!(matches!(&rig.lost_pops[..], [why] if why.contains(cause)), "{:?}", rig.lost_pops);
        assert_eq!(rig.client_count(), 1);
    }
}

#[test]
fn half_closed_client_gets_the_replies_before_its_pop_and_those_of_a_transaction() {
    for (lines, replies, list) in [
        ("RPUSH q a; BLPOP q 0", ":1", "*1 $a"),
        ("RPUSH q a b; LPOP q", ":2 $a", "*1 $b"),
        ("RPUSH q a b; MULTI; BLPOP q 0; EXEC", ":2 +OK +QUEUED *1 *2 $q $a", "*1 $b"),
    ] {
        let mut rig = Rig::new();
        rig.send(lines);
        rig.hang_up();
        assert_eq!(rig.replies(), replies);
        assert_list(&mut rig, list);
    }
}

#[test]
pub(crate) fn pop_of_a_client_that_the_gateway_closed_in_a_long_outage_is_put_back() {
    let mut rig = Rig::new();
    rig.ask_directly("RPUSH q a b");
    rig.send("BRPOP q 0");
    rig.execute_without_replies();
    rig.tick_without_nodes(400);
    assert!(rig.is_closed);
    assert_list(&mut rig, "*2 $a $b");
}
