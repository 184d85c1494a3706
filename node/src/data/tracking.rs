//! Client-side caching (`CLIENT TRACKING`). A *tracker* is a client that has turned it on. It gets an
//! *invalidation* when a key changes that it has read, or that begins with one of its prefixes.
//!
//! None of this is replicated. Every node applies all writes, and invalidates the caches of its own clients.
//!
//! 1. The store lists the keys that a read looks at. The node tracks them when it makes the reply, before
//!    it applies another write. So it does not matter how the read was confirmed.
//! 2. An invalidation is sent behind all replies that are made so far. So it never overtakes its value.
//! 3. Only a long read has a value of an earlier slot. The keys that have changed since this slot are
//!    invalidated directly behind its reply.
//! 4. If the node cannot name or remember a key, it invalidates more than necessary.
//! 5. If the node may have missed a write, it closes the trackers.

use std::collections::{BTreeMap, BTreeSet};

use paxos::Slot;
use rules::rule;
use store::KeyList;
use store::activity::CallLog;
use store::commands::{Tracking, TrackingFigures, TrackingMode};
use store::resp::{Protocol, ReplyWriter};

use super::Data;
use super::clients::{Client, ClientId, Clients, RequestId};
use super::name_index::{Name, NameIndex};

/// The tracked keys take at most a quarter of the memory for clients, and at most this much. Other
/// clients wait while the node forgets all keys of a tracker.
const KEYS_BYTES_MAX: usize = 64 << 20;
/// A subscriber in RESP2 gets invalidations as messages of this channel.
const CHANNEL: &str = "__redis__:invalidate";

#[derive(Debug, Default)]
pub(super) struct Trackers {
    clients: BTreeSet<ClientId>,
    /// The keys that trackers have read since their last invalidation. As in Redis, a name stands for
    /// the keys of all databases.
    keys: NameIndex,
    prefixes: NameIndex,
    /// The keys are evicted in the order of their names.
    last_evicted: Name,
}

#[derive(Clone, Copy)]
enum Invalidation<'a> {
    Keys(&'a [&'a [u8]]),
    All,
}

impl Trackers {
    pub(super) fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    pub(super) fn check_invariants(&self, clients: &Clients) {
        self.keys.check_invariants();
        self.prefixes.check_invariants();
        for id in self.keys.clients().chain(self.prefixes.clients()) {
            assert!(self.clients.contains(&id), "{id:?} tracks keys, but is no tracker");
        }
        for &id in &self.clients {
            let client = clients.get(id).expect("a tracker ends with its connection");
            let bytes = self.keys.bytes_of(id) + self.prefixes.bytes_of(id);
            assert_eq!(client.tracked_bytes, bytes, "the tracked keys of {id:?} are miscounted");
        }
    }
}

impl Data {
    pub fn tracking_figures(&self) -> TrackingFigures {
        let Trackers { clients, keys, prefixes, .. } = &self.trackers;
        TrackingFigures {
            clients: clients.len(),
            keys: keys.name_count(),
            items: keys.entry_count(),
            prefixes: prefixes.name_count(),
        }
    }

    fn tracking_of(&self, id: ClientId) -> Option<&Tracking> {
        self.clients.get(id)?.connection.tracking.as_ref()
    }

    /// Call this when the [`Tracking`] of a connection may have changed, or the connection was removed.
    pub(super) fn update_tracker(&mut self, id: ClientId) {
        match self.tracking_of(id).map(|tracking| tracking.prefixes.clone()) {
            Some(prefixes) => {
                self.trackers.clients.insert(id);
                for prefix in prefixes.iter() {
                    self.trackers.prefixes.add(id, prefix);
                }
            }
            None if self.trackers.clients.remove(&id) => {
                self.trackers.keys.remove_client(id);
                self.trackers.prefixes.remove_client(id);
            }
            None => return,
        }
        self.count_tracked(id);
        self.choose_recording();
    }

    /// Closes all trackers and their targets of `REDIRECT`.
    pub(super) fn close_trackers(&mut self, because: &str) {
        let ids = std::mem::take(&mut self.trackers).clients;
        if !ids.is_empty() {
            let count = ids.len();
            tracing::warn!(
                count,
                "closed all tracking clients, which could miss writes: {because}"
            );
        }
        for id in ids {
            // Such a connection stays open until its writes are answered.
            if self.clients.get(id).is_some_and(|client| client.count_in_batches() > 0) {
                self.send_invalidation(id, Invalidation::All);
            }
            let tracking = self.clients.get_mut(id).and_then(|it| it.connection.tracking.take());
            self.count_tracked(id);
            self.clients.close_after_sent_writes(id);
            if let Some(target) = tracking.and_then(|tracking| tracking.redirect) {
                self.clients.close_after_sent_writes(ClientId(target));
            }
        }
    }

    fn count_tracked(&mut self, id: ClientId) {
        let bytes = self.trackers.keys.bytes_of(id) + self.trackers.prefixes.bytes_of(id);
        self.clients.update(id, |client| client.tracked_bytes = bytes);
    }

    /// Returns the log for the execution of a request. It lists the read keys if the client may cache the
    /// reply. Pass these keys to [`Data::track`].
    pub(super) fn call_log_for(&self, id: RequestId) -> CallLog {
        let mut log = self.clients.activity.call_log();
        if !self.trackers.is_empty()
            && self.clients.get(id.client_id).is_some_and(|it| it.may_cache_reply(id.sequence))
        {
            log.list_read_keys();
        }
        log
    }

