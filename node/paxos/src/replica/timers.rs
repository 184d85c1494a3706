//! Timer-driven work: elections, heartbeats and retransmissions.

use rules::rule;

use super::Replica;
use crate::ballot::{NodeId, Slot};
use crate::election::{Decision, Peer, ProposerState};
use crate::message::{Heartbeat, Message};
use crate::output::Deposed;
use crate::proposer::Proposer;
use crate::settings::{ElectionStrategy, Now};

impl Replica {
    /// If this process was paused, extends its timeouts by the length of the pause, so that the
    /// pause is not mistaken for silence from the other nodes. Leases and grants are not extended,
    /// because they must expire at the agreed time.
    pub(super) fn detect_pause(&mut self) {
        let pause_us = self.election.detect_pause(self.now.mono_us);
        if pause_us == 0 {
            return;
        }
        self.leases.holder.extend_deadlines(pause_us, self.now.mono_us);
        match &mut self.proposer {
            Proposer::Following => {}
            Proposer::Preparing(preparing) => preparing.deadline_us += pause_us,
            Proposer::Leading(leading) => leading.extend_deadlines(pause_us, self.now.mono_us),
        }
        if let Some(released) = &mut self.released {
            released.deadline_us += pause_us;
        }
    }

    /// Returns when to call [`Replica::tick`] next, unless a message arrives first. In steady
    /// state, this is the time of the next heartbeat. Otherwise it is now.
    pub fn next_due_us(&self, now: Now) -> u64 {
        match self.is_steady_state(now) {
            true => self.election.next_due_us(now.mono_us),
            false => now.mono_us,
        }
    }

    /// True in steady state: this node is a healthy leader or follows one, and no election timer is
    /// running.
    pub(super) fn is_steady_state(&self, now: Now) -> bool {
        let has_leader = match &self.proposer {
            Proposer::Following => self.election.working_leader(now.mono_us).is_some(),
            Proposer::Preparing(_) => false,
            Proposer::Leading(leading) => {
                leading.transfer.is_none()
                    && self.election.is_quorum_connected(now.mono_us, &self.configuration)
            }
        };
        has_leader
            && self.settings.election == ElectionStrategy::Ballot
            && self.released.is_none()
            && !self.leases.granter.has_waiters()
    }

    /// Runs the election logic and carries out its decision.
    pub(super) fn run_election(&mut self) {
        let proposer_state = match &self.proposer {
            Proposer::Following => ProposerState::Following,
            Proposer::Preparing(_) => ProposerState::Preparing,
            Proposer::Leading(_) => ProposerState::Leading,
        };
        let stalled_us = self.settings.timing.stalled_us;
        let leading = self.proposer.leading();
        let is_stalled =
            leading.is_some_and(|leading| leading.is_stalled(self.now.mono_us, stalled_us));
        let stalled = rule!(StalledLeaderStepsDown, is_stalled) || self.is_lease_overdue();
        let is_blocked = self.candidacy_must_wait() || self.must_catch_up();
        match self.election.decide(
            self.now.mono_us,
            &self.configuration,
            proposer_state,
            stalled,
            is_blocked,
        ) {
            Decision::Stay => {
                self.transfer_to_better_connected();
                rule!(SlowLeaderIsReplaced, self.transfer_to_faster());
            }
            Decision::TakeOver => self.begin_candidacy(None),
            Decision::TransferLeadership => self.transfer_before_stepping_down(),
            Decision::StepDown(reason) => self.end_ballot(reason),
        }
        self.report_leader();
    }

    /// True if this node must catch up before it can become leader: its store is being replaced
    /// with a snapshot, or many chosen entries have not been applied yet. Heartbeats report this,
    /// so that no other node waits for this one to start an election.
    ///
    /// With the highest-id strategy, all nodes wait for the highest id, so this is also true if a
    /// peer is far ahead or has trimmed entries that this node is missing. In phase 1, such a peer
    /// would only reply with `Behind` or with a very large promise.
    fn must_catch_up(&self) -> bool {
        let first_unchosen = self.learner.first_unchosen;
        // Even a healthy node may lag by twice the maximum number of slots in flight: those in
        // flight now, plus those chosen since the leader last announced which slots are chosen.
        let far = Slot(first_unchosen.0 + 2 * self.settings.limits.window_slots);
        let is_ahead = |(_, peer): (NodeId, &Peer)| {
            peer.heartbeat.first_unchosen > far || peer.first_kept > first_unchosen
        };
        !self.learner.has_store
            || self.election.health.store_lags
            || self.has_more_chosen() && self.acceptor.is_chosen(far)
            || self.settings.election == ElectionStrategy::HighestId
                && rule!(
                    CandidateIsNotFarBehind,
                    self.election.connected(self.now.mono_us).any(is_ahead)
                )
    }

