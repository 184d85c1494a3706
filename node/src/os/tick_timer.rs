//! Wakes an event loop for its next tick, on which the loop checks its timeouts.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use paxos::Now;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Minimum time between ticks. A busy node ticks at this interval.
const TICK_US: u64 = 5_000;

/// A kernel timer (timerfd). A Tokio timer would wake an idle node more often.
pub struct TickTimer {
    timer: AsyncFd<OwnedFd>,
    /// Time of the next tick, on the clock of [`Now`]. `u64::MAX` once the timer has expired.
    at_us: u64,
    last_tick_us: u64,
}

impl TickTimer {
    /// Creates a timer that expires immediately. Call this from the event loop's runtime.
    pub fn new() -> io::Result<TickTimer> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Boottime, flags)?;
        // SAFETY: the `AsyncFd` owns the file descriptor, and nothing else closes or replaces it.
        let timer = unsafe { AsyncFd::register_with_interest(timer, Interest::READABLE) }?;
        let mut timer = TickTimer { timer, at_us: u64::MAX, last_tick_us: 0 };
        timer.set(crate::os::clock::mono_us());
        Ok(timer)
    }

    /// Waits until the tick is due. The timer must then be rearmed with `set`.
    pub(crate) async fn expired(&mut self) {
        // There is no need to read the timer's expiration count, because `set` resets it.
        if let Ok(mut ready) = self.timer.readable().await {
            ready.clear_ready();
        }
        self.at_us = u64::MAX;
    }

    pub(crate) fn due_us(&self) -> u64 {
        self.at_us
    }

    /// Starts a tick if enough time has passed since the last one. Returns true if it did.
    pub(crate) fn begin_tick(&mut self, now: Now) -> bool {
        let is_due = now.mono_us >= self.last_tick_us + TICK_US;
        if is_due {
            self.last_tick_us = now.mono_us;
        }
        is_due
    }

    /// Schedules the next tick. If that time has already passed, the timer expires immediately.
    pub(crate) fn set(&mut self, due_us: u64) {
        let at_us = due_us.max(self.last_tick_us + TICK_US);
        if at_us == self.at_us {
            return;
        }
        self.at_us = at_us;
        let it_value = Duration::from_micros(at_us).try_into().expect("the time is valid");
        let spec = Itimerspec { it_interval: Timespec::default(), it_value };
        let set = timerfd_settime(self.timer.get_ref(), TimerfdTimerFlags::ABSTIME, &spec);
        set.expect("the timer and the time are valid");
    }
}
