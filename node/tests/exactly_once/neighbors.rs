//! Tests that a long request or reply through a gateway affects neither other clients nor the same
//! application's later writes.

use config::Behaviour;
use store::commands::shareable_names;

use super::reroutes::rig::{Direction, Rig};

/// A script that needs more steps than it gets on its first attempt in the log.
pub(super) const LONG: &str = "EVAL for\ti=1,1e6\tdo\tend\treturn(redis.call('INCR','n')) 0";

pub(super) fn few_steps() -> Behaviour {
    Behaviour { steps_max: 1_000_000, ..Behaviour::default() }
}

/// Returns a rig whose two clients have a shared upstream connection for writes.
pub(super) fn with_shared_upstream(behaviour: Behaviour) -> Rig {
    let mut rig = Rig::with(behaviour);
    for _ in 0..3 {
        rig.ask_both("DEL nothing", "DEL nothing");
    }
    assert!(rig.shared_count() > 0);
    rig
}

#[test]
#[ignore = "slow"]
pub(crate) fn neighbor_of_a_postponed_write_is_executed_once_without_settling() {
    for (first, second) in [(LONG, "INCR m"), ("INCR m", LONG)] {
        let mut rig = with_shared_upstream(few_steps());
        assert_eq!(rig.ask_both(first, second), [":1", ":1"]);
        assert_eq!(rig.ask_directly("GET n; GET m"), "$1 $1");
        assert_eq!(rig.settled_count, 0);
    }

    // This script loops until the neighbor's write has been executed. Once it has, the script is
    // short, so the store would no longer end the retried chunk after it.
    let mut rig = with_shared_upstream(few_steps());
    rig.cluster.holds_tasks = true;
    rig.send("EVAL repeat\tuntil(redis.call('GET','m'))return(7) 0");
    rig.send_as_neighbor("INCR m");
    assert_eq!(rig.replies(), "");
    rig.cluster.holds_tasks = false;
    assert_eq!(rig.replies(), ":7");
    assert_eq!(rig.ask_directly("GET m"), "$1");
}

#[test]
pub(crate) fn long_read_does_not_delay_the_neighbor() {
    let mut rig = Rig::new();
    let members = Vec::from_iter((0..10_000).map(|number| format!("m{number}"))).join(" ");
    rig.ask_directly(&format!("SADD many {members}; RPUSH few a b"));
    for _ in 0..3 {
        assert_eq!(rig.ask_both("LRANGE few 0 0", "LRANGE few 1 1"), ["*1 $a", "*1 $b"]);
    }
    assert!(rig.shared_count() > 0, "short reads of collections share a connection");
    // The long read never finishes.
    rig.cluster.holds_tasks = true;
    assert_eq!(rig.ask_both("SINTERCARD 2 many many", "LRANGE few 1 1"), ["", "*1 $b"]);
}

#[test]
fn read_only_scripts_do_not_use_a_shared_upstream() {
    for name in ["eval_ro", "evalsha_ro", "fcall_ro"] {
        assert!(!shareable_names().contains(&name.to_owned()), "{name}");
    }
}

#[test]
fn client_name_does_not_make_an_upstream_shared() {
    let mut rig = Rig::with(few_steps());
    rig.ask("CLIENT SETNAME gateway-shared");
    assert_eq!(rig.ask(&format!("{LONG}; INCR n")), ":1 :2");
    assert_eq!(rig.settled_count, 0);
}

#[test]
pub(crate) fn reply_too_large_to_retain_does_not_affect_the_neighbor() {
    const HUGE: &str =
        "EVAL redis.call('INCR','n')local\tv=redis.call('GET','v')return{v,v,v,v,v,v,v,v} 0";
    for (first, second, expected) in [(HUGE, "LPOP q", ["", "$a"]), ("LPOP q", HUGE, ["$a", ""])] {
        // An empty store counts as 1 MiB, which leaves about 1.4 MB for a 2.4 MB reply.
        let mut rig = with_shared_upstream(Behaviour {
            store_bytes_max: 2 << 20,
            clients_bytes_max: 2 << 20,
            ..Behaviour::default()
        });
        assert_eq!(rig.ask_directly("RPUSH q a b; SETRANGE v 299999 x"), ":2 :300000");
        rig.break_after(Direction::FromNode, 0);
        let replies = rig.ask_both(first, second);
        assert!(replies == expected, "{:.80}, {:.80}", replies[0], replies[1]);
        assert_eq!(rig.ask_directly("GET n; LLEN q"), "$1 :1");
    }
}

#[test]
#[ignore = "slow"]
pub(crate) fn postponed_write_is_void_if_its_client_has_disconnected() {
    let pipeline = vec![format!("SET n {}", "7".repeat(100_000)); 12].join("; ");
    for following in ["", "QUIT", &pipeline] {
        for is_shared in [false, true] {
            let mut rig = with_shared_upstream(few_steps());
            rig.cluster.holds_tasks = true;
            rig.send(LONG);
            if is_shared {
                rig.send_as_neighbor("INCR m");
            }
            assert_eq!(rig.replies(), "");
            assert_eq!(rig.ask_directly("GET m"), if is_shared { "$1" } else { "$-1" });
            if !following.is_empty() {
                rig.send(following);
            }
            if following == pipeline {
                assert_eq!(rig.replies(), "");
            }
            rig.hang_up_after_input();
            rig.step();
            rig.add_worker("SET n 100");
            rig.replies();
            rig.cluster.holds_tasks = false;
            rig.replies();
            assert!(rig.ask_directly("GET n") == "$100", "{following:.9}, is_shared: {is_shared}");
            assert!(rig.is_closed);
        }
    }
}

#[test]
fn half_closed_client_gets_its_writes_executed_and_its_replies() {
    for (first, ticks) in [("INCR n", 0), ("INCR n", 2), (LONG, 0)] {
        let mut rig = Rig::with(few_steps());
        rig.send(&format!("{first}; PING; INCR n; QUIT"));
        rig.tick_without_nodes(ticks);
        rig.hang_up();
        assert_eq!(rig.replies(), ":1 +PONG :2 +OK", "{first}, after {ticks} ticks");
    }
}

#[test]
pub(crate) fn bulk_load_after_a_long_script_survives_a_half_close() {
    let load = vec![format!("SET v {}", "7".repeat(100_000)); 12].join("; ");
    let mut rig = Rig::with(few_steps());
    rig.cluster.holds_tasks = true;
    rig.send(&format!("{LONG}; {load}"));
    rig.hang_up_after_input();
    rig.tick_without_nodes(2);
    assert_eq!(rig.replies(), "");
    rig.cluster.holds_tasks = false;
    assert_eq!(rig.replies(), format!(":1{}", " +OK".repeat(12)));
}
