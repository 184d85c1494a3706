//! Reconfiguration. The log entry that holds a new configuration is called a stop sign (DESIGN §3).
//!
//! Each ballot belongs to exactly one configuration and is not valid in any other, so the log
//! pauses briefly during a change:
//! - The leader waits until no slot is in flight, and then proposes only the new configuration.
//! - Once it is chosen, every ballot of the old configuration ends, including the leader's own.
//! - The leader continues with a new phase 1 among the new configuration's voters.

use std::collections::{BTreeMap, BTreeSet};

use rules::{required, rule};

use super::Replica;
use super::removal::Removal;
use crate::ballot::{Ballot, NodeId, Slot};
use crate::configuration::{Change, ChangeRejection, Configuration, Role};
use crate::lease::MARGIN_US;
use crate::message::{BatchId, Heartbeat, Message, Value};
use crate::output::{Deposed, Note, Output, Record};
use crate::proposer::{Proposer, Transfer};
use crate::quorum::Tally;
use crate::settings::Now;

/// Maximum lag of a voter that the new quorum depends on, as a multiple of `Limits::window_slots`.
/// In a busy cluster, many slots are chosen between two heartbeats, so even a healthy voter appears
/// to lag by many slots.
const LAG_WINDOWS_MAX: u64 = 16;

#[derive(Clone, Debug, Default)]
pub(super) struct Membership {
    /// The previous configuration, if this process has seen a change.
    pub(super) previous: Option<Configuration>,
    /// Each connected peer's newest supported store version, if it has reported one.
    pub(super) store_versions: BTreeMap<NodeId, Option<u32>>,
    pub(super) removal: Removal,
    /// For each removed member, the slot of the first configuration without it that this process
    /// has seen. Members removed by the newest configuration are not listed.
    pub(super) removed_in: BTreeMap<NodeId, Slot>,
}

impl Membership {
    fn store_version(&self, peer: NodeId) -> Option<u32> {
        self.store_versions.get(&peer).copied().flatten()
    }
}

impl Replica {
    /// Starts a configuration change on the leader, which accepts no new batches until the change
    /// is chosen. The returned id later appears in the chosen entry, or in `Output::lost` if the
    /// change was not executed.
    ///
    /// The change is rejected if a new voter or the new quorum could not make progress immediately.
    pub fn change(
        &mut self,
        now: Now,
        change: &Change,
        output: &mut Output,
    ) -> Result<BatchId, ChangeRejection> {
        self.call(now, output, |replica| {
            let leader = replica.leader().filter(|leader| *leader != replica.settings.id);
            let Proposer::Leading(leading) = &replica.proposer else {
                return Err(ChangeRejection::NotLeading { leader });
            };
            if leading.change_is_in_progress() {
                return Err(ChangeRejection::UnderWay);
            }
            if let Some(Transfer { to, .. }) = leading.transfer {
                return Err(ChangeRejection::TransferringLeadership { to });
            }
            if rule!(ConfigurationWaitsForLowerSlots, !replica.is_ready_to_serve()) {
                return Err(ChangeRejection::NotLeading { leader: None });
            }
            let next = match change {
                // The change may set only the lease length or only the clock drift, and the
                // configuration may store neither yet, so start from the values currently in use.
                Change::Settings(_) => {
                    let lease_terms = Some(replica.lease_terms());
                    Configuration { lease_terms, ..replica.configuration.clone() }
                        .with_change(change)?
                }
                _ => replica.configuration.with_change(change)?,
            };
            replica.check_settings(change, &next)?;
            replica.check_new_quorum(&next)?;
            let id = replica.new_batch_id();
            if let Some(leading) = replica.proposer.leading_mut() {
                leading.next_configuration = Some((id, next));
            }
            replica.after_step();
            Ok(id)
        })
    }

