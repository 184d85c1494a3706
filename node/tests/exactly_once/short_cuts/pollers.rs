//! The workload for speculation: a gateway's client polls, and then sends writes that may or may not
//! have an effect.

use rand::Rng;
use store::UserChange;

use super::Run;
use crate::exactly_once::speculation::next_slot;
use crate::exactly_once::users;

const ROUNDS: usize = 120;
const ROUND_MS: u64 = 200;

/// Scripts round times, because a short cut changes them by a few milliseconds.
const COMMANDS: &[&str] = &[
    "SET k v NX",
    "SET k w XX GET",
    "SET k v NX PX 500",
    "GETDEL k",
    "GETEX k PERSIST",
    "PEXPIRE k 300 NX",
    "INCR k",
    "INCRBY n 0",
    "DEL k",
    "RENAMENX k n",
    "COPY n k",
    "LPUSHX l a",
    "RPUSH l a",
    "RPOP l 2",
    "LMOVE l k LEFT LEFT",
    "LREM l 0 b",
    "LTRIM l 0 -1",
    "SADD s a",
    "SPOP s",
    "SINTERSTORE none s none",
    "ZADD z NX 1 a",
    "ZPOPMIN z",
    "ZPOPMAX none",
    "ZMPOP 1 none MIN",
    "LPOP none",
    "LMPOP 2 none l LEFT",
    "RPOPLPUSH none l",
    "RPUSHX none a",
    "LINSERT none BEFORE a b",
    "SPOP none",
    "SMOVE none s a",
    "SET none v XX",
    "GETDEL none",
    "HGETDEL none FIELDS 1 f",
    "HSETNX h f v",
    "HPEXPIRE h 300 NX FIELDS 1 f",
    "PFADD p a",
    "XGROUP CREATE x g 0 MKSTREAM",
    "XREADGROUP GROUP g c STREAMS x >",
    "XAUTOCLAIM x g d 100000 0",
    "XACK x g 1-1",
    "EVAL return\t#redis.call('XADD','x','NOMKSTREAM','MAXLEN',0,'*','f','v') 0",
    "EVAL return\tmath.floor((redis.call('XINFO','CONSUMERS','x','g')[1][6]+100)/200) 0",
    "EVAL return\tmath.floor(redis.call('PTTL','k')/200) 0",
    "EVAL return\tmath.floor(redis.call('TIME')[2]/200000) 0",
    "EVAL return\tredis.call('GET','k') 0",
    "EVAL redis.call('SET','t',1)return\tredis.call('DEL','t') 0",
    "EVAL return\tredis.error_reply('MINE') 0",
    "EVALSHA 930269f31393d0be681588b6ab08dccee7d6bb67 0",
    "SCRIPT LOAD return(1)",
    "SCRIPT FLUSH",
    "PUBLISH news hello",
    "SPUBLISH nobody hello",
    "MULTI; GET k; RPOP l; EXEC",
    "MULTI; SETNX k v; INCR l; EXEC",
    "DEL none; GET k; EXISTS l s z h",
    "SELECT 1; FLUSHDB; SELECT 0",
    "CLIENT REPLY SKIP; SETNX k v",
];

pub(super) fn run(run: &mut Run) {
    let leader = run.rig.leader;
    users::change(&mut run.rig.cluster, leader, users::addition(1, users::ALL));
    run.rig.ask(&format!("AUTH app {}", users::password(1)));
    let is_tracking = run.seed % 3 == 1;
    if is_tracking {
        run.rig.ask("HELLO 3; CLIENT TRACKING ON");
    }
    run.add_observers();
    let watcher = run.rig.cluster.client(leader);
    run.end_round(ROUND_MS);
    for round in 0..ROUNDS {
        // New rules would disconnect a tracking client.
        if round == ROUNDS - 40 && !is_tracking {
            let rules = UserChange::SetRules("~empty ~k ~l &* +@all -getdel".to_owned());
            users::change(&mut run.rig.cluster, leader, rules);
            run.end_round(ROUND_MS);
        }
        if round == ROUNDS - 20 {
            (0..3).for_each(|index| run.rig.cluster.set_full(index, true));
            run.end_round(15 * ROUND_MS);
        }
        run.rig.cluster.send(leader, watcher, "WATCH k l s z h x");
        for _ in 0..16 {
            run.rig.send("RPOP empty");
            run.steps(2);
        }
        let count = run.random.random_range(1..=2);
        let lines = Vec::from_iter((0..count).map(|_| run.pick(COMMANDS))).join("; ");
        run.note("sent", &lines);
        run.steps(1);
        let (slot, received_bytes) = (next_slot(&run.rig), run.rig.received.len());
        run.rig.send(&lines);
        run.steps(3);
        let reply = &run.rig.received[received_bytes..];
        let is_executed = reply.first().is_some_and(|it| !b"+-".contains(it));
        run.use_count += usize::from(is_executed && next_slot(&run.rig) == slot);
        run.steps(6);
        run.rig.cluster.send(leader, watcher, "MULTI; DBSIZE; EXEC");
        run.end_round(ROUND_MS);

        run.note_replies();
        let replies = run.rig.cluster.replies(leader, watcher);
        run.note("watcher", &replies);
        for words in run.take_observations() {
            run.note("observer", &words.join(" "));
        }
    }
    run.note_statistics();
}
