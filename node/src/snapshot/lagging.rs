//! Retains the log for a peer that is fetching a snapshot, because it also needs the entries after
//! that snapshot. Otherwise it would need one snapshot after another (PITFALLS 68). The peer
//! reports its progress to all members, so all of them retain the log and the transfer survives a
//! leader change.
//!
//! The peer's *lag* is the size of the entries that it still needs. When the lag nears its limit,
//! the leader throttles writing clients (`log_share.rs`). The limit rises while the file is being
//! transferred, and afterwards drops by half a byte for each byte of log that the peer receives.
//! Writers thus get half of the bandwidth, and the peer catches up.
//!
//! The log is not retained for a peer that makes no progress, or whose lag has grown by the log's
//! whole memory budget, because the peer must buffer new entries in memory until it has the older
//! ones.

use paxos::{NodeId, Now, PeerView, Replica, Slot};
use rules::rule;

use super::log_share::LogMemoryBudget;
use super::{PartSender, Snapshots};
use crate::wire::FileId;

/// When a transfer starts, the peer's lag may grow by this many times
/// [`LogMemoryBudget::step_bytes`] before it reaches its limit.
const STEPS_AHEAD: u64 = 5;
/// The log is no longer retained for a peer that has made no progress for this long.
const STALLED_US: u64 = 10_000_000;
/// A peer that has been silent for this long no longer causes writes to be throttled.
const SILENT_US: u64 = 2_000_000;
/// If this many bytes are queued for the peer, snapshot data or a log entry may be stuck behind
/// them.
const QUEUED_BYTES_LONG: usize = 64 << 10;

pub(super) struct LaggingPeer {
    pub(super) file: FileId,
    pub(super) started_us: u64,
    /// How many bytes of the snapshot file the peer has received.
    received_bytes: u64,
    /// The first slot that the peer needs from the log. It advances once the file is installed.
    first_needed_slot: Slot,
    lag_bytes_max: u64,
    /// Above this lag, the log is no longer retained for the peer.
    abandon_lag_bytes: u64,
    /// How much each transferred snapshot byte raises `lag_bytes_max`. Below 1 if memory is scarce.
    lag_per_byte: f64,
    progress_us: u64,
    heard_us: u64,
    is_installed: bool,
    /// Whether this node retains the log and the snapshot file for the peer.
    is_log_retained: bool,
    /// While this peer causes writes to be throttled: how many more bytes clients may write.
    room_bytes: Option<u64>,
}

impl LaggingPeer {
    pub(super) fn new(
        now_us: u64,
        file: FileId,
        received_bytes: u64,
        budget: &LogMemoryBudget,
        lag_bytes: u64,
    ) -> LaggingPeer {
        // Let the lag grow by up to a third of the log's memory budget right away, and by another
        // third as the transfer progresses.
        let third = budget.share_bytes() / 3;
        LaggingPeer {
            file,
            started_us: now_us,
            received_bytes,
            first_needed_slot: file.below,
            lag_bytes_max: lag_bytes + third.min(STEPS_AHEAD * budget.step_bytes()),
            abandon_lag_bytes: lag_bytes.saturating_add(budget.share_bytes()),
            lag_per_byte: (third as f64 / file.bytes.max(1) as f64).min(1.0),
            progress_us: now_us,
            heard_us: now_us,
            is_installed: false,
            is_log_retained: true,
            room_bytes: None,
        }
    }

    /// Returns the slot that identifies the snapshot being fetched, or `None` once the peer has
    /// installed it.
    pub(super) fn fetched_below(&self) -> Option<Slot> {
        (!self.is_installed).then_some(self.file.below)
    }

    pub(super) fn on_report(&mut self, now_us: u64, received_bytes: u64) {
        let gained = received_bytes.min(self.file.bytes).saturating_sub(self.received_bytes);
        self.lag_bytes_max += (gained as f64 * self.lag_per_byte) as u64;
        (self.received_bytes, self.heard_us) = (received_bytes, now_us);
        if gained > 0 || self.is_loading() {
            self.progress_us = now_us;
        }
    }

    fn is_loading(&self) -> bool {
        self.received_bytes >= self.file.bytes && !self.is_installed
    }

