//! A copy-on-write B-tree. A clone copies one pointer and shares all nodes. A modification copies
//! the nodes on its path if another tree shares them, and otherwise updates them in place.
//!
//! Any number of entries can have the same key. The caller orders them with a `compare` function,
//! which reports whether a value is before, equal to or after the one being looked up, and a binary
//! search finds the match.
//!
//! The *rank* of an entry is the number of entries before it. A tree's shape depends on its
//! history, but no method exposes the shape, so trees with the same entries behave identically.

mod search;

use std::cmp::Ordering;
use std::ops::Range;
use std::slice;
use std::sync::Arc;

use self::search::SearchKey;
use super::pointer::prefetch;

/// A node is split when it reaches this many entries or children. Tests use a small number to get
/// deep trees.
const WIDTH_MAX: usize = if cfg!(test) { 8 } else { 256 };
/// An iterator prefetches the value that it will return this many calls later.
const PREFETCH_DISTANCE: usize = 8;
/// How many bytes of a value to prefetch. The CPU's hardware prefetcher handles the rest.
const PREFETCH_BYTES: usize = 192;

pub(crate) trait Key: Ord + Copy {
    /// Maps the key to a number, such that a greater key never has a smaller number. Used only to
    /// guess the key's index within a node.
    fn number(self) -> u64;
}

pub(crate) trait Value: Clone {
    /// The value's weight. The tree maintains the sum of all weights. Within one tree, the weights
    /// must be either all zero or all nonzero.
    fn weight(&self) -> usize {
        0
    }

    /// Prefetches the first bytes that this value points to into the CPU cache.
    fn prefetch(&self, _bytes: usize) {}
}

impl Value for () {}

#[derive(Clone)]
pub(crate) struct Tree<K, V: Value> {
    len: usize,
    weight: usize,
    node: Arc<Node<K, V>>,
}

enum Node<K, V: Value> {
    Leaf(Vec<(K, V)>),
    /// The children, each paired with the lowest key of its range. The first child has no lower
    /// bound. Because keys can repeat, entries equal to a child's lowest key may also be in earlier
    /// children. No child is empty.
    Branch(Vec<(K, Tree<K, V>)>),
}

impl<K, V: Value> Node<K, V> {
    /// Prefetches all values of a leaf. Cloning or dropping a node updates a reference count in
    /// each value, so without this the CPU would stall on one cache miss after another.
    fn prefetch_values(&self) {
        if let Node::Leaf(entries) = self {
            for (_, value) in entries {
                value.prefetch(1);
            }
        }
    }
}

impl<K: Clone, V: Value> Clone for Node<K, V> {
    fn clone(&self) -> Self {
        self.prefetch_values();
        match self {
            Node::Leaf(entries) => Node::Leaf(entries.clone()),
            Node::Branch(children) => Node::Branch(children.clone()),
        }
    }
}

impl<K, V: Value> Drop for Node<K, V> {
    fn drop(&mut self) {
        self.prefetch_values();
    }
}

/// A double-ended iterator over a range of entries.
pub(crate) struct Iter<'a, K, V: Value> {
    tree: &'a Tree<K, V>,
    front: slice::Iter<'a, (K, V)>,
    /// The ranks of the entries between `front` and `back`.
    ranks: Range<usize>,
    back: slice::Iter<'a, (K, V)>,
}

impl<K, V: Value> Default for Tree<K, V> {
    fn default() -> Self {
        Tree { len: 0, weight: 0, node: Arc::new(Node::Leaf(Vec::new())) }
    }
}

impl<K: Key, V: Value> Tree<K, V> {
    fn of(node: Node<K, V>) -> Self {
        let (len, weight) = match &node {
            Node::Leaf(entries) => {
                let weights = entries.iter().map(|(_, value)| value.weight());
                (entries.len(), weights.take_while(|weight| *weight > 0).sum())
            }
            Node::Branch(children) => {
                (len_of(children), children.iter().map(|(_, child)| child.weight).sum())
            }
        };
        Tree { len, weight, node: Arc::new(node) }
    }

    pub(crate) fn weight(&self) -> usize {
        self.weight
    }

