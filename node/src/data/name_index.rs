//! A two-way index between clients and the names they listen to, such as channels or tracked keys.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use rustc_hash::FxHashMap;

use super::clients::ClientId;

pub(super) type Name = Arc<[u8]>;

/// A set of *entries*, each a (client, name) pair.
#[derive(Debug, Default)]
pub(super) struct NameIndex {
    by_name: BTreeMap<Name, BTreeSet<ClientId>>,
    by_client: FxHashMap<ClientId, ClientNames>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct ClientNames {
    names: BTreeSet<Name>,
    bytes: usize,
}

/// Returns the memory used by an entry, assuming that no other client shares its name.
pub(super) fn entry_bytes(name: &[u8]) -> usize {
    256 + name.len()
}

impl NameIndex {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn name_count(&self) -> usize {
        self.by_name.len()
    }

    pub(super) fn entry_count(&self) -> usize {
        self.by_client.values().map(|client_names| client_names.names.len()).sum()
    }

    pub(super) fn clients(&self) -> impl Iterator<Item = ClientId> {
        self.by_client.keys().copied()
    }

    pub(super) fn clients_of(&self, name: &[u8]) -> impl Iterator<Item = ClientId> + use<'_> {
        self.by_name.get(name).into_iter().flatten().copied()
    }

    pub(super) fn names_of(&self, id: ClientId) -> impl Iterator<Item = &[u8]> {
        self.by_client
            .get(&id)
            .into_iter()
            .flat_map(|client_names| &client_names.names)
            .map(|name| &name[..])
    }

    pub(super) fn count_of(&self, id: ClientId) -> usize {
        self.by_client.get(&id).map_or(0, |client_names| client_names.names.len())
    }

    pub(super) fn bytes_of(&self, id: ClientId) -> usize {
        self.by_client.get(&id).map_or(0, |client_names| client_names.bytes)
    }

    pub(super) fn has(&self, id: ClientId, name: &[u8]) -> bool {
        self.by_client.get(&id).is_some_and(|client_names| client_names.names.contains(name))
    }

    /// Returns the next name in sort order, wrapping around after the last.
    pub(super) fn name_after(&self, name: &[u8]) -> Option<Name> {
        let higher = self.by_name.range::<[u8], _>((Bound::Excluded(name), Bound::Unbounded));
        higher.chain(&self.by_name).next().map(|(name, _)| Name::clone(name))
    }

    /// Returns the names that are prefixes of `text`.
    pub(super) fn prefixes_of(&self, mut text: &[u8]) -> Vec<Name> {
        let mut prefixes = Vec::new();
        while let Some((name, _)) =
            self.by_name.range::<[u8], _>((Bound::Unbounded, Bound::Included(text))).next_back()
        {
            // Any prefix of `text` that is still to be found sorts no later than `name`, so it is
            // also a prefix of `name`. Continue with their common prefix.
            let common_len = text.iter().zip(name.iter()).take_while(|(a, b)| a == b).count();
            text = &text[..common_len];
            if common_len == name.len() {
                prefixes.push(Name::clone(name));
                let Some((_, shorter)) = text.split_last() else { break };
                text = shorter;
            }
        }
        prefixes
    }

    pub(super) fn add(&mut self, id: ClientId, name: &[u8]) {
        if self.has(id, name) {
            return;
        }
        let (client_names, name) = (self.by_client.entry(id).or_default(), Name::from(name));
        client_names.bytes += entry_bytes(&name);
        self.bytes += entry_bytes(&name);
        client_names.names.insert(Name::clone(&name));
        self.by_name.entry(name).or_default().insert(id);
    }

    pub(super) fn remove(&mut self, id: ClientId, name: &[u8]) {
        let Some(client_names) = self.by_client.get_mut(&id) else { return };
        if !client_names.names.remove(name) {
            return;
        }
        client_names.bytes -= entry_bytes(name);
        if client_names.names.is_empty() {
            self.by_client.remove(&id);
        }
        self.remove_from_name(id, name);
    }

    /// Removes all of a client's entries, and returns their names.
    pub(super) fn remove_client(&mut self, id: ClientId) -> BTreeSet<Name> {
        let names = self.by_client.remove(&id).unwrap_or_default().names;
        for name in &names {
            self.remove_from_name(id, name);
        }
        names
    }

    fn remove_from_name(&mut self, id: ClientId, name: &[u8]) {
        self.bytes -= entry_bytes(name);
        let clients = self.by_name.get_mut(name).expect("every entry is in both maps");
        clients.remove(&id);
        if clients.is_empty() {
            self.by_name.remove(name);
        }
    }

    pub(super) fn check_invariants(&self) {
        let (mut count, mut bytes) = (0, 0);
        for (name, clients) in &self.by_name {
            assert!(!clients.is_empty(), "the index contains a name without clients");
            for id in clients {
                assert!(self.has(*id, name), "{id:?} is listed for a name that it does not have");
                count += 1;
                bytes += entry_bytes(name);
            }
        }
        assert_eq!(self.entry_count(), count, "a client is not listed for one of its names");
        assert_eq!(self.bytes, bytes, "the total memory of the names is wrong");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_prefixes_of_a_string_are_found() {
        let names = ["", "a", "aa", "aab", "ab", "abb", "b", "bb"];
        for chosen in 0..1 << names.len() {
            let is_chosen = |position: &usize| chosen >> position & 1 == 1;
            let client_names =
                Vec::from_iter((0..names.len()).filter(is_chosen).map(|it| names[it]));
            let mut index = NameIndex::default();
            for name in &client_names {
                index.add(ClientId(1), name.as_bytes());
            }
            for text in ["", "a", "aabb", "aba", "abb", "ba", "c"] {
                let expected = client_names.iter().rev().filter(|name| text.starts_with(**name));
                let expected = Vec::from_iter(expected.map(|name| Name::from(name.as_bytes())));
                assert_eq!(
                    index.prefixes_of(text.as_bytes()),
                    expected,
                    "{text} in {client_names:?}"
                );
            }
        }
    }
}
