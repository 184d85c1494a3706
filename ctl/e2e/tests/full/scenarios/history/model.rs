//! Compares the history with a model, for seeded random writes between faults. `HISTORY_SEED`
//! selects other writes and points.

use std::collections::BTreeMap;
use std::fs;

use e2e::binaries::{store_version, write_release};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde_json::Value;

use super::{Cluster, ask, effects, position, send, writes_in};
use crate::lab_harness::HEALTHY;
use crate::make_target::free_base_port;
use crate::run::from_backup::serve;

/// The first store version with `INCREX`.
const INCREX_VERSION: u32 = 4;
/// One round writes about 40 KB, and a node takes a snapshot every 4 MiB.
const PADDING_BYTES: usize = 40_000;

/// The elements of each list, whose names start with `l`, and the value of each other key.
type State = BTreeMap<String, Vec<String>>;

struct Model {
    rng: SmallRng,
    state: State,
    /// For each write that changed something: the state before it, and its effects.
    writes: Vec<(State, String)>,
    increment: &'static str,
}

impl Model {
    /// Applies a random request, and returns its commands.
    fn random_request(&mut self) -> Vec<String> {
        let (before, number) = (self.state.clone(), self.writes.len());
        let [string, list] =
            ["s", "l"].map(|kind| format!("{kind}{}", self.rng.random_range(0..6)));
        let state = &mut self.state;
        let commands = match self.rng.random_range(0..100) {
            0..20 => {
                state.insert(string.clone(), vec![number.to_string()]);
                vec![format!("SET {string} {number}")]
            }
            20..30 => {
                state.remove(&string);
                vec![format!("DEL {string}")]
            }
            30..50 => {
                let count = &mut state.entry("count".into()).or_insert(vec!["0".into()])[0];
                *count = (count.parse::<u64>().unwrap() + 1).to_string();
                vec![format!("{} count", self.increment)]
            }
            50..70 => {
                state.entry(list.clone()).or_default().push(number.to_string());
                vec![format!("RPUSH {list} {number}")]
            }
            70..85 => {
                state.entry(list.clone()).and_modify(|items| drop(items.remove(0)));
                state.retain(|_, items| !items.is_empty());
                vec![format!("LPOP {list}")]
            }
            85..92 => {
                state.remove(&list);
                state.insert(string.clone(), vec![number.to_string()]);
                let script =
                    format!("redis.call('DEL', '{list}') redis.call('SET', KEYS[1], ARGV[1])");
                vec![format!("EVAL \"{script}\" 1 {string} {number}")]
            }
            92..99 => {
                state.remove(&string);
                state.entry(list.clone()).or_default().push(number.to_string());
                let commands = [format!("DEL {string}"), format!("RPUSH {list} {number}")];
                [&["MULTI".to_owned()], &commands[..], &["EXEC".to_owned()]].concat()
            }
            _ if state.is_empty() => vec!["PING".to_owned()],
            _ => {
                state.clear();
                vec!["FLUSHALL".to_owned()]
            }
        };
        self.record(before);
        commands
    }

    fn record(&mut self, before: State) {
        let removed = before.keys().filter(|key| !self.state.contains_key(*key));
        let written = self.state.iter().filter(|(key, value)| before.get(*key) != Some(value));
        let removed = removed.map(|key| format!("removed {key}"));
        let effects =
            Vec::from_iter(removed.chain(written.map(|(key, _)| format!("written {key}"))));
        if !effects.is_empty() {
            self.writes.push((before, effects.join(", ")));
        }
    }

    /// Sends pipelines through `host`. Returns the index of a write in the middle, whose value
    /// contains `<INDEX>`.
    fn write(&mut self, cluster: &Cluster, host: &str, rounds: usize) -> usize {
        let (mut redis, mut middle) = (cluster.connect(host), 0);
        for round in 0..rounds {
            let (before, index) = (self.state.clone(), self.writes.len());
            middle = if round == rounds / 2 { index } else { middle };
            self.state.insert("pad".into(), vec![format!("<{index}>")]);
            self.record(before);
            let mut lines = vec![format!("SET pad <{index}>{}", "_".repeat(PADDING_BYTES))];
            for _ in 0..self.rng.random_range(1..6) {
                lines.extend(self.random_request());
            }
            send(&mut redis, &Vec::from_iter(lines.iter().map(String::as_str)));
        }
        middle
    }

