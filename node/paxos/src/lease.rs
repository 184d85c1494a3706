//! Leader leases: a leader that holds a lease may serve reads from its own store without contacting
//! other nodes.
//!
//! A lease belongs to a ballot b. Once an acceptor's promise of b is durable, it replies to the
//! heartbeats of b's leader with *grants*. After each grant, it blocks all higher ballots from
//! other nodes for a duration L, measured on its own clock ([`Granter`]).
//!
//! The leader needs grants from a quorum ([`Holder`]). It relies on each grant for less than L,
//! measured from the moment it *sent* the heartbeat. Its lease therefore expires before the grants
//! do, as long as clock drift stays within the configured bound.
//!
//! A higher ballot needs promises from a quorum, and every quorum includes a node that granted the
//! lease. While the lease lasts, no value can therefore be chosen that this leader did not propose
//! (C. Gray & D. Cheriton, *Leases*, SOSP '89).
//!
//! Grants are not persisted. After a restart, an acceptor therefore assumes that it has just
//! granted a lease to the ballot it promised, with the longest length that it could have used
//! before the restart.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{Hash, Hasher};

use rules::{required, rule};

use crate::ballot::{Ballot, NodeId};
use crate::configuration::{Configuration, LeaseTerms};
use crate::message::{Message, Value};
use crate::settings::Limits;

/// Safety margin subtracted from each lease grant to allow for limited clock resolution.
pub(crate) const MARGIN_US: u64 = 1_000;
/// The number of a leader's most recent heartbeats that the model checker takes into account.
pub(crate) const HASHED_MAX: u64 = 2;

/// Returns how long the leader may rely on a grant, measured from when it sent its heartbeat.
pub(crate) fn usable_us(length_us: u64, drift_percent: u32) -> u64 {
    let drift_us = rule!(DriftIsSubtracted, length_us * u64::from(drift_percent) / 100);
    (length_us - drift_us).saturating_sub(MARGIN_US)
}

/// The acceptor's side of the lease protocol. The acceptor grants leases only to the ballot that it
/// has promised. A grant never ends earlier than announced, unless the leader releases it.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Granter {
    granted: Option<ActiveGrant>,
    queue: VecDeque<(NodeId, Ballot, Message)>,
    queued_bytes: usize,
    /// True if this node wants to start an election as soon as its lease grant expires.
    pub(crate) has_pending_candidacy: bool,
}

#[derive(Clone, Copy, Debug, Hash)]
struct ActiveGrant {
    ballot: Ballot,
    until_us: u64,
}

impl Granter {
    /// Returns the initial state after a restart. It assumes that this node granted a lease of
    /// `length_us` to the promised ballot just before restarting.
    pub(crate) fn after_start(promised: Ballot, length_us: u64, now_us: u64) -> Granter {
        let may_have_granted = promised != Ballot::ZERO && length_us > 0;
        let granted = ActiveGrant { ballot: promised, until_us: now_us + length_us };
        let granted = rule!(GrantSurvivesRestart, may_have_granted.then_some(granted));
        Granter { granted, ..Granter::default() }
    }

    pub(crate) fn check_invariants(&self, promised: Ballot) {
        if let Some(ActiveGrant { ballot, .. }) = self.granted {
            assert!(ballot <= promised, "{ballot} has a lease grant, above the promise {promised}");
        }
        let bytes: usize = self.queue.iter().map(|(_, _, message)| value_bytes(message)).sum();
        assert_eq!(bytes, self.queued_bytes, "the queued byte count is wrong");
    }

    /// True if messages for `ballot` must wait until the lease grant expires. A new ballot from the
    /// node that holds the grant does not have to wait, because that node gave up its old lease
    /// before starting the ballot.
    pub(crate) fn blocks(&self, ballot: Ballot, now_us: u64) -> bool {
        self.granted.is_some_and(|granted| {
            let is_of_other_node = ballot.node != granted.ballot.node;
            now_us < granted.until_us
                && ballot > granted.ballot
                && rule!(GrantBlocksOtherNodes, is_of_other_node)
        })
    }

    /// Grants `ballot` a lease until `until_us`. Also cancels this node's pending candidacy,
    /// because there is a working leader again.
    pub(crate) fn grant(&mut self, ballot: Ballot, until_us: u64) {
        let previous_us = self.granted.map_or(0, |granted| granted.until_us);
        self.granted = Some(ActiveGrant { ballot, until_us: until_us.max(previous_us) });
        self.has_pending_candidacy = false;
    }

