//! Tests of the commands that wait at a gateway while no node serves.

use paxos::Message;

use super::reroutes::rig::Rig;

/// Cuts all links between the nodes. They keep responding to the gateway.
fn lose_majority(rig: &mut Rig) {
    rig.cluster.lose(|_| true);
}

fn recover(rig: &mut Rig) -> String {
    rig.cluster.lose(|_| false);
    rig.run_ticks(20);
    rig.replies()
}

#[test]
pub(crate) fn write_that_waited_in_an_outage_never_starts() {
    for lines in ["INCR n", "GET n; INCR n", "MULTI; INCR n; EXEC", "EVAL redis.call('INCR','n') 0"]
    {
        let mut rig = Rig::new();
        lose_majority(&mut rig);
        rig.run_ticks(5);
        rig.send(lines);
        rig.run_ticks(10);
        assert!(!rig.is_closed, "{lines}");
        rig.run_ticks(10);
        assert!(rig.is_closed, "{lines}");
        assert_eq!(recover(&mut rig), "");
        assert_eq!(rig.ask_directly("GET n"), "$-1");
    }
}

/// The write reaches a leader that has lost its majority, before the gateway knows that.
#[test]
pub(crate) fn write_that_a_node_held_in_an_outage_never_starts() {
    let mut rig = Rig::new();
    lose_majority(&mut rig);
    rig.cluster.wait(500);
    rig.send("INCR n");
    rig.run_ticks(35);
    assert_eq!(recover(&mut rig), "");
    assert!(rig.is_closed);
    assert_eq!(rig.ask_directly("GET n"), "$-1");
}

#[test]
fn executed_write_gets_its_reply_after_an_outage_but_the_one_behind_it_never_starts() {
    for has_second in [false, true] {
        let mut rig = Rig::new();
        rig.send("INCR n");
        rig.execute_without_replies();
        if has_second {
            rig.send("INCR n");
        }
        rig.tick_without_nodes(100);
        assert_eq!(rig.replies(), ":1");
        assert_eq!(rig.is_closed, has_second);
        assert_eq!(rig.ask_directly("GET n"), "$1");
    }
}

#[test]
fn reads_and_blocked_commands_sit_out_an_outage() {
    let mut rig = Rig::new();
    rig.add_worker("BLPOP q 0");
    rig.run_ticks(5);
    lose_majority(&mut rig);
    rig.run_ticks(5);
    rig.send("GET n");
    rig.run_ticks(90);
    assert_eq!(recover(&mut rig), "$-1");
    assert_eq!(rig.ask("RPUSH q job"), ":1");
    assert!(rig.workers.values().all(|received| received.ends_with(b"job\r\n")));
}

#[test]
pub(crate) fn write_sits_out_a_slow_failover() {
    let mut rig = Rig::new();
    rig.cluster.lose_power(rig.leader);
    rig.stalled = Some(rig.leader);
    rig.cluster.lose(|it| matches!(it.message, Message::Prepare { .. }));
    rig.run_ticks(10);
    rig.send("INCR n");
    rig.run_ticks(80);
    assert_eq!(rig.replies(), "");
    assert_eq!(recover(&mut rig), ":1");
}
