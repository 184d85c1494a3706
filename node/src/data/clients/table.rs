//! The open connections by ID, and their memory usage. Components that only send messages to
//! clients or disconnect them need nothing but this table. It cannot add or complete requests.

use std::collections::BTreeMap;

use rustc_hash::FxHashMap;
use store::commands::ConnectionState;
use store::resp::gateway::MulticastId;

use super::memory_limit::MemoryLimit;
use super::memory_pressure::MemoryPressure;
use super::{Client, ClientId};

#[derive(Default)]
pub struct ClientTable {
    pub(super) by_id: FxHashMap<ClientId, Client>,
    next_id: u64,
    /// Connections with new bytes to send.
    dirty: Vec<ClientId>,
    /// The multicast connections (`multicast.rs`). Some of them may have closed.
    pub(super) multicasts: BTreeMap<MulticastId, ClientId>,
    pub memory: MemoryLimit,
    pub(super) pressure: MemoryPressure,
    /// Monotonic time of the latest call into the data thread.
    pub(in crate::data) now_us: u64,
}

impl ClientTable {
    /// Gives this node its own ID range, so that a client ID issued by another node (and passed to
    /// `CLIENT TRACKING ON REDIRECT`, for example) never matches a connection here.
    /// The start within that range depends on the time, so that an ID from before a restart is
    /// unlikely to match either.
    pub fn use_ids_of(&mut self, node: u32, unix_ms: u64) {
        self.next_id = u64::from(node) * 1_000_000_000 + unix_ms % 500_000_000;
    }

    pub fn open(&mut self, make: impl FnOnce(u64) -> ConnectionState) -> ClientId {
        self.next_id += 1;
        let id = ClientId(self.next_id);
        self.by_id.insert(id, Client { connection: make(id.0), ..Client::default() });
        self.note_activity(id);
        id
    }

    pub(in crate::data) fn remove(&mut self, id: ClientId) -> Option<Client> {
        let mut client = self.by_id.remove(&id)?;
        // Closing may free shared messages, so close before updating the memory total.
        client.close_now();
        self.memory.count(client.memory.counted_bytes, 0);
        Some(client)
    }

    #[inline]
    pub fn get(&self, id: ClientId) -> Option<&Client> {
        self.by_id.get(&id)
    }

    #[inline]
    pub fn get_mut(&mut self, id: ClientId) -> Option<&mut Client> {
        self.by_id.get_mut(&id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (ClientId, &Client)> {
        self.by_id.iter().map(|(id, client)| (*id, client))
    }

    /// Returns the clients visible to `CLIENT LIST`, `CLIENT KILL` and `INFO`. Heartbeat
    /// connections are excluded, because closing one would make its gateway suspect this node.
    pub fn listed_clients(&self) -> impl Iterator<Item = &Client> {
        self.by_id.values().filter(|client| !client.is_heartbeat)
    }

    pub(in crate::data) fn selected_db(&self, id: ClientId) -> u8 {
        self.get(id).map_or(0, |client| client.connection.db)
    }

    pub(in crate::data) fn is_unauthenticated(&self, id: ClientId) -> bool {
        self.get(id).is_some_and(|client| client.connection.is_unauthenticated())
    }

    pub(in crate::data) fn is_blocked(&self, id: ClientId) -> bool {
        self.get(id).is_some_and(|client| client.connection.is_blocked)
    }

    /// Modifies a connection and updates the memory total.
    pub fn update<T>(&mut self, id: ClientId, change: impl FnOnce(&mut Client) -> T) -> Option<T> {
        let client = self.by_id.get_mut(&id)?;
        let result = change(client);
        self.memory.recount(client);
        Some(result)
    }

    /// Like [`ClientTable::update`], but also marks the connection as dirty, because it may have
    /// new bytes to send.
    pub(super) fn change<T>(
        &mut self,
        id: ClientId,
        change: impl FnOnce(&mut Client) -> T,
    ) -> Option<T> {
        let (result, was_dirty) =
            self.update(id, |client| (change(client), std::mem::replace(&mut client.dirty, true)))?;
        if !was_dirty {
            self.dirty.push(id);
        }
        Some(result)
    }

    /// Like [`ClientTable::change`], for adding a reply. Also records the progress that eviction
    /// decisions depend on.
    pub(super) fn add_output<T>(
        &mut self,
        id: ClientId,
        add: impl FnOnce(&mut Client) -> T,
    ) -> Option<T> {
        if self.memory.is_reached()
            && self.get(id).is_some_and(|client| !self.is_below_memory_floor(client))
        {
            self.note_progress();
        }
        let clock_us = self.pressure.clock_us();
        self.change(id, |client| {
            // The client's read timeout starts with its first unread reply.
            if !client.has_unsent() {
                client.memory.active_us = clock_us;
            }
            add(client)
        })
    }

    pub fn take_dirty(&mut self, dirty: &mut Vec<ClientId>) {
        for id in &self.dirty {
            if let Some(client) = self.by_id.get_mut(id) {
                client.dirty = false;
            }
        }
        dirty.append(&mut self.dirty);
    }

    /// Closes a connection once the ready replies have been sent.
    pub(in crate::data) fn close_after_ready_replies(&mut self, id: ClientId) {
        self.change(id, |client| client.closing = true);
        self.note_activity(id);
    }

    /// Like [`ClientTable::close_after_ready_replies`], but waits for writes that are in a batch,
    /// so that their outcome is not left in doubt. Does not wait for a blocking command, which may
    /// never complete.
    pub(in crate::data) fn close_after_sent_writes(&mut self, id: ClientId) {
        match self.get(id).is_some_and(|it| it.count_in_batches() > 0 && it.exclusive.is_none()) {
            true => self.close_after_replies(id),
            false => self.close_after_ready_replies(id),
        }
    }

    pub fn close_after_replies(&mut self, id: ClientId) {
        self.change(id, |client| client.closes_when_idle = true);
        self.note_activity(id);
    }

    pub(super) fn check_invariants(&self) {
        self.memory.check_invariants(self.by_id.values());
        for (id, client) in &self.by_id {
            assert_eq!(client.dirty, self.dirty.contains(id), "`dirty` is wrong for {id:?}");
        }
    }
}
