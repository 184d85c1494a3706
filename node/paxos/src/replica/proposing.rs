//! Drives this node's ballot through its lifecycle: phase 1, phase 2, and stepping down.

use rules::{required, rule};

use super::Replica;
use crate::ballot::{Ballot, NodeId, Slot};
use crate::message::{Accepted, Message, Value};
use crate::output::{Deposed, Note};
use crate::proposer::{Leading, Preparing, Proposer};
use crate::settings::ElectionStrategy;

impl Replica {
    /// Delivers all known chosen entries to the event loop, then starts phase 1 at the first
    /// unchosen slot.
    pub(super) fn begin_candidacy(&mut self, release: Option<Ballot>) {
        self.deliver_within(None);
        // The delivered entries may include the configuration change that removed this node.
        if required!(RemovedMembersTakeNoPart, self.is_voter()) {
            self.begin_phase1(release);
        }
    }

    /// Starts phase 1 under a new ballot. If this node's acceptor has granted a lease to another
    /// leader, phase 1 is deferred until that lease expires. The Prepares are sent only once this
    /// node's own promise is durable, so that it cannot reuse the ballot after a restart. `release`
    /// is the ballot that the previous leader released when it transferred leadership to this node.
    pub(super) fn begin_phase1(&mut self, release: Option<Ballot>) {
        let own = self.settings.id;
        let from_slot = self.learner.first_unchosen;
        // After a restart from an older snapshot, the store may need slots that have been trimmed
        // from the log. Catch up first, because even this node's own acceptor would reply with
        // `Behind`.
        if from_slot < self.acceptor.first_kept {
            return;
        }
        // This node cannot serve as leader while its store is being replaced with a snapshot.
        if !self.learner.has_store {
            return;
        }
        // This node is still missing slots from an older configuration, so it has to catch up
        // first.
        if from_slot <= self.configuration.slot {
            return;
        }
        let ballot = self.next_ballot();
        if let Some(released) = release {
            self.leases.granter.release(released);
        }
        if self.candidacy_must_wait() {
            if !std::mem::replace(&mut self.leases.granter.has_pending_candidacy, true) {
                self.output.notes.push(Note::Queued { ballot });
            }
            return;
        }
        self.observe_ballot(ballot);
        let now_us = self.now.mono_us;
        self.proposer = Proposer::Preparing(Preparing {
            ballot,
            release,
            configuration: rule!(
                BallotNeedsCurrentQuorum,
                self.configuration.clone(),
                instead_of =
                    self.membership.previous.as_ref().unwrap_or(&self.configuration).clone()
            ),
            from_slot,
            started_us: now_us,
            deadline_us: now_us + self.election.phase1_us(),
            sent_us: now_us,
            ..Preparing::default()
        });
        self.output.notes.push(Note::Preparing { ballot });
        self.on_prepare(
            own,
            ballot,
            from_slot,
            &self.acceptor.unchosen_slots_and_ballots(from_slot),
        );
        self.send_prepares();
    }

    /// Sends a Prepare to every member that has not replied yet.
    pub(super) fn send_prepares(&mut self) {
        let Proposer::Preparing(preparing) = &self.proposer else { return };
        let (ballot, from_slot, release) =
            (preparing.ballot, preparing.from_slot, preparing.release);
        let is_silent = |node: &NodeId| *node != ballot.node && !preparing.has_replied(*node);
        let members = preparing.configuration.members.keys().copied();
        let silent: Vec<NodeId> = members.filter(is_silent).collect();
        let holds = self.acceptor.unchosen_slots_and_ballots(from_slot);
        for peer in silent {
            let holds = holds.clone();
            let after = rule!(PrepareWaitsForSync, self.journal.promised_at);
            self.withhold(after, peer, Message::Prepare { ballot, from_slot, holds, release });
        }
    }

