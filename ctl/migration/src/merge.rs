//! Determines which elements a merge adds to a key. No I/O.

use std::collections::HashMap;

use bytes::Bytes;

use crate::plan::Effect;
use crate::value::Content;

/// Removes from `old`, a key's value in a backup, the elements that its `current` value has too.
pub(crate) fn subtract(old: &mut Content, current: &Content) -> Effect {
    match (old, current) {
        (_, Content::Absent) => Effect::Added,
        (Content::List(items), Content::List(current)) => {
            let mut counts = HashMap::<&Bytes, usize>::new();
            for item in current {
                *counts.entry(item).or_default() += 1;
            }
            let before = items.len();
            items.retain(|item| match counts.get_mut(item) {
                Some(count @ 1..) => {
                    *count -= 1;
                    false
                }
                _ => true,
            });
            Effect::Merged { added: items.len(), present: before - items.len(), differing: 0 }
        }
        (Content::Scanned(kind, elements), Content::Scanned(other, current)) if kind == other => {
            let values: HashMap<_, _> = current.iter().map(|it| (&it.name, &it.value)).collect();
            let (mut present, mut differing) = (0, 0);
            for known in elements.extract_if(.., |it| values.contains_key(&it.name)) {
                *if *values[&known.name] == known.value { &mut present } else { &mut differing } +=
                    1;
            }
            Effect::Merged { added: elements.len(), present, differing }
        }
        (Content::String(old), Content::String(current)) if old == current => {
            Effect::Skipped("it has the same value in the cluster")
        }
        (Content::String(_), Content::String(_)) => {
            Effect::Skipped("it has another value in the cluster, and strings cannot be merged")
        }
        (Content::Stream(_), Content::Stream(_)) => {
            Effect::Skipped("it exists in the cluster, and a stream cannot take older entries")
        }
        _ => Effect::Skipped("it has another type in the cluster"),
    }
}

/// Returns the effect of merging all elements of `old` into a key.
pub(crate) fn all_of(old: &Content) -> Effect {
    let added = match old {
        Content::List(items) => items.len(),
        Content::Scanned(_, elements) => elements.len(),
        _ => 0,
    };
    Effect::Merged { added, present: 0, differing: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_list_element_is_added_as_often_as_it_is_missing() {
        let list = |text: &'static str| Content::List(text.split(' ').map(Bytes::from).collect());
        let mut old = list("a b a c a");
        let effect = subtract(&mut old, &list("new a c"));
        assert_eq!(effect, Effect::Merged { added: 3, present: 2, differing: 0 });
        assert!(matches!(old, Content::List(items) if items == ["b", "a", "a"]));
    }
}
