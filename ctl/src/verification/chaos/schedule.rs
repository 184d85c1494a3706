//! The fault schedule of `paxosctl run --chaos`. It depends only on the seed.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::verification::faults::{Deck, Fault};

/// The faults that need neither root nor several hosts.
const FAULTS: [Fault; 11] = [
    Fault::KillLeader,
    Fault::KillFollower,
    Fault::KillAll,
    Fault::PauseLeader,
    Fault::PauseFollower,
    Fault::LeaderInMinority,
    Fault::LeaderInMajority,
    Fault::Bridge,
    Fault::SlowLeader,
    Fault::SlowFollower,
    Fault::DamagedDisk,
];
const INITIAL_DELAY: Duration = Duration::from_millis(1_500);
/// Time from the start of one fault to the start of the next, in ms.
const INTERVAL_MS: std::ops::Range<u64> = 2_000..2_600;
const DURATION_MS: std::ops::Range<u64> = 600..1_500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Step {
    /// Earliest start time of this fault. It starts later if the cluster is still recovering from
    /// the previous one.
    pub at: Duration,
    pub fault: Fault,
    pub duration: Duration,
    /// A random number that selects which followers the fault affects.
    pub first_follower: usize,
}

/// An endless sequence of scheduled faults.
#[derive(Clone, Debug)]
pub(super) struct Schedule {
    rng: SmallRng,
    deck: Deck,
    at: Duration,
}

impl Schedule {
    pub(super) fn new(seed: u64) -> Schedule {
        let rng = SmallRng::seed_from_u64(seed);
        Schedule { rng, deck: Deck::new(&FAULTS), at: INITIAL_DELAY }
    }
}

impl Iterator for Schedule {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        let fault = self.deck.draw(&mut self.rng);
        let duration = Duration::from_millis(self.rng.random_range(DURATION_MS));
        let step = Step {
            at: self.at,
            fault,
            // No client can write while all nodes are down, so after `KillAll` restart them
            // immediately.
            duration: if fault == Fault::KillAll { Duration::ZERO } else { duration },
            first_follower: self.rng.random_range(0..1_000),
        };
        self.at += Duration::from_millis(self.rng.random_range(INTERVAL_MS));
        Some(step)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn one_minute_covers_all_faults_and_is_reproducible_from_its_seed() {
        for seed in 0..200 {
            let minute = || Schedule::new(seed).take_while(|step| step.at.as_secs() < 60);
            let steps: Vec<Step> = minute().collect();
            let faults: BTreeSet<Fault> = steps.iter().map(|step| step.fault).collect();
            assert_eq!(faults, BTreeSet::from(FAULTS));
            assert!(steps.len() >= 20, "{} faults", steps.len());
            assert!(minute().eq(steps.iter().copied()), "the same seed");
            assert!(!Schedule::new(seed + 1).take(9).eq(steps.into_iter().take(9)), "another seed");
        }
    }
}
