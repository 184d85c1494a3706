//! Client-side caching (`CLIENT TRACKING`). A *tracker* is a client that has enabled it. It
//! receives an *invalidation* when a key changes that it has read or that matches one of its
//! prefixes.
//!
//! None of this state is replicated. Every node applies all writes and invalidates the caches of
//! its own clients.
//!
//! 1. The store lists the keys that a read accesses. The node starts tracking them when it produces
//!    the reply, before it applies another write, so it does not matter how the read was confirmed.
//! 2. An invalidation is sent after all replies produced so far, so it never overtakes the value it
//!    invalidates.
//! 3. Only a long read can return a value from an earlier slot. Keys that have changed since that
//!    slot are invalidated immediately after its reply.
//! 4. If the node cannot name or remember a key, it invalidates more than necessary.
//! 5. If the node may have missed a write, it disconnects the trackers.

use std::collections::{BTreeMap, BTreeSet};

use paxos::Slot;
use rules::rule;
use store::commands::{Tracking, TrackingMode, TrackingStats};
use store::resp::{Protocol, ReplyWriter};
use store::{KeyList, Store};

use super::clients::{Client, ClientId, ClientTable};
use super::name_index::{Name, NameIndex};

/// Tracked keys use at most a quarter of the client memory limit, and never more than this. The cap
/// bounds how long other clients wait while the node removes all of one client's tracked keys.
const KEYS_BYTES_MAX: usize = 64 << 20;

#[derive(Debug, Default)]
pub(super) struct Trackers {
    ids: BTreeSet<ClientId>,
    /// The keys that tracking clients have read since each key was last invalidated. As in Redis, a
    /// key name covers all databases.
    keys: NameIndex,
    prefixes: NameIndex,
    /// Eviction cursor. Keys are evicted in name order.
    last_evicted: Name,
}

#[derive(Clone, Copy)]
enum Invalidation<'a> {
    Keys(&'a [&'a [u8]]),
    All,
}

impl Trackers {
    pub(super) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    pub(super) fn check_invariants(&self, clients: &ClientTable) {
        self.keys.check_invariants();
        self.prefixes.check_invariants();
        for id in self.keys.clients().chain(self.prefixes.clients()) {
            assert!(self.ids.contains(&id), "{id:?} tracks keys but is not a tracker");
        }
        for &id in &self.ids {
            let client = clients.get(id).expect("a tracker is removed with its connection");
            let bytes = self.keys.bytes_of(id) + self.prefixes.bytes_of(id);
            assert_eq!(
                client.tracked_bytes, bytes,
                "the size of the tracked keys of {id:?} is wrong"
            );
        }
    }

    pub(super) fn stats(&self) -> TrackingStats {
        let Trackers { ids, keys, prefixes, .. } = self;
        TrackingStats {
            clients: ids.len(),
            keys: keys.name_count(),
            items: keys.entry_count(),
            prefixes: prefixes.name_count(),
        }
    }

    /// Registers or unregisters a tracking client. Call this when a connection's [`Tracking`] may
    /// have changed, or the connection was removed.
    pub(super) fn update(&mut self, clients: &mut ClientTable, id: ClientId) {
        match tracking_of(clients, id).map(|tracking| tracking.prefixes.clone()) {
            Some(prefixes) => {
                self.ids.insert(id);
                for prefix in prefixes.iter() {
                    self.prefixes.add(id, prefix);
                }
            }
            None if self.ids.remove(&id) => {
                self.keys.remove_client(id);
                self.prefixes.remove_client(id);
            }
            None => return,
        }
        self.update_tracked_bytes(clients, id);
    }

    /// Disconnects all tracking clients and their `REDIRECT` targets.
    pub(super) fn close_all(&mut self, clients: &mut ClientTable, reason: &str) {
        let ids = std::mem::take(self).ids;
        if !ids.is_empty() {
            let count = ids.len();
            tracing::warn!(
                count,
                "disconnected all tracking clients because they could miss writes: {reason}"
            );
        }
        for id in ids {
            // A connection with writes in flight stays open until they have completed, so
            // invalidate its whole cache now.
            if clients.get(id).is_some_and(|client| client.count_in_batches() > 0) {
                send_invalidation(clients, id, Invalidation::All);
            }
            let tracking = clients.get_mut(id).and_then(|it| it.connection.tracking.take());
            self.update_tracked_bytes(clients, id);
            clients.close_after_sent_writes(id);
            if let Some(target) = tracking.and_then(|tracking| tracking.redirect) {
                clients.close_after_sent_writes(ClientId(target));
            }
        }
    }

    fn update_tracked_bytes(&self, clients: &mut ClientTable, id: ClientId) {
        let bytes = self.keys.bytes_of(id) + self.prefixes.bytes_of(id);
        clients.update(id, |client| client.tracked_bytes = bytes);
    }

    /// Starts tracking the keys that a client has read and may cache. Call this right after the
    /// reply. If the store has changed since the read, `old` holds the current store and the first
    /// slot that the read did not see.
    pub(super) fn track(
        &mut self,
        clients: &mut ClientTable,
        id: ClientId,
        read: Option<KeyList>,
        old: Option<(&Store, Slot)>,
    ) {
        let Some(read) = read else { return };
        let Some(mode) = tracking_of(clients, id).map(|tracking| tracking.mode) else { return };
        let old = rule!(OldReplyIsInvalidated, old);
        if read.covers_all_keys() {
            if old.is_some() || mode != TrackingMode::Broadcast {
                self.keys.remove_client(id);
                send_invalidation(clients, id, Invalidation::All);
            }
            return self.update_tracked_bytes(clients, id);
        }
        for (key, name) in read.ids().zip(read.names()) {
            if old
                .is_some_and(|(store, below)| store.may_have_changed_after(key, below.previous().0))
            {
                self.keys.remove(id, name);
                send_invalidation(clients, id, Invalidation::Keys(&[name]));
            } else if mode != TrackingMode::Broadcast {
                self.keys.add(id, name);
            }
        }
        self.update_tracked_bytes(clients, id);
        self.evict_tracked_keys(clients);
    }

