//! The election's decision logic: whether this node starts an election, keeps its role, or steps
//! down.

use rules::{required, rule};

use super::{Decision, Election, Peer, ProposerState};
use crate::ballot::NodeId;
use crate::configuration::Configuration;
use crate::output::Deposed;
use crate::settings::ElectionStrategy;

impl Election {
    /// Returns what this node should do now. `stalled` means that this node is the leader but has
    /// gone too long without getting an entry chosen. `is_blocked` means that this node cannot
    /// start a ballot yet, because it has granted a lease to another leader or has to catch up
    /// first.
    pub(crate) fn decide(
        &mut self,
        now_us: u64,
        configuration: &Configuration,
        proposer_state: ProposerState,
        stalled: bool,
        is_blocked: bool,
    ) -> Decision {
        if rule!(RemovedMembersTakeNoPart, !configuration.is_voter(self.settings.id)) {
            return match proposer_state {
                ProposerState::Following => Decision::Stay,
                _ => Decision::StepDown(Deposed::NewConfiguration),
            };
        }
        match self.settings.election {
            ElectionStrategy::Ballot => {
                self.decide_by_ballot(now_us, configuration, proposer_state, stalled, is_blocked)
            }
            ElectionStrategy::HighestId => {
                self.decide_by_id(now_us, configuration, proposer_state, stalled, is_blocked)
            }
        }
    }

    fn decide_by_ballot(
        &mut self,
        now_us: u64,
        configuration: &Configuration,
        proposer_state: ProposerState,
        stalled: bool,
        is_blocked: bool,
    ) -> Decision {
        let quorum_connected = self.is_quorum_connected(now_us, configuration);
        if quorum_connected {
            self.quorum_connected_us = now_us;
        }
        match proposer_state {
            ProposerState::Leading => {
                let without_quorum_us = now_us.saturating_sub(self.quorum_connected_us);
                if stalled || without_quorum_us >= self.settings.timing.silence_us {
                    return Decision::StepDown(Deposed::LostQuorum);
                }
                match self.should_yield(configuration) {
                    true => Decision::TransferLeadership,
                    false => Decision::Stay,
                }
            }
            ProposerState::Preparing => Decision::Stay,
            ProposerState::Following => {
                let has_no_leader =
                    |(_, peer): (NodeId, &Peer)| peer.heartbeat.working_leader.is_none();
                let has_no_working_leader = self.working_leader(now_us).is_none()
                    && required!(WorkingLeaderIsKept, self.connected(now_us).all(has_no_leader));
                let is_eligible = self.health.can_accept
                    && !is_blocked
                    && required!(CandidateReachesQuorum, quorum_connected)
                    && now_us >= self.backoff_until_us()
                    && rule!(
                        PriorityOnlyBreaksTies,
                        has_no_working_leader,
                        instead_of = has_no_working_leader || self.settings.priority > 0
                    );
                if !is_eligible {
                    self.eligible_since_us = None;
                    return Decision::Stay;
                }
                let since_us = *self.eligible_since_us.get_or_insert(now_us);
                let delay_us =
                    self.settings.timing.takeover_rank_us * self.rank(now_us, configuration);
                let has_waited = now_us.saturating_sub(since_us) >= delay_us;
                if has_waited { Decision::TakeOver } else { Decision::Stay }
            }
        }
    }

