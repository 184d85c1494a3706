//! The random seeds of attempts that were discarded because they took too long, and that a gateway
//! resends as new requests, often on another connection.
//!
//! The next identical command on this node uses the seed. With a new one, a script that branches on
//! a random number would take its short branch too often. It does not matter whose command that is,
//! because each seed is used once.

use std::collections::VecDeque;
use std::hash::BuildHasher;

use rustc_hash::FxBuildHasher;
use store::resp::Command;

const COUNT_MAX: usize = 256;
/// A seed is dropped after this time, because its client has left or has been rerouted.
const KEPT_US: u64 = 10_000_000;

#[derive(Debug)]
struct RetrySeed {
    command_hash: u64,
    seed: u64,
    until_us: u64,
}

/// Oldest first.
#[derive(Debug, Default)]
pub(super) struct RetrySeeds(VecDeque<RetrySeed>);

impl RetrySeeds {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn keep(&mut self, command: Command<'_>, seed: u64, now_us: u64) {
        if self.0.len() == COUNT_MAX {
            self.0.pop_front();
        }
        let command_hash = FxBuildHasher.hash_one(command.encoded());
        self.0.push_back(RetrySeed { command_hash, seed, until_us: now_us + KEPT_US });
    }

    pub(super) fn take(&mut self, command: Command<'_>, now_us: u64) -> Option<u64> {
        if self.is_empty() {
            return None;
        }
        self.0.retain(|it| now_us < it.until_us);
        let command_hash = FxBuildHasher.hash_one(command.encoded());
        let index = self.0.iter().position(|it| it.command_hash == command_hash)?;
        self.0.remove(index).map(|it| it.seed)
    }
}
