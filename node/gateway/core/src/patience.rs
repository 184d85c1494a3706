//! Guesses why a client has closed its side. TCP does not tell whether it has given up, or has only
//! finished sending and still wants its writes.

use resp::gateway::TIMED_OUT_US;
use rules::rule;

use crate::events::Event;
use crate::sockets::Sockets;

#[derive(Debug, Default)]
pub(crate) struct Patience {
    last_input_us: u64,
    /// Since when the client waits for its next reply.
    waits_since_us: u64,
    hung_up_us: Option<u64>,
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

    pub(crate) fn note_hang_up(&mut self, now_us: u64) {
        self.hung_up_us.get_or_insert(now_us);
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
    pub(crate) fn report_if_late(&mut self, sockets: &mut Sockets) {
        if self.has_timed_out() && !self.is_reported {
            self.is_reported = true;
            sockets.report(Event::LeftInDoubt);
        }
    }
}
