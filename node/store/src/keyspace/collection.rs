//! A collection is a map from names to strings, in the order of its [`Kind`]. The files in
//! `commands/` build all Redis types from it, except strings. So undo, snapshots and the state hash
//! need no code for each type.
//!
//! A small collection is *packed* into the bytes of its record (`packed.rs`). A larger one has
//! [`Trees`], and is never packed again. The *rank* of an element is the number of elements before it.

use std::cmp::Ordering;
use std::ops::Range;

use super::element::{self, SharedElement};
use super::kind::{Element, Kind, Order, score_key};
use super::packed;
use super::table::{ENTRY_BYTES, Item, Place, Secret, Table, Totals};
use super::tree::{self, Tree};

/// The elements of a collection, for reading. A key that does not exist has an empty collection.
#[derive(Clone, Copy)]
pub(crate) enum Collection<'a> {
    Packed(Kind, &'a [u8]),
    Trees(&'a Trees),
}

#[derive(Clone)]
pub(crate) struct Trees {
    pub(super) kind: Kind,
    secret: Secret,
    pub(super) table: Table<SharedElement>,
    /// The same elements in the order of their scores. Only a sorted set has it.
    by_score: Option<Tree<Place, SharedElement>>,
}

/// An iterator over some elements of a collection, in both directions.
pub(crate) struct Elements<'a>(Source<'a>);

enum Source<'a> {
    Packed(std::vec::IntoIter<Element<'a>>),
    Tree(tree::Iter<'a, Place, SharedElement>),
}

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
            Collection::Trees(trees) => trees.table.len(),
        }
    }

    /// True only if the key does not exist, because a key is removed with its last element.
    pub(crate) fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Returns the sum of the [weights](element::weight) in a list.
    pub(crate) fn weight(self) -> usize {
        match self {
            Collection::Packed(_, bytes) => packed::elements(bytes).map(element::weight).sum(),
            Collection::Trees(trees) => trees.in_order().weight(),
        }
    }

    /// Returns how many elements at the beginning of a list weigh at most `weight` together, and the
    /// rest of `weight`.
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
        let [_, value] = match self {
            Collection::Packed(_, bytes) => packed::elements(bytes).find(|it| it[0] == name)?,
            Collection::Trees(trees) => trees.table.get(trees.place_of(name), name)?.get(),
        };
        Some(value)
    }

    /// Returns the elements with these ranks. Ranks beyond the last element are ignored.
    pub(crate) fn range(self, ranks: Range<usize>) -> Elements<'a> {
        Elements(match self {
            Collection::Packed(_, bytes) => {
                let elements = packed::elements(bytes).take(ranks.end).skip(ranks.start);
                Source::Packed(Vec::from_iter(elements).into_iter())
            }
            Collection::Trees(trees) => Source::Tree(trees.in_order().range(ranks)),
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

    /// Returns the number of elements at the beginning for which `is_before` is true. It must be
    /// false for all later ones: otherwise the result depends on the shape of the tree, which differs
    /// between nodes. The time is logarithmic.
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

    /// Returns the number of elements whose names are not higher than `name`. The collection must be
    /// ordered by name. This is faster than [`Self::partition_point`], because it loads few elements.
    pub(crate) fn rank_behind(self, name: &[u8]) -> usize {
        let Collection::Trees(trees) = self else {
            return self.partition_point(|[own, _]| own <= name);
        };
        let compare = |element: &SharedElement| element.key().cmp(name).then(Ordering::Less);
        trees.in_order().rank_of(Place::in_order_of(name), compare)
    }

    /// Returns the next cursor, and about `count` elements from `cursor` on. A packed collection
    /// returns all its elements, as in Redis. Not for kinds that are ordered by name.
    pub(crate) fn scan(self, cursor: u64, count: usize) -> (u64, Vec<Element<'a>>) {
        let Collection::Trees(trees) = self else { return (0, self.iter().collect()) };
        let (cursor, found) = trees.table.scan(cursor, count, SharedElement::memory_bytes);
        (cursor, found.into_iter().map(SharedElement::get).collect())
    }
}

impl Trees {
    pub(super) fn new(kind: Kind, secret: Secret) -> Trees {
        let by_score = (kind.order() == Order::ByScore).then(Tree::default);
        Trees { kind, secret, table: Table::default(), by_score }
    }

    fn place_of(&self, name: &[u8]) -> Place {
        match self.kind.order() {
            Order::ByName => Place::in_order_of(name),
            Order::Any | Order::ByScore => self.secret.place_of_element(name),
        }
    }

    fn in_order(&self) -> &Tree<Place, SharedElement> {
        self.by_score.as_ref().unwrap_or(self.table.tree())
    }

    /// Returns the element that had the same name.
    pub(super) fn put(&mut self, element: SharedElement) -> Option<SharedElement> {
        let place = self.place_of(element.key());
        let Some(by_score) = &mut self.by_score else { return self.table.put(place, element) };
        let old = self.table.put(place, element.clone());
        if let Some(old) = &old {
            remove_by_score(by_score, old);
        }
        by_score.insert(place_by_score(&element), element, |old, new| old.key().cmp(new.key()));
        old
    }

    pub(super) fn remove(&mut self, name: &[u8]) -> Option<SharedElement> {
        let old = self.table.remove(self.place_of(name), name)?;
        if let Some(by_score) = &mut self.by_score {
            remove_by_score(by_score, &old);
        }
        Some(old)
    }

    /// Drops the elements, but keeps their sums. See [`Table::keep_only_sums`].
    pub(super) fn keep_only_sums(&mut self) {
        self.table.keep_only_sums();
        self.by_score = None;
    }

    pub(super) fn totals(&self) -> Totals {
        let mut totals = self.table.totals();
        if self.kind.order() == Order::ByScore {
            totals.memory_bytes += totals.entry_count * ENTRY_BYTES;
            totals.entry_count *= 2;
        }
        totals
    }
}

fn place_by_score(element: &SharedElement) -> Place {
    Place(score_key(element.get()[1]))
}

fn remove_by_score(by_score: &mut Tree<Place, SharedElement>, element: &SharedElement) {
    let removed = by_score.remove(place_by_score(element), |other| other.key().cmp(element.key()));
    removed.expect("both trees of a sorted set have the same elements");
}

impl<'a> Iterator for Elements<'a> {
    type Item = Element<'a>;

    fn next(&mut self) -> Option<Element<'a>> {
        match &mut self.0 {
            Source::Packed(elements) => elements.next(),
            Source::Tree(entries) => Some(entries.next()?.1.get()),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match &self.0 {
            Source::Packed(elements) => elements.size_hint(),
            Source::Tree(entries) => entries.size_hint(),
        }
    }
}

impl DoubleEndedIterator for Elements<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            Source::Packed(elements) => elements.next_back(),
            Source::Tree(entries) => Some(entries.next_back()?.1.get()),
        }
    }
}

impl ExactSizeIterator for Elements<'_> {}
