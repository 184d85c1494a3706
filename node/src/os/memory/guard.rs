//! Monitors how much memory is actually free. When it runs low, writes that add data are rejected.

/// Caps the data size while free memory is low. The default value has no reserve, so it never
/// imposes a cap.
#[derive(Debug, Default)]
pub struct MemoryGuard {
    /// Memory is low while fewer than this many bytes are free.
    reserve_bytes: u64,
    /// Free memory. `None` before the first check, or if it cannot be measured.
    left_bytes: Option<u64>,
    next_look_us: u64,
    stopped: Option<Stopped>,
}

#[derive(Clone, Copy, Debug)]
struct Stopped {
    data_bytes_max: u64,
    /// The lowest free memory seen since the node started rejecting writes that add data.
    left_bytes: u64,
}

const LOOK_EVERY_US: u64 = 100_000;
/// Check interval while more than half of the memory is free.
const RELAXED_LOOK_EVERY_US: u64 = 500_000;
/// Check interval while more than 6 GiB is free. Each check reads about ten files.
const RARE_LOOK_EVERY_US: u64 = 2_000_000;
const RESERVE_BYTES_MAX: u64 = 1 << 30;
/// Check interval while scripts are running on copies of the store.
const COPY_LOOK_EVERY_US: u64 = 10_000;

fn reserve_bytes() -> u64 {
    RESERVE_BYTES_MAX.min(super::available_bytes().unwrap_or(0) / 12)
}

impl MemoryGuard {
    pub fn of_this_process() -> MemoryGuard {
        MemoryGuard { reserve_bytes: reserve_bytes(), ..MemoryGuard::default() }
    }

