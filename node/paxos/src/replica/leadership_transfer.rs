//! Leadership transfer: a leader gives up its ballot, and another node takes over without waiting
//! for an election timeout (DESIGN §3). The transfer has three steps:
//! 1. The leader proposes nothing new, uses its lease for no new reads, and does not renew it. It
//!    waits until all slots in flight are chosen and its successor has them.
//! 2. It ends its ballot and its lease, and sends `Release` to its successor.
//! 3. The successor starts phase 1 immediately. Its Prepares contain the released ballot, so lease
//!    grants to that ballot do not block them.
//!
//! A lost message only delays the transfer. If no successor leads within a time limit, the old
//! leader starts a new ballot. The released ballot never has a lease again (PITFALLS 33, 106).
//!
//! A removed leader transfers its leadership to the first voter that has the configuration change
//! on disk. It keeps running until this voter leads.

use rules::{required, rule};

use super::Replica;
use crate::ballot::{Ballot, NodeId, Slot};
use crate::message::{Message, Pace, Value};
use crate::output::{Deposed, Note, Output};
use crate::proposer::{Proposer, Transfer};
use crate::settings::{ElectionStrategy, Now};

/// A leader transfers its leadership if another voter reaches more members for this long. The time is
/// longer than a restart of a link, and shorter than the time for which a node keeps a write waiting.
const OUTREACHED_US_MAX: u64 = 3_000_000;

/// Why a leadership transfer was refused. A refused transfer has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoverRefusal {
    /// `leader` is the leader that this node follows, if there is one.
    NotLeading { leader: Option<NodeId> },
    /// A leadership transfer to `to` is already under way.
    UnderWay { to: NodeId },
    /// A configuration change is under way, and will end this ballot.
    ChangeUnderWay,
    /// This node already leads.
    LeadsAlready,
    /// `to` is not a voter of the configuration in effect.
    NotAVoter { to: NodeId },
    /// This node and `to` are not connected in both directions.
    Unreachable { to: NodeId },
    /// `to` cannot accept proposals now, for example because its disk is full or hangs.
    CannotAccept { to: NodeId },
    /// `to` lacks too many slots for a quick transfer.
    Behind { to: NodeId, slots: u64 },
    /// `to` reports that it reaches no quorum or waits for a snapshot.
    CouldNotBegin { to: NodeId },
    /// No other voter could lead now.
    NobodyCould,
}

impl HandoverRefusal {
    /// True if the same transfer may succeed later.
    pub fn passes(self) -> bool {
        !matches!(self, HandoverRefusal::LeadsAlready | HandoverRefusal::NotAVoter { .. })
    }
}

/// A ballot that this node has given up to transfer its leadership. The replica keeps this value
/// until another node leads, or until the time limit has passed.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Released {
    pub(super) ballot: Ballot,
    /// The successor. `None` if this leader was removed, and no voter is known to have the
    /// configuration change on disk.
    pub(super) to: Option<NodeId>,
    sent_us: u64,
    pub(super) deadline_us: u64,
}

impl Replica {
    /// Starts a leadership transfer to `to`, or to the best voter, and returns the successor. The
    /// result is in `Output::notes`: `Released` and then a new leader, or `HandoverGivenUp`.
    pub fn hand_over(
        &mut self,
        now: Now,
        to: Option<NodeId>,
        output: &mut Output,
    ) -> Result<NodeId, HandoverRefusal> {
        self.call(now, output, |replica| {
            let to = replica.begin_transfer(to)?;
            replica.after_step();
            Ok(to)
        })
    }

    /// Called when this leader can no longer accept proposals, but other nodes can. Starts a
    /// leadership transfer, because a successor then takes over without an election timeout. If no
    /// voter can take over, this leader steps down.
    pub(super) fn transfer_before_stepping_down(&mut self) {
        if self.is_handing_over() {
            return;
        }
        let has_begun = rule!(FullLeaderTransfersLeadership, self.begin_transfer(None).is_ok());
        if !has_begun {
            self.end_ballot(Deposed::LostQuorum);
        }
    }

    /// Called at each tick. A member that reaches a quorum, but not the leader, cannot serve its clients.
    /// So the leader transfers its leadership to a voter that also reaches this member. Each new leader
    /// reaches more members than the one before, so the transfers end.
    pub(super) fn transfer_to_better_connected(&mut self) {
        if self.leading().is_none() || self.settings.election != ElectionStrategy::Ballot {
            return;
        }
        let now_us = self.now.mono_us;
        let better = self.election.better_connected(now_us);
        let better = Vec::from_iter(better.filter(|(_, node)| self.configuration.is_voter(*node)));
        if better.is_empty() {
            self.election.outreached_since_us = None;
            return;
        }
        // The time depends only on the links. Under load, each follower is often behind for a moment.
        let since_us = *self.election.outreached_since_us.get_or_insert(now_us);
        let able = better.into_iter().filter(|(_, node)| self.could_lead(*node).is_ok());
        if let Some((_, to)) = able.max()
            && rule!(BetterConnectedNodeLeads, now_us >= since_us + OUTREACHED_US_MAX)
        {
            self.election.outreached_since_us = None;
            self.output.notes.push(Note::BetterConnected { to });
            // The transfer is refused only during another transfer, or during a configuration change.
            let _ = self.begin_transfer(Some(to));
        }
    }

