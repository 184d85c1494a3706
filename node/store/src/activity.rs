//! Records what a node has executed, for `INFO` statistics, `SLOWLOG` and `MONITOR`. None of this
//! is replicated state, and none of it affects data commands.
//!
//! A node records all commands of its own clients, and the other nodes' writes that have an effect
//! or hit a limit. The store records the commands of one request in a [`CallLog`]. The node passes
//! that log to [`Activity::add`], or discards it if the request will be executed again later.

mod call_log;
mod slow_log;
pub(crate) mod tracer;

use std::collections::BTreeMap;

pub use call_log::{CallLog, CommandTotals, Databases, Label};
pub(crate) use slow_log::{SlowEntry, SlowLog};

use self::call_log::{KeptCall, shortened};
use crate::resp::gateway::SHARED_UPSTREAM_NAME;

/// Maximum size of the buffered `MONITOR` output. Beyond it, lines are dropped.
const MONITOR_BYTES_MAX: usize = 8 << 20;
/// Maximum number of distinct error codes to count, because scripts can return arbitrary codes.
const ERROR_CODES_MAX: usize = 128;
const ERROR_CODE_BYTES_MAX: usize = 32;

pub struct Activity {
    pub totals: Totals,
    pub lifetime: LifetimeTotals,
    commands: BTreeMap<&'static str, CommandCounters>,
    pub(crate) slow_log: SlowLog,
    /// Whether any client is waiting for the output of [`Activity::take_monitor_lines`].
    pub is_monitored: bool,
    monitor_lines: Vec<u8>,
    has_dropped_lines: bool,
    /// The clock used to measure command execution times.
    clock_us: fn() -> u64,
    /// The timestamp for new `SLOWLOG` entries and `MONITOR` lines.
    unix_ms: u64,
    /// The Unix time in ms at which the current `calls_per_second` window started, and the total
    /// call count at the window's start.
    rate_window_start: (u64, u64),
    pub(crate) calls_per_second: u64,
}

/// The counters that `CONFIG RESETSTAT` resets.
#[derive(Debug, Default)]
pub struct Totals {
    pub connections_received: u64,
    pub connections_rejected: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub(crate) expired_keys: u64,
    pub expired_fields: u64,
    /// Successful and failed key lookups by read commands (`keyspace_hits`, `keyspace_misses`).
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    pub(crate) calls: u64,
    pub(crate) error_replies: u64,
    pub(crate) errors: BTreeMap<String, u64>,
}

/// The counters for the Prometheus metrics, which are never reset.
#[derive(Debug, Default)]
pub struct LifetimeTotals {
    pub expired_keys: u64,
    /// Successful and failed key lookups for this node's own clients.
    pub hits: u64,
    pub misses: u64,
}

#[derive(Default)]
struct CommandCounters {
    /// Everything that the node has executed since `CONFIG RESETSTAT`.
    since_reset: CommandTotals,
    /// The calls by this node's own clients since it started. These add up across the nodes.
    own_clients: CommandTotals,
}

/// The sender of a request.
#[derive(Clone, Copy)]
pub enum Caller<'a> {
    Client {
        address: &'a str,
        name: &'a str,
    },
    /// One of the clients on a gateway's shared upstream connection. They are all authenticated as
    /// the same user.
    SharedUpstream {
        address: &'a str,
        user: &'a str,
    },
    /// A client connected to another node, identified by that node's id. The replicated log does
    /// not record client addresses.
    Node(u32),
}

impl Caller<'_> {
    /// Returns the caller's address and name. A node gets the pseudo-address `n<id>:0`, because
    /// client libraries expect `host:port`.
    fn address_and_name(self) -> (String, String) {
        match self {
            Caller::Client { address, name } => (address.to_owned(), name.to_owned()),
            Caller::SharedUpstream { address, user } => {
                (address.to_owned(), format!("{SHARED_UPSTREAM_NAME}:{user}"))
            }
            Caller::Node(id) => (format!("n{id}:0"), String::new()),
        }
    }
}

/// Uses a clock that never advances, so all commands take zero time.
impl Default for Activity {
    fn default() -> Activity {
        Activity::new(|| 0)
    }
}

impl Activity {
    pub fn new(clock_us: fn() -> u64) -> Activity {
        Activity {
            totals: Totals::default(),
            lifetime: LifetimeTotals::default(),
            commands: BTreeMap::new(),
            slow_log: SlowLog::default(),
            is_monitored: false,
            monitor_lines: Vec::new(),
            has_dropped_lines: false,
            clock_us,
            unix_ms: 0,
            rate_window_start: (0, 0),
            calls_per_second: 0,
        }
    }

    /// Sets the current time and updates the calls-per-second rate. Call this at least once a
    /// second, and before executing requests.
    pub fn set_time(&mut self, unix_ms: u64) {
        self.unix_ms = unix_ms;
        let (began_ms, calls_before) = self.rate_window_start;
        let took_ms = unix_ms.abs_diff(began_ms);
        if took_ms >= 1_000 {
            let calls = self.totals.calls.saturating_sub(calls_before);
            self.calls_per_second = calls * 1_000 / took_ms;
            self.rate_window_start = (unix_ms, self.totals.calls);
        }
    }

    /// Returns an empty call log for the next request.
    pub fn call_log(&self) -> CallLog {
        let keep_threshold_us = if self.is_monitored { 0 } else { self.slow_log.threshold_us() };
        CallLog::new(self.clock_us, keep_threshold_us)
    }

