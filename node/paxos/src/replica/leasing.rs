//! The replica's lease handling: grants leases, collects grants as leader, and reacts to higher
//! ballots.

use rules::{required, rule};

use super::Replica;
use crate::ballot::{Ballot, NodeId};
use crate::configuration::{Configuration, LeaseTerms};
use crate::message::Message;
use crate::output::{Deposed, Note};
use crate::proposer::Proposer;
use crate::settings::Now;

impl Replica {
    /// Returns the lease length and clock drift from the configuration, falling back to this node's
    /// settings if the configuration has none.
    pub fn lease_terms(&self) -> LeaseTerms {
        let shared = rule!(LeaseTermsAreShared, self.configuration.lease_terms);
        shared.unwrap_or(self.settings.lease_terms)
    }

    /// True if this node uses leases: it grants them to a leader, and can hold one as leader.
    pub fn takes_part_in_leases(&self) -> bool {
        self.settings.has_leases()
    }

    /// Returns the length of the leases that this node grants, or 0 if it does not use leases.
    pub(super) fn grant_us(&self) -> u64 {
        if self.settings.has_leases() { self.lease_terms().lease_us } else { 0 }
    }

    /// Starts collecting lease grants after this node has become leader. Other nodes may be unable
    /// to grant a lease until their grants to the previous leader expire, and those grants may use
    /// the previous configuration's lease length. During that grace period, this leader does not
    /// step down for lack of a lease.
    pub(super) fn begin_lease(&mut self, ballot: Ballot) {
        let terms_of =
            |previous: &Configuration| previous.lease_terms.unwrap_or(self.settings.lease_terms);
        let previous_us =
            self.membership.previous.as_ref().map_or(0, |previous| terms_of(previous).lease_us);
        let own_us = self.grant_us();
        let grace_us = if own_us == 0 { 0 } else { own_us.max(previous_us) };
        self.leases.holder.begin(ballot, self.lease_terms(), grace_us, self.now.mono_us);
    }

    /// Replies to a working leader's heartbeat that requests a lease grant. This acceptor must have
    /// promised `ballot`, and promises it now if necessary.
    ///
    /// The grant is sent only once the promise is durable. Otherwise a restart could lose both the
    /// promise and the grant, and this node could promise another ballot before the lease expires
    /// (PITFALLS 114).
    pub(super) fn grant(&mut self, from: NodeId, ballot: Ballot, sequence: u64) {
        // This node never promises a ballot from another configuration, so it does not grant a
        // lease to such a ballot either.
        if ballot.configuration != self.configuration.number {
            return;
        }
        let length_us = self.grant_us();
        let is_working_leader = from == self.settings.id
            || self.election.followed() == Some((from, ballot))
                && self.election.working_leader(self.now.mono_us) == Some(from);
        if length_us == 0
            || !required!(OnlyWorkingLeadersGetGrants, is_working_leader)
            || self.leases.granter.blocks(ballot, self.now.mono_us)
        {
            return;
        }
        if ballot > self.acceptor.promised
            && rule!(GrantNeedsPromise, self.acceptor.raise_promise(ballot))
        {
            self.record_promise(ballot);
        }
        if ballot < self.acceptor.promised {
            return;
        }
        self.leases.granter.grant(ballot, self.now.mono_us + length_us);
        // Drop older unsent grants to this leader, which could pile up while the disk is stalled
        // (PITFALLS 44).
        self.journal.withheld.retain(|withheld| {
            withheld.to != from || !matches!(withheld.message, Message::Grant { .. })
        });
        let after = rule!(GrantWaitsForSync, self.journal.promised_at);
        self.withhold(after, from, Message::Grant { ballot, sequence, length_us });
    }

    /// Queues a message with a higher ballot until this node's lease grant expires. If this node is
    /// the leader, it also abandons its ballot. Otherwise its acceptor would renew the grant with
    /// every heartbeat, and the message would wait forever (PITFALLS 116).
    pub(super) fn queue(&mut self, from: NodeId, ballot: Ballot, message: Message) {
        self.output.notes.push(Note::Queued { ballot });
        self.leases.granter.queue(from, ballot, message, self.settings.limits);
        if self.leading().is_some_and(|own| own < ballot) {
            self.on_preempted();
        }
    }

    /// Processes the queued messages that are no longer blocked by a lease grant. Also starts this
    /// node's own candidacy if it was waiting for the grant to expire.
    pub(super) fn process_unblocked(&mut self) {
        while let Some((from, message)) = self.leases.granter.take_unblocked(self.now.mono_us) {
            self.dispatch(from, message);
        }
        if self.leases.granter.has_pending_candidacy && !self.candidacy_must_wait() {
            self.leases.granter.has_pending_candidacy = false;
            let has_leader =
                self.proposer.ballot().is_some() || self.working_leader(self.now).is_some();
            if !has_leader && self.is_voter() {
                self.begin_candidacy(None);
            }
        }
    }

