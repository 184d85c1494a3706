//! Tests that a random outcome keeps its probability, although a node may discard an attempt and
//! run the command again.

use config::Behaviour;

use super::cluster::{Cluster, as_text};
use super::reroutes::rig::Rig;
use super::speculation::{next_slot, poll};

const CALLS: usize = 200;
/// Too little work for a dry run to matter, but too much for a short read.
const READ_LOOPS: u32 = 100_000;
/// Too much work for a write without a dry run.
const WRITE_LOOPS: u32 = 200_000;

/// Returns a script that takes a long branch and returns 7 with a probability of one half.
fn coin(command: &str, loops: u32) -> String {
    format!("{command} if\tmath.random()<.5\tthen\tfor\ti=1,{loops}\tdo\tend\treturn\t7\tend 0")
}

/// A second draw would leave a quarter.
#[track_caller]
fn assert_half(count: usize, context: &str) {
    assert!((80..=120).contains(&count), "{count} of {CALLS} calls: {context}");
}

fn ask_briefly(rig: &mut Rig, lines: &str) -> String {
    rig.send(lines);
    rig.await_bytes(1);
    as_text(std::mem::take(&mut rig.received))
}

#[test]
pub(crate) fn rare_write_of_a_polling_script_keeps_its_probability() {
    let mut rig = Rig::new();
    rig.ask_directly("SADD s 0 1; HSET h 0 x 1 x; ZADD z 0 0 0 1; SELECT 1; MSET 0 x 1 x");
    let draws = [
        "math.random(0,1)",
        "redis.call('SRANDMEMBER','s')",
        "redis.call('HRANDFIELD','h',1)[1]",
        "redis.call('ZRANDMEMBER','z',-1)[1]",
        "redis.call('SELECT',1)and(redis.call('RANDOMKEY'))",
    ];
    let script =
        |draw| format!("EVAL if({draw})+0==1\tthen\treturn\tredis.call('PUBLISH','c',1)end 0");
    // A script's first call has an effect, because it caches the script.
    rig.ask_directly(&draws.map(script).join("; "));
    let mut count = 0;
    for draw in draws.iter().cycle().take(CALLS) {
        poll(&mut rig);
        count += usize::from(ask_briefly(&mut rig, &script(draw)) == ":0");
    }
    assert_half(count, "all sources");

    for draw in draws.into_iter().chain(["redis.call('TIME')"]) {
        let script = format!("EVAL return({draw}) 0");
        rig.ask_directly(&script);
        poll(&mut rig);
        let slot = next_slot(&rig);
        ask_briefly(&mut rig, &script);
        assert_eq!(next_slot(&rig), slot + 1, "{draw} was answered without a log entry");
    }
}

#[test]
pub(crate) fn long_branch_of_a_read_keeps_its_probability() {
    let (mut cluster, leader, client) = Cluster::with_client(3);
    let script = coin("EVAL_RO", READ_LOOPS);
    assert_half((0..CALLS).filter(|_| cluster.ask(leader, client, &script) == ":7").count(), "");
}

#[test]
#[ignore = "slow"]
pub(crate) fn long_branch_keeps_its_probability_if_a_gateway_resends_it() {
    let write = coin("EVAL", WRITE_LOOPS);
    for (own, neighbor) in
        [("DEL k".to_owned(), write.clone()), ("DEL k".to_owned(), format!("MULTI; {write}; EXEC"))]
    {
        let mut rig = Rig::with(Behaviour { steps_max: 500_000, ..Behaviour::default() });
        rig.add_worker("PING");
        rig.run_ticks(1);
        let mut count = 0;
        for _ in 0..CALLS {
            rig.send(&own);
            rig.send_as_workers(&neighbor);
            for _ in 0..6 {
                rig.step();
            }
            let received = rig.workers.values_mut().next().unwrap();
            count += usize::from(as_text(std::mem::take(received)).ends_with(":7"));
        }
        assert!(rig.shared_count() > CALLS as u64, "{neighbor}");
        assert_half(count, &neighbor);
    }

    // The node estimates a read with the seed 0. Only the short branch lets it join a chunk.
    let mut rig = Rig::new();
    let read = coin("EVAL_RO", READ_LOOPS);
    for read in [read.replace('<', ">"), read] {
        let lines = format!("INCR n; {read}");
        assert_half(
            (0..CALLS).filter(|_| ask_briefly(&mut rig, &lines).ends_with(" :7")).count(),
            &read,
        );
    }
}
