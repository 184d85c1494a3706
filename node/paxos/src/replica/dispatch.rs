//! Message dispatch: one match arm per message type, followed by the message handlers.

use rules::rule;

use super::Replica;
use crate::acceptor::{AcceptReply, PrepareReply};
use crate::ballot::{Ballot, NodeId, Slot};
use crate::election::Sent;
use crate::message::{Accepted, Heartbeat, Message, PromisedEntry, Value};
use crate::output::{Deposed, Note, Record};
use crate::proposer::Proposer;

impl Replica {
    pub(super) fn dispatch(&mut self, from: NodeId, message: Message) {
        // For a request that carries a ballot: that ballot, and the first slot that the sender may
        // be missing (`sender_first_missing`).
        let ballot = match &message {
            Message::Prepare { ballot, from_slot, .. } => Some((*ballot, *from_slot)),
            Message::Accept { ballot, chosen_below, .. } => Some((*ballot, *chosen_below)),
            Message::Confirm { ballot, .. } => Some((*ballot, self.learner.first_unchosen)),
            _ => None,
        };
        if let Some((ballot, sender_first_missing)) = ballot {
            if self.reject_other_configuration(from, ballot, sender_first_missing) {
                return;
            }
            self.observe_ballot(ballot);
            if let Message::Prepare { release: Some(released), .. } = &message {
                self.leases.granter.release(*released);
            }
            // This acceptor has granted a lease to another leader, so the message has to wait.
            if self.leases.granter.blocks(ballot, self.now.mono_us) {
                return self.queue(from, ballot, message);
            }
        }
        match message {
            // Phase 1a. Report the accepted entries in all slots at or above `from_slot`.
            Message::Prepare { ballot, from_slot, holds, .. } => {
                self.on_prepare(from, ballot, from_slot, &holds);
            }
            // Phase 1b. The promises of a quorum contain every value that may already have been
            // chosen.
            Message::Promise { ballot, from_slot, to_slot, entries, wall_ms, .. } => {
                self.on_promise(from, ballot, (from_slot, to_slot), entries, wall_ms);
            }
            Message::Nack { ballot, promised } => {
                self.observe_ballot(promised);
                if self.leading() == Some(ballot) {
                    self.on_preempted();
                } else if self.proposer.ballot() == Some(ballot) {
                    self.end_ballot(Deposed::Nacked);
                }
                if promised.configuration > self.configuration.number {
                    self.request_configuration(from);
                }
            }
            // The peer has trimmed a slot that this node's request covers, or this node is missing
            // more entries than a Promise may carry. Abandon the ballot if it still needs votes for
            // a slot that the peer knows to be chosen. Otherwise keep the ballot, because the other
            // nodes may form a quorum without this peer.
            Message::Behind { ballot, first_kept, first_unchosen: peer_first_unchosen } => {
                self.election.peer_or_new(from).first_kept = first_kept;
                let first_unchosen = self.learner.first_unchosen;
                let first_open = rule!(
                    TrimmedSlotEndsBallot,
                    self.proposer.first_open_slot(),
                    instead_of = Some(first_unchosen)
                );
                let is_outdated = first_open.is_some_and(|slot| slot < peer_first_unchosen);
                if is_outdated && self.proposer.ballot() == Some(ballot) {
                    self.end_ballot(Deposed::GaveUp);
                }
                if peer_first_unchosen > first_unchosen {
                    self.request_entries(from);
                }
            }
            // Phase 2a. Accept the value unless a higher ballot has been promised.
            Message::Accept { ballot, slot, value, chosen_below } => {
                self.on_accept(from, ballot, slot, value, chosen_below);
            }
            // Phase 2b. The value is chosen once a quorum has accepted it.
            Message::Accepted { ballot, slot, first_unchosen } => {
                self.on_accepted(from, ballot, slot, first_unchosen);
            }
            Message::Heartbeat(heartbeat) => self.on_heartbeat(from, heartbeat),
            Message::Ping => self.send_heartbeat(from),
            // Any node may send chosen values, because a chosen value never changes.
            Message::Chosen { first, values } => self.on_chosen(from, first, values),
            Message::Learned { first_unchosen } => {
                self.record_peer_progress(from, first_unchosen);
                self.bring_up_to_date(from);
                // A node that is not the leader sends entries only to peers that requested them.
                let peer = self.election.peers.get(&from);
                let has_asked = peer.is_some_and(|peer| peer.sent_chosen.is_some());
                if has_asked && self.leading().is_none() {
                    self.send_missing(from);
                }
                self.on_removal_known(from, first_unchosen);
            }
            Message::CatchUp { first_unchosen } => {
                self.election.peer_or_new(from).on_catch_up_request(first_unchosen);
                self.send_missing(from);
            }
            Message::Confirm { ballot, round } => self.on_confirm(from, ballot, round),
            Message::Confirmed { ballot, round } => {
                if self.leading() == Some(ballot) {
                    self.read_index.on_confirmed(from, round);
                }
            }
            Message::Grant { ballot, sequence, length_us } => {
                self.on_grant(from, ballot, (sequence, length_us));
            }
            Message::Release { ballot, first_unchosen } => {
                self.observe_ballot(ballot);
                self.on_release(ballot, first_unchosen);
            }
            Message::ReadIndex { read } => self.on_read_index(from, read),
            Message::ReadFrom { read, slot, .. } => self.on_read_from(from, read, slot),
            Message::Forward { ballot, batch } => {
                if self.leading() == Some(ballot) {
                    self.output.forwarded.push((from, batch));
                }
            }
            Message::AcceptHeld { ballot, slot, id } => {
                let held = self.acceptor.entry(slot).map(|entry| &entry.value);
                if let Some(value) = held.filter(|value| value.batch_id() == Some(id)).cloned() {
                    let chosen_below = Slot::ZERO;
                    self.dispatch(from, Message::Accept { ballot, slot, value, chosen_below });
                }
            }
            Message::ChosenBelow { ballot, below } => {
                self.on_chosen_below(ballot, below);
                self.deliver_chosen();
            }
        }
    }

