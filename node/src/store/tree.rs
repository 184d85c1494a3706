//! A B-tree whose copies share their nodes. A copy costs one pointer. A change copies the nodes on
//! its path if another tree shares them, and changes them in place otherwise.
//!
//! Several entries can have the same key. The caller orders them with a function `compare`, which
//! says whether a value is before, equal to or after the wanted one. Such entries are always in one
//! leaf, so they must be rare.
//!
//! The *rank* of an entry is the number of entries before it. The shape of a tree depends on earlier
//! changes, but no function shows the shape. So trees with the same entries behave alike.

use std::cmp::Ordering;
use std::sync::Arc;

/// A node is divided when it has this number of entries or children. Tests use a small number, so
/// that their trees are deep.
const WIDTH_MAX: usize = if cfg!(test) { 8 } else { 256 };

pub(super) trait Key: Ord + Copy {
    /// A number that does not decrease if the key increases. It is used only for guesses.
    fn number(self) -> u64;
}

/// A key, and a guess where it is in the current node. Hashes are spread evenly, so the guess is
/// good. A search then reads little of a node, and mostly does not have to wait for the memory.
#[derive(Clone, Copy)]
struct Wanted<K> {
    key: K,
    /// The part of the node's range that is below the key, in 256ths.
    guess: usize,
}

#[derive(Clone)]
pub(super) struct Tree<K, V> {
    len: usize,
    node: Arc<Node<K, V>>,
}

#[derive(Clone)]
enum Node<K, V> {
    Leaf(Vec<(K, V)>),
    /// Each child with the key at which its range begins. The first child has no lower limit.
    Branch(Vec<(K, Tree<K, V>)>),
}

impl<K, V> Default for Tree<K, V> {
    fn default() -> Self {
        Tree { len: 0, node: Arc::new(Node::Leaf(Vec::new())) }
    }
}

impl<K: Key, V: Clone> Tree<K, V> {
    fn of(node: Node<K, V>) -> Self {
        let len = match &node {
            Node::Leaf(entries) => entries.len(),
            Node::Branch(children) => children.iter().map(|(_, child)| child.len).sum(),
        };
        Tree { len, node: Arc::new(node) }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, key: K, compare: impl Fn(&V) -> Ordering) -> Option<&V> {
        let (mut tree, mut wanted) = (self, Wanted::new(key));
        loop {
            match &*tree.node {
                Node::Leaf(entries) => {
                    return Some(&entries[wanted.entry(entries, compare).ok()?].1);
                }
                Node::Branch(children) => tree = &children[wanted.child(children)].1,
            }
        }
    }

    pub(super) fn get_mut(&mut self, key: K, compare: impl Fn(&V) -> Ordering) -> Option<&mut V> {
        let (mut tree, mut wanted) = (self, Wanted::new(key));
        loop {
            match Arc::make_mut(&mut tree.node) {
                Node::Leaf(entries) => {
                    return wanted.entry(entries, compare).ok().map(|at| &mut entries[at].1);
                }
                Node::Branch(children) => {
                    let at = wanted.child(children);
                    tree = &mut children[at].1;
                }
            }
        }
    }

    /// Returns the number of entries with a lower key.
    pub(super) fn rank(&self, key: K) -> usize {
        match &*self.node {
            Node::Leaf(entries) => entries.partition_point(|(other, _)| *other < key),
            Node::Branch(children) => {
                let at = Wanted::new(key).child(children);
                let before: usize = children[..at].iter().map(|(_, child)| child.len).sum();
                before + children[at].1.rank(key)
            }
        }
    }

    /// Returns the entries in their order, beginning at `rank`.
    pub(super) fn iter_from(&self, mut rank: usize) -> impl Iterator<Item = &(K, V)> {
        let leaves = std::iter::from_fn(move || {
            let entries = self.leaf_from(rank)?;
            rank += entries.len();
            Some(entries)
        });
        leaves.flatten()
    }

    /// Returns the entry at `rank` and the later entries of its leaf.
    fn leaf_from(&self, mut rank: usize) -> Option<&[(K, V)]> {
        match &*self.node {
            Node::Leaf(entries) => entries.get(rank..).filter(|rest| !rest.is_empty()),
            Node::Branch(children) => {
                for (_, child) in children {
                    if rank < child.len {
                        return child.leaf_from(rank);
                    }
                    rank -= child.len;
                }
                None
            }
        }
    }

    /// Adds an entry, or replaces an equal one and returns its value. `compare` gets an old value,
    /// then the new one.
    pub(super) fn insert(
        &mut self,
        key: K,
        value: V,
        compare: impl Fn(&V, &V) -> Ordering,
    ) -> Option<V> {
        let (old, upper) = self.insert_below(Wanted::new(key), value, compare);
        if let Some(upper) = upper {
            let first = self.iter_from(0).next().map_or(key, |(first, _)| *first);
            *self = Tree::of(Node::Branch(vec![(first, std::mem::take(self)), upper]));
        }
        old
    }