    /// Finds the entry that covers offset `weight`, where each entry spans as many units as its
    /// weight. Returns the entry's rank and the offset within that entry.
    pub(crate) fn find_weight(&self, weight: usize) -> (usize, usize) {
        match &*self.node {
            _ if weight >= self.weight => (self.len, weight - self.weight),
            Node::Leaf(entries) => locate(entries, weight, self.weight, |(_, it)| it.weight()),
            Node::Branch(children) => {
                let (at, rest) = locate(children, weight, self.weight, |(_, it)| it.weight);
                let (rank, rest) = children[at].1.find_weight(rest);
                (len_of(&children[..at]) + rank, rest)
            }
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, key: K, compare: impl Fn(&V) -> Ordering) -> Option<&V> {
        let (mut tree, mut search_key) = (self, SearchKey::new(key));
        loop {
            match &*tree.node {
                Node::Leaf(entries) => {
                    return Some(&entries[search_key.entry(entries, compare).ok()?].1);
                }
                Node::Branch(children) => tree = &children[search_key.child(children, &compare)].1,
            }
        }
    }

    /// Returns the first value with this key for which `is_wanted` is true.
    pub(crate) fn first_with(&self, key: K, is_wanted: &impl Fn(&V) -> bool) -> Option<&V> {
        match &*self.node {
            Node::Leaf(entries) => {
                let rest = &entries[SearchKey::new(key).count(entries, |other| other < key)..];
                rest.iter().take_while(|it| it.0 == key).map(|it| &it.1).find(|it| is_wanted(it))
            }
            Node::Branch(children) => {
                let at = SearchKey::new(key).count(&children[1..], |begin| begin < key);
                let more = children[at + 1..].iter().take_while(|it| it.0 == key).count();
                children[at..=at + more].iter().find_map(|it| it.1.first_with(key, is_wanted))
            }
        }
    }

    /// Prefetches the entries with these keys into the CPU cache. All searches descend in lockstep,
    /// so that their cache misses overlap.
    pub(crate) fn prefetch(&self, keys: impl Iterator<Item = K>) {
        let mut searches = Vec::from_iter(keys.map(|key| (&*self.node, SearchKey::new(key))));
        while !searches.is_empty() {
            searches.retain_mut(|(node, search_key)| match node {
                Node::Leaf(entries) => {
                    if let Ok(at) = search_key.entry(entries, |_| Ordering::Equal) {
                        entries[at].1.prefetch(PREFETCH_BYTES);
                    }
                    false
                }
                Node::Branch(children) => {
                    *node = &children[search_key.child(children, |_| Ordering::Equal)].1.node;
                    prefetch(*node, 1);
                    true
                }
            });
            for (node, search_key) in &searches {
                match node {
                    Node::Leaf(entries) => search_key.prefetch(entries),
                    Node::Branch(children) => search_key.prefetch(children),
                }
            }
        }
    }

    /// Looks up a value for modification. The caller must not change the value's weight.
    pub(crate) fn get_mut(&mut self, key: K, compare: impl Fn(&V) -> Ordering) -> Option<&mut V> {
        let (mut tree, mut search_key) = (self, SearchKey::new(key));
        loop {
            match Arc::make_mut(&mut tree.node) {
                Node::Leaf(entries) => {
                    return search_key.entry(entries, compare).ok().map(|at| &mut entries[at].1);
                }
                Node::Branch(children) => {
                    let at = search_key.child(children, &compare);
                    tree = &mut children[at].1;
                }
            }
        }
    }

    pub(crate) fn first(&self) -> Option<&(K, V)> {
        match &*self.node {
            Node::Leaf(entries) => entries.first(),
            Node::Branch(children) => children.first()?.1.first(),
        }
    }

    /// Returns the number of leading entries for which `is_before` is true. The predicate must be
    /// false for all later entries.
    pub(crate) fn partition_point(&self, is_before: &impl Fn(&(K, V)) -> bool) -> usize {
        match &*self.node {
            Node::Leaf(entries) => entries.partition_point(is_before),
            Node::Branch(children) => {
                let at = children[1..].partition_point(|(_, it)| it.first().is_some_and(is_before));
                len_of(&children[..at]) + children[at].1.partition_point(is_before)
            }
        }
    }

    /// Returns the number of entries with a lower key.
    pub(crate) fn rank(&self, key: K) -> usize {
        self.rank_of(key, |_| Ordering::Greater)
    }

    /// Returns the matching entry's rank (its index in sort order), or the rank at which it would
    /// be inserted.
    pub(crate) fn rank_of(&self, key: K, compare: impl Fn(&V) -> Ordering) -> usize {
        let (mut tree, mut search_key, mut before) = (self, SearchKey::new(key), 0);
        loop {
            match &*tree.node {
                Node::Leaf(entries) => {
                    let (Ok(at) | Err(at)) = search_key.entry(entries, compare);
                    return before + at;
                }
                Node::Branch(children) => {
                    let at = search_key.child(children, &compare);
                    before += len_of(&children[..at]);
                    tree = &children[at].1;
                }
            }
        }
    }

    /// Returns the entries in this index range. Indexes beyond the last entry are ignored.
    pub(crate) fn range(&self, ranks: Range<usize>) -> Iter<'_, K, V> {
        let ranks = ranks.start..ranks.end.min(self.len);
        Iter { tree: self, front: [].iter(), ranks, back: [].iter() }
    }