    pub(super) fn on_prepare(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        from_slot: Slot,
        holds: &[(Slot, Ballot)],
    ) {
        let (first_unchosen, limits) = (self.learner.first_unchosen, self.settings.limits);
        match self.acceptor.prepare(ballot, from_slot, first_unchosen, limits) {
            PrepareReply::Promise { raised: true } => self.record_promise(ballot),
            PrepareReply::Promise { raised: false } => {
                if self.is_promise_in_flight(from, ballot) {
                    return;
                }
            }
            PrepareReply::Reject => return self.reject(from, ballot),
            PrepareReply::Behind => return self.reply_behind(from, ballot),
        }
        let wall_ms = self.now.wall_ms;
        let chunks = self.acceptor.promise_chunks(from_slot, holds, limits);
        let reported = chunks.iter().flat_map(|(_, _, entries)| entries);
        let bytes = reported.flat_map(|entry| &entry.value).map(Value::len_bytes).sum();
        if from != self.settings.id {
            let sent = Sent::new(ballot, bytes, self.now.mono_us);
            self.election.peer_or_new(from).sent_promise = sent;
        }
        for (from_slot, to_slot, entries) in chunks {
            let promise =
                Message::Promise { ballot, from_slot, to_slot, entries, first_unchosen, wall_ms };
            // Send the promise only once the promised ballot and all the entries that the promise
            // lists are durable.
            self.withhold(self.journal.written, from, promise);
        }
    }

    /// True if this node's promise to `candidate` is waiting for an fsync, or is large and may
    /// still be in transit. A resent Prepare then needs no reply, because a second promise would
    /// only delay the first.
    fn is_promise_in_flight(&self, candidate: NodeId, ballot: Ballot) -> bool {
        let sent = self.election.peers.get(&candidate).and_then(|peer| peer.sent_promise);
        let is_promise = |message: &Message| match message {
            Message::Promise { ballot: promised, .. } => *promised == ballot,
            _ => false,
        };
        sent.is_some_and(|sent| sent.content == ballot && sent.is_in_transit(self.now.mono_us, 0))
            || self.journal.has_withheld_reply(candidate, is_promise)
    }

    pub(super) fn on_promise(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        slot_range: (Slot, Option<Slot>),
        entries: Vec<PromisedEntry>,
        wall_ms: u64,
    ) {
        if self.preparing() != Some(ballot) {
            return;
        }
        // Learn the entries that other nodes know to be chosen.
        for entry in &entries {
            if let (Accepted::Chosen, Some(value)) = (entry.accepted, &entry.value) {
                self.learn(entry.slot, value.clone());
            }
        }
        self.deliver_chosen();
        let Proposer::Preparing(preparing) = &mut self.proposer else { return };
        // The entries learned above may include a newer configuration, which ends this candidacy.
        if preparing.ballot != ballot {
            return;
        }
        let acceptor = &self.acceptor;
        preparing.on_promise(from, slot_range, entries, wall_ms, |slot, ballot| {
            let entry = acceptor.entry(slot)?;
            (entry.accepted == Accepted::Under(ballot)).then(|| entry.value.clone())
        });
        if preparing.has_quorum() {
            self.become_leader();
        }
    }

