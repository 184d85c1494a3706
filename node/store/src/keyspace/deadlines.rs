//! The expiry index: the positions of keys that expire, or whose fields expire, ordered by
//! deadline.

use std::cmp::Ordering;

use super::expires::ExpiresAt;
use super::table::{ENTRY_BYTES, Position};
use super::tree::{Key, Tree};

impl Key for (ExpiresAt, Position) {
    fn number(self) -> u64 {
        self.0.0
    }
}

/// Deadlines in log time and in wall time are stored in separate trees, because the offset between
/// the two clocks varies. Each key has its own entry, even if another key has the same deadline and
/// position.
#[derive(Clone, Default)]
pub(crate) struct Deadlines([Tree<(ExpiresAt, Position), ()>; 2]);

impl Deadlines {
    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(Tree::len).sum()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        ENTRY_BYTES * self.len()
    }

    /// Updates the index when the record at `position` is replaced. `None` means that there is no
    /// record.
    pub(crate) fn replace(
        &mut self,
        position: Position,
        old: Option<ExpiresAt>,
        new: Option<ExpiresAt>,
    ) {
        if old == new {
            return;
        }
        if let Some(old) = old.filter(|old| !old.is_never()) {
            let tree = &mut self.0[usize::from(old.is_in_wall_time())];
            let removed = tree.remove((old, position), |()| Ordering::Equal);
            removed.expect("the index contains the deadline of every record");
        }
        if let Some(new) = new.filter(|new| !new.is_never()) {
            let tree = &mut self.0[usize::from(new.is_in_wall_time())];
            tree.insert((new, position), (), |(), ()| Ordering::Greater);
        }
    }

    /// Returns the earliest deadline. `wall_offset_ms` is wall time minus log time.
    pub(crate) fn first(&self, wall_offset_ms: i64) -> Option<(ExpiresAt, Position)> {
        if self.len() == 0 {
            return None;
        }
        let firsts = self.0.iter().filter_map(Tree::first);
        firsts.map(|(first, ())| *first).min_by_key(|(expires, _)| expires.log_ms(wall_offset_ms))
    }

    /// Returns the earliest deadline, in log time.
    pub(crate) fn first_ms(&self, wall_offset_ms: i64) -> Option<u64> {
        self.first(wall_offset_ms).map(|(expires, _)| expires.log_ms(wall_offset_ms))
    }

    /// Estimates the average TTL at log time `time_ms`, from evenly spaced samples.
    pub(crate) fn mean_ttl_ms(&self, time_ms: u64, wall_offset_ms: i64) -> u64 {
        const SAMPLES: usize = 32;
        let mut sum_ms = 0;
        for tree in &self.0 {
            for sample in 0..SAMPLES {
                let rank = tree.len() * (2 * sample + 1) / (2 * SAMPLES);
                let Some(((expires, _), ())) = tree.iter_from(rank).next() else { break };
                let left_ms = expires.log_ms(wall_offset_ms).saturating_sub(time_ms);
                sum_ms += u128::from(left_ms) * tree.len() as u128;
            }
        }
        (sum_ms / (SAMPLES * self.len().max(1)) as u128) as u64
    }

    /// Returns the earliest deadline that has not yet passed at `time_ms`. The argument and the
    /// result are in log time.
    pub(crate) fn next_ms(&self, time_ms: u64, wall_offset_ms: i64) -> Option<u64> {
        let after_ms = time_ms.saturating_add(1);
        let wall_after_ms = after_ms.saturating_add_signed(wall_offset_ms);
        let afters = [ExpiresAt::at_log_ms(after_ms), ExpiresAt::at_unix_ms(wall_after_ms)];
        let trees = self.0.iter().zip(afters);
        let next = trees
            .filter_map(|(tree, after)| tree.iter_from(tree.rank((after, Position(0)))).next());
        next.map(|((expires, _), ())| expires.log_ms(wall_offset_ms)).min()
    }
}
