//! Detects whether the network path to a node is *lossy*, meaning that it drops far more packets
//! than the path to another node.
//!
//! A *loss* is a heartbeat that got its reply only after a TCP retransmission. A busy, frozen or
//! distant node causes none, because its kernel still acknowledges every packet. A network
//! partition causes at most one.

use std::collections::VecDeque;

use rules::rule;

/// A network path is classified as lossy after this many heartbeat retransmissions within
/// [`RECENT_TICKS`], provided that another path had none.
const LOSSES_MIN: usize = 4;
const RECENT_TICKS: u64 = 100;
/// How long a packet loss is remembered. Clients therefore return to a lossy network path one
/// minute after its last loss.
const KEPT_TICKS: u64 = 600;

#[derive(Debug, Default)]
pub(crate) struct Losses {
    /// The tick of each loss, oldest first.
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
        self.ticks.retain(|loss_tick| tick < loss_tick + KEPT_TICKS);
    }

    pub(crate) fn count(&self) -> usize {
        self.ticks.len()
    }

    pub(crate) fn is_lossy(&self) -> bool {
        self.is_lossy
    }

    /// Reevaluates whether this network path drops far more packets than the others, and returns
    /// true if that changed. `best_count` is the lowest [`Losses::count`] of all paths.
    pub(crate) fn evaluate(&mut self, best_count: usize, tick: u64) -> bool {
        let best_count = rule!(LossOnAllPathsCausesNoReroute, best_count);
        let was_lossy = self.is_lossy;
        self.is_lossy = if was_lossy {
            self.count() > 2 * best_count
        } else {
            let recent = self.ticks.iter().filter(|loss_tick| tick < **loss_tick + RECENT_TICKS);
            rule!(LossyPathIsLeft, recent.count() >= LOSSES_MIN + 2 * best_count)
        };
        self.is_lossy != was_lossy
    }
}
