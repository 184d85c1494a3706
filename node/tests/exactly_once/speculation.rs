//! Tests of speculation: writes that are answered without a log entry because they change nothing.

use super::reroutes::rig::{Direction, Rig};

const RELEASE: &str =
    "EVAL if(redis.call('GET',KEYS[1])==ARGV[1])then\treturn(redis.call('DEL',KEYS[1]))end 1 lock";

/// Makes the node speculate on the client's next write.
pub(super) fn poll(rig: &mut Rig) {
    for _ in 0..16 {
        rig.send("RPOP empty");
        rig.await_bytes(1);
        assert_eq!(std::mem::take(&mut rig.received), b"$-1\r\n");
    }
}

pub(super) fn next_slot(rig: &Rig) -> u64 {
    rig.cluster.nodes[rig.leader].first_unapplied().0
}

#[test]
pub(crate) fn polling_does_not_enter_the_log() {
    let mut rig = Rig::new();
    rig.ask_directly(&format!("{RELEASE} nobody; SET lock owner"));
    poll(&mut rig);
    let slot = next_slot(&rig);
    for (commands, replies) in [
        ("SET lock other NX", "$-1"),
        ("LMOVE empty taken LEFT RIGHT", "$-1"),
        ("ZPOPMIN empty; GET lock; SPOP empty", "*0 $owner $-1"),
        ("MULTI; GET lock; RPOP empty; EXEC", "+OK +QUEUED +QUEUED *2 $owner $-1"),
        (&format!("{RELEASE} other"), "$-1"),
    ] {
        assert_eq!(rig.ask(commands), replies);
        assert_eq!(next_slot(&rig), slot, "{commands}");
    }
    for _ in 0..20 {
        assert_eq!(rig.ask_both("RPOP empty", "SETNX lock other"), ["$-1", ":0"]);
    }
    let (slot, shared_count) = (next_slot(&rig), rig.shared_count());
    assert_eq!(rig.ask_both("RPOP empty", "SETNX lock other"), ["$-1", ":0"]);
    assert_eq!((next_slot(&rig), rig.shared_count()), (slot, shared_count + 2));
}

/// The element may be missing only by mistake. An undo must then not bring it back.
#[test]
pub(crate) fn removal_of_a_missing_element_enters_the_log() {
    let mut rig = Rig::new();
    rig.ask_directly("SADD set a");
    let script = "EVAL return(redis.call('HDEL','unacked','job')) 0";
    for command in [
        "DEL missing",
        "LREM working 1 job",
        "SADD set a",
        "ZREMRANGEBYSCORE due 0 9",
        "SUNIONSTORE all missing",
        "XTRIM events MAXLEN 0",
        script,
    ] {
        poll(&mut rig);
        let slot = next_slot(&rig);
        assert_eq!(rig.ask(command), ":0");
        assert!(next_slot(&rig) > slot, "{command}");
    }
}

#[test]
pub(crate) fn write_with_an_effect_enters_the_log() {
    let mut rig = Rig::new();
    let subscriber = rig.cluster.client(rig.leader);
    rig.cluster.ask(rig.leader, subscriber, "SUBSCRIBE news");
    for (commands, replies, check, state) in [
        ("SET lock owner NX", "+OK", "GET lock", "$owner"),
        ("RPOP empty; INCR n; RPOP empty; INCR n", "$-1 :1 $-1 :2", "GET n", "$2"),
        ("RPOP empty; MULTI; INCR n; EXEC", "$-1 +OK +QUEUED *1 :3", "GET n", "$3"),
        ("MULTI; RPOP empty; INCR n; EXEC", "+OK +QUEUED +QUEUED *2 $-1 :4", "GET n", "$4"),
        ("EXPIRE n 100", ":1", "PERSIST n", ":1"),
        (&format!("{RELEASE} owner"), ":1", "EXISTS lock", ":0"),
        ("PUBLISH news hello", ":1", "EXISTS n", ":1"),
        ("FLUSHALL", "+OK", "EXISTS n", ":0"),
    ] {
        poll(&mut rig);
        assert_eq!(rig.ask(commands), replies);
        assert_eq!(rig.ask_directly(check), state, "{commands}");
    }
    assert_eq!(rig.cluster.replies(rig.leader, subscriber), "*3 $message $news $hello");
    // Writing the same value again still aborts a transaction that watches the key.
    let watcher = rig.cluster.client(rig.leader);
    rig.cluster.ask(rig.leader, watcher, "SET k v; WATCH k");
    poll(&mut rig);
    assert_eq!(rig.ask("SET k v"), "+OK");
    assert_eq!(rig.cluster.ask(rig.leader, watcher, "MULTI; GET k; EXEC"), "+OK +QUEUED *-1");
    rig.cluster.assert_equal();
}

#[test]
fn speculation_does_not_expire_a_key() {
    let mut rig = Rig::new();
    poll(&mut rig);
    rig.ask_directly("RPUSH jobs a; PEXPIRE jobs 20");
    // The leader's time mark is not chosen, although the leader can still confirm reads.
    rig.cluster.lose(|envelope| envelope.message.kind() == "accept");
    rig.cluster.wait(30);
    rig.send("RPOP jobs");
    rig.step();
    assert_eq!(rig.received, b"");
    rig.cluster.lose(|_| false);
    assert_eq!(rig.replies(), "$-1");
}

#[test]
fn cut_off_leader_does_not_report_an_empty_queue() {
    let mut rig = Rig::new();
    poll(&mut rig);
    rig.cluster.partition(rig.leader);
    rig.send("RPOP jobs");
    for _ in 0..3 {
        rig.step();
    }
    assert_eq!(rig.received, b"");
    rig.stalled = Some(rig.leader);
    rig.cluster.wait(1_000);
    let (leader, producer) = rig.cluster.client_of_leader();
    assert_eq!(rig.cluster.ask(leader, producer, "RPUSH jobs a"), ":1");
    assert_eq!(rig.replies(), "$a");
}

#[test]
fn commands_are_executed_once_if_the_connection_breaks_during_speculation() {
    for (commands, replies) in [
        ("RPOP empty; DEL n; INCR n; RPOP empty", "$-1 :0 :1 $-1"),
        ("MULTI; DEL n; EXEC; INCR n", "+OK +QUEUED *1 :0 :1"),
    ] {
        let cuts = (0..160).step_by(7).map(|bytes| (Direction::ToNode, bytes));
        for (direction, after_bytes) in cuts.chain((0..50).map(|it| (Direction::FromNode, it))) {
            let mut rig = Rig::new();
            poll(&mut rig);
            rig.break_after(direction, after_bytes);
            assert_eq!(rig.ask(commands), replies, "{direction:?} {after_bytes}");
            assert_eq!(rig.ask_directly("GET n"), "$1");
        }
    }
}
