//! Modifies the elements of one collection, and charges the work and memory of each change to the
//! request's budget.

use super::collection::{Collection, Trees};
use super::element::SharedElement;
use super::expires::ExpiresAt;
use super::kind::{Element, Field, Kind};
use super::packed;
use super::record::{Form, Parts, Record};
use super::table::Secret;
use crate::budget::{Budget, Limit, TREE_STEPS};

/// Approximate per-element overhead: its header, and its entries in the trees and the undo log.
const ELEMENT_BYTES: usize = 64;
/// Approximate additional memory for a field with a deadline.
const DEADLINE_BYTES: usize = 32;
/// The size of an [`OldElement`], excluding the element that it holds.
const OLD_ELEMENT_BYTES: usize = 16;
/// Searching this many bytes of a packed collection costs one budget step.
const PACKED_BYTES_PER_STEP: usize = 64;

pub(crate) struct Editor<'a> {
    kind: Kind,
    secret: Secret,
    target: Target<'a>,
    has_changed: bool,
    budget: &'a Budget,
}

enum Target<'a> {
    /// A copy of the packed collection. When the edit finishes, a new record replaces the old one.
    Packed(Vec<u8>),
    /// The copy of a packed collection, after it has outgrown the packed encoding and been
    /// converted to trees.
    Unpacked(Trees),
    /// The trees inside the record, edited in place, and the list that collects old elements for
    /// the undo log.
    InPlace(&'a mut Trees, &'a mut Vec<OldElement>),
}

/// An element's state before a change, kept for the undo log.
#[derive(Clone)]
pub(super) enum OldElement {
    /// There was no element with this name.
    Missing(Box<[u8]>),
    Present(SharedElement),
}

impl OldElement {
    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            OldElement::Missing(name) => OLD_ELEMENT_BYTES + name.len(),
            OldElement::Present(element) => OLD_ELEMENT_BYTES + element.memory_bytes(),
        }
    }

    pub(super) fn get(&self) -> Option<Element<'_>> {
        match self {
            OldElement::Missing(_) => None,
            OldElement::Present(element) => Some(element.get()),
        }
    }

    pub(super) fn name(&self) -> &[u8] {
        match self {
            OldElement::Missing(name) => name,
            OldElement::Present(element) => element.get()[0],
        }
    }
}

impl<'a> Editor<'a> {
    pub(crate) fn of_packed(
        kind: Kind,
        secret: Secret,
        packed: &[u8],
        budget: &'a Budget,
    ) -> Editor<'a> {
        /// With this much spare capacity, most commands avoid a reallocation.
        const SPARE_BYTES: usize = 256;
        let mut copy = Vec::with_capacity(packed.len() + SPARE_BYTES);
        copy.extend_from_slice(packed);
        Editor { kind, secret, target: Target::Packed(copy), has_changed: false, budget }
    }

    pub(super) fn in_place(
        trees: &'a mut Trees,
        old_elements: &'a mut Vec<OldElement>,
        budget: &'a Budget,
    ) -> Editor<'a> {
        let (kind, secret) = (Collection::Trees(trees).kind(), Secret::default());
        Editor {
            kind,
            secret,
            target: Target::InPlace(trees, old_elements),
            has_changed: false,
            budget,
        }
    }

    /// Returns the elements, including all changes made so far.
    pub(crate) fn view(&self) -> Collection<'_> {
        match &self.target {
            Target::Packed(bytes) => Collection::Packed(self.kind, bytes),
            Target::Unpacked(trees) => Collection::Trees(trees),
            Target::InPlace(trees, _) => Collection::Trees(trees),
        }
    }

    /// Adds or replaces an element. Returns true if it is new.
    pub(crate) fn set(&mut self, name: &[u8], value: &[u8]) -> Result<bool, Limit> {
        self.set_field(name, Field { value, expires: ExpiresAt::NEVER })
    }

    /// Like [`Editor::set`], with a deadline.
    pub(crate) fn set_field(&mut self, name: &[u8], field: Field<'_>) -> Result<bool, Limit> {
        self.charge(ELEMENT_BYTES + name.len() + field.value.len())?;
        if !field.expires.is_never() {
            self.budget.change(DEADLINE_BYTES)?;
        }
        Ok(self.put([name, field.value], field.expires))
    }

    /// Sets a field's expiration deadline, if the field exists.
    pub(crate) fn set_deadline(&mut self, name: &[u8], expires: ExpiresAt) -> Result<(), Limit> {
        self.budget.for_command(|| {
            let Some(value) = self.view().get(name) else { return Ok(()) };
            self.budget.hold(value.len())?;
            let value = value.to_vec();
            self.set_field(name, Field { value: &value, expires }).map(drop)
        })
    }

    fn charge(&self, bytes: usize) -> Result<(), Limit> {
        self.budget.change(bytes)?;
        self.budget.spend(match &self.target {
            Target::Packed(packed) => packed.len() / PACKED_BYTES_PER_STEP,
            // Scores and deadlines are indexed in a second tree.
            _ if self.kind == Kind::SortedSet || self.view().has_deadlines() => TREE_STEPS,
            _ => 0,
        })
    }

    fn put(&mut self, element: Element<'_>, expires: ExpiresAt) -> bool {
        self.has_changed = true;
        match &mut self.target {
            Target::Packed(bytes) => {
                if let Some(is_new) = packed::set(bytes, self.kind.order(), element, expires) {
                    return is_new;
                }
                let mut trees = Trees::new(self.kind, self.secret);
                for (old, expires) in packed::with_deadlines(bytes) {
                    trees.put(SharedElement::new(self.kind, old, expires));
                }
                self.target = Target::Unpacked(trees);
                self.put(element, expires)
            }
            Target::Unpacked(trees) => {
                trees.put(SharedElement::new(self.kind, element, expires)).is_none()
            }
            Target::InPlace(trees, old_elements) => {
                let old = trees.put(SharedElement::new(self.kind, element, expires));
                let is_new = old.is_none();
                old_elements.push(
                    old.map_or_else(|| OldElement::Missing(element[0].into()), OldElement::Present),
                );
                is_new
            }
        }
    }

    /// Removes an element. Returns false if there is no element with this name.
    pub(crate) fn remove(&mut self, name: &[u8]) -> Result<bool, Limit> {
        self.charge(OLD_ELEMENT_BYTES)?;
        let existed = match &mut self.target {
            Target::Packed(bytes) => packed::remove(bytes, name),
            Target::Unpacked(trees) => trees.remove(name).is_some(),
            Target::InPlace(trees, old_elements) => {
                let count = old_elements.len();
                old_elements.extend(trees.remove(name).map(OldElement::Present));
                old_elements.len() > count
            }
        };
        self.has_changed |= existed;
        Ok(existed)
    }

    /// Returns the record that replaces a packed collection, or `None` if nothing changed or the
    /// collection is now empty.
    pub(crate) fn into_record(self, key: &[u8], expires: ExpiresAt) -> Option<Record> {
        match self.target {
            _ if self.view().is_empty() => None,
            Target::Packed(value) if self.has_changed => Some(Record::new(Parts {
                key,
                value: &value,
                form: Form::Packed(self.kind),
                expires,
            })),
            Target::Unpacked(trees) => Some(Record::of_trees(key, expires, trees)),
            Target::Packed(_) | Target::InPlace(..) => None,
        }
    }
}
