//! Tests the state hashes in the journal. Skipping a command simulates a release that executes it
//! differently.

use journal::Disk;
use node::consensus::Effects;
use node::consensus::divergence::DISPUTE_US;
use node::consensus::replay_check::{RECORD_WAIT_US, ReplayMismatch};
use node::log::entry::Head;
use node::log::skip;
use node::snapshot::set_aside_after;
use paxos::{Ballot, Message, NodeId, Now, Slot};
use store::Applying;

use super::follower::{DUE_BYTES, Follower, NOW};
use crate::exactly_once::order::{entry, name};

const PEER: NodeId = NodeId(3);

impl Follower {
    /// Makes a peer report the same state as this node's.
    fn confirm(&mut self) {
        let (below, hash) = self.state();
        self.node.receive_states(PEER, vec![(below.previous(), hash)]);
    }

    fn alter_store(&mut self) {
        let applying = Applying { slot: 1, time_ms: 1, seed: 0 };
        self.node.data.store.apply(applying, &[b"SET", b"altered", b"x"]);
    }

    /// Starts a simulated release that skips the first command of `slot`, and returns the reason
    /// why it refuses to start.
    fn start_error_when_skipping(&self, slot: u64) -> ReplayMismatch {
        self.journal.kill();
        let skipped = vec![skip::position(slot, name(3, 1, slot - 1), 0)];
        let started =
            Follower::try_start(self.journal.clone(), self.snapshot_disk.clone(), skipped);
        started.err().expect("the node should not start with different data").downcast().unwrap()
    }

    /// Runs an iteration at a later time. Returns whether it writes a hash to the journal.
    fn writes_after(&mut self, later_us: u64) -> bool {
        let mut effects = Effects::default();
        self.node.run_iteration(Now { mono_us: NOW.mono_us + later_us, ..NOW }, &mut effects);
        effects.confirmed.is_some()
    }
}

/// Covers both replay paths: a short log that fits in memory, and a long log that is read from the
/// journal in pieces.
#[test]
pub(crate) fn replay_with_a_different_result_is_rejected_and_changes_nothing() {
    for end in [5, 40] {
        let mut follower = Follower::new();
        follower.learn(1..4);
        follower.confirm();
        follower.learn(4..end);
        let before = follower.state();
        assert_eq!(follower.start_error_when_skipping(2).slot, Slot(3));
        assert_eq!(follower.restart().state(), before);
    }
}

#[test]
fn later_write_does_not_hide_a_difference() {
    let mut follower = Follower::new();
    for (slot, line) in [(1, "SET k a"), (2, "SET k b"), (3, "SET k c")] {
        let values = vec![entry(Head::default(), name(3, 1, slot - 1), line)];
        follower.receive(Message::Chosen { first: Slot(slot), values });
        follower.run_iteration();
        follower.confirm();
    }
    assert_eq!(follower.start_error_when_skipping(1).slot, Slot(1));
}

#[test]
pub(crate) fn last_accepted_slot_is_checked_without_peers() {
    let mut follower = Follower::new();
    let ballot = Ballot { configuration: 0, round: 1, node: PEER };
    let value = entry(Head::default(), name(3, 1, 0), "SET k v");
    // Advance the clock, because a freshly started node first waits for any leases that it may have
    // granted to expire.
    let later = Now { mono_us: NOW.mono_us + 60_000_000, ..NOW };
    for message in [
        Message::Accept { ballot, slot: Slot(1), value, chosen_below: Slot(1) },
        Message::ChosenBelow { ballot, below: Slot(2) },
    ] {
        follower.node.received(later, paxos::Envelope { from: PEER, to: NodeId(2), message });
        follower.run_iteration();
    }
    follower.confirm();
    follower.node.announce_stop();
    follower.run_iteration();
    assert_eq!(follower.start_error_when_skipping(1).slot, Slot(1));
}

#[test]
pub(crate) fn unconfirmed_state_does_not_lock_out_the_good_release() {
    let mut follower = Follower::new();
    follower.learn(1..3);
    follower.confirm();
    follower.alter_store();
    follower.learn(3..6);
    assert_eq!(follower.restart().node.confirmed_slot(), Slot(2));
}

#[test]
fn hash_waits_for_other_records_and_for_space_and_is_recorded_once() {
    let mut follower = Follower::new();
    follower.learn(1..3);
    follower.confirm();
    assert!(!follower.writes_after(0));
    follower.node.set_can_accept(true, true);
    assert!(!follower.writes_after(RECORD_WAIT_US));
    follower.node.set_can_accept(true, false);
    assert!(follower.writes_after(RECORD_WAIT_US));
    for waits in 2..5 {
        follower.confirm();
        assert!(!follower.writes_after(waits * RECORD_WAIT_US));
    }
}

/// The node has lost its snapshots and has trimmed its log, so the first slots must come from a
/// peer.
#[test]
pub(crate) fn node_that_needs_peers_for_its_replay_uses_no_unchecked_state() {
    let mut follower = Follower::new();
    for slots in [1..11, 11..21] {
        follower.learn(slots);
        follower.confirm();
        follower.take_snapshot();
    }
    for name in follower.snapshot_disk.list().unwrap() {
        follower.snapshot_disk.remove(&name).unwrap();
    }
    follower.snapshot_disk.sync_dir().unwrap();
    let mut follower = follower.restart();
    follower.alter_store();
    for (slots, has_failed) in [(1..5, false), (5..21, true)] {
        follower.learn(slots);
        follower.confirm();
        follower.journal_bytes += DUE_BYTES;
        for _ in 0..10 {
            follower.run_tasks().unwrap();
        }
        assert_eq!(follower.snapshot_disk.list().unwrap(), [""; 0]);
        assert_eq!(follower.node.take_unsent_states(), []);
        assert_eq!(follower.node.replay.failure().is_some(), has_failed);
    }
}

/// A diverged node writes one or two incorrect snapshots. In the second case, the last correct
/// snapshot has already been deleted and the log has been trimmed.
#[test]
pub(crate) fn snapshots_from_a_diverged_release_are_not_loaded() {
    let mut right = Follower::new();
    right.learn(1..20);
    for wrong_count in [1, 2] {
        let mut follower = Follower::new();
        follower.learn(1..11);
        follower.confirm();
        follower.take_snapshot();
        follower.alter_store();
        for slot in 11..11 + wrong_count {
            follower.learn(slot..slot + 1);
            follower.take_snapshot();
        }
        set_aside_after(&follower.snapshot_disk, follower.node.confirmed_slot()).unwrap();
        let mut follower = follower.restart();
        let first = follower.node.first_unapplied().0;
        follower.learn(first..20);
        assert_eq!(follower.state(), right.state());
        assert_eq!(first > 1, wrong_count == 1, "the confirmed snapshot stays in use");
    }
}

#[test]
pub(crate) fn hashes_from_before_a_peer_restart_are_ignored() {
    let mut follower = Follower::new();
    follower.learn(1..4);
    let right = follower.node.divergence.newest_own_state().unwrap();
    follower.learn(4..6);
    follower.node.receive_states(PEER, vec![(Slot(5), 7)]);
    assert!(follower.node.divergence.contradicts(PEER));
    assert_eq!(follower.node.divergence.expired_dispute(0), None);
    follower.node.divergence.forget(PEER);
    follower.node.receive_states(PEER, vec![right]);
    assert!(!follower.node.divergence.contradicts(PEER));
    assert_eq!(follower.node.divergence.expired_dispute(DISPUTE_US), None);
}
