//! A table maps keys to records. It holds either all keys of a database or the elements of one
//! collection.
//!
//! Records are ordered by [`Position`], then by key. The order is therefore the same on all nodes,
//! and a position stays valid when records are added or removed. A `SCAN` cursor is a position.

use std::hash::Hasher;

use super::tree::{Key, Tree, Value};
use crate::resp::hash_slot;

/// A record's position in the sort order, computed from its key. Hash-based positions have 53 bits,
/// because some client languages cannot represent larger integers exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position(pub(crate) u64);

const POSITION_BITS: u32 = 53;
/// The position of a top-level key is its 14-bit hash slot, followed by this many hash bits.
const BITS_IN_HASH_SLOT: u32 = POSITION_BITS - 14;

impl Key for Position {
    fn number(self) -> u64 {
        self.0
    }
}

impl Position {
    pub(crate) fn first_of(hash_slot: u16) -> Position {
        Position(u64::from(hash_slot) << BITS_IN_HASH_SLOT)
    }

    /// Returns a position that preserves the lexicographic order of names: their first eight bytes.
    pub(crate) fn from_name_prefix(name: &[u8]) -> Position {
        Position(u64::from_be_bytes(std::array::from_fn(|at| name.get(at).copied().unwrap_or(0))))
    }
}

/// The secret key of the hash function. It is the same on all nodes but unknown to clients, so they
/// cannot craft many keys with the same position, which would slow down every access (hash
/// flooding).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Secret(pub(crate) u64);

impl Secret {
    /// Uses SipHash, because `SCAN` cursors expose hashes, which must not reveal the secret.
    fn hash(self, bytes: &[u8]) -> u64 {
        #[expect(deprecated, reason = "its replacement may change between Rust releases")]
        let mut hasher = std::hash::SipHasher::new_with_keys(self.0, !self.0);
        hasher.write(bytes);
        hasher.finish()
    }

    pub(crate) fn position_of_key(self, key: &[u8]) -> Position {
        Position(Position::first_of(hash_slot(key)).0 | self.hash(key) >> (64 - BITS_IN_HASH_SLOT))
    }

    pub(crate) fn position_of_element(self, name: &[u8]) -> Position {
        Position(self.hash(name) >> (64 - POSITION_BITS))
    }
}

/// The B-tree memory per record. An entry takes 16 bytes, and tree nodes are about two-thirds full.
pub(crate) const ENTRY_BYTES: usize = 24;

/// A record in a table.
pub(crate) trait Item: Value {
    fn key(&self) -> &[u8];
    fn totals(&self) -> Totals;
}

#[derive(Clone)]
pub(crate) struct Table<R: Item> {
    tree: Tree<Position, R>,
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
    /// The wrapping sum of the records' hashes.
    pub(crate) state_hash: u128,
    pub(crate) memory_bytes: usize,
    /// The number of entries in the tree, including those in the trees of nested collections.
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

    pub(crate) fn tree(&self) -> &Tree<Position, R> {
        &self.tree
    }

    pub(crate) fn into_tree(self) -> Tree<Position, R> {
        self.tree
    }

    pub(crate) fn totals(&self) -> Totals {
        self.totals
    }

    pub(crate) fn get(&self, position: Position, key: &[u8]) -> Option<&R> {
        self.tree.get(position, |record| record.key().cmp(key))
    }

    /// Returns the number of records before this position.
    pub(crate) fn rank(&self, position: Position) -> usize {
        self.tree.rank(position)
    }

    /// Iterates over the records in order, skipping the first `rank`.
    pub(crate) fn iter_from(&self, rank: usize) -> impl Iterator<Item = &(Position, R)> {
        self.tree.iter_from(rank)
    }

    /// Inserts a record. Returns the previous record with the same key, if any.
    pub(crate) fn put(&mut self, position: Position, record: R) -> Option<R> {
        self.add_to_totals(&record);
        let old = self.tree.insert(position, record, |old, new| old.key().cmp(new.key()))?;
        self.totals.replace(old.totals(), Totals::default());
        Some(old)
    }

    pub(crate) fn remove(&mut self, position: Position, key: &[u8]) -> Option<R> {
        let old = self.tree.remove(position, |record| record.key().cmp(key))?;
        self.totals.replace(old.totals(), Totals::default());
        Some(old)
    }

    /// Modifies the value of an existing record in place.
    pub(crate) fn edit<T>(
        &mut self,
        position: Position,
        key: &[u8],
        change: impl FnOnce(&mut R) -> T,
    ) -> T {
        let record = self.tree.get_mut(position, |record| record.key().cmp(key));
        let record = record.expect("the caller has checked that the key exists");
        let (before, result, after) = (record.totals(), change(record), record.totals());
        self.totals.replace(before, after);
        result
    }

    /// Drops the records but keeps their totals (state hash, memory and count), so that a snapshot
    /// can be verified with little memory.
    pub(crate) fn keep_only_totals(&mut self) {
        self.tree = Tree::default();
    }

    pub(crate) fn add_to_totals(&mut self, record: &R) {
        self.totals.replace(Totals::default(), record.totals());
    }

    /// Returns the next cursor, which is 0 at the end, and about `count` records starting at
    /// position `cursor`. A record that exists throughout the iteration is returned exactly once.
    /// Stops early if the records are large, as measured by `bytes_of`.
    pub(crate) fn scan(
        &self,
        cursor: u64,
        count: usize,
        bytes_of: impl Fn(&R) -> usize,
    ) -> (u64, Vec<&R>) {
        const BYTES_MAX: usize = 1 << 20;
        let (mut found, mut bytes, mut last) = (Vec::new(), 0, None);
        for (position, record) in self.iter_from(self.rank(Position(cursor))) {
            // A cursor cannot point between two records with the same position.
            if (found.len() >= count || bytes >= BYTES_MAX) && last != Some(position) {
                return (position.0, found);
            }
            last = Some(position);
            bytes += bytes_of(record);
            found.push(record);
        }
        (0, found)
    }
}

/// Drops large tables on a background thread, because dropping a million records takes 0.1 s.
pub(crate) fn free(memory_bytes: usize, tables: impl Send + 'static) {
    const LARGE_BYTES: usize = 1 << 20;
    if memory_bytes > LARGE_BYTES {
        // If the thread cannot be spawned, the tables are dropped here.
        let _ = std::thread::Builder::new().name("free".into()).spawn(move || drop(tables));
    }
}
