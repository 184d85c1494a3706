//! A collection is a map from names to strings, ordered according to its [`Kind`]. The files in
//! `commands/` build every Redis type except strings on top of it, so undo, snapshots and the state
//! hash need no type-specific code.
//!
//! A small collection is *packed* into the bytes of its record (`packed.rs`). A larger one is
//! converted to [`Trees`], and never converted back. The *rank* of an element is the number of
//! elements before it.
//!
//! A collection still contains the expired fields of a hash; `unexpired.rs` filters them out.

use std::cmp::Ordering;
use std::iter::Chain;
use std::ops::Range;

use super::element::{self, SharedElement};
use super::expires::ExpiresAt;
use super::expiring::ExpiringFields;
use super::kind::{Element, Field, Kind, Order, score_key};
use super::packed;
use super::table::{ENTRY_BYTES, Item, Position, Secret, Table, Totals};
use super::tree::{self, Tree};

/// A read-only view of a collection's elements. A missing key is treated as an empty collection.
#[derive(Clone, Copy)]
pub(crate) enum Collection<'a> {
    Packed(Kind, &'a [u8]),
    Trees(&'a Trees),
}

impl crate::budget::Counted for Collection<'_> {
    const BYTES: usize = 24;
}

#[derive(Clone)]
pub(crate) struct Trees {
    pub(super) kind: Kind,
    secret: Secret,
    /// The elements without deadlines.
    pub(super) table: Table<SharedElement>,
    /// The same elements, ordered by score. Present only for a sorted set.
    by_score: Option<Tree<Position, SharedElement>>,
    /// `None` while no element has a deadline.
    expiring: Option<Box<ExpiringFields>>,
}

/// A double-ended iterator over a range of a collection's elements.
pub(crate) struct Elements<'a>(Source<'a>);