    /// True if this candidate should keep waiting for large promises after its phase 1 deadline,
    /// because a new ballot would only cause the same large values to be resent. Heartbeats must
    /// show both of the following:
    /// - A quorum has promised this candidate's ballot. Peers that know of more chosen slots than
    ///   the candidate do not count, because their promises may be very large.
    /// - The other nodes cannot form a quorum without this candidate. The highest-id strategy skips
    ///   this condition, because no other node would start an election.
    pub(super) fn awaits_promises(&self) -> bool {
        let Proposer::Preparing(preparing) = &self.proposer else { return false };
        let (now_us, configuration) = (self.now.mono_us, &self.configuration);
        let (ballot, first_unchosen) = (preparing.ballot, self.learner.first_unchosen);
        let others_may_lead = self.settings.election == ElectionStrategy::Ballot
            && self.election.others_have_space(now_us, configuration);
        self.since_us(preparing.started_us) < self.election.longest_phase1_us()
            && !others_may_lead
            && self.election.reaches_quorum_of(now_us, configuration, |heartbeat| {
                heartbeat.promised == ballot && heartbeat.first_unchosen <= first_unchosen
            })
    }

    /// Becomes leader after a quorum has replied in phase 1.
    pub(super) fn become_leader(&mut self) {
        let previous = std::mem::replace(&mut self.proposer, Proposer::Following);
        let Proposer::Preparing(preparing) = previous else { return };
        let ballot = preparing.ballot;
        let first = self.learner.first_unchosen;
        let last_own_slot = self.learner.last_own_batch().map(|(slot, _)| slot);
        let reported = [preparing.last_reported_slot(), self.acceptor.last_slot(), last_own_slot];
        let own_slot = reported.into_iter().flatten().max().map_or(first, Slot::next).max(first);
        // Phase 2 counts votes from the same voters as phase 1.
        let configuration = rule!(
            BallotNeedsCurrentQuorum,
            preparing.configuration.clone(),
            instead_of = self.configuration.clone()
        );
        self.proposer = Proposer::Leading(Leading {
            ballot,
            configuration,
            next_slot: first,
            chosen_below: first,
            own_slot,
            progress_us: self.now.mono_us,
            ..Leading::default()
        });
        let is_planned = preparing.release.is_some() || self.election.continues_leadership(ballot);
        self.failovers.observe_leader(ballot, !is_planned);
        self.election.on_elected(ballot, self.now.mono_us);
        self.begin_lease(ballot);
        self.released = None;
        let (adopted, noops) = self.propose_reported(&preparing, first, own_slot);
        self.output.leader_clock_ms = Some(preparing.wall_ms_median());
        let phase1_us = self.since_us(preparing.started_us);
        self.output.notes.push(Note::Elected { ballot, adopted, noops, phase1_us });
        self.report_leader();
        self.send_heartbeats();
        // If the previous leader was removed from the cluster, it gets no regular heartbeats. Send
        // it one, because it does not shut down until it hears from its successor.
        if let Some(previous) = preparing.release.map(|released| released.node)
            && previous != self.settings.id
            && !self.configuration.contains(previous)
        {
            self.send_heartbeat(previous);
        }
    }

    /// Re-proposes the entries reported in the promises, fills the gaps with no-ops, and proposes
    /// this leader's first new entry in `own_slot`. Returns the number of re-proposed entries and
    /// the number of gaps.
    fn propose_reported(
        &mut self,
        preparing: &Preparing,
        first: Slot,
        own_slot: Slot,
    ) -> (u64, u64) {
        let (mut adopted, mut noops) = (0, 0);
        for slot in first.until(own_slot) {
            // This node may already know that the value is chosen. It re-proposes the value anyway,
            // because the slot needs a quorum under the new ballot before the leader may report it
            // as chosen.
            let known =
                self.acceptor.entry(slot).filter(|entry| entry.accepted == Accepted::Chosen);
            let value = known.map(|entry| &entry.value).or_else(|| preparing.reported_value(slot));
            let Some(value) = value.cloned() else {
                noops += 1;
                rule!(GapsAreFilled, self.propose_value(slot, Value::Noop));
                continue;
            };
            adopted += 1;
            let configuration = match &value {
                Value::Configuration { configuration, .. } => configuration.number,
                Value::Noop | Value::Batch { .. } => 0,
            };
            // Send a peer with a nearly full disk the whole value instead of just its id, so that
            // the peer can check whether it has space for the value.
            let has_space =
                |peer| self.election.peers.get(&peer).is_none_or(|peer| !peer.heartbeat.full);
            let holds = |peer: &NodeId| {
                value
                    .batch_id()
                    .is_some_and(|id| preparing.held_values.contains(&(*peer, slot, id)))
            };
            let holders: Vec<NodeId> = self
                .other_members()
                .into_iter()
                .filter(|peer| holds(peer) && has_space(*peer))
                .collect();
            self.propose_with_holders(slot, value, &holders);
            // If the value is a new configuration, propose nothing above it, because this leader's
            // ballot ends once that configuration is chosen.
            let is_new = configuration > self.configuration.number;
            if rule!(NothingAdoptedAboveConfiguration, is_new) {
                let known = self.configuration.number;
                assert!(
                    configuration == known + 1,
                    "slot {slot} holds configuration {configuration}, which does not follow \
                     configuration {known}"
                );
                self.output.notes.push(Note::ConfigurationAdopted { number: configuration, slot });
                return (adopted, noops);
            }
        }
        let own_entry = rule!(
            BatchHasOneSlot,
            Value::Noop,
            instead_of =
                self.acceptor.entry(first).map_or(Value::Noop, |first| first.value.clone())
        );
        self.propose_value(own_slot, own_entry);
        (adopted, noops)
    }

