//! Decides for how long the status shows that a write was rejected for exceeding the data size
//! limit. The data size alone does not reveal this, because a large write can be rejected while
//! small ones still fit.

/// How long the status shows a rejected write if the data is not near its limit. In that case the
/// write itself was too large.
const HUGE_WRITE_US: u64 = 300_000_000;

#[derive(Default)]
pub(super) struct RejectedWrites {
    /// The number of rejections and the memory available for data, as of the last observation.
    count: u64,
    free_bytes: u64,
    last: Option<Rejection>,
}

#[derive(Clone, Copy)]
struct Rejection {
    at_us: u64,
    free_bytes: u64,
}

impl RejectedWrites {
    /// Returns the age of the last rejected write in milliseconds, or `None` once 5% of the limit
    /// has been freed since that rejection. `count` is the number of rejections since startup.
    pub(super) fn observe(
        &mut self,
        now_us: u64,
        count: u64,
        data_bytes: u64,
        limit_bytes: Option<u64>,
    ) -> Option<u64> {
        let limit_bytes = limit_bytes.unwrap_or(u64::MAX);
        let free_bytes = limit_bytes.saturating_sub(data_bytes);
        if count > self.count {
            // Use the lower value, because a client may have deleted keys between the rejection and
            // this observation.
            let free_bytes = free_bytes.min(self.free_bytes);
            self.last = Some(Rejection { at_us: now_us, free_bytes });
        }
        self.count = count;
        self.free_bytes = free_bytes;
        let last = self.last?;
        let age_us = now_us.saturating_sub(last.at_us);
        let has_room = free_bytes >= last.free_bytes.saturating_add(limit_bytes / 20);
        let was_huge = age_us > HUGE_WRITE_US && free_bytes > limit_bytes / 10;
        if has_room || was_huge {
            self.last = None;
        }
        self.last.map(|_| age_us / 1_000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step gives the time in seconds, the number of rejections and the data size. The limit
    /// is 1,000.
    fn ages_s<const N: usize>(steps: [(u64, u64, u64); N]) -> [Option<u64>; N] {
        let mut rejected = RejectedWrites::default();
        steps.map(|(second, count, bytes)| {
            rejected.observe(second * 1_000_000, count, bytes, Some(1_000)).map(|ms| ms / 1_000)
        })
    }

    #[test]
    fn rejection_at_a_nearly_full_store_is_reported_until_keys_are_deleted() {
        let steps = [(0, 0, 900), (1, 1, 985), (9_001, 1, 980), (9_002, 1, 900), (9_003, 1, 985)];
        assert_eq!(ages_s(steps), [None, Some(0), Some(9_000), None, None]);
    }

    #[test]
    fn rejection_of_a_huge_write_is_forgotten_after_five_minutes() {
        assert_eq!(ages_s([(0, 0, 400), (1, 1, 400), (302, 1, 400)]), [None, Some(0), None]);
    }

    #[test]
    fn deletion_right_after_a_rejection_clears_it() {
        assert_eq!(ages_s([(0, 0, 985), (1, 1, 0)]), [None, None]);
    }
}
