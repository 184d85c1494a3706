//! Tests that a request that turns out to be long or endless does not stall the stores and is
//! executed at most once.

use config::Behaviour;

use super::cluster::Cluster;
use super::reroutes::rig::{Direction, Rig};
use super::waiting::run_commands;

/// A script that counts its calls and then loops for the number of iterations in its argument.
const SCRIPT: &str = "EVAL local\tn=redis.call('INCR','n')for\ti=1,ARGV[1]+0\tdo\tend\treturn\tn 0";
/// A loop count that exceeds a write's initial step budget, so the write needs a dry run first.
const LONG: u32 = 1_000_000;

fn behaviour() -> Behaviour {
    Behaviour { steps_max: 1_000_000, ..Behaviour::default() }
}

/// Returns a rig whose stores have cached the script.
fn rig() -> Rig {
    let mut rig = Rig::with(behaviour());
    assert_eq!(rig.ask(&format!("{SCRIPT} 1; DEL n")), ":1 :1");
    rig
}

/// Returns how many times a request exhausted its step budget while being applied from the log. The
/// count comes from a follower's `failed_calls`, which includes no other failures.
fn stop_count(cluster: &mut Cluster, leader: usize) -> u64 {
    cluster.wait(200);
    let info = run_commands(cluster, (leader + 1) % 3, "INFO commandstats");
    let counts = info.split([' ', ',']).filter_map(|field| field.strip_prefix("failed_calls="));
    counts.map(|count| count.parse::<u64>().unwrap()).sum()
}

#[test]
#[ignore = "slow"]
pub(crate) fn endless_write_through_a_gateway_never_gets_the_full_step_budget_in_the_log() {
    let mut rig = rig();
    let members = String::from_iter((0..2_000).map(|number| format!(" m{number}")));
    rig.ask(&format!("SADD s{members}"));
    for lines in [
        format!("{SCRIPT} 1e18"),
        format!("DEL k; {SCRIPT} 2e18"),
        format!("MULTI; {SCRIPT} 3e18; EXEC"),
        format!("ZUNIONSTORE z 2000{}", " s".repeat(2_000)),
    ] {
        let replies = rig.ask(&format!("{lines}; GET n"));
        assert!(replies.contains("it ran too long") && replies.ends_with("$-1"), "{replies}");
    }
    assert_eq!(stop_count(&mut rig.cluster, rig.leader), 0);
    rig.cluster.assert_equal();
}

#[test]
fn pipeline_of_different_scripts_needs_few_entries() {
    let mut rig = Rig::new();
    let slot = rig.cluster.nodes[rig.leader].first_unapplied();
    let scripts = Vec::from_iter((0..200).map(|number| format!("EVAL return({number}) 0")));
    assert!(rig.ask(&scripts.join("; ")).ends_with(":198 :199"));
    let count = rig.cluster.nodes[rig.leader].first_unapplied().0 - slot.0;
    assert!(count <= 10, "{count} entries");
}

#[test]
pub(crate) fn postponed_write_is_executed_once_and_in_order() {
    let mut rig = rig();
    assert_eq!(
        rig.ask(&format!("{SCRIPT} {LONG}; INCR n; {SCRIPT} {LONG}.0; GET n")),
        ":1 :2 :3 $3"
    );
    rig.ask("WATCH n");
    let replies = rig.ask(&format!("MULTI; PING; {SCRIPT} {LONG}; EXEC"));
    assert_eq!(replies, "+OK +QUEUED +QUEUED *2 +PONG :4");
    rig.cluster.assert_equal();
}

#[test]
#[ignore = "slow"]
fn postponed_write_is_executed_once_whenever_its_node_fails() {
    for step_count in 0..6 {
        let mut rig = rig();
        rig.break_after(Direction::FromNode, 0);
        rig.send(&format!("{SCRIPT} {LONG}; INCR n"));
        for _ in 0..step_count {
            rig.step();
        }
        rig.stalled = Some(rig.leader);
        assert_eq!(rig.replies(), ":1 :2");
        rig.stalled = None;
        assert_eq!(rig.ask("GET n"), "$2");
    }
}

#[test]
#[ignore = "slow"]
pub(crate) fn write_after_a_postponed_write_in_the_same_entry_gets_fewer_steps() {
    let is_postponed = |loops_before: &str, loops: u32| {
        let mut rig = rig();
        rig.ask_both("DEL k; DEL k", "DEL k; DEL k");
        let slot = rig.cluster.nodes[rig.leader].first_unapplied();
        // The rig delivers the neighbor's bytes last, so the first argument becomes the second
        // write in the entry.
        let [second, _] =
            rig.ask_both(&format!("{SCRIPT} {loops}"), &format!("{SCRIPT} {loops_before}"));
        assert!(second.starts_with(':'), "{second}");
        rig.cluster.nodes[rig.leader].first_unapplied() > slot.next()
    };
    let mut lengths = (0..LONG).step_by(100_000).rev();
    let longest = lengths.find(|loops| !is_postponed("1", *loops)).unwrap();
    assert!(is_postponed("1", LONG) && is_postponed("1e18", longest), "{longest} loops");
}

#[test]
#[ignore = "slow"]
pub(crate) fn long_random_branch_of_a_script_keeps_its_probability() {
    let mut rig = rig();
    let script =
        format!("EVAL if\tmath.random()<.5\tthen\tfor\ti=1,{LONG}\tdo\tend\treturn\t7\tend 0");
    for before in ["", "DEL k; "] {
        let is_long = |call: &u32| rig.ask(&format!("{before}{script} {call}")).ends_with(":7");
        let count = (0..100).filter(is_long).count();
        assert!((38..=62).contains(&count), "{count} of 100 calls were long");
    }
}
