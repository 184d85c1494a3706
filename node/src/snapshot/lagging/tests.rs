//! Tests in which a peer receives a snapshot file and then the log at a fixed rate, while clients
//! write.

use super::*;

const MIB: u64 = 1 << 20;
const EVERY: u64 = MIB;
const TICK_US: u64 = 5_000;

/// Simulates a peer catching up while clients write. Each slot is 1 KiB of log, and the snapshot
/// file covers no slots.
struct Race {
    peer: LaggingPeer,
    share: LogMemoryBudget,
    now_us: u64,
    file_received: u64,
    log_received: u64,
    written: u64,
    leads: bool,
    is_connected: bool,
    is_queued: bool,
    /// Whether the peer is still loading the file after receiving all of it.
    loads: bool,
    lag_max: u64,
    slowed_us: u64,
}

#[derive(Debug, PartialEq)]
enum End {
    CaughtUp,
    GivenUp,
}

impl Race {
    fn new(log_bytes_max: u64, file_bytes: u64) -> Race {
        let share = LogMemoryBudget::new(log_bytes_max, EVERY);
        let file = FileId { below: Slot(1), bytes: file_bytes, sum: 1 };
        Race {
            peer: LaggingPeer::new(0, file, 0, &share, 0),
            share,
            now_us: 0,
            file_received: 0,
            log_received: 0,
            written: 0,
            leads: true,
            is_connected: true,
            is_queued: false,
            loads: false,
            lag_max: 0,
            slowed_us: 0,
        }
    }

    /// Runs for at most `seconds`. `link` and `writers` are rates in bytes per second.
    fn run(&mut self, seconds: u64, link: u64, writers: u64) -> Option<End> {
        for _ in 0..seconds * 1_000_000 / TICK_US {
            self.now_us += TICK_US;
            let [passed, wish] = [link, writers].map(|rate| rate * TICK_US / 1_000_000);
            let mut first_unchosen = Slot(0);
            if self.file_received < self.peer.file.bytes || self.loads {
                self.file_received = (self.file_received + passed).min(self.peer.file.bytes);
                if self.is_connected {
                    self.peer.on_report(self.now_us, self.file_received);
                }
            } else {
                self.log_received = (self.log_received + passed).min(self.written);
                first_unchosen = Slot(1 + (self.log_received >> 10));
            }
            let (node, connected) = (NodeId(2), self.is_connected);
            let view =
                PeerView { node, connected, round_trip_us: None, first_unchosen, can_accept: true };
            let log_bytes = |slot: Slot| self.written.saturating_sub((slot.0 - 1) << 10);
            if !self.peer.tick(
                self.now_us,
                &view,
                self.is_queued,
                self.leads,
                &self.share,
                log_bytes,
            ) {
                return Some(End::CaughtUp);
            }
            if !self.peer.is_log_retained {
                return Some(End::GivenUp);
            }
            let pace = self.share.pace(self.now_us, 0, None, self.peer.room_bytes);
            self.written += pace.map_or(wish, |(allowed, _)| allowed.min(wish));
            self.slowed_us += pace.map_or(0, |_| TICK_US);
            self.lag_max = self.lag_max.max(self.written - self.log_received);
        }
        None
    }
}

/// PITFALLS 68: clients try to write ten times as much as the link to the peer can carry.
#[test]
fn fast_writers_are_throttled_until_the_peer_catches_up() {
    let mut race = Race::new(1 << 30, 20 * MIB);
    assert_eq!(race.run(600, MIB, 10 * MIB), Some(End::CaughtUp));
    assert!(race.slowed_us > 10_000_000, "slowed for {} us", race.slowed_us);
    assert!((40 * MIB..60 * MIB).contains(&race.written), "{} bytes of log", race.written);
}

#[test]
fn a_large_file_does_not_fill_the_memory_with_log() {
    let mut race = Race::new(16 * MIB, 100 * MIB);
    assert_eq!(race.run(600, 4 * MIB, 10 * MIB), Some(End::CaughtUp));
    assert!(race.lag_max < 12 * MIB, "{} bytes", race.lag_max);
}

#[test]
fn writers_within_the_link_capacity_are_not_throttled() {
    let mut race = Race::new(1 << 30, 20 * MIB);
    assert_eq!(race.run(600, 4 * MIB, MIB), Some(End::CaughtUp));
    assert_eq!(race.slowed_us, 0);
}

/// The peer's disk hangs while it receives the file or the log.
#[test]
fn stalled_peer_does_not_throttle_writers_for_long() {
    for file_bytes in [MIB, 100 * MIB] {
        let mut race = Race::new(1 << 30, file_bytes);
        assert_eq!(race.run(4, MIB, 10 * MIB), None);
        assert_eq!(race.run(11, 0, 10 * MIB), Some(End::GivenUp));
        // The writers saturate the link again. That must not bring the throttling back.
        race.is_queued = true;
        assert_eq!(race.run(1, 0, 10 * MIB), Some(End::GivenUp));
        assert_eq!(race.peer.room_bytes, None);
    }
}

#[test]
fn writers_continue_slowly_if_the_link_is_very_slow() {
    let mut race = Race::new(16 * MIB, 1 << 30);
    assert_eq!(race.run(60, 1_000, 10 * MIB), None);
    let before = race.written;
    assert_eq!(race.run(256, 1_000, 10 * MIB), None);
    assert!(race.written - before >= EVERY, "{} bytes", race.written - before);
    assert_eq!(race.run(3_000, 1_000, 10 * MIB), Some(End::GivenUp));
}

/// Client writes fill the send queue, so that no part of the snapshot file gets through for a long
/// time.
#[test]
fn log_is_kept_while_client_values_fill_the_queue() {
    let mut race = Race::new(1 << 30, 20 * MIB);
    race.is_queued = true;
    assert_eq!(race.run(60, 0, 10 * MIB), None);
    assert!(race.written < 6 * EVERY, "{} bytes of log", race.written);
}

/// The peer takes longer than the stall timeout to load the file. Writers do not wait for it in the
/// meantime, and afterwards they immediately get half of the bandwidth.
#[test]
fn log_is_kept_for_a_peer_that_reads_the_file_for_a_long_time() {
    let mut race = Race::new(1 << 30, MIB);
    race.loads = true;
    assert_eq!(race.run(20, 4 * MIB, MIB), None);
    assert_eq!(race.slowed_us, 0);
    race.loads = false;
    let before = race.written;
    assert_eq!(race.run(2, MIB, MIB), None);
    assert!(race.written - before > MIB * 9 / 10, "{} bytes", race.written - before);
}

#[test]
fn writers_are_not_throttled_for_a_disconnected_peer() {
    let mut race = Race::new(1 << 30, 100 * MIB);
    assert_eq!(race.run(2, MIB, 10 * MIB), None);
    race.is_connected = false;
    assert_eq!(race.run(3, 0, 10 * MIB), None);
    assert_eq!(race.peer.room_bytes, None);
}

/// A follower cannot throttle writes, so it must stop retaining the log once the peer's lag reaches
/// the memory limit.
#[test]
fn follower_stops_keeping_the_log_at_the_limit() {
    let mut race = Race::new(16 * MIB, 20 * MIB);
    race.leads = false;
    assert_eq!(race.run(60, MIB, 10 * MIB), Some(End::GivenUp));
    assert_eq!(race.slowed_us, 0);
    assert!(race.written < 17 * MIB, "{} bytes of log", race.written);
}
