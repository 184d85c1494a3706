//! Keeps the consensus thread awake while it serves a *sequential client*. This is a single client
//! that sends each request right after the last reply. It has to wait whenever a thread wakes up. In a
//! virtual machine, that can take longer than the request itself.
//!
//! Polling uses a whole core, so the thread sleeps as usual in all other cases: if requests are rare,
//! if they overlap, or if other threads need the core.

use crate::os::clock::mono_us;

/// The requests of a sequential client are at most this far apart.
const GAP_US_MAX: u64 = 2_000;
/// A longer batch probably has the requests of many clients.
const BATCH_BYTES_MAX: usize = 1 << 10;
/// The thread polls if [`Polling::score`] is at least this high.
const SCORE_MIN: u32 = 16;
/// If the thread gets its core back only after this time, polling has delayed the client.
const LOST_US_MIN: u64 = 1_000;
/// After such a delay, polling pauses for this many times as long. So the delays take at most 5 % of
/// the time.
const LOST_SHARE: u64 = 20;
/// A pause may begin this far in the past, so that a rare delay causes no pause.
const AVERAGE_US: u64 = 200_000;

#[derive(Debug, Default)]
pub(super) struct Polling {
    /// Rises by 1 with each sequential request, and falls by 8 with each other request. So it stays
    /// low if requests arrive at random times.
    score: u32,
    /// The next request of a sequential client arrives before this time.
    until_us: u64,
    paused_until_us: u64,
}

impl Polling {
    /// Call this function for each new batch or read round. `is_alone` is true if no other batch or
    /// round is in progress. `bytes` is the length of the batch.
    pub(super) fn note_request(&mut self, now_us: u64, is_alone: bool, bytes: usize) {
        self.score = match is_alone && bytes <= BATCH_BYTES_MAX && now_us < self.until_us {
            true => (self.score + 1).min(2 * SCORE_MIN),
            false => self.score.saturating_sub(SCORE_MIN / 2),
        };
        self.until_us = now_us + GAP_US_MAX;
    }

    fn is_due(&self, now_us: u64) -> bool {
        self.score >= SCORE_MIN && (self.paused_until_us..self.until_us).contains(&now_us)
    }

    /// Notes that other threads had the core from `since_us` to `now_us`.
    fn note_yield(&mut self, since_us: u64, now_us: u64) {
        if now_us >= since_us + LOST_US_MIN {
            let from_us = self.paused_until_us.max(now_us.saturating_sub(AVERAGE_US));
            self.paused_until_us = from_us + LOST_SHARE * (now_us - since_us).min(AVERAGE_US);
        }
    }

    /// Lets the runtime look for events without sleeping, as long as polling is due. Never ends.
    pub(super) async fn run(&mut self) -> std::convert::Infallible {
        while let Some(since_us) = Some(mono_us()).filter(|now_us| self.is_due(*now_us)) {
            std::thread::yield_now();
            self.note_yield(since_us, mono_us());
            // The metrics count polling as idle time.
            super::woke_up();
            tokio::task::yield_now().await;
        }
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests {
    use rand::{Rng, SeedableRng, rngs::SmallRng};

    use super::*;

    /// Returns after how many of 10 000 requests the thread polls. Each request takes 500 µs. With
    /// `lost_us`, each attempt to poll loses the core for this time.
    fn polled(mut gap_us: impl FnMut() -> u64, lost_us: u64) -> usize {
        let (mut polling, mut now_us) = (Polling::default(), 0);
        let request = |_: &usize| {
            let gap_us = gap_us();
            now_us += gap_us;
            polling.note_request(now_us, gap_us >= 500, 100);
            assert!(!polling.is_due(now_us + GAP_US_MAX), "polling must end by itself");
            let is_due = polling.is_due(now_us);
            if is_due {
                polling.note_yield(now_us, now_us + lost_us);
            }
            is_due
        };
        (0..10_000).filter(request).count()
    }

    #[test]
    fn thread_polls_only_for_a_sequential_client() {
        assert!(polled(|| 600, 10) > 9_900);
        assert_eq!(polled(|| 100, 10), 0, "the requests overlap");
        let mut polling = Polling::default();
        (0..100).for_each(|now_us| polling.note_request(now_us, true, 2_000));
        assert!(!polling.is_due(100), "the batches are long");
        let mut random = SmallRng::seed_from_u64(1);
        for mean_us in [200.0, 500.0, 1_000.0, 2_000.0, 10_000.0] {
            let count = polled(|| (-mean_us * random.random::<f64>().ln()) as u64, 10);
            assert!(count < 10, "{count} of the requests at random times, {mean_us} µs apart");
        }
    }

    #[test]
    fn polling_loses_little_time_on_a_busy_core() {
        let (all_us, lost_us) = (10_000 * 600, polled(|| 600, 3_000) * 3_000);
        assert!(lost_us > 0 && lost_us < all_us / 18, "{lost_us} of {all_us} µs");
    }
}
