//! Serves reads from the store after they were confirmed, for example by the leader's lease
//! (`reads.rs`). The connections take turns, and the reads of one connection are served in order.
//! If a client does not read its replies, its further reads wait.

use std::collections::{HashMap, VecDeque};

use paxos::Slot;

use super::clients::{Client, ClientId, Clients};
use super::transactions::is_watch;
use super::{Engine, IterationBudget, WaitingRead};
use crate::resp::Reply;
use crate::store::{PastDeadline, Reading, Store};

/// A read reduces the budget of the iteration by the size of its reply, and by this many bytes for
/// each argument after the name of the command.
const ARGUMENT_READ_BYTES: usize = 128;
/// After this many bytes of replies, the reads of the next connection are served.
const TURN_BYTES: usize = 64 << 10;
/// Another thread serves a read of more keys than this.
const LONG_READ_KEYS: usize = 4 * 1024;

/// Each connection in `reads` is in exactly one of the lists `ready`, `set_aside`, `past_deadline`
/// and `long`.
#[derive(Debug, Default)]
pub(super) struct ConfirmedReads {
    reads: HashMap<ClientId, VecDeque<WaitingRead>>,
    pub(super) ready: VecDeque<ClientId>,
    /// Connections that wait until their client reads earlier replies. Each tick retries them.
    pub(super) set_aside: VecDeque<ClientId>,
    /// Connections whose next read needs a newer time stamp in the log: see
    /// [`WaitingRead::retry_after`].
    past_deadline: VecDeque<ClientId>,
    /// Connections whose next read would block the event loop, so another thread must serve it.
    long: VecDeque<ClientId>,
    /// Reads that wait until the given slot is applied.
    pub(super) after: VecDeque<(Slot, WaitingRead)>,
}

impl ConfirmedReads {
    /// Makes all reads ready that waited for a slot before `end`, because these slots are applied
    /// now.
    pub(super) fn applied(&mut self, end: Slot) {
        while self.after.front().is_some_and(|(slot, _)| *slot < end)
            && let Some((_, read)) = self.after.pop_front()
        {
            self.reads_of(read.id.client_id).push_back(read);
        }
    }

    /// Returns the reads of a connection, to add one. Makes the connection ready if it had none.
    fn reads_of(&mut self, id: ClientId) -> &mut VecDeque<WaitingRead> {
        let reads = self.reads.entry(id).or_default();
        if reads.is_empty() {
            self.ready.push_back(id);
        }
        reads
    }

    /// Makes the reads ready that waited for a new time stamp. If it is still too old for a read,
    /// the read waits again.
    pub(super) fn retry_past_deadline(&mut self) {
        self.ready.append(&mut self.past_deadline);
    }

    pub(super) fn take_long(&mut self, clients: &mut Clients) -> Option<WaitingRead> {
        self.take_first(|reads| &mut reads.long, clients)
    }

    /// Returns the next read of the first connection in a list. If this connection cannot take a
    /// reply now, it moves to the end of the list, and this function returns `None`. Other
    /// connections may have used up the memory since the read was confirmed.
    fn take_first(
        &mut self,
        list: fn(&mut ConfirmedReads) -> &mut VecDeque<ClientId>,
        clients: &mut Clients,
    ) -> Option<WaitingRead> {
        let client_id = list(self).pop_front()?;
        let next = self.reads.get(&client_id).and_then(VecDeque::front);
        // A client that has disconnected needs no memory for a reply.
        let waits = next
            .is_some_and(|read| clients.get(client_id).is_some() && !clients.takes_reply(read.id));
        if waits {
            list(self).push_back(client_id);
            return None;
        }
        self.take_next(client_id)
    }

    fn take_next(&mut self, client_id: ClientId) -> Option<WaitingRead> {
        let mut reads = self.reads.remove(&client_id)?;
        let read = reads.pop_front();
        if !reads.is_empty() {
            self.reads.insert(client_id, reads);
            self.ready.push_back(client_id);
        }
        read
    }

    /// Makes `read` the next read of its connection again. It waits until the slot `next` is
    /// applied. Later reads wait behind it, so that they see no older data.
    pub(super) fn put_back(&mut self, mut read: WaitingRead, next: Slot) {
        read.retry_after = Some(next);
        self.reads_of(read.id.client_id).push_front(read);
    }