    /// Also returns the upper part of this node, if the node was divided.
    fn insert_below(
        &mut self,
        mut wanted: Wanted<K>,
        value: V,
        compare: impl Fn(&V, &V) -> Ordering,
    ) -> (Option<V>, Option<(K, Self)>) {
        let upper = match Arc::make_mut(&mut self.node) {
            Node::Leaf(entries) => match wanted.entry(entries, |old| compare(old, &value)) {
                Ok(at) => return (Some(std::mem::replace(&mut entries[at].1, value)), None),
                Err(at) => insert_or_divide(entries, at, (wanted.key, value))
                    .map(|upper| (upper[0].0, Tree::of(Node::Leaf(upper)))),
            },
            Node::Branch(children) => {
                let at = wanted.child(children);
                match children[at].1.insert_below(wanted, value, compare) {
                    (Some(old), _) => return (Some(old), None),
                    (None, None) => None,
                    (None, Some(child)) => insert_or_divide(children, at + 1, child)
                        .map(|upper| (upper[0].0, Tree::of(Node::Branch(upper)))),
                }
            }
        };
        self.len = self.len + 1 - upper.as_ref().map_or(0, |(_, upper)| upper.len);
        (None, upper)
    }

    pub(super) fn remove(&mut self, key: K, compare: impl Fn(&V) -> Ordering) -> Option<V> {
        let old = self.remove_below(Wanted::new(key), compare);
        while let Node::Branch(children) = &*self.node
            && let [(_, only)] = &children[..]
        {
            *self = only.clone();
        }
        old
    }

    fn remove_below(
        &mut self,
        mut wanted: Wanted<K>,
        compare: impl Fn(&V) -> Ordering,
    ) -> Option<V> {
        let old = match Arc::make_mut(&mut self.node) {
            Node::Leaf(entries) => entries.remove(wanted.entry(entries, compare).ok()?).1,
            Node::Branch(children) => {
                let at = wanted.child(children);
                let old = children[at].1.remove_below(wanted, compare)?;
                if children[at].1.width() <= WIDTH_MAX / 4 && children.len() > 1 {
                    join(children, at.max(1));
                }
                old
            }
        };
        self.len -= 1;
        Some(old)
    }

    fn width(&self) -> usize {
        match &*self.node {
            Node::Leaf(entries) => entries.len(),
            Node::Branch(children) => children.len(),
        }
    }
}

impl<K: Key> Wanted<K> {
    fn new(key: K) -> Wanted<K> {
        Wanted { key, guess: 128 }
    }

    /// Returns the number of items at the beginning for which `is_before` is true.
    fn count<T>(self, items: &[(K, T)], is_before: impl Fn(K) -> bool) -> usize {
        let (lower, upper) = items.split_at(items.len() * self.guess / 256);
        match upper.iter().take_while(|(key, _)| is_before(*key)).count() {
            0 => lower.iter().rposition(|(key, _)| is_before(*key)).map_or(0, |at| at + 1),
            more => lower.len() + more,
        }
    }

    /// Returns the index of the child whose range has the key, and makes the guess for this child.
    fn child<T>(&mut self, children: &[(K, T)]) -> usize {
        let at = self.count(&children[1..], |first| first <= self.key);
        self.guess = children.get(at + 1).map_or(128, |(end, _)| {
            let from_start = |key: K| key.number().saturating_sub(children[at].0.number());
            (from_start(self.key) / (from_start(*end) / 256 + 1)) as usize
        });
        at
    }

    /// Returns the index of the wanted entry, or as an error the index at which it belongs.
    fn entry<V>(
        self,
        entries: &[(K, V)],
        compare: impl Fn(&V) -> Ordering,
    ) -> Result<usize, usize> {
        let mut at = self.count(entries, |key| key < self.key);
        while let Some((_, value)) = entries.get(at).filter(|(key, _)| *key == self.key) {
            match compare(value) {
                Ordering::Less => at += 1,
                Ordering::Equal => return Ok(at),
                Ordering::Greater => break,
            }
        }
        Err(at)
    }
}

/// Inserts an item. If the node is full then, removes and returns its upper part.
fn insert_or_divide<K: Ord, T>(
    items: &mut Vec<(K, T)>,
    at: usize,
    item: (K, T),
) -> Option<Vec<(K, T)>> {
    // A copied node has no spare capacity. Doubling it would exceed the size of a full node.
    items.reserve_exact((items.len() + 1).next_power_of_two() - items.len());
    items.insert(at, item);
    if items.len() < WIDTH_MAX {
        return None;
    }
    // A snapshot is loaded in the order of the keys. Its nodes must not all stay half empty.
    let wanted = if at + 1 == items.len() { WIDTH_MAX / 4 * 3 } else { WIDTH_MAX / 2 };
    let mut borders = (wanted..items.len()).chain((1..wanted).rev());
    let border = borders.find(|at| items[at - 1].0 != items[*at].0)?;
    Some(items.split_off(border))
}

