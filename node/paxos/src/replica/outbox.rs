//! Sends messages, either immediately or after an fsync, and reports leader changes to the event
//! loop.

use rules::rule;

use super::Replica;
use crate::ballot::{Ballot, NodeId};
use crate::message::{Envelope, Message};
use crate::output::{Deposed, Note, Position, Record, Withheld};

impl Replica {
    /// Runs at the end of almost every call into the replica. It resumes all work that is no longer
    /// blocked, such as messages that were waiting for an fsync. If the call produced journal
    /// records, it also journals which slots are chosen. The extra record is cheap, because the
    /// other records need an fsync anyway.
    pub(super) fn after_step(&mut self) {
        while let Some((to, message)) = self.journal.take_sendable() {
            if to == self.settings.id {
                self.dispatch(to, message);
            } else {
                self.send(to, message);
            }
        }
        self.process_unblocked();
        // Start the round first, because a sole voter confirms it immediately.
        self.start_read_round();
        while let Some(reads) = self.read_index.take_confirmed(&self.configuration) {
            for (requester, slot) in reads {
                self.reply_to_read(requester, Some(slot));
            }
            self.start_read_round();
        }
        self.serve_follower_reads();
        self.propose_configuration();
        if !self.output.records.is_empty() {
            self.record_chosen_below();
        }
    }

    pub(super) fn send(&mut self, to: NodeId, message: Message) {
        assert!(to != self.settings.id, "{to} would send {} to itself", message.kind());
        self.output.now.push(Envelope { from: self.settings.id, to, message });
    }

    /// Sends `message` once all journal records up to `after` are durable. A message to this node
    /// itself always waits at least until the end of the current call into the replica.
    pub(super) fn withhold(&mut self, after: Position, to: NodeId, message: Message) {
        let is_own = to == self.settings.id;
        if !is_own && self.journal.is_synced(after) {
            return self.send(to, message);
        }
        let after = if is_own { rule!(OwnVoteWaitsForSync, after) } else { after };
        let index = self.journal.withheld.partition_point(|withheld| withheld.after <= after);
        self.journal.withheld.insert(index, Withheld { after, to, message });
    }

    pub(super) fn record_promise(&mut self, ballot: Ballot) {
        self.record(Record::Promised(ballot));
        self.journal.promised_at = self.journal.written;
        self.on_promise_raised(ballot);
    }

    /// Called after this node's acceptor has promised a new ballot. If this node is the leader or a
    /// candidate under a lower ballot, it steps down.
    pub(super) fn on_promise_raised(&mut self, ballot: Ballot) {
        let is_over = self.proposer.ballot().is_some_and(|own| own < ballot);
        if rule!(HigherPromiseEndsBallot, is_over) {
            self.end_ballot(Deposed::OwnPromise);
        }
        self.end_transfer_below(ballot);
        self.election.on_promised(ballot, self.now.mono_us);
    }

    pub(super) fn reject(&mut self, to: NodeId, ballot: Ballot) {
        let promised = self.acceptor.promised;
        self.output.notes.push(Note::Rejected { ballot, promised });
        if to != self.settings.id {
            self.send(to, Message::Nack { ballot, promised });
        }
    }

    pub(super) fn reply_behind(&mut self, to: NodeId, ballot: Ballot) {
        self.output.notes.push(Note::RepliedBehind { to });
        if to != self.settings.id {
            let first_kept = self.acceptor.first_kept;
            let first_unchosen = self.learner.first_unchosen;
            self.send(to, Message::Behind { ballot, first_kept, first_unchosen });
        }
    }

    pub(super) fn report_leader(&mut self) {
        let leader = self.leader();
        if leader != self.reported_leader {
            self.reported_leader = leader;
            let ballot = self.leader_ballot().unwrap_or_default();
            self.output.notes.push(Note::Following { leader, ballot });
        }
    }

    /// Records that this node has seen `ballot`, so that its next ballot will be higher. Ignores a
    /// ballot from a newer configuration that this node does not know yet, because no ballot that
    /// it can start now would be higher.
    pub(super) fn observe_ballot(&mut self, ballot: Ballot) {
        if ballot.configuration <= self.configuration.number {
            self.ids.highest_seen = self.ids.highest_seen.max(ballot);
        }
    }

    pub(super) fn other_members(&self) -> Vec<NodeId> {
        self.configuration.members.keys().copied().filter(|id| *id != self.settings.id).collect()
    }
}
