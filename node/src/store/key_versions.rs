//! Stores in which slot of the log each key was last created, written or removed. `EXEC` needs this
//! for the keys that were watched with `WATCH`. The table is a part of the replicated state.
//!
//! To keep the table small, several keys share an entry, called a bucket. So a transaction sometimes
//! aborts because another key in the same bucket was changed.

use rules::rule;
use xxhash_rust::xxh3::xxh3_128;

use super::keyspace::KeyHash;
use super::sparse_array::SparseArray;

const BUCKETS: usize = 1 << 16;
/// This bucket counts for all keys. It holds the slot of the last `FLUSHALL` that removed many keys.
const ALL_KEYS: usize = BUCKETS;
const PAGE: usize = 256;
/// A bucket in a snapshot consists of its number and the log slot of the last change.
const SAVED_BYTES: usize = 12;

#[derive(Default)]
pub(super) struct KeyVersions {
    /// The log slot that is being applied. 0 while a snapshot is loaded, which changes no key.
    pub(super) slot: u64,
    /// For each bucket, the log slot of the last change, or 0.
    last: SparseArray<u64, { BUCKETS / PAGE + 1 }, PAGE>,
    /// The sum of the hashes of all buckets, for the state hash. It may wrap around.
    sum: u128,
}

impl KeyVersions {
    pub(super) fn sum(&self) -> u128 {
        rule!(SnapshotContainsKeyVersions, self.sum)
    }

    pub(super) fn last(&self, key: KeyHash) -> u64 {
        self.last[bucket_of(key)].max(self.last[ALL_KEYS])
    }

    pub(super) fn touch(&mut self, key: KeyHash) {
        if self.slot != 0 {
            self.set(bucket_of(key), self.slot);
        }
    }

    /// Marks all keys as changed.
    pub(super) fn touch_all(&mut self) {
        self.set(ALL_KEYS, self.slot);
    }

    fn set(&mut self, bucket: usize, slot: u64) {
        let last = &mut self.last[bucket];
        if *last != slot {
            let change = weight(bucket, slot).wrapping_sub(weight(bucket, *last));
            self.sum = self.sum.wrapping_add(change);
            *last = slot;
        }
    }

    pub(super) fn save(&self) -> Vec<u8> {
        let mut saved = Vec::new();
        let is_touched = |slot: u64| rule!(SnapshotContainsKeyVersions, slot != 0);
        for (bucket, slot) in self.last.made().filter(|(_, slot)| is_touched(**slot)) {
            saved.extend_from_slice(&(bucket as u32).to_le_bytes());
            saved.extend_from_slice(&slot.to_le_bytes());
        }
        saved
    }

    pub(super) fn load(&mut self, saved: &[u8]) -> Option<()> {
        let entries = saved.chunks_exact(SAVED_BYTES);
        entries.remainder().is_empty().then_some(())?;
        for entry in entries {
            let (bucket, slot) = entry.split_first_chunk::<4>()?;
            let bucket = u32::from_le_bytes(*bucket) as usize;
            (bucket <= ALL_KEYS).then_some(())?;
            self.set(bucket, u64::from_le_bytes(slot.try_into().ok()?));
        }
        Some(())
    }
}

fn bucket_of(key: KeyHash) -> usize {
    key.0 as usize % BUCKETS
}

/// Returns the hash of one bucket. A bucket without changes has the hash 0.
fn weight(bucket: usize, slot: u64) -> u128 {
    if slot == 0 {
        return 0;
    }
    let mut bytes = [0; SAVED_BYTES];
    bytes[..4].copy_from_slice(&(bucket as u32).to_le_bytes());
    bytes[4..].copy_from_slice(&slot.to_le_bytes());
    xxh3_128(&bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_comes_back_and_its_sum_is_kept() {
        let mut key_versions = KeyVersions::default();
        for slot in 1..500u64 {
            key_versions.slot = slot;
            key_versions.touch(KeyHash::of(format!("k{}", slot % 70).as_bytes()));
        }
        assert_eq!(key_versions.last(KeyHash::of(b"k69")), 489);
        key_versions.touch_all();
        let mut loaded = KeyVersions::default();
        loaded.load(&key_versions.save()).expect("its own bytes");
        assert_eq!(loaded.sum(), key_versions.sum());
        assert_eq!(loaded.save(), key_versions.save());
    }

    #[test]
    fn bytes_that_are_no_table_are_refused() {
        assert!(KeyVersions::default().load(&[0; 13]).is_none());
        let beyond = [&(ALL_KEYS as u32 + 1).to_le_bytes()[..], &[1; 8]].concat();
        assert!(KeyVersions::default().load(&beyond).is_none());
    }
}
