//! The limits for the data. The leader writes them into each entry, and all nodes check them when
//! they apply the entry. So all nodes refuse the same commands, even if their settings differ.
//!
//! A command does not compute in advance how much data it adds. It is executed, and its changes are
//! undone if the data exceeds the limit.

use borsh::{BorshDeserialize, BorshSerialize};
use std::sync::Arc;

use super::Store;
use crate::resp::{Reply, longer_than};

/// Maximum length of a value in bytes. It is the same as in Redis.
pub(crate) const STRING_BYTES_MAX: usize = 512 << 20;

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

    /// Calls `change`, and undoes all its changes if they exceed the memory limit. Inside another
    /// call of this function, only returns the error: the outer call undoes everything.
    pub(crate) fn within_limit<T>(
        &mut self,
        change: impl FnOnce(&mut Store) -> Result<T, MemoryIsFull>,
    ) -> Result<T, MemoryIsFull> {
        let checked = |store: &mut Store| {
            change(store).and_then(|value| store.check_memory().map(|()| value))
        };
        if self.keyspace.undo.is_active() {
            return checked(self);
        }
        let sessions = Arc::clone(&self.sessions);
        self.keyspace.begin_changes();
        let result = checked(self);
        if result.is_ok() {
            self.keyspace.keep_changes();
        } else {
            self.keyspace.undo_changes();
            self.sessions = sessions;
        }
        result
    }

    /// Returns an error if the changes since the start of [`Store::within_limit`] need more memory,
    /// and exceed the limit. Old values count too, because they stay in memory until its end. A
    /// command that makes many changes can call this function to stop early.
    pub(crate) fn check_memory(&self) -> Result<(), MemoryIsFull> {
        let bytes_max = self.limits.data_bytes_max;
        match self.keyspace.grown_to_bytes() {
            Some(bytes) if bytes_max != 0 && bytes as u64 > bytes_max => Err(MemoryIsFull),
            _ => Ok(()),
        }
    }
}
