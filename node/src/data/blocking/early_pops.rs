//! An *early pop* is a blocked client's pop that is proposed together with a push, before that push
//! has been applied.
//!
//! The push may fail, or another client may take the element. The pop must then leave no trace: it
//! goes back to sleep even if it gets an error, no younger waiter overtakes it, and its client
//! counts as blocked throughout.

use std::collections::{BTreeMap, BTreeSet};

use rules::{required, rule};
use store::Store;
use store::apply::{ChunkHead, ChunkKind};
use store::commands::{AwaitedKey, Spec};
use store::resp::Command;
use store::resp::gateway::ChunkId;
use store::resp::number::parse_i64;

use super::Blocking;
use crate::data::clients::{Client, ClientId, ClientTable, Clients, RequestId};

/// Maximum number of early pops per list and iteration. Further sleepers are woken when the pushes
/// have been applied.
const POPS_MAX: usize = 1_024;

/// For each awaited list, the client that pushes each element in the open batch.
pub(super) type ExpectedPushes = BTreeMap<AwaitedKey, Vec<ClientId>>;

impl Blocking {
    /// Call this when a write from `client` has joined the open batch.
    pub(in crate::data) fn expect_pushes(
        &mut self,
        store: &Store,
        client: ClientId,
        (db, command): (u8, Command<'_>),
    ) {
        if rule!(PushStartsEarlyPops, self.waiters.sleeping_count()) == 0 {
            return;
        }
        store.forecast(db, command, |list, count| {
            if self.waiters.has_queue_for(list) {
                let pushers = self.expected_pushes.entry(list).or_default();
                pushers.resize(POPS_MAX.min(pushers.len() + count), client);
            }
        });
    }

    /// Wakes up to one sleeper for each element that the writes in the open batch are expected to
    /// push. Returns false if there is none.
    pub(super) fn wake_for_expected_pushes(
        &mut self,
        clients: &mut Clients,
        store: Option<&Store>,
    ) -> bool {
        let expected = std::mem::take(&mut self.expected_pushes);
        let Some(store) = store else { return false };
        let mut by_ticket = BTreeMap::new();
        for (list, pushers) in expected {
            for ((ticket, id), pusher) in self.waiters.sleepers(list).zip(pushers) {
                by_ticket.entry(ticket).or_insert((id, pusher));
            }
        }
        let (mut has_woken, mut unconditional) = (false, BTreeSet::new());
        for (id, pusher) in by_ticket.into_values() {
            // Before store version 5, an error uses up a chunk's number, so its pop cannot go back
            // to sleep.
            let can_sleep_again = store.version() >= 5 || !clients.table.is_upstream(id);
            // An older waiter may find nothing, or need the element that this pop would take.
            let is_next = self.waiters.predecessors(id).all(|it| unconditional.contains(&it));
            let older = if is_next { None } else { self.chunk_to_follow(&clients.table, id) };
            if required!(EarlyPopCanSleepAgain, can_sleep_again)
                && required!(EarlyPopOvertakesNoWaiter, is_next || older.is_some())
                && self.wake(clients, id, Some(pusher))
            {
                self.waiters.note_early_pop(id, older);
                self.show_early_pop(clients, id);
                unconditional.extend(is_next.then_some(id));
                has_woken = true;
            }
        }
        has_woken
    }

    /// Returns the chunk of the waiter ahead of this one, if that waiter is awake and is the same in
    /// all queues. The store knows whether a chunk has been served, but only a gateway's clients
    /// have chunks.
    fn chunk_to_follow(&self, clients: &ClientTable, id: ClientId) -> Option<ChunkId> {
        let mut predecessors = self.waiters.predecessors(id);
        let older = predecessors.next()?;
        if !clients.is_upstream(id)
            || self.waiters.is_asleep(older)
            || predecessors.any(|other| other != older)
        {
            return None;
        }
        let sequence = self.waiters.of_client(older)?.id.sequence;
        Some(clients.get(older)?.chunk_of(sequence)?.id)
    }

    /// Returns the head of the chunk for an early pop that must not overtake an older waiter.
    pub(in crate::data) fn conditional_head(
        &self,
        id: RequestId,
        client: &Client,
    ) -> Option<ChunkHead> {
        let kind = ChunkKind::Behind(self.waiters.older_chunk(id.client_id)?);
        let is_muted = !client.wants_reply(id.sequence);
        Some(ChunkHead { id: client.chunk_of(id.sequence)?.id, kind, is_muted })
    }

    /// Updates the client's entry in `CLIENT LIST`. Call this when an early pop begins or ends.
    pub(super) fn show_early_pop(&self, clients: &mut Clients, id: ClientId) {
        if let Some(client) = clients.table.get_mut(id) {
            client.connection.has_early_pop = self.waiters.has_early_pop(id);
        }
    }

    /// Whether this is a `CLIENT UNBLOCK` for a client with an early pop. It has to wait, because
    /// only the pop's outcome shows whether that client is still blocked.
    pub(in crate::data) fn must_delay(&self, spec: &Spec, command: Command<'_>) -> bool {
        let target = || command.words().nth(2).and_then(parse_i64).map(|id| ClientId(id as u64));
        rule!(UnblockWaitsForEarlyPop, spec.name == "client|unblock")
            && target().is_some_and(|id| self.waiters.has_early_pop(id))
    }
}
