//! The `WATCH` table: records the log slot in which each key was last created, written or deleted.
//! `EXEC` uses it to detect changes to watched keys. The table is part of the replicated state.
//!
//! To keep the table small, several keys share one entry, called a bucket. A transaction therefore
//! occasionally aborts because another key in the same bucket was modified.
//!
//! Each database has its own *section* of the table, of at most 0.5 MiB. In store version 2, all
//! databases share the first section.

use std::sync::Arc;

use rules::rule;
use xxhash_rust::xxh3::xxh3_128;

use super::DATABASES;
use super::pointer::prefetch;
use super::record::Record;
use super::table::{Position, Table};

const BUCKETS: usize = 1 << 16;
/// A bucket that applies to every key in its section. It holds the slot of the last `SWAPDB`, or of
/// the last flush of many keys.
const ALL_KEYS: usize = BUCKETS;
/// Buckets are allocated in pages of this many, so that a small store needs little memory.
const PAGE: usize = 256;
const SECTION_PAGES: usize = ALL_KEYS / PAGE + 1;
const SECTION_BUCKETS: usize = SECTION_PAGES * PAGE;

#[derive(Clone, Default)]
pub(crate) struct KeyVersions {
    /// The log slot being applied. It is 0 while a snapshot is loading, so that loading marks no
    /// key as modified.
    pub(crate) slot: u64,
    /// The log slot of each bucket's last change, or 0. Pages are shared with copies of the store.
    pages: Vec<Option<Arc<[u64; PAGE]>>>,
    has_section_per_database: bool,
    /// The wrapping sum of all bucket hashes, for the state hash.
    sum: u128,
}

impl KeyVersions {
    pub(crate) fn sum(&self) -> u128 {
        rule!(SnapshotContainsKeyVersions, self.sum)
    }

    pub(crate) fn set_store_version(&mut self, version: u32) {
        let was_shared = !self.has_section_per_database;
        self.has_section_per_database = rule!(WatchIgnoresOtherDatabases, version >= 3);
        // The newly created per-database sections have no record of earlier changes, so treat all
        // their keys as modified.
        if rule!(WatchSurvivesNewStoreVersion, was_shared && self.has_section_per_database)
            && let Some(newest) = self.changes_in(0).into_iter().map(|(_, slot)| slot).max()
        {
            for db in 1..DATABASES {
                self.set(self.section_start(db) + ALL_KEYS, newest);
            }
        }
    }

    fn section_start(&self, db: u8) -> usize {
        if self.has_section_per_database { usize::from(db) * SECTION_BUCKETS } else { 0 }
    }

    fn bucket_of(&self, db: u8, key: Position) -> usize {
        self.section_start(db) + (key.0 as usize + usize::from(db)) % BUCKETS
    }

    pub(crate) fn last(&self, db: u8, key: Position) -> u64 {
        let last = |bucket: usize| Some(self.pages.get(bucket / PAGE)?.as_ref()?[bucket % PAGE]);
        last(self.bucket_of(db, key)).max(last(self.section_start(db) + ALL_KEYS)).unwrap_or(0)
    }

    /// Prefetches the memory that [`KeyVersions::touch`] needs for this key.
    pub(super) fn prefetch(&self, db: u8, key: Position) {
        let bucket = self.bucket_of(db, key);
        if let Some(Some(page)) = self.pages.get(bucket / PAGE) {
            prefetch(&raw const page[bucket % PAGE], 1);
            // The `Arc` reference counts are stored just before the page.
            prefetch(Arc::as_ptr(page).wrapping_byte_sub(1), 1);
        }
    }

    pub(crate) fn touch(&mut self, db: u8, key: Position) {
        if self.slot != 0 {
            self.set(self.bucket_of(db, key), self.slot);
        }
    }

    /// Marks all keys in `table` as modified. For a large table it is faster to mark the entire
    /// database, even though that also affects watched keys that do not exist.
    pub(crate) fn touch_table(&mut self, db: u8, table: &Table<Record>) {
        const ONE_BY_ONE_MAX: usize = 128;
        match table.len() {
            ..=ONE_BY_ONE_MAX => {
                table.iter_from(0).for_each(|(position, _)| self.touch(db, *position))
            }
            _ => self.touch_all(db),
        }
    }

    pub(crate) fn touch_all(&mut self, db: u8) {
        self.set(self.section_start(db) + ALL_KEYS, self.slot);
    }

    fn set(&mut self, bucket: usize, slot: u64) {
        if self.pages.len() <= bucket / PAGE {
            self.pages.resize(bucket / PAGE + 1, None);
        }
        let page = self.pages[bucket / PAGE].get_or_insert_with(|| Arc::new([0; PAGE]));
        let last = page[bucket % PAGE];
        if last != slot {
            let change = bucket_hash(bucket, slot).wrapping_sub(bucket_hash(bucket, last));
            self.sum = self.sum.wrapping_add(change);
            Arc::make_mut(page)[bucket % PAGE] = slot;
        }
    }

    /// Returns each modified bucket in a section, with the log slot of its last change.
    fn changes_in(&self, section: usize) -> Vec<(u32, u64)> {
        let pages = (0..).step_by(PAGE).zip(&self.pages);
        let pages = pages.skip(section * SECTION_PAGES).take(SECTION_PAGES);
        let buckets = pages.filter_map(|(first, page)| Some((first..).zip(**page.as_ref()?)));
        buckets
            .flatten()
            .filter(|(_, slot)| rule!(SnapshotContainsKeyVersions, *slot != 0))
            .collect()
    }

    /// Returns the modified buckets of each section, for a snapshot. Unused trailing sections are
    /// omitted, but the first section is always included.
    pub(crate) fn save(&self) -> impl Iterator<Item = Vec<(u32, u64)>> {
        let section_count = self.pages.len().div_ceil(SECTION_PAGES).max(1);
        (0..section_count).map(move |section| self.changes_in(section))
    }

    /// Loads one item produced by [`KeyVersions::save`]. Returns `None` if a bucket is out of
    /// range.
    pub(crate) fn load(&mut self, saved: Vec<(u32, u64)>) -> Option<()> {
        let last = self.section_start(DATABASES - 1) + ALL_KEYS;
        for (bucket, slot) in saved {
            self.set(Some(bucket as usize).filter(|bucket| *bucket <= last)?, slot);
        }
        Some(())
    }
}

/// Returns the hash of one bucket. An unmodified bucket hashes to 0.
fn bucket_hash(bucket: usize, slot: u64) -> u128 {
    let both = (bucket as u128) << 64 | u128::from(slot);
    if slot == 0 { 0 } else { xxh3_128(&both.to_le_bytes()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_and_its_sum_survive_save_and_load() {
        let mut key_versions = KeyVersions::default();
        for slot in 1..500u64 {
            key_versions.slot = slot;
            key_versions.touch(0, Position(slot % 70 * 100));
        }
        assert_eq!(key_versions.last(0, Position(6_900)), 489);
        key_versions.set(ALL_KEYS, 500);
        let mut loaded = KeyVersions::default();
        for section in key_versions.save() {
            loaded.load(section).expect("a saved section loads");
        }
        assert_eq!(loaded.sum(), key_versions.sum());
        assert!(loaded.save().eq(key_versions.save()));
    }

    #[test]
    fn out_of_range_bucket_is_rejected() {
        for bucket in [ALL_KEYS + 1, SECTION_BUCKETS] {
            assert!(KeyVersions::default().load(vec![(bucket as u32, 1)]).is_none());
        }
    }
}
