//! The settings of a replica, and the type [`Now`]: the current time, which is an argument of every
//! call of the replica.

use rules::rule;

use crate::ballot::NodeId;
use crate::configuration::LeaseTerms;
use crate::message::Value;

/// The current time of this node's two clocks, read directly before each call of the replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Microseconds of a clock that never goes back, and that continues while the machine is
    /// suspended (CLOCK_BOOTTIME). Each node's clock starts at a different time.
    pub mono_us: u64,
    /// Wall clock in milliseconds since 1970. It may jump, so timeouts never use it.
    pub wall_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectionStrategy {
    /// A node starts an election only if it reaches a quorum and knows of no working leader.
    /// Candidates with a higher priority or id go first (DESIGN §3, Elections).
    Ballot,
    /// A node leads if no node with a higher id has sent a heartbeat for two heartbeat intervals.
    HighestId,
}

/// Timeouts, in microseconds. For large log entries, the replica adds the time to send them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    pub heartbeat_us: u64,
    /// A follower suspects the leader after this time without a message, plus a random time.
    pub silence_us: u64,
    /// Upper bound of the random part that is added to `silence_us`.
    pub silence_jitter_us: u64,
    /// A follower waits this long for each candidate with a higher rank before it starts an
    /// election.
    pub takeover_rank_us: u64,
    /// Time limit of the first attempt at phase 1. It doubles with each failed attempt, up to
    /// `phase1_us_max` plus the time that the largest promise may need.
    pub phase1_us: u64,
    pub phase1_us_max: u64,
    /// Time after which an unanswered Accept is sent again.
    pub resend_us: u64,
    /// A leader steps down if slots are in flight and none of them is chosen for this long.
    pub stalled_us: u64,
}

impl Timing {
    /// The default preset, for machines on one network.
    pub const LAN: Timing = Timing {
        heartbeat_us: 25_000,
        silence_us: 150_000,
        silence_jitter_us: 50_000,
        takeover_rank_us: 10_000,
        phase1_us: 200_000,
        phase1_us_max: 1_000_000,
        resend_us: 200_000,
        stalled_us: 500_000,
    };
}

/// The timeouts assume that the link to each peer has at least this bandwidth. A link of 100 Mbit/s
/// is enough for a leader with eight followers.
const LINK_BYTES_PER_MS_MIN: usize = 1 << 10;

/// The additional time that a message of `bytes` bytes may need to reach a peer; 0 if it is small.
pub(crate) fn travel_us(bytes: usize) -> u64 {
    rule!(LargeValuesTakeTime, (bytes / LINK_BYTES_PER_MS_MIN) as u64 * 1_000)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of slots in flight. Their values have at most `window_bytes` together.
    pub window_slots: u64,
    pub window_bytes: usize,
    /// The approximate size of one `Chosen` message or of one chunk of a Promise.
    pub chunk_bytes: usize,
}

impl Limits {
    /// True if a follower may pass another chosen value to the event loop in the current step. It
    /// has already passed `values` values with `bytes` bytes. Too many values in one step would
    /// delay its heartbeats. The limit allows all values that a leader can have in flight, and one
    /// full `Chosen` message.
    pub(crate) fn is_piece(&self, values: usize, bytes: usize) -> bool {
        let is_window = values < 2 * self.window_slots as usize && bytes <= self.window_bytes;
        is_window || values * Value::CHOSEN_OVERHEAD_BYTES + bytes < 2 * self.chunk_bytes
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    pub id: NodeId,
    /// A random number that is drawn at every start of the process. It is part of all batch ids.
    pub incarnation: u64,
    /// Seed of the random numbers for jitter and back-off.
    pub seed: u64,
    pub election: ElectionStrategy,
    pub timing: Timing,
    /// The lease terms in this node's settings file. They are used only while the cluster's
    /// configuration contains none. A length of 0 means no leases.
    pub lease_terms: LeaseTerms,
    /// If false, this node uses no leases. As leader, it confirms reads with a quorum round.
    pub takes_part_in_leases: bool,
    /// The newest version of the state machine that this program supports.
    pub store_version_newest: u32,
    pub priority: u32,
    /// If true, this node transfers its leadership when it has become much slower than another voter.
    pub leave_slow_leader: bool,
    pub limits: Limits,
}

impl Settings {
    /// True if this node uses leases. The highest-id election strategy works without leases: it
    /// often has two leaders at the same time, and each of them would have to wait until the
    /// other's lease ends.
    pub(crate) fn has_leases(&self) -> bool {
        self.takes_part_in_leases && self.election == ElectionStrategy::Ballot
    }

    pub fn new(id: NodeId, incarnation: u64, seed: u64) -> Settings {
        Settings {
            id,
            incarnation,
            seed,
            election: ElectionStrategy::Ballot,
            timing: Timing::LAN,
            lease_terms: LeaseTerms {
                lease_us: 100_000,
                drift_percent: LeaseTerms::DRIFT_PERCENT_DEFAULT,
            },
            takes_part_in_leases: true,
            store_version_newest: 1,
            priority: 0,
            leave_slow_leader: true,
            limits: Limits { window_slots: 256, window_bytes: 16 << 20, chunk_bytes: 256 << 10 },
        }
    }
}
