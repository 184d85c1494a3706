//! Exports the statistics about commands, users, keys and queues.

use std::collections::{BTreeMap, BTreeSet};

use monitoring::metrics as table;
use store::activity::{Activity, CommandTotals};
use store::commands::QueueWatch;
use store::{DatabaseStats, UserId, Users};

use super::{Metrics, raise, seconds};

/// What one user's clients did since the last [`Metrics::add_usage`].
#[derive(Clone, Copy, Default)]
pub struct Usage {
    pub replies: u64,
    pub errors: u64,
    pub took_us: u64,
}

/// What the last updates created.
#[derive(Default)]
pub(super) struct Exported {
    users_revision: u32,
    /// The values of the labels `db` and `queue`.
    queues: BTreeSet<(String, String)>,
}

/// The user of clients that need no password.
const DEFAULT_USER: &str = "default";

impl Metrics {
    /// Creates the series that exist before any client has connected. A command's series otherwise
    /// appear with its first call, because most of the several hundred commands are never used.
    pub(super) fn create_command_series(&self) {
        for name in ["get", "set"] {
            self.set_command(name, CommandTotals::default());
        }
        self.set_databases(&[DatabaseStats::default()]);
        self.add_to_user(DEFAULT_USER, Usage::default());
    }

    /// Leaves out the clients that have not authenticated.
    pub(crate) fn add_usage(&self, users: &Users, usage: BTreeMap<UserId, Usage>) {
        let mut exported = self.exported.lock().expect("lock is not poisoned");
        if std::mem::replace(&mut exported.users_revision, users.revision()) != users.revision() {
            users.iter().for_each(|user| self.add_to_user(&user.name, Usage::default()));
        }
        for (id, usage) in usage {
            match users.of(id) {
                Some(user) => self.add_to_user(&user.name, usage),
                None if id == UserId::OPEN => self.add_to_user(DEFAULT_USER, usage),
                None => {}
            }
        }
    }

    fn add_to_user(&self, name: &str, usage: Usage) {
        let e = &self.exposition;
        e.counter_with(&table::USER_COMMANDS, &[name]).inc_by(usage.replies);
        e.counter_with(&table::USER_ERRORS, &[name]).inc_by(usage.errors);
        e.counter_f64_with(&table::USER_DURATION, &[name]).inc_by(seconds(usage.took_us));
    }

    pub(crate) fn set_queues(&self, watch: &QueueWatch) {
        let gauges = [table::QUEUE_LENGTH, table::QUEUE_BLOCKED, table::QUEUE_UNCONSUMED];
        let mut current = BTreeSet::new();
        for (db, name, queue) in watch.queues() {
            let name = String::from_utf8(name.to_vec()).unwrap_or(name.escape_ascii().to_string());
            let db = format!("db{db}");
            let values =
                [queue.length, queue.blocked_count, (queue.unconsumed_ms / 1_000) as usize];
            for (gauge, value) in gauges.iter().zip(values) {
                self.exposition.gauge_with(gauge, &[&db, &name]).set(value as f64);
            }
            current.insert((db, name));
        }
        let mut exported = self.exported.lock().expect("lock is not poisoned");
        if watch.is_full() && exported.queues.len() < current.len() {
            tracing::warn!("too many keys match `queues`, so the metrics leave out further ones");
        }
        for (db, name) in exported.queues.difference(&current) {
            gauges.iter().for_each(|gauge| self.exposition.remove_gauge(gauge, &[db, name]));
        }
        exported.queues = current;
    }

    pub(crate) fn set_activity(&self, activity: &Activity) {
        for (name, totals) in activity.commands_of_own_clients() {
            self.set_command(name, totals);
        }
        for (metric, total) in [
            (&table::KEYSPACE_HITS, activity.lifetime.hits),
            (&table::KEYSPACE_MISSES, activity.lifetime.misses),
            (&table::EXPIRED_KEYS, activity.lifetime.expired_keys),
        ] {
            raise(&self.exposition.counter(metric), total);
        }
    }

    fn set_command(&self, name: &str, totals: CommandTotals) {
        for (metric, total) in [
            (&table::COMMANDS, totals.calls),
            (&table::COMMANDS_FAILED, totals.failed_calls),
            (&table::COMMANDS_REJECTED, totals.rejected_calls),
        ] {
            raise(&self.exposition.counter_with(metric, &[name]), total);
        }
        let duration = self.exposition.counter_f64_with(&table::COMMANDS_DURATION, &[name]);
        duration.inc_by((seconds(totals.took_us) - duration.get()).max(0.0));
    }

    pub(crate) fn set_databases(&self, databases: &[DatabaseStats]) {
        for (index, database) in databases.iter().enumerate() {
            let name = format!("db{index}");
            self.exposition.gauge_with(&table::DB_KEYS, &[&name]).set(database.keys as f64);
            self.exposition
                .gauge_with(&table::DB_KEYS_EXPIRING, &[&name])
                .set(database.expiring as f64);
        }
    }
}
