//! Decides whether a node with a nearly full disk still takes part in the protocol.
//!
//! If only some disks are full, their nodes stop accepting proposals, and the other nodes continue
//! without them (PITFALLS 59, 103). But if too many disks are full, not even a `DEL` could free
//! space. So a node with a full disk takes part if the leader needs it for a quorum, or if there is
//! no leader for 1.5 seconds.
//!
//! If a node with a full disk takes part, the leader refuses writes that add data. But the node
//! still accepts such writes if they were proposed before, because any new leader must finish them
//! first.

use paxos::{Now, Replica};

use super::SyncState;

/// After this time without a leader, a node with a full disk takes part. The time is long enough
/// for the other nodes to elect a leader first.
const LEADERLESS_US: u64 = 1_500_000;

#[derive(Debug, Default)]
pub struct DiskFullPolicy {
    leaderless_since_us: Option<u64>,
    participates_when_full: bool,
}

impl DiskFullPolicy {
    /// Returns whether this node can accept proposals now.
    pub fn can_accept(&mut self, state: &SyncState, replica: &Replica, now: Now) -> bool {
        if !state.is_full() {
            *self = DiskFullPolicy::default();
            return state.can_write(now.mono_us);
        }
        let participates_when_full =
            self.participates_when_full(now.mono_us, replica.is_needed(now));
        state.set_participates_when_full(participates_when_full);
        participates_when_full && state.can_write(now.mono_us)
    }

    /// Whether this node takes part although its disk is full. `is_needed` says whether the leader
    /// needs this node for a quorum. It is `None` without a leader.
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
    fn node_with_a_full_disk_takes_part_only_if_it_is_needed() {
        let mut room = DiskFullPolicy::default();
        assert!(!room.participates_when_full(1, Some(false)), "others have space");
        assert!(!room.participates_when_full(2, None), "they have time to take over");
        assert!(!room.participates_when_full(LEADERLESS_US, Some(false)), "they did");
        let begin_us = 2 * LEADERLESS_US;
        assert!(!room.participates_when_full(begin_us, None));
        assert!(room.participates_when_full(begin_us + LEADERLESS_US, None), "nobody did");
        assert!(
            room.participates_when_full(begin_us + LEADERLESS_US, Some(true)),
            "nor can anybody"
        );
        assert!(
            room.participates_when_full(begin_us + LEADERLESS_US + 1, None),
            "until somebody says otherwise"
        );
        assert!(!room.participates_when_full(begin_us + LEADERLESS_US + 2, Some(false)));
        assert!(
            !room.participates_when_full(begin_us + LEADERLESS_US + 3, None),
            "and all begins anew"
        );
        assert!(
            room.participates_when_full(begin_us + LEADERLESS_US + 4, Some(true)),
            "a leader need not wait"
        );
    }
}
