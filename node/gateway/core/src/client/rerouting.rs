//! Decides when a client leaves its node, because the node has failed or another one is better.

use rules::rule;

use super::{Client, PAUSE_BYTES, Shared};
use crate::nodes::Nodes;
use crate::sent_chunk::Delay;

impl Client {
    pub(crate) fn tick(&mut self, shared: &mut Shared) {
        // A client that does not read its replies is causing the delay itself.
        let is_excused = shared.sockets.unsent(self.socket).len() >= PAUSE_BYTES
            || rule!(StandInOutlastsOutage, self.is_stand_in() && !shared.nodes.any_serves());
        self.search.tick(is_excused, &shared.nodes);
        if self.is_previous_due(&shared.nodes) {
            self.close_previous(shared);
        }
        if shared.nodes.expires_commands() {
            self.expire_commands(shared);
        }
        if self.must_leave_serving_node(&shared.nodes) {
            return self.on_upstream_lost(shared);
        }
        self.reroute_if_node_failed(shared);
    }

    pub(crate) fn reroute_if_node_failed(&mut self, shared: &mut Shared) {
        let is_urgent = self.is_urgent() && self.state.can_reroute();
        let Some(upstream) = &self.upstream else { return };
        // Keep a connection that is still delivering replies to in-flight writes, even if its node
        // is shutting down. The replies may be too large for the other nodes to have cached, and
        // would then be lost in a reroute.
        let is_active =
            upstream.input_tick.is_some_and(|tick| tick + 1 >= shared.nodes.current_tick());
        let is_receiving_replies = is_active && self.chunk.is_some();
        if !is_receiving_replies && self.search.suspect(upstream.node, is_urgent, &shared.nodes) {
            self.on_upstream_lost(shared);
        }
    }

    pub(crate) fn is_searching(&self) -> bool {
        self.search.is_active()
    }

    /// Whether the application is waiting for a reply and could time out. Blocked commands and
    /// subscribers expect to wait, so they are not urgent.
    pub(crate) fn is_urgent(&self) -> bool {
        !self.requests.is_empty() && self.delay() != Some(Delay::Blocked)
    }

    /// Whether [`Client::tick`] has something to do.
    pub(crate) fn needs_tick(&self, nodes: &Nodes) -> bool {
        self.has_no_serving_node(nodes)
            || self.must_leave_serving_node(nodes)
            || self.is_previous_due(nodes)
            || self.broadcast.is_some()
    }

    pub(super) fn has_no_serving_node(&self, nodes: &Nodes) -> bool {
        self.is_searching()
            || self.upstream.as_ref().is_some_and(|upstream| !nodes.serves(upstream.node))
    }

    /// Whether this client must be rerouted even though its node is still serving.
    fn must_leave_serving_node(&self, nodes: &Nodes) -> bool {
        let Some(upstream) = &self.upstream else { return false };
        if self.must_replace_multicast(nodes) {
            return true;
        }
        // Both connections of a `CLIENT TRACKING … REDIRECT` must use the same node, and new
        // connections go to the preferred node.
        if upstream.has_better_node(nodes) && self.state.takes_part_in_redirect() {
            return upstream.awaited.is_empty();
        }
        // Reroute away from a network path with packet loss, but let an in-flight write get its
        // reply first, because the reply may be too large for the other nodes to have cached.
        rule!(WaitingClientLeavesLossyPath, upstream.has_become_lossy(nodes))
            && (self.chunk.is_none() || self.delay() == Some(Delay::Blocked))
            && self.state.can_reroute()
    }
}