    /// Validates a change to the cluster settings. A new lease length must be compatible with this
    /// node's election timeouts. (Timeouts are not part of the configuration.)
    fn check_settings(&self, change: &Change, next: &Configuration) -> Result<(), ChangeRejection> {
        let Change::Settings(settings) = change else { return Ok(()) };
        let store_version = next.store_version;
        let in_effect = &self.configuration;
        if (next.lease_terms, store_version) == (in_effect.lease_terms, in_effect.store_version) {
            return Err(ChangeRejection::NothingToChange);
        }
        for &node in next.members.keys() {
            let newest = match node == self.settings.id {
                true => Some(self.settings.store_version_newest),
                false => self.membership.store_version(node),
            };
            let is_supported = newest.is_some_and(|newest| newest >= store_version);
            if rule!(MembersSupportStoreVersion, !is_supported) {
                return Err(ChangeRejection::UnsupportedStoreVersion {
                    node,
                    newest,
                    store_version,
                });
            }
        }
        let Some(terms) = next.lease_terms else { return Ok(()) };
        if settings.lease_us.or(settings.drift_percent.map(u64::from)).is_none() {
            return Ok(());
        }
        let timing = &self.settings.timing;
        // After subtracting the drift, a lease must still be longer than the heartbeat interval.
        let usable_percent = 100 - u64::from(terms.drift_percent);
        let renewed_us = ((timing.heartbeat_us + MARGIN_US) * 100).div_ceil(usable_percent);
        let min_us = renewed_us.max(2 * timing.heartbeat_us);
        // A candidate may have to wait for the previous leader's lease to expire, so the lease must
        // fit within the election timeouts.
        let max_us = (timing.phase1_us / 2).min(timing.silence_us);
        let lease_us = terms.lease_us;
        if self.settings.has_leases() && !(min_us..=max_us).contains(&lease_us) {
            return Err(ChangeRejection::LeaseOutOfBounds { lease_us, min_us, max_us });
        }
        Ok(())
    }

    /// Checks that every new voter is reachable and caught up, and that a quorum of the new
    /// configuration could make progress immediately (PITFALLS 25).
    fn check_new_quorum(&self, next: &Configuration) -> Result<(), ChangeRejection> {
        let able: BTreeSet<NodeId> = self
            .election
            .connected(self.now.mono_us)
            .filter(|(_, peer)| peer.heartbeat.can_accept)
            .map(|(node, _)| node)
            .chain(self.election.health.can_accept.then_some(self.settings.id))
            .collect();
        for node in next.voters().filter(|node| !self.configuration.is_voter(*node)) {
            if rule!(NewQuorumIsAvailable, !able.contains(&node)) {
                return Err(ChangeRejection::Unreachable(node));
            }
            next.check_store_version(node, self.membership.store_version(node))?;
            let lag_slots = self.lag_slots(node);
            let is_behind =
                lag_slots > self.settings.limits.window_slots || self.waits_for_snapshot(node);
            if rule!(PromotedLearnerIsCaughtUp, is_behind) {
                return Err(ChangeRejection::NotCaughtUp { node, lag_slots });
            }
        }
        let missing: Vec<NodeId> = next.voters().filter(|node| !able.contains(node)).collect();
        let needed = next.quorum_size();
        // An existing voter may be missing gigabytes of the log, and it cannot vote in the new
        // configuration until it has caught up. If the new quorum depended on such a voter, all
        // writes would block in the meantime.
        let able = next.voters().filter(|node| able.contains(node));
        let mut able: Vec<(u64, NodeId)> = able.map(|node| (self.lag_slots(node), node)).collect();
        able.sort();
        if rule!(NewQuorumIsAvailable, able.len() < needed) {
            let able = able.len();
            return Err(ChangeRejection::NoQuorum { able, needed, missing });
        }
        if let Some(&(lag_slots, node)) = able.get(needed - 1) {
            let lag_slots_max = LAG_WINDOWS_MAX * self.settings.limits.window_slots;
            let is_behind = lag_slots > lag_slots_max || self.waits_for_snapshot(node);
            if rule!(NewQuorumIsCaughtUp, is_behind) {
                return Err(ChangeRejection::NotCaughtUp { node, lag_slots });
            }
        }
        Ok(())
    }

    fn lag_slots(&self, node: NodeId) -> u64 {
        if node == self.settings.id {
            return 0;
        }
        let known = self.election.peers.get(&node).map_or(Slot::ZERO, |peer| peer.first_unchosen);
        self.learner.first_unchosen.0.saturating_sub(known.0)
    }

