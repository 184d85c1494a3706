//! The cluster's data: strings and collections, indexed by key. Only log entries modify it.
//!
//! Commands read through a [`View`] and write through a [`Db`]. A command's effect depends only on
//! the state and the log entry, so all nodes that have applied the same log have the same
//! [`Store::state_hash`].
//!
//! **Copies.** Cloning the store is cheap, because the clone shares all records with the original
//! (`keyspace/tree.rs`). Snapshots and long reads run on such a copy, on a background thread. While
//! the copy exists, it retains the old values of modified keys in memory
//! ([`StoreStats::retained_by_copy_bytes`]).
//!
//! **Time.** *Log time* is the highest timestamp in the log so far. A key expires when log time
//! reaches its deadline, although its memory may be freed later (`state/expired.rs`). Hash fields
//! expire the same way, and a hash is deleted when its last field expires.
//!
//! Reads do not go through the log. They use the leader's clock, which is ahead of log time. If the
//! reply depends on a key that has expired by that clock but not yet by log time, the read returns
//! [`PastDeadline`].
//!
//! **The store version** determines how log entries are applied. It is set by the configuration in
//! the log, so that nodes running different releases compute the same state.

mod events;
mod execution;
mod expired;
mod limits;
mod long_writes;
mod read;
mod sessions;
mod snapshot;
pub(crate) mod subscribers;
mod users;
mod write;

pub(crate) use events::Class;
pub use events::EventFlags;
pub(crate) use execution::{Consumption, Execution, Outcome, Request, Stop, error};
pub use limits::Limits;
pub(crate) use limits::{BRIEF_STEPS, ORDINARY_STEPS};
pub use long_writes::{Part, PartOutcome};
pub(crate) use read::View;
pub(crate) use sessions::PutBackClaim;
pub use sessions::{CHUNK_LIMITS, ChunkLimits, Settled, TooManySessions};
pub use snapshot::{LoadError, Loader, SnapshotHead, UserReplacement};
pub use users::{Digest, User, UserChange, UserId, Users, UsersError, UsersRequest};
pub(crate) use write::Db;

use std::sync::Arc;

use rules::rule;
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128};

use self::events::Events;
use self::long_writes::LongWrites;
use self::sessions::Sessions;
use crate::keyspace::{
    AuditedChanges, DATABASES, Database, ENTRY_BYTES, ExpiresAt, KeyId, KeyList, Keyspace,
    Publication, Recording, Secret, USERS,
};
use crate::resp::Command;

/// The newest store version that this binary supports (DESIGN §3, "Determinism"). Increment it when
/// adding a command, changing how entries are applied, or changing a constant that affects the
/// result, such as `KEYS_PER_MS`. Code that applies entries must use [`Store::version`], never this
/// constant, because an entry keeps the behavior of the version that was active when it was chosen.
pub const STORE_VERSION_NEWEST: u32 = 5;
/// The first store version. Every release applies all versions, so that any old log can be replayed.
pub const STORE_VERSION_OLDEST: u32 = 1;

/// The slot, time and random seed of the log entry that is being applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applying {
    pub slot: u64,
    /// The log time at this entry: the highest timestamp up to and including it.
    pub time_ms: u64,
    /// The random seed. It is part of the entry, so it is the same on every node.
    pub seed: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    /// The current time according to the leader's clock.
    pub clock_ms: u64,
    pub seed: u64,
}

/// The user who sent a request, and the selected database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    pub user_id: UserId,
    pub db: u8,
}

impl Sender {
    /// For tests and tools: a client with full permissions, in database 0.
    pub const OPEN: Sender = Sender { user_id: UserId::OPEN, db: 0 };
}

/// A read depends on a key that has expired by the leader's clock, but not yet by log time. The
/// leader must advance log time by proposing a time mark (an entry without commands). Retry the
/// read once log time has passed the key's deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PastDeadline;

