//! A table holds records by their keys: all keys of a database, or the elements of one collection.
//!
//! The records are ordered by their [`Place`], then by their keys. So all nodes have the same order,
//! and a place stays valid if records are added or removed. The cursor of `SCAN` is a place.

use std::hash::Hasher;

use super::tree::{Key, Tree, Value};
use crate::resp::hash_slot;

/// The position of a record, which is computed from its key. A hash has 53 bits, because some client
/// languages have no exact numbers with more bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place(pub(crate) u64);

const PLACE_BITS: u32 = 53;
/// The place of a key of the store begins with the 14 bits of its hash slot. These bits follow.
const BITS_IN_HASH_SLOT: u32 = PLACE_BITS - 14;

impl Key for Place {
    fn number(self) -> u64 {
        self.0
    }
}

impl Place {
    pub(crate) fn first_of(hash_slot: u16) -> Place {
        Place(u64::from(hash_slot) << BITS_IN_HASH_SLOT)
    }

    /// Returns a place that keeps the order of names: their first eight bytes.
    pub(crate) fn in_order_of(name: &[u8]) -> Place {
        Place(u64::from_be_bytes(std::array::from_fn(|at| name.get(at).copied().unwrap_or(0))))
    }
}

/// The key of the hash function. It is the same on all nodes, but clients do not know it. So they
/// cannot construct many keys with the same place, which would make each access slow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Secret(pub(crate) u64);

impl Secret {
    /// Uses SipHash, because the cursors of `SCAN` show hashes, and must not reveal the secret.
    fn hash(self, bytes: &[u8]) -> u64 {
        #[expect(deprecated, reason = "its replacement may change with each release of Rust")]
        let mut hasher = std::hash::SipHasher::new_with_keys(self.0, !self.0);
        hasher.write(bytes);
        hasher.finish()
    }

    pub(crate) fn place_of_key(self, key: &[u8]) -> Place {
        Place(Place::first_of(hash_slot(key)).0 | self.hash(key) >> (64 - BITS_IN_HASH_SLOT))
    }

    pub(crate) fn place_of_element(self, name: &[u8]) -> Place {
        Place(self.hash(name) >> (64 - PLACE_BITS))
    }
}

/// Memory of the tree for each record. An entry takes 16 bytes, and about two thirds are used.
pub(crate) const ENTRY_BYTES: usize = 24;

/// A record of a table.
pub(crate) trait Item: Value {
    fn key(&self) -> &[u8];
    fn totals(&self) -> Totals;
}

#[derive(Clone)]
pub(crate) struct Table<R: Item> {
    tree: Tree<Place, R>,
    totals: Totals,
}

impl<R: Item> Default for Table<R> {
    fn default() -> Self {
        Table { tree: Tree::default(), totals: Totals::default() }
    }
}

/// Sums over all records of a table.
#[derive(Clone, Copy, Default)]
pub(crate) struct Totals {
    /// This sum may wrap around.
    pub(crate) state_hash: u128,
    pub(crate) memory_bytes: usize,
    /// The number of entries in the tree, and in the trees of collections.
    pub(crate) entry_count: usize,
}

impl Totals {
    fn replace(&mut self, old: Totals, new: Totals) {
        self.state_hash = self.state_hash.wrapping_add(new.state_hash).wrapping_sub(old.state_hash);
        self.memory_bytes = self.memory_bytes + new.memory_bytes - old.memory_bytes;
        self.entry_count = self.entry_count + new.entry_count - old.entry_count;
    }
}

impl<R: Item> Table<R> {
    pub(crate) fn len(&self) -> usize {
        self.tree.len()
    }

    pub(crate) fn tree(&self) -> &Tree<Place, R> {
        &self.tree
    }

    pub(crate) fn into_tree(self) -> Tree<Place, R> {
        self.tree
    }

    pub(crate) fn totals(&self) -> Totals {
        self.totals
    }

    pub(crate) fn get(&self, place: Place, key: &[u8]) -> Option<&R> {
        self.tree.get(place, |record| record.key().cmp(key))
    }

    /// Returns the number of records before this place.
    pub(crate) fn rank(&self, place: Place) -> usize {
        self.tree.rank(place)
    }

    /// Returns the records in their order, without the first `rank` ones.
    pub(crate) fn iter_from(&self, rank: usize) -> impl Iterator<Item = &(Place, R)> {
        self.tree.iter_from(rank)
    }

    /// Returns the record that had the same key.
    pub(crate) fn put(&mut self, place: Place, record: R) -> Option<R> {
        self.add_to_sums(&record);
        let old = self.tree.insert(place, record, |old, new| old.key().cmp(new.key()))?;
        self.totals.replace(old.totals(), Totals::default());
        Some(old)
    }

    pub(crate) fn remove(&mut self, place: Place, key: &[u8]) -> Option<R> {
        let old = self.tree.remove(place, |record| record.key().cmp(key))?;
        self.totals.replace(old.totals(), Totals::default());
        Some(old)
    }

    /// Changes the value of an existing record in place.
    pub(crate) fn edit<T>(
        &mut self,
        place: Place,
        key: &[u8],
        change: impl FnOnce(&mut R) -> T,
    ) -> T {
        let record = self.tree.get_mut(place, |record| record.key().cmp(key));
        let record = record.expect("the caller has checked that the key exists");
        let (before, result, after) = (record.totals(), change(record), record.totals());
        self.totals.replace(before, after);
        result
    }

    /// Drops the records, but keeps their sums. A snapshot can be checked with little memory then.
    pub(crate) fn keep_only_sums(&mut self) {
        self.tree = Tree::default();
    }

    pub(crate) fn add_to_sums(&mut self, record: &R) {
        self.totals.replace(Totals::default(), record.totals());
    }

    /// Returns about `count` records from the place `cursor` on, and the cursor for the next call,
    /// which is 0 at the end. So a record that exists during all calls is returned exactly once.
    /// Stops earlier if the records have many bytes by the function `bytes_of`.
    pub(crate) fn scan(
        &self,
        cursor: u64,
        count: usize,
        bytes_of: impl Fn(&R) -> usize,
    ) -> (u64, Vec<&R>) {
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
pub(crate) fn free(memory_bytes: usize, tables: impl Send + 'static) {
    const LARGE_BYTES: usize = 1 << 20;
    if memory_bytes > LARGE_BYTES {
        // If no thread can be started, the tables are dropped here.
        let _ = std::thread::Builder::new().name("free".into()).spawn(move || drop(tables));
    }
}
