//! Tracks a client's search for a node that can serve it. The search ends when the client makes
//! progress.

use crate::events::Reason;
use crate::nodes::{NodeKey, Nodes};

/// Once the cluster has been down for a long time, a newly waiting client is closed after this many
/// ticks. Closing it immediately would cause thousands of reconnects per second, because redis-rb
/// retries a blocking command without backoff.
const OUTAGE_TICKS: u64 = 3;

#[derive(Debug, Default)]
pub(crate) struct Search {
    /// The tick at which the search started. `None` if the client is not searching.
    since_tick: Option<u64>,
    /// The nodes whose upstream connections broke since the last tick.
    broken: Vec<NodeKey>,
    /// The nodes that rejected the connection, or lack the client's missed replies or Pub/Sub
    /// messages.
    ruled_out: Vec<NodeKey>,
    /// How many times the client has been rerouted because its node appeared to have failed.
    suspicion_count: u32,
}

impl Search {
    /// Starts the client's search for a node, unless one is already under way.
    pub(crate) fn begin(&mut self, nodes: &Nodes) {
        self.since_tick.get_or_insert(nodes.current_tick());
    }

    pub(crate) fn end(&mut self) {
        *self = Search::default();
    }

    /// Like [`Search::end`], for an idle client without a connection. It keeps the nodes that are
    /// ruled out, or else the same node would reject the client on every tick.
    pub(crate) fn suspend(&mut self) {
        *self = Search { ruled_out: std::mem::take(&mut self.ruled_out), ..Search::default() };
    }

    pub(crate) fn is_active(&self) -> bool {
        self.since_tick.is_some()
    }

    /// Call this on every tick.
    pub(crate) fn tick(&mut self, restarts_timeout: bool, nodes: &Nodes) {
        self.broken.clear();
        if self.is_active() && restarts_timeout {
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

    /// Returns true if the client must be rerouted because this node appears to have failed.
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
            // Do not rule this node out yet. Retry it after the next tick, and decide again then.
            self.ruled_out.pop();
        }
        may_wait
    }
}