/// Why a read did not complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unfinished {
    /// See [`PastDeadline`].
    PastDeadline,
    /// The read exceeded its work budget.
    OutOfSteps,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct StoreStats {
    /// Number of keys, including expired keys that are still in memory.
    pub keys: usize,
    pub expiring: usize,
    /// The number of hash fields that have a deadline.
    pub expiring_fields: usize,
    pub users: usize,
    pub memory_bytes: usize,
    /// The part of `memory_bytes` that is used by tree nodes.
    tree_bytes: u64,
    change_count: u64,
    retained_by_copies_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct DatabaseStats {
    pub keys: usize,
    /// The number of keys with a deadline, and an estimate of their average TTL.
    pub expiring: usize,
    pub mean_ttl_ms: u64,
    /// The number of hashes with at least one field deadline.
    pub expiring_hashes: usize,
}

/// The number of Lua scripts, libraries and functions in the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptCounts {
    /// The scripts cached by `SCRIPT LOAD` and `EVAL`.
    pub scripts: usize,
    pub libraries: usize,
    pub functions: usize,
    /// Memory that all of them use. It is part of the store's memory.
    pub memory_bytes: usize,
}

impl StoreStats {
    /// Returns an upper estimate of the memory that is retained only by a copy of the store. `self`
    /// holds the store's current statistics, and `copy` holds the copy's.
    pub fn retained_by_copy_bytes(&self, copy: &StoreStats) -> u64 {
        /// The memory that copy-on-write duplicates per change: one leaf of records, and possibly
        /// one leaf of deadlines. Branch nodes are too few to matter.
        const LEAF_BYTES: u64 = 8 << 10;
        let leaves = self.change_count.saturating_sub(copy.change_count) * LEAF_BYTES;
        let values = self.retained_by_copies_bytes.saturating_sub(copy.retained_by_copies_bytes);
        (leaves.min(copy.tree_bytes) + values).min(copy.memory_bytes as u64)
    }
}

#[derive(Clone, Default)]
pub struct Store {
    pub(crate) keyspace: Keyspace,
    time_ms: u64,
    /// Wall time minus log time. It changes after a period without a leader, and as clocks drift or
    /// are adjusted.
    wall_offset_ms: i64,
    /// The store version, which determines how log entries are applied. 0 until it is set.
    version: u32,
    /// The limits from the log entry being applied.
    limits: Limits,
    /// The number of commands applied so far in this entry. Used to derive a distinct random seed
    /// for each command.
    command_count: u64,
    /// The number of requests in the current log entry that exhausted their work budget.
    pub(crate) exhausted_count: u32,
    /// The number of requests in the current log entry that were postponed until after a dry run.
    pub(crate) postponed_count: u32,
    /// `None` except in a [`Store::cancellable_copy`].
    cancel: Option<lua::Cancel>,
    /// See [`Store::take_expired_count`]. Not part of the replicated state.
    expired_count: u64,
    /// Like `expired_count`, for hash fields.
    expired_field_count: u64,
    /// For each queue that the metrics watch, whether a client has taken an element since they last
    /// looked. Not part of the replicated state.
    pub(crate) consumed_queues: std::collections::BTreeMap<crate::KeyId, bool>,
    events: Events,
    long_writes: LongWrites,
    sessions: Sessions,
    users: Arc<Users>,
}

impl Store {
    pub fn new() -> Store {
        Store::default()
    }

    pub fn stats(&self) -> StoreStats {
        let Keyspace { change_count, retained_by_copies_bytes, .. } = self.keyspace;
        let (mut keys, mut expiring, mut entry_count) = (0, 0, 0);
        let mut expiring_fields = 0;
        for db in self.keyspace.used_below(DATABASES) {
            let database = self.keyspace.database(db);
            keys += database.table.len();
            expiring += database.deadlines.len();
            expiring_fields += database.expiring_fields;
            entry_count += database.table.totals().entry_count + database.field_deadlines.len();
        }
        let tree_bytes = ((entry_count + expiring) * ENTRY_BYTES) as u64;
        let memory_bytes = self.memory_bytes();
        StoreStats {
            keys,
            expiring,
            expiring_fields,
            users: self.users.iter().len(),
            memory_bytes,
            tree_bytes,
            change_count,
            retained_by_copies_bytes,
        }
    }

    pub fn database_stats(&self) -> Vec<DatabaseStats> {
        let stats = |database: &Database| DatabaseStats {
            keys: database.table.len(),
            expiring: database.deadlines.len(),
            expiring_hashes: database.expiring_hashes,
            mean_ttl_ms: database.deadlines.mean_ttl_ms(self.time_ms, self.wall_offset_ms),
        };
        self.keyspace.visible_databases().iter().map(stats).collect()
    }

