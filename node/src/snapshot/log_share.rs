//! Bounds the log's memory use by throttling clients that write.
//!
//! The in-memory log is short, but while a snapshot is being written, the store retains the old
//! values that the snapshot still needs. They count toward the log's share of memory until the
//! snapshot file is complete.
//!
//! When a snapshot starts, clients may fill only half of the log's remaining memory. The other half
//! is released gradually as the snapshot progresses, so that clients are throttled evenly.
//!
//! A lagging peer may impose a tighter limit than memory does (`lagging.rs`). The lower limit
//! applies.

/// Writes are throttled once less than 1 / `THROTTLE_DIVISOR` of the log's memory limit remains
/// available.
const THROTTLE_DIVISOR: u64 = 8;
/// Even when throttled, clients may write [`LogMemoryBudget::step_bytes`] per this interval, so
/// that they can still delete data when the disk is full and no snapshot can be written.
const FLOOR_US: u64 = 256_000_000;

/// How many bytes throttled writers may propose until the next tick, and their maximum batch size.
pub(super) type Pace = (u64, usize);

#[derive(Default)]
pub struct LogMemoryBudget {
    share_bytes: u64,
    step_bytes: u64,
    /// The log's current memory limit: `share_bytes`, or half of it if the node is low on memory.
    bytes_max: u64,
    /// The log's current memory use, including records waiting for the disk and old values that the
    /// store retains for a snapshot.
    bytes: u64,
    /// Bytes of records waiting for the disk.
    unsynced_bytes: u64,
    /// Memory currently used by this node's clients.
    client_bytes: u64,
    /// The value of `bytes` when the current snapshot started.
    bytes_at_start: u64,
    paced_us: u64,
}

impl LogMemoryBudget {
    pub(super) fn new(bytes_max: u64, every_bytes: u64) -> LogMemoryBudget {
        let step_bytes = every_bytes.min(bytes_max / 16);
        LogMemoryBudget {
            share_bytes: bytes_max,
            step_bytes,
            bytes_max,
            ..LogMemoryBudget::default()
        }
    }

    pub(super) fn share_bytes(&self) -> u64 {
        self.share_bytes
    }

    /// Returns the unit in which throttling thresholds are expressed: `snapshot_every_bytes`, or
    /// less if the machine has little memory.
    pub(super) fn step_bytes(&self) -> u64 {
        self.step_bytes
    }

    /// Records the current memory usage. While the node is low on memory (`is_memory_low`), the log
    /// may use only half of its memory budget.
    pub fn note_memory(&mut self, is_memory_low: bool, unsynced_bytes: u64, client_bytes: u64) {
        self.bytes_max = if is_memory_low { self.share_bytes / 2 } else { self.share_bytes };
        (self.unsynced_bytes, self.client_bytes) = (unsynced_bytes, client_bytes);
    }

    pub(super) fn snapshot_begins(&mut self) {
        self.bytes_at_start = self.bytes;
    }

    pub fn is_half_used_up(&self) -> bool {
        self.bytes > self.share_bytes / 2
    }

    /// Returns true if a follower's log uses so much memory that it must not accept more entries.
    /// The log may borrow the unused part of the clients' memory budget, which is half as large as
    /// its own. The leader usually throttles its clients before this point, unless it has more
    /// memory or a faster disk than this follower.
    pub(super) fn is_exceeded(&self, ignored_bytes: u64) -> bool {
        let borrowed_bytes = (self.share_bytes / 2).saturating_sub(self.client_bytes);
        self.bytes.saturating_sub(ignored_bytes) > self.share_bytes.saturating_add(borrowed_bytes)
    }