    /// Checks the backup of the state before the write with this index.
    fn check(&self, cluster: &Cluster, listed: &[Value], index: usize) {
        cluster.backup("old.paxos", &format!("--before {}", position(&listed[index]))).expect(0);
        let port = free_base_port();
        let (_run, dir) = serve(&cluster.site.path(""), port);
        let password = fs::read_to_string(dir.join("password")).unwrap();
        let client = redis::Client::open(format!("redis://:{password}@127.0.0.1:{port}")).unwrap();
        let redis = &mut client.get_connection().unwrap();
        let mut state = State::new();
        for key in ask::<Vec<String>>(redis, "KEYS *") {
            let value = match key.starts_with('l') {
                true => ask(redis, &format!("LRANGE {key} 0 -1")),
                false => vec![ask::<String>(redis, &format!("GET {key}")).replace('_', "")],
            };
            state.insert(key, value);
        }
        assert_eq!(state, self.writes[index].0, "before {}", listed[index]);
    }
}

/// Changes a byte of the write with this index in a host's journal.
fn corrupt(cluster: &Cluster, host: &str, index: usize) {
    let script = format!(
        "grep -FabHo '<{index}>_' /var/lib/paxos/journal/segment-* | while IFS=: read -r file at _; do \
         printf X | dd bs=1 seek=$at conv=notrunc of=$file && echo changed; done"
    );
    assert!(cluster.site.lab.output(host, &script).unwrap().contains("changed"));
}

#[test]
#[ignore = "needs root"]
fn past_states_match_a_model_across_faults_and_an_upgrade() {
    let Some(cluster) = &Cluster::new("model", 3) else { return };
    let seed = std::env::var("HISTORY_SEED").map_or(120, |seed| seed.parse().unwrap());
    let rng = SmallRng::seed_from_u64(seed);
    let mut model = Model { rng, state: State::new(), writes: Vec::new(), increment: "INCR" };
    write_release(&cluster.binary, INCREX_VERSION - 1);
    cluster.ctl("up").expect(0);
    cluster.ctl("member lead n1").expect(0);
    let on_all_hosts = model.write(cluster, "n2", 100);

    // n3 misses so much that it needs a snapshot, and n1 loses its disk. Only n2 has this part.
    cluster.ctl("member lead n2").expect(0);
    cluster.ctl("stop -n n3 --yes").expect(0);
    let only_on_n2 = model.write(cluster, "n1", 100);
    model.write(cluster, "n1", 300);
    cluster.ctl("start").expect(0);
    cluster.site.ctl(&cluster.inventory, &HEALTHY).expect(0);
    cluster.site.lab.output("n3", "ls /var/lib/paxos/snapshots/history-gap-*").unwrap();
    cluster.ctl("stop -n n1 --yes").expect(0);
    cluster.site.lab.output("n1", "rm -r /var/lib/paxos/*").unwrap();
    cluster.ctl("member rebuild n1 --yes").expect(0);
    model.write(cluster, "n3", 50);

    write_release(&cluster.binary, store_version());
    cluster.ctl("up --yes").expect(0);
    let before_upgrade = model.write(cluster, "n1", 10);
    cluster.ctl("up --finish --yes").expect(0);
    model.increment = "INCREX";
    let after_upgrade = model.write(cluster, "n2", 10);
    corrupt(cluster, "n2", on_all_hosts);

    let listed = cluster.writes("");
    let expected = Vec::from_iter(model.writes.iter().map(|(_, effects)| effects.clone()));
    assert_eq!(Vec::from_iter(listed.iter().map(effects)), expected);
    let count = listed.len();
    let random = [(); 6].map(|()| model.rng.random_range(0..count));
    for index in [0, on_all_hosts + 1, before_upgrade, count - 1].into_iter().chain(random) {
        model.check(cluster, &listed, index);
    }

    // Now no host has this write. Points after it need a later snapshot.
    corrupt(cluster, "n2", only_on_n2);
    let lost =
        cluster.backup("old.paxos", &format!("--before {}", position(&listed[only_on_n2 + 1])));
    lost.expect(7).prints("no host can supply slot").prints("nearest points that can be rebuilt");
    assert!(!cluster.site.path("old.paxos").exists());
    let partial = cluster.ctl("history -o json").expect(9).prints("the list is incomplete");
    let partial = writes_in(&partial);
    assert!(partial.iter().all(|write| listed.contains(write)) && partial.last() == listed.last());
    for index in [only_on_n2 - 20, after_upgrade] {
        model.check(cluster, &listed, index);
    }
}