    /// Call this directly after the reply to a read. The read has seen the slots below `below`.
    pub(super) fn track(&mut self, id: ClientId, read: &KeyList, below: Slot) {
        let Some(mode) = self.tracking_of(id).map(|tracking| tracking.mode) else { return };
        let is_old = rule!(OldReplyIsInvalidated, below < self.first_unapplied);
        if read.are_all() {
            if is_old || mode != TrackingMode::Broadcast {
                self.trackers.keys.remove_client(id);
                self.send_invalidation(id, Invalidation::All);
            }
            return self.count_tracked(id);
        }
        for (key, name) in read.ids().zip(read.names()) {
            if is_old && self.store.may_have_changed_after(key, below.previous().0) {
                self.trackers.keys.remove(id, name);
                self.send_invalidation(id, Invalidation::Keys(&[name]));
            } else if mode != TrackingMode::Broadcast {
                self.trackers.keys.add(id, name);
            }
        }
        self.count_tracked(id);
        self.evict_tracked_keys();
    }

    fn evict_tracked_keys(&mut self) {
        let bytes_max = KEYS_BYTES_MAX.min(self.clients.bytes_max() / 4);
        while self.trackers.keys.bytes() > bytes_max
            && let Some(name) = self.trackers.keys.name_after(&self.trackers.last_evicted)
        {
            self.invalidate_key(&name, None);
            self.trackers.last_evicted = name;
        }
    }

    /// Call this after each command of a log entry. `client` has sent it, if it is a client of this node.
    pub(super) fn invalidate(&mut self, changed: &KeyList, client: Option<ClientId>) {
        // A command also removes expired keys. Its client does not know that they have changed.
        let has_expired_keys = rule!(ExpiryIsNoOwnWrite, self.count_expired_keys() > 0);
        if changed.are_all() {
            return self.invalidate_all();
        }
        let skips = |id: &ClientId| self.tracking_of(*id).is_some_and(|it| it.skips_own_writes);
        let skipped = client.filter(skips).filter(|_| !has_expired_keys);
        let mut by_prefix = BTreeMap::<Name, BTreeSet<&[u8]>>::new();
        for name in changed.names() {
            self.invalidate_key(name, skipped);
            for prefix in self.trackers.prefixes.prefixes_of(name) {
                by_prefix.entry(prefix).or_default().insert(name);
            }
        }
        for (prefix, names) in by_prefix {
            let names = Vec::from_iter(names);
            for id in Vec::from_iter(self.trackers.prefixes.clients_of(&prefix)) {
                if Some(id) != skipped {
                    self.send_invalidation(id, Invalidation::Keys(&names));
                }
            }
        }
    }

    /// The client `skipped` still tracks the key afterwards, because it may cache the value that it wrote.
    fn invalidate_key(&mut self, name: &[u8], skipped: Option<ClientId>) {
        for id in Vec::from_iter(self.trackers.keys.clients_of(name)) {
            if Some(id) != skipped {
                self.trackers.keys.remove(id, name);
                self.count_tracked(id);
                self.send_invalidation(id, Invalidation::Keys(&[name]));
            }
        }
    }

    fn invalidate_all(&mut self) {
        self.trackers.keys = NameIndex::default();
        for id in self.trackers.clients.clone() {
            self.count_tracked(id);
            self.send_invalidation(id, Invalidation::All);
        }
    }

    /// Sends an invalidation to a tracker, or to its target of `REDIRECT`.
    fn send_invalidation(&mut self, id: ClientId, invalidation: Invalidation<'_>) {
        let Some(redirect) = self.tracking_of(id).map(|tracking| tracking.redirect) else { return };
        let receiver = redirect.map_or(id, ClientId);
        // The target may have logged out with `RESET`.
        let listens = |client: &&Client| !client.is_closing() && !client.connection.is_stranger();
        let Some(client) = self.clients.get(receiver).filter(listens) else {
            return self.report_broken_redirect(id);
        };
        let protocol = client.connection.protocol;
        // In RESP2, only a subscriber can tell an invalidation from a reply.
        if protocol == Protocol::Resp2 && !(redirect.is_some() && client.connection.is_subscriber())
        {
            return;
        }
        let bytes = invalidation.encode(protocol);
        if self.clients.takes_unasked(receiver, bytes.len()) {
            self.clients.send_unasked(receiver, &bytes);
        } else {
            self.report_broken_redirect(id);
        }
    }

    /// Tells a tracker that its target has missed an invalidation. Does nothing without `REDIRECT`.
    fn report_broken_redirect(&mut self, id: ClientId) {
        let Some(connection) = self.clients.get_mut(id).map(|it| &mut it.connection) else {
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
        if self.clients.takes_unasked(id, writer.len_bytes()) {
            self.clients.send_unasked(id, &writer.into_bytes());
        }
    }
}

impl Invalidation<'_> {
    fn encode(self, protocol: Protocol) -> Vec<u8> {
        let mut writer = ReplyWriter::new(protocol, usize::MAX);
        let head: &[&str] = match protocol {
            Protocol::Resp2 => &["message", CHANNEL],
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