    /// Iterates over the entries in order, starting at `rank`.
    pub(crate) fn iter_from(&self, rank: usize) -> Iter<'_, K, V> {
        self.range(rank..self.len)
    }

    /// Calls `visit` on each value in order, stopping at the first error. Drops each leaf once it
    /// has been visited.
    pub(crate) fn consume<E>(self, visit: &mut impl FnMut(&V) -> Result<(), E>) -> Result<(), E> {
        let Node::Branch(children) = &*self.node else {
            return self.iter_from(0).try_for_each(|(_, value)| visit(value));
        };
        let children = children.clone();
        drop(self);
        children.into_iter().try_for_each(|(_, child)| child.consume(visit))
    }

    /// Returns the leaf that contains the entry at `rank`, and the entry's index in that leaf.
    fn leaf_of(&self, rank: usize) -> (&[(K, V)], usize) {
        let children = match &*self.node {
            Node::Leaf(entries) => return (entries, rank),
            Node::Branch(children) => children,
        };
        let (at, rank) = locate(children, rank, self.len, |(_, child)| child.len);
        children[at].1.leaf_of(rank)
    }

    /// Inserts an entry, or replaces an equal one and returns its value. `compare` receives an
    /// existing value, then the new one.
    pub(crate) fn insert(
        &mut self,
        key: K,
        value: V,
        compare: impl Fn(&V, &V) -> Ordering,
    ) -> Option<V> {
        let (old, upper) = self.insert_below(SearchKey::new(key), value, compare);
        if let Some(upper) = upper {
            let first = self.first().map_or(key, |(first, _)| *first);
            *self = Tree::of(Node::Branch(vec![(first, std::mem::take(self)), upper]));
        }
        old
    }

    /// Inserts into this subtree. Returns the replaced value, if any, and the new right sibling if
    /// this node was split.
    fn insert_below(
        &mut self,
        mut search_key: SearchKey<K>,
        value: V,
        compare: impl Fn(&V, &V) -> Ordering,
    ) -> (Option<V>, Option<(K, Self)>) {
        self.weight += value.weight();
        let (old, upper) = match Arc::make_mut(&mut self.node) {
            Node::Leaf(entries) => match search_key.entry(entries, |old| compare(old, &value)) {
                Ok(at) => (Some(std::mem::replace(&mut entries[at].1, value)), None),
                Err(at) => {
                    let upper = insert_or_split(entries, at, (search_key.key, value));
                    (None, upper.map(|upper| (upper[0].0, Tree::of(Node::Leaf(upper)))))
                }
            },
            Node::Branch(children) => {
                let at = search_key.child(children, |old| compare(old, &value));
                let (old, child) = children[at].1.insert_below(search_key, value, compare);
                let upper = child.and_then(|child| insert_or_split(children, at + 1, child));
                (old, upper.map(|upper| (upper[0].0, Tree::of(Node::Branch(upper)))))
            }
        };
        match &old {
            Some(old) => self.weight -= old.weight(),
            None => self.len += 1,
        }
        if let Some((_, upper)) = &upper {
            self.len -= upper.len;
            self.weight -= upper.weight;
        }
        (old, upper)
    }

    pub(crate) fn remove(&mut self, key: K, compare: impl Fn(&V) -> Ordering) -> Option<V> {
        let old = self.remove_below(SearchKey::new(key), compare);
        while let Node::Branch(children) = &*self.node
            && let [(_, only)] = &children[..]
        {
            *self = only.clone();
        }
        old
    }

    fn remove_below(
        &mut self,
        mut search_key: SearchKey<K>,
        compare: impl Fn(&V) -> Ordering,
    ) -> Option<V> {
        let old = match Arc::make_mut(&mut self.node) {
            Node::Leaf(entries) => entries.remove(search_key.entry(entries, compare).ok()?).1,
            Node::Branch(children) => {
                let at = search_key.child(children, &compare);
                let old = children[at].1.remove_below(search_key, compare)?;
                if children[at].1.len == 0 {
                    // Removing the first child must not change the key at which this branch's range
                    // starts.
                    let begin = children[0].0;
                    children.remove(at);
                    if let Some((first, _)) = children.first_mut() {
                        *first = begin;
                    }
                } else if children[at].1.width() <= WIDTH_MAX / 4 && children.len() > 1 {
                    merge(children, at.max(1));
                }
                old
            }
        };
        self.len -= 1;
        self.weight -= old.weight();
        Some(old)
    }

    fn width(&self) -> usize {
        match &*self.node {
            Node::Leaf(entries) => entries.len(),
            Node::Branch(children) => children.len(),
        }
    }
}

