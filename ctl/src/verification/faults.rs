//! The faults injected by `paxosctl run --chaos` and the `nemesis` test: their names, their order,
//! and the network links that each partition cuts. All results depend only on the arguments and the
//! random seed.

use std::collections::BTreeSet;

use rand::rngs::SmallRng;
use rand::seq::SliceRandom;

/// The offset of the first record group in a journal segment. [`Fault::DamagedDisk`] corrupts the
/// byte at this offset.
pub const FIRST_GROUP_OFFSET: u64 = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    KillLeader,
    KillFollower,
    KillAll,
    PauseLeader,
    PauseFollower,
    LeaderInMinority,
    LeaderInMajority,
    Halves,
    Ring,
    Bridge,
    LeaderDeaf,
    LeaderMute,
    LeaderSilent,
    Loss,
    FullLeader,
    FullAll,
    SlowLeader,
    SlowFollower,
    /// Corrupts a journal segment. Do not rename this variant, because `-o json` prints variant
    /// names.
    DamagedDisk,
    Clock,
    Transfer,
    Grow,
    Shrink,
    RemoveLeader,
    Replace,
}

impl Fault {
    pub const ALL: [Fault; 25] = [
        Fault::KillLeader,
        Fault::KillFollower,
        Fault::KillAll,
        Fault::PauseLeader,
        Fault::PauseFollower,
        Fault::LeaderInMinority,
        Fault::LeaderInMajority,
        Fault::Halves,
        Fault::Ring,
        Fault::Bridge,
        Fault::LeaderDeaf,
        Fault::LeaderMute,
        Fault::LeaderSilent,
        Fault::Loss,
        Fault::FullLeader,
        Fault::FullAll,
        Fault::SlowLeader,
        Fault::SlowFollower,
        Fault::DamagedDisk,
        Fault::Clock,
        Fault::Transfer,
        Fault::Grow,
        Fault::Shrink,
        Fault::RemoveLeader,
        Fault::Replace,
    ];
}

/// Picks faults in random order, like a shuffled deck: every fault is drawn once before any is
/// repeated.
#[derive(Clone, Debug)]
pub struct Deck {
    all: &'static [Fault],
    remaining: Vec<Fault>,
}

impl Deck {
    pub fn new(all: &'static [Fault]) -> Deck {
        assert!(!all.is_empty(), "a deck needs at least one fault");
        Deck { all, remaining: Vec::new() }
    }

    pub fn draw(&mut self, rng: &mut SmallRng) -> Fault {
        if self.remaining.is_empty() {
            self.remaining = self.all.to_vec();
            self.remaining.shuffle(rng);
        }
        self.remaining.pop().expect("the deck was filled")
    }
}

/// The network links that are cut. Each entry is one direction: (sender, receiver).
pub type Links = BTreeSet<(u32, u32)>;

/// Returns both directions of every link between two nodes for which `is_separated` is true.
/// `is_separated` receives the indexes of the two nodes in `nodes`.
pub fn links(nodes: &[u32], is_separated: impl Fn(usize, usize) -> bool) -> Links {
    let mut links = Links::new();
    for from in 0..nodes.len() {
        for to in 0..nodes.len() {
            if from != to && (is_separated(from, to) || is_separated(to, from)) {
                links.insert((nodes[from], nodes[to]));
            }
        }
    }
    links
}

/// Returns the links that a fault cuts. In `nodes`, the leader comes first, and the others follow
/// in random order.
pub fn partition_links(fault: Fault, nodes: &[u32]) -> Links {
    let count = nodes.len();
    let minority = (count - 1) / 2;
    match fault {
        Fault::LeaderInMinority => links(nodes, |a, b| a < minority && b >= minority),
        Fault::LeaderInMajority => {
            links(nodes, |a, b| a < count - minority && b >= count - minority)
        }
        // The nodes are split into two halves. With an odd number of nodes, the last one is
        // isolated.
        Fault::Halves => {
            let part = |index: usize| match index {
                index if index < count / 2 => 0,
                index if index < count / 2 * 2 => 1,
                _ => 2,
            };
            links(nodes, |a, b| part(a) != part(b))
        }
        // Each node reaches only its two neighbors.
        Fault::Ring => links(nodes, |a, b| {
            let distance = a.abs_diff(b);
            distance != 1 && distance != count - 1
        }),
        // The nodes are divided into two halves that cannot reach each other. Only the last node
        // reaches both halves.
        Fault::Bridge => {
            let first_half_len = (count - 1) / 2;
            links(nodes, |a, b| a < first_half_len && b >= first_half_len && b < count - 1)
        }
        Fault::LeaderDeaf => nodes[1..].iter().map(|from| (*from, nodes[0])).collect(),
        Fault::LeaderMute => nodes[1..].iter().map(|to| (nodes[0], *to)).collect(),
        other => unreachable!("{other:?} is not a partition"),
    }
}
