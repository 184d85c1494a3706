//! The workload for multicast: subscribers of two users and both protocols send commands between
//! messages, while their multicast connections lag.

use gateway_core::Socket;
use rand::Rng;

use super::Run;
use crate::exactly_once::reroutes::rig::Rig;
use crate::exactly_once::users;

const ROUNDS: usize = 60;
const ROUND_MS: u64 = 200;
const SUBSCRIBERS_PER_GROUP: usize = 4;

const COMMANDS: &[&str] = &[
    "PING",
    "SUBSCRIBE sport",
    "UNSUBSCRIBE sport",
    "PSUBSCRIBE n* *",
    "PUNSUBSCRIBE",
    "SSUBSCRIBE shard",
    "SUNSUBSCRIBE",
    "UNSUBSCRIBE; SUBSCRIBE news",
    "GET k",
    "PUBLISH news own",
];
/// `#` stands for a payload.
const WRITES: &[&str] = &[
    "PUBLISH news #",
    "PUBLISH sport #; PUBLISH news #",
    "SPUBLISH shard #",
    "MULTI; PUBLISH news #; SET k #; PUBLISH sport #; EXEC",
];

/// Returns how much output the leader holds for these upstream connections.
fn unsent_bytes(rig: &Rig, sockets: &[Socket]) -> usize {
    let table = &rig.cluster.nodes[rig.leader].data.clients.table;
    let open = rig.upstreams().into_iter().filter(|it| sockets.contains(it));
    open.filter_map(|it| table.get(rig.client_id(it))).map(|it| it.reply_bytes()).sum()
}

pub(super) fn run(run: &mut Run) {
    let leader = run.rig.leader;
    run.rig.delays_multicasts = !run.is_on;
    users::change(&mut run.rig.cluster, leader, users::addition(1, "~* &news &shard +@all"));
    run.rig.ask_directly("CONFIG SET notify-keyspace-events KEA");
    let known = run.rig.upstreams().len();
    for login in ["HELLO 2", "HELLO 3", &format!("AUTH app {}", users::password(1))] {
        for _ in 0..SUBSCRIBERS_PER_GROUP {
            run.rig.add_worker(&format!("{login}; SUBSCRIBE news"));
        }
    }
    run.rig.run_ticks(3);
    let sockets = Vec::from_iter(run.rig.workers.keys().copied());
    let upstreams = run.rig.upstreams().split_off(known);
    for round in 0..ROUNDS {
        let multicasts = run.rig.multicasts.clone();
        let bytes_before = unsent_bytes(&run.rig, &multicasts);
        run.rig.delayed.clone_from(&multicasts);
        for turn in 0..3 {
            let is_long = run.random.random_ratio(1, 12);
            let payload = format!("{round}.{turn}{}", "v".repeat(if is_long { 20_000 } else { 0 }));
            let writes = run.pick(WRITES).replace('#', &payload);
            let counts = run.rig.ask_directly(&format!("{writes}; PUBSUB NUMSUB news sport"));
            run.note("publisher", &counts);
            let socket = sockets[run.random.random_range(0..sockets.len())];
            // A write waits for earlier replies, so it would race with the next turn's messages.
            let command = run.pick(&COMMANDS[..COMMANDS.len() - usize::from(turn < 2)]);
            run.rig.send_as(socket, command);
            run.steps(4);
        }
        run.use_count += usize::from(unsent_bytes(&run.rig, &multicasts) > bytes_before);
        if run.is_on {
            run.rig.delayed.clear();
        }
        run.steps(2);
        if round == ROUNDS / 2 {
            run.rig.kill(upstreams[run.random.random_range(0..upstreams.len())]);
        }
        if round == ROUNDS - 10 {
            let rules = store::UserChange::SetRules("~* &shard +@all".to_owned());
            users::change(&mut run.rig.cluster, leader, rules);
        }
        run.end_round(ROUND_MS);
        run.note_replies();
        let listed = run.rig.ask_directly("CLIENT LIST TYPE pubsub; PUBSUB NUMPAT");
        run.note("operator", &listed);
    }
}
