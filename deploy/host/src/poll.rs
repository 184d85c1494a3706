//! Polling with a deadline. Also used by `paxosctl`.

use std::time::Duration;

use tokio::time::Instant;

/// The interval between attempts, and the overall deadline.
///
/// The caller makes the attempts and calls [`Poll::next_try`] between them. The deadline therefore
/// never interrupts an attempt, and every sleep is followed by another attempt.
#[derive(Clone, Copy, Debug)]
pub struct Poll {
    interval: Duration,
    /// `None` if the timeout is too long to represent.
    deadline: Option<Instant>,
}

impl Poll {
    /// Sets the deadline to `time` from now.
    pub fn within(time: Duration, interval: Duration) -> Poll {
        Poll { interval, deadline: Instant::now().checked_add(time) }
    }

    pub fn until(deadline: Instant, interval: Duration) -> Poll {
        Poll { interval, deadline: Some(deadline) }
    }

    /// Sleeps until the next attempt. Returns false immediately if the deadline has passed.
    #[must_use]
    pub async fn next_try(&self) -> bool {
        if self.is_expired() {
            return false;
        }
        tokio::time::sleep(self.interval).await;
        true
    }

    /// Like [`Poll::next_try`], but blocks the thread.
    #[must_use]
    pub(crate) fn next_try_blocking(&self) -> bool {
        if self.is_expired() {
            return false;
        }
        std::thread::sleep(self.interval);
        true
    }

    fn is_expired(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn next_try_returns_false_only_after_the_deadline() {
        let open = Poll::within(Duration::MAX, Duration::ZERO);
        assert!(open.next_try().await && open.next_try_blocking());
        let over = Poll::within(Duration::ZERO, Duration::MAX);
        assert!(!over.next_try().await && !over.next_try_blocking());
    }
}
