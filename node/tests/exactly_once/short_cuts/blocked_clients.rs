//! The workload for early pops: direct clients and a gateway's clients block, and pushes arrive
//! while other writes are in flight.

use rand::Rng;

use super::Run;
use crate::exactly_once::early_pops::{hold_log, release_log};

const ROUNDS: usize = 200;
const ROUND_MS: u64 = 100;
const WORKERS: usize = 8;

/// `@` stands for the worker's number. All timeouts end late in a round, when no write is in flight.
const POPS: &[&str] = &[
    "BLPOP a 0.58",
    "BRPOP a 1.08",
    "BLPOP b 0.58",
    "BLPOP a b 0.58",
    "BLMPOP 0.58 2 a b LEFT COUNT 2",
    "BLMOVE a out@ LEFT LEFT 0.58",
    "BRPOPLPUSH b flag 0.58",
    "BZPOPMIN a 0.28",
    "BZPOPMIN z 0.28",
    "XREAD BLOCK 280 STREAMS b 0",
    "XREADGROUP GROUP g c BLOCK 280 STREAMS x >",
];
const ABORTED: &str = "MULTI; RPUSH a # #; LPUSH b #; EXEC";
/// The writes of an earlier batch. `#` stands for a new element.
const EARLIER: &[&str] = &[
    "PING",
    "SET a s",
    "SET b s",
    "DEL a b",
    "DEL a b",
    "DEL a b",
    "FLUSHDB",
    "SET t s; RENAME t a",
    "SWAPDB 0 1",
    "ZADD z 1 #",
    ABORTED,
    ABORTED,
];
const PUSHES: &[&str] = &[
    "RPUSH a #",
    "LPUSH a # #",
    "RPUSH b #",
    "RPUSH a #; RPUSH b #",
    "LPUSHX a #",
    "RPUSH a #; LPOP a",
    "RPUSH b #; DEL b; SET b s",
    "MULTI; RPUSH b #; RENAME b a; EXEC",
    "EVAL redis.call('RPUSH','a','#') 0; RPUSH b #",
    "SELECT 1; RPUSH a #; SELECT 0",
    "XADD b 1-* f #",
    "XADD x 1-* f #; XGROUP CREATE x g 0; RPUSH a #",
];

pub(super) fn run(run: &mut Run) {
    let leader = run.rig.leader;
    run.add_observers();
    for number in 0..WORKERS / 2 {
        run.rig.add_worker(["HELLO 2", "HELLO 3"][number % 2]);
    }
    let sockets = Vec::from_iter(run.rig.workers.keys().copied());
    let direct = [0; WORKERS / 2].map(|_| run.rig.cluster.client(leader));
    let (mut is_blocked, mut element) = ([false; WORKERS], 0);
    let mut fill = |lines: &str| {
        let mut next = || {
            element += 1;
            element.to_string()
        };
        String::from_iter(lines.chars().map(|it| if it == '#' { next() } else { it.into() }))
    };
    run.end_round(ROUND_MS);
    run.end_round(ROUND_MS);
    run.note_replies();
    for _ in 0..ROUNDS {
        let index = (leader + run.random.random_range(0..2)) % 3;
        let writers = [index, leader].map(|index| (index, run.rig.cluster.client(index)));
        let earlier = run.pick(EARLIER);
        let pushes = if run.random.random_ratio(1, 6) { ABORTED } else { run.pick(PUSHES) };
        for ((index, writer), lines) in writers.into_iter().zip([earlier, pushes]) {
            if lines == ABORTED {
                run.rig.cluster.send(index, writer, "WATCH flag; SET flag 1");
            }
        }
        for _ in 0..2 {
            let (number, pop) = (run.random.random_range(0..WORKERS), run.pick(POPS));
            if !std::mem::replace(&mut is_blocked[number], true) {
                let pop = pop.replace('@', &number.to_string());
                run.note(&format!("worker {number} sent"), &pop);
                match number.checked_sub(sockets.len()) {
                    Some(number) => run.rig.cluster.send(leader, direct[number], &pop),
                    None => run.rig.send_as(sockets[number], &pop),
                }
            }
            run.steps(2);
        }

        let blocked_count = run.rig.cluster.nodes[leader].data.blocked_count();
        let asleep_count = |run: &Run| {
            let clients = run.rig.cluster.nodes[leader].data.clients.table.iter();
            clients.filter(|(_, it)| it.connection.is_blocked).count()
        };
        hold_log(&mut run.rig.cluster);
        for ((index, writer), lines) in writers.into_iter().zip([earlier, pushes]) {
            let lines = fill(lines);
            run.note("sent", &lines);
            run.rig.cluster.send(index, writer, &lines);
            run.steps(1);
        }
        run.use_count += blocked_count - asleep_count(run);
        let count = run.rig.cluster.nodes[leader].data.blocked_count();
        run.note("blocked clients", &count.to_string());
        // If there is an element, `CLIENT UNBLOCK` races with the pop, and either may win.
        let operator = run.rig.cluster.client(leader);
        if pushes == ABORTED && !["SWAPDB 0 1", "ZADD z 1 #"].contains(&earlier) {
            let id = direct[run.random.random_range(0..direct.len())].0;
            run.rig.cluster.send(leader, operator, &format!("CLIENT UNBLOCK {id}"));
        }
        release_log(&mut run.rig.cluster);
        run.steps(8);
        run.rig.cluster.send(leader, operator, "LRANGE a 0 -1; LRANGE b 0 -1");
        run.end_round(ROUND_MS);

        for (number, socket) in sockets.iter().enumerate() {
            is_blocked[number] &= run.rig.workers[socket].is_empty();
        }
        run.note_replies();
        for (number, worker) in (sockets.len()..).zip(direct) {
            let replies = run.rig.cluster.replies(leader, worker);
            is_blocked[number] &= replies.is_empty();
            run.note(&format!("worker {number}"), &replies);
        }
        for (index, client) in writers.into_iter().chain([(leader, operator)]) {
            let replies = run.rig.cluster.replies(index, client);
            run.note("writer", &replies);
            run.rig.cluster.nodes[index].data.close(client);
        }
        // The pops of different keys are concurrent, so their order is open.
        for mut words in run.take_observations() {
            words.sort();
            run.note("observer", &words.join(" "));
        }
    }
    run.note_statistics();
}
