//! Decides whether a node with a nearly full disk still participates in the protocol.
//!
//! If only some disks are full, those nodes stop accepting proposals and the others continue
//! without them (PITFALLS 59, 103). But if too many disks are full, not even a `DEL` could be
//! chosen to free space. A node with a full disk therefore participates if the leader needs it for
//! a quorum, or if there has been no leader for 1.5 seconds.
//!
//! While such a node participates, the leader rejects writes that increase the data size. The node
//! still accepts such writes if they were proposed earlier, because any new leader must complete
//! them first.

use paxos::{Now, Replica};

use super::SyncState;

/// After this long without a leader, a node with a full disk participates in the protocol again.
/// The delay gives the other nodes enough time to elect a leader without it.
const LEADERLESS_US: u64 = 1_500_000;

#[derive(Debug, Default)]
pub struct DiskFullPolicy {
    leaderless_since_us: Option<u64>,
    participates_when_full: bool,
}

impl DiskFullPolicy {
    /// Whether this node can currently accept proposals.
    pub fn can_accept(&mut self, state: &SyncState, replica: &Replica, now: Now) -> bool {
        if !state.is_full() {
            *self = DiskFullPolicy::default();
            return state.can_write(now.mono_us);
        }
        let participates_when_full =
            self.participates_when_full(now.mono_us, replica.is_needed_for_quorum(now));
        state.set_participates_when_full(participates_when_full);
        participates_when_full && state.can_write(now.mono_us)
    }

    /// Whether this node participates although its disk is full. `is_needed` is whether the leader
    /// needs this node for a quorum, or `None` if there is no leader.
    fn participates_when_full(&mut self, now_us: u64, is_needed: Option<bool>) -> bool {
        match is_needed {
            Some(is_needed) => {
                (self.leaderless_since_us, self.participates_when_full) = (None, is_needed);
            }
            None => {
                let since_us = *self.leaderless_since_us.get_or_insert(now_us);
                self.participates_when_full |= now_us.saturating_sub(since_us) >= LEADERLESS_US;
            }
        }
        self.participates_when_full
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_with_a_full_disk_participates_only_if_needed() {
        let mut policy = DiskFullPolicy::default();
        assert!(!policy.participates_when_full(1, Some(false)), "others have space");
        assert!(!policy.participates_when_full(2, None), "the others get time to take over");
        assert!(
            !policy.participates_when_full(LEADERLESS_US, Some(false)),
            "another node took over"
        );
        let begin_us = 2 * LEADERLESS_US;
        assert!(!policy.participates_when_full(begin_us, None));
        assert!(
            policy.participates_when_full(begin_us + LEADERLESS_US, None),
            "no other node took over"
        );
        assert!(
            policy.participates_when_full(begin_us + LEADERLESS_US, Some(true)),
            "the leader needs this node"
        );
        assert!(
            policy.participates_when_full(begin_us + LEADERLESS_US + 1, None),
            "it participates until a leader says otherwise"
        );
        assert!(!policy.participates_when_full(begin_us + LEADERLESS_US + 2, Some(false)));
        assert!(
            !policy.participates_when_full(begin_us + LEADERLESS_US + 3, None),
            "the leaderless timer restarts"
        );
        assert!(
            policy.participates_when_full(begin_us + LEADERLESS_US + 4, Some(true)),
            "a leader that needs this node does not wait"
        );
    }
}