    /// Called at each tick. A leader that has become slow transfers its leadership to the fastest voter.
    /// If it was replaced already, it only resigns, so that it reports the cause and does not return.
    pub(super) fn transfer_to_faster(&mut self) {
        let is_on =
            self.settings.leave_slow_leader && self.settings.election == ElectionStrategy::Ballot;
        let leads = self.leading().is_some();
        if leads {
            self.election.slowness.led_us = Some(self.now.mono_us);
        }
        let is_judged = leads || self.election.slowness.was_just_replaced(self.now.mono_us);
        if !is_on || !is_judged {
            return;
        }
        let faster = self.election.faster_peers(self.now.mono_us);
        let fastest = faster.filter(|(_, node)| self.could_lead(*node).is_ok()).min();
        if let Some((successor_us, to)) = fastest
            && let Some(own_us) = self.quorum_round_trip_us()
            && (!leads || self.begin_transfer(Some(to)).is_ok())
        {
            self.election.on_resigning(self.now.mono_us);
            self.output.notes.push(Note::Slow { to, own_us, successor_us });
        }
    }

    /// Returns the mean time in which a quorum has answered this node in the last second.
    pub fn quorum_round_trip_us(&self) -> Option<u64> {
        self.election.slowness.last_us
    }

    /// True if this node has given up its leadership within the last hour, because it was slow.
    pub fn has_resigned(&self, now: Now) -> bool {
        self.leading().is_none() && self.election.slowness.pace(now.mono_us) == Pace::Resigned
    }

    fn begin_transfer(&mut self, to: Option<NodeId>) -> Result<NodeId, HandoverRefusal> {
        let Some(leading) = self.proposer.leading() else {
            let leader = self.leader();
            let refusal = HandoverRefusal::NotLeading { leader };
            return Err(self.successor().map_or(refusal, |to| HandoverRefusal::UnderWay { to }));
        };
        if let Some(Transfer { to, .. }) = leading.transfer {
            return Err(HandoverRefusal::UnderWay { to });
        }
        if leading.change_is_under_way() {
            return Err(HandoverRefusal::ChangeUnderWay);
        }
        let to = match to {
            Some(to) => self.could_lead(to).map(|_| to)?,
            None => self.best_successor().ok_or(HandoverRefusal::NobodyCould)?,
        };
        let deadline_us = self.now.mono_us + self.settings.timing.phase1_us;
        if let Some(leading) = self.proposer.leading_mut() {
            leading.transfer = Some(Transfer { to, deadline_us });
        }
        self.bring_up_to_date(to);
        self.continue_transfer();
        Ok(to)
    }

    /// True if this node is transferring its leadership, and so takes no requests.
    pub fn is_handing_over(&self) -> bool {
        match &self.proposer {
            Proposer::Leading(leading) => leading.transfer.is_some(),
            Proposer::Preparing(_) | Proposer::Following => self.released.is_some(),
        }
    }

    /// Returns how many slots `to` lacks, or the reason why `to` could not lead now.
    fn could_lead(&self, to: NodeId) -> Result<u64, HandoverRefusal> {
        if to == self.settings.id {
            return Err(HandoverRefusal::LeadsAlready);
        }
        if !self.configuration.is_voter(to) {
            return Err(HandoverRefusal::NotAVoter { to });
        }
        Ok(rule!(SuccessorCanLead, self.missing_slots(to)?))
    }

    fn missing_slots(&self, to: NodeId) -> Result<u64, HandoverRefusal> {
        let mut connected = self.election.connected(self.now.mono_us);
        let Some((_, peer)) = connected.find(|(node, _)| *node == to) else {
            return Err(HandoverRefusal::Unreachable { to });
        };
        if !peer.heartbeat.can_accept {
            return Err(HandoverRefusal::CannotAccept { to });
        }
        let first_unchosen = peer.first_unchosen;
        let slots = self.learner.first_unchosen.0.saturating_sub(first_unchosen.0);
        let lacks_few = slots <= self.settings.limits.window_slots;
        if !lacks_few && !self.fits_one_message(first_unchosen) {
            return Err(HandoverRefusal::Behind { to, slots });
        }
        if !peer.heartbeat.quorum_connected {
            return Err(HandoverRefusal::CouldNotBegin { to });
        }
        Ok(slots)
    }