    /// Ends the grant to `ballot`, because its leader has released it. A grant to a later ballot of
    /// the same leader remains valid.
    pub(crate) fn release(&mut self, ballot: Ballot) {
        self.granted =
            self.granted.filter(|granted| rule!(ReleaseEndsOneGrant, granted.ballot != ballot));
    }

    /// For the model checker: hashes the lease grant and its remaining time. `last` is the highest
    /// ballot in this model checker run, so a grant to `last` cannot block any other ballot.
    pub(crate) fn hash_at<H: Hasher>(&self, now_us: u64, last: Option<Ballot>, hasher: &mut H) {
        let blocks =
            |granted: &ActiveGrant| granted.until_us > now_us && Some(granted.ballot) != last;
        let blocking = self.granted.filter(blocks);
        blocking.map(|granted| (granted.ballot, granted.until_us - now_us)).hash(hasher);
        (&self.queue, self.has_pending_candidacy).hash(hasher);
    }

    /// Queues a message until this node's lease grant expires. If the queue is full, the message is
    /// dropped, because the sender will resend it.
    pub(crate) fn queue(&mut self, from: NodeId, ballot: Ballot, message: Message, limits: Limits) {
        if matches!(message, Message::Prepare { .. }) {
            self.queue.retain(|(node, _, existing)| {
                *node != from || !matches!(existing, Message::Prepare { .. })
            });
        }
        let bytes = value_bytes(&message);
        let has_room = self.queue.len() < 4 * limits.window_slots as usize
            && self.queued_bytes + bytes <= limits.window_bytes;
        if has_room {
            self.queued_bytes += bytes;
            self.queue.push_back((from, ballot, message));
        }
    }

    /// Removes and returns the next queued message that is no longer blocked.
    pub(crate) fn take_unblocked(&mut self, now_us: u64) -> Option<(NodeId, Message)> {
        let at = self.queue.iter().position(|(_, ballot, _)| !self.blocks(*ballot, now_us))?;
        let (from, _, message) = self.queue.remove(at)?;
        self.queued_bytes -= value_bytes(&message);
        Some((from, message))
    }

    pub(crate) fn has_waiters(&self) -> bool {
        self.has_pending_candidacy || !self.queue.is_empty()
    }
}

fn value_bytes(message: &Message) -> usize {
    match message {
        Message::Accept { value, .. } => Value::len_bytes(value),
        _ => 0,
    }
}

/// The leader's side of the lease protocol: collects grants and computes when the lease expires.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Holder {
    ballot: Ballot,
    /// The configuration's lease settings. Only the clock drift ρ is used, because each grant
    /// states its own length.
    terms: LeaseTerms,
    grants: BTreeMap<NodeId, Grant>,
    /// When the lease expires, on this node's clock. 0 until a quorum has granted it for the first
    /// time.
    expires_us: u64,
    /// The earliest time from which this leader counts as being without a lease. If `expires_us` is
    /// later, that time is used instead. The leader steps down if it goes without a lease for too
    /// long.
    without_since_us: u64,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Grant {
    sequence: u64,
    sent_us: u64,
    length_us: u64,
}

impl Holder {
    /// Starts collecting lease grants for a new leader. Some nodes may still have to honor a grant
    /// to an earlier leader, so missing grants do not make this leader step down during `grace_us`.
    pub(crate) fn begin(&mut self, ballot: Ballot, terms: LeaseTerms, grace_us: u64, now_us: u64) {
        self.end();
        (self.ballot, self.terms) = (ballot, terms);
        self.without_since_us = now_us + grace_us;
    }

    pub(crate) fn end(&mut self) {
        rule!(LeaseBelongsToOneBallot, *self = Holder::default());
    }

    /// Panics if the lease state does not match this node's role. `leading` is this node's ballot
    /// if it is the leader.
    pub(crate) fn check_invariants(&self, leading: Option<Ballot>) {
        match leading {
            Some(ballot) => assert_eq!(self.ballot, ballot, "the lease belongs to another ballot"),
            None => assert!(
                self.grants.is_empty() && self.expires_us == 0,
                "this node holds a lease or grants, but is not the leader"
            ),
        }
    }