    pub(super) fn on_accept(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        slot: Slot,
        value: Value,
        chosen_below: Slot,
    ) {
        let promised_before = self.acceptor.promised;
        let reply = self.acceptor.accept(ballot, slot, &value);
        let raised = self.acceptor.promised > promised_before;
        if raised {
            self.on_promise_raised(ballot);
        }
        let mut is_reply_pending = false;
        match reply {
            AcceptReply::Reject => return self.reject(from, ballot),
            AcceptReply::Behind => return self.reply_behind(from, ballot),
            AcceptReply::OtherValueChosen(chosen) => {
                let message = Message::Chosen { first: slot, values: vec![chosen] };
                return self.withhold(self.journal.written, from, message);
            }
            AcceptReply::NewlyAccepted => self.record(Record::Accepted { slot, ballot, value }),
            AcceptReply::AlreadyAccepted if raised => self.record(Record::Promised(ballot)),
            AcceptReply::AlreadyAccepted => {
                let is_same_reply = |message: &Message| {
                    matches!(message, Message::Accepted { ballot: held, slot: at, .. }
                        if (*held, *at) == (ballot, slot))
                };
                is_reply_pending = self.journal.has_withheld_reply(from, is_same_reply);
            }
        }
        if raised {
            self.journal.promised_at = self.journal.written;
        }
        self.election.on_accept(self.now.mono_us);
        if from != self.settings.id {
            self.election.on_leader_message(ballot, self.now.mono_us);
            self.on_chosen_below(ballot, chosen_below);
            self.deliver_chosen();
        }
        if is_reply_pending {
            return;
        }
        let first_unchosen = self.learner.first_unchosen;
        let accepted = Message::Accepted { ballot, slot, first_unchosen };
        self.withhold(self.journal.written, from, accepted);
    }

    pub(super) fn on_accepted(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        slot: Slot,
        first_unchosen: Slot,
    ) {
        self.record_peer_progress(from, first_unchosen);
        let Some(leading) = self.proposer.leading_mut() else { return };
        if rule!(VotesCountForOneBallot, leading.ballot != ballot) {
            return;
        }
        self.read_index.on_accepted(from, slot);
        if !leading.on_accepted(from, slot) {
            return;
        }
        while let Some((slot, phase2_us)) = leading.take_next_chosen(self.now.mono_us) {
            self.acceptor.mark_chosen(slot, leading.ballot);
            self.output.notes.push(Note::Tallied { slot, phase2_us });
        }
        self.deliver_chosen();
    }

    pub(super) fn on_heartbeat(&mut self, from: NodeId, mut heartbeat: Heartbeat) {
        self.observe_ballot(heartbeat.promised);
        self.notify_stale_leader(from, &mut heartbeat);
        let Heartbeat { leading, chosen_below, promised, requests_grant, sequence, .. } = heartbeat;
        // If this node has trimmed slots that the peer is missing, it would reject the peer's
        // Prepare with `Behind`. Treat the peer as unable to reach a quorum, so that this node does
        // not wait for it to become leader.
        if leading.is_none() && heartbeat.first_unchosen < self.acceptor.first_kept {
            heartbeat.quorum_connected = false;
        }
        if let Some(ballot) = leading {
            self.failovers.observe_leader(ballot, heartbeat.is_failover);
        }
        self.election.on_heartbeat(from, heartbeat, self.now.mono_us);
        if let Some(ballot) = leading {
            self.observe_ballot(ballot);
            self.end_transfer_below(ballot);
            self.on_chosen_below(ballot, chosen_below);
            self.deliver_chosen();
            if requests_grant {
                self.grant(from, ballot, sequence);
            }
        }
        // The peer has promised a higher ballot, so it no longer votes for this leader. That vote
        // may be needed if another voter fails, so abandon the current ballot. If this node holds a
        // valid lease, it immediately starts a new ballot above the peer's promise.
        if self.leading().is_some_and(|ballot| promised > ballot) {
            self.on_preempted();
        }
        if promised.configuration > self.configuration.number {
            self.request_configuration(from);
        }
        self.bring_up_to_date(from);
        self.run_election();
    }

    pub(super) fn on_chosen(&mut self, from: NodeId, first: Slot, mut values: Vec<Value>) {
        // Ignore values from a removed member, because its private key may have been stolen and the
        // values forged. Replying is still safe, because the reply only reveals how much of the log
        // this node has.
        if rule!(RemovedMembersAreNotTrusted, self.configuration.removed.contains(&from)) {
            values.clear();
        }
        let mut slot = first;
        for value in values {
            self.learn(slot, value);
            slot = slot.next();
        }
        self.deliver_chosen();
        let first_unchosen = self.learner.first_unchosen;
        let after = rule!(LearnedWaitsForSync, self.journal.written);
        self.withhold(after, from, Message::Learned { first_unchosen });
    }

    pub(super) fn on_confirm(&mut self, from: NodeId, ballot: Ballot, round: u64) {
        if ballot < self.acceptor.promised {
            return self.reject(from, ballot);
        }
        // This may be the first message for `ballot`. Promising a higher ballot is always safe.
        if self.acceptor.raise_promise(ballot) {
            self.record_promise(ballot);
        }
        self.election.on_leader_message(ballot, self.now.mono_us);
        let confirmed = Message::Confirmed { ballot, round };
        self.withhold(self.journal.promised_at, from, confirmed);
    }
}