    /// Whether memory is low. If so, the node throttles writers earlier during a snapshot.
    pub fn is_short(&self) -> bool {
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
    pub fn look(&mut self, now_us: u64, data_bytes: u64, log_is_large: bool) -> Option<u64> {
        if now_us >= self.next_look_us && self.reserve_bytes > 0 {
            let left_bytes = super::left_bytes();
            let every_us = match left_bytes.unwrap_or(u64::MAX) {
                bytes if bytes > 6 * RESERVE_BYTES_MAX => RARE_LOOK_EVERY_US,
                bytes if bytes > 6 * self.reserve_bytes => RELAXED_LOOK_EVERY_US,
                _ => LOOK_EVERY_US,
            };
            self.next_look_us = now_us + every_us;
            if let Some(left_bytes) = left_bytes {
                if left_bytes < 2 * self.reserve_bytes {
                    // The next check will see the memory that this call returns to the kernel.
                    super::take_back_freed();
                }
                self.judge(data_bytes, left_bytes, log_is_large);
            }
        }
        self.stopped.map(|stopped| stopped.data_bytes_max)
    }

    fn judge(&mut self, data_bytes: u64, left_bytes: u64, log_is_large: bool) {
        self.left_bytes = Some(left_bytes);
        let reserve_bytes = if log_is_large { self.reserve_bytes / 2 } else { self.reserve_bytes };
        // If the node holds little data, other processes are using most of the memory, and the node
        // should still accept writes. The reserve is therefore never larger than the data.
        let reserve_bytes = reserve_bytes.min(data_bytes);
        match &mut self.stopped {
            None if left_bytes < reserve_bytes => {
                tracing::warn!(
                    left_bytes,
                    data_bytes,
                    "memory is low: rejecting writes that add data until keys are deleted or \
                     memory is freed"
                );
                self.stopped = Some(Stopped { data_bytes_max: data_bytes, left_bytes });
            }
            Some(_) if left_bytes > 2 * reserve_bytes => {
                tracing::info!(left_bytes, "memory is no longer low: accepting all writes");
                self.stopped = None;
            }
            Some(stopped) if left_bytes + reserve_bytes / 16 < stopped.left_bytes => {
                let data_bytes_max = stopped.data_bytes_max.min(data_bytes);
                *stopped = Stopped { data_bytes_max, left_bytes };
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
    /// Scripts are aborted when free memory drops below this value. Set at the first check after
    /// they start.
    left_bytes_min: Option<u64>,
    next_look_us: u64,
}

impl CopyGuard {
    pub fn of_this_process() -> CopyGuard {
        CopyGuard { reserve_bytes: reserve_bytes(), ..CopyGuard::default() }
    }

    /// Call this on every iteration of the data thread. `measure` returns the free memory in bytes.
    pub fn must_end_scripts(
        &mut self,
        now_us: u64,
        has_scripts: bool,
        measure: impl FnOnce() -> Option<u64>,
    ) -> bool {
        if !has_scripts {
            self.left_bytes_min = None;
            self.next_look_us = now_us + COPY_LOOK_EVERY_US;
        }
        if now_us < self.next_look_us {
            return false;
        }
        self.next_look_us = now_us + COPY_LOOK_EVERY_US;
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

    /// Returns the data cap after each check. Each item of `looks` is (data size, free memory). The
    /// reserve is 1,000 bytes.
    fn limits(looks: &[(u64, u64)]) -> Vec<Option<u64>> {
        let mut guard = MemoryGuard { reserve_bytes: 1_000, ..MemoryGuard::default() };
        let looks = looks.iter().map(|(data_bytes, left_bytes)| {
            guard.judge(*data_bytes, *left_bytes, false);
            guard.stopped.map(|stopped| stopped.data_bytes_max)
        });
        looks.collect()
    }

    #[test]
    fn scripts_on_copies_end_before_the_memory_does() {
        let mut guard = CopyGuard { reserve_bytes: 1_000, ..CopyGuard::default() };
        for (first_bytes, last_bytes) in [(9_000, 1_900), (3_000, 1_400), (800, 300), (200, 200)] {
            assert!(!guard.must_end_scripts(0, false, || panic!("no script is running")));
            let (mut now_us, mut left_bytes) = (10_000, first_bytes);
            while !guard.must_end_scripts(now_us, true, || Some(left_bytes)) {
                now_us += 10_000;
                left_bytes -= 100;
            }
            assert_eq!(left_bytes, last_bytes);
        }
    }

    #[test]
    fn data_may_not_grow_while_memory_is_short() {
        let looks = [(5_000, 1_000), (6_000, 999), (6_000, 2_000), (6_000, 2_001), (9_000, 1_001)];
        assert_eq!(limits(&looks), [None, Some(6_000), Some(6_000), None, None]);
    }

    /// After deletions, the allocator retains the freed memory, so the kernel reports no more free
    /// memory than before. The data cap must not change, because new data can reuse that memory.
    #[test]
    fn data_limit_stays_the_same_after_deletions() {
        let looks = [(6_000, 900), (4_000, 900), (6_000, 890)];
        assert_eq!(limits(&looks), [Some(6_000); 3]);
    }

    /// A node that cannot measure its free memory must assume there is enough. Otherwise it would
    /// reject writes and most clients.
    #[test]
    fn unknown_memory_limits_nothing() {
        let mut guard = MemoryGuard { reserve_bytes: 1_000, ..MemoryGuard::default() };
        assert!(!guard.is_short() && guard.spare_bytes() == u64::MAX);
        guard.judge(5_000, 1_200, false);
        assert!(!guard.is_short() && guard.spare_bytes() == 200);
        guard.judge(5_000, 900, false);
        assert!(guard.is_short() && guard.spare_bytes() == 0);
    }

    #[test]
    fn large_log_shrinks_before_the_data_is_limited() {
        let mut guard = MemoryGuard { reserve_bytes: 1_000, ..MemoryGuard::default() };
        guard.judge(4_000, 500, true);
        assert!(guard.is_short() && guard.stopped.is_none());
        guard.judge(4_000, 499, true);
        assert!(guard.stopped.is_some(), "the cap applies before memory runs out");
        guard.judge(4_000, 1_001, true);
        assert!(guard.stopped.is_none());
        guard.judge(4_000, 999, false);
        assert!(guard.stopped.is_some());
    }

    #[test]
    fn little_data_may_grow_while_others_use_the_memory() {
        assert_eq!(limits(&[(300, 301), (300, 299)]), [None, Some(300)]);
    }

    #[test]
    fn limit_sinks_if_new_data_cannot_use_freed_memory() {
        let looks = [(6_000, 900), (4_000, 900), (4_500, 700), (4_000, 700)];
        assert_eq!(limits(&looks), [Some(6_000), Some(6_000), Some(4_500), Some(4_500)]);
    }
}
