//! A replica's settings, and [`Now`], the current time that is passed to every call into the
//! replica.

use rules::rule;

use crate::ballot::NodeId;
use crate::configuration::LeaseTerms;
use crate::message::Value;

/// The current time on this node's two clocks, sampled immediately before each call into the
/// replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Microseconds on a monotonic clock that keeps running while the machine is suspended
    /// (CLOCK_BOOTTIME). Its epoch differs between nodes.
    pub mono_us: u64,
    /// Wall-clock time in milliseconds since the Unix epoch. It may jump, so timeouts never use it.
    pub wall_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectionStrategy {
    /// A node starts an election only if it can reach a quorum and knows of no working leader.
    /// Candidates with a higher priority or id go first (DESIGN §3, Elections).
    Ballot,
    /// A node becomes leader if no node with a higher id has sent a heartbeat for two heartbeat
    /// intervals.
    HighestId,
}

/// Timeouts, in microseconds. For large log entries, the replica adds their transmission time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    pub heartbeat_us: u64,
    /// The election timeout: a follower suspects the leader after this long without a message, plus
    /// random jitter.
    pub silence_us: u64,
    /// Upper bound on the jitter that is added to `silence_us`.
    pub silence_jitter_us: u64,
    /// Before it starts an election, a follower waits this long for each higher-ranked candidate.
    pub takeover_rank_us: u64,
    /// Timeout for the first phase 1 attempt. It doubles with each failed attempt, up to
    /// `phase1_us_max` plus the time to transmit the largest possible promise.
    pub phase1_us: u64,
    pub phase1_us_max: u64,
    /// Time after which an unacknowledged Accept is resent.
    pub resend_us: u64,
    /// A leader steps down if slots are in flight and none of them is chosen for this long.
    pub stalled_us: u64,
}

impl Timing {
    /// The default preset, for machines on the same local network.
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

/// The minimum bandwidth to each peer that the timeouts assume: about 1 MB/s. At this rate, a 100
/// Mbit/s link is enough for a leader with eight followers.
const LINK_BYTES_PER_MS_MIN: usize = 1 << 10;

/// Returns the extra time that a message of `bytes` bytes may take to reach a peer. 0 for small
/// messages.
pub(crate) fn transmit_us(bytes: usize) -> u64 {
    rule!(LargeValuesTakeTime, (bytes / LINK_BYTES_PER_MS_MIN) as u64 * 1_000)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of slots in flight. Their values total at most `window_bytes`.
    pub window_slots: u64,
    pub window_bytes: usize,
    /// The approximate size of one `Chosen` message or one Promise chunk.
    pub chunk_bytes: usize,
}

impl Limits {
    /// True if a follower may deliver another chosen value to the event loop in the current call
    /// into the replica, having already delivered `values` values totaling `bytes` bytes.
    /// Delivering too many at once would delay its heartbeats. The limit is high enough for all the
    /// values that a leader can have in flight, and also for one full `Chosen` message.
    pub(crate) fn may_deliver_more(&self, values: usize, bytes: usize) -> bool {
        let is_window = values < 2 * self.window_slots as usize && bytes <= self.window_bytes;
        is_window || values * Value::CHOSEN_OVERHEAD_BYTES + bytes < 2 * self.chunk_bytes
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    pub id: NodeId,
    /// A random number that is generated each time the process starts. It is part of every batch
    /// id.
    pub incarnation: u64,
    /// The random seed for jitter and backoff.
    pub seed: u64,
    pub election: ElectionStrategy,
    pub timing: Timing,
    /// The lease length and clock drift from this node's settings file. They apply only while the
    /// cluster configuration has none. A length of 0 disables leases.
    pub lease_terms: LeaseTerms,
    /// If false, this node does not use leases, and as leader it confirms reads with a quorum
    /// round.
    pub takes_part_in_leases: bool,
    /// The newest state machine version that this binary supports.
    pub store_version_newest: u32,
    pub priority: u32,
    /// If true, this node transfers leadership when it becomes much slower than another voter.
    pub leave_slow_leader: bool,
    pub limits: Limits,
}

impl Settings {
    /// True if this node uses leases. The highest-id election strategy does not use them, because
    /// it often has two simultaneous leaders, and each would have to wait for the other's lease to
    /// expire.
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