    /// Tracks the peer's progress. Returns false once it has nearly caught up. `is_queued` is true
    /// if many bytes are queued for the peer. `log_bytes` returns the log's size from a given slot
    /// onward.
    fn tick(
        &mut self,
        now_us: u64,
        view: &PeerView,
        is_queued: bool,
        is_leader: bool,
        budget: &LogMemoryBudget,
        log_bytes: impl Fn(Slot) -> u64,
    ) -> bool {
        let mut lag_bytes = log_bytes(self.first_needed_slot);
        self.is_installed = view.first_unchosen >= self.file.below;
        if view.first_unchosen > self.first_needed_slot {
            self.first_needed_slot = view.first_unchosen;
            let before = std::mem::replace(&mut lag_bytes, log_bytes(self.first_needed_slot));
            self.lag_bytes_max = self.lag_bytes_max.saturating_sub((before - lag_bytes) / 2);
            (self.progress_us, self.heard_us) = (now_us, now_us);
        }
        // Do not count this as a stall: client writes may be saturating the link. The peer will
        // make progress again once they are throttled.
        if self.is_log_retained && is_queued {
            (self.progress_us, self.heard_us) = (now_us, now_us);
        }
        let is_log_retained =
            now_us < self.progress_us + STALLED_US && lag_bytes <= self.abandon_lag_bytes;
        let peer = view.node;
        if std::mem::replace(&mut self.is_log_retained, is_log_retained) && !is_log_retained {
            tracing::warn!(%peer, lag_bytes, "the peer is not catching up; no longer retaining the log for it");
        }
        let is_receiving = view.connected || now_us < self.heard_us + SILENT_US;
        let may_throttle = is_log_retained && is_receiving && !self.is_loading() && is_leader;
        if !may_throttle {
            // Raise the limit to the current lag, so that clients are not throttled later for what
            // they write now.
            self.lag_bytes_max = self.lag_bytes_max.max(lag_bytes);
        }
        let room_bytes = self.lag_bytes_max.saturating_sub(lag_bytes);
        // Use a higher threshold to stop throttling than to start it. Each received piece of the
        // snapshot raises the limit a little, which would otherwise toggle the throttle.
        let was_throttled = self.room_bytes.is_some();
        let threshold_bytes = budget.step_bytes() * (1 + u64::from(was_throttled));
        let should_throttle =
            rule!(WritersAreThrottledForPeer, may_throttle && room_bytes < threshold_bytes);
        if should_throttle && !was_throttled {
            tracing::warn!(%peer, "throttling writes so that the peer can catch up");
        }
        self.room_bytes = should_throttle.then_some(room_bytes);
        !self.is_installed || lag_bytes > budget.step_bytes() / 4
    }
}

impl Snapshots {
    /// Returns the lagging peers, if any, that currently cause this node to throttle writes.
    pub fn peers_causing_throttle(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.lagging.iter().filter_map(|(peer, lagging)| lagging.room_bytes.map(|_| *peer))
    }

    /// Returns the lagging peers for which this node retains log entries and a snapshot file.
    pub(super) fn retained_peers(&self) -> impl Iterator<Item = &LaggingPeer> {
        self.lagging.values().filter(|lagging| lagging.is_log_retained)
    }

    /// Returns the first slot that a lagging peer needs from the log.
    pub(super) fn first_needed(&self) -> Option<Slot> {
        self.retained_peers().map(|lagging| lagging.first_needed_slot).min()
    }

    /// Updates the progress of all lagging peers. If writes must be throttled, returns how many
    /// more bytes clients may write.
    pub(super) fn tick_lagging(
        &mut self,
        now: Now,
        replica: &Replica,
        connections: &dyn PartSender,
    ) -> Option<u64> {
        if self.lagging.is_empty() {
            return None;
        }
        let (views, is_leader) = (replica.peer_views(now), replica.leading().is_some());
        let log_bytes = |slot| replica.log_bytes(slot);
        self.lagging.retain(|peer, lagging| {
            let is_queued = connections.queued_bytes(*peer) >= QUEUED_BYTES_LONG;
            let view = views.iter().find(|view| view.node == *peer);
            view.is_some_and(|view| {
                lagging.tick(now.mono_us, view, is_queued, is_leader, &self.log_share, log_bytes)
            })
        });
        // Remove any old snapshot file that was kept only for a transfer that has now ended.
        self.remove_old_snapshots();
        self.lagging.values().filter_map(|lagging| lagging.room_bytes).min()
    }
}

#[cfg(test)]
mod tests;
