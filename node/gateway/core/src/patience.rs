//! Guesses why a client has closed its side. TCP does not tell whether it has given up, or has only
//! finished sending and still wants its writes.

use rules::rule;

use crate::events::Event;
use crate::sockets::Sockets;

/// The shortest timeout that the gateway expects of a client. A client that has finished sending
/// closes sooner.
const TIMED_OUT_US: u64 = 100_000;

#[derive(Debug, Default)]
pub(crate) struct Patience {
    last_input_us: u64,
    /// Since when the client waits for its next reply.
    waits_since_us: u64,
    hung_up_us: Option<u64>,
    /// Whether [`Event::LeftInDoubt`] was reported for this client.
    is_reported: bool,
}

impl Patience {
    pub(crate) fn note_input(&mut self, now_us: u64) {
        self.last_input_us = now_us;
    }

    /// Call this when another command becomes the oldest unanswered one.
    pub(crate) fn begin_wait(&mut self, now_us: u64) {
        if self.hung_up_us.is_none() {
            self.waits_since_us = now_us;
        }
    }

    pub(crate) fn note_hang_up(&mut self, now_us: u64) {
        self.hung_up_us.get_or_insert(now_us);
    }

    /// Whether the client has closed long after its last bytes.
    pub(crate) fn has_timed_out(&self) -> bool {
        self.has_closed_long_after(self.last_input_us)
    }

    /// Like [`Patience::has_timed_out`], but bytes during the wait for a reply do not count. They may be
    /// a `QUIT`, or the rest of a pipeline that the gateway has read late.
    pub(crate) fn has_left_while_waiting(&self) -> bool {
        self.has_timed_out()
            || rule!(LateInputHidesNoHangUp, self.has_closed_long_after(self.waits_since_us))
    }

    fn has_closed_long_after(&self, time_us: u64) -> bool {
        self.hung_up_us.is_some_and(|hung_up_us| hung_up_us >= time_us + TIMED_OUT_US)
    }

    /// Call this for a write that was executed, or whose outcome stays unknown.
    pub(crate) fn report_if_late(&mut self, sockets: &mut Sockets) {
        if self.has_timed_out() && !self.is_reported {
            self.is_reported = true;
            sockets.report(Event::LeftInDoubt);
        }
    }
}
