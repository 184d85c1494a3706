//! The expiration time (*deadline*) of a key or a hash field.
//!
//! There are two kinds of deadlines, on different clocks (see DESIGN §3). `EX 10` is measured in
//! *log time*, and `EXAT 1700000000` in wall time. A stored deadline is never converted to the
//! other clock, so `EXPIRETIME` returns exactly what `EXPIREAT` set, even after several elections.

/// A deadline in milliseconds; 0 means that the key does not expire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ExpiresAt(pub(crate) u64);

/// The highest bit of a deadline. It is set if the deadline is in wall time.
const WALL: u64 = 1 << 63;

impl crate::budget::Counted for ExpiresAt {
    const BYTES: usize = 8;
}

impl ExpiresAt {
    pub(crate) const NEVER: ExpiresAt = ExpiresAt(0);

    pub(crate) fn at_log_ms(ms: u64) -> ExpiresAt {
        ExpiresAt(ms.clamp(1, WALL - 1))
    }

    pub(crate) fn at_unix_ms(ms: u64) -> ExpiresAt {
        ExpiresAt(ms.min(WALL - 1) | WALL)
    }

    pub(crate) fn is_never(self) -> bool {
        self == ExpiresAt::NEVER
    }

    pub(crate) fn is_in_wall_time(self) -> bool {
        self.0 & WALL != 0
    }

    /// Returns true if the deadline has passed at log time `time_ms`. `wall_offset_ms` is wall time
    /// minus log time.
    pub(crate) fn has_passed(self, time_ms: u64, wall_offset_ms: i64) -> bool {
        !self.is_never() && self.log_ms(wall_offset_ms) <= time_ms
    }

    /// Returns the log time at which the deadline passes.
    pub(crate) fn log_ms(self, wall_offset_ms: i64) -> u64 {
        match self.0 & WALL {
            0 => self.0,
            _ => (self.0 & !WALL).saturating_sub_signed(wall_offset_ms),
        }
    }

    /// Returns the wall time at which the deadline passes.
    pub(crate) fn unix_ms(self, wall_offset_ms: i64) -> u64 {
        match self.0 & WALL {
            0 => self.0.saturating_add_signed(wall_offset_ms),
            _ => self.0 & !WALL,
        }
    }
}
