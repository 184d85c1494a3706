//! Leadership transfer: the leader releases its ballot, and another node takes over without waiting
//! for an election timeout (DESIGN §3). A transfer has three steps:
//! 1. The leader stops proposing, stops using its lease for new reads, and stops renewing it. It
//!    waits until all slots in flight are chosen and its successor has them.
//! 2. It ends its ballot and its lease, and sends `Release` to the successor.
//! 3. The successor starts phase 1 immediately. Its Prepares carry the released ballot, so lease
//!    grants to that ballot do not block them.
//!
//! A lost message only delays the transfer. If no successor has become leader by the deadline, the
//! old leader starts a new ballot. The released ballot never holds a lease again (PITFALLS 33,
//! 106).
//!
//! A removed leader transfers leadership to the first voter that has the configuration change on
//! disk, and keeps running until that voter is the leader.

use rules::{required, rule};

use super::Replica;
use crate::ballot::{Ballot, NodeId, Slot};
use crate::message::{Message, Pace, Value};
use crate::output::{Deposed, Note, Output};
use crate::proposer::{Proposer, Transfer};
use crate::settings::{ElectionStrategy, Now};

/// If another voter can reach more members than the leader for this long, the leader transfers
/// leadership to it. The delay is longer than the time needed to reestablish a peer connection, and
/// shorter than the timeout for a pending client write.
const BETTER_CONNECTED_DELAY_US: u64 = 3_000_000;

/// Why a leadership transfer was rejected. A rejected transfer has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferRejection {
    /// `leader` is the leader that this node follows, if any.
    NotLeading { leader: Option<NodeId> },
    /// A leadership transfer to `to` is already in progress.
    UnderWay { to: NodeId },
    /// A configuration change is in progress. It will end this leader's ballot.
    ChangeUnderWay,
    /// The target is this node, which is already the leader.
    LeadsAlready,
    /// `to` is not a voter in the current configuration.
    NotAVoter { to: NodeId },
    /// This node and `to` are not connected in both directions.
    Unreachable { to: NodeId },
    /// `to` currently cannot accept proposals, for example because its disk is full or stalled.
    CannotAccept { to: NodeId },
    /// `to` lags by too many slots for a quick transfer.
    Behind { to: NodeId, slots: u64 },
    /// `to` reports that it could not start an election, because it cannot reach a quorum or is
    /// waiting for a snapshot.
    CouldNotBegin { to: NodeId },
    /// No other voter can currently become leader.
    NoEligibleSuccessor,
}

impl TransferRejection {
    /// True if retrying the same transfer later may succeed.
    pub fn is_transient(self) -> bool {
        !matches!(self, TransferRejection::LeadsAlready | TransferRejection::NotAVoter { .. })
    }
}

/// A ballot that this node released in order to transfer leadership. The replica keeps this value
/// until another node becomes leader or the deadline passes.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Released {
    pub(super) ballot: Ballot,
    /// The successor. `None` if this leader was removed and no voter is known to have the
    /// configuration change on disk yet.
    pub(super) to: Option<NodeId>,
    sent_us: u64,
    pub(super) deadline_us: u64,
}

impl Replica {
    /// Starts a leadership transfer to `to`, or to the best voter if `to` is `None`, and returns
    /// the successor. The outcome appears in `Output::notes`: either `Released` followed by a new
    /// leader, or `TransferTimedOut`.
    pub fn transfer_leadership(
        &mut self,
        now: Now,
        to: Option<NodeId>,
        output: &mut Output,
    ) -> Result<NodeId, TransferRejection> {
        self.call(now, output, |replica| {
            let to = replica.begin_transfer(to)?;
            replica.after_step();
            Ok(to)
        })
    }

    /// Called when this leader can no longer accept proposals but other nodes can. Starts a
    /// leadership transfer, so that a successor takes over without an election timeout. If no voter
    /// can take over, this leader steps down.
    pub(super) fn transfer_before_stepping_down(&mut self) {
        if self.is_transferring_leadership() {
            return;
        }
        let has_begun = rule!(FullLeaderTransfersLeadership, self.begin_transfer(None).is_ok());
        if !has_begun {
            self.end_ballot(Deposed::LostQuorum);
        }
    }

