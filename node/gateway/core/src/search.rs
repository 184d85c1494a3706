//! The search of a client for a node that can serve it. It ends when the client makes progress.

use crate::events::Reason;
use crate::nodes::{NodeKey, Nodes};

/// In a long outage, a client is closed after this many ticks. Closing it at once would cause thousands of
/// connections per second, because redis-rb repeats a blocking command without a pause.
const OUTAGE_TICKS: u64 = 3;

#[derive(Debug, Default)]
pub(crate) struct Search {
    /// `None` while the client does not search.
    since_tick: Option<u64>,
    /// The nodes whose links have broken since the last tick.
    broken: Vec<NodeKey>,
    /// The nodes that have refused the link, or lack the replies or messages that the client needs.
    useless: Vec<NodeKey>,
    /// How often the client has left a node that seemed lost.
    suspicion_count: u32,
}

impl Search {
    /// Does nothing if the search has begun.
    pub(crate) fn begin(&mut self, nodes: &Nodes) {
        self.since_tick.get_or_insert(nodes.current_tick());
    }

    pub(crate) fn end(&mut self) {
        *self = Search::default();
    }

    pub(crate) fn is_active(&self) -> bool {
        self.since_tick.is_some()
    }

    /// A client that does not read its replies delays itself, so its time limit begins again.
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
        self.broken.contains(&node) || self.useless.contains(&node)
    }

    pub(crate) fn note_broken_link(&mut self, node: NodeKey, nodes: &Nodes) {
        self.begin(nodes);
        self.broken.push(node);
    }

    /// Returns true if the client must leave this node, because it seems lost.
    pub(crate) fn suspect(&mut self, node: NodeKey, is_urgent: bool, nodes: &Nodes) -> bool {
        let is_lost = nodes.is_lost(node, self.suspicion_count, is_urgent);
        self.suspicion_count += u32::from(is_lost);
        is_lost
    }

    /// Notes that this node cannot help the client. Returns false if no other node is left.
    pub(crate) fn rule_out(&mut self, node: NodeKey, reason: Reason, nodes: &Nodes) -> bool {
        self.useless.push(node);
        if nodes.any_answers_except(&self.useless) {
            return true;
        }
        let may_wait = reason != Reason::Refused && nodes.any_may_return_except(&self.useless);
        if may_wait {
            // The client asks this node again after the next tick, and then decides again.
            self.useless.pop();
        }
        may_wait
    }
}
