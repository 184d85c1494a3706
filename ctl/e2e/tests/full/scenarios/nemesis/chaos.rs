//! Faults that a node injects into itself on request (`paxos-node admin chaos`): fsyncs that take a
//! second, and a wall clock that is a year off.

use std::time::{SystemTime, UNIX_EPOCH};

use api::status::NodeStatus;
use rand::Rng;

use super::faults::Evidence;
use super::fleet::{Fleet, SOON};
use test_support::wait::blocking::within;

const SLOWER_MS: u32 = 1_000;
const YEAR_MS: i64 = 365 * 24 * 3_600_000;
/// The time in seconds after which the node clears a fault automatically, unless the test clears it
/// earlier.
const SECONDS: u32 = 120;

impl Fleet {
    /// Delays every fsync on the leader by a second. Another node must take over.
    pub(crate) fn slow_leader(&self, node: u32) -> Vec<Evidence> {
        let slow = self.slow_down(node);
        let new_leader = within(SOON, || self.leader().filter(|leader| leader.id != node));
        let new_leader = match new_leader {
            Some(leader) => Evidence::of(true, format!("n{} is now the leader", leader.id)),
            None => Evidence::of(false, "no other node became the leader".to_owned()),
        };
        vec![slow, new_leader]
    }

    pub(crate) fn slow_follower(&self, node: u32) -> Vec<Evidence> {
        vec![self.slow_down(node)]
    }

    fn slow_down(&self, node: u32) -> Evidence {
        let result = self.run_cli(node, &format!("admin chaos disk {SLOWER_MS} {SECONDS}"));
        let hangs = |status: &NodeStatus| {
            let reason = status.can_accept_reason.as_deref();
            reason.is_some_and(|reason| reason.contains("an fsync has taken"))
        };
        let seen = within(SOON, || self.statuses().get(&node).filter(|s| hangs(s)).map(drop));
        Evidence::of(
            seen.is_some(),
            format!("fsyncs on n{node} take a second longer{}", error_suffix(result)),
        )
    }

    /// Shifts the wall clock of a node by a year, forward or backward.
    pub(crate) fn shift_clock(&mut self, node: u32) -> Evidence {
        let off_ms = if self.rng.random_bool(0.5) { YEAR_MS } else { -YEAR_MS };
        let result = self.run_cli(node, &format!("admin chaos clock {off_ms} {SECONDS}"));
        let here = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is later than 1970");
        let is_off = |status: &NodeStatus| {
            (status.time_ms as i64 - here.as_millis() as i64 - off_ms).abs() < YEAR_MS / 2
        };
        let seen = within(SOON, || self.statuses().get(&node).filter(|s| is_off(s)).map(drop));
        Evidence::of(
            seen.is_some(),
            format!("n{node}'s clock is {off_ms} ms off{}", error_suffix(result)),
        )
    }

    /// Clears all injected faults. Restarting the node also clears them.
    pub(crate) fn heal(&self, node: u32) -> Evidence {
        // The command fails only if the node just restarted, in which case there is no fault to
        // clear.
        let _ = self.run_cli(node, "admin chaos heal");
        let healed = within(SOON, || {
            self.statuses().get(&node).filter(|s| s.chaos.is_empty() && s.can_accept).map(drop)
        });
        Evidence::of(healed.is_some(), format!("n{node} has no injected fault now"))
    }
}

fn error_suffix(result: Result<String, String>) -> String {
    result.err().map_or_else(String::new, |error| format!(": {error}"))
}
