//! Decides which socket the event loop services next.
//!
//! A socket that carries short requests or heartbeats is *interactive*, and is serviced in every
//! iteration. A socket that carries Pub/Sub messages or a long transfer is *bulk*. There can be
//! thousands of those with work to do, so they take turns, and an iteration services only a few.

use std::collections::VecDeque;

use gateway_core::Socket;

/// Bulk sockets get this much time per iteration, or as much as the interactive ones took.
const BULK_US_MIN: u64 = 1_000;

#[derive(Default)]
pub(crate) struct Turns {
    interactive: VecDeque<Socket>,
    bulk: VecDeque<Socket>,
}

/// The turns that are left in one iteration. A socket that is added later waits for the next one.
pub(crate) struct Iteration {
    interactive_count: usize,
    bulk_count: usize,
    began_us: u64,
    bulk_ends_us: Option<u64>,
}

impl Turns {
    pub(crate) fn add(&mut self, socket: Socket, is_bulk: bool) {
        if is_bulk { &mut self.bulk } else { &mut self.interactive }.push_back(socket);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.interactive.is_empty() && self.bulk.is_empty()
    }

    pub(crate) fn begin_iteration(&self, now_us: u64) -> Iteration {
        let (interactive_count, bulk_count) = (self.interactive.len(), self.bulk.len());
        Iteration { interactive_count, bulk_count, began_us: now_us, bulk_ends_us: None }
    }

    /// Returns the next socket to service, or `None` once the iteration is over.
    pub(crate) fn take_next(
        &mut self,
        iteration: &mut Iteration,
        read_clock: impl FnOnce() -> u64,
    ) -> Option<Socket> {
        if iteration.interactive_count > 0 {
            iteration.interactive_count -= 1;
            return self.interactive.pop_front();
        }
        iteration.bulk_count = iteration.bulk_count.checked_sub(1)?;
        let now_us = read_clock();
        let share_us = (now_us - iteration.began_us).max(BULK_US_MIN);
        let ends_us = *iteration.bulk_ends_us.get_or_insert(now_us + share_us);
        if now_us < ends_us { self.bulk.pop_front() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_waits_for_few_bulk_sockets_and_those_are_all_serviced() {
        const TURN_US: u64 = 100;
        let (mut turns, mut now_us, mut bulk) = (Turns::default(), 0, Vec::new());
        for number in 1..=1_500 {
            turns.add(Socket(number), true);
        }
        while !turns.is_empty() {
            turns.add(Socket(0), false);
            let (mut iteration, mut serviced) = (turns.begin_iteration(now_us), Vec::new());
            while let Some(Socket(number)) = turns.take_next(&mut iteration, || now_us) {
                serviced.push(number);
                now_us += TURN_US;
            }
            assert_eq!((serviced[0], serviced.len() as u64), (0, 1 + BULK_US_MIN / TURN_US));
            bulk.extend_from_slice(&serviced[1..]);
        }
        assert_eq!(bulk, Vec::from_iter(1..=1_500));
    }
}
