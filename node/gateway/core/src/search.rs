//! Tracks a client's search for a node that can serve it. The search ends when the client makes
//! progress.

use crate::events::Reason;
use crate::nodes::{NodeKey, Nodes};

/// During a long outage, a client is closed after this many ticks. Closing it immediately would
/// cause thousands of connections per second, because redis-rb retries a blocking command without
/// backoff.
const OUTAGE_TICKS: u64 = 3;

#[derive(Debug, Default)]
pub(crate) struct Search {
    /// The tick at which the search started. `None` if the client is not searching.
    since_tick: Option<u64>,
    /// The nodes whose upstream connections broke since the last tick.
    broken: Vec<NodeKey>,
    /// The nodes that rejected the connection, or do not have the replies or messages that the
    /// client needs.
    ruled_out: Vec<NodeKey>,
    /// How many times the client has left a node that it suspected of being lost.
    suspicion_count: u32,
}

impl Search {
    /// Starts the search, unless it is already active.
    pub(crate) fn begin(&mut self, nodes: &Nodes) {
        self.since_tick.get_or_insert(nodes.current_tick());
    }

    pub(crate) fn end(&mut self) {
        *self = Search::default();
    }

    pub(crate) fn is_active(&self) -> bool {
        self.since_tick.is_some()
    }

    /// Restarts the timeout while the client is not reading its replies, because the delay is then
    /// its own doing.
    pub(crate) fn tick(&mut self, has_unread_replies: bool, nodes: &Nodes) {
        self.broken.clear();
        if self.is_active() && has_unread_replies {
            self.since_tick = Some(nodes.current_tick());
        }
    }

    pub(crate) fn is_overdue(&self, nodes: &Nodes) -> bool {
        let Some(tick) = self.since_tick else { return false };
        nodes.is_overdue(tick) || (nodes.is_down() && nodes.current_tick() >= tick + OUTAGE_TICKS)
    }

    pub(crate) fn avoids(&self, node: NodeKey) -> bool {
        self.broken.contains(&node) || self.ruled_out.contains(&node)
    }

    pub(crate) fn note_broken_upstream(&mut self, node: NodeKey, nodes: &Nodes) {
        self.begin(nodes);
        self.broken.push(node);
    }

    /// Returns true if the client must leave this node because it appears to be lost.
    pub(crate) fn suspect(&mut self, node: NodeKey, is_urgent: bool, nodes: &Nodes) -> bool {
        let is_lost = nodes.is_lost(node, self.suspicion_count, is_urgent);
        self.suspicion_count += u32::from(is_lost);
        is_lost
    }

    /// Records that this node cannot serve the client. Returns false if there is no other node to
    /// try.
    pub(crate) fn rule_out(&mut self, node: NodeKey, reason: Reason, nodes: &Nodes) -> bool {
        self.ruled_out.push(node);
        if nodes.any_responds_except(&self.ruled_out) {
            return true;
        }
        let may_wait = reason != Reason::Rejected && nodes.any_may_return_except(&self.ruled_out);
        if may_wait {
            // Retry this node after the next tick, and reevaluate then.
            self.ruled_out.pop();
        }
        may_wait
    }
}