    /// True if this leader is collecting grants for `ballot`. Grants for other ballots are ignored.
    pub(crate) fn is_for(&self, ballot: Ballot) -> bool {
        required!(LeaseBelongsToOneBallot, self.ballot == ballot)
    }

    /// Records a lease grant for heartbeat `sequence`, which was sent at `sent_us`.
    pub(crate) fn on_grant(
        &mut self,
        from: NodeId,
        (sequence, sent_us): (u64, u64),
        length_us: u64,
        configuration: &Configuration,
    ) {
        let is_older = self.grants.get(&from).is_some_and(|existing| sequence <= existing.sequence);
        if is_older {
            return;
        }
        self.grants.insert(from, Grant { sequence, sent_us, length_us });
        self.expires_us = self.expires_us.max(self.quorum_expires_us(configuration));
    }

    fn quorum_expires_us(&self, configuration: &Configuration) -> u64 {
        let drift_percent = rule!(FullDriftIsSubtracted, self.terms.drift_percent, instead_of = 1);
        let voters = self
            .grants
            .iter()
            .filter(|(node, _)| required!(OnlyVotersGrantLeases, configuration.is_voter(**node)));
        let mut ends: Vec<u64> = voters
            .map(|(_, grant)| {
                let length_us = rule!(
                    GrantCountsForItsLength,
                    grant.length_us,
                    instead_of = self.terms.lease_us
                );
                grant.sent_us + usable_us(length_us, drift_percent)
            })
            .collect();
        ends.sort_unstable_by(|a, b| b.cmp(a));
        let slowest = ends.get(configuration.quorum_size() - 1);
        let end = rule!(SlowestGrantCounts, slowest, instead_of = slowest.and(ends.first()));
        end.copied().unwrap_or(0)
    }

    /// For the model checker: hashes the lease and its grants, relative to the current time.
    /// - A grant's age is capped at its length, because all expired grants are equivalent. Expired
    ///   grants are still hashed, because a test may break the rule that expired grants do not
    ///   count.
    /// - `older` is the number of heartbeats sent after the one that the grant replies to.
    /// - The hash ignores how long the leader has been without a lease. That only determines when
    ///   the leader steps down, which the model checker covers by dropping all of a leader's
    ///   messages.
    pub(crate) fn hash_at<H: Hasher>(&self, now_us: u64, last_sequence: u64, hasher: &mut H) {
        (self.ballot, self.remaining_us(now_us)).hash(hasher);
        for (node, grant) in &self.grants {
            let age_us = now_us.saturating_sub(grant.sent_us).min(grant.length_us);
            let older = (last_sequence - grant.sequence).min(HASHED_MAX);
            (node, older, age_us, grant.length_us).hash(hasher);
        }
    }

    pub(crate) fn remaining_us(&self, now_us: u64) -> u64 {
        self.expires_us.saturating_sub(now_us)
    }

    pub(crate) fn without_lease_us(&self, now_us: u64) -> u64 {
        now_us.saturating_sub(self.without_since_us.max(self.expires_us))
    }

