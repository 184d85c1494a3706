//! Decides whether this node can serve clients. Request handling, `/readyz`, `SENTINEL`, `CLUSTER`
//! and gateways all rely on this single decision, the [`Service`].

use api::status::LAG_SLOTS_MAX;
use paxos::{Now, Slot};
use rules::required;

use super::Consensus;
use crate::exchange::{Contact, Service};

/// How long a node without a leader keeps expecting an election to succeed. If only its link to the
/// leader is down, the leadership moves sooner than that.
const ELECTION_US_MAX: u64 = 5_000_000;
/// A follower may always lag by this much, even if `hold_ms` is short.
const LAG_US_MIN: u64 = 1_000_000;
/// The data thread counts as stalled after this long without a report. When idle, it reports once
/// per second.
const DATA_SILENCE_US_MAX: u64 = 3_000_000;

/// Measures a follower's lag in time rather than slots, because a few slots can hold hundreds of
/// megabytes.
#[derive(Debug, Default)]
pub(super) struct Lag {
    /// The leader's first unchosen slot, and when this node heard of it.
    goal: Option<(Slot, u64)>,
    /// This node has all slots that were chosen as of this time. `None` until it first catches up.
    current_at_us: Option<u64>,
    is_too_old: bool,
    is_missing_too_many_slots: bool,
}

impl Lag {
    fn check_goal(&mut self, first_missing: Slot) {
        if let Some((_, heard_us)) = self.goal.take_if(|(slot, _)| *slot <= first_missing) {
            self.current_at_us = Some(heard_us);
        }
    }
}

impl Consensus {
    /// Call this at the end of each iteration, before [`Consensus::service`].
    pub(super) fn update_service(&mut self, now: Now) {
        self.measure_lag(now);
        // On a slow link, a follower can lag for a long time, but the writes that it has sent still
        // get replies.
        let is_only_late =
            self.serving_leader(now).is_some() && !self.lag.is_missing_too_many_slots;
        let service = self.service(now);
        if service.serves() || (service.contact == Contact::Behind && is_only_late) {
            self.contact_us = now.mono_us;
        }
    }

    fn measure_lag(&mut self, now: Now) {
        let (lag, of_leader) = (&mut self.lag, self.replica.leader_first_unchosen());
        lag.check_goal(self.log.next);
        if lag.goal.is_none() && self.replica.is_heard_by_leader(now) {
            lag.goal = Some((of_leader, now.mono_us));
            lag.check_goal(self.log.next);
        }
        // A read takes about as long as the lag, and must finish well within `hold_ms`.
        let lag_us_max = LAG_US_MIN.max(self.behaviour.hold_ms * 1_000 / 2);
        // With a full disk, this node may not have space for even one missing entry.
        let lag_slots_max = if self.data_limit.own_disk_is_full { 0 } else { LAG_SLOTS_MAX };
        lag.is_too_old = lag.current_at_us.is_none_or(|at_us| now.mono_us > at_us + lag_us_max);
        lag.is_missing_too_many_slots =
            of_leader.0 > self.replica.first_unchosen().0 + lag_slots_max;
    }

    /// Directs clients to other nodes from now on.
    pub fn announce_stop(&mut self) {
        self.is_stopping = true;
    }

    pub(super) fn service(&self, now: Now) -> Service {
        let is_stalled = now.mono_us > self.report.at_us + DATA_SILENCE_US_MAX;
        Service { contact: self.contact(now), is_stopping: self.is_stopping, is_stalled }
    }

    fn contact(&self, now: Now) -> Contact {
        let me = self.replica.id();
        // A write sent to a leader that cannot hear this node would have an unknown outcome.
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
