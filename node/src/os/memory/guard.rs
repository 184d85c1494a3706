//! Monitors how much memory is actually free. When it runs low, writes that grow the data set are
//! rejected.

/// Caps the data size while free memory is low. The default value has no reserve, so it never
/// imposes a cap.
#[derive(Debug, Default)]
pub struct MemoryGuard {
    /// Memory is low while fewer than this many bytes are free.
    reserve_bytes: u64,
    /// Free memory. `None` before the first check, or if it cannot be measured.
    left_bytes: Option<u64>,
    next_check_us: u64,
    cap: Option<DataCap>,
}

#[derive(Clone, Copy, Debug)]
struct DataCap {
    data_bytes_max: u64,
    /// The lowest free memory seen since the cap was imposed.
    left_bytes: u64,
}

const CHECK_INTERVAL_US: u64 = 100_000;
/// Check interval while more than half of the memory is free.
const RELAXED_CHECK_INTERVAL_US: u64 = 500_000;
/// Check interval while more than 6 GiB is free. Each check reads about ten files.
const RARE_CHECK_INTERVAL_US: u64 = 2_000_000;
const RESERVE_BYTES_MAX: u64 = 1 << 30;
/// Check interval while scripts are running on copies of the store.
const COPY_CHECK_INTERVAL_US: u64 = 10_000;

fn reserve_bytes() -> u64 {
    RESERVE_BYTES_MAX.min(super::available_bytes().unwrap_or(0) / 12)
}

impl MemoryGuard {
    pub fn of_this_process() -> MemoryGuard {
        MemoryGuard { reserve_bytes: reserve_bytes(), ..MemoryGuard::default() }
    }

    /// Whether memory is low. If so, the node throttles writers earlier during a snapshot.
    pub fn is_low(&self) -> bool {
        self.left_bytes.is_some_and(|left_bytes| left_bytes < self.reserve_bytes)
    }

    /// Returns how many bytes are free beyond the reserve, or `u64::MAX` if unknown.
    pub fn spare_bytes(&self) -> u64 {
        self.left_bytes.map_or(u64::MAX, |left_bytes| left_bytes.saturating_sub(self.reserve_bytes))
    }

    /// Checks free memory. Returns the cap on the data size, or `None` if only the configured limit
    /// applies. Call this on every tick.
    ///
    /// When less than `reserve_bytes` is free, the data is capped at its current size, so new data
    /// can only reuse the memory of deleted keys. If free memory shrinks further, the cap is
    /// lowered. If `log_is_large` is true, the next snapshot will free memory, so the cap applies
    /// only when less than half of `reserve_bytes` is free.
    pub fn check(&mut self, now_us: u64, data_bytes: u64, log_is_large: bool) -> Option<u64> {
        if now_us >= self.next_check_us && self.reserve_bytes > 0 {
            let left_bytes = super::left_bytes();
            let every_us = match left_bytes.unwrap_or(u64::MAX) {
                bytes if bytes > 6 * RESERVE_BYTES_MAX => RARE_CHECK_INTERVAL_US,
                bytes if bytes > 6 * self.reserve_bytes => RELAXED_CHECK_INTERVAL_US,
                _ => CHECK_INTERVAL_US,
            };
            self.next_check_us = now_us + every_us;
            if let Some(left_bytes) = left_bytes {
                if left_bytes < 2 * self.reserve_bytes {
                    // The next check will see the memory that this call returns to the kernel.
                    super::reclaim_freed();
                }
                self.evaluate(data_bytes, left_bytes, log_is_large);
            }
        }
        self.cap.map(|cap| cap.data_bytes_max)
    }

    fn evaluate(&mut self, data_bytes: u64, left_bytes: u64, log_is_large: bool) {
        self.left_bytes = Some(left_bytes);
        let reserve_bytes = if log_is_large { self.reserve_bytes / 2 } else { self.reserve_bytes };
        // If the node holds little data, other processes must be using most of the memory, and the
        // node should still accept writes. Therefore limit the reserve to the size of the data.
        let reserve_bytes = reserve_bytes.min(data_bytes);
        match &mut self.cap {
            None if left_bytes < reserve_bytes => {
                tracing::warn!(
                    left_bytes,
                    data_bytes,
                    "memory is low: rejecting writes that need more memory until keys are deleted \
                     or memory is freed"
                );
                self.cap = Some(DataCap { data_bytes_max: data_bytes, left_bytes });
            }
            Some(_) if left_bytes > 2 * reserve_bytes => {
                tracing::info!(left_bytes, "memory is no longer low: accepting all writes");
                self.cap = None;
            }
            Some(cap) if left_bytes + reserve_bytes / 16 < cap.left_bytes => {
                let data_bytes_max = cap.data_bytes_max.min(data_bytes);
                *cap = DataCap { data_bytes_max, left_bytes };
            }
            _ => {}
        }
    }
}