    /// True if `node` needs a snapshot before it can vote. There are two signs of this:
    /// - `node` is missing slots that this node has trimmed.
    /// - `node` can reach a quorum, but reports that it could not start an election. It may have
    ///   discarded its store to load a snapshot from an earlier leader.
    fn waits_for_snapshot(&self, node: NodeId) -> bool {
        let Some(peer) = self.election.peers.get(&node) else { return false };
        let needs_trimmed_slots = peer.first_unchosen.max(Slot::FIRST) < self.first_available();
        let reached = peer.heartbeat.connected.iter().chain([&node]);
        let reached = reached.filter(|other| self.configuration.is_voter(**other)).count();
        let reaches_quorum = reached >= self.configuration.quorum_size();
        needs_trimmed_slots || reaches_quorum && !peer.heartbeat.quorum_connected
    }

    pub(super) fn propose_configuration(&mut self) {
        let Some(leading) = self.proposer.leading_mut() else { return };
        if let Some((id, configuration)) = leading.take_change(self.learner.first_unchosen) {
            let slot = configuration.slot;
            self.learner.propose(slot, id);
            self.propose_value(slot, Value::Configuration { id, configuration });
        }
    }

    /// Puts a newer, chosen configuration into effect, which ends every ballot of the older one. If
    /// this node was the leader, it continues with phase 1 in the new configuration.
    pub(super) fn adopt_configuration(&mut self, configuration: Configuration) {
        if configuration.number <= self.configuration.number {
            return;
        }
        // Journal the new configuration, and the fact that all slots up to the configuration's slot
        // are chosen. After a restart, this node needs both records, because it may have promised
        // ballots that belong to this configuration.
        if self.learner.first_unchosen > configuration.slot {
            self.record_chosen_below();
        }
        self.record(Record::Configuration(configuration.clone()));
        self.journal.configured_at = self.journal.written;
        let (number, slot) = (configuration.number, configuration.slot);
        self.output.notes.push(Note::ConfigurationKnown { number, slot });
        let previous = std::mem::replace(&mut self.configuration, configuration);
        for removed in &previous.removed {
            self.membership.removed_in.entry(*removed).or_insert(previous.slot);
        }
        self.membership.removal.confirmed_by = Tally::default();
        let (led, leader) = (self.leading(), self.leader());
        if led.is_some() {
            self.send_configuration(&previous);
        }
        self.membership.previous = Some(previous);
        self.end_outdated_ballot();
        let members: BTreeSet<NodeId> = self.configuration.members.keys().copied().collect();
        self.election.on_configuration(&members, leader.is_some(), self.now.mono_us);
        self.report_leader();
        if let Some(ballot) = led.filter(|_| self.leading().is_none()) {
            self.continue_leadership(ballot);
        }
    }

    /// Ends this node's ballot if it belongs to an older configuration.
    fn end_outdated_ballot(&mut self) {
        let Some(ballot) = self.proposer.ballot() else { return };
        let is_outdated = ballot.configuration < self.configuration.number;
        let must_end = match self.leading() {
            Some(_) => rule!(ConfigurationEndsLeadership, is_outdated),
            None => rule!(ConfigurationEndsCandidacy, is_outdated),
        };
        if must_end {
            if self.proposer.has_votes_of_others(self.settings.id) {
                self.output.notes.push(Note::TallyVoided { ballot });
            }
            self.end_ballot(Deposed::NewConfiguration);
        }
    }

    /// Called on the node that was the leader until the new configuration ended its `ballot`. It
    /// remains the leader in the new configuration, or transfers leadership if it was removed.
    fn continue_leadership(&mut self, ballot: Ballot) {
        if self.is_voter() {
            // Call `begin_phase1` directly, because `begin_candidacy` would deliver chosen entries,
            // and the caller is already in the middle of doing that.
            self.begin_phase1(None);
        } else {
            rule!(RemovedLeaderNamesSuccessor, {
                self.release(ballot, None);
            });
        }
    }

    /// Sends the new configuration to all old and new members before the Prepares are sent.
    /// Otherwise each voter would have to request the configuration before it could reply to a
    /// Prepare.
    fn send_configuration(&mut self, previous: &Configuration) {
        let first = self.configuration.slot;
        let Some(entry) = self.acceptor.entry(first) else { return };
        let values = vec![entry.value.clone()];
        let members = previous.members.keys().chain(self.configuration.members.keys());
        let mut members: BTreeSet<NodeId> = members.copied().collect();
        members.remove(&self.settings.id);
        for member in members {
            self.send(member, Message::Chosen { first, values: values.clone() });
        }
    }