    /// Returns the first read of each connection that waits for a new time stamp.
    pub(super) fn past_deadline(&self) -> impl Iterator<Item = &WaitingRead> {
        self.past_deadline.iter().filter_map(|id| self.reads.get(id)?.front())
    }

    #[cfg(test)]
    pub(super) fn listed(&self) -> impl Iterator<Item = &ClientId> {
        let waiting = self.set_aside.iter().chain(&self.past_deadline);
        self.ready.iter().chain(waiting).chain(&self.long)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.reads.is_empty() && self.after.is_empty()
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = WaitingRead> + use<> {
        let ConfirmedReads { reads, after, .. } = std::mem::take(self);
        reads.into_values().flatten().chain(after.into_iter().map(|(_, read)| read))
    }
}

impl WaitingRead {
    pub(super) fn serve(&self, store: &Store, reading: Reading) -> Result<Reply, PastDeadline> {
        store.read(reading, &self.command.arguments.slices())
    }

    /// Whether this read takes too long for the event loop.
    fn is_long(&self, store: &Store) -> bool {
        let arguments = &self.command.arguments;
        arguments.iter().nth(LONG_READ_KEYS).is_some()
            || (self.spec.is_long)(&mut arguments.iter().skip(1), store)
    }
}

impl Engine {
    /// Serves confirmed reads, up to the limit for one iteration of the event loop. The others stay
    /// confirmed and are served later. Returns false if no read was served.
    pub(super) fn serve_confirmed(&mut self, budget: &mut IterationBudget) -> bool {
        if self.reads.confirmed.ready.is_empty() || self.has_lent_store() {
            return false;
        }
        let bytes_before = budget.reply_bytes;
        while budget.reply_bytes > 0
            && let Some(client_id) = self.reads.confirmed.ready.pop_front()
        {
            self.serve_connection(client_id, budget);
        }
        budget.reply_bytes < bytes_before
    }

    /// Serves the reads of one connection, until its turn ends or its next read has to wait.
    fn serve_connection(&mut self, id: ClientId, budget: &mut IterationBudget) {
        let mut reads = self.reads.confirmed.reads.remove(&id).unwrap_or_default();
        let mut turn_bytes = TURN_BYTES;
        while let Some(mut read) = reads.pop_front() {
            let Some(client) = self.clients.get(id) else { return };
            let (before, takes_reply) =
                (client.reply_bytes(), client.takes_reply_to(read.id.sequence));
            let needs_mark = read.retry_after == Some(self.first_unapplied());
            if needs_mark {
                self.want_mark();
            }
            let confirmed = &mut self.reads.confirmed;
            let waits_in = if needs_mark {
                Some(&mut confirmed.past_deadline)
            } else if turn_bytes == 0 || budget.reply_bytes == 0 {
                Some(&mut confirmed.ready)
            } else if !takes_reply {
                Some(&mut confirmed.set_aside)
            } else if read.is_long(&self.store) {
                Some(&mut confirmed.long)
            } else if !self.clients.takes_reply(read.id) {
                Some(&mut confirmed.set_aside)
            } else {
                None
            };
            if let Some(connections) = waits_in {
                connections.push_back(id);
                reads.push_front(read);
                confirmed.reads.insert(id, reads);
                return;
            }
            let is_slow = read.spec.is_slow;
            let argument_count = read.command.arguments.iter().skip(1).count().max(1);
            match self.serve_read(&read) {
                Ok(reply) => self.clients.complete(read.id, &reply),
                Err(PastDeadline { .. }) => {
                    read.retry_after = Some(self.first_unapplied());
                    reads.push_front(read);
                }
            }
            let after = self.clients.get(id).map_or(before, Client::reply_bytes);
            let spent = after.saturating_sub(before) + ARGUMENT_READ_BYTES * argument_count;
            turn_bytes = turn_bytes.saturating_sub(spent);
            let left = budget.reply_bytes.saturating_sub(spent);
            budget.reply_bytes = if is_slow { 0 } else { left };
        }
    }

    fn serve_read(&mut self, read: &WaitingRead) -> Result<Reply, PastDeadline> {
        let reading = self.reading(read);
        if is_watch(read.spec) {
            return self.watch(read.id.client_id, &read.command.arguments.slices()[1..], reading);
        }
        read.serve(&self.store, reading).inspect(|_| self.counts.add_read(read.path))
    }
}