/// Aborts scripts running on copies of the store when memory runs low, ideally before
/// [`MemoryGuard`] starts rejecting other clients' writes.
#[derive(Debug, Default)]
pub struct CopyGuard {
    reserve_bytes: u64,
    /// Scripts are aborted when free memory drops below this value. It is set at the first check
    /// after the scripts start.
    left_bytes_min: Option<u64>,
    next_check_us: u64,
}

impl CopyGuard {
    pub fn of_this_process() -> CopyGuard {
        CopyGuard { reserve_bytes: reserve_bytes(), ..CopyGuard::default() }
    }

    /// Returns true if memory is so low that scripts on store copies must be aborted. Call this on
    /// every data thread iteration. `measure` returns the free memory in bytes.
    pub fn must_abort_scripts(
        &mut self,
        now_us: u64,
        has_scripts: bool,
        measure: impl FnOnce() -> Option<u64>,
    ) -> bool {
        if !has_scripts {
            self.left_bytes_min = None;
            self.next_check_us = now_us + COPY_CHECK_INTERVAL_US;
        }
        if now_us < self.next_check_us {
            return false;
        }
        self.next_check_us = now_us + COPY_CHECK_INTERVAL_US;
        let Some(left_bytes) = measure() else { return false };
        // Even if memory was already low, a script may use half of what remains, because it may be
        // draining a queue.
        let half_bytes = (left_bytes / 2).clamp(self.reserve_bytes / 4, 2 * self.reserve_bytes);
        left_bytes < *self.left_bytes_min.get_or_insert(half_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the data cap after each check. Each item of `checks` is (data size, free memory).
    /// The reserve is 1,000 bytes.
    fn limits(checks: &[(u64, u64)]) -> Vec<Option<u64>> {
        let mut guard = MemoryGuard { reserve_bytes: 1_000, ..MemoryGuard::default() };
        let checks = checks.iter().map(|(data_bytes, left_bytes)| {
            guard.evaluate(*data_bytes, *left_bytes, false);
            guard.cap.map(|cap| cap.data_bytes_max)
        });
        checks.collect()
    }

    #[test]
    fn scripts_on_copies_are_aborted_before_memory_runs_out() {
        let mut guard = CopyGuard { reserve_bytes: 1_000, ..CopyGuard::default() };
        for (first_bytes, last_bytes) in [(9_000, 1_900), (3_000, 1_400), (800, 300), (200, 200)] {
            assert!(!guard.must_abort_scripts(0, false, || panic!("no script is running")));
            let (mut now_us, mut left_bytes) = (10_000, first_bytes);
            while !guard.must_abort_scripts(now_us, true, || Some(left_bytes)) {
                now_us += 10_000;
                left_bytes -= 100;
            }
            assert_eq!(left_bytes, last_bytes);
        }
    }

    #[test]
    fn data_cannot_grow_while_memory_is_low() {
        let checks = [(5_000, 1_000), (6_000, 999), (6_000, 2_000), (6_000, 2_001), (9_000, 1_001)];
        assert_eq!(limits(&checks), [None, Some(6_000), Some(6_000), None, None]);
    }

    /// After deletions, the allocator retains the freed memory, so the kernel reports no more free
    /// memory than before. The data cap must not change, because new data can reuse that memory.
    #[test]
    fn data_limit_stays_the_same_after_deletions() {
        let checks = [(6_000, 900), (4_000, 900), (6_000, 890)];
        assert_eq!(limits(&checks), [Some(6_000); 3]);
    }

    /// A node that cannot measure its free memory must assume there is enough. Otherwise it would
    /// reject writes and most clients.
    #[test]
    fn unknown_free_memory_imposes_no_limit() {
        let mut guard = MemoryGuard { reserve_bytes: 1_000, ..MemoryGuard::default() };
        assert!(!guard.is_low() && guard.spare_bytes() == u64::MAX);
        guard.evaluate(5_000, 1_200, false);
        assert!(!guard.is_low() && guard.spare_bytes() == 200);
        guard.evaluate(5_000, 900, false);
        assert!(guard.is_low() && guard.spare_bytes() == 0);
    }

    #[test]
    fn large_log_shrinks_before_the_data_is_limited() {
        let mut guard = MemoryGuard { reserve_bytes: 1_000, ..MemoryGuard::default() };
        guard.evaluate(4_000, 500, true);
        assert!(guard.is_low() && guard.cap.is_none());
        guard.evaluate(4_000, 499, true);
        assert!(guard.cap.is_some(), "the cap applies before memory runs out");
        guard.evaluate(4_000, 1_001, true);
        assert!(guard.cap.is_none());
        guard.evaluate(4_000, 999, false);
        assert!(guard.cap.is_some());
    }

    #[test]
    fn small_dataset_may_grow_while_other_processes_use_the_memory() {
        assert_eq!(limits(&[(300, 301), (300, 299)]), [None, Some(300)]);
    }

    #[test]
    fn limit_drops_if_new_data_cannot_use_freed_memory() {
        let checks = [(6_000, 900), (4_000, 900), (4_500, 700), (4_000, 700)];
        assert_eq!(limits(&checks), [Some(6_000), Some(6_000), Some(4_500), Some(4_500)]);
    }
}