    fn evict_tracked_keys(&mut self, clients: &mut ClientTable) {
        let bytes_max = KEYS_BYTES_MAX.min(clients.memory.bytes_max() / 4);
        while self.keys.bytes() > bytes_max
            && let Some(name) = self.keys.name_after(&self.last_evicted)
        {
            self.invalidate_key(clients, &name, None);
            self.last_evicted = name;
        }
    }

    /// Sends invalidations for the `changed` keys. Call this after each command in a log entry.
    /// `client` is the command's sender, which already knows about all these changes.
    pub(super) fn invalidate(
        &mut self,
        clients: &mut ClientTable,
        changed: &KeyList,
        client: Option<ClientId>,
    ) {
        if changed.covers_all_keys() {
            return self.invalidate_all(clients);
        }
        let skips_own_writes =
            |id: &ClientId| tracking_of(clients, *id).is_some_and(|it| it.skips_own_writes);
        let skipped = client.filter(skips_own_writes);
        let mut by_prefix = BTreeMap::<Name, BTreeSet<&[u8]>>::new();
        for name in changed.names() {
            self.invalidate_key(clients, name, skipped);
            for prefix in self.prefixes.prefixes_of(name) {
                by_prefix.entry(prefix).or_default().insert(name);
            }
        }
        for (prefix, names) in by_prefix {
            let names = Vec::from_iter(names);
            for id in Vec::from_iter(self.prefixes.clients_of(&prefix)) {
                if Some(id) != skipped {
                    send_invalidation(clients, id, Invalidation::Keys(&names));
                }
            }
        }
    }

    /// Sends an invalidation to each client that tracks this key. The `skipped` client gets none
    /// and keeps tracking the key, because it may cache the value that it wrote.
    fn invalidate_key(
        &mut self,
        clients: &mut ClientTable,
        name: &[u8],
        skipped: Option<ClientId>,
    ) {
        for id in Vec::from_iter(self.keys.clients_of(name)) {
            if Some(id) != skipped {
                self.keys.remove(id, name);
                self.update_tracked_bytes(clients, id);
                send_invalidation(clients, id, Invalidation::Keys(&[name]));
            }
        }
    }

    fn invalidate_all(&mut self, clients: &mut ClientTable) {
        self.keys = NameIndex::default();
        for id in self.ids.iter().copied() {
            self.update_tracked_bytes(clients, id);
            send_invalidation(clients, id, Invalidation::All);
        }
    }
}

fn tracking_of(clients: &ClientTable, id: ClientId) -> Option<&Tracking> {
    clients.get(id)?.connection.tracking.as_ref()
}

/// Sends an invalidation to a tracking client, or to its `REDIRECT` target.
fn send_invalidation(clients: &mut ClientTable, id: ClientId, invalidation: Invalidation<'_>) {
    let Some(redirect) = tracking_of(clients, id).map(|tracking| tracking.redirect) else { return };
    let receiver = redirect.map_or(id, ClientId);
    // The target may have logged out with `RESET`.
    let is_listening =
        |client: &&Client| !client.is_closing() && !client.connection.is_unauthenticated();
    let Some(client) = clients.get(receiver).filter(is_listening) else {
        return report_broken_redirect(clients, id);
    };
    let protocol = client.connection.protocol;
    // In RESP2, only a subscriber can tell an invalidation from a reply.
    if protocol == Protocol::Resp2 && !(redirect.is_some() && client.connection.is_subscriber()) {
        return;
    }
    if !clients.send_push(receiver, &invalidation.encode(protocol)) {
        report_broken_redirect(clients, id);
    }
}

/// Notifies a tracking client that its `REDIRECT` target missed an invalidation. Does nothing if it
/// has no target.
fn report_broken_redirect(clients: &mut ClientTable, id: ClientId) {
    let Some(connection) = clients.get_mut(id).map(|it| &mut it.connection) else {
        return;
    };
    let Some(tracking) = &mut connection.tracking else { return };
    let Some(target) = tracking.redirect else { return };
    tracking.is_redirect_broken = true;
    if connection.protocol == Protocol::Resp2 {
        return;
    }
    let mut writer = ReplyWriter::new(Protocol::Resp3, usize::MAX);
    writer.push(2);
    writer.bulk("tracking-redir-broken");
    writer.integer(target as i64);
    clients.send_push(id, &writer.into_bytes());
}

impl Invalidation<'_> {
    fn encode(self, protocol: Protocol) -> Vec<u8> {
        let mut writer = ReplyWriter::new(protocol, usize::MAX);
        let head: &[&str] = match protocol {
            Protocol::Resp2 => &["message", super::clients::INVALIDATION_CHANNEL],
            Protocol::Resp3 => &["invalidate"],
        };
        writer.push(head.len() + 1);
        for word in head {
            writer.bulk(word);
        }
        match self {
            Invalidation::All => writer.null(),
            Invalidation::Keys(names) => {
                writer.array(names.len());
                for name in names {
                    writer.bulk(name);
                }
            }
        }
        writer.into_bytes()
    }
}