    /// Returns how much clients may write until the next tick. `None` means no limit.
    ///
    /// `bytes` is the size of the log plus the overwritten values that the store retains for the
    /// snapshot. `written` is the completed fraction of the snapshot in progress. `peers_room` is
    /// how much more clients may write if a lagging peer causes them to be throttled.
    pub(super) fn pace(
        &mut self,
        now_us: u64,
        bytes: u64,
        written: Option<f64>,
        peers_room: Option<u64>,
    ) -> Option<Pace> {
        let bytes = bytes + self.unsynced_bytes;
        self.bytes = bytes;
        let elapsed_us = now_us.saturating_sub(std::mem::replace(&mut self.paced_us, now_us));
        let limit_bytes = match written {
            Some(written) => {
                let left = self.bytes_max.saturating_sub(self.bytes_at_start);
                let released_bytes = left as f64 * (1.0 + written.min(1.0)) / 2.0;
                self.bytes_at_start.saturating_add(released_bytes as u64)
            }
            None => self.bytes_max,
        };
        let room = Some(limit_bytes.saturating_sub(bytes))
            .filter(|room| *room <= self.bytes_max / THROTTLE_DIVISOR);
        let left = room.into_iter().chain(peers_room).min()?;
        let floor = self.step_bytes.saturating_mul(elapsed_us).div_ceil(FLOOR_US);
        Some((left.max(floor), (left / 4).clamp(4 << 10, 1 << 20) as usize))
    }
}

#[cfg(test)]
mod tests {
    use faulty_disk::FaultyDisk;
    use paxos::{Ballot, Message, NodeId, Slot, Value};

    use super::*;
    use crate::consensus::Effects;
    use crate::snapshot::tests::{NOW, NullSender, learn, new_node_of, snapshots_found};

    const MAX: u64 = 64 << 20;
    const TICK_US: u64 = 5_000;

    /// Simulates clients that write `writers` bytes per second while a snapshot is written for
    /// `snapshot_s` seconds. Returns the peak log size, and the bytes written in the first and
    /// second half of that time.
    fn race(writers: u64, snapshot_s: u64) -> (u64, u64, u64) {
        let mut share = LogMemoryBudget::new(MAX, MAX);
        let mut bytes = MAX / 2;
        share.pace(0, bytes, None, None);
        share.snapshot_begins();
        let (mut limit_bytes, mut halves) = (0, [0, 0]);
        let end_us = snapshot_s * 1_000_000;
        for now_us in (TICK_US..=end_us).step_by(TICK_US as usize) {
            let written = now_us as f64 / end_us as f64;
            let wish = writers * TICK_US / 1_000_000;
            let added = match share.pace(now_us, bytes, Some(written), None) {
                None => wish,
                Some((allowed, _)) => wish.min(allowed),
            };
            bytes += added;
            halves[usize::from(now_us > end_us / 2)] += added;
            limit_bytes = limit_bytes.max(bytes);
        }
        (limit_bytes, halves[0], halves[1])
    }

    #[test]
    fn log_stays_within_its_share_and_writers_never_stop() {
        let (limit_bytes, first, second) = race(500 << 20, 10);
        assert!(limit_bytes <= MAX, "{limit_bytes} bytes");
        assert!(first < 4 * second && second > MAX / 16, "{first} bytes, then {second}");
    }

    #[test]
    fn writers_are_not_throttled_while_memory_is_free() {
        let (_, first, second) = race(1_000_000, 10);
        assert_eq!(first + second, 10_000_000);
    }

    /// A follower's log uses too much memory, and the follower is writing a snapshot. But it is
    /// missing slot 3, so it cannot apply the later entries, and the snapshot will free little
    /// memory. The follower must accept the missing entry. After that it must accept no more
    /// entries until the snapshot is complete, even if it has not applied the log yet.
    #[test]
    fn follower_out_of_memory_accepts_its_missing_entries() {
        let ballot = Ballot { configuration: 0, round: 1, node: NodeId(1) };
        let (value, chosen_below) = (Value::Noop, Slot(3));
        let accept = Message::Accept { ballot, slot: Slot(20), value, chosen_below };
        let chosen = Message::Chosen { first: Slot(3), values: vec![Value::Noop] };
        let mut engine = new_node_of(NodeId(2));
        let (snapshots, _tasks) = snapshots_found(&FaultyDisk::new(1), Vec::new(), 1);
        let mut snapshots = snapshots.with_log_bytes_max(1 << 20);
        let mut taken_after = |slots, value_bytes| {
            engine.run_iteration(NOW, &mut Effects::default());
            learn(&mut engine, slots, value_bytes);
            snapshots.tick(NOW, &mut engine, &NullSender, 10);
            [&accept, &chosen].map(|message| snapshots.admits(message, &engine))
        };
        assert_eq!(taken_after(1..3, 10), [true, true]);
        assert_eq!(taken_after(4..12, 256 << 10), [false, true]);
        assert_eq!(taken_after(3..4, 10), [false, false]);
    }

