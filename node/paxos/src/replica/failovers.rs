//! Counts failovers (unplanned elections) for monitoring.
//!
//! Leadership transfers and configuration changes also start a new ballot, but they are planned.
//! Only the new leader knows why its ballot started, so it reports the reason in its heartbeats.

use crate::ballot::Ballot;

#[derive(Clone, Debug, Default)]
pub(super) struct Failovers {
    /// The highest ballot of any leader observed since this process started.
    newest: Option<Ballot>,
    /// True if the leader of `newest` was elected in a failover.
    newest_is_failover: bool,
    count: u64,
}

impl Failovers {
    /// Call this when this node is elected, and for every heartbeat from a leader. The first leader
    /// observed is not counted, because it may have been elected long before this process started.
    pub(super) fn observe_leader(&mut self, ballot: Ballot, is_failover: bool) {
        if self.newest.is_some_and(|newest| ballot <= newest) {
            return;
        }
        if is_failover && self.newest.is_some() {
            self.count += 1;
        }
        self.newest = Some(ballot);
        self.newest_is_failover = is_failover;
    }

    /// True if `ballot` is the newest ballot and its leader was elected in a failover.
    pub(super) fn is_failover(&self, ballot: Ballot) -> bool {
        self.newest == Some(ballot) && self.newest_is_failover
    }

    pub(super) fn count(&self) -> u64 {
        self.count
    }
}