    /// Returns true if `ballot` belongs to another configuration, in which case its message must
    /// not be processed:
    /// - If that configuration is newer, this node does not know it yet and requests it from the
    ///   sender. A promise in an unknown configuration could leave the cluster without a leader
    ///   (PITFALLS 112).
    /// - If it is older, this node rejects the ballot and sends the entries that the sender is
    ///   missing.
    pub(super) fn reject_other_configuration(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        sender_first_missing: Slot,
    ) -> bool {
        let known = self.configuration.number;
        if from == self.settings.id {
            return false;
        }
        if rule!(NoPromiseInUnknownConfiguration, ballot.configuration > known) {
            self.output.notes.push(Note::UnknownConfiguration { ballot });
            self.request_configuration(from);
            return true;
        }
        if rule!(ConfigurationOutranksRound, ballot.configuration < known) {
            self.reject(from, ballot);
            self.election
                .peer_or_new(from)
                .on_catch_up_request(sender_first_missing.max(Slot::FIRST));
            self.send_missing(from);
            return true;
        }
        false
    }

    /// Handles a heartbeat from a peer that still uses an older configuration. If the peer claims
    /// to be the leader, this node ignores the claim and sends the peer its missing entries. If the
    /// peer is a follower, this node sends the entries only if it knows of no leader, because
    /// sending them is normally the leader's job.
    pub(super) fn notify_stale_leader(&mut self, from: NodeId, heartbeat: &mut Heartbeat) {
        let known = self.configuration.number;
        let is_stale = |ballot: Ballot| ballot.configuration < known;
        let leads_stale = heartbeat.leading.is_some_and(is_stale);
        if leads_stale {
            heartbeat.leading = None;
        }
        let follows_stale = self.leader().is_none()
            && heartbeat.working_leader.is_some()
            && is_stale(heartbeat.promised);
        let is_missing_configuration = heartbeat.first_unchosen <= self.configuration.slot;
        if (leads_stale || follows_stale) && is_missing_configuration {
            heartbeat.working_leader = None;
            self.election.peer_or_new(from).first_unchosen = heartbeat.first_unchosen;
            self.send_missing(from);
        }
    }

    /// True if this node is still joining the cluster: its newest known configuration lists it
    /// neither as a member nor as removed.
    pub(super) fn is_joining(&self) -> bool {
        let own = self.settings.id;
        !self.configuration.contains(own) && !self.is_removed()
    }

    /// True if this node should process `message`: the sender is a member or knows a newer
    /// configuration, or this node does not know the members yet.
    ///
    /// A removed member's claim to know a newer configuration is not trusted, because its private
    /// key may have been stolen.
    pub(super) fn should_process(&self, from: NodeId, message: &Message) -> bool {
        let known = self.configuration.number;
        let is_removed = self.configuration.removed.contains(&from);
        let is_member = self.configuration.contains(from) || self.is_joining() && !is_removed;
        required!(RemovedMembersTakeNoPart, is_member)
            || match message {
                // A chosen value never changes, so it does not matter who sends it. `on_chosen`
                // ignores values from removed members.
                Message::Chosen { .. } => true,
                // A removed leader may still transfer leadership to this node.
                Message::Release { ballot, .. } => {
                    ballot.node == from && (!is_removed || *ballot <= self.ids.highest_seen)
                }
                _ if is_removed => false,
                Message::Prepare { ballot, .. }
                | Message::Accept { ballot, .. }
                | Message::Confirm { ballot, .. } => ballot.configuration > known,
                Message::Heartbeat(heartbeat) => heartbeat.promised.configuration > known,
                Message::Nack { promised, .. } => promised.configuration > known,
                _ => false,
            }
    }

    /// True if a configuration change is pending or in flight on this leader. Also true on any node
    /// that has not yet fsynced the new configuration, because a crash would lose that
    /// configuration.
    pub fn change_is_in_progress(&self) -> bool {
        self.proposer.leading().is_some_and(|leading| leading.change_is_in_progress())
            || !self.journal.is_synced(self.journal.configured_at)
    }

    pub fn role(&self) -> Option<Role> {
        self.configuration.members.get(&self.settings.id).map(|member| member.role)
    }
}
