//! Keeps writes that have waited through an outage from starting afterward.
//!
//! Some libraries give up on a command but keep its connection open. If the command ran much later,
//! it could take a lock that nobody releases. A Redis server that is down would have closed the
//! connection, so the gateway does the same. A write that is in flight is settled first, and gets its
//! reply if it was executed.

use rules::rule;

use super::{Client, Shared};
use crate::nodes::Nodes;
use crate::sent_chunk::Delay;
use crate::state::Effect;

impl Client {
    /// Marks the pending commands as stale. Call this when [`Nodes::expires_commands`].
    pub(super) fn expire_commands(&mut self, shared: &mut Shared) {
        // The client of a blocked command expects to wait.
        let is_blocked = self.delay() == Some(Delay::Blocked);
        self.stale = usize::from(is_blocked)..self.requests.count();
        // A node without a leader holds a write for seconds, unless its connection closes.
        if rule!(OutageCancelsHeldWrite, self.chunk.is_some() && !is_blocked) {
            self.on_upstream_lost(shared);
        }
    }

    /// Call this when the oldest pending command has its reply.
    pub(super) fn shift_stale_commands(&mut self) {
        self.stale = self.stale.start.saturating_sub(1)..self.stale.end.saturating_sub(1);
    }

    /// Whether a stale command that may write has not been executed, and is not in flight.
    pub(super) fn has_stale_write(&self, nodes: &Nodes) -> bool {
        let may_write = |command| match Effect::of(command) {
            Effect::None => !nodes.is_repeatable(command),
            effect => effect == Effect::Exec,
        };
        rule!(StaleWriteNeverStarts, !self.stale.is_empty())
            && self.chunk.is_none()
            && self.requests.iter().take(self.stale.end).skip(self.stale.start).any(may_write)
    }
}
