use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::*;

/// Each value is a `(name, payload)` pair. The name orders entries that have the same key.
type Tested = Tree<u32, (u32, u32)>;
type Model = BTreeMap<(u32, u32), u32>;

impl Key for u32 {
    fn number(self) -> u64 {
        u64::from(self) << 8
    }
}

impl Value for (u32, u32) {
    fn weight(&self) -> usize {
        1 + self.0 as usize % 5
    }
}

fn check(tree: &Tested, model: &Model) {
    let entries = |rank| tree.iter_from(rank).map(|(key, (name, value))| (*key, *name, *value));
    let expected = || model.iter().map(|((key, name), value)| (*key, *name, *value));
    assert_eq!(tree.len(), model.len());
    assert!(entries(0).eq(expected()));
    let backwards = tree.range(1..model.len().saturating_sub(1)).rev().map(|(key, _)| *key);
    assert!(backwards.eq(model.keys().skip(1).rev().skip(1).map(|(key, _)| *key)));
    let mut weight = 0;
    for (rank, (key, name, value)) in expected().enumerate() {
        let offset = rank % (name, value).weight();
        assert_eq!(tree.find_weight(weight + offset), (rank, offset));
        weight += (name, value).weight();
        assert_eq!(tree.first_with(key, &|old| old.0 >= name), Some(&(name, value)));
        assert_eq!(tree.rank_of(key, |old| old.0.cmp(&name)), rank);
        assert_eq!(entries(rank).next(), Some((key, name, value)));
        assert_eq!(tree.get(key, |old| old.0.cmp(&name)), Some(&(name, value)));
        assert_eq!(tree.rank(key), rank - model.range((key, 0)..(key, name)).count());
    }
    assert_eq!((tree.weight(), tree.find_weight(weight)), (weight, (model.len(), 0)));
    assert_eq!(entries(model.len()).next(), None);
}

fn nodes(tree: &Tested) -> Vec<*const Node<u32, (u32, u32)>> {
    let mut all = vec![Arc::as_ptr(&tree.node)];
    if let Node::Branch(children) = &*tree.node {
        all.extend(children.iter().flat_map(|(_, child)| nodes(child)));
    }
    all
}

/// The tree alternately grows and shrinks. Each clone must keep the entries that it had when it was
/// made.
#[test]
fn tree_and_its_copies_behave_like_a_sorted_map() {
    for seed in 0..60 {
        let mut random = SmallRng::seed_from_u64(seed);
        let (keys, names) = [(2_000, 1), (300, 3), (4, 400)][seed as usize % 3];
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
