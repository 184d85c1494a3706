//! A table holds records by their keys: all keys of the store, or the elements of one collection.
//!
//! The records are ordered by their [`Place`], then by their keys. So all nodes have the same order,
//! and a place stays valid if records are added or removed. The cursor of `SCAN` is a place.

use std::hash::Hasher;

use super::hash_slot;
use super::record::{Record, Value};
use super::tree::{Key, Tree};

/// The position of a record, which is computed from its key. It has 53 bits, because some client
/// languages have no exact numbers with more bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place(pub(super) u64);

const PLACE_BITS: u32 = 53;
/// The place of a key of the store begins with the 14 bits of its hash slot. These bits follow.
const BITS_IN_HASH_SLOT: u32 = PLACE_BITS - 14;

impl Key for Place {
    fn number(self) -> u64 {
        self.0
    }
}

impl Place {
    pub(super) fn first_of(hash_slot: u16) -> Place {
        Place(u64::from(hash_slot) << BITS_IN_HASH_SLOT)
    }
}

/// The key of the hash function. It is the same on all nodes, but clients do not know it. So they
/// cannot construct many keys with the same place, which would make each access slow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Secret(pub(super) u64);

impl Secret {
    /// Uses SipHash, because the cursors of `SCAN` show hashes, and must not reveal the secret.
    fn hash(self, bytes: &[u8]) -> u64 {
        #[expect(deprecated, reason = "its replacement may change with each release of Rust")]
        let mut hasher = std::hash::SipHasher::new_with_keys(self.0, !self.0);
        hasher.write(bytes);
        hasher.finish()
    }

    pub(super) fn place_of_key(self, key: &[u8]) -> Place {
        Place(Place::first_of(hash_slot(key)).0 | self.hash(key) >> (64 - BITS_IN_HASH_SLOT))
    }

    pub(super) fn place_of_element(self, name: &[u8]) -> Place {
        Place(self.hash(name) >> (64 - PLACE_BITS))
    }
}

/// Memory of the tree for each record. An entry takes 16 bytes, and about two thirds are used.
pub(super) const ENTRY_BYTES: usize = 24;

#[derive(Clone, Default)]
pub(super) struct Table {
    tree: Tree<Place, Record>,
    totals: Totals,
}

/// Sums over all records of a table.
#[derive(Clone, Copy, Default)]
pub(super) struct Totals {
    /// This sum may wrap around.
    pub(super) state_hash: u128,
    pub(super) memory_bytes: usize,
    /// The number of records, and of the elements in their collections.
    pub(super) entry_count: usize,
}

impl Totals {
    fn of(record: &Record) -> Totals {
        let entry_count = match record.value() {
            Value::String(_) => 1,
            Value::Collection(collection) => 1 + collection.count(),
        };
        let memory_bytes = record.memory_bytes() + ENTRY_BYTES;
        Totals { state_hash: record.state_hash(), memory_bytes, entry_count }
    }

    fn replace(&mut self, old: Totals, new: Totals) {
        self.state_hash = self.state_hash.wrapping_add(new.state_hash).wrapping_sub(old.state_hash);
        self.memory_bytes = self.memory_bytes + new.memory_bytes - old.memory_bytes;
        self.entry_count = self.entry_count + new.entry_count - old.entry_count;
    }
}

impl Table {
    pub(super) fn len(&self) -> usize {
        self.tree.len()
    }

    pub(super) fn totals(&self) -> Totals {
        self.totals
    }

    pub(super) fn get(&self, place: Place, key: &[u8]) -> Option<&Record> {
        self.tree.get(place, |record| record.key().cmp(key))
    }

    /// Returns the number of records before this place.
    pub(super) fn rank(&self, place: Place) -> usize {
        self.tree.rank(place)
    }

    /// Returns the records in their order, without the first `rank` ones.
    pub(super) fn iter_from(&self, rank: usize) -> impl Iterator<Item = &(Place, Record)> {
        self.tree.iter_from(rank)
    }

    /// Returns the record that had the same key.
    pub(super) fn put(&mut self, place: Place, record: Record) -> Option<Record> {
        self.add_to_sums(&record);
        let old = self.tree.insert(place, record, |old, new| old.key().cmp(new.key()))?;
        self.totals.replace(Totals::of(&old), Totals::default());
        Some(old)
    }

    pub(super) fn remove(&mut self, place: Place, key: &[u8]) -> Option<Record> {
        let old = self.tree.remove(place, |record| record.key().cmp(key))?;
        self.totals.replace(Totals::of(&old), Totals::default());
        Some(old)
    }

    /// Changes the value of an existing record in place.
    pub(super) fn edit<T>(
        &mut self,
        place: Place,
        key: &[u8],
        change: impl FnOnce(&mut Record) -> T,
    ) -> T {
        let record = self.tree.get_mut(place, |record| record.key().cmp(key));
        let record = record.expect("the caller has checked that the key exists");
        let (before, result, after) = (Totals::of(record), change(record), Totals::of(record));
        self.totals.replace(before, after);
        result
    }

    /// Drops the records, but keeps their sums. A snapshot can be checked with little memory then.
    pub(super) fn keep_only_sums(&mut self) {
        self.tree = Tree::default();
    }

    pub(super) fn add_to_sums(&mut self, record: &Record) {
        self.totals.replace(Totals::default(), Totals::of(record));
    }

    /// Returns about `count` records from the place `cursor` on, and the cursor for the next call,
    /// which is 0 at the end. So a record that exists during all calls is returned exactly once.
    /// Stops earlier if the records have many bytes by the function `bytes_of`.
    pub(super) fn scan(
        &self,
        cursor: u64,
        count: usize,
        bytes_of: impl Fn(&Record) -> usize,
    ) -> (u64, Vec<&Record>) {
        const BYTES_MAX: usize = 1 << 20;
        let (mut found, mut bytes, mut last) = (Vec::new(), 0, None);
        for (place, record) in self.iter_from(self.rank(Place(cursor))) {
            // A cursor cannot point between two records with the same place.
            if (found.len() >= count || bytes >= BYTES_MAX) && last != Some(place) {
                return (place.0, found);
            }
            last = Some(place);
            bytes += bytes_of(record);
            found.push(record);
        }
        (0, found)
    }
}

/// Drops large tables on another thread, because this takes 0.1 s for a million records.
pub(super) fn free(memory_bytes: usize, tables: impl Send + 'static) {
    const LARGE_BYTES: usize = 1 << 20;
    if memory_bytes > LARGE_BYTES {
        // If no thread can be started, the tables are dropped here.
        let _ = std::thread::Builder::new().name("free".into()).spawn(move || drop(tables));
    }
}
