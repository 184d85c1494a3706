//! Exports the statistics that `INFO` has about commands and keys.

use monitoring::metrics as table;
use store::DatabaseStats;
use store::activity::{Activity, CommandTotals};

use super::{Metrics, raise, seconds};

impl Metrics {
    /// Creates the series that exist before any client has connected. A command's series otherwise
    /// appear with its first call, because most of the several hundred commands are never used.
    pub(super) fn create_command_series(&self) {
        for name in ["get", "set"] {
            self.set_command(name, CommandTotals::default());
        }
        self.set_databases(&[DatabaseStats::default()]);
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
