//! The search for a key in one node of a tree.

use std::cmp::Ordering;

use super::{Key, Tree, Value};
use crate::keyspace::pointer::prefetch;

/// A search looks at this many items beside its guess, before it begins a binary search.
const NEAR: usize = if cfg!(test) { 2 } else { 16 };

/// A key, and a guess where it is in the current node. Hashes are spread evenly, so the guess is
/// good. A search then reads little of a node, and mostly does not have to wait for the memory.
#[derive(Clone, Copy)]
pub(super) struct Wanted<K> {
    pub(super) key: K,
    /// The part of the node's range that is below the key. `None` if the parent does not know this range.
    guess: Option<f32>,
}

impl<K: Key> Wanted<K> {
    pub(super) fn new(key: K) -> Wanted<K> {
        Wanted { key, guess: None }
    }

    fn part_of(self, low: K, high: K) -> f32 {
        let from_low = |key: K| key.number().saturating_sub(low.number()) as f32;
        from_low(self.key) / (from_low(high) + 1.0)
    }

    fn guessed_index<T>(self, items: &[(K, T)]) -> usize {
        let part = match (self.guess, items) {
            (Some(part), _) => part,
            (None, [(first, _), .., (last, _)]) => self.part_of(*first, *last),
            (None, _) => return 0,
        };
        items.len().min((part * items.len() as f32) as usize)
    }

    /// Begins to load the items around the guess.
    pub(super) fn prefetch<T>(self, items: &[(K, T)]) {
        let first = self.guessed_index(items).saturating_sub(NEAR / 2);
        prefetch(items[first..].as_ptr(), (NEAR + 1) * size_of::<(K, T)>());
    }

    /// Returns the number of items at the beginning for which `is_before` is true.
    pub(super) fn count<T>(self, items: &[(K, T)], is_before: impl Fn(K) -> bool) -> usize {
        let is_before = |(key, _): &(K, T)| is_before(*key);
        let (lower, upper) = items.split_at(self.guessed_index(items));
        match upper.iter().take(NEAR).take_while(|it| is_before(it)).count() {
            0 => match lower.iter().rev().take(NEAR).position(is_before) {
                Some(fewer) => lower.len() - fewer,
                None => lower.partition_point(is_before),
            },
            NEAR => lower.len() + upper.partition_point(is_before),
            more => lower.len() + more,
        }
    }

    /// Returns the index of the child to which the wanted entry belongs, and makes the guess for this
    /// child.
    pub(super) fn child<V: Value>(
        &mut self,
        children: &[(K, Tree<K, V>)],
        compare: impl Fn(&V) -> Ordering,
    ) -> usize {
        let mut at = self.count(&children[1..], |first| first <= self.key);
        if children[at].0 == self.key {
            // Several children may have entries with this key. Their first entries decide.
            let is_reached = |(key, value): &(K, V)| *key == self.key && compare(value).is_le();
            at = children[1..=at].partition_point(|(begin, child)| {
                *begin < self.key || child.first().is_some_and(is_reached)
            });
        }
        let next = children.get(at + 1).filter(|_| at > 0);
        self.guess = next.map(|(end, _)| self.part_of(children[at].0, *end));
        at
    }

    /// Returns the index of the wanted entry, or as an error the index at which it belongs.
    pub(super) fn entry<V>(
        self,
        entries: &[(K, V)],
        compare: impl Fn(&V) -> Ordering,
    ) -> Result<usize, usize> {
        let at = self.count(entries, |key| key < self.key);
        let has_key = |(key, _): &(K, V)| *key == self.key;
        // Most keys are unique. Then no search is needed, which would wait for the memory.
        let count = match entries.get(at + 1).is_some_and(has_key) {
            true => entries[at..].partition_point(has_key),
            false => entries.get(at).is_some_and(has_key).into(),
        };
        let found = entries[at..at + count].binary_search_by(|(_, value)| compare(value));
        found.map(|index| at + index).map_err(|index| at + index)
    }
}