    /// Proposes `value` in `slot` (phase 2a). The Accepts are sent before this node's own fsync.
    pub(super) fn propose_value(&mut self, slot: Slot, value: Value) {
        self.propose_with_holders(slot, value, &[]);
    }

    /// Like `propose_value`, but sends only the value's id to the peers in `holders`, which already
    /// have the value.
    fn propose_with_holders(&mut self, slot: Slot, value: Value, holders: &[NodeId]) {
        let leading = self.proposer.leading_mut().expect("only a leader proposes");
        leading.propose(slot, value.clone(), self.now.mono_us);
        let ballot = leading.ballot;
        let chosen_below =
            rule!(ChosenBelowNeedsQuorum, leading.chosen_below, instead_of = slot.next());
        for peer in self.other_members() {
            let message = match value.batch_id().filter(|_| holders.contains(&peer)) {
                Some(id) => Message::AcceptHeld { ballot, slot, id },
                None => Message::Accept { ballot, slot, value: value.clone(), chosen_below },
            };
            self.send(peer, message);
        }
        self.on_accept(self.settings.id, ballot, slot, value, chosen_below);
    }

    /// Abandons this node's ballot, so that it is no longer the leader or a candidate. Batches in
    /// flight stay pending, because they may still be chosen.
    pub(super) fn end_ballot(&mut self, reason: Deposed) {
        let Some(ballot) = self.proposer.ballot() else { return };
        let led = self.leading().is_some();
        // Report a configuration change that has not been proposed yet as lost. Do not report the
        // batches in flight, because they may still be chosen under another leader.
        self.output.lost.extend(rule!(
            BatchesInFlightAreNotRejected,
            self.proposer
                .leading()
                .and_then(|leading| leading.next_configuration.as_ref())
                .map(|(id, _)| *id),
            instead_of = self.learner.last_own_batch().map(|(_, id)| id)
        ));
        // The ballot's timers are part of the old `proposer` state, so this cancels them too.
        rule!(TimersEndWithBallot, self.proposer = Proposer::Following);
        rule!(LeaseEndsWithBallot, self.leases.holder.end());
        self.journal.withheld.retain(|withheld| match withheld.message {
            Message::Prepare { ballot: of, .. } => of != ballot,
            _ => true,
        });
        for requester in self.read_index.take_all() {
            self.reply_to_read(requester, None);
        }
        self.election.on_deposed(reason, led, self.now.mono_us);
        self.output.notes.push(Note::Deposed { ballot, led, reason });
        self.report_leader();
        // Tell the followers that this node is no longer the leader. Skip this after a leadership
        // transfer, because the followers should wait for the successor. Also skip it after a
        // configuration change, because this node immediately starts a new ballot.
        if led && !matches!(reason, Deposed::TransferredLeadership | Deposed::NewConfiguration) {
            self.send_heartbeats();
        }
    }

    pub(super) fn start_read_round(&mut self) {
        let Some(leading) = self.proposer.leading() else { return };
        let (ballot, next_slot) = (leading.ballot, leading.next_slot);
        if let Some(round) = self.read_index.start(ballot.node, next_slot, self.now.mono_us) {
            for peer in self.other_members() {
                self.send(peer, Message::Confirm { ballot, round });
            }
        }
    }
}