enum Source<'a> {
    Packed(std::vec::IntoIter<Element<'a>>),
    Tree(Entries<'a>),
    /// The fields with deadlines, followed by the other fields.
    Both(Box<Chain<Entries<'a>, Entries<'a>>>),
}

type Entries<'a> = tree::Iter<'a, Position, SharedElement>;

impl<'a> Collection<'a> {
    pub(crate) fn empty(kind: Kind) -> Collection<'static> {
        Collection::Packed(kind, &[])
    }

    pub(crate) fn kind(self) -> Kind {
        match self {
            Collection::Packed(kind, _) => kind,
            Collection::Trees(trees) => trees.kind,
        }
    }

    pub(crate) fn is_packed(self) -> bool {
        matches!(self, Collection::Packed(..))
    }

    pub(crate) fn len(self) -> usize {
        match self {
            Collection::Packed(_, bytes) => packed::len(bytes),
            Collection::Trees(trees) => {
                trees.table.len() + trees.by_deadline().map_or(0, Tree::len)
            }
        }
    }

    /// True only if the key does not exist, because a key is deleted along with its last element.
    pub(crate) fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Returns the number of items in a list, which is the sum of its chunks' item counts
    /// ([weights](element::weight)).
    pub(crate) fn weight(self) -> usize {
        match self {
            Collection::Packed(_, bytes) => packed::elements(bytes).map(element::weight).sum(),
            Collection::Trees(trees) => trees.in_order().weight(),
        }
    }

    /// Locates the list item at index `weight`. Returns the rank (index) of the list chunk that
    /// contains it, and the item's offset within that chunk.
    pub(crate) fn find_weight(self, mut weight: usize) -> (usize, usize) {
        let bytes = match self {
            Collection::Packed(_, bytes) => bytes,
            Collection::Trees(trees) => return trees.in_order().find_weight(weight),
        };
        for (rank, own) in packed::elements(bytes).map(element::weight).enumerate() {
            if weight < own {
                return (rank, weight);
            }
            weight -= own;
        }
        (self.len(), weight)
    }

    pub(crate) fn get(self, name: &[u8]) -> Option<&'a [u8]> {
        Some(self.field(name)?.value)
    }

    pub(crate) fn field(self, name: &[u8]) -> Option<Field<'a>> {
        let ([_, value], expires) = match self {
            Collection::Packed(_, bytes) => packed::find(bytes, name)?,
            Collection::Trees(trees) => trees.get(name)?.with_deadline(),
        };
        Some(Field { value, expires })
    }

    pub(crate) fn has_deadlines(self) -> bool {
        match self {
            Collection::Packed(_, bytes) => packed::has_deadlines(bytes),
            Collection::Trees(trees) => trees.expiring.is_some(),
        }
    }

    /// Iterates over the elements' expiration deadlines, starting at index `rank`. Elements with
    /// deadlines sort first, so iteration stops at the first element without one.
    pub(crate) fn deadlines_from(self, rank: usize) -> impl Iterator<Item = ExpiresAt> + use<'a> {
        let (bytes, tree) = match self {
            Collection::Packed(_, bytes) => (bytes, None),
            Collection::Trees(trees) => (&[][..], trees.by_deadline()),
        };
        let packed = packed::with_deadlines(bytes).map(|(_, expires)| expires);
        let packed = packed.take_while(|expires| !expires.is_never()).skip(rank);
        let entries = tree.into_iter().flat_map(move |tree| tree.iter_from(rank));
        packed.chain(entries.map(|(position, _)| ExpiresAt(position.0)))
    }

    /// Like [`Self::partition_point`], but applies the predicate to the elements' deadlines.
    pub(super) fn count_deadlines(self, is_before: impl Fn(ExpiresAt) -> bool) -> usize {
        let Collection::Trees(trees) = self else {
            return self.deadlines_from(0).take_while(|it| is_before(*it)).count();
        };
        let Some(tree) = trees.by_deadline() else { return 0 };
        tree.partition_point(&|(position, _)| is_before(ExpiresAt(position.0)))
    }

    /// Returns the elements in this index range. Indexes beyond the last element are ignored.
    pub(crate) fn range(self, ranks: Range<usize>) -> Elements<'a> {
        Elements(match self {
            Collection::Packed(_, bytes) => {
                let elements = packed::elements(bytes).take(ranks.end).skip(ranks.start);
                Source::Packed(Vec::from_iter(elements).into_iter())
            }
            Collection::Trees(trees) => trees.range(ranks),
        })
    }

    pub(crate) fn iter(self) -> Elements<'a> {
        self.range(0..self.len())
    }

    pub(crate) fn at(self, rank: usize) -> Option<Element<'a>> {
        match self {
            Collection::Packed(_, bytes) => packed::elements(bytes).nth(rank),
            Collection::Trees(_) => self.range(rank..rank.saturating_add(1)).next(),
        }
    }

    /// Returns the number of leading elements for which `is_before` is true, in logarithmic time.
    /// The predicate must be false for all later elements. Otherwise the result depends on the
    /// shape of the tree, which differs between nodes.
    pub(crate) fn partition_point(self, is_before: impl Fn(Element<'_>) -> bool) -> usize {
        match self {
            Collection::Packed(_, bytes) => {
                packed::elements(bytes).take_while(|it| is_before(*it)).count()
            }
            Collection::Trees(trees) => {
                trees.in_order().partition_point(&|(_, element)| is_before(element.get()))
            }
        }
    }

    /// Returns the number of elements whose names are less than or equal to `name`. The collection
    /// must be ordered by name. Faster than [`Self::partition_point`], because it dereferences few
    /// elements.
    pub(crate) fn rank_after(self, name: &[u8]) -> usize {
        let Collection::Trees(trees) = self else {
            return self.partition_point(|[own, _]| own <= name);
        };
        let compare = |element: &SharedElement| element.key().cmp(name).then(Ordering::Less);
        trees.in_order().rank_of(Position::from_name_prefix(name), compare)
    }

    /// Returns the next cursor, and about `count` elements starting at `cursor`. A packed
    /// collection returns all its elements, as in Redis. Not supported for kinds that are ordered
    /// by name.
    pub(crate) fn scan(self, cursor: u64, count: usize) -> (u64, Vec<(Element<'a>, ExpiresAt)>) {
        match self {
            Collection::Packed(_, bytes) => (0, packed::with_deadlines(bytes).collect()),
            Collection::Trees(trees) => {
                let (cursor, found) = trees.scan(cursor, count);
                (cursor, found.into_iter().map(SharedElement::with_deadline).collect())
            }
        }
    }
}

impl Trees {
    pub(super) fn new(kind: Kind, secret: Secret) -> Trees {
        let by_score = (kind.order() == Order::ByScore).then(Tree::default);
        Trees { kind, secret, table: Table::default(), by_score, expiring: None }
    }

    fn position_of(&self, name: &[u8]) -> Position {
        match self.kind.order() {
            Order::ByName => Position::from_name_prefix(name),
            Order::Any | Order::ByScore => self.secret.position_of_element(name),
        }
    }

    fn in_order(&self) -> &Tree<Position, SharedElement> {
        self.by_score.as_ref().unwrap_or(self.table.tree())
    }

    fn by_deadline(&self) -> Option<&Tree<Position, SharedElement>> {
        Some(self.expiring.as_ref()?.by_deadline())
    }

    fn get(&self, name: &[u8]) -> Option<&SharedElement> {
        let position = self.position_of(name);
        self.table
            .get(position, name)
            .or_else(|| self.expiring.as_ref()?.by_name().get(position, name))
    }

    fn range(&self, ranks: Range<usize>) -> Source<'_> {
        let Some(first) = self.by_deadline() else {
            return Source::Tree(self.in_order().range(ranks));
        };
        let rest = ranks.start.saturating_sub(first.len())..ranks.end.saturating_sub(first.len());
        Source::Both(Box::new(first.range(ranks).chain(self.in_order().range(rest))))
    }

    fn scan(&self, cursor: u64, count: usize) -> (u64, Vec<&SharedElement>) {
        let (next, mut found) = self.table.scan(cursor, count, SharedElement::memory_bytes);
        let Some(expiring) = &self.expiring else { return (next, found) };
        let (other_next, more) =
            expiring.by_name().scan(cursor, count, SharedElement::memory_bytes);
        found.extend(more);
        // A field's position is the same in the tables with and without deadlines, so the scan
        // finds the field even if it moves between them.
        let Some(next) = [next, other_next].into_iter().filter(|next| *next != 0).min() else {
            return (0, found);
        };
        found.retain(|field| self.position_of(field.key()) < Position(next));
        (next, found)
    }

    /// Inserts an element. Returns the previous element with the same name, if any.
    pub(super) fn put(&mut self, element: SharedElement) -> Option<SharedElement> {
        let position = self.position_of(element.key());
        let moved = self.remove_expiring(position, element.key());
        if !element.expires().is_never() {
            let old = moved.or_else(|| self.table.remove(position, element.key()));
            self.expiring.get_or_insert_default().insert(position, element);
            return old;
        }
        let Some(by_score) = &mut self.by_score else {
            return self.table.put(position, element).or(moved);
        };
        let old = self.table.put(position, element.clone());
        if let Some(old) = &old {
            remove_by_score(by_score, old);
        }
        by_score.insert(position_by_score(&element), element, |old, new| old.key().cmp(new.key()));
        old
    }

    pub(super) fn remove(&mut self, name: &[u8]) -> Option<SharedElement> {
        let position = self.position_of(name);
        let old =
            self.remove_expiring(position, name).or_else(|| self.table.remove(position, name))?;
        if let Some(by_score) = &mut self.by_score {
            remove_by_score(by_score, &old);
        }
        Some(old)
    }

    fn remove_expiring(&mut self, position: Position, name: &[u8]) -> Option<SharedElement> {
        let old = self.expiring.as_mut()?.remove(position, name)?;
        self.expiring.take_if(|expiring| expiring.by_name().len() == 0);
        Some(old)
    }

    /// Drops the elements, but keeps their totals (state hash, memory and count). See
    /// [`Table::keep_only_totals`].
    pub(super) fn keep_only_totals(&mut self) {
        self.table.keep_only_totals();
        self.by_score = None;
        if let Some(expiring) = &mut self.expiring {
            expiring.keep_only_totals();
        }
    }

    pub(super) fn totals(&self) -> Totals {
        let mut totals = self.table.totals();
        if self.kind.order() == Order::ByScore {
            totals.memory_bytes += totals.entry_count * ENTRY_BYTES;
            totals.entry_count *= 2;
        }
        if let Some(expiring) = &self.expiring {
            expiring.add_to(&mut totals);
        }
        totals
    }
}

fn position_by_score(element: &SharedElement) -> Position {
    Position(score_key(element.get()[1]))
}

fn remove_by_score(by_score: &mut Tree<Position, SharedElement>, element: &SharedElement) {
    let removed =
        by_score.remove(position_by_score(element), |other| other.key().cmp(element.key()));
    removed.expect("both trees of a sorted set have the same elements");
}

impl<'a> Iterator for Elements<'a> {
    type Item = Element<'a>;

    fn next(&mut self) -> Option<Element<'a>> {
        match &mut self.0 {
            Source::Packed(elements) => elements.next(),
            Source::Tree(entries) => Some(entries.next()?.1.get()),
            Source::Both(entries) => Some(entries.next()?.1.get()),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match &self.0 {
            Source::Packed(elements) => elements.size_hint(),
            Source::Tree(entries) => entries.size_hint(),
            Source::Both(entries) => entries.size_hint(),
        }
    }
}

impl DoubleEndedIterator for Elements<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            Source::Packed(elements) => elements.next_back(),
            Source::Tree(entries) => Some(entries.next_back()?.1.get()),
            Source::Both(entries) => Some(entries.next_back()?.1.get()),
        }
    }
}

impl ExactSizeIterator for Elements<'_> {}
