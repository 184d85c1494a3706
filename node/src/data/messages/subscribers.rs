//! Which clients of this node have subscribed to which names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rustc_hash::FxHashMap;
use store::Topic;

use crate::data::clients::ClientId;

/// The memory of a subscription without its name.
const SUBSCRIPTION_BYTES: usize = 128;

type Name = Arc<[u8]>;

#[derive(Debug, Default)]
pub(in crate::data) struct Subscribers {
    /// For each topic.
    by_name: [BTreeMap<Name, BTreeSet<ClientId>>; 3],
    by_client: FxHashMap<ClientId, Subscriptions>,
}

#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    /// For each topic.
    names: [BTreeSet<Name>; 3],
    pub(super) bytes: usize,
}

pub(super) fn subscription_bytes(name: &[u8]) -> usize {
    SUBSCRIPTION_BYTES + name.len()
}

impl Subscriptions {
    pub(super) fn names(&self, topic: Topic) -> impl Iterator<Item = &[u8]> {
        self.names[topic as usize].iter().map(|name| &name[..])
    }

    pub(super) fn counts(&self) -> [usize; 3] {
        self.names.each_ref().map(BTreeSet::len)
    }
}

impl Subscribers {
    pub(super) fn of_client(&self, id: ClientId) -> Option<&Subscriptions> {
        self.by_client.get(&id)
    }

    pub(super) fn clients(&self) -> impl ExactSizeIterator<Item = ClientId> {
        self.by_client.keys().copied()
    }

    pub(super) fn name_counts(&self) -> [usize; 3] {
        self.by_name.each_ref().map(|names| names.len())
    }

    pub(super) fn of_name(&self, topic: Topic, name: &[u8]) -> impl Iterator<Item = ClientId> {
        self.by_name[topic as usize].get(name).into_iter().flatten().copied()
    }

    pub(super) fn has(&self, id: ClientId, topic: Topic, name: &[u8]) -> bool {
        self.of_client(id).is_some_and(|own| own.names[topic as usize].contains(name))
    }

    pub(super) fn add(&mut self, id: ClientId, topic: Topic, name: &[u8]) {
        let (own, name) = (self.by_client.entry(id).or_default(), Name::from(name));
        if own.names[topic as usize].insert(Name::clone(&name)) {
            own.bytes += subscription_bytes(&name);
            self.by_name[topic as usize].entry(name).or_default().insert(id);
        }
    }

    pub(super) fn remove(&mut self, id: ClientId, topic: Topic, name: &[u8]) {
        let Some(own) = self.by_client.get_mut(&id) else { return };
        if own.names[topic as usize].remove(name) {
            own.bytes -= subscription_bytes(name);
            if own.bytes == 0 {
                self.by_client.remove(&id);
            }
            self.remove_from_name(id, topic, name);
        }
    }

    /// Removes all subscriptions of a client, and returns them.
    pub(super) fn remove_client(&mut self, id: ClientId) -> Option<Subscriptions> {
        let own = self.by_client.remove(&id)?;
        for topic in Topic::ALL {
            own.names(topic).for_each(|name| self.remove_from_name(id, topic, name));
        }
        Some(own)
    }

    fn remove_from_name(&mut self, id: ClientId, topic: Topic, name: &[u8]) {
        let names = &mut self.by_name[topic as usize];
        let clients = names.get_mut(name).expect("both indexes have each subscription");
        clients.remove(&id);
        if clients.is_empty() {
            names.remove(name);
        }
    }
}
