//! Tests that a node saves a backup of its state before a peer's snapshot replaces it, if the
//! node's history may have diverged from the peer's.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::last_copy::InstallBlocker;
use bytes::Bytes;
use faulty_disk::FaultyDisk;
use journal::Disk;
use node::consensus::RestoredState;
use node::disk::stale_peers;
use node::snapshot::{Done, Files, SnapshotTask, backup};
use node::wire::{FileId, TransferMessage};
use paxos::{Ballot, Envelope, Message, NodeId, Now, Slot};

use super::follower::{Follower, NOW};

const STALE: NodeId = NodeId(3);
const SAVED: &str = "last-copy-11.paxos";
/// The number of keys after ten slots have been applied: `k1` to `k10`, plus the counter.
const KEYS: u64 = 11;

type Snapshot = (FileId, Bytes);

fn follower_at(below: u64) -> Follower {
    let mut follower = Follower::new();
    follower.learn(1..below);
    follower
}

fn snapshot_of(state: RestoredState) -> Snapshot {
    let (disk, below) = (FaultyDisk::new(1), state.below);
    let mut files = Files::new(Arc::new(disk.clone()));
    files.work(SnapshotTask::write(state));
    let Some(Done::Checked { result: Ok(file), .. }) = files.work(SnapshotTask::Check { below })
    else {
        panic!("the snapshot is not valid")
    };
    (file, disk.contents(&format!("snapshot-{:020}", below.0)).into())
}

/// Returns a snapshot that continues the history of [`follower_at`].
fn snapshot_at(below: u64) -> Snapshot {
    snapshot_of(follower_at(below).node.snapshot())
}

fn settle(follower: &mut Follower) {
    for _ in 0..12 {
        // Ignore failures, because the test may have stopped the disk on purpose.
        if !matches!(follower.run_tasks(), Ok(true)) {
            return;
        }
    }
}

/// Sends a snapshot from n1. Returns true if the node installs it.
fn installs(follower: &mut Follower, (file, bytes): &Snapshot) -> bool {
    follower.receive_part(TransferMessage::Offer { file: *file, first_kept: file.below });
    settle(follower);
    follower.receive_part(TransferMessage::Part { file: *file, offset: 0, bytes: bytes.clone() });
    settle(follower);
    follower.node.first_unapplied() == file.below
}

fn reject_peer(follower: &mut Follower) {
    stale_peers::record(&follower.snapshot_disk, STALE).unwrap();
    follower.snapshots.note_peers(&follower.node, [STALE].into(), |_| true);
    settle(follower);
}

fn set_connected(follower: &mut Follower, is_connected: bool) {
    let is_connected = |peer| peer != STALE || is_connected;
    follower.snapshots.note_peers(&follower.node, BTreeSet::new(), is_connected);
    settle(follower);
}

/// Returns the number of keys in the saved copy that the node reports, if any. The copy must be a
/// valid backup.
fn saved_keys(follower: &Follower) -> Option<u64> {
    let reported = follower.snapshots.last_copy_file()?;
    let name = reported.file_name().unwrap().to_str().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(name);
    std::fs::write(&path, follower.snapshot_disk.contents(name)).unwrap();
    Some(backup::check(&path).unwrap().facts.keys)
}

fn files_besides_snapshots(follower: &Follower) -> Vec<String> {
    let mut names = follower.snapshot_disk.list().unwrap();
    names.retain(|name| !name.starts_with("snapshot-"));
    names
}

#[test]
pub(crate) fn node_that_rejected_a_peer_before_its_restart_saves_its_state() {
    let mut follower = follower_at(11);
    reject_peer(&mut follower);
    let mut follower = follower.restart();
    assert!(installs(&mut follower, &snapshot_at(30)));
    assert_eq!(saved_keys(&follower), Some(KEYS));
    assert_eq!(files_besides_snapshots(&follower), [SAVED]);
    assert!(installs(&mut follower, &snapshot_at(40)), "the same evidence blocks a second install");
    assert_eq!(saved_keys(&follower.restart()), Some(KEYS));
}

#[test]
pub(crate) fn saved_state_has_accepted_writes_that_are_not_known_to_be_chosen() {
    let mut follower = follower_at(11);
    // Advance the clock, because a freshly started node first waits for any leases that it may have
    // granted to expire.
    let later = Now { mono_us: NOW.mono_us + 60_000_000, ..NOW };
    let ballot = Ballot { configuration: 0, round: 1, node: STALE };
    // Slot 13 is missing, so the write in slot 14 cannot be part of the saved state.
    for slot in [11, 12, 14] {
        let (slot, value) = (Slot(slot), Follower::value(slot));
        let message = Message::Accept { ballot, slot, value, chosen_below: Slot::FIRST };
        follower.node.received(later, Envelope { from: STALE, to: NodeId(2), message });
        follower.run_iteration();
    }
    let mut follower = follower.restart();
    assert_eq!(follower.node.first_unapplied(), Slot(11));
    reject_peer(&mut follower);
    assert!(installs(&mut follower, &snapshot_at(30)));
    assert_eq!(saved_keys(&follower), Some(KEYS + 2));
}

