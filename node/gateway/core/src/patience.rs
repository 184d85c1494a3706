//! Guesses why a client has closed its side. TCP does not tell whether it has given up, or has only
//! finished sending and still wants its writes.

use std::ops::RangeInclusive;

use resp::gateway::TIMED_OUT_US;
use rules::rule;

use crate::events::Event;
use crate::sockets::Sockets;

/// The shortest stall. This is the shortest default timeout of a known library.
const STALL_US: u64 = 500_000;
/// After a stall, the gateway needs at most this many ticks to read what has arrived meanwhile.
const CATCH_UP_TICKS: u64 = 5;

/// The last time in which the gateway has not run. Afterwards, it reads a command and a hang-up together, and
/// cannot tell how long the client has waited. So it executes the command, and reports the doubt.
#[derive(Debug, Default)]
pub(crate) struct Stall {
    began_us: u64,
    /// A hang-up may be from the time of the stall until this is 0.
    remaining_ticks: u64,
}

impl Stall {
    /// Call this whenever the clock advances. `former_us` is 0 at the start.
    pub(crate) fn note_time(&mut self, former_us: u64, now_us: u64) {
        if former_us > 0 && now_us >= former_us + STALL_US {
            *self = Stall { began_us: former_us, remaining_ticks: CATCH_UP_TICKS };
        }
    }

    pub(crate) fn tick(&mut self) {
        self.remaining_ticks = self.remaining_ticks.saturating_sub(1);
    }
}

#[derive(Debug, Default)]
pub(crate) struct Patience {
    last_input_us: u64,
    /// Since when the client waits for its next reply.
    waits_since_us: u64,
    hung_up_us: Option<u64>,
    may_have_left_in_stall: bool,
    /// The time in which the client has waited for its last answered write.
    last_write_us: Option<RangeInclusive<u64>>,
    is_paused: bool,
    /// Whether [`Event::LeftInDoubt`] was reported for this client.
    is_reported: bool,
}

impl Patience {
    pub(crate) fn note_input(&mut self, now_us: u64) {
        self.last_input_us = now_us;
    }

    /// The gateway sees no hang-up while it does not read. So the wait begins again after such a pause.
    pub(crate) fn note_reading(&mut self, may_read: bool, now_us: u64) {
        if rule!(PauseIsNoTimeout, self.is_paused) && self.hung_up_us.is_none() {
            self.last_input_us = now_us;
            self.waits_since_us = now_us;
        }
        self.is_paused = !may_read;
    }

    /// Call this when another command becomes the oldest unanswered one, and while a bulk load arrives.
    pub(crate) fn begin_wait(&mut self, now_us: u64) {
        if self.hung_up_us.is_none() {
            self.waits_since_us = now_us;
        }
    }

    pub(crate) fn note_hang_up(&mut self, now_us: u64, stall: &Stall, sockets: &mut Sockets) {
        if self.hung_up_us.is_some() {
            return;
        }
        self.hung_up_us = Some(now_us);
        self.may_have_left_in_stall = rule!(HangUpInStallIsInDoubt, stall.remaining_ticks > 0);
        // The gateway may have read the node's reply first, and passed it on to nobody.
        let has_waited = self.last_write_us.as_ref().is_some_and(|it| it.contains(&stall.began_us));
        if self.may_have_left_in_stall && has_waited {
            self.report_doubt(sockets);
        }
    }

    /// Whether the client has closed long after its last bytes.
    pub(crate) fn has_timed_out(&self) -> bool {
        self.has_closed_long_after(self.last_input_us)
    }

    /// Like [`Patience::has_timed_out`], but bytes during the wait for a reply do not count. They may be
    /// a `QUIT`, or the commands of other threads of the program.
    pub(crate) fn has_left_while_waiting(&self) -> bool {
        self.has_timed_out()
            || rule!(LateInputHidesNoHangUp, self.has_closed_long_after(self.waits_since_us))
    }

    fn has_closed_long_after(&self, time_us: u64) -> bool {
        self.hung_up_us.is_some_and(|hung_up_us| hung_up_us >= time_us + TIMED_OUT_US)
    }

    /// Call this for a write that was executed, or whose outcome stays unknown.
    pub(crate) fn note_write(&mut self, now_us: u64, sockets: &mut Sockets) {
        self.last_write_us = Some(self.waits_since_us.min(self.last_input_us)..=now_us);
        if self.has_timed_out() || self.may_have_left_in_stall {
            self.report_doubt(sockets);
        }
    }

    fn report_doubt(&mut self, sockets: &mut Sockets) {
        if !self.is_reported {
            self.is_reported = true;
            sockets.report(Event::LeftInDoubt);
        }
    }
}
