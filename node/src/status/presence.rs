//! Records when this node last had a leader, and when it was last connected to each peer.
//!
//! Libraries send `CLIENT LIST` at startup, so it must work while a node is down. After an *absence*,
//! a node therefore closes its direct clients. Its peers measure the same absence, so that gateways
//! know when a list is complete without that node.

use std::collections::BTreeMap;
use std::time::Duration;

use api::status::NodeStatus;
use tokio::time::Instant;

/// A shorter time without a leader is never an absence.
const ABSENCE_MIN: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Presence {
    leader_seen_at: Option<Instant>,
    /// The start and the end of the last time without a leader, if it lasted [`ABSENCE_MIN`].
    last_gap: Option<(Instant, Instant)>,
    /// When each peer was last connected, or else when it became known.
    peers_seen_at: BTreeMap<u32, Instant>,
}

impl Presence {
    pub(super) fn observe(&mut self, status: &NodeStatus, now: Instant) {
        if status.peers.is_empty() {
            // No other node can report this one as absent.
            self.leader_seen_at = None;
        } else if status.leader.is_some()
            && let Some(seen_at) = self.leader_seen_at.replace(now)
            && now - seen_at >= ABSENCE_MIN
        {
            self.last_gap = Some((seen_at, now));
        }
        self.peers_seen_at.retain(|id, _| status.peers.iter().any(|peer| peer.id == *id));
        for peer in &status.peers {
            if peer.connected || !self.peers_seen_at.contains_key(&peer.id) {
                self.peers_seen_at.insert(peer.id, now);
            }
        }
    }

    /// Returns the start of the latest absence of at least `length` that is over. `serves` ends an
    /// absence before the next status shows it, as when the process resumes after a pause.
    pub fn last_absence(&self, length: Duration, serves: bool) -> Option<Instant> {
        let current = self.leader_seen_at.filter(|_| serves).map(|start| (start, Instant::now()));
        let mut gaps = [current, self.last_gap].into_iter().flatten();
        gaps.find(|(start, end)| *end - *start >= length).map(|(start, _)| start)
    }

    /// Returns the peers that have not been connected for at least `length`.
    pub fn absent_peers(&self, length: Duration) -> Vec<u32> {
        let absent = self.peers_seen_at.iter().filter(|(_, seen_at)| seen_at.elapsed() >= length);
        absent.map(|(id, _)| *id).collect()
    }
}
