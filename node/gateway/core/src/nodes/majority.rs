//! Tells an outage, in which no majority of the voters is connected, from a slow failover.

use rules::rule;

use super::{Node, Nodes};

/// An outage begins after this long without a majority. Noticing that takes up to 0.5 s more, and the
/// sum must stay well below 3 s, which is when Redisson gives up on a command.
const OUTAGE_TICKS: u64 = 18;
/// During an outage, waiting commands expire at this interval. Closing their clients immediately
/// would cause thousands of reconnects per second.
const EXPIRY_TICKS: u64 = 3;

impl Nodes {
    /// Call this on every tick. An outage ends only when a node serves, because nodes that have just
    /// restarted can need much longer to load their data.
    pub(super) fn watch_majority(&mut self) {
        let may_elect = self.ticks_without_majority < OUTAGE_TICKS
            && rule!(SlowFailoverIsNoOutage, self.by_key.values().any(|it| self.has_majority(it)));
        self.ticks_without_majority =
            if self.any_serves() || may_elect { 0 } else { self.ticks_without_majority + 1 };
    }

    /// Whether this node responds, and is connected to enough peers to form a majority. The gateway
    /// itself need not reach those peers.
    fn has_majority(&self, node: &Node) -> bool {
        let Some(cluster) = &self.cluster else { return false };
        let is_reached = |id: &u32| node.id == Some(*id) || node.exchange.has_peer(*id);
        let voters = cluster.members.iter().filter(|(id, _)| !cluster.learners.contains(id));
        let count = voters.clone().filter(|(id, _)| is_reached(id)).count();
        node.condition.is_responding() && count > voters.count() / 2
    }

    /// Whether commands must stay in the gateway, where they can still be dropped.
    pub(crate) fn is_missing_majority(&self) -> bool {
        self.ticks_without_majority > 0 && !self.any_serves()
    }

    /// Whether the commands that are waiting at this tick have waited in an outage.
    pub(crate) fn expires_commands(&self) -> bool {
        let ticks = self.ticks_without_majority.checked_sub(OUTAGE_TICKS);
        ticks.is_some_and(|ticks| ticks.is_multiple_of(EXPIRY_TICKS))
    }
}
