//! The store's resource limits. The leader writes them into each entry, and every node enforces
//! them when it applies that entry. All nodes therefore reject the same commands, even if their
//! settings differ.
//!
//! A request does not calculate its needs in advance. It runs with a [`Budget`], and is rolled back
//! if it exceeds a limit. `deploy/manual/limits.md` lists all limits.

use borsh::{BorshDeserialize, BorshSerialize};
use rules::rule;

use super::Store;
use super::execution::{Consumption, Outcome, Request, error};
use crate::budget::{Budget, Limit};
use crate::keyspace::SCRIPTS;
use crate::resp::longer_than;

/// Maximum length of a value in bytes, the same as in Redis.
const STRING_BYTES_MAX: usize = 512 << 20;
/// Maximum length of the reply to a read, because replies are built in memory (PITFALLS 42). The
/// limit applies to all replies of a transaction combined, because a short transaction can read a
/// long value many times.
const REPLY_BYTES_MAX: usize = 64 << 20;
/// Every write gets a work budget of at least this many steps, regardless of what earlier requests
/// in its log entry did.
pub(crate) const ORDINARY_STEPS: usize = 1 << 16;
/// A request that uses this many budget steps delays other clients by about 0.1 s.
pub(crate) const BRIEF_STEPS: usize = 1 << 22;

/// The limits for the requests in one entry. For `data_bytes_max` and `value_bytes_max`, 0 means no
/// limit. For the other fields, 0 means the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct Limits {
    /// Upper limit for [`Store::memory_bytes`].
    pub data_bytes_max: u64,
    /// Maximum length to which a command may extend a value. Without it, a client could build a
    /// huge value from many short commands, and every later write to that value would delay all
    /// clients.
    pub value_bytes_max: u64,
    /// The work budget for one request, in steps.
    pub steps_max: u64,
    /// The memory that a request may use while it runs, even if the data has reached its limit.
    pub working_bytes: u64,
}

impl Store {
    /// Sets the resource limits for subsequent commands. They are not part of the state, because
    /// each entry carries its own.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Calls `change` as if there were no limit for the data.
    pub(crate) fn without_data_limit<T>(&mut self, change: impl FnOnce(&mut Store) -> T) -> T {
        let data_bytes_max = std::mem::take(&mut self.limits.data_bytes_max);
        let result = change(self);
        self.limits.data_bytes_max = data_bytes_max;
        result
    }

    /// Returns an error if a value may not grow to this length.
    pub(crate) fn check_length(&self, length: usize) -> Outcome {
        match self.limits.value_bytes_max as usize {
            _ if length > STRING_BYTES_MAX => {
                Err(error("ERR string exceeds maximum allowed size (proto-max-bulk-len)"))
            }
            max if max != 0 && length > max => Err(Limit::Size.into()),
            _ => Ok(()),
        }
    }

    /// Returns the maximum length of a reply: a quarter of the data limit, clamped between 16 MiB
    /// and [`REPLY_BYTES_MAX`], or twice the value limit if that is larger.
    pub fn reply_bytes_max(&self) -> usize {
        /// Leaves room for the RESP header of a maximum-length value.
        const HEADER_BYTES: usize = 4 << 10;
        let Limits { data_bytes_max, value_bytes_max, .. } = self.limits;
        let share = if data_bytes_max == 0 { u64::MAX } else { data_bytes_max / 4 };
        let value_bytes = STRING_BYTES_MAX.min(value_bytes_max as usize);
        (share as usize).clamp(16 << 20, REPLY_BYTES_MAX).max(2 * value_bytes) + HEADER_BYTES
    }

    pub(crate) fn steps_max(&self) -> usize {
        match self.limits.steps_max {
            0 => config::STEPS_MAX_DEFAULT as usize,
            steps => steps as usize,
        }
    }

    pub(crate) fn working_bytes(&self) -> usize {
        match self.limits.working_bytes {
            0 => 64 << 20,
            bytes => bytes as usize,
        }
    }

    /// Returns how much the data may still grow.
    pub fn free_bytes(&self) -> usize {
        match self.limits.data_bytes_max as usize {
            0 => usize::MAX,
            data_bytes_max => data_bytes_max.saturating_sub(self.memory_bytes()),
        }
    }

    /// Returns the unused part of the data limit, or 0 if there is no limit.
    pub fn unused_bytes(&self) -> usize {
        (self.limits.data_bytes_max as usize).saturating_sub(self.memory_bytes())
    }

    pub(crate) fn data_bytes_max(&self) -> u64 {
        self.limits.data_bytes_max
    }

    /// Returns a copy of the store for a background thread. Once `cancel` is set, requests on the
    /// copy abort as if they had exhausted their work budget.
    pub fn cancellable_copy(&self, cancel: &lua::Cancel) -> Store {
        Store { cancel: Some(cancel.clone()), ..self.clone() }
    }

    /// Returns the budget for a read. Unlike a write, a read gets only the working memory and none
    /// of the unused data limit, because writes may fill the store while a long read is running.
    pub(crate) fn budget_for_read(&self, steps_max: usize) -> Budget {
        Budget::new(steps_max.min(self.steps_max()), self.working_bytes())
            .cancelled_by(self.cancel.clone())
    }

