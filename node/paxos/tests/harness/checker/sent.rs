//! Checks the messages that a node sends against the contents of its disk.

use std::collections::BTreeMap;

use paxos::{Accepted, Ballot, Heartbeat, Message, NodeId, PromisedEntry, Slot};

use super::Checker;
use crate::harness::describe;

impl Checker {
    /// Checks a message that node `from` sends. `incarnation` identifies the process that sends it.
    pub fn sent(&mut self, from: NodeId, incarnation: u64, message: &Message) {
        match message {
            Message::Prepare { ballot, .. } => {
                self.check_own_ballot(from, *ballot, "Prepare");
                self.ballot_started(*ballot, incarnation);
            }
            Message::Promise { ballot, from_slot, to_slot, entries, .. } => {
                self.check_promise(from, *ballot, *from_slot, *to_slot, entries);
            }
            Message::Accept { ballot, slot, value, chosen_below } => {
                self.check_own_ballot(from, *ballot, "Accept");
                self.check_not_deposed(from, *ballot, "Accept");
                self.ballot_started(*ballot, incarnation);
                self.check_proposal(*slot, *ballot, value);
                self.check_chosen_below(*ballot, *chosen_below);
            }
            Message::Accepted { ballot, slot, .. } => self.check_accepted(from, *ballot, *slot),
            Message::Confirm { ballot, .. } => self.check_not_deposed(from, *ballot, "Confirm"),
            Message::Heartbeat(Heartbeat { leading: Some(ballot), chosen_below, .. }) => {
                self.check_not_deposed(from, *ballot, "a heartbeat");
                self.check_chosen_below(*ballot, *chosen_below);
            }
            Message::Chosen { first, values } => {
                for (slot, value) in (first.0..).map(Slot).zip(values) {
                    self.check_chosen(from, slot, value);
                }
            }
            Message::Learned { first_unchosen } => self.check_learned(from, *first_unchosen),
            Message::Grant { ballot, length_us, .. } => {
                self.check_grant_length(from, *ballot, *length_us);
                let durable = self.node_state(from).durable.promised;
                if durable < *ballot {
                    self.fail(format!(
                        "{from} granted a lease to {ballot}, but its durable promise is only \
                         {durable}"
                    ));
                }
            }
            Message::Confirmed { ballot, .. } => {
                let promised = self.node_state(from).durable.promised;
                if promised < *ballot {
                    self.fail(format!(
                        "{from} confirmed {ballot}, but its durable promise is only {promised}"
                    ));
                }
            }
            _ => {}
        }
    }

    fn check_own_ballot(&mut self, from: NodeId, ballot: Ballot, kind: &str) {
        let durable = self.node_state(from).durable.promised;
        if ballot.node != from {
            self.fail(format!("{from} sent {kind} under {ballot}, which belongs to another node"));
        }
        if durable < ballot {
            self.fail(format!(
                "{from} sent {kind} under {ballot}, but its durable promise is only {durable}"
            ));
        }
    }

    /// Checks that the leader had not promised a higher ballot before the current call to its
    /// replica. Such a promise deposes the leader, which must then send nothing more under its old
    /// ballot.
    fn check_not_deposed(&mut self, from: NodeId, ballot: Ballot, kind: &str) {
        let promised = self.node_state(from).promised_before;
        if ballot < promised {
            self.fail(format!("{from} sent {kind} under {ballot} after promising {promised}"));
        }
    }

    /// Call this after each call to a replica, once the resulting records are written and the
    /// messages are sent. It saves the node's promised ballot, against which the messages of the
    /// next call are checked.
    pub fn call_finished(&mut self, node: NodeId) {
        let facts = self.node_state(node);
        facts.promised_before = facts.written.promised;
    }

    fn ballot_started(&mut self, ballot: Ballot, incarnation: u64) {
        let first = *self.started_ballots.entry(ballot).or_insert(incarnation);
        if first != incarnation {
            self.fail(format!("ballot {ballot} was reused after a restart"));
        }
    }