    /// Resends messages that have no reply yet, and times out phase 1 and read rounds.
    pub(super) fn resend_unacknowledged(&mut self) {
        let (now_us, resend_us) = (self.now.mono_us, self.settings.timing.resend_us);
        let others = self.other_members();
        let awaits_promises = self.awaits_promises();
        match &mut self.proposer {
            Proposer::Following => {}
            Proposer::Preparing(preparing) => {
                if awaits_promises {
                    // Push the phase 1 deadline into the future, so that a short gap in the
                    // heartbeats does not end the candidacy.
                    let until_us = now_us + self.settings.timing.silence_us;
                    preparing.deadline_us = preparing.deadline_us.max(until_us);
                }
                let is_due = now_us.saturating_sub(preparing.sent_us) >= resend_us / 4;
                if now_us >= preparing.deadline_us {
                    self.end_ballot(Deposed::GaveUp);
                } else if is_due && self.journal.is_synced(self.journal.promised_at) {
                    preparing.sent_us = now_us;
                    self.send_prepares();
                }
            }
            Proposer::Leading(leading) => {
                let (ballot, chosen_below) = (leading.ballot, leading.chosen_below);
                self.read_index.expire_round(now_us, resend_us);
                for (peer, slot, value) in leading.take_unacknowledged(&others, now_us, resend_us) {
                    self.send(peer, Message::Accept { ballot, slot, value, chosen_below });
                }
            }
        }
    }

    /// True if this node's heartbeats ask its peers to wait for its phase 1. That is needed if:
    /// - It takes so long that peers who promised its ballot may soon start their own election.
    /// - This node continues as leader in a new configuration. A peer that lags does not know about
    ///   the change, and would conclude that the leader has stepped down.
    ///
    /// False if this candidate cannot reach a quorum, because it cannot win anyway.
    fn asks_peers_to_wait(&self) -> bool {
        let Proposer::Preparing(preparing) = &self.proposer else { return false };
        let is_long = self.since_us(preparing.started_us) >= self.settings.timing.phase1_us / 2;
        (is_long || self.election.continues_leadership(preparing.ballot))
            && self.election.is_quorum_connected(self.now.mono_us, &self.configuration)
    }

    pub(super) fn send_heartbeats(&mut self) {
        if self.is_removed() {
            return;
        }
        let sequence = self.election.heartbeats.next_sequence(self.now.mono_us);
        for peer in self.other_members() {
            let message = self.heartbeat(peer, sequence);
            self.send(peer, message);
        }
        // The leader's own acceptor grants a lease too.
        if let Some(ballot) = self.leading().filter(|_| self.requests_grants()) {
            let own = self.settings.id;
            rule!(LeaderGrantsItself, self.grant(own, ballot, sequence));
        }
    }

    pub(super) fn send_heartbeat(&mut self, to: NodeId) {
        let sequence = self.election.heartbeats.next_sequence(self.now.mono_us);
        let heartbeat = self.heartbeat(to, sequence);
        self.send(to, heartbeat);
    }

    fn heartbeat(&self, peer: NodeId, sequence: u64) -> Message {
        let (echo, echo_age_us) = self.election.echo_to(peer, self.now.mono_us);
        let leading = self.leading();
        let quorum_connected = match leading {
            Some(_) => self.election.leader_reaches_quorum(self.now.mono_us, &self.configuration),
            None => {
                self.election.is_quorum_connected(self.now.mono_us, &self.configuration)
                    && !self.must_catch_up()
            }
        };
        let working_leader = match leading {
            Some(_) => quorum_connected.then_some(self.settings.id),
            None if self.asks_peers_to_wait() => Some(self.settings.id),
            None => self.successor().or(self.election.working_leader(self.now.mono_us)),
        };
        let first_unchosen = self.learner.first_unchosen;
        let chosen_below = self.proposer.leading().map_or(Slot::ZERO, |leading| {
            rule!(
                ChosenBelowExcludesLearnedSlots,
                leading.chosen_below,
                instead_of = first_unchosen
            )
        });
        Message::Heartbeat(Heartbeat {
            sequence,
            echo,
            echo_age_us,
            promised: self.acceptor.promised,
            leading,
            working_leader,
            // After a restart from an older snapshot, the journal may be missing slots that follow
            // that snapshot. This node cannot accept proposals until it has caught up.
            can_accept: self.election.health.can_accept
                && first_unchosen >= self.acceptor.first_kept
                && first_unchosen > self.configuration.slot,
            full: match leading {
                Some(_) => self.is_low_on_space(self.now),
                None => self.election.health.disk_full,
            },
            wall_ms: self.now.wall_ms,
            store_lags: self.election.health.store_lags,
            wants_reports: self.election.health.wants_reports,
            data_bytes_max: self.election.health.data_bytes_max,
            command_bytes_max: self.election.health.command_bytes_max,
            quorum_connected,
            connected: self.election.connected(self.now.mono_us).map(|(node, _)| node).collect(),
            first_unchosen,
            chosen_below,
            priority: self.settings.priority,
            lease_us: self.grant_us(),
            requests_grant: self.requests_grants(),
            is_failover: leading.is_some_and(|ballot| self.failovers.is_failover(ballot)),
            pace: self.election.slowness.pace(self.now.mono_us),
        })
    }
}
