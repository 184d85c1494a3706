//! Determines which nodes this node reaches, and whether they are a quorum.

use rules::required;

use super::{Election, Peer};
use crate::ballot::NodeId;
use crate::configuration::Configuration;
use crate::message::{Heartbeat, Pace};

impl Election {
    /// Returns the `command_bytes_max` in the last heartbeat of each peer.
    pub(crate) fn command_limits(&self) -> impl Iterator<Item = u64> {
        self.peers.values().map(|peer| peer.heartbeat.command_bytes_max)
    }

    /// Returns the peers from and to which heartbeats have recently arrived.
    pub(crate) fn connected(&self, now_us: u64) -> impl Iterator<Item = (NodeId, &Peer)> + '_ {
        let silence_us = self.settings.timing.silence_us;
        let is_connected =
            move |(_, peer): &(&NodeId, &Peer)| peer.is_connected(now_us, silence_us);
        self.peers.iter().filter(is_connected).map(|(node, peer)| (*node, peer))
    }

    /// Returns the peers that reach every node that this node reaches, and at least one more. Each
    /// comes with the number of nodes that it reaches. A former leader that was slow is left out.
    pub(crate) fn better_connected(&self, now_us: u64) -> impl Iterator<Item = (usize, NodeId)> {
        let own_count = self.connected(now_us).count();
        self.connected(now_us).filter_map(move |(node, peer)| {
            let theirs = &peer.heartbeat.connected;
            let is_better = theirs.len() > own_count
                && self.reaches_as_much(now_us, node, peer)
                && peer.heartbeat.pace != Pace::Resigned;
            is_better.then_some((theirs.len(), node))
        })
    }

    /// True if the peer `node` reaches every node that this node reaches.
    pub(super) fn reaches_as_much(&self, now_us: u64, node: NodeId, peer: &Peer) -> bool {
        let theirs = &peer.heartbeat.connected;
        self.connected(now_us).all(|(other, _)| other == node || theirs.contains(&other))
    }

    /// True if this node reaches, in both directions, a quorum of voters that can accept proposals.
    pub(crate) fn is_quorum_connected(&self, now_us: u64, configuration: &Configuration) -> bool {
        self.reaches_quorum_of(now_us, configuration, |_| true)
    }

    /// Like `is_quorum_connected`, but counts only peers whose last heartbeat satisfies `counts`.
    pub(crate) fn reaches_quorum_of(
        &self,
        now_us: u64,
        configuration: &Configuration,
        counts: impl Fn(&Heartbeat) -> bool,
    ) -> bool {
        let own = self.settings.id;
        let own_vote = usize::from(configuration.is_voter(own) && self.health.can_accept);
        let others = self
            .connected(now_us)
            .filter(|(node, peer)| {
                let is_able = required!(OnlyAbleNodesCount, peer.heartbeat.can_accept);
                configuration.is_voter(*node) && is_able && counts(&peer.heartbeat)
            })
            .count();
        own_vote + others >= configuration.quorum_size()
    }

    /// True if this node needs nodes with nearly full disks for a quorum. They count even if they
    /// refuse proposals now, because they will accept if the cluster needs them.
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

    /// True if the other nodes could continue without this one: enough of them for a quorum have
    /// disk space, and one of these nodes is connected to the rest of this quorum.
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
    /// its heartbeats. `None` if no heartbeat of its ballot has arrived recently, or if the leader
    /// reaches no quorum but does not ask for these nodes.
    pub(crate) fn leader_needs_full_disks(&self, now_us: u64) -> Option<bool> {
        let (node, ballot) = self.followed()?;
        let heartbeat = &self.peers.get(&node)?.heartbeat;
        let is_heard = self.leader_silence_us(now_us) < self.silence_us(now_us);
        match heartbeat.full {
            _ if heartbeat.leading != Some(ballot) => None,
            true => is_heard.then_some(true),
            false => self.happy_with(now_us).map(|_| false),
        }
    }

    /// True if this leader reaches a quorum. Also true directly after the election, when the
    /// answers to its first heartbeats are still on their way. Otherwise its followers would start
    /// an election.
    pub(crate) fn leader_reaches_quorum(&self, now_us: u64, configuration: &Configuration) -> bool {
        self.is_fresh(now_us) || self.is_quorum_connected(now_us, configuration)
    }

    /// True if this leader can expect lease grants from a quorum: from nodes that allow leases and
    /// send heartbeats. Directly after the election, a node whose first heartbeat has not arrived
    /// yet counts too. If the result is false, the leader must not wait for grants, because they
    /// would never come.
    pub(crate) fn can_be_granted(&self, now_us: u64, configuration: &Configuration) -> bool {
        let might_grant = |node: &NodeId| {
            let Some(peer) = self.peers.get(node) else { return self.is_fresh(now_us) };
            match peer.received_us {
                Some(at) => {
                    let heard = now_us.saturating_sub(at) < self.settings.timing.silence_us;
                    required!(SilentNodesCannotGrant, heard) && peer.heartbeat.lease_us > 0
                }
                None => peer.heartbeat.sequence == 0 && self.is_fresh(now_us),
            }
        };
        let own = self.settings.id;
        let count = configuration.voters().filter(|node| *node == own || might_grant(node)).count();
        count >= configuration.quorum_size()
    }

    /// True if answers to this leader's first heartbeats may still be on their way.
    fn is_fresh(&self, now_us: u64) -> bool {
        let silence_us = self.settings.timing.silence_us;
        self.elected_us.is_some_and(|at| now_us.saturating_sub(at) < silence_us)
    }
}
