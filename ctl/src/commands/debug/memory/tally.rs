//! Adds up the keys that were read, and judges whether a sample of them is good enough.

use std::collections::BTreeMap;

use serde::Serialize;

use api::format::printable;

use super::patterns::{Patterns, Sums};

/// Maximum standard error of a sample's total, as a fraction of that total. It also bounds the
/// error of each pattern's share.
const STANDARD_ERROR_MAX: f64 = 0.0125;
/// Maximum fraction of the store's memory by which a sample's total may differ from it.
const UNEXPLAINED_MAX: f64 = 0.04;
/// Longer key names are truncated.
const NAME_BYTES_MAX: usize = 1_024;

pub(super) struct Key<'a> {
    pub(super) db: u32,
    pub(super) name: &'a [u8],
    pub(super) bytes: u64,
    pub(super) ttl_ms: Option<u64>,
}

pub(super) struct Tally {
    /// The number of patterns and of largest keys in the report.
    top: usize,
    read_count: u64,
    total_bytes: f64,
    /// The variance of `total_bytes` that the sampling causes.
    variance: f64,
    databases: BTreeMap<u32, Patterns>,
    /// Sorted by size, largest first.
    largest: Vec<LargeKey>,
}

pub(super) struct Report {
    pub(super) read_count: u64,
    /// Sorted by size, largest first.
    pub(super) patterns: Vec<Row>,
    /// The sum of all remaining patterns.
    pub(super) other_patterns: Option<Row>,
    pub(super) largest_keys: Vec<LargeKey>,
}

#[derive(Serialize)]
pub(super) struct Row {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) db: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) pattern: Option<String>,
    pub(super) keys: u64,
    pub(super) bytes: u64,
    /// The fraction of the bytes of all keys.
    pub(super) share: f64,
    pub(super) keys_without_ttl: u64,
}

#[derive(Serialize)]
pub(super) struct LargeKey {
    pub(super) db: u32,
    /// The name with escapes such as `\x00` for the bytes that are not printable.
    pub(super) key: String,
    #[serde(rename = "type")]
    pub(super) kind: String,
    pub(super) bytes: u64,
    pub(super) ttl_ms: Option<u64>,
}

impl Key<'_> {
    fn printable_name(&self) -> String {
        printable(&self.name[..self.name.len().min(NAME_BYTES_MAX)])
    }
}

impl Tally {
    pub(super) fn new(top: usize) -> Tally {
        let (databases, largest) = Default::default();
        Tally { top, read_count: 0, total_bytes: 0.0, variance: 0.0, databases, largest }
    }

    pub(super) fn read_count(&self) -> u64 {
        self.read_count
    }

    /// Adds a key that stands for `weight` keys of the store.
    pub(super) fn add(&mut self, key: &Key<'_>, weight: f64) {
        let bytes = weight * key.bytes as f64;
        self.read_count += 1;
        self.total_bytes += bytes;
        if weight > 1.0 {
            self.variance += bytes * bytes;
        }
        let keys_without_ttl = if key.ttl_ms.is_none() { weight } else { 0.0 };
        let sums = Sums { keys: weight, bytes, keys_without_ttl };
        self.databases.entry(key.db).or_default().add(key.name, sums);
    }

    /// Returns whether `key` belongs in the list of largest keys, and is not there yet. A sample can
    /// contain a key twice.
    pub(super) fn is_among_largest(&self, key: &Key<'_>) -> bool {
        let is_large = self.largest.len() < self.top
            || self.largest.last().is_some_and(|last| key.bytes > last.bytes);
        is_large && !self.largest.iter().any(|it| it.db == key.db && it.key == key.printable_name())
    }

    pub(super) fn add_largest(&mut self, key: &Key<'_>, kind: String) {
        let position = self.largest.partition_point(|other| other.bytes >= key.bytes);
        let Key { db, bytes, ttl_ms, .. } = *key;
        self.largest
            .insert(position, LargeKey { db, key: key.printable_name(), kind, bytes, ttl_ms });
        self.largest.truncate(self.top);
    }

    /// Returns whether the sample accounts for a store whose keys use `store_bytes`. A sample that
    /// misses rare large keys has too small a total, and one that hits some has a large variance.
    pub(super) fn explains(&self, store_bytes: u64) -> bool {
        let store_bytes = store_bytes as f64;
        (self.total_bytes - store_bytes).abs() <= UNEXPLAINED_MAX * store_bytes
            && self.variance.sqrt() <= STANDARD_ERROR_MAX * self.total_bytes
    }

    pub(super) fn into_report(self) -> Report {
        let mut groups = Vec::new();
        for (db, patterns) in self.databases {
            groups.extend(
                patterns.into_groups().into_iter().map(|(pattern, sums)| (db, pattern, sums)),
            );
        }
        groups.sort_by(|(_, _, a), (_, _, b)| b.bytes.total_cmp(&a.bytes));
        let mut rest = Sums::default();
        for (_, _, sums) in groups.drain(self.top.min(groups.len())..) {
            rest.add(sums);
        }
        let row = |db, pattern, sums: Sums| Row {
            db,
            pattern,
            keys: sums.keys.round() as u64,
            bytes: sums.bytes.round() as u64,
            share: sums.bytes / self.total_bytes.max(1.0),
            keys_without_ttl: sums.keys_without_ttl.round() as u64,
        };
        Report {
            read_count: self.read_count,
            patterns: groups
                .into_iter()
                .map(|(db, pattern, sums)| row(Some(db), Some(pattern), sums))
                .collect(),
            other_patterns: (rest.keys > 0.0).then(|| row(None, None, rest)),
            largest_keys: self.largest,
        }
    }
}
