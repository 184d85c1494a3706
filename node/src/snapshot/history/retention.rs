//! Decides which files stay in the history. No I/O.

use paxos::Slot;

use super::catalog::Catalog;

/// The history's maximum share of the disk.
const SHARE_PERCENT: u64 = 10;
/// The history shrinks to keep this share of the disk free. The disk alert fires at 10%.
const FREE_PERCENT_MIN: u64 = 15;

pub(super) struct Space {
    pub(super) total_bytes: u64,
    pub(super) free_bytes: u64,
    /// The free space that the journal and the snapshots want.
    pub(super) wanted_free_bytes: u64,
}

impl Space {
    /// Returns how large a history of `used_bytes` may be.
    pub(super) fn budget(&self, used_bytes: u64) -> u64 {
        let percent = self.total_bytes / 100;
        let floor_bytes = self.wanted_free_bytes.max(FREE_PERCENT_MIN * percent);
        (self.free_bytes + used_bytes).saturating_sub(floor_bytes).min(SHARE_PERCENT * percent)
    }
}

#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) now_ms: u64,
    pub(super) retention_ms: u64,
    pub(super) budget_bytes: u64,
}

/// Removes the files that must go from `catalog`, and returns the first segment that stays. The
/// journal has trimmed all segments below `first_segment`.
pub(super) fn apply(catalog: &mut Catalog, first_segment: u64, limits: Limits) -> u64 {
    thin_out(catalog, limits.retention_ms);
    loop {
        let oldest = catalog.bases.first_key_value().map(|(below, base)| (*below, *base));
        let needed_from = oldest.and_then(|(below, _)| catalog.first_needed(below));
        let needed_from = needed_from.unwrap_or(0).min(first_segment);
        catalog.take_segments_below(needed_from);
        let fits = catalog.history_bytes(first_segment) <= limits.budget_bytes;
        // A base is needed until the next one covers the whole retention period.
        let next_ms = catalog.bases.values().nth(1).map(|next| next.time_ms);
        let is_too_old = next_ms.is_some_and(|ms| {
            limits.retention_ms == 0 || ms.saturating_add(limits.retention_ms) <= limits.now_ms
        });
        match oldest {
            Some((below, base)) if base.is_history && (is_too_old || !fits) => {
                catalog.bases.remove(&below);
            }
            _ if fits => return needed_from,
            _ => {
                catalog.take_segments_below(first_segment);
                return first_segment;
            }
        }
    }
}

/// Removes the bases whose log is gone, and those that are not worth their space. Backups cause
/// snapshots, however little has changed. A snapshot stays if it is smaller than the log that it
/// saves a replay, or if it is needed to delete that log in time.
fn thin_out(catalog: &mut Catalog, retention_ms: u64) {
    let mut previous: Option<Slot> = None;
    for (below, base) in catalog.bases.clone() {
        let first = catalog.first_needed(below);
        let is_redundant = previous.zip(first).is_some_and(|(previous, first)| {
            let from = catalog.first_needed(previous).unwrap_or(first).min(first);
            let log_bytes: u64 = catalog.segments.range(from..first).map(|(_, it)| it.bytes).sum();
            let interval_ms = base.time_ms.saturating_sub(catalog.bases[&previous].time_ms);
            log_bytes < base.bytes
                && interval_ms < retention_ms / 2
                && catalog.is_continuous(previous, below)
        });
        if base.is_history && (first.is_none() || is_redundant) {
            catalog.bases.remove(&below);
        } else {
            previous = Some(below);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::catalog::{Base, Segment};
    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const SEGMENT_BYTES: u64 = 100;

    /// Returns a catalog with one segment and one snapshot for each hour from 1 to 48. Hour N starts
    /// at slot 10 × N. The node needs the last two of each.
    fn two_days(snapshot_bytes: u64) -> Catalog {
        let mut catalog = Catalog::default();
        for hour in 1..=48 {
            let first_slot = Slot(10 * hour);
            catalog.segments.insert(hour, Segment { first_slot, bytes: SEGMENT_BYTES });
            let base =
                Base { time_ms: hour * HOUR_MS, bytes: snapshot_bytes, is_history: hour < 47 };
            catalog.bases.insert(first_slot, base);
        }
        catalog
    }

    /// Applies the limits at hour 48. Returns the hours of the remaining bases, and the reach.
    fn kept(catalog: &mut Catalog, retention_hours: u64, budget_bytes: u64) -> (Vec<u64>, u64) {
        let limits =
            Limits { now_ms: 48 * HOUR_MS, retention_ms: retention_hours * HOUR_MS, budget_bytes };
        let first_kept = apply(catalog, 47, limits);
        assert_eq!(catalog.segments.keys().next(), Some(&first_kept));
        let reach = catalog.reach(47);
        assert!(reach.bytes <= budget_bytes, "{reach:?}");
        let hours = catalog.bases.values().map(|base| base.time_ms / HOUR_MS).collect();
        (hours, 48 - reach.since_ms.unwrap() / HOUR_MS)
    }

    #[test]
    fn history_covers_the_retention_period_unless_the_budget_is_smaller() {
        assert_eq!(kept(&mut two_days(10), 24, u64::MAX), (Vec::from_iter(24..=48), 24));
        assert_eq!(kept(&mut two_days(10), 24, 3 * 110), (Vec::from_iter(44..=48), 4));
        for (retention_hours, budget_bytes) in [(0, u64::MAX), (24, 0)] {
            let mut catalog = two_days(10);
            assert_eq!(kept(&mut catalog, retention_hours, budget_bytes), (vec![47, 48], 1));
            assert_eq!(catalog.history_bytes(47), 0);
        }
    }

    #[test]
    fn hourly_backups_of_large_data_leave_few_snapshots() {
        let mut catalog = two_days(100 * SEGMENT_BYTES);
        let expected = (vec![13, 25, 37, 47, 48], 35);
        assert_eq!(kept(&mut catalog, 24, u64::MAX), expected);
        assert_eq!(kept(&mut catalog, 24, u64::MAX), expected, "the choice is stable");
    }

    #[test]
    fn reach_ends_at_a_gap_and_the_snapshot_after_it_stays() {
        let mut installed = two_days(100 * SEGMENT_BYTES);
        installed.gaps.insert(Slot(400));
        assert_eq!(kept(&mut installed, 24, u64::MAX), (vec![13, 25, 37, 40, 47, 48], 8));
        let mut corrupt = two_days(100 * SEGMENT_BYTES);
        corrupt.segments.remove(&39);
        assert_eq!(kept(&mut corrupt, 24, u64::MAX).1, 8);
    }

    #[test]
    fn budget_is_a_tenth_of_the_disk_and_yields_to_other_needs() {
        let budget = |free_bytes, wanted_free_bytes, used_bytes| {
            Space { total_bytes: 1_000, free_bytes, wanted_free_bytes }.budget(used_bytes)
        };
        assert_eq!(budget(900, 0, 0), 100);
        assert_eq!(budget(120, 0, 100), 70);
        assert_eq!(budget(400, 480, 100), 20);
        assert_eq!(budget(0, 0, 100), 0);
    }
}
