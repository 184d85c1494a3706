//! Schedules this node's outgoing heartbeats, and remembers when the most recent ones were sent.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

use crate::lease::HASHED_MAX;

/// Number of heartbeats whose send time is remembered.
const SENT_MAX: usize = 128;
/// A heartbeat may be sent this much ahead of schedule, so that the event loop wakes up less often.
const EARLY_US: u64 = 3_000;

#[derive(Clone, Debug, Default)]
pub(crate) struct Heartbeats {
    pub(crate) sequence: u64,
    /// The most recent heartbeats, as (sequence number, send time).
    sent: VecDeque<(u64, u64)>,
    /// When this node last sent a scheduled heartbeat. `None` if the next one is due now.
    last_us: Option<u64>,
}

impl Heartbeats {
    /// Returns true if a heartbeat is due, in which case the caller must send it.
    pub(super) fn is_due(&mut self, now_us: u64, interval_us: u64) -> bool {
        let is_due = now_us + EARLY_US >= self.next_us(interval_us);
        if is_due {
            self.last_us = Some(now_us);
        }
        is_due
    }

    /// Makes a follower's heartbeat due when the leader's heartbeat arrives, so that the follower
    /// wakes up less often and all followers' heartbeats reach the leader together. Does nothing if
    /// the last heartbeat was sent less than half an interval ago.
    pub(super) fn align_with_leader(&mut self, now_us: u64, interval_us: u64) {
        self.last_us = self.last_us.filter(|last_us| now_us < last_us + interval_us / 2);
    }

    /// Returns when the next heartbeat is due, or 0 if it is due now.
    pub(super) fn next_us(&self, interval_us: u64) -> u64 {
        self.last_us.map_or(0, |last_us| last_us + interval_us)
    }

    pub(crate) fn next_sequence(&mut self, now_us: u64) -> u64 {
        self.sequence += 1;
        self.sent.push_back((self.sequence, now_us));
        if self.sent.len() > SENT_MAX {
            self.sent.pop_front();
        }
        self.sequence
    }

    /// Returns when heartbeat `sequence` was sent, or `None` if it is too old to be remembered.
    pub(crate) fn sent_us(&self, sequence: u64) -> Option<u64> {
        let index = self.sent.binary_search_by_key(&sequence, |(sequence, _)| *sequence).ok()?;
        Some(self.sent[index].1)
    }

    /// For the model checker: hashes the ages of the most recent heartbeats, each capped at
    /// `longest_us`.
    pub(crate) fn hash_ages<H: Hasher>(&self, now_us: u64, longest_us: u64, hasher: &mut H) {
        let latest = self.sent.iter().rev().take(HASHED_MAX as usize);
        latest.for_each(|(_, at)| now_us.saturating_sub(*at).min(longest_us).hash(hasher));
    }

    pub(super) fn hash_in_full<H: Hasher>(&self, hasher: &mut H) {
        self.sent.hash(hasher);
    }
}