    /// Called on every tick. A member that can reach a quorum but not the leader cannot serve its
    /// clients, so the leader transfers leadership to a voter that can also reach that member. Such
    /// transfers cannot loop, because each new leader reaches more members than the previous one.
    pub(super) fn transfer_to_better_connected(&mut self) {
        if self.leading().is_none() || self.settings.election != ElectionStrategy::Ballot {
            return;
        }
        let now_us = self.now.mono_us;
        let better = self.election.better_connected_peers(now_us);
        let better = Vec::from_iter(better.filter(|(_, node)| self.configuration.is_voter(*node)));
        if better.is_empty() {
            self.election.better_connected_since_us = None;
            return;
        }
        // Keep the timer running even if the better-connected voter lags. Under load, every
        // follower frequently lags for a moment, which would keep resetting the timer.
        let since_us = *self.election.better_connected_since_us.get_or_insert(now_us);
        let eligible = better.into_iter().filter(|(_, node)| self.check_successor(*node).is_ok());
        if let Some((_, to)) = eligible.max()
            && rule!(BetterConnectedNodeLeads, now_us >= since_us + BETTER_CONNECTED_DELAY_US)
        {
            self.election.better_connected_since_us = None;
            self.output.notes.push(Note::BetterConnected { to });
            // Ignore the result: the transfer can be rejected only if another transfer or a
            // configuration change is in progress.
            let _ = self.begin_transfer(Some(to));
        }
    }

    /// Called on every tick. A leader that has become slow transfers leadership to the fastest
    /// voter. If an election has already replaced the slow leader, that node only marks itself as
    /// resigned, so that it reports slowness as the cause and does not take leadership back.
    pub(super) fn transfer_to_faster(&mut self) {
        let is_on =
            self.settings.leave_slow_leader && self.settings.election == ElectionStrategy::Ballot;
        let leads = self.leading().is_some();
        if leads {
            self.election.slowness.led_us = Some(self.now.mono_us);
        }
        let is_evaluated = leads || self.election.slowness.was_just_replaced(self.now.mono_us);
        if !is_on || !is_evaluated {
            return;
        }
        let faster = self.election.faster_peers(self.now.mono_us);
        let fastest = faster.filter(|(_, node)| self.check_successor(*node).is_ok()).min();
        if let Some((successor_us, to)) = fastest
            && let Some(own_us) = self.quorum_round_trip_us()
            && (!leads || self.begin_transfer(Some(to)).is_ok())
        {
            self.election.on_resigning(self.now.mono_us);
            self.output.notes.push(Note::Slow { to, own_us, successor_us });
        }
    }

    /// Returns the mean time that a quorum took to reply to this node in the last second.
    pub fn quorum_round_trip_us(&self) -> Option<u64> {
        self.election.slowness.last_us
    }

    /// True if this node resigned as leader within the last hour because it was slow.
    pub fn has_resigned(&self, now: Now) -> bool {
        self.leading().is_none() && self.election.slowness.pace(now.mono_us) == Pace::Resigned
    }

    fn begin_transfer(&mut self, to: Option<NodeId>) -> Result<NodeId, TransferRejection> {
        let Some(leading) = self.proposer.leading() else {
            let leader = self.leader();
            let rejection = TransferRejection::NotLeading { leader };
            return Err(self
                .successor()
                .map_or(rejection, |to| TransferRejection::UnderWay { to }));
        };
        if let Some(Transfer { to, .. }) = leading.transfer {
            return Err(TransferRejection::UnderWay { to });
        }
        if leading.change_is_in_progress() {
            return Err(TransferRejection::ChangeUnderWay);
        }
        let to = match to {
            Some(to) => self.check_successor(to).map(|_| to)?,
            None => self.best_successor().ok_or(TransferRejection::NoEligibleSuccessor)?,
        };
        let deadline_us = self.now.mono_us + self.settings.timing.phase1_us;
        if let Some(leading) = self.proposer.leading_mut() {
            leading.transfer = Some(Transfer { to, deadline_us });
        }
        self.bring_up_to_date(to);
        self.continue_transfer();
        Ok(to)
    }