    fn decide_by_id(
        &mut self,
        now_us: u64,
        configuration: &Configuration,
        proposer_state: ProposerState,
        stalled: bool,
        is_blocked: bool,
    ) -> Decision {
        let timeout_us = 2 * self.settings.timing.heartbeat_us;
        let is_only_voter = configuration.voters().count() == 1;
        let reaches_quorum = is_only_voter || self.is_quorum_connected(now_us, configuration);
        if reaches_quorum {
            self.quorum_connected_us = now_us;
        }
        let is_recent =
            |peer: &Peer| peer.received_us.is_some_and(|at| now_us.saturating_sub(at) < timeout_us);
        // A peer could become leader if it can accept proposals, can reach a quorum, has learned
        // the newest configuration (and thus knows that it is a voter), and has sent a heartbeat
        // recently.
        let could_lead = |peer: &Peer| {
            let heartbeat = &peer.heartbeat;
            heartbeat.can_accept
                && heartbeat.quorum_connected
                && heartbeat.first_unchosen > configuration.slot
                && is_recent(peer)
        };
        let is_higher = |node: NodeId| node > self.settings.id && configuration.is_voter(node);
        // Defer to a node with a higher id if that node could become leader, or if a peer already
        // follows it. In the second case, the higher node's heartbeats may be reaching the peer but
        // not this node.
        let waits_for_higher = |(node, peer): (&NodeId, &Peer)| {
            let follows_higher = peer.heartbeat.working_leader.is_some_and(is_higher);
            is_higher(*node) && could_lead(peer) || follows_higher && is_recent(peer)
        };
        let defers_to_higher_id = rule!(HigherIdLeads, self.peers.iter().any(waits_for_higher));
        // Do not challenge a leader that uses leases: it would immediately preempt every candidate,
        // so the elections would never end. Such a leader exists only while other nodes use the
        // `Ballot` strategy.
        let leader = self.working_leader(now_us).and_then(|leader| self.peers.get(&leader));
        let leader_uses_leases = leader.is_some_and(|leader| leader.heartbeat.lease_us > 0);
        // Also defer to the current leader if it has a higher id. The check above can miss a new
        // leader, whose first Accept may arrive before any heartbeat that shows it is able to lead.
        let leader_is_higher = rule!(
            HigherLeaderIsKept,
            self.working_leader(now_us).is_some_and(is_higher)
                && self.followed.is_some_and(|followed| followed.can_choose)
        );
        let must_wait = leader_uses_leases || leader_is_higher || now_us < self.backoff_until_us();
        // After startup, give the other nodes time to report whether they can reach a quorum.
        let just_started = now_us.saturating_sub(self.started_us) < 2 * timeout_us;
        let without_quorum_us = now_us.saturating_sub(self.quorum_connected_us);
        let has_lost_quorum = without_quorum_us >= self.settings.timing.silence_us;
        match proposer_state {
            ProposerState::Following
                if defers_to_higher_id || just_started || is_blocked || must_wait =>
            {
                Decision::Stay
            }
            ProposerState::Following
                if reaches_quorum && (self.health.can_accept || is_only_voter) =>
            {
                Decision::TakeOver
            }
            ProposerState::Following => Decision::Stay,
            _ if defers_to_higher_id => Decision::StepDown(Deposed::HigherId),
            ProposerState::Leading if stalled || has_lost_quorum => {
                Decision::StepDown(Deposed::LostQuorum)
            }
            _ if self.should_yield(configuration) => Decision::StepDown(Deposed::LostQuorum),
            _ => Decision::Stay,
        }
    }

    fn backoff_until_us(&self) -> u64 {
        self.backoff.own_until_us.max(self.backoff.candidate_until_us)
    }

    /// True if another node should take over because this node cannot accept proposals.
    pub(crate) fn should_yield(&self, configuration: &Configuration) -> bool {
        !self.health.can_accept && configuration.voters().count() > 1
    }

    /// Returns the number of connected voters that get to start an election before this node: those
    /// with a higher priority, or with the same priority and a higher id.
    fn rank(&self, now_us: u64, configuration: &Configuration) -> u64 {
        let own = (self.settings.priority, self.settings.id);
        let better = self.connected(now_us).filter(|(node, peer)| {
            let heartbeat = &peer.heartbeat;
            configuration.is_voter(*node)
                && heartbeat.can_accept
                && heartbeat.quorum_connected
                && (heartbeat.priority, *node) > own
        });
        better.count() as u64
    }
}