    /// Postpones by `late_us` the time at which this leader steps down for lack of a lease. Called
    /// if the leader was paused or did not request lease grants, because missing grants then do not
    /// mean that other nodes are unreachable.
    pub(crate) fn extend_deadlines(&mut self, late_us: u64, now_us: u64) {
        let since_us = self.without_since_us.max(self.expires_us);
        self.without_since_us = since_us.saturating_add(late_us).min(now_us.max(since_us));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::{Member, Role};

    const L: u64 = 100_000;
    const TERMS: LeaseTerms =
        LeaseTerms { lease_us: L, drift_percent: LeaseTerms::DRIFT_PERCENT_DEFAULT };

    fn ballot(round: u64, node: u32) -> Ballot {
        Ballot { configuration: 0, round, node: NodeId(node) }
    }

    fn three_voters() -> Configuration {
        let member = |id| (NodeId(id), Member { role: Role::Voter, ..Member::default() });
        Configuration { members: (1..=3).map(member).collect(), ..Configuration::default() }
    }

    #[test]
    fn drift_and_margin_are_subtracted_from_a_grant() {
        assert_eq!(usable_us(L, 20), 79_000);
        assert_eq!(usable_us(0, 20), 0);
        assert_eq!(usable_us(500, 20), 0);
    }

    /// With a clock drift ρ of 35% instead of 20%, the leader relies on a grant for a shorter time.
    #[test]
    fn larger_drift_shortens_the_usable_time() {
        assert_eq!(usable_us(L, 35), 64_000);
    }

    /// PITFALLS 105: after the lease length L is reduced, an acceptor must still honor an earlier,
    /// longer grant until it expires.
    #[test]
    fn shorter_grant_does_not_shorten_an_earlier_one() {
        let mut granter = Granter::default();
        granter.grant(ballot(5, 1), L);
        granter.grant(ballot(7, 1), 10 + L / 2);
        assert!(granter.blocks(ballot(8, 2), L - 1));
        assert!(!granter.blocks(ballot(8, 2), L));
    }

    #[test]
    fn grant_blocks_only_higher_ballots_of_other_nodes_until_it_expires() {
        let mut granter = Granter::default();
        granter.grant(ballot(5, 1), L);
        assert!(granter.blocks(ballot(6, 2), L - 1));
        assert!(!granter.blocks(ballot(6, 2), L), "the grant has expired");
        assert!(
            !granter.blocks(ballot(6, 1), 0),
            "the grant does not block the node that holds it"
        );
        assert!(!granter.blocks(ballot(4, 2), 0), "a lower ballot is rejected, not queued");
        granter.release(ballot(4, 1));
        assert!(granter.blocks(ballot(6, 2), 0), "releasing another ballot has no effect");
        granter.release(ballot(5, 1));
        assert!(!granter.blocks(ballot(6, 2), 0));
    }

    #[test]
    fn promised_ballot_is_assumed_granted_after_a_restart() {
        let granter = Granter::after_start(ballot(5, 1), L, 7);
        assert!(granter.blocks(ballot(6, 2), L + 6));
        assert!(!granter.blocks(ballot(6, 2), L + 7));
        assert!(!Granter::after_start(Ballot::ZERO, L, 7).blocks(ballot(6, 2), 7));
    }

    #[test]
    fn queue_is_bounded_and_preserves_order() {
        let mut granter = Granter::default();
        let limits = Limits { window_slots: 1, window_bytes: 10, chunk_bytes: 10 };
        granter.grant(ballot(5, 1), L);
        for round in 0..9 {
            let confirm = Message::Confirm { ballot: ballot(6, 2), round };
            granter.queue(NodeId(2), ballot(6, 2), confirm, limits);
        }
        assert!(granter.take_unblocked(L - 1).is_none());
        let rounds =
            std::iter::from_fn(|| granter.take_unblocked(L)).map(|(_, message)| match message {
                Message::Confirm { round, .. } => round,
                other => panic!("{other:?} was never queued"),
            });
        assert_eq!(rounds.collect::<Vec<_>>(), [0, 1, 2, 3]);
    }

    #[test]
    fn lease_starts_at_the_newest_heartbeat_granted_by_a_quorum() {
        let configuration = three_voters();
        let mut holder = Holder::default();
        holder.begin(ballot(5, 1), TERMS, L, 0);
        holder.on_grant(NodeId(1), (7, 1_000), L, &configuration);
        assert_eq!(holder.remaining_us(1_000), 0, "one grant out of three is not a quorum");
        holder.on_grant(NodeId(3), (8, 2_000), L, &configuration);
        assert_eq!(holder.remaining_us(1_000), 79_000, "measured from the older of the two grants");
        holder.on_grant(NodeId(3), (6, 500), L, &configuration);
        assert_eq!(
            holder.remaining_us(1_000),
            79_000,
            "a delayed grant does not shorten the lease"
        );
        holder.on_grant(NodeId(9), (9, 3_000), L, &configuration);
        assert_eq!(holder.remaining_us(1_000), 79_000, "a grant from a non-voter does not count");
        holder.on_grant(NodeId(2), (9, 3_000), L, &configuration);
        assert_eq!(holder.remaining_us(1_000), 80_000);
        holder.end();
        assert_eq!(holder.remaining_us(1_000), 0);
    }

    #[test]
    fn each_grant_counts_only_for_its_own_length() {
        let configuration = three_voters();
        let mut holder = Holder::default();
        holder.begin(ballot(5, 1), TERMS, L, 0);
        holder.on_grant(NodeId(1), (1, 0), 6 * L, &configuration);
        holder.on_grant(NodeId(2), (1, 0), L, &configuration);
        assert_eq!(holder.remaining_us(0), 79_000);
    }
}
