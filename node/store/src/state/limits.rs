//! The limits for the data. The leader writes them into each entry, and all nodes check them when
//! they apply the entry. So all nodes refuse the same commands, even if their settings differ.
//!
//! A command does not compute in advance how much data it adds. It is executed, and its changes are
//! undone if the data exceeds the limit.

use borsh::{BorshDeserialize, BorshSerialize};

use super::Store;
use super::execution::{Outcome, Stop};
use crate::resp::{Reply, longer_than};

/// Maximum length of a value in bytes. It is the same as in Redis.
const STRING_BYTES_MAX: usize = 512 << 20;
/// Maximum length of the reply to a read, because a reply is built in memory (PITFALLS 42). All replies
/// of a transaction count together: a short transaction can read a long value many times.
const REPLY_BYTES_MAX: usize = 64 << 20;

/// In both fields, 0 means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct Limits {
    /// Maximum of [`Store::memory_bytes`].
    pub data_bytes_max: u64,
    /// Maximum length to which a command may extend a value. Otherwise a client could create a huge
    /// value with many short commands, and each later write to it would delay all clients.
    pub value_bytes_max: u64,
}

/// A command or transaction would exceed [`Limits::data_bytes_max`]. It has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryIsFull;

impl MemoryIsFull {
    /// The error text of Redis.
    pub const TEXT: &'static str = "OOM command not allowed when used memory > 'maxmemory'.";
}

impl Store {
    /// Sets the limits for the next commands. They are not a part of the state, because each entry
    /// has its own.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Returns an error if a value must not be extended to this length.
    pub(crate) fn check_length(&self, length: usize) -> Result<(), Reply> {
        let text = "ERR string exceeds maximum allowed size";
        match self.limits.value_bytes_max as usize {
            _ if length > STRING_BYTES_MAX => {
                Err(Reply::error(format!("{text} (proto-max-bulk-len)")))
            }
            max if max != 0 && length > max => {
                Err(Reply::error(format!("{text}: it would be {}", longer_than(max))))
            }
            _ => Ok(()),
        }
    }

    /// Like [`REPLY_BYTES_MAX`], but lower if a member has little memory: a quarter of the limit for
    /// data, and at least 16 MiB.
    pub fn reply_bytes_max(&self) -> usize {
        /// A value of the maximum length also needs its header.
        const HEADER_BYTES: usize = 4 << 10;
        let Limits { data_bytes_max, value_bytes_max } = self.limits;
        let share = if data_bytes_max == 0 { u64::MAX } else { data_bytes_max / 4 };
        (share.max(value_bytes_max) as usize).clamp(16 << 20, REPLY_BYTES_MAX) + HEADER_BYTES
    }

    /// The memory that a script may allocate. It follows the smallest member, because every node runs
    /// the script. With its commands and replies, a script needs up to four times as much.
    pub(crate) fn script_bytes_max(&self) -> usize {
        /// Small changes of the limit for data do not change the result.
        const UNIT_BYTES: usize = 1 << 20;
        (self.reply_bytes_max() / UNIT_BYTES * UNIT_BYTES).min(lua::MEMORY_BYTES)
    }

    /// Calls `change`, and undoes all its changes if it returns an error. Calls can be nested.
    pub(crate) fn atomically<T>(
        &mut self,
        change: impl FnOnce(&mut Store) -> Outcome<T>,
    ) -> Outcome<T> {
        let is_outermost = !self.keyspace.records_changes();
        let earlier_count = self.keyspace.begin_changes();
        let last_session_id = self.last_session_id;
        let event_flags = self.events.flags;
        let outcome = change(self);
        if outcome.is_err() {
            self.last_session_id = last_session_id;
            self.events.flags = event_flags;
            self.keyspace.undo_changes(earlier_count);
        }
        if is_outermost {
            self.keyspace.keep_changes();
        }
        outcome
    }

    /// Whether the data exceeds its limit by more than a sixteenth. This *reserve* is for commands that
    /// help to empty a full store, but first need some memory.
    pub(crate) fn exceeds_reserve(&self) -> bool {
        let bytes_max = self.limits.data_bytes_max;
        bytes_max != 0 && (self.memory_bytes() as u64).saturating_sub(bytes_max) > bytes_max / 16
    }

    /// Returns an error if the changes in the outermost [`Store::atomically`] need more memory, and
    /// exceed the limit. Old values count too, because they stay in memory until its end. A command
    /// that makes many changes can call this function to stop early.
    pub(crate) fn check_memory(&self) -> Outcome {
        let bytes_max = self.limits.data_bytes_max;
        match self.keyspace.grown_to_bytes() {
            Some(bytes) if bytes_max != 0 && bytes as u64 > bytes_max => Err(Stop::MemoryIsFull),
            _ => Ok(()),
        }
    }
}