    fn check_promise(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        from_slot: Slot,
        to_slot: Option<Slot>,
        entries: &[PromisedEntry],
    ) {
        let facts = self.node_state(from);
        let durable = facts.durable.promised;
        if durable < ballot {
            self.fail(format!(
                "{from} promised {ballot}, but its durable promise is only {durable}"
            ));
            return;
        }
        if ballot < facts.sent_promise {
            let sent_promise = facts.sent_promise;
            self.fail(format!("{from} promised {ballot} after promising {sent_promise}"));
            return;
        }
        facts.sent_promise = ballot;
        let known = facts.configuration();
        if ballot.configuration > known {
            self.fail(format!(
                "{from} promised {ballot}, but only has configuration {known} on disk"
            ));
            return;
        }
        let facts = self.node_state(from);
        let to_slot = to_slot.unwrap_or(Slot(u64::MAX));
        let mut listed = entries.iter().map(|entry| (entry.slot, entry.accepted));
        let listed: BTreeMap<Slot, Accepted> = listed.by_ref().collect();
        let hidden =
            facts.durable.entries.range(from_slot..to_slot).find(|(slot, (accepted, _))| {
                // The Promise may omit an entry accepted under the promised ballot or a higher one,
                // because the node accepted it after making the promise.
                matches!(accepted, Accepted::Under(under) if *under < ballot)
                    && listed.get(slot).is_none_or(|reported| reported < accepted)
            });
        let hidden = hidden.map(|(slot, _)| *slot);
        if let Some(slot) = hidden {
            self.fail(format!(
                "{from} promised {ballot}, but did not report its entry in slot {slot}"
            ));
        }
    }

    fn check_accepted(&mut self, from: NodeId, ballot: Ballot, slot: Slot) {
        let facts = &self.node_state[&from];
        let durable = facts.durable.promised;
        if durable < ballot {
            self.fail(format!(
                "{from} accepted an entry under {ballot}, but its durable promise is only \
                 {durable}"
            ));
            return;
        }
        // An Accepted message is valid if the node has synced this entry to disk, even if an entry
        // of a higher ballot has since replaced it.
        if self.votes.get(&(slot, ballot)).is_some_and(|votes| votes.contains(&from)) {
            return;
        }
        // A node that has not written the entry may still send an Accepted if it knows that the
        // proposed value is chosen. The value is then in its log, or in its snapshot if the slot is
        // trimmed.
        let held = facts.durable.entries.get(&slot).map(|(_, value)| value);
        let chosen = self.chosen.get(&slot);
        let holds_chosen = chosen.is_some() && (held == chosen || slot < facts.snapshot_below);
        if !holds_chosen || self.proposed.get(&(slot, ballot)) != chosen {
            self.fail(format!(
                "{from} accepted slot {slot} under {ballot}, but the entry is not on its disk"
            ));
        }
    }

    fn check_learned(&mut self, from: NodeId, first_unchosen: Slot) {
        let facts = &self.node_state[&from];
        let unchecked = facts.snapshot_below.max(facts.learned_below);
        let missing = unchecked.until(first_unchosen).find(|slot| {
            let held = facts.durable.entries.get(slot).map(|(_, value)| value);
            held.is_none() || held != self.chosen.get(slot)
        });
        if let Some(slot) = missing {
            self.fail(format!(
                "{from} reported having all slots below {first_unchosen}, but slot {slot} is not \
                 on its disk"
            ));
        }
        let facts = self.node_state(from);
        facts.learned_below = facts.learned_below.max(first_unchosen);
    }

    fn check_chosen_below(&mut self, ballot: Ballot, chosen_below: Slot) {
        let checked = self.hinted.get(&ballot).copied().unwrap_or(Slot::FIRST);
        for slot in checked.until(chosen_below) {
            self.check_reported(ballot, slot);
        }
        self.hinted.insert(ballot, checked.max(chosen_below));
    }

    /// Called when the leader of `ballot` reports `slot` as chosen. If it proposed an entry there,
    /// checks that this entry is the chosen one.
    pub(super) fn check_reported(&mut self, ballot: Ballot, slot: Slot) {
        let Some(proposed) = self.proposed.get(&(slot, ballot)) else { return };
        if self.chosen.get(&slot) != Some(proposed) {
            let proposed = describe::value(proposed);
            self.fail(format!(
                "{ballot} reported its {proposed} as chosen in slot {slot}, but it is not"
            ));
        }
    }
}