impl<'a, K: Key, V: Value> Iterator for Iter<'a, K, V> {
    type Item = &'a (K, V);

    fn next(&mut self) -> Option<&'a (K, V)> {
        if self.front.len() == 0 && !self.ranks.is_empty() {
            let (leaf, at) = self.tree.leaf_of(self.ranks.start);
            self.front = leaf[at..leaf.len().min(at + self.ranks.len())].iter();
            self.ranks.start += self.front.len();
        }
        if let Some((_, later)) = self.front.as_slice().get(PREFETCH_DISTANCE) {
            later.prefetch(PREFETCH_BYTES);
        }
        self.front.next().or_else(|| self.back.next())
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let len = self.front.len() + self.ranks.len() + self.back.len();
        (len, Some(len))
    }
}

impl<K: Key, V: Value> DoubleEndedIterator for Iter<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.back.len() == 0 && !self.ranks.is_empty() {
            let (leaf, at) = self.tree.leaf_of(self.ranks.end - 1);
            self.back = leaf[(at + 1).saturating_sub(self.ranks.len())..=at].iter();
            self.ranks.end -= self.back.len();
        }
        if let Some((_, later)) = self.back.clone().nth_back(PREFETCH_DISTANCE) {
            later.prefetch(PREFETCH_BYTES);
        }
        self.back.next_back().or_else(|| self.front.next_back())
    }
}

/// Treats the items as consecutive spans of length `size`, and finds the one that contains
/// `position`. Returns its index and the offset within it. `total` is the sum of all sizes, and
/// must be greater than `position`.
fn locate<T>(
    items: &[T],
    position: usize,
    total: usize,
    size: impl Fn(&T) -> usize,
) -> (usize, usize) {
    if position < total / 2 {
        let (mut at, mut rest) = (0, position);
        while rest >= size(&items[at]) {
            rest -= size(&items[at]);
            at += 1;
        }
        return (at, rest);
    }
    let (mut at, mut start) = (items.len(), total);
    while start > position {
        at -= 1;
        start -= size(&items[at]);
    }
    (at, position - start)
}

fn len_of<K, V: Value>(children: &[(K, Tree<K, V>)]) -> usize {
    children.iter().map(|(_, child)| child.len).sum()
}

/// Inserts an item. If the node is then full, splits it and returns the items for its new right
/// sibling.
fn insert_or_split<K, T>(items: &mut Vec<(K, T)>, at: usize, item: (K, T)) -> Option<Vec<(K, T)>> {
    // Round the capacity up to a power of two. A cloned node has no spare capacity, and `Vec`'s
    // default doubling could allocate more than a full node needs.
    items.reserve_exact((items.len() + 1).next_power_of_two() - items.len());
    items.insert(at, item);
    if items.len() < WIDTH_MAX {
        return None;
    }
    // Split unevenly when appending: snapshots are loaded in key order, so an even split would
    // leave every node half empty.
    let split_index = if at + 1 == items.len() { WIDTH_MAX / 4 * 3 } else { WIDTH_MAX / 2 };
    Some(items.split_off(split_index))
}

/// Merges the child `upper` into its predecessor, if both fit in one node.
fn merge<K: Key, V: Value>(children: &mut Vec<(K, Tree<K, V>)>, upper: usize) {
    if children[upper - 1].1.width() + children[upper].1.width() >= WIDTH_MAX {
        return;
    }
    let (_, moved) = children.remove(upper);
    let kept = &mut children[upper - 1].1;
    kept.len += moved.len;
    kept.weight += moved.weight;
    match (Arc::make_mut(&mut kept.node), &mut Arc::unwrap_or_clone(moved.node)) {
        (Node::Leaf(kept), Node::Leaf(moved)) => kept.append(moved),
        (Node::Branch(kept), Node::Branch(moved)) => kept.append(moved),
        _ => unreachable!("all leaves have the same depth"),
    }
}

#[cfg(test)]
mod tests;
