//! Tracks the evicted part of the log: entries that are no longer in memory but are still in the
//! journal.

use std::collections::VecDeque;
use std::ops::Range;

use crate::ballot::Slot;

/// Minimum total size of the entries between two consecutive index points in `Evicted::marks`. Only
/// the last two points may be closer together.
const MARK_BYTES: u64 = 256 << 10;

/// The range of evicted slots, whose entries were dropped from memory but are still in the journal.
///
/// Invariant: each of these slots is chosen, and its last journal record is durable and holds the
/// chosen value.
#[derive(Clone, Debug)]
pub struct Evicted {
    /// A sparse index, in ascending slot order. Each index point ("mark") is a slot and the
    /// cumulative size of the entries before it. The first and last points bound the evicted range.
    marks: VecDeque<(Slot, u64)>,
}

impl Evicted {
    /// Creates the evicted range `slots`. `bytes` is the approximate total size of its entries.
    pub fn new(slots: Range<Slot>, bytes: u64) -> Evicted {
        let mut evicted = Evicted::none(slots.start);
        evicted.extend(slots.end, bytes);
        evicted
    }

    /// Returns an empty range that starts at `first`.
    pub(crate) fn none(first: Slot) -> Evicted {
        Evicted { marks: VecDeque::from([(first, 0)]) }
    }

    pub(crate) fn slots(&self) -> Range<Slot> {
        self.marks[0].0..self.last_mark().0
    }

    fn last_mark(&self) -> (Slot, u64) {
        self.marks[self.marks.len() - 1]
    }

    /// Extends the range up to `below`. The added entries total `bytes` bytes.
    pub(crate) fn extend(&mut self, below: Slot, bytes: u64) {
        let (end, total) = self.last_mark();
        if below <= end {
            return;
        }
        if self.marks.iter().nth_back(1).is_some_and(|(_, before)| total - before < MARK_BYTES) {
            self.marks.pop_back();
        }
        self.marks.push_back((below, total + bytes));
    }

    /// Removes the slots below `first`.
    pub(crate) fn trim(&mut self, first: Slot) {
        if first > self.slots().start {
            let total = self.total_before(first);
            self.marks.retain(|(slot, _)| *slot > first);
            self.marks.push_front((first, total));
        }
    }

    /// Returns the approximate size of the evicted entries at or above `slot`.
    pub(crate) fn bytes_from(&self, slot: Slot) -> u64 {
        self.last_mark().1 - self.total_before(slot)
    }

    /// Returns the cumulative size of the entries before `slot`. Between two index points
    /// (`marks`), it interpolates by assuming that all entries have the same size.
    fn total_before(&self, slot: Slot) -> u64 {
        let slot = slot.max(self.slots().start);
        let next = self.marks.partition_point(|(marked, _)| *marked <= slot);
        let (low, low_total) = self.marks[next - 1];
        let Some((high, high_total)) = self.marks.get(next) else { return low_total };
        low_total + (high_total - low_total) / (high.0 - low.0) * (slot.0 - low.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sparse_marks_estimate_the_size_from_any_slot() {
        let mut evicted = Evicted::new(Slot(1)..Slot(101), 100_000);
        for below in 102..=10_001 {
            evicted.extend(Slot(below), 1_000);
        }
        assert!(evicted.marks.len() < 50, "{} marks", evicted.marks.len());
        evicted.trim(Slot(1_001));
        let bytes = [1, 1_001, 5_001, 10_000, 10_001].map(|slot| evicted.bytes_from(Slot(slot)));
        assert_eq!(bytes, [9_000_000, 9_000_000, 5_000_000, 1_000, 0]);
        evicted.trim(Slot(20_000));
        assert_eq!((evicted.slots(), evicted.bytes_from(Slot(1))), (Slot(20_000)..Slot(20_000), 0));
    }
}
