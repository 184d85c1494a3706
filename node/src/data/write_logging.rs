//! Logs flushes (`FLUSHDB`, `FLUSHALL`) and slow writes to the log file. The lines contain no keys
//! or values.
//!
//! Every node writes these lines, so they survive the loss of the node that the client used. Under
//! heavy load, one line summarizes many similar writes.

use std::collections::BTreeMap;

use store::activity::{CallLog, Databases};
use store::apply::Origin;
use store::resp::Command;
use store::{UserId, Users};

/// In each period, up to this many flushes and this many slow writes are logged immediately. The
/// rest are summarized.
const LINES_MAX: u64 = 10;
const PERIOD_US: u64 = 5_000_000;

/// Writes of the same kind can be summarized in one log line.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct WriteKind {
    user: String,
    command: String,
    /// The databases that the write flushed. `None` for a write that is logged only because it was
    /// slow.
    flushed: Option<Databases>,
}

/// The number of writes that one line covers, and the duration and slot of the slowest.
#[derive(Default)]
struct WriteSummary {
    count: u64,
    took_us: u64,
    slot: u64,
}

#[derive(Default)]
pub(super) struct WriteLogging {
    period_began_us: u64,
    /// Number of flushes, and number of slow writes, in this period.
    flush_count: u64,
    slow_count: u64,
    /// Writes to be summarized at the end of this period.
    waiting: BTreeMap<WriteKind, WriteSummary>,
}

impl WriteLogging {
    #[cold]
    pub(super) fn add(
        &mut self,
        users: &Users,
        origin: Origin,
        command: Command<'_>,
        log: &CallLog,
    ) {
        let user = match origin.sender.user_id {
            UserId::OPEN => "default",
            user_id => users.name(user_id),
        };
        let kind = WriteKind {
            user: user.to_owned(),
            command: String::from_utf8_lossy(command.name()).to_uppercase(),
            flushed: log.flushed_databases(),
        };
        let (took_us, slot) = (log.took_us(), origin.applying.slot);
        let count =
            if kind.flushed.is_some() { &mut self.flush_count } else { &mut self.slow_count };
        *count += 1;
        if *count <= LINES_MAX {
            return write_line(&kind, WriteSummary { count: 1, took_us, slot });
        }
        let writes = self.waiting.entry(kind).or_default();
        writes.count += 1;
        if took_us >= writes.took_us {
            writes.took_us = took_us;
            writes.slot = slot;
        }
    }

    pub(super) fn tick(&mut self, now_us: u64) {
        if now_us < self.period_began_us + PERIOD_US {
            return;
        }
        let next = WriteLogging { period_began_us: now_us, ..WriteLogging::default() };
        for (kind, writes) in std::mem::replace(self, next).waiting {
            write_line(&kind, writes);
        }
    }
}

fn write_line(kind: &WriteKind, WriteSummary { count, took_us, slot }: WriteSummary) {
    let WriteKind { user, command, flushed } = kind;
    let took_ms = took_us as f64 / 1_000.0;
    match flushed {
        Some(databases) => {
            tracing::info!(%databases, user, %command, took_ms, slot, count, "flush")
        }
        None => tracing::info!(user, %command, took_ms, slot, count, "slow write"),
    }
}
