//! Serves nodes round-robin when their clients block on the same key. Without this, the leader's
//! pop would always reach the log first.
//!
//! Every node applies every pop, and therefore knows each key's *losers*: the nodes whose last
//! blocking pop found the key empty. While a key has losers, the other nodes delay waking their
//! sleepers. A loser that misses its turn is forgotten, because its client has probably left.
//!
//! This state is not replicated. If it is wrong, a client is merely served slightly late or out of
//! turn.

use std::collections::{BTreeMap, BTreeSet};

use paxos::NodeId;
use store::commands::AwaitedKey;

/// How long a node delays its own pop to let another node go first, as a multiple of its write
/// latency. The result is clamped to the bounds below. The delay thus adapts to slow links and busy
/// machines.
const DELAY_LATENCY_FACTOR: u64 = 3;
const DELAY_US_MIN: u64 = 10_000;
const DELAY_US_MAX: u64 = 250_000;
/// Maximum number of *losers* (nodes whose last pop found a key empty) to remember. At this limit,
/// all of them are forgotten, which bounds their memory to about 1 MB.
const LOSERS_MAX: usize = 16 * 1024;

/// The node that proposed a pop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    ThisNode,
    Other(NodeId),
}

#[derive(Debug, Default)]
pub(super) struct Fairness {
    losers: BTreeSet<(AwaitedKey, Origin)>,
    /// Keys for which waking the waiters is delayed, each with the time at which the delay expires.
    delays: BTreeMap<AwaitedKey, u64>,
}

impl Fairness {
    /// Records whether a node's pop found the key empty (`found_nothing`). Call this for each key
    /// of an applied pop. Returns true if the key's waiters no longer have to wait for another
    /// node's turn.
    pub(super) fn note_pop(
        &mut self,
        awaited: AwaitedKey,
        origin: Origin,
        found_nothing: bool,
    ) -> bool {
        if self.losers.len() >= LOSERS_MAX {
            self.forget_losers();
        }
        if found_nothing {
            self.losers.insert((awaited, origin));
        } else if !self.losers.remove(&(awaited, origin)) {
            return false;
        }
        self.delays.remove(&awaited).is_some()
    }

    /// Call this when a key has elements for sleeping commands. Returns true if the commands must
    /// keep sleeping because it is another node's turn. `write_latency_us` is the latency of this
    /// node's last write.
    pub(super) fn delays_wake_up(
        &mut self,
        awaited: AwaitedKey,
        now_us: u64,
        write_latency_us: u64,
    ) -> bool {
        // `ThisNode` sorts before all other nodes, so there is no delay if this node's last pop
        // also found the key empty.
        let is_delayed = matches!(self.first_loser(awaited), Some(Origin::Other(_)));
        if is_delayed {
            let delay_us =
                (DELAY_LATENCY_FACTOR * write_latency_us).clamp(DELAY_US_MIN, DELAY_US_MAX);
            self.delays.entry(awaited).or_insert(now_us + delay_us);
        }
        is_delayed
    }

    pub(super) fn has_delays(&self) -> bool {
        !self.delays.is_empty()
    }

    /// Returns the keys whose delay has expired, and forgets which nodes were waiting for a turn on
    /// them.
    pub(super) fn take_overdue(&mut self, now_us: u64) -> Vec<AwaitedKey> {
        let overdue = self.delays.iter().filter(|(_, until_us)| **until_us <= now_us);
        let overdue: Vec<AwaitedKey> = overdue.map(|(awaited, _)| *awaited).collect();
        for &awaited in &overdue {
            self.delays.remove(&awaited);
            while let Some(loser) = self.first_loser(awaited) {
                self.losers.remove(&(awaited, loser));
            }
        }
        overdue
    }

    pub(super) fn forget_losers(&mut self) {
        self.losers.clear();
    }

    fn first_loser(&self, awaited: AwaitedKey) -> Option<Origin> {
        let (found, loser) = self.losers.range((awaited, Origin::ThisNode)..).next()?;
        (*found == awaited).then_some(*loser)
    }
}

#[cfg(test)]
mod tests {
    use store::Store;
    use store::commands::{self, BlockingCall};
    use store::resp::CommandBuf;

    use super::*;

    #[test]
    fn number_of_losers_is_limited() {
        let pop = CommandBuf::of(["BLPOP", "jobs", "0"]);
        let spec = commands::check(pop.as_command()).expect("a known command");
        let key =
            Store::new().awaited_keys(BlockingCall { spec, db: 0, command: pop.as_command() })[0]
                .key;
        let mut fairness = Fairness::default();
        for pool in 0..3 * LOSERS_MAX as u64 {
            fairness.note_pop(AwaitedKey { key, pool }, Origin::Other(NodeId(2)), true);
            assert!((1..=LOSERS_MAX).contains(&fairness.losers.len()));
        }
    }
}