    /// True if this node is transferring leadership, and therefore does not accept requests.
    pub fn is_transferring_leadership(&self) -> bool {
        match &self.proposer {
            Proposer::Leading(leading) => leading.transfer.is_some(),
            Proposer::Preparing(_) | Proposer::Following => self.released.is_some(),
        }
    }

    /// Returns how many slots `to` is missing, or the reason why it cannot become leader now.
    fn check_successor(&self, to: NodeId) -> Result<u64, TransferRejection> {
        if to == self.settings.id {
            return Err(TransferRejection::LeadsAlready);
        }
        if !self.configuration.is_voter(to) {
            return Err(TransferRejection::NotAVoter { to });
        }
        Ok(rule!(SuccessorCanLead, self.missing_slots(to)?))
    }

    fn missing_slots(&self, to: NodeId) -> Result<u64, TransferRejection> {
        let mut connected = self.election.connected(self.now.mono_us);
        let Some((_, peer)) = connected.find(|(node, _)| *node == to) else {
            return Err(TransferRejection::Unreachable { to });
        };
        if !peer.heartbeat.can_accept {
            return Err(TransferRejection::CannotAccept { to });
        }
        let first_unchosen = peer.first_unchosen;
        let slots = self.learner.first_unchosen.0.saturating_sub(first_unchosen.0);
        let is_nearly_caught_up = slots <= self.settings.limits.window_slots;
        if !is_nearly_caught_up && !self.fits_one_message(first_unchosen) {
            return Err(TransferRejection::Behind { to, slots });
        }
        if !peer.heartbeat.quorum_connected {
            return Err(TransferRejection::CouldNotBegin { to });
        }
        Ok(slots)
    }

    /// True if all chosen entries at or above `first` fit in one `Chosen` message. A follower that
    /// is missing only those entries can become the successor even if it lags by more than
    /// `window_slots` slots. With many small writes, every follower may lag that much.
    fn fits_one_message(&self, first: Slot) -> bool {
        let mut bytes_left = self.settings.limits.chunk_bytes;
        first.until(self.learner.first_unchosen).all(|slot| {
            let Some(entry) = self.acceptor.entry(slot) else { return false };
            let bytes = Value::CHOSEN_OVERHEAD_BYTES + entry.value.len_bytes();
            bytes_left.checked_sub(bytes).map(|left| bytes_left = left).is_some()
        })
    }

    /// Returns the best successor: the voter with the highest priority, with ties broken by the
    /// fewest missing slots. Previous leaders that resigned for being slow rank last.
    fn best_successor(&self) -> Option<NodeId> {
        let eligible = self.configuration.voters().filter_map(|node| {
            let lag_slots = self.check_successor(node).ok()?;
            let heartbeat = &self.election.peers.get(&node)?.heartbeat;
            let rank = (heartbeat.pace != Pace::Resigned, heartbeat.priority);
            Some((rank, std::cmp::Reverse(lag_slots), node))
        });
        eligible.max().map(|(_, _, node)| node)
    }

    pub(super) fn continue_transfer(&mut self) {
        if let Some(leading) = self.proposer.leading_mut()
            && let Some(transfer) = leading.transfer
        {
            let known = self.election.peers.get(&transfer.to);
            let known = known.map_or(Slot::ZERO, |peer| peer.first_unchosen);
            let has_all = leading.is_caught_up(transfer.to, known);
            if required!(SuccessorHasAllSlots, has_all) {
                self.release_ballot(transfer.to);
            } else if self.now.mono_us >= transfer.deadline_us {
                // No `Release` has been sent yet, so this leader can continue under the same
                // ballot.
                leading.transfer = None;
                self.election.slowness.resigned_us = None;
                self.output.notes.push(Note::TransferTimedOut { to: transfer.to });
                if self.election.should_yield(&self.configuration) {
                    self.end_ballot(Deposed::LostQuorum);
                }
            }
        } else if let Some(released) = self.released {
            self.wait_for_successor(released);
        }
    }

