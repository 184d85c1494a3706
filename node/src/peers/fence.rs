//! Decides whether this process may vote (DESIGN §3, "Fencing"). No I/O.
//!
//! A node cannot detect that its own disk has lost its newest records. Only a *witness* can: a peer
//! that remembers a newer state of that disk (`disk_history.rs`). A starting node therefore
//! contacts all members first, and a single rejection *fences* it: it must never vote again.
//! Acceptance by a quorum is not enough, because there may be only one witness.

use std::collections::BTreeSet;

use paxos::NodeId;
use rules::{required, rule};

use crate::wire::{Rejection, RejectionCode};

/// How long a starting node waits for a member that is down, since that member may also be about to
/// start.
pub const WITNESS_WAIT_US: u64 = 2_000_000;

#[derive(Debug)]
pub struct Fence {
    /// The other members at process startup.
    witnesses: BTreeSet<NodeId>,
    deadline_us: u64,
    welcomed_by: BTreeSet<NodeId>,
    /// Why this node is fenced. Never cleared.
    reason: Option<String>,
}

impl Fence {
    pub fn new(witnesses: BTreeSet<NodeId>, deadline_us: u64) -> Fence {
        Fence { witnesses, deadline_us, welcomed_by: BTreeSet::new(), reason: None }
    }

    pub fn on_welcome(&mut self, member: NodeId) {
        self.welcomed_by.insert(member);
    }

    /// Fences this node (bars it from voting) if `rejection` reports that its disk is stale. The
    /// caller must have verified that `rejection` came from a current member.
    pub fn on_rejection(&mut self, member: NodeId, rejection: &Rejection) {
        // Only a stale disk fences the node. Even an ordinary restart can cause other kinds of
        // rejection, such as `SecondProcess`.
        let reports_stale_disk =
            required!(OnlyStaleDiskFences, rejection.code == RejectionCode::StaleDisk);
        // A node cannot lose votes while it is running. If a member first accepts this node and
        // later rejects its disk, that member's own records are wrong, and it must not be able to
        // stop all other nodes.
        let has_welcomed = rule!(WelcomeIsFinal, self.welcomed_by.contains(&member));
        if rule!(OneWitnessFences, reports_stale_disk && !has_welcomed) {
            self.reason.get_or_insert_with(|| format!("{member} reports: {rejection}"));
        }
    }

    /// Returns why this node must stop and never vote again, if it is fenced.
    pub fn reason(&self) -> Option<&str> {
        self.reason.as_deref()
    }

    /// Returns how much longer this node may have to wait for the other members to check its disk.
    /// Until this returns `None`, the node must exchange only handshakes.
    pub fn wait_us(&self, now_us: u64) -> Option<u64> {
        let is_reply_missing = rule!(
            AllWitnessesAreConsulted,
            self.pending_witnesses().next().is_some(),
            instead_of = 2 * self.welcomed_by.len() < self.witnesses.len()
        );
        let must_wait = is_reply_missing && self.reason.is_none() && now_us < self.deadline_us;
        must_wait.then(|| self.deadline_us - now_us)
    }

    /// Returns the members that have not accepted this process yet.
    pub fn pending_witnesses(&self) -> impl Iterator<Item = NodeId> {
        self.witnesses.difference(&self.welcomed_by).copied()
    }
}
