//! Tests with a journal that is much longer than the in-memory log: write amplification from
//! snapshots, lagging peers, and restarts.

use journal::Disk;
use node::log::entry::Head;
use paxos::{Ballot, Message, NodeId, Slot, Value};

use crate::exactly_once::order::{entry, name};
use crate::fuzz_input::memory::peak_of;
use crate::rules::follower::{Follower, NOW, TAIL_BYTES, members};

const VALUE_BYTES: usize = 3_000;

/// Returns an entry that sets a key to a long value, and increments the counter `n`.
pub(crate) fn set(slot: u64, key: u64, value_bytes: usize) -> Value {
    let lines = format!("SET k{key} {}; INCR n", "v".repeat(value_bytes));
    entry(Head { stamp_ms: 1, ..Head::default() }, name(3, 1, slot - 1), &lines)
}

fn ballot(round: u64) -> Ballot {
    Ballot { configuration: 0, round, node: NodeId(3) }
}

/// Makes the node accept a value and learn that it is chosen.
fn choose(follower: &mut Follower, slot: u64, value: Value) {
    let (ballot, slot) = (ballot(2), Slot(slot));
    follower.receive(Message::Accept { ballot, slot, value, chosen_below: slot.next() });
    follower.run_iteration();
}

/// Makes the node accept a value that will not be chosen.
fn accept_loser(follower: &mut Follower, slot: u64) {
    let (ballot, slot, value) = (ballot(1), Slot(slot), Value::Noop);
    follower.receive(Message::Accept { ballot, slot, value, chosen_below: Slot::FIRST });
    follower.run_iteration();
}

/// Sends catch-up requests as a peer with an empty log would, and returns all values that the node
/// sends back.
fn catch_up(follower: &mut Follower) -> Vec<Value> {
    let mut all = Vec::new();
    loop {
        let first_unchosen = Slot(1 + all.len() as u64);
        follower.sent.clear();
        follower.receive(Message::CatchUp { first_unchosen });
        follower.run_iteration();
        follower.run_iteration();
        let Some(Message::Chosen { first, values }) = follower.sent.pop() else { return all };
        assert_eq!(first, first_unchosen);
        all.extend(values);
    }
}

/// Writes each of `keys` keys five times. Returns the number of snapshots and the peak write
/// amplification (bytes written so far, divided by the bytes of the values).
fn overwrite(follower: &mut Follower, keys: u64) -> (u64, f64) {
    let (mut count, mut snapshot_bytes, mut ratio_max) = (0, 0, 0.0_f64);
    for slot in 1..=5 * keys {
        choose(follower, slot, set(slot, slot % keys, VALUE_BYTES));
        follower.journal_bytes = follower.appender.journal.stats().written_bytes;
        let before = follower.snapshots.newest_below();
        follower.run_tasks().unwrap();
        let newest = follower.snapshots.newest_below();
        if newest != before {
            let name = format!("snapshot-{:020}", newest.0);
            snapshot_bytes += follower.snapshot_disk.contents(&name).len() as u64;
            count += 1;
        }
        // This test's tiny segments have disproportionately large headers, so count only the values
        // in the journal.
        let value_bytes = slot * VALUE_BYTES as u64;
        ratio_max = ratio_max.max((value_bytes + snapshot_bytes) as f64 / value_bytes as f64);
        assert!(follower.node.replica.log_memory_bytes() < 2 * TAIL_BYTES);
    }
    (count, ratio_max)
}

#[test]
#[ignore = "slow"]
fn journal_and_snapshots_write_at_most_three_times_the_values_at_any_size() {
    for keys in [10, 60, 360] {
        let (count, ratio) = overwrite(&mut Follower::new(), keys);
        assert!(count >= 5 && ratio <= 3.0, "{keys} keys: {count} snapshots, {ratio:.2} times");
    }
}

#[test]
fn snapshots_come_early_if_disk_space_is_short() {
    let [short, plenty] = [1 << 20, 8 << 20].map(|disk_bytes| {
        let mut follower = Follower::new();
        follower.snapshot_disk.set_capacity(Some(disk_bytes));
        overwrite(&mut follower, 40).0
    });
    assert!(short > 2 * plenty, "{short} snapshots, and {plenty} with enough space");
}