    fn release_ballot(&mut self, to: NodeId) {
        // This heartbeat tells the successor which slots are chosen.
        self.send_heartbeat(to);
        let Some(leading) = self.proposer.leading_mut() else { return };
        leading.transfer = None;
        let ballot = leading.ballot;
        rule!(ReleaseEndsBallot, {
            let released = self.release(ballot, Some(to));
            self.election.wait_until(released.deadline_us);
            self.end_ballot(Deposed::TransferredLeadership);
        });
        self.output.notes.push(Note::Released { ballot, to });
        self.send_release(to, ballot);
    }

    /// Records that this leader releases `ballot`. `to` is `None` if a configuration change removed
    /// this leader, in which case the first voter with the change on disk becomes the successor.
    pub(super) fn release(&mut self, ballot: Ballot, to: Option<NodeId>) -> Released {
        let sent_us = self.now.mono_us;
        let deadline_us = sent_us + self.settings.timing.phase1_us;
        *self.released.insert(Released { ballot, to, sent_us, deadline_us })
    }

    fn send_release(&mut self, to: NodeId, ballot: Ballot) {
        let first_unchosen = self.learner.first_unchosen;
        self.send(to, Message::Release { ballot, first_unchosen });
    }

    /// Resends the `Release` while waiting for the successor to take over. Once the deadline
    /// passes, abandons the transfer, and this node may try to become leader again.
    fn wait_for_successor(&mut self, released: Released) {
        let Released { ballot, to, sent_us, deadline_us } = released;
        if self.now.mono_us >= deadline_us {
            self.released = None;
            self.output.notes.extend(to.map(|to| Note::TransferTimedOut { to }));
            let could_lead = self.is_voter() && !self.election.should_yield(&self.configuration);
            if self.proposer.ballot().is_none() && could_lead {
                self.begin_candidacy(None);
            }
        } else if let Some(to) = to
            && self.since_us(sent_us) >= self.settings.timing.resend_us / 4
        {
            self.released = Some(Released { sent_us: self.now.mono_us, ..released });
            self.send_release(to, ballot);
        }
    }

    /// If a configuration change removed this leader, transfers leadership to `peer`, which must
    /// have that change on disk. Does nothing if there is already a successor, or if `peer` cannot
    /// become leader now.
    pub(super) fn announce_new_leader(&mut self, peer: NodeId) {
        if let Some(released @ Released { ballot, to: None, .. }) = self.released
            && self.check_successor(peer).is_ok()
        {
            let sent_us = self.now.mono_us;
            self.released = Some(Released { to: Some(peer), sent_us, ..released });
            self.output.notes.push(Note::Released { ballot, to: peer });
            self.send_release(peer, ballot);
        }
    }

    /// Returns the node that should become leader next. Heartbeats announce it, so that other nodes
    /// do not start an election in the meantime.
    pub(super) fn successor(&self) -> Option<NodeId> {
        self.released.and_then(|released| released.to)
    }

    /// Ends the leadership transfer if `ballot` is above the released ballot, which means that
    /// another node is taking over.
    pub(super) fn end_transfer_below(&mut self, ballot: Ballot) {
        self.released = self.released.filter(|released| ballot <= released.ballot);
    }

    /// Handles `Release`: the leader of `ballot` transfers leadership to this node. The message may
    /// be delayed or duplicated.
    pub(super) fn on_release(&mut self, ballot: Ballot, first_unchosen: Slot) {
        // A slot does not count as missing if this node has an entry for it, even one that is not
        // known to be chosen. Phase 1 will determine that slot's value.
        let is_missing = |slot: &Slot| self.acceptor.entry(*slot).is_none();
        let slots = self.learner.first_unchosen.until(first_unchosen);
        // Stop counting after `window_slots` missing slots, because a removed member could send an
        // arbitrarily large slot number.
        let is_nearly_caught_up =
            slots.filter(is_missing).nth(self.settings.limits.window_slots as usize).is_none();
        let could_lead = self.is_voter() && self.election.health.can_accept && is_nearly_caught_up;
        let has_ballot = self.proposer.ballot().is_some();
        if could_lead && self.acceptor.promised <= ballot && !has_ballot {
            rule!(RequestedLeaderStays, self.election.reset_pace_baseline());
            self.begin_candidacy(Some(ballot));
        }
    }
}