    /// Whether a request's total execution time reaches the `SLOWLOG` threshold.
    #[inline]
    pub fn is_slow(&self, log: &CallLog) -> bool {
        log.took_us() >= self.slow_log.threshold_us()
    }

    /// Adds an executed request's commands to the statistics, the slow log and the `MONITOR`
    /// output.
    pub fn add(&mut self, log: CallLog, caller: Caller<'_>) {
        let has_hit_limit = log.rejection().is_some();
        let mut calls = log.into_calls();
        // A limit can abort a request after its commands have succeeded. The outermost one is last.
        if has_hit_limit && let Some((_, outermost)) = calls.totals.last_mut() {
            outermost.failed_calls = outermost.failed_calls.max(1);
        }
        self.totals.hits += calls.hits;
        self.totals.misses += calls.misses;
        let is_own = !matches!(caller, Caller::Node(_));
        if is_own {
            self.lifetime.hits += calls.hits;
            self.lifetime.misses += calls.misses;
        }
        for (name, more) in calls.totals {
            self.totals.calls += more.calls;
            let counters = self.commands.entry(name).or_default();
            counters.since_reset.add(more);
            if is_own {
                counters.own_clients.add(more);
            }
        }
        self.has_dropped_lines |= self.is_monitored && calls.has_dropped;
        for call in &calls.kept {
            if self.is_monitored && !call.label.has_flag("admin") {
                self.add_monitor_line(call, caller);
            }
            if call.took_us >= self.slow_log.threshold_us() && !call.label.has_flag("skip_slowlog")
            {
                let (address, name) = caller.address_and_name();
                let words = call.words.as_command();
                let words = if call.is_shortened { words.to_buf() } else { shortened(words) };
                let (unix_ms, took_us) = (self.unix_ms, call.took_us);
                self.slow_log.push(SlowEntry { unix_ms, took_us, words, address, name });
            }
        }
    }

    /// Counts a command that was rejected before execution.
    pub fn add_rejected(&mut self, name: &'static str) {
        let counters = self.commands.entry(name).or_default();
        counters.since_reset.rejected_calls += 1;
        counters.own_clients.rejected_calls += 1;
    }

    pub fn add_expired_keys(&mut self, count: u64) {
        self.totals.expired_keys += count;
        self.lifetime.expired_keys += count;
    }

    /// Resets the counters that `INFO` reports.
    pub(crate) fn reset(&mut self) {
        self.totals = Totals::default();
        for counters in self.commands.values_mut() {
            counters.since_reset = CommandTotals::default();
        }
    }

    /// Returns the totals of `INFO commandstats`, sorted by name.
    pub(crate) fn commands_since_reset(
        &self,
    ) -> impl Iterator<Item = (&'static str, CommandTotals)> {
        used(self.commands.iter().map(|(name, counters)| (*name, counters.since_reset)))
    }

    /// Returns the lifetime totals of the commands that this node's own clients have sent.
    pub fn commands_of_own_clients(&self) -> impl Iterator<Item = (&'static str, CommandTotals)> {
        used(self.commands.iter().map(|(name, counters)| (*name, counters.own_clients)))
    }

    /// Counts an error reply. `code` is its first word.
    pub fn add_error(&mut self, code: &str) {
        let Totals { error_replies, errors, .. } = &mut self.totals;
        *error_replies += 1;
        let is_plain = code.len() <= ERROR_CODE_BYTES_MAX
            && code.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if let Some(count) = errors.get_mut(code) {
            *count += 1;
        } else if is_plain && errors.len() < ERROR_CODES_MAX {
            errors.insert(code.to_owned(), 1);
        }
    }

    /// Returns the new `MONITOR` lines, encoded in RESP, or `None` if any were dropped.
    pub fn take_monitor_lines(&mut self) -> Option<Vec<u8>> {
        let lines = std::mem::take(&mut self.monitor_lines);
        (!std::mem::take(&mut self.has_dropped_lines)).then_some(lines)
    }

    /// Adds a line such as `+1700000000.123000 [0 10.0.0.5:4711] "get" "key"`.
    fn add_monitor_line(&mut self, call: &KeptCall, caller: Caller<'_>) {
        if self.monitor_lines.len() >= MONITOR_BYTES_MAX {
            self.has_dropped_lines = true;
            return;
        }
        let address =
            if call.is_in_script { "lua".to_owned() } else { caller.address_and_name().0 };
        let (seconds, micros) = (self.unix_ms / 1_000, self.unix_ms % 1_000 * 1_000);
        let line = &mut self.monitor_lines;
        line.extend(format!("+{seconds}.{micros:06} [{} {address}]", call.db).bytes());
        for word in call.words.as_command().words() {
            line.push(b' ');
            put_quoted(line, word);
        }
        line.extend(b"\r\n");
    }
}

fn used(
    commands: impl Iterator<Item = (&'static str, CommandTotals)>,
) -> impl Iterator<Item = (&'static str, CommandTotals)> {
    commands.filter(|(_, totals)| totals.calls + totals.rejected_calls + totals.failed_calls > 0)
}

/// Writes an argument, quoted and escaped the way `redis-cli` parses it.
fn put_quoted(line: &mut Vec<u8>, word: &[u8]) {
    line.push(b'"');
    for byte in word {
        match byte {
            0x07 => line.extend(b"\\a"),
            0x08 => line.extend(b"\\b"),
            b'\'' => line.push(*byte),
            _ => line.extend(byte.escape_ascii()),
        }
    }
    line.push(b'"');
}

#[cfg(test)]
mod tests;