    /// A follower takes a long time to fetch old entries from a peer's journal, and writes no
    /// snapshot.
    #[test]
    fn new_entries_do_not_fill_the_memory_of_a_follower_that_catches_up() {
        let ballot = Ballot { configuration: 0, round: 1, node: NodeId(1) };
        let mut engine = new_node_of(NodeId(2));
        let (snapshots, _tasks) = snapshots_found(&FaultyDisk::new(1), Vec::new(), 1 << 30);
        let mut snapshots = snapshots.with_log_bytes_max(1 << 20);
        for slot in (100..150).map(Slot) {
            let value = Value::Batch { id: Default::default(), payload: vec![0; 100_000].into() };
            let message = Message::Accept { ballot, slot, value, chosen_below: slot };
            if snapshots.admits(&message, &engine) {
                engine.received(NOW, paxos::Envelope { from: NodeId(1), to: NodeId(2), message });
            }
            snapshots.tick(NOW, &mut engine, &NullSender, 0);
        }
        assert!(engine.replica.log_memory_bytes() < 2 << 20 && engine.is_waiting_for_memory);
        let missing = Message::Chosen { first: Slot(1), values: vec![Value::Noop] };
        assert!(snapshots.admits(&missing, &engine));
    }

    /// A follower is writing a snapshot, and its copy of the store retains all the data that
    /// `FLUSHALL` removed. The follower is needed for a quorum, so it must keep accepting entries
    /// and ask the leader to pause writes.
    #[test]
    fn needed_follower_with_a_large_copy_accepts_and_asks_for_a_pause() {
        let (ballot, slot) = (Ballot { configuration: 0, round: 1, node: NodeId(1) }, Slot(20));
        let accept = Message::Accept { ballot, slot, value: Value::Noop, chosen_below: Slot(3) };
        let mut engine = new_node_of(NodeId(2));
        let (snapshots, _tasks) = snapshots_found(&FaultyDisk::new(1), Vec::new(), 1);
        let mut snapshots = snapshots.with_log_bytes_max(1 << 20);
        let mut learn = |engine: &mut crate::engine::Engine, slot, argv: &[&str]| {
            let values = vec![crate::engine::tests::write(slot, argv)];
            let message = Message::Chosen { first: Slot(slot), values };
            engine.received(NOW, paxos::Envelope { from: NodeId(1), to: NodeId(2), message });
            engine.run_iteration(NOW, &mut Effects::default());
            snapshots.tick_with_data(NOW, engine, 10);
            (engine.is_waiting_for_memory, snapshots.admits(&accept, engine))
        };
        assert_eq!(learn(&mut engine, 1, &["SETRANGE", "k", "4000000", "x"]), (false, true));
        assert_eq!(learn(&mut engine, 2, &["FLUSHALL"]), (true, true));
    }

    #[test]
    fn log_borrows_only_memory_that_clients_do_not_use() {
        let is_exceeded = |log_bytes, client_bytes| {
            let mut share = LogMemoryBudget::new(MAX, MAX);
            share.note_memory(false, 0, client_bytes);
            share.pace(0, log_bytes, Some(0.0), None);
            share.is_exceeded(0)
        };
        assert!(!is_exceeded(MAX + MAX / 4, MAX / 4));
        assert!(is_exceeded(MAX + MAX / 4, MAX / 2));
        assert!(!is_exceeded(MAX, 4 * MAX), "clients cannot take the log's own share");
    }

    #[test]
    fn writers_continue_slowly_if_the_snapshot_hangs() {
        let mut share = LogMemoryBudget::new(MAX, MAX);
        share.pace(0, MAX, None, None);
        let allowed = share.pace(1_000_000, MAX, Some(0.0), None);
        assert_eq!(allowed, Some((MAX / 4 / 1_024, 4 << 10)));
        assert!(!share.is_exceeded(0));
    }
}