    pub(super) fn candidacy_must_wait(&self) -> bool {
        let is_blocked = self.leases.granter.blocks(self.next_ballot(), self.now.mono_us);
        rule!(CandidacyWaitsForGrant, is_blocked)
    }

    /// True if this leader requests lease grants in its heartbeats. It requests none if too few
    /// nodes could grant a lease, because grants from less than a quorum would only delay other
    /// candidates.
    pub(super) fn requests_grants(&self) -> bool {
        let Some(leading) = self.proposer.leading() else { return false };
        self.grant_us() > 0
            && leading.transfer.is_none()
            && self.election.can_expect_grants(self.now.mono_us, &self.configuration)
    }

    pub(super) fn on_grant(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        (sequence, length_us): (u64, u64),
    ) {
        let Some(leading) = self.leading() else { return };
        if !self.leases.holder.is_for(ballot) {
            return;
        }
        let sequence =
            rule!(GrantNamesItsHeartbeat, sequence, instead_of = self.election.heartbeats.sequence);
        // If this heartbeat's send time is no longer remembered, the grant is too old to be useful.
        let Some(sent_us) = self.election.heartbeats.sent_us(sequence) else { return };
        let sent_us = rule!(LeaseCountsFromSending, sent_us, instead_of = self.now.mono_us);
        let configuration = rule!(
            LeaseNeedsCurrentQuorum,
            &self.configuration,
            instead_of = self.membership.previous.as_ref().unwrap_or(&self.configuration)
        );
        let holder = &mut self.leases.holder;
        let had_lease = holder.remaining_us(self.now.mono_us) > 0;
        holder.on_grant(from, (sequence, sent_us), length_us, configuration);
        if !had_lease && holder.remaining_us(self.now.mono_us) > 0 {
            self.output.notes.push(Note::Leased { ballot: leading });
        }
    }

    /// Called when another node's higher ballot preempts this leader. If this node holds a valid
    /// lease, no other node can be leader, so it immediately starts an even higher ballot.
    /// Otherwise it steps down and a normal election follows.
    pub(super) fn on_preempted(&mut self) {
        if !rule!(PreemptedLeaderEndsBallot, self.leading().is_some()) {
            return;
        }
        let has_lease = self.leases.holder.remaining_us(self.now.mono_us) > 0;
        self.end_ballot(Deposed::Nacked);
        if has_lease {
            self.begin_candidacy(None);
        }
    }

    /// True if this leader is requesting lease grants but has been without a lease for twice the
    /// lease length. Such a leader steps down, because it probably cannot get entries chosen
    /// either, and the few nodes that still grant it a lease cannot vote for another candidate. The
    /// timeout cannot be shorter, because a node may withhold new grants for one lease length after
    /// a restart.
    pub(super) fn is_lease_overdue(&mut self) -> bool {
        if !self.requests_grants() {
            self.leases.holder.extend_deadlines(u64::MAX, self.now.mono_us);
        }
        let lengths = rule!(LeaderWaitsTwoLeases, 2, instead_of = 1);
        self.leases.holder.without_lease_us(self.now.mono_us) >= lengths * self.grant_us().max(1)
            && rule!(PreemptedLeaderEndsBallot, self.leading().is_some())
    }

    /// Returns this leader's ballot if it may use a lease for reads: its store is up to date and no
    /// leadership transfer is in progress. [`Replica::holds_lease`] additionally checks that the
    /// lease is valid.
    pub fn lease_read_ballot(&self) -> Option<Ballot> {
        match &self.proposer {
            Proposer::Leading(leading) => {
                let is_ready = required!(LeasedReadWaitsForOwnEntry, self.is_ready_to_serve());
                let may_use_lease = leading.transfer.is_none() && self.grant_us() > 0;
                (is_ready && may_use_lease).then_some(leading.ballot)
            }
            Proposer::Preparing(_) => None,
            Proposer::Following => {
                rule!(LeaseEndsWithBallot, None, instead_of = Some(self.acceptor.promised))
            }
        }
    }

    /// True if this leader holds a valid lease for `ballot`, so that a read from its store is
    /// linearizable.
    ///
    /// `now` must be sampled after the read arrived, because the process may have been paused
    /// (PITFALLS 29). `ballot` must be what [`Replica::lease_read_ballot`] returned when the read
    /// started, because the lease may have changed since then (PITFALLS 115).
    pub fn holds_lease(&self, now: Now, ballot: Ballot) -> bool {
        self.lease_read_ballot() == Some(ballot)
            && self.leases.holder.is_for(ballot)
            && self.leases.holder.remaining_us(now.mono_us) > 0
    }

    /// Returns the time remaining on this node's lease, or 0 if it has none.
    pub fn lease_remaining_us(&self, now: Now) -> u64 {
        match self.lease_read_ballot() {
            Some(_) => self.leases.holder.remaining_us(now.mono_us),
            None => 0,
        }
    }
}
