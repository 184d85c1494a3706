//! Tests node startup with corrupt files (DESIGN §4, "Repair at startup").

use std::sync::Arc;

use faulty_disk::FaultyDisk;
use journal::{Disk, Group, Journal};
use node::consensus::Effects;
use node::consensus::marker::MARKER_WITHIN_US;
use node::disk::DataDirError;
use node::log::entry::Head;
use node::peers::VotingState;
use node::snapshot::backup;
use node::wire::{self, PeerDisk};
use paxos::{Ballot, Envelope, Member, Message, NodeId, Now, Record, Slot};

use super::follower::{Follower, NOW, OPTIONS, members};
use crate::exactly_once::order::{entry, name};

/// A time long after startup. A freshly started node first waits for any leases that it may have
/// granted to expire.
const LATER: Now = Now { mono_us: NOW.mono_us + 60_000_000, ..NOW };

fn ballot(round: u64) -> Ballot {
    Ballot { configuration: 0, round, node: NodeId(3) }
}

fn accept(round: u64, slot: u64, text: &str) -> Message {
    let value = entry(Head::default(), name(3, 1, slot - 1), &format!("SET k {text}"));
    Message::Accept { ballot: ballot(round), slot: Slot(slot), value, chosen_below: Slot::FIRST }
}

fn prepare(round: u64, from_slot: u64) -> Message {
    let from_slot = Slot(from_slot);
    Message::Prepare { ballot: ballot(round), from_slot, holds: Vec::new(), release: None }
}

fn segments(disk: &FaultyDisk) -> Vec<String> {
    let mut names = disk.list().unwrap();
    names.retain(|name| name.starts_with("segment-"));
    names.sort();
    names
}

/// Returns the segment and offset at which these bytes first occur.
fn find(disk: &FaultyDisk, bytes: &[u8]) -> (String, u64) {
    let in_segment = |name: String| {
        let at = disk.contents(&name).windows(bytes.len()).position(|window| window == bytes)?;
        Some((name, at as u64))
    };
    segments(disk).into_iter().find_map(in_segment).expect("the journal has these bytes")
}

impl Follower {
    /// Returns the node's replies to a message from n3.
    fn replies_to(&mut self, message: Message) -> Vec<Message> {
        self.sent.clear();
        self.node.received(LATER, Envelope { from: NodeId(3), to: NodeId(2), message });
        self.run_iteration();
        self.run_iteration();
        std::mem::take(&mut self.sent)
    }

    fn mark(&mut self) {
        self.node.request_marker();
        self.run_iteration();
    }

    fn corrupt(&self, bytes: &[u8]) {
        let (name, offset) = find(&self.journal, bytes);
        self.journal.flip(&name, offset, 1);
    }

    fn assert_needs_rebuild(self) {
        self.journal.kill();
        let started = Follower::try_start(self.journal, self.snapshot_disk, Vec::new());
        let error = started.err().expect("the node should not start");
        assert!(
            error.is::<DataDirError>() && error.to_string().contains("member rebuild n2"),
            "{error}"
        );
    }

    fn assert_no_vote_in(&mut self, slot: u64) {
        for message in [prepare(50, slot), accept(51, slot, "other")] {
            let replies = self.replies_to(message);
            let is_vote =
                |it: &Message| matches!(it, Message::Promise { .. } | Message::Accepted { .. });
            assert!(!replies.iter().any(is_vote), "the node voted in slot {slot}: {replies:?}");
            assert!(replies.iter().any(|it| matches!(it, Message::Behind { .. })), "{replies:?}");
        }
    }

    /// Learns all slots below `end`, and lets the node write its snapshots. Returns false if a disk fails.
    fn catch_up(&mut self, end: u64) -> bool {
        for slot in self.node.first_unapplied().0..end {
            let values = vec![Follower::value(slot)];
            self.receive(Message::Chosen { first: Slot(slot), values });
            if !(0..4).all(|_| self.run_tasks().unwrap_or(false)) {
                return false;
            }
        }
        true
    }
}

fn state_below(end: u64) -> (Slot, u128) {
    let mut follower = Follower::new();
    follower.learn(1..end);
    follower.state()
}

