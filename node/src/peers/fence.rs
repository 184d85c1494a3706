//! Decides whether this process may vote (DESIGN §3, "Fencing"). This module does no I/O.
//!
//! A node cannot see that its own disk has lost the newest records. Only a *witness* can: a peer that
//! remembers more about this disk (`disk_history.rs`). So a new process first asks all members, and one
//! refusal *fences* it. A quorum of welcomes is not enough, because there may be only one witness.

use std::collections::BTreeSet;

use paxos::NodeId;
use rules::{required, rule};

use crate::wire::{Refusal, RefusalCode};

/// A new process waits this long for a member that is down. The member may be about to start too.
pub const WITNESS_WAIT_US: u64 = 2_000_000;

#[derive(Debug)]
pub struct Fence {
    /// The other members at the start of this process.
    asked: BTreeSet<NodeId>,
    deadline_us: u64,
    welcomed_by: BTreeSet<NodeId>,
    /// Why this node is fenced. It is never cleared.
    reason: Option<String>,
}

impl Fence {
    pub fn new(asked: BTreeSet<NodeId>, deadline_us: u64) -> Fence {
        Fence { asked, deadline_us, welcomed_by: BTreeSet::new(), reason: None }
    }

    pub fn on_welcome(&mut self, member: NodeId) {
        self.welcomed_by.insert(member);
    }

    /// The caller must have checked that a current member has sent `refusal`.
    pub fn on_refusal(&mut self, member: NodeId, refusal: &Refusal) {
        // An ordinary restart causes other refusals, such as `SecondProcess`.
        let is_accusation = required!(OnlyOlderCopyFences, refusal.code == RefusalCode::OlderCopy);
        // A running process forgets nothing. So a member that changes its mind has a wrong memory
        // itself, and must not stop all other nodes.
        let has_welcomed = rule!(WelcomeIsFinal, self.welcomed_by.contains(&member));
        if rule!(OneWitnessFences, is_accusation && !has_welcomed) {
            self.reason.get_or_insert_with(|| format!("{member} says: {refusal}"));
        }
    }

    /// Returns why this node must stop, and must never vote again.
    pub fn reason(&self) -> Option<&str> {
        self.reason.as_deref()
    }

    /// Returns how much longer this process may have to wait for answers. Until the result is `None`,
    /// it must exchange only handshakes.
    pub fn wait_us(&self, now_us: u64) -> Option<u64> {
        let lacks_answer = rule!(
            AllWitnessesAreAsked,
            self.silent().next().is_some(),
            instead_of = 2 * self.welcomed_by.len() < self.asked.len()
        );
        let waits = lacks_answer && self.reason.is_none() && now_us < self.deadline_us;
        waits.then(|| self.deadline_us - now_us)
    }

    /// Returns the members that have not welcomed this process.
    pub fn silent(&self) -> impl Iterator<Item = NodeId> {
        self.asked.difference(&self.welcomed_by).copied()
    }
}
