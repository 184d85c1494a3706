//! The tuning settings of a node, which come from a preset (a named set of settings).
//! `presets/default.toml` documents each key.

use std::ops::RangeInclusive;

use serde::Serialize;

use crate::reader::{Section, set, settings};
use crate::words;

const MINUTE_MS: i128 = 60_000;
/// The maximum value of `lease_ms`.
pub const LEASE_MS_MAX: u64 = 10_000;
pub(crate) const LEASE_MS: RangeInclusive<i128> = 10..=LEASE_MS_MAX as i128;
pub(crate) const DRIFT_PERCENT: RangeInclusive<i128> = 1..=50;
pub const STEPS_MAX_DEFAULT: u64 = 400_000_000;
const HISTORY_HOURS_DEFAULT: u64 = 24;

fn is_default_history(hours: &u64) -> bool {
    *hours == HISTORY_HOURS_DEFAULT
}

settings!(Behaviour {
    election: Election = Election::Ballot, word();
    heartbeat_ms: u64 = 25, integer(5..=MINUTE_MS);
    silence_ms: u64 = 150, integer(10..=10 * MINUTE_MS);
    silence_jitter_ms: u64 = 50, integer(0..=10 * MINUTE_MS);
    takeover_rank_ms: u64 = 10, integer(0..=MINUTE_MS);
    phase1_ms: u64 = 200, integer(10..=10 * MINUTE_MS);
    phase1_max_ms: u64 = 1_000, integer(10..=10 * MINUTE_MS);
    resend_ms: u64 = 200, integer(5..=MINUTE_MS);
    stalled_ms: u64 = 500, integer(50..=10 * MINUTE_MS);
    priority: u32 = 0, integer(0..=1_000_000);
    leave_slow_leader: bool = true, boolean();
    reads: Reads = Reads::Quorum, word();
    lease_ms: u64 = 100, integer(LEASE_MS);
    drift_percent: u32 = 20, integer(DRIFT_PERCENT);
    window_slots: u64 = 256, integer(1..=65_536);
    /// Maximum number of request batches in flight per node.
    window_batches: u64 = 4, integer(1..=4_096);
    window_bytes: u64 = 16 << 20, integer(64 << 10..=1 << 30);
    /// How long a client command waits for a leader before the node replies `-CLUSTERDOWN`.
    hold_ms: u64 = 5_000, integer(0..=MINUTE_MS);
    /// True if a follower redirects its clients to the leader with `-MOVED` instead of serving
    /// them.
    redirect: bool = false, boolean();
    /// Maximum size of a value, command or transaction. If 0, the node derives the limit from the
    /// machine's memory.
    command_bytes_max: u64 = 0, integer(0..=512 << 20);
    connections_max: u64 = 20_000, integer(1..=1_000_000);
    /// Memory limit for all client connections combined. If 0, the node derives the limit from the
    /// machine's memory.
    clients_bytes_max: u64 = 0, integer(0..=1 << 50);
    /// Memory limit for the stored data. Above it, the leader rejects writes that increase the data
    /// size. If 0, the node derives the limit from the machine's memory.
    store_bytes_max: u64 = 0, integer(0..=1 << 50);
    /// Maximum work for one command, transaction or script, in steps (a deterministic unit of work,
    /// such as four Lua instructions).
    steps_max: u64 = STEPS_MAX_DEFAULT, integer(1_000..=1 << 40);
    /// A node takes a snapshot when its journal has grown by this much since the last snapshot.
    snapshot_every_bytes: u64 = 256 << 20, integer(1 << 20..=1 << 40);
    segment_bytes: u64 = 64 << 20, integer(64 << 10..=1 << 30);
    /// How far back `paxosctl history` should reach. Omitted from `node.toml` while it has its
    /// default, so that the previous release can use the file.
    #[serde(skip_serializing_if = "is_default_history")]
    history_hours: u64 = HISTORY_HOURS_DEFAULT, integer(0..=24 * 366);
    /// True if tests may inject faults into this node through its admin socket.
    chaos: bool = false, boolean();
});

impl Behaviour {
    /// Returns `command_bytes_max`. If that is 0 (derived from the machine's memory), returns the
    /// lowest value that a node would derive.
    pub fn command_bytes(&self) -> u64 {
        if self.command_bytes_max == 0 { 8 << 20 } else { self.command_bytes_max }
    }
}

/// How the leader confirms that it is still the leader before it serves a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reads {
    /// The leader relies on its lease, and falls back to a quorum check while it has no valid
    /// lease.
    Lease,
    Quorum,
}

words!(Reads { Lease = "lease", Quorum = "quorum" });

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Election {
    Ballot,
    HighestId,
}

words!(Election { Ballot = "ballot", HighestId = "highest-id" });

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reader::Findings;
    use crate::spanned;

    #[test]
    fn each_preset_key_sets_its_own_field() {
        let table = |behaviour| toml::Table::try_from(behaviour).unwrap();
        let default = table(Behaviour::default());
        let numbers = default.iter().filter_map(|(key, value)| Some((key, value.as_integer()?)));
        for (key, number) in numbers {
            let root = spanned::parse(&format!("{key} = {}", number + 1)).unwrap();
            let findings = Findings::default();
            let read = Section::read("it", &root, &findings, Behaviour::read).unwrap();
            let mut expected = default.clone();
            expected.insert(key.clone(), (number + 1).into());
            assert_eq!(table(read), expected);
        }
    }
}