#[test]
pub(crate) fn node_stops_voting_in_lost_slots_and_fetches_them() {
    let faults: [fn(&FaultyDisk, &str, u64); 4] = [
        |disk, name, offset| disk.flip(name, offset, 1),
        |disk, name, offset| disk.truncate(name, offset),
        |disk, name, offset| disk.fail_reads_at(name, offset),
        |disk, name, _| disk.lose(name),
    ];
    for fault in faults {
        let mut follower = Follower::new();
        follower.learn(1..20);
        let (name, offset) = find(&follower.journal, b"k10");
        fault(&follower.journal, &name, offset);
        let reported = VotingState::durable(&follower.node.replica);
        let mut follower = follower.restart();
        assert!(VotingState::of(&follower.node.replica).last_slot >= reported.last_slot);
        follower.assert_no_vote_in(10);
        assert!(follower.catch_up(24));
        assert_eq!(follower.state(), state_below(24));
        journal::read(&follower.journal, &mut |_| Ok(())).expect("the corrupt file was removed");
    }
}

/// Peers would reject the node as stale if its `Hello` did not include the lost entry's slot.
#[test]
fn node_that_lost_its_last_entry_still_reports_its_slot() {
    let mut follower = Follower::new();
    follower.learn(1..3);
    follower.mark();
    follower.corrupt(b"k2");
    assert_eq!(VotingState::of(&follower.restart().node.replica).last_slot, Slot(2));
}

/// Slots are accepted in any order, so even an old journal record may hold a vote for a slot that
/// is not chosen yet. Losing such a vote cannot be repaired.
#[test]
pub(crate) fn node_that_lost_an_open_vote_needs_a_rebuild() {
    let mut follower = Follower::new();
    follower.replies_to(accept(1, 30, "open"));
    follower.learn(1..20);
    follower.mark();
    follower.corrupt(b"open");
    follower.assert_needs_rebuild();
}

#[test]
pub(crate) fn corruption_after_the_last_marker_needs_a_rebuild() {
    let mut follower = Follower::new();
    follower.learn(1..3);
    follower.mark();
    follower.replies_to(accept(1, 3, "open"));
    follower.corrupt(b"k1");
    follower.corrupt(b"open");
    follower.assert_needs_rebuild();
}

#[test]
pub(crate) fn marker_keeps_the_promise_and_the_disks_of_peers() {
    const ROUND: u64 = 0x7777_7777;
    let disk = PeerDisk { node: NodeId(3), process: 0x5555_5555, ..PeerDisk::default() };
    let mut follower = Follower::new();
    (follower.disks.changed, follower.disks.all) = (vec![disk], vec![disk]);
    follower.replies_to(prepare(ROUND, 1));
    follower.mark();
    follower.corrupt(&ROUND.to_le_bytes());
    let follower = follower.restart();
    assert_eq!(follower.node.replica.promised(), ballot(ROUND));
    assert_eq!(follower.disks.all, [disk]);
}

/// In release 0.2, the member list in the data directory has no checksum, so only a comparison with
/// the journal reveals that it lacks a voter or has a wrong address.
#[test]
pub(crate) fn node_with_a_modified_member_list_needs_a_rebuild() {
    for id in [3, 4] {
        let mut follower = Follower::new();
        let mut original = members();
        let client_address = "10.0.0.3:6379".to_owned();
        original.members.insert(NodeId(id), Member { client_address, ..Member::default() });
        let bytes = wire::encode_records(&[Record::Configuration(original)], &[]);
        follower
            .appender
            .journal
            .append(Group { records: &[(0, &bytes)], checkpoint: &[] })
            .unwrap();
        follower.appender.journal.sync().unwrap();
        follower.assert_needs_rebuild();
    }
}

#[test]
fn older_vote_is_not_mistaken_for_the_lost_chosen_value() {
    let mut follower = Follower::new();
    follower.replies_to(accept(1, 1, "superseded"));
    follower.replies_to(accept(2, 1, "chosen"));
    follower.replies_to(Message::ChosenBelow { ballot: ballot(2), below: Slot(2) });
    let (replica, output) = follower.node.replica_mut();
    replica.record_chosen(output);
    follower.mark();
    follower.corrupt(b"chosen");
    let follower = follower.restart();
    assert_eq!(follower.node.first_unapplied(), Slot::FIRST);
    assert!(follower.node.replica.needs_trimmed_slots());
}

