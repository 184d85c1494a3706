//! A large hash's expiring fields. They are stored separately from the other fields, so adding the
//! first field deadline does not require reorganizing the entire hash.

use super::element::SharedElement;
use super::table::{ENTRY_BYTES, Item, Position, Table, Totals};
use super::tree::Tree;

/// Approximate memory of an empty [`ExpiringFields`].
const EMPTY_BYTES: usize = 192;

#[derive(Clone, Default)]
pub(super) struct ExpiringFields {
    by_name: Table<SharedElement>,
    /// The same fields, keyed by deadline.
    by_deadline: Tree<Position, SharedElement>,
}

impl ExpiringFields {
    pub(super) fn by_name(&self) -> &Table<SharedElement> {
        &self.by_name
    }

    pub(super) fn by_deadline(&self) -> &Tree<Position, SharedElement> {
        &self.by_deadline
    }

    /// Adds an expiring field. The caller must first remove any field with the same name.
    pub(super) fn insert(&mut self, position: Position, field: SharedElement) {
        self.by_name.put(position, field.clone());
        let deadline = Position(field.expires().0);
        self.by_deadline.insert(deadline, field, |old, new| old.key().cmp(new.key()));
    }

    pub(super) fn remove(&mut self, position: Position, name: &[u8]) -> Option<SharedElement> {
        let deadline = Position(self.by_name.remove(position, name)?.expires().0);
        let old = self.by_deadline.remove(deadline, |other| other.key().cmp(name));
        Some(old.expect("both trees have the same fields"))
    }

    /// See [`Table::keep_only_totals`].
    pub(super) fn keep_only_totals(&mut self) {
        self.by_name.keep_only_totals();
        self.by_deadline = Tree::default();
    }

    pub(super) fn add_to(&self, totals: &mut Totals) {
        let own = self.by_name.totals();
        totals.state_hash = totals.state_hash.wrapping_add(own.state_hash);
        totals.memory_bytes += EMPTY_BYTES + own.memory_bytes + own.entry_count * ENTRY_BYTES;
        totals.entry_count += 2 * own.entry_count;
    }
}
