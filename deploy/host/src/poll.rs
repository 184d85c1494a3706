//! Waiting for a condition that only repeated tries can show. `paxosctl` uses this too.

use std::time::{Duration, Instant};

/// The pause between two tries, and the deadline for all of them.
///
/// The caller makes the tries, and calls [`Poll::next_try`] between them. So the deadline never
/// interrupts a try, and a try follows each pause.
#[derive(Clone, Copy, Debug)]
pub struct Poll {
    pause: Duration,
    /// `None` if the time is too long for the clock.
    deadline: Option<Instant>,
}

impl Poll {
    /// The time begins now.
    pub fn within(time: Duration, pause: Duration) -> Poll {
        Poll { pause, deadline: Instant::now().checked_add(time) }
    }

    pub fn until(deadline: Instant, pause: Duration) -> Poll {
        Poll { pause, deadline: Some(deadline) }
    }

    /// Waits until the next try is due. Returns false at once if the deadline has passed.
    #[must_use]
    pub async fn next_try(&self) -> bool {
        if self.is_over() {
            return false;
        }
        tokio::time::sleep(self.pause).await;
        true
    }

    /// Like [`Poll::next_try`], but blocks the thread.
    #[must_use]
    pub(crate) fn next_try_blocking(&self) -> bool {
        if self.is_over() {
            return false;
        }
        std::thread::sleep(self.pause);
        true
    }

    fn is_over(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn next_try_is_refused_only_after_the_deadline() {
        let open = Poll::within(Duration::MAX, Duration::ZERO);
        assert!(open.next_try().await && open.next_try_blocking());
        let over = Poll::within(Duration::ZERO, Duration::MAX);
        assert!(!over.next_try().await && !over.next_try_blocking());
    }
}
