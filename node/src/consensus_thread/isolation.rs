//! Detects that no other member is connected. Either the network has failed, or the membership has
//! changed and the members now reject this node. The node cannot tell the two cases apart.

use paxos::{Now, PeerView};

use super::ConsensusThread;

/// A node is considered isolated after this long without a connection to any other member. An
/// election, or a restart of all other nodes, takes less time.
const ISOLATED_AFTER_US: u64 = 5_000_000;

impl ConsensusThread {
    pub(super) fn check_isolation(&mut self, now: Now) -> Option<String> {
        let others = self.consensus.replica.peer_views(now);
        let is_connected =
            |peer: &PeerView| peer.connected || self.connections.is_connected(peer.node);
        if others.is_empty() || others.iter().any(is_connected) {
            self.tracker.isolated_since_us = None;
            self.tracker.has_logged_isolation = false;
            return None;
        }
        let since_us = *self.tracker.isolated_since_us.get_or_insert(now.mono_us);
        if now.mono_us.saturating_sub(since_us) < ISOLATED_AFTER_US {
            return None;
        }
        // Recompute the reason on every status update, because a peer that was down may now be
        // rejecting this node.
        let text = self.isolation_reason(&others);
        if !self.tracker.has_logged_isolation {
            tracing::warn!("{text}");
            self.tracker.has_logged_isolation = true;
        }
        Some(text)
    }

    fn isolation_reason(&self, others: &[PeerView]) -> String {
        let problems = others.iter().map(|PeerView { node, .. }| {
            let problem =
                self.connections.counters(*node).and_then(|counters| counters.last_error());
            let problem = problem.unwrap_or_else(|| "no connection".to_owned());
            format!("{}: {problem}", self.member_name(*node))
        });
        let problems = problems.collect::<Vec<_>>().join("; ");
        let (number, own) = (self.consensus.configuration().number, &self.setup.config.name);
        format!(
            "this node is isolated. No other member of configuration {number} is connected: \
             {problems}. If the network is working, the membership changed while this node was \
             down: check `paxosctl status -o wide`. If it lists {own}, run `paxosctl up` to give \
             this node the address of a current member. If not, {own} was removed from the \
             cluster: with its [[host]] in the inventory, run `paxosctl member remove {own}` to \
             stop it"
        )
    }
}
