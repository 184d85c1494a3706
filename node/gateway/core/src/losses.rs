//! Decides whether the path to a node is *lossy*: it loses far more packets than the path to another node.
//!
//! A *loss* is a heartbeat that was answered only after TCP had sent it again. A busy, frozen or distant node
//! causes none, because its kernel still acknowledges each packet. A cut causes at most one.

use std::collections::VecDeque;

use rules::rule;

/// A path becomes lossy with this many losses in [`RECENT_TICKS`], if another path has none.
const LOSSES_MIN: usize = 4;
const RECENT_TICKS: u64 = 100;
/// A loss counts for this long. So clients return a minute after the last one.
const KEPT_TICKS: u64 = 600;

#[derive(Debug, Default)]
pub(crate) struct Losses {
    /// When each loss was noted, oldest first.
    ticks: VecDeque<u64>,
    is_lossy: bool,
}

impl Losses {
    pub(crate) fn note(&mut self, tick: u64) {
        if self.ticks.back() != Some(&tick) {
            self.ticks.push_back(tick);
        }
    }

    pub(crate) fn forget_old(&mut self, tick: u64) {
        self.ticks.retain(|noted| tick < noted + KEPT_TICKS);
    }

    pub(crate) fn count(&self) -> usize {
        self.ticks.len()
    }

    pub(crate) fn is_lossy(&self) -> bool {
        self.is_lossy
    }

    /// `best_count` is the lowest [`Losses::count`] of all paths. Returns true if the verdict has changed.
    pub(crate) fn judge(&mut self, best_count: usize, tick: u64) -> bool {
        let best_count = rule!(LossOnAllPathsMovesNobody, best_count);
        let was_lossy = self.is_lossy;
        self.is_lossy = if was_lossy {
            self.count() > 2 * best_count
        } else {
            let recent = self.ticks.iter().filter(|noted| tick < **noted + RECENT_TICKS);
            rule!(LossyPathIsLeft, recent.count() >= LOSSES_MIN + 2 * best_count)
        };
        self.is_lossy != was_lossy
    }
}
