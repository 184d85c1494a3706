//! Connectivity: determines which peers this node can reach, and whether they form a quorum.

use rules::required;

use super::{Election, Peer};
use crate::ballot::NodeId;
use crate::configuration::Configuration;
use crate::message::{Heartbeat, Pace};

impl Election {
    /// Returns each peer's maximum command size, as reported in its last heartbeat.
    pub(crate) fn command_limits(&self) -> impl Iterator<Item = u64> {
        self.peers.values().map(|peer| peer.heartbeat.command_bytes_max)
    }

    /// Returns the peers with which this node has recently exchanged heartbeats in both directions.
    pub(crate) fn connected(&self, now_us: u64) -> impl Iterator<Item = (NodeId, &Peer)> + '_ {
        let silence_us = self.settings.timing.silence_us;
        let is_connected =
            move |(_, peer): &(&NodeId, &Peer)| peer.is_connected(now_us, silence_us);
        self.peers.iter().filter(is_connected).map(|(node, peer)| (*node, peer))
    }

    /// Returns the peers that can reach every node that this node can, plus at least one more, each
    /// with the number of nodes it reaches. Excludes previous leaders that resigned for being slow.
    pub(crate) fn better_connected_peers(
        &self,
        now_us: u64,
    ) -> impl Iterator<Item = (usize, NodeId)> {
        let own_count = self.connected(now_us).count();
        self.connected(now_us).filter_map(move |(node, peer)| {
            let theirs = &peer.heartbeat.connected;
            let is_better = theirs.len() > own_count
                && self.is_at_least_as_connected(now_us, node, peer)
                && peer.heartbeat.pace != Pace::Resigned;
            is_better.then_some((theirs.len(), node))
        })
    }

    /// True if the peer `node` can reach every node that this node can.
    pub(super) fn is_at_least_as_connected(&self, now_us: u64, node: NodeId, peer: &Peer) -> bool {
        let theirs = &peer.heartbeat.connected;
        self.connected(now_us).all(|(other, _)| other == node || theirs.contains(&other))
    }

    /// True if this node is connected, in both directions, to a quorum of voters that can accept
    /// proposals.
    pub(crate) fn is_quorum_connected(&self, now_us: u64, configuration: &Configuration) -> bool {
        self.reaches_quorum_of(now_us, configuration, |_| true)
    }

    /// Like `is_quorum_connected`, but counts only peers whose last heartbeat satisfies
    /// `is_counted`.
    pub(crate) fn reaches_quorum_of(
        &self,
        now_us: u64,
        configuration: &Configuration,
        is_counted: impl Fn(&Heartbeat) -> bool,
    ) -> bool {
        let own = self.settings.id;
        let own_vote = usize::from(configuration.is_voter(own) && self.health.can_accept);
        let others = self
            .connected(now_us)
            .filter(|(node, peer)| {
                let is_able = required!(OnlyAbleNodesCount, peer.heartbeat.can_accept);
                configuration.is_voter(*node) && is_able && is_counted(&peer.heartbeat)
            })
            .count();
        own_vote + others >= configuration.quorum_size()
    }

    /// True if this node can form a quorum only with the help of nodes whose disks are nearly full.
    /// Such nodes count toward the quorum even if they currently reject proposals, because they
    /// resume accepting when the cluster needs them.
    pub(crate) fn needs_full_disks(&self, now_us: u64, configuration: &Configuration) -> bool {
        let own = (self.settings.id, self.health.can_accept, self.health.disk_full);
        let others = self.connected(now_us).map(|(id, peer)| {
            let heartbeat = &peer.heartbeat;
            (id, heartbeat.can_accept, heartbeat.full)
        });
        let (mut with_space, mut all) = (0, 0);
        for (_, can_accept, full) in
            others.chain([own]).filter(|(id, ..)| configuration.is_voter(*id))
        {
            with_space += usize::from(can_accept && !full);
            all += usize::from(can_accept || full);
        }
        let quorum_size = configuration.quorum_size();
        with_space < quorum_size && all >= quorum_size
    }

    /// True if the other nodes could make progress without this one: a quorum of them has free disk
    /// space, and one member of that quorum is connected to the rest.
    pub(crate) fn others_have_space(&self, now_us: u64, configuration: &Configuration) -> bool {
        let with_space: Vec<(NodeId, &Peer)> = self
            .connected(now_us)
            .filter(|(node, peer)| {
                let heartbeat = &peer.heartbeat;
                configuration.is_voter(*node) && heartbeat.can_accept && !heartbeat.full
            })
            .collect();
        with_space.iter().any(|(node, peer)| {
            let reaches =
                |other: &NodeId| other == node || peer.heartbeat.connected.contains(other);
            let reached = with_space.iter().filter(|(other, _)| reaches(other)).count();
            reached >= configuration.quorum_size()
        })
    }

    /// Returns whether the leader needs nodes with nearly full disks for its quorum, according to
    /// its last heartbeat. Returns `None` if this is unknown: either no heartbeat for the leader's
    /// ballot has arrived recently, or the leader has no quorum but has not asked those nodes to
    /// resume accepting.
    pub(crate) fn leader_needs_full_disks(&self, now_us: u64) -> Option<bool> {
        let (node, ballot) = self.followed()?;
        let heartbeat = &self.peers.get(&node)?.heartbeat;
        let is_heard = self.leader_silence_us(now_us) < self.silence_us(now_us);
        match heartbeat.full {
            _ if heartbeat.leading != Some(ballot) => None,
            true => is_heard.then_some(true),
            false => self.working_leader(now_us).map(|_| false),
        }
    }

    /// True if this leader can reach a quorum. A newly elected leader is assumed to reach one until
    /// the replies to its first heartbeats have had time to arrive. Otherwise it would report that
    /// it has no quorum, and its followers would start another election.
    pub(crate) fn leader_reaches_quorum(&self, now_us: u64, configuration: &Configuration) -> bool {
        self.is_newly_elected(now_us) || self.is_quorum_connected(now_us, configuration)
    }

    /// True if this leader can expect lease grants from a quorum, counting the nodes that have
    /// leases enabled and are sending heartbeats. Right after the election, a node whose first
    /// heartbeat has not arrived yet counts too. If this is false, the leader must not wait for
    /// grants, because they would never arrive.
    pub(crate) fn can_expect_grants(&self, now_us: u64, configuration: &Configuration) -> bool {
        let might_grant = |node: &NodeId| {
            let Some(peer) = self.peers.get(node) else { return self.is_newly_elected(now_us) };
            match peer.received_us {
                Some(at) => {
                    let heard = now_us.saturating_sub(at) < self.settings.timing.silence_us;
                    required!(SilentNodesCannotGrant, heard) && peer.heartbeat.lease_us > 0
                }
                None => peer.heartbeat.sequence == 0 && self.is_newly_elected(now_us),
            }
        };
        let own = self.settings.id;
        let count = configuration.voters().filter(|node| *node == own || might_grant(node)).count();
        count >= configuration.quorum_size()
    }

    /// True if the replies to this leader's first heartbeats may still be in transit.
    fn is_newly_elected(&self, now_us: u64) -> bool {
        let silence_us = self.settings.timing.silence_us;
        self.elected_us.is_some_and(|at| now_us.saturating_sub(at) < silence_us)
    }
}
