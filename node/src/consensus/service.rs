//! Decides whether this node can serve clients. Request handling, `/readyz`, `SENTINEL`, `CLUSTER`
//! and gateways all rely on this single decision, the [`Service`].

use api::status::LAG_SLOTS_MAX;
use paxos::{Now, Slot};
use rules::required;

use super::Consensus;
use crate::exchange::{Contact, Service};

/// How long a node without a leader still expects an election to succeed. If only the link between
/// this node and the leader is down, another node takes over as leader within this time.
const ELECTION_US_MAX: u64 = 5_000_000;
/// A follower that lags by no more than this still serves clients, even if `hold_ms` is short.
const LAG_US_MIN: u64 = 1_000_000;
/// The data thread is considered stalled if it has not reported to the consensus thread for this
/// long. When idle, it reports once per second.
const DATA_SILENCE_US_MAX: u64 = 3_000_000;

/// Measures a follower's lag in time rather than slots, because a few slots can hold hundreds of
/// megabytes.
#[derive(Debug, Default)]
pub(super) struct Lag {
    /// The slot that this node is catching up to (the leader's first unchosen slot), and when the
    /// leader reported it.
    goal: Option<(Slot, u64)>,
    /// This node has all slots that were chosen as of this time. `None` until it first catches up.
    caught_up_at_us: Option<u64>,
    is_too_old: bool,
    is_missing_too_many_slots: bool,
}

impl Lag {
    fn check_goal(&mut self, first_missing: Slot) {
        if let Some((_, heard_us)) = self.goal.take_if(|(slot, _)| *slot <= first_missing) {
            self.caught_up_at_us = Some(heard_us);
        }
    }
}

impl Consensus {
    /// Updates the lag and the time of the last contact with a leader. Call this at the end of each
    /// iteration, before [`Consensus::service`].
    pub(super) fn update_service(&mut self, now: Now) {
        self.measure_lag(now);
        // On a slow link, a follower can lag for a long time, but its forwarded writes still get
        // replies, so this counts as contact with the leader.
        let is_only_lagging =
            self.serving_leader(now).is_some() && !self.lag.is_missing_too_many_slots;
        let service = self.service(now);
        if service.serves() || (service.contact == Contact::Behind && is_only_lagging) {
            self.contact_us = now.mono_us;
        }
    }

    fn measure_lag(&mut self, now: Now) {
        let (lag, leader_first_unchosen) = (&mut self.lag, self.replica.leader_first_unchosen());
        lag.check_goal(self.log.next);
        if lag.goal.is_none() && self.replica.is_heard_by_leader(now) {
            lag.goal = Some((leader_first_unchosen, now.mono_us));
            lag.check_goal(self.log.next);
        }
        // A read on a follower waits for about as long as the follower lags, and must finish well
        // within `hold_ms`.
        let lag_us_max = LAG_US_MIN.max(self.behaviour.hold_ms * 1_000 / 2);
        // If the disk is full, tolerate no missing slots, because this node may not have space for
        // even one more entry.
        let lag_slots_max = if self.data_limit.own_disk_is_full { 0 } else { LAG_SLOTS_MAX };
        lag.is_too_old = lag.caught_up_at_us.is_none_or(|at_us| now.mono_us > at_us + lag_us_max);
        lag.is_missing_too_many_slots =
            leader_first_unchosen.0 > self.replica.first_unchosen().0 + lag_slots_max;
    }

    /// Marks this node as stopping, so that clients are directed to other nodes.
    pub fn announce_stop(&mut self) {
        self.is_stopping = true;
    }

    pub(super) fn service(&self, now: Now) -> Service {
        let is_stalled = now.mono_us > self.report.at_us + DATA_SILENCE_US_MAX;
        Service { contact: self.contact(now), is_stopping: self.is_stopping, is_stalled }
    }

    fn contact(&self, now: Now) -> Contact {
        let me = self.replica.id();
        // Require that the leader receives this node's messages. Otherwise a write sent to it would
        // end with an unknown outcome.
        let has_leader = self.replica.working_leader(now).is_some_and(|leader| leader != me)
            && required!(UnheardNodeDoesNotServe, self.replica.is_heard_by_leader(now));
        match self.serving_leader(now) {
            Some(_) if !self.replay.has_passed() => Contact::Behind,
            Some(leader) if leader.node == me => Contact::Leads,
            _ if self.configuration().removed.contains(&me) => Contact::Removed,
            _ if !has_leader && self.expects_leader(now) => Contact::Electing,
            _ if !has_leader => Contact::NoLeader,
            _ if self.data_limit.is_stuck_on_full_disk => Contact::DiskIsFull,
            Some(_) if !self.lag.is_too_old && !self.lag.is_missing_too_many_slots => {
                Contact::Follows
            }
            _ => Contact::Behind,
        }
    }

    fn expects_leader(&self, now: Now) -> bool {
        now.mono_us < self.contact_us + ELECTION_US_MAX && self.replica.reaches_quorum(now)
    }
}