    /// True if all chosen entries from `first` on fit into one `Chosen` message. Then a follower
    /// that lacks them can become the successor, even if it lacks more than `window_slots` slots.
    /// With many small writes, every follower may be that far behind.
    fn fits_one_message(&self, first: Slot) -> bool {
        let mut bytes_left = self.settings.limits.chunk_bytes;
        first.until(self.learner.first_unchosen).all(|slot| {
            let Some(entry) = self.acceptor.entry(slot) else { return false };
            let bytes = Value::CHOSEN_OVERHEAD_BYTES + entry.value.len_bytes();
            bytes_left.checked_sub(bytes).map(|left| bytes_left = left).is_some()
        })
    }

    /// Returns the best successor: the voter with the highest priority, then with the fewest
    /// missing slots. A former leader that was slow comes last.
    fn best_successor(&self) -> Option<NodeId> {
        let able = self.configuration.voters().filter_map(|node| {
            let lacks = self.could_lead(node).ok()?;
            let heartbeat = &self.election.peers.get(&node)?.heartbeat;
            let rank = (heartbeat.pace != Pace::Resigned, heartbeat.priority);
            Some((rank, std::cmp::Reverse(lacks), node))
        });
        able.max().map(|(_, _, node)| node)
    }

    pub(super) fn continue_transfer(&mut self) {
        if let Some(leading) = self.proposer.leading_mut()
            && let Some(transfer) = leading.transfer
        {
            let known = self.election.peers.get(&transfer.to);
            let known = known.map_or(Slot::ZERO, |peer| peer.first_unchosen);
            let has_all = leading.has_all(transfer.to, known);
            if required!(SuccessorHasAllSlots, has_all) {
                self.release_ballot(transfer.to);
            } else if self.now.mono_us >= transfer.deadline_us {
                // No `Release` was sent yet, so this leader can continue under the same ballot.
                leading.transfer = None;
                self.election.slowness.resigned_us = None;
                self.output.notes.push(Note::HandoverGivenUp { to: transfer.to });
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
            self.end_ballot(Deposed::HandedOver);
        });
        self.output.notes.push(Note::Released { ballot, to });
        self.send_release(to, ballot);
    }

    /// Remembers that this leader gives up `ballot`. `to` is `None` if a configuration change has
    /// removed this leader. The first voter with the change on disk then becomes its successor.
    pub(super) fn release(&mut self, ballot: Ballot, to: Option<NodeId>) -> Released {
        let sent_us = self.now.mono_us;
        let deadline_us = sent_us + self.settings.timing.phase1_us;
        *self.released.insert(Released { ballot, to, sent_us, deadline_us })
    }

    fn send_release(&mut self, to: NodeId, ballot: Ballot) {
        let first_unchosen = self.learner.first_unchosen;
        self.send(to, Message::Release { ballot, first_unchosen });
    }

    /// Repeats the `Release`. After the time limit, this node may lead again.
    fn wait_for_successor(&mut self, released: Released) {
        let Released { ballot, to, sent_us, deadline_us } = released;
        if self.now.mono_us >= deadline_us {
            self.released = None;
            self.output.notes.extend(to.map(|to| Note::HandoverGivenUp { to }));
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

    /// If a configuration change has removed this leader, transfers its leadership to `peer`, which
    /// must have this change on disk. Does nothing if there is already a successor, or if `peer`
    /// cannot lead now.
    pub(super) fn announce_new_leader(&mut self, peer: NodeId) {
        if let Some(released @ Released { ballot, to: None, .. }) = self.released
            && self.could_lead(peer).is_ok()
        {
            let sent_us = self.now.mono_us;
            self.released = Some(Released { to: Some(peer), sent_us, ..released });
            self.output.notes.push(Note::Released { ballot, to: peer });
            self.send_release(peer, ballot);
        }
    }

    /// Returns the node that should lead next. The heartbeats name it, so that the other nodes do
    /// not start an election in the meantime.
    pub(super) fn successor(&self) -> Option<NodeId> {
        self.released.and_then(|released| released.to)
    }

    /// Ends the leadership transfer if `ballot` is above the released ballot, because another node
    /// is then taking over.
    pub(super) fn end_transfer_below(&mut self, ballot: Ballot) {
        self.released = self.released.filter(|released| ballot <= released.ballot);
    }

    /// Handles `Release`: the leader of `ballot` transfers its leadership to this node. The message
    /// may be late or repeated.
    pub(super) fn on_release(&mut self, ballot: Ballot, first_unchosen: Slot) {
        // A slot is not missing if this node has an entry there, even if the entry is not known to
        // be chosen. Phase 1 will show this.
        let is_missing = |slot: &Slot| self.acceptor.entry(*slot).is_none();
        let slots = self.learner.first_unchosen.until(first_unchosen);
        // Stop counting at the limit, because a removed member can send any number.
        let lacks_few =
            slots.filter(is_missing).nth(self.settings.limits.window_slots as usize).is_none();
        let could_lead = self.is_voter() && self.election.health.can_accept && lacks_few;
        let has_ballot = self.proposer.ballot().is_some();
        if could_lead && self.acceptor.promised <= ballot && !has_ballot {
            rule!(RequestedLeaderStays, self.election.accept_own_pace());
            self.begin_candidacy(Some(ballot));
        }
    }
}