    /// Sets what [`Store::take_changed_keys`] reports about future changes.
    pub fn record_changed_keys(&mut self, recording: Recording) {
        self.keyspace.effects.recording = recording;
    }

    /// Returns the keys modified since the last call, or `None` if recording is off.
    pub fn take_changed_keys(&mut self) -> Option<KeyList> {
        let effects = &mut self.keyspace.effects;
        (effects.recording != Recording::Nothing).then(|| std::mem::take(&mut effects.changed))
    }

    /// Returns a number that grows with every change to the data and with every published message.
    /// Not part of the replicated state.
    pub fn effect_count(&self) -> u64 {
        self.keyspace.effects.count
    }

    /// For a replay of the history: returns what happened to the keys since the last call. The
    /// first call starts the recording.
    pub fn take_audit(&mut self) -> AuditedChanges<'_> {
        self.keyspace.take_audit(self.time_ms, self.wall_offset_ms)
    }

    /// Whether [`Store::take_audit`] would return any change.
    pub fn has_audited_changes(&self) -> bool {
        self.keyspace.audit.as_ref().is_some_and(|audit| !audit.is_empty())
    }

    /// Whether a key was modified after log slot `slot`. May return a false positive, because
    /// several keys share each bucket of the `WATCH` table.
    pub fn may_have_changed_after(&self, key: KeyId, slot: u64) -> bool {
        self.keyspace.last_change(key) > slot
    }

    /// Returns the messages published since the last call, in order.
    pub fn take_messages(&mut self) -> Vec<Publication> {
        std::mem::take(&mut self.keyspace.effects.messages)
    }

    /// Returns whether keyspace events were dropped since the last call because there were too
    /// many.
    pub fn take_has_lost_events(&mut self) -> bool {
        std::mem::take(&mut self.keyspace.effects.has_lost_events)
    }

    /// Like [`Store::take_has_lost_events`], for messages without subscribers.
    pub fn take_has_lost_unmatched(&mut self) -> bool {
        std::mem::take(&mut self.keyspace.effects.has_lost_unmatched)
    }

    /// Returns how many expired keys were removed since the last call.
    pub fn take_expired_count(&mut self) -> u64 {
        std::mem::take(&mut self.expired_count)
    }

    /// Like [`Store::take_expired_count`], for hash fields.
    pub fn take_expired_field_count(&mut self) -> u64 {
        std::mem::take(&mut self.expired_field_count)
    }

    /// The store version for the next log entry. Defaults to the oldest supported version, but a
    /// node always sets it.
    pub fn version(&self) -> u32 {
        if self.version == 0 { STORE_VERSION_OLDEST } else { self.version }
    }

    /// Sets the store version for subsequent entries.
    pub fn set_version(&mut self, version: u32) {
        self.version = version;
        self.keyspace.key_versions.set_store_version(version);
    }

    /// Log time: the highest timestamp in the log so far.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    pub fn wall_offset_ms(&self) -> i64 {
        self.wall_offset_ms
    }

    /// Sets the clock offset (wall time minus log time). A decrease is ignored while expired keys
    /// are still in memory, because it could make them unexpired again. Every entry carries the
    /// offset, so a later entry eventually applies the decrease.
    pub fn set_wall_offset_ms(&mut self, wall_offset_ms: i64) {
        if wall_offset_ms >= self.wall_offset_ms
            || !rule!(ExpiredKeyNeverReturns, self.has_expired_keys())
        {
            self.wall_offset_ms = wall_offset_ms;
        }
    }

    /// Adopts another store's time, version and hash secret, without removing expired keys.
    pub(crate) fn follow(&mut self, other: &Store) {
        (self.time_ms, self.wall_offset_ms) = (other.time_ms, other.wall_offset_ms);
        (self.version, self.keyspace.secret) = (other.version, other.keyspace.secret);
    }

    pub(crate) fn has_expired(&self, expires: ExpiresAt) -> bool {
        expires.has_passed(self.time_ms, self.wall_offset_ms)
    }

    /// Returns the earliest deadline of any key or field. At that time, the leader should propose a
    /// time mark (a log entry without commands), and keep doing so until all expired keys are
    /// removed.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let first = |db| self.keyspace.database(db).first_deadline_ms(self.wall_offset_ms);
        self.keyspace.used_below(DATABASES).filter_map(first).min()
    }

    /// Whether there are too many keys to fit in the CPU cache, so that [`Store::prefetch`] saves
    /// time.
    pub fn benefits_from_prefetch(&self) -> bool {
        self.len() > 50_000
    }

    /// Prefetches the records for a batch of upcoming commands into the CPU cache. Otherwise each
    /// command would stall on several cache misses. This is only a hint: it assumes that the first
    /// argument is the key, and considers only the first command's database.
    pub fn prefetch<'c>(&self, commands: impl Iterator<Item = (u8, Command<'c>)>) {
        let mut commands = commands.peekable();
        if let Some(&(db @ ..DATABASES, _)) = commands.peek() {
            self.keyspace.prefetch(db, commands.filter_map(|(_, command)| command.words().nth(1)));
        }
    }

    /// For tests: returns the string value of a key in database 0, even if it has expired. Returns
    /// an empty string if the key does not hold a string.
    pub fn peek(&self, key: &[u8]) -> &[u8] {
        let string = self.keyspace.find(0, key).and_then(|record| record.string().ok());
        string.map_or(b"", |parts| parts.value)
    }

    /// The number of keys in all databases, including expired keys that are still in memory.
    pub fn len(&self) -> usize {
        self.keyspace.visible_databases().iter().map(|database| database.table.len()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn memory_bytes(&self) -> usize {
        self.keyspace.memory_bytes()
    }

    /// Returns a hash of the entire state. This is fast, because it combines sums that every write
    /// updates incrementally.
    pub fn state_hash(&self) -> u128 {
        let keyspace = &self.keyspace;
        let sum = |db: usize| keyspace.database(db as u8).table.totals().state_hash;
        let data: [u128; USERS as usize + 1] = std::array::from_fn(sum);
        let sums = (data, keyspace.key_versions.sum());
        let numbers = (keyspace.secret.0, self.time_ms, self.wall_offset_ms);
        xxh3_128(
            &borsh::to_vec(&(sums, numbers, self.version()))
                .expect("serializing integers cannot fail"),
        ) ^ self.long_writes.state_hash()
            ^ self.sessions.state_hash()
    }

    /// Starts applying a log entry. An entry without commands is called a *time mark*.
    pub fn mark_time(&mut self, applying: Applying) {
        self.advance(applying);
        self.remove_expired(expired::KEYS_PER_ENTRY);
        self.long_writes.drop_abandoned(self.time_ms);
    }

    /// Prepares the store for the next command in a log entry. Returns the command's random seed.
    pub(crate) fn begin_command(&mut self, applying: Applying) -> u64 {
        self.advance(applying);
        self.command_count += 1;
        self.command_seed(applying)
    }

    /// Returns the random seed of the command that has begun last.
    pub(crate) fn command_seed(&self, applying: Applying) -> u64 {
        xxh3_64_with_seed(&self.command_count.to_le_bytes(), applying.seed)
    }

    /// Returns the time and the seed for a read inside a log entry, so that its reply is identical
    /// on all nodes.
    pub(crate) fn begin_logged_read(&mut self, applying: Applying) -> Reading {
        Reading { seed: self.begin_command(applying), clock_ms: self.time_ms }
    }

    /// Advances log time to a new entry's timestamp, and removes some expired keys.
    fn advance(&mut self, applying: Applying) {
        // The first log entry provides the hash secret, before any key exists.
        if self.keyspace.secret == Secret::default() {
            self.keyspace.secret = Secret(applying.seed.max(1));
        }
        if self.keyspace.key_versions.slot != applying.slot {
            self.keyspace.key_versions.slot = applying.slot;
            self.command_count = 0;
            self.exhausted_count = 0;
            self.postponed_count = 0;
            self.events.entry_steps = 0;
        }
        self.events.command_bytes = 0;
        self.events.unmatched_bytes = 0;
        self.advance_time(applying.time_ms);
    }
}

#[cfg(test)]
mod fuzz_tests;
#[cfg(test)]
mod tests;
