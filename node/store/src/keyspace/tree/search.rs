//! Interpolation search for a key within one tree node.

use std::cmp::Ordering;

use super::{Key, Tree, Value};
use crate::keyspace::pointer::prefetch;

/// How many items next to the guess are scanned linearly before falling back to binary search.
const LINEAR_SCAN_MAX: usize = if cfg!(test) { 2 } else { 16 };

/// A key, and a guess at where it is in the current node. Hashes are uniformly distributed, so the
/// guess is usually close. A search then reads only a small part of the node, and usually avoids
/// cache misses.
#[derive(Clone, Copy)]
pub(super) struct SearchKey<K> {
    pub(super) key: K,
    /// The fraction of the node's key range that lies below the key. `None` if the parent does not
    /// know that range.
    guess: Option<f32>,
}

impl<K: Key> SearchKey<K> {
    pub(super) fn new(key: K) -> SearchKey<K> {
        SearchKey { key, guess: None }
    }

    fn fraction_of(self, low: K, high: K) -> f32 {
        let from_low = |key: K| key.number().saturating_sub(low.number()) as f32;
        from_low(self.key) / (from_low(high) + 1.0)
    }

    fn guessed_index<T>(self, items: &[(K, T)]) -> usize {
        let part = match (self.guess, items) {
            (Some(part), _) => part,
            (None, [(first, _), .., (last, _)]) => self.fraction_of(*first, *last),
            (None, _) => return 0,
        };
        items.len().min((part * items.len() as f32) as usize)
    }

    /// Prefetches the items around the guess.
    pub(super) fn prefetch<T>(self, items: &[(K, T)]) {
        let first = self.guessed_index(items).saturating_sub(LINEAR_SCAN_MAX / 2);
        prefetch(items[first..].as_ptr(), (LINEAR_SCAN_MAX + 1) * size_of::<(K, T)>());
    }

    /// Returns the number of leading items for which `is_before` is true.
    pub(super) fn count<T>(self, items: &[(K, T)], is_before: impl Fn(K) -> bool) -> usize {
        let is_before = |(key, _): &(K, T)| is_before(*key);
        let (lower, upper) = items.split_at(self.guessed_index(items));
        match upper.iter().take(LINEAR_SCAN_MAX).take_while(|it| is_before(it)).count() {
            0 => match lower.iter().rev().take(LINEAR_SCAN_MAX).position(is_before) {
                Some(fewer) => lower.len() - fewer,
                None => lower.partition_point(is_before),
            },
            LINEAR_SCAN_MAX => lower.len() + upper.partition_point(is_before),
            more => lower.len() + more,
        }
    }

    /// Returns the index of the child where the entry belongs, and updates the guess for that
    /// child.
    pub(super) fn child<V: Value>(
        &mut self,
        children: &[(K, Tree<K, V>)],
        compare: impl Fn(&V) -> Ordering,
    ) -> usize {
        let mut at = self.count(&children[1..], |first| first <= self.key);
        if children[at].0 == self.key {
            // Several children may contain this key, so compare their first entries.
            let is_reached = |(key, value): &(K, V)| *key == self.key && compare(value).is_le();
            at = children[1..=at].partition_point(|(begin, child)| {
                *begin < self.key || child.first().is_some_and(is_reached)
            });
        }
        let next = children.get(at + 1).filter(|_| at > 0);
        self.guess = next.map(|(end, _)| self.fraction_of(children[at].0, *end));
        at
    }

    /// Returns `Ok` with the index of the matching entry, or `Err` with the index where it would be
    /// inserted.
    pub(super) fn entry<V>(
        self,
        entries: &[(K, V)],
        compare: impl Fn(&V) -> Ordering,
    ) -> Result<usize, usize> {
        let at = self.count(entries, |key| key < self.key);
        let has_key = |(key, _): &(K, V)| *key == self.key;
        // Most keys are unique. For a unique key, skip the search for the end of the run of equal
        // keys, because it would cause cache misses.
        let count = match entries.get(at + 1).is_some_and(has_key) {
            true => entries[at..].partition_point(has_key),
            false => entries.get(at).is_some_and(has_key).into(),
        };
        let found = entries[at..at + count].binary_search_by(|(_, value)| compare(value));
        found.map(|index| at + index).map_err(|index| at + index)
    }
}