#[test]
#[ignore = "slow"]
fn power_failure_at_any_step_keeps_the_state_or_its_saved_copy() {
    let snapshot = snapshot_at(30);
    for changes in 0.. {
        let mut is_complete = false;
        for seed in 0..3 {
            let mut follower = follower_at(11);
            reject_peer(&mut follower);
            follower.snapshot_disk.stop_after(changes);
            is_complete = installs(&mut follower, &snapshot);
            let Follower { journal, snapshot_disk, .. } = follower;
            journal.crash(seed);
            snapshot_disk.crash(seed);
            let mut follower = Follower::start(journal, snapshot_disk);
            assert!(installs(&mut follower, &snapshot), "{changes} changes, seed {seed}");
            assert_eq!(saved_keys(&follower), Some(KEYS), "{changes} changes, seed {seed}");
        }
        if is_complete {
            return assert!(changes > 10, "only {changes} changes");
        }
    }
}

#[test]
fn lagging_node_without_evidence_saves_nothing() {
    let mut follower = follower_at(11);
    assert!(installs(&mut follower, &snapshot_at(30)));
    assert_eq!(files_besides_snapshots(&follower), [""; 0]);
}

#[test]
fn snapshot_missing_an_applied_batch_is_sufficient_evidence() {
    let mut follower = follower_at(11);
    let forked = RestoredState { below: Slot(30), ..follower_at(10).node.snapshot() };
    assert!(installs(&mut follower, &snapshot_of(forked)));
    assert_eq!(saved_keys(&follower), Some(KEYS));
}

#[test]
fn evidence_expires_only_when_a_majority_confirms_a_later_slot() {
    for (confirms_later_slot, keys) in [(false, Some(KEYS)), (true, None)] {
        let mut follower = follower_at(11);
        reject_peer(&mut follower);
        if confirms_later_slot {
            follower.learn(11..12);
        }
        let state = follower.node.divergence.newest_own_state().unwrap();
        follower.node.receive_states(NodeId(1), vec![state]);
        settle(&mut follower);
        let mut follower = follower.restart();
        assert!(installs(&mut follower, &snapshot_at(30)));
        assert_eq!(saved_keys(&follower), keys);
    }
}

#[test]
fn earlier_saved_state_blocks_the_install_until_it_is_removed() {
    let mut follower = follower_at(11);
    reject_peer(&mut follower);
    assert!(installs(&mut follower, &snapshot_at(30)));
    reject_peer(&mut follower);
    assert!(!installs(&mut follower, &snapshot_at(40)));
    assert_eq!(follower.snapshots.install_blocker(), Some(InstallBlocker::EarlierFile));
    assert_eq!(saved_keys(&follower), Some(KEYS));

    follower.snapshot_disk.remove(SAVED).unwrap();
    follower.snapshot_disk.sync_dir().unwrap();
    let mut follower = follower.restart();
    assert!(installs(&mut follower, &snapshot_at(40)));
    assert_eq!(saved_keys(&follower), Some(30));
}

#[test]
fn provisional_copy_is_deleted_when_the_unreachable_voter_connects() {
    let mut follower = follower_at(11);
    set_connected(&mut follower, false);
    assert!(installs(&mut follower, &snapshot_at(30)));
    assert_eq!(files_besides_snapshots(&follower), ["provisional-11-3.paxos"]);
    assert_eq!(saved_keys(&follower), None);
    set_connected(&mut follower, true);
    assert_eq!(files_besides_snapshots(&follower), [""; 0]);
}

#[test]
fn provisional_copy_is_reported_if_the_unreachable_voter_was_removed() {
    let mut follower = follower_at(11);
    set_connected(&mut follower, false);
    let mut state = follower_at(30).node.snapshot();
    state.configuration.members.remove(&STALE);
    state.configuration.removed.insert(STALE);
    (state.configuration.number, state.configuration.slot) = (1, Slot(20));
    assert!(installs(&mut follower, &snapshot_of(state)));
    assert_eq!(saved_keys(&follower), Some(KEYS));
}

#[test]
fn provisional_copy_that_does_not_fit_does_not_block_the_install() {
    let (mut follower, snapshot) = (follower_at(11), snapshot_at(30));
    set_connected(&mut follower, false);
    follower.snapshot_disk.set_capacity(Some(snapshot.0.bytes + (16 << 10)));
    assert!(installs(&mut follower, &snapshot));
    assert_eq!(files_besides_snapshots(&follower), [""; 0]);
}
