//! The `SLOWLOG`: the most recent commands that were slow to execute.

use std::collections::VecDeque;

use crate::resp::CommandBuf;

/// Maximum total size of the logged arguments. Beyond it, the oldest entries are evicted, which
/// keeps the `SLOWLOG GET` reply short.
const BYTES_MAX: usize = 256 << 10;

pub(crate) struct SlowLog {
    /// The newest entry comes first.
    entries: VecDeque<SlowEntry>,
    bytes: usize,
    /// The number of entries added since the process started.
    pushed_count: u64,
    /// The `slowlog-log-slower-than` parameter. A negative value disables the slow log.
    pub(crate) slower_than_us: i64,
    /// The `slowlog-max-len` parameter.
    len_max: usize,
}

pub(crate) struct SlowEntry {
    pub(crate) unix_ms: u64,
    pub(crate) took_us: u64,
    pub(crate) words: CommandBuf,
    /// The client's address and name.
    pub(crate) address: String,
    pub(crate) name: String,
}

/// The same defaults as in Redis.
impl Default for SlowLog {
    fn default() -> SlowLog {
        SlowLog {
            entries: VecDeque::new(),
            bytes: 0,
            pushed_count: 0,
            slower_than_us: 10_000,
            len_max: 128,
        }
    }
}

impl SlowLog {
    /// The maximum allowed value of `slowlog-max-len`.
    pub(crate) const LEN_MAX: usize = 1_024;

    pub(super) fn threshold_us(&self) -> u64 {
        u64::try_from(self.slower_than_us).unwrap_or(u64::MAX)
    }

    pub(super) fn push(&mut self, entry: SlowEntry) {
        self.pushed_count += 1;
        self.bytes += entry.words.memory_bytes();
        self.entries.push_front(entry);
        self.trim(self.len_max);
    }

    fn trim(&mut self, len_max: usize) {
        while (self.entries.len() > len_max || self.bytes > BYTES_MAX)
            && let Some(oldest) = self.entries.pop_back()
        {
            self.bytes -= oldest.words.memory_bytes();
        }
    }

    /// Returns the entries with their ids, newest first.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (u64, &SlowEntry)> {
        (0..self.pushed_count).rev().zip(&self.entries)
    }

    pub(crate) fn clear(&mut self) {
        self.trim(0);
    }

    pub(crate) fn len_max(&self) -> usize {
        self.len_max
    }

    pub(crate) fn set_len_max(&mut self, len_max: usize) {
        self.len_max = len_max;
        self.trim(len_max);
    }
}
