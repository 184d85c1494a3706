//! Loads the records of a snapshot into a keyspace. Loading cannot be undone, and is invisible to
//! `WATCH`.

use super::Keyspace;
use super::collection::Trees;
use super::element::SharedElement;
use super::expires::ExpiresAt;
use super::kind::{Element, Kind};
use super::record::Record;

/// A record with a large collection whose elements are still being loaded.
pub(crate) struct IncompleteRecord(Record);

impl IncompleteRecord {
    /// Adds an element to the collection. Returns `None` if the element has a deadline but is not a
    /// hash field.
    pub(crate) fn add(&mut self, element: Element<'_>, expires: ExpiresAt) -> Option<()> {
        let trees = self.trees();
        if trees.kind != Kind::Hash && !expires.is_never() {
            return None;
        }
        trees.put(SharedElement::new(trees.kind, element, expires));
        Some(())
    }

    /// Drops the elements loaded so far, but keeps their totals (state hash, memory and count).
    pub(crate) fn keep_only_totals(&mut self) {
        self.trees().keep_only_totals();
    }

    pub(crate) fn finish(self) -> Record {
        self.0
    }

    fn trees(&mut self) -> &mut Trees {
        self.0.trees_mut().expect("this record was created with trees")
    }
}

impl Keyspace {
    /// Starts loading a large collection. Returns `None` if `kind` is not a valid [`Kind`] number.
    pub(crate) fn begin_collection(
        &self,
        key: &[u8],
        expires: ExpiresAt,
        kind: u8,
    ) -> Option<IncompleteRecord> {
        let trees = Trees::new(*Kind::ALL.get(usize::from(kind))?, self.secret);
        Some(IncompleteRecord(Record::of_trees(key, expires, trees)))
    }

    pub(crate) fn load(&mut self, db: u8, record: Record) {
        let position = self.secret.position_of_key(record.key());
        self.database_mut(db).put(position, record);
    }

    /// Includes a record in the state hash without storing it.
    pub(crate) fn load_totals(&mut self, db: u8, record: &Record) {
        self.database_mut(db).table.add_to_totals(record);
    }
}
