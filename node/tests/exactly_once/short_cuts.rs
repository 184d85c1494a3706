//! Differential tests of the short cuts: speculation, early pops and multicast. Each runs a seeded
//! workload with its short cut forced on and forced off, and compares everything that clients see.
//!
//! A workload is a series of *rounds* of equal length. Clients must see the same after each round,
//! so a short cut may change only how fast they see it. `chance.rs` covers random outcomes.

mod blocked_clients;
mod pollers;
mod subscribers;

use node::Rule;
use node::data::clients::ClientId;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::cluster::as_text;
use super::reroutes::rig::Rig;

/// One execution of a workload.
struct Run {
    rig: Rig,
    random: SmallRng,
    seed: u64,
    is_on: bool,
    /// What the clients have sent and seen.
    transcript: Vec<String>,
    /// How often the short cut was seen to be used.
    use_count: usize,
    /// Clients that only listen, each with the index of its node.
    observers: Vec<(usize, ClientId)>,
}

impl Run {
    fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices[self.random.random_range(0..choices.len())]
    }

    fn now_ms(&self) -> u64 {
        self.rig.cluster.now(0).mono_us / 1_000
    }

    fn steps(&mut self, count: usize) {
        for _ in 0..count {
            self.rig.step();
        }
    }

    /// Runs until the time is a multiple of `round_ms`.
    fn end_round(&mut self, round_ms: u64) {
        self.rig.step();
        while !self.now_ms().is_multiple_of(round_ms) {
            self.rig.step();
        }
    }

    fn note(&mut self, who: &str, text: &str) {
        self.transcript.push(format!("{who}: {text}"));
    }

    /// Adds a `MONITOR` on the leader and on a follower, a subscriber of all channels and keyspace
    /// events, and a client that tracks all keys.
    fn add_observers(&mut self) {
        let leader = self.rig.leader;
        for (index, lines) in [
            (leader, "CONFIG SET notify-keyspace-events KEA; PSUBSCRIBE *"),
            (leader, "HELLO 3; CLIENT TRACKING ON BCAST"),
            (leader, "MONITOR"),
            ((leader + 1) % 3, "MONITOR"),
        ] {
            let client = self.rig.cluster.client(index);
            let replies = self.rig.cluster.ask(index, client, lines);
            assert!(!replies.contains("-ERR"), "{replies}");
            self.observers.push((index, client));
        }
    }

    /// Notes what the gateway's clients have received.
    fn note_replies(&mut self) {
        let mut received = vec![std::mem::take(&mut self.rig.received)];
        received.extend(self.rig.workers.values_mut().map(std::mem::take));
        for (number, bytes) in received.into_iter().enumerate() {
            self.note(&format!("client {number}"), &as_text(bytes));
        }
    }

    /// Returns the words that each observer has received, without the timestamps of `MONITOR`.
    fn take_observations(&mut self) -> Vec<Vec<String>> {
        let words = |&(index, client): &(usize, ClientId)| {
            let text = self.rig.cluster.replies(index, client);
            text.split(' ').filter(|it| !it.starts_with("+17")).map(str::to_owned).collect()
        };
        self.observers.iter().map(words).collect()
    }

    fn note_statistics(&mut self) {
        for index in 0..3 {
            let client = self.rig.cluster.client(index);
            let info = "INFO commandstats errorstats";
            self.rig.cluster.send(index, client, info);
            let table = &mut self.rig.cluster.nodes[index].data.clients.table;
            let text = String::from_utf8(table.get_mut(client).unwrap().take_replies()).unwrap();
            assert!(text.contains("cmdstat_"), "{text}");
            for line in text.lines().skip(1) {
                self.note(&format!("node {index}"), line);
            }
        }
    }
}

/// Breaking `switch` turns the short cut off. Without it, the workload does that.
fn compare(workload: fn(&mut Run), switch: Option<Rule>, seeds: u64, use_count_min: usize) {
    let broken = node::broken_rules();
    for seed in 0..seeds {
        let [on, off] = [true, false].map(|is_on| {
            node::break_rules(&Vec::from_iter(
                broken.iter().copied().chain(switch.filter(|_| !is_on)),
            ));
            let mut run = Run {
                rig: Rig::new(),
                random: SmallRng::seed_from_u64(seed),
                seed,
                is_on,
                transcript: Vec::new(),
                use_count: 0,
                observers: Vec::new(),
            };
            workload(&mut run);
            node::break_rules(&broken);
            run
        });
        for (index, (with, without)) in on.transcript.iter().zip(&off.transcript).enumerate() {
            let before = &on.transcript[index.saturating_sub(40)..index];
            assert_eq!(with, without, "seed {seed}, after {before:#?}");
        }
        assert_eq!(on.transcript.len(), off.transcript.len(), "seed {seed}");
        assert!(on.use_count >= use_count_min, "seed {seed}: used {} times", on.use_count);
        assert_eq!(off.use_count, 0, "seed {seed}");
    }
}

#[test]
pub(crate) fn speculation_changes_nothing_that_clients_see() {
    compare(pollers::run, Some(Rule::IdleChunksStartSpeculation), 3, 20);
}

#[test]
pub(crate) fn early_pops_change_nothing_that_clients_see() {
    compare(blocked_clients::run, Some(Rule::PushStartsEarlyPops), 3, 20);
}

#[test]
pub(crate) fn multicast_changes_nothing_that_clients_see() {
    compare(subscribers::run, None, 2, 20);
}