#[test]
fn corruption_in_slots_that_a_snapshot_covers_needs_no_peer() {
    let mut follower = Follower::new();
    follower.learn(1..20);
    follower.take_snapshot();
    follower.learn(20..25);
    follower.corrupt(b"k10");
    assert_eq!(follower.restart().state(), state_below(25));
}

#[test]
fn node_without_a_readable_snapshot_fetches_the_trimmed_slots() {
    let mut follower = Follower::new();
    let mut names = Vec::new();
    for slots in [1..11, 11..21] {
        follower.learn(slots);
        names.push(follower.take_snapshot());
    }
    for name in &names {
        follower.snapshot_disk.flip(name, 100, 1);
    }
    let mut follower = follower.restart();
    follower.assert_no_vote_in(5);
    assert!(follower.catch_up(25));
    assert_eq!(follower.state(), state_below(25));
    assert!(!follower.snapshot_disk.list().unwrap().contains(&names[0]));
}

/// No node has ever voted in the slots that a backup covers. A quorum that lost the restored
/// snapshot would consider these slots empty, so such a node must not vote in them.
#[test]
pub(crate) fn restored_node_that_loses_its_snapshot_does_not_vote_in_its_slots() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("backup-1"), super::file_of(b"restored").1).unwrap();
    let journal = FaultyDisk::new(1);
    let disks: [Arc<dyn Disk>; 2] = [Arc::new(journal.clone()), Arc::new(FaultyDisk::new(2))];
    backup::install(directory.path(), (&disks[0], OPTIONS), &disks[1], &members()).unwrap();
    journal.crash_keeping_nothing();
    Follower::start(journal, FaultyDisk::new(3)).assert_no_vote_in(1);
}

#[test]
#[ignore = "slow"]
fn crash_at_any_step_of_a_repair_leaves_a_disk_that_is_repaired_again() {
    let disk = FaultyDisk::new(1);
    drop(Journal::create(Arc::new(disk.clone()), OPTIONS, &[]).unwrap());
    disk.kill();
    let mut follower = Follower::start(disk.clone(), disk.clone());
    follower.learn(1..7);
    follower.mark();
    follower.corrupt(b"k6");
    let (corrupt_segment, _) = find(&disk, b"k5");
    for count in 0..1_000 {
        let disk = disk.fork();
        disk.kill();
        disk.stop_after(count);
        let started = Follower::try_start(disk.clone(), disk.clone(), Vec::new());
        let has_finished = started.is_ok_and(|mut follower| follower.catch_up(11));
        disk.crash(count);
        let mut follower = Follower::start(disk.clone(), disk.clone());
        if follower.node.replica.needs_trimmed_slots() {
            assert!(
                segments(&disk).contains(&corrupt_segment),
                "step {count}: deleted before the repair"
            );
        }
        follower.assert_no_vote_in(6);
        assert!(follower.catch_up(15));
        assert_eq!(follower.state(), state_below(15), "step {count}");
        journal::read(&disk, &mut |_| Ok(())).expect("the corrupt file was removed");
        if has_finished {
            return assert!(count > 20, "the repair had only {count} steps");
        }
    }
    panic!("the repair never finished");
}

#[test]
fn one_marker_follows_the_last_record_unless_the_disk_is_full() {
    let mut follower = Follower::new();
    follower.learn(1..2);
    let mut marks_after = |waits: u64, is_full: bool| {
        let mut effects = Effects::default();
        follower.node.set_can_accept(true, is_full);
        follower.node.run_iteration(
            Now { mono_us: NOW.mono_us + waits * MARKER_WITHIN_US, ..NOW },
            &mut effects,
        );
        !effects.marker.is_empty()
    };
    assert!(!marks_after(0, false) && !marks_after(1, true));
    assert!(marks_after(1, false));
    assert!(!marks_after(2, false) && !marks_after(100, false));
}