    pub(crate) fn budget_for_write(&self, steps_max: usize) -> Budget {
        Budget::new(steps_max, self.free_bytes().saturating_add(self.working_bytes()))
            .cancelled_by(self.cancel.clone())
    }

    /// Returns a write's work budget, in steps. Each request that exhausts its budget divides the
    /// limit for later requests in the same entry by eight, so many non-terminating scripts take
    /// little longer than one. A request that stays within its limit does not affect the others.
    pub(crate) fn steps_for_write(&self) -> usize {
        let exhausted_count = rule!(EndlessRequestsShareSteps, self.exhausted_count);
        let share = self.steps_max() / 8_usize.saturating_pow(exhausted_count);
        share.max(ORDINARY_STEPS).min(self.steps_max())
    }

    /// Returns the work budget, in steps, for a write that has had no dry run. A write that exceeds
    /// it is postponed. Earlier postponed requests in the same entry shrink the budget, as in
    /// [`Store::steps_for_write`]. Each request byte adds one step, so that a long `MSET` is not
    /// postponed.
    pub(crate) fn steps_before_postponing(&self, request_bytes: usize) -> usize {
        let postponed_count = rule!(PostponedRequestsShareSteps, self.postponed_count);
        let share = BRIEF_STEPS.min(self.steps_max() / 8) / 8_usize.saturating_pow(postponed_count);
        share.max(ORDINARY_STEPS) + request_bytes
    }

    /// Calls `change`, and rolls back all its changes if it returns an error. Calls can be nested.
    pub(crate) fn atomically<T>(
        &mut self,
        change: impl FnOnce(&mut Store) -> Outcome<T>,
    ) -> Outcome<T> {
        let is_outermost = !self.keyspace.is_recording_changes();
        let earlier_count = self.keyspace.begin_changes();
        let event_flags = self.events.flags;
        let outcome = change(self);
        if outcome.is_err() {
            self.events.flags = event_flags;
            self.keyspace.undo_changes(earlier_count);
        }
        if is_outermost {
            self.keyspace.commit_changes();
        }
        outcome
    }

    /// The data's memory usage, excluding cached script sources, which have their own allowance
    /// above the data limit.
    pub(crate) fn bytes_without_scripts(&self) -> usize {
        self.memory_bytes() - self.keyspace.database(SCRIPTS).memory_bytes()
    }

    /// Rejects a request that grew the data beyond its limit. A request that dequeues a job may
    /// exceed the limit by 1/16, and a request that deletes data by 1/32. Workers need this
    /// *reserve* to drain a full store, for example to write a job's lock.
    pub(crate) fn check_growth(&self, request: &Request<'_>, bytes_before: usize) -> Outcome {
        let data_bytes_max = self.limits.data_bytes_max as usize;
        if data_bytes_max == 0 || !request.has_added.get() {
            return Ok(());
        }
        let reserve_bytes = match request.consumption.get() {
            Consumption::None => 0,
            Consumption::Deletes => data_bytes_max / 32,
            Consumption::Takes => data_bytes_max / 16,
        };
        let exceeds_limit = self.memory_bytes().saturating_sub(reserve_bytes) > data_bytes_max;
        if exceeds_limit && self.bytes_without_scripts() > bytes_before {
            return Err(Limit::Data.into());
        }
        Ok(())
    }

    /// Returns the error reply for a request that was aborted by `limit`.
    pub fn limit_error(&self, limit: Limit) -> String {
        const BECAUSE: &str = "the request was not executed, because";
        match limit {
            // The first sentence matches Redis, because client libraries recognize it.
            Limit::Data => {
                "OOM command not allowed when used memory > 'maxmemory'. Delete keys, or \
                 give all nodes more memory (setting store_bytes_max)"
                    .to_owned()
            }
            Limit::Disk => "OOM the disks of the leader or of too many followers are full: the \
                 command was not executed. Delete keys, or free disk space on these nodes"
                .to_owned(),
            Limit::Memory => format!(
                "OOM {BECAUSE} it needs too much working memory: do less at once, or give all nodes \
                 more memory (setting store_bytes_max)"
            ),
            Limit::Steps => format!(
                "ERR {BECAUSE} it ran too long: do less at once, or allow more than {} steps \
                 (setting steps_max)",
                self.steps_max()
            ),
            Limit::Busy => format!(
                "BUSY {BECAUSE} a request before it ran too long (setting steps_max): send it again"
            ),
            Limit::Size => format!(
                "ERR string exceeds maximum allowed size: it would be {}",
                longer_than(self.limits.value_bytes_max as usize)
            ),
            Limit::Reply => format!(
                "ERR {BECAUSE} its reply would have more than {} bytes (setting command_bytes_max): \
                 read less at once, for example with a scan",
                self.reply_bytes_max()
            ),
            Limit::Script => format!("ERR {BECAUSE} its script is too large to compile: split it"),
        }
    }
}