/// Joins the child `upper` with the child before it, if they fit into one node.
fn join<K: Key, V: Clone>(children: &mut Vec<(K, Tree<K, V>)>, upper: usize) {
    if children[upper - 1].1.width() + children[upper].1.width() >= WIDTH_MAX {
        return;
    }
    let (_, moved) = children.remove(upper);
    let kept = &mut children[upper - 1].1;
    kept.len += moved.len;
    match (Arc::make_mut(&mut kept.node), Arc::unwrap_or_clone(moved.node)) {
        (Node::Leaf(kept), Node::Leaf(moved)) => kept.extend(moved),
        (Node::Branch(kept), Node::Branch(moved)) => kept.extend(moved),
        _ => unreachable!("all leaves have the same depth"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    /// A value is a name, which orders the entries with the same key, and a content.
    type Tested = Tree<u32, (u32, u32)>;
    type Model = BTreeMap<(u32, u32), u32>;

    impl Key for u32 {
        fn number(self) -> u64 {
            u64::from(self) << 8
        }
    }

    fn check(tree: &Tested, model: &Model) {
        let entries = |rank| tree.iter_from(rank).map(|(key, (name, value))| (*key, *name, *value));
        let expected = || model.iter().map(|((key, name), value)| (*key, *name, *value));
        assert_eq!(tree.len(), model.len());
        assert!(entries(0).eq(expected()));
        for (rank, (key, name, value)) in expected().enumerate() {
            assert_eq!(entries(rank).next(), Some((key, name, value)));
            assert_eq!(tree.get(key, |old| old.0.cmp(&name)), Some(&(name, value)));
            assert_eq!(tree.rank(key), rank - model.range((key, 0)..(key, name)).count());
        }
        assert_eq!(entries(model.len()).next(), None);
    }

    fn nodes(tree: &Tested) -> Vec<*const Node<u32, (u32, u32)>> {
        let mut all = vec![Arc::as_ptr(&tree.node)];
        if let Node::Branch(children) = &*tree.node {
            all.extend(children.iter().flat_map(|(_, child)| nodes(child)));
        }
        all
    }

    /// The tree grows and shrinks in turn. Each copy must keep the entries that it had.
    #[test]
    fn tree_and_its_copies_behave_like_a_sorted_map() {
        for seed in 0..60 {
            let mut random = SmallRng::seed_from_u64(seed);
            let (keys, names) = [(2_000, 1), (300, 3), (20, 40)][seed as usize % 3];
            let (mut tree, mut model) = (Tested::default(), Model::new());
            let mut copies = Vec::new();
            for step in 0..6_000 {
                let key = match seed % 4 {
                    0 => step % keys,
                    1 => keys - step % keys,
                    _ => random.random_range(0..keys),
                };
                let name = random.random_range(0..names);
                let compare = |old: &(u32, u32)| old.0.cmp(&name);
                let (old, expected) = match random.random_range(0..10) {
                    0 => (
                        tree.get_mut(key, compare).map(|old| std::mem::replace(old, (name, step))),
                        model.get_mut(&(key, name)).map(|old| std::mem::replace(old, step)),
                    ),
                    dice if (dice > 1) == (step / 2_000 != 1) => (
                        tree.insert(key, (name, step), |old, new| old.0.cmp(&new.0)),
                        model.insert((key, name), step),
                    ),
                    _ => (tree.remove(key, compare), model.remove(&(key, name))),
                };
                assert_eq!(old.map(|old| old.1), expected, "seed {seed}, step {step}");
                if step % 500 == 499 {
                    copies.push((tree.clone(), model.clone()));
                }
            }
            for (key, name) in model.keys() {
                assert!(tree.remove(*key, |old| old.0.cmp(name)).is_some(), "seed {seed}");
            }
            assert_eq!((tree.len(), nodes(&tree).len()), (0, 1), "seed {seed}");
            copies.iter().for_each(|(tree, model)| check(tree, model));
        }
    }

    #[test]
    fn change_copies_only_its_path_and_only_once() {
        let mut tree = Tested::default();
        let set = |tree: &mut Tested, key| tree.insert(key, (0, 0), |_, _| Ordering::Equal);
        assert!((0..10_000).all(|key| set(&mut tree, key).is_none()));
        let copy = tree.clone();
        let shared = nodes(&copy);
        assert!(shared.len() < 10_000 / 4, "{} nodes", shared.len());
        set(&mut tree, 5_000);
        let changed = nodes(&tree);
        assert_eq!(changed.iter().zip(&shared).filter(|(new, old)| new != old).count(), 6);
        set(&mut tree, 5_000);
        assert_eq!(nodes(&tree), changed);
    }
}
