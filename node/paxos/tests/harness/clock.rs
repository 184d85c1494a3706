//! The monotonic clock and the wall clock of a simulated node. A test can change the offset and the
//! speed of the monotonic clock, and the offset of the wall clock.

use paxos::Now;

/// The `speed_ppm` of an accurate clock, in parts per million.
pub const TRUE_SPEED_PPM: u64 = 1_000_000;

#[derive(Clone, Copy, Debug)]
pub struct Clock {
    pub offset_us: u64,
    /// Speed in parts per million. DESIGN §3 allows a drift of 20% between any two clocks.
    pub speed_ppm: u64,
    pub wall_offset_ms: i64,
}

impl Clock {
    pub const TRUE: Clock = Clock { offset_us: 0, speed_ppm: TRUE_SPEED_PPM, wall_offset_ms: 0 };

    pub fn now(&self, time_us: u64) -> Now {
        let mono_us = self.offset_us + time_us * self.speed_ppm / TRUE_SPEED_PPM;
        let wall_ms = 1_700_000_000_000 + (time_us / 1000) as i64 + self.wall_offset_ms;
        Now { mono_us, wall_ms: wall_ms.max(0) as u64 }
    }
}
