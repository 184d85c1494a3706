//! Detects abandoned requests by inferring why a client closed its end of the connection. TCP does
//! not distinguish a client that timed out from one that has finished sending and still wants its
//! writes executed.

use std::ops::RangeInclusive;

use resp::gateway::TIMED_OUT_US;
use rules::rule;

use crate::events::Event;
use crate::sockets::Sockets;

/// If the gateway process does not run for at least this long, that counts as a stall. It equals
/// the shortest default timeout of any known client library.
const STALL_US: u64 = 500_000;
/// After a stall, the gateway needs at most this many ticks to read the input that accumulated.
const CATCH_UP_TICKS: u64 = 5;

/// The most recent period during which the gateway process did not run. After a stall, the gateway
/// reads a client's command and its disconnect together, and cannot tell whether the client timed
/// out in between. It therefore executes the command, but reports [`Event::LeftInDoubt`].
#[derive(Debug, Default)]
pub(crate) struct Stall {
    began_us: u64,
    /// Ticks left until the gateway has caught up on its input. Until then, any disconnect that it
    /// sees may have happened during the stall.
    remaining_ticks: u64,
}

impl Stall {
    /// Call this whenever the clock advances. `previous_us` is 0 on the first call.
    pub(crate) fn note_time(&mut self, previous_us: u64, now_us: u64) {
        if previous_us > 0 && now_us >= previous_us + STALL_US {
            *self = Stall { began_us: previous_us, remaining_ticks: CATCH_UP_TICKS };
        }
    }

    pub(crate) fn tick(&mut self) {
        self.remaining_ticks = self.remaining_ticks.saturating_sub(1);
    }
}

#[derive(Debug, Default)]
pub(crate) struct AbandonmentDetector {
    last_input_us: u64,
    /// When the client started waiting for its next reply.
    waiting_since_us: u64,
    hung_up_us: Option<u64>,
    may_have_left_in_stall: bool,
    /// The interval during which the client waited for its last completed write.
    last_write_us: Option<RangeInclusive<u64>>,
    is_paused: bool,
    /// Whether [`Event::LeftInDoubt`] has already been reported for this client.
    is_reported: bool,
}

impl AbandonmentDetector {
    pub(crate) fn note_input(&mut self, now_us: u64) {
        self.last_input_us = now_us;
    }

    /// Call this whenever reading from the client is allowed or paused. The gateway cannot see a
    /// disconnect while reading is paused, so paused time does not count toward the client's
    /// waiting time.
    pub(crate) fn note_reading(&mut self, may_read: bool, now_us: u64) {
        if rule!(ReadPauseIsNotATimeout, self.is_paused) && self.hung_up_us.is_none() {
            self.last_input_us = now_us;
            self.waiting_since_us = now_us;
        }
        self.is_paused = !may_read;
    }

    /// Restarts the client's waiting time. Call this when another command becomes the oldest
    /// pending one, and while the client is still sending a large pipeline.
    pub(crate) fn begin_wait(&mut self, now_us: u64) {
        if self.hung_up_us.is_none() {
            self.waiting_since_us = now_us;
        }
    }

    pub(crate) fn note_hang_up(&mut self, now_us: u64, stall: &Stall, sockets: &mut Sockets) {
        if self.hung_up_us.is_some() {
            return;
        }
        self.hung_up_us = Some(now_us);
        self.may_have_left_in_stall = rule!(HangUpInStallIsInDoubt, stall.remaining_ticks > 0);
        // If a write was pending when the stall began, the client may have disconnected during the
        // stall, before the gateway forwarded the reply.
        let has_waited = self.last_write_us.as_ref().is_some_and(|it| it.contains(&stall.began_us));
        if self.may_have_left_in_stall && has_waited {
            self.report_in_doubt(sockets);
        }
    }

    /// Whether the client appears to have timed out, because it disconnected long after its last
    /// input.
    pub(crate) fn has_timed_out(&self) -> bool {
        self.has_closed_long_after(self.last_input_us)
    }

    /// Like [`AbandonmentDetector::has_timed_out`], but ignores input that arrived while the client
    /// was waiting for a reply. That input may be a `QUIT`, or commands from other threads of the
    /// application.
    pub(crate) fn has_left_while_waiting(&self) -> bool {
        self.has_timed_out()
            || rule!(LateInputDoesNotHideHangUp, self.has_closed_long_after(self.waiting_since_us))
    }

    fn has_closed_long_after(&self, time_us: u64) -> bool {
        self.hung_up_us.is_some_and(|hung_up_us| hung_up_us >= time_us + TIMED_OUT_US)
    }

    /// Records a write that was executed or whose outcome is unknown. Reports
    /// [`Event::LeftInDoubt`] if the client may already have given up on it.
    pub(crate) fn note_write(&mut self, now_us: u64, sockets: &mut Sockets) {
        self.last_write_us = Some(self.waiting_since_us.min(self.last_input_us)..=now_us);
        if self.has_timed_out() || self.may_have_left_in_stall {
            self.report_in_doubt(sockets);
        }
    }

    fn report_in_doubt(&mut self, sockets: &mut Sockets) {
        if !self.is_reported {
            self.is_reported = true;
            sockets.report(Event::LeftInDoubt);
        }
    }
}
