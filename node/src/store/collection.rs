//! A value with many *elements*, each with a name and a string. The files in `types/` build the
//! types of Redis from it. The store knows only the name of the type.

use xxhash_rust::xxh3::xxh3_128;

use super::ExpiresAt;
use super::record::{Record, natural};
use super::table::{Secret, Table};

#[derive(Clone)]
pub struct Collection {
    /// The reply to `TYPE`.
    type_name: Box<[u8]>,
    secret: Secret,
    /// The key of each record is the name of an element.
    pub(super) table: Table,
}

/// The name and the string of an element.
pub type Element<'a> = [&'a [u8]; 2];

pub(super) fn element(record: &Record) -> Element<'_> {
    let parts = record.string().expect("an element has a string");
    [parts.key, parts.value]
}

impl Collection {
    pub(super) fn new(type_name: &[u8], secret: Secret) -> Collection {
        Collection { type_name: type_name.into(), secret, table: Table::default() }
    }

    pub fn type_name(&self) -> &[u8] {
        &self.type_name
    }

    /// The number of elements. It is never 0, because a key is removed with its last element.
    pub fn count(&self) -> usize {
        self.table.len()
    }

    pub fn get(&self, name: &[u8]) -> Option<&[u8]> {
        let record = self.table.get(self.secret.place_of_element(name), name)?;
        Some(element(record)[1])
    }

    /// Returns the elements without the first `rank` ones. Their order is the same on all nodes.
    pub fn iter_from(&self, rank: usize) -> impl Iterator<Item = Element<'_>> {
        self.table.iter_from(rank).map(|(_, record)| element(record))
    }

    /// Returns the next cursor, and about `count` elements from `cursor` on.
    pub fn scan(&self, cursor: u64, count: usize) -> (u64, impl Iterator<Item = Element<'_>>) {
        let (cursor, records) = self.table.scan(cursor, count, Record::memory_bytes);
        (cursor, records.into_iter().map(element))
    }

    /// Sets an element, or removes it if `value` is `None`. Returns its old record.
    pub(super) fn set(&mut self, name: &[u8], value: Option<&[u8]>) -> Option<Record> {
        let place = self.secret.place_of_element(name);
        match value {
            Some(value) => {
                self.table.put(place, Record::new(natural(name, value, ExpiresAt::NEVER)))
            }
            None => self.table.remove(place, name),
        }
    }

    pub(super) fn state_hash(&self) -> u128 {
        self.table.totals().state_hash.wrapping_add(xxh3_128(&self.type_name))
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.table.totals().memory_bytes
    }
}