/// For some slots, the journal also holds older values that were not chosen.
#[test]
fn lagging_peer_gets_the_chosen_values_from_the_journal_even_after_a_power_failure() {
    let mut follower = Follower::new();
    for slot in [1, 2, 90] {
        accept_loser(&mut follower, slot);
    }
    let values = Vec::from_iter((1..=200).map(|slot| set(slot, 0, VALUE_BYTES)));
    for (slot, value) in (1..).zip(&values) {
        choose(&mut follower, slot, value.clone());
    }
    let evicted = follower.node.replica.first_kept().0 as usize - 1;
    assert!(evicted > 180 && catch_up(&mut follower) == values);

    let mut follower = follower.restart();
    assert!(catch_up(&mut follower)[..evicted] == values[..evicted]);
    assert_eq!(follower.node.replica.last_slot(), Some(Slot(200)));
    // The acceptor must not mistake an evicted slot for an empty one.
    let (ballot, slot) = (ballot(2), Slot(90));
    follower.receive(Message::Accept { ballot, slot, value: Value::Noop, chosen_below: slot });
    follower.run_iteration();
    assert!(matches!(follower.sent[..], [Message::Behind { .. }]), "{:?}", follower.sent);
}

/// A skipped request must be removed from the entries that a node sends to a lagging peer.
/// Otherwise, the peer would execute the request and diverge.
#[test]
fn skipped_request_is_omitted_from_evicted_entries_for_the_store_and_for_peers() {
    let mut follower = Follower::new();
    follower.learn(1..50);
    follower.journal.kill();
    let skipped = vec![node::log::skip::position(5, name(3, 1, 4), 1)];
    let mut follower = Follower::start_skipping(follower.journal, follower.snapshot_disk, skipped);
    assert_eq!(follower.node.data.store.peek(b"n"), b"48");
    let mut peer = Follower::new();
    for (slot, value) in (1..).zip(catch_up(&mut follower)) {
        choose(&mut peer, slot, value);
    }
    assert_eq!(peer.state(), follower.state());
}

/// Until the chosen value is fsynced, the journal holds only an earlier value for its slot, which
/// was not chosen. The entry must therefore stay in memory.
#[test]
fn entry_is_not_evicted_before_its_sync() {
    let mut follower = Follower::new();
    accept_loser(&mut follower, 1);
    let values = vec![set(1, 0, TAIL_BYTES as usize)];
    follower.receive(Message::Chosen { first: Slot(1), values });
    let mut effects = Default::default();
    for _ in 0..5 {
        follower.node.run_iteration(NOW, &mut effects);
        follower.node.evict();
    }
    assert_eq!(follower.node.replica.first_kept(), Slot(1));
    follower.node.synced(NOW, effects.position);
    follower.node.evict();
    assert_eq!(follower.node.replica.first_kept(), Slot(2));
    assert_eq!(follower.node.replica.last_slot(), Some(Slot(1)));
}

#[test]
fn corrupt_journal_is_replaced_by_a_new_snapshot_for_the_peer() {
    let mut follower = Follower::new();
    follower.learn(1..50);
    follower.journal.flip("segment-000000000002", 6_000, 1);
    for _ in 0..3 {
        assert_eq!(catch_up(&mut follower), []);
        follower.run_tasks().unwrap();
        follower.run_tasks().unwrap();
    }
    assert_eq!(follower.snapshots.newest_below(), Slot(50));
}

/// The newest snapshot is corrupt, so the node replays 8 MB of its journal.
#[test]
#[ignore = "slow"]
fn restart_replays_a_long_journal_in_little_memory() {
    let mut follower = Follower::new();
    follower.learn(1..3);
    follower.take_snapshot();
    for slot in 3..800 {
        choose(&mut follower, slot, set(slot, 0, 10_000));
    }
    let newest = follower.take_snapshot();
    follower.snapshot_disk.flip(&newest, 500, 1);
    follower.learn(800..820);
    let state = follower.state();
    let Follower { journal, snapshot_disk, .. } = follower;
    journal.kill();
    let peak = peak_of(|| assert_eq!(Follower::start(journal, snapshot_disk).state(), state));
    assert!(peak < 3 << 20, "{peak} bytes of memory");
}

/// The node restarts and loses a snapshot that it had received from a peer, which leaves a gap at
/// the start of its log. It may be the only node that knows that the slots after the gap are
/// chosen, so it must apply them from its journal once the gap is filled.
#[test]
fn evicted_entries_after_a_gap_are_applied_when_the_gap_is_filled() {
    let mut follower = Follower::new();
    let mut peer = Follower::new();
    peer.learn(1..10);
    assert!(follower.node.discard_store(NOW, Slot(10), &members()));
    follower.run_iteration();
    follower.node.install(NOW, peer.node.snapshot());
    follower.learn(10..60);
    let state = follower.state();
    assert!(follower.snapshot_disk.list().unwrap().is_empty());

    let mut follower = follower.restart();
    assert_eq!(follower.state().0, Slot(1));
    assert!(follower.node.replica.log_memory_bytes() <= TAIL_BYTES);
    follower.learn(1..10);
    follower.run_iteration();
    assert_eq!(follower.state(), state);
}
