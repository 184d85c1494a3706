//! The blocking commands of this node's clients, with one wait queue per key.

use std::collections::{BTreeMap, BTreeSet};

use rustc_hash::FxHashMap;
use store::commands::{AwaitedKey, BlockingCall, Readiness};
use store::resp::Reply;
use store::resp::gateway::ChunkId;
use store::{KeyId, Store};

use crate::data::clients::{ClientId, ClientTable, OwnedCommand, RequestId};

/// A blocking command, from its arrival to its reply. A connection has at most one.
#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) id: RequestId,
    pub(super) command: OwnedCommand,
    db: u8,
    /// `u64::MAX` if the command has no timeout.
    pub(super) deadline_us: u64,
    /// Arrival order: waiters with lower numbers arrived earlier.
    pub(super) ticket: u64,
    /// The queues that it waits in. Empty until a confirmed read has checked its keys.
    awaited: Vec<AwaitedKey>,
    pub(super) has_slept: bool,
    /// The client whose write woke it.
    pub(super) cause: Option<ClientId>,
}

#[derive(Debug, Default)]
pub(super) struct Waiters {
    by_client: FxHashMap<ClientId, Waiter>,
    /// Maps (key, ticket) to the waiting client and the key's position in that client's command. A
    /// waiter keeps its queue entries while it is awake.
    queues: BTreeMap<(AwaitedKey, u64), (ClientId, usize)>,
    /// The sleeping waiters, by deadline. Every other waiter is an ordinary request that is held,
    /// being read, or in a batch.
    deadlines: BTreeSet<(u64, ClientId)>,
    /// The waiters that are awake for a push that may not have been applied yet (`early_pops.rs`),
    /// each with the chunk that must be executed before its pop, if any.
    early_pops: BTreeMap<ClientId, Option<ChunkId>>,
    /// For each client whose writes woke waiters, how many of these waiters are still awake.
    caused_counts: FxHashMap<ClientId, usize>,
    last_ticket: u64,
}

#[derive(Default)]
pub(super) struct Woken {
    /// The woken clients, each with the error to send to it, if any.
    pub(super) clients: Vec<(ClientId, Option<Reply>)>,
    /// The log time at which the key may become ready for more clients even if it is not written
    /// to.
    pub(super) alarm_ms: Option<u64>,
}

impl Waiter {
    pub(super) fn call(&self) -> BlockingCall<'_> {
        BlockingCall { spec: self.command.spec, db: self.db, command: self.command.call().command }
    }

    pub(super) fn is_in_queues(&self) -> bool {
        !self.awaited.is_empty()
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = KeyId> {
        self.awaited.iter().map(|awaited| awaited.key)
    }
}

impl Waiters {
    pub(super) fn add(
        &mut self,
        id: RequestId,
        (db, command): (u8, OwnedCommand),
        deadline_us: u64,
    ) {
        self.last_ticket += 1;
        let (ticket, awaited) = (self.last_ticket, Vec::new());
        let waiter =
            Waiter { id, command, db, deadline_us, ticket, awaited, has_slept: false, cause: None };
        let previous = self.by_client.insert(id.client_id, waiter);
        assert!(previous.is_none(), "read a request from a blocked connection");
    }

    pub(super) fn of_client(&self, id: ClientId) -> Option<&Waiter> {
        self.by_client.get(&id)
    }

    /// Returns `None` if the request is not a blocking command.
    pub(super) fn get(&self, id: RequestId) -> Option<&Waiter> {
        self.of_client(id.client_id).filter(|waiter| waiter.id == id)
    }

    pub(super) fn has_queues(&self) -> bool {
        !self.queues.is_empty()
    }

    pub(super) fn has_queue_for(&self, awaited: AwaitedKey) -> bool {
        self.queues.range((awaited, 0)..=(awaited, u64::MAX)).next().is_some()
    }

    pub(super) fn sleeping_count(&self) -> usize {
        self.deadlines.len()
    }

    /// Returns the sleeping waiter with the earliest deadline.
    pub(super) fn first_deadline(&self) -> Option<(u64, ClientId)> {
        self.deadlines.first().copied()
    }

    /// Whether a waiter that this client's write woke is still awake.
    pub(super) fn has_waiters_woken_by(&self, id: ClientId) -> bool {
        self.caused_counts.contains_key(&id)
    }

    /// Adds a waiter to its keys' wait queues. `store` must contain all writes that preceded the
    /// waiter's arrival.
    pub(super) fn enqueue(&mut self, id: ClientId, store: &Store) {
        let Some(waiter) = self.by_client.get_mut(&id) else { return };
        if waiter.command.spec.is_read() {
            waiter.command =
                OwnedCommand::new(waiter.command.spec, store.resolve_last_ids(waiter.call()));
        }
        waiter.awaited = store.awaited_keys(waiter.call());
        for (position, awaited) in waiter.awaited.iter().enumerate() {
            self.queues.insert((*awaited, waiter.ticket), (id, position));
        }
    }

    pub(super) fn put_to_sleep(&mut self, id: ClientId) {
        let Some(waiter) = self.by_client.get_mut(&id) else { return };
        self.deadlines.insert((waiter.deadline_us, id));
        self.early_pops.remove(&id);
        waiter.has_slept = true;
        let cause = waiter.cause.take();
        self.forget_cause(cause);
    }

    pub(super) fn wake(&mut self, id: ClientId, cause: Option<ClientId>) -> Option<&Waiter> {
        let waiter = self.by_client.get_mut(&id)?;
        // A woken read changes nothing, so the writer that woke it does not have to wait for it.
        let cause = cause.filter(|_| waiter.command.spec.is_write());
        waiter.cause = cause;
        self.deadlines.remove(&(waiter.deadline_us, id));
        if let Some(cause) = cause {
            *self.caused_counts.entry(cause).or_default() += 1;
        }
        Some(waiter)
    }

    pub(super) fn note_early_pop(&mut self, id: ClientId, older: Option<ChunkId>) {
        self.early_pops.insert(id, older);
    }

    pub(super) fn older_chunk(&self, id: ClientId) -> Option<ChunkId> {
        *self.early_pops.get(&id)?
    }

    pub(super) fn has_early_pop(&self, id: ClientId) -> bool {
        self.early_pops.contains_key(&id)
    }

    pub(super) fn early_pop_count(&self) -> usize {
        self.early_pops.len()
    }

    pub(super) fn remove(&mut self, id: ClientId) -> Option<Waiter> {
        let waiter = self.by_client.remove(&id)?;
        for awaited in &waiter.awaited {
            self.queues.remove(&(*awaited, waiter.ticket));
        }
        self.deadlines.remove(&(waiter.deadline_us, id));
        self.early_pops.remove(&id);
        self.forget_cause(waiter.cause);
        Some(waiter)
    }

    fn forget_cause(&mut self, cause: Option<ClientId>) {
        let Some(cause) = cause else { return };
        let count = self.caused_counts.get_mut(&cause).expect("`wake` counted the cause");
        *count -= 1;
        if *count == 0 {
            self.caused_counts.remove(&cause);
        }
    }

    pub(super) fn is_asleep(&self, id: ClientId) -> bool {
        self.deadlines.contains(&(self.by_client[&id].deadline_us, id))
    }

    /// Whether running this new pop would take an element that an older waiter needs. Returns false
    /// for a woken pop, because [`Waiters::woken_by`] has already given it its turn.
    pub(super) fn would_overtake(&self, waiter: &Waiter, store: &Store, log_ms: u64) -> bool {
        if waiter.has_slept || !self.has_queues() {
            return false;
        }
        store.awaited_keys(waiter.call()).into_iter().any(|awaited| {
            let mut older = self.queues.range((awaited, 0)..(awaited, waiter.ticket));
            let Some((_, (first, position))) = older.clone().next() else { return false };
            match store.readiness(self.by_client[first].call(), *position, log_ms) {
                Readiness::For(count @ 1..) => older.nth(count - 1).is_some(),
                _ => false,
            }
        })
    }

    /// Returns a command of each wait queue, the position of the key in that command, and the
    /// number of waiters.
    pub(super) fn summary(&self) -> impl Iterator<Item = (BlockingCall<'_>, usize, usize)> {
        let mut entries = self.queues.iter().peekable();
        std::iter::from_fn(move || {
            let ((awaited, _), (id, position)) = entries.next()?;
            let others = std::iter::from_fn(|| entries.next_if(|((other, _), _)| other == awaited));
            Some((self.by_client[id].call(), *position, 1 + others.count()))
        })
    }

    /// Returns every key that has a wait queue.
    pub(super) fn all_keys(&self) -> BTreeSet<KeyId> {
        self.queues.keys().map(|(awaited, _)| awaited.key).collect()
    }

    /// Returns the sleeping waiters to wake for `key`: oldest first, and at most one per element.
    /// `is_delayed` is called for each queue that has elements for sleepers.
    pub(super) fn woken_by(
        &self,
        key: KeyId,
        store: &Store,
        log_ms: u64,
        mut is_delayed: impl FnMut(AwaitedKey) -> bool,
    ) -> Woken {
        let mut woken = Woken::default();
        let mut next_pool = Some(0);
        while let Some(pool) = next_pool
            && let Some((&(awaited, _), &(first, position))) =
                self.queues.range((AwaitedKey { key, pool }, 0)..).next()
            && awaited.key == key
        {
            next_pool = awaited.pool.checked_add(1);
            let (count, error) =
                match store.readiness(self.by_client[&first].call(), position, log_ms) {
                    Readiness::For(count) => (count, None),
                    Readiness::At(time_ms) => {
                        woken.alarm_ms = Some(time_ms.min(woken.alarm_ms.unwrap_or(u64::MAX)));
                        continue;
                    }
                    Readiness::WrongType => (0, None),
                    Readiness::Gone(error) => (usize::MAX, Some(error)),
                };
            // Waiters that are already awake count toward `count`, because each will take one of
            // the elements.
            let queue = self.queues.range((awaited, 0)..=(awaited, u64::MAX)).take(count);
            let mut asleep =
                queue.map(|(_, (id, _))| *id).filter(|id| self.is_asleep(*id)).peekable();
            if error.is_none() && asleep.peek().is_some() && is_delayed(awaited) {
                continue;
            }
            woken.clients.extend(asleep.map(|id| (id, error.clone())));
        }
        woken
    }

    /// Returns the tickets and clients of the sleepers in a queue, oldest first.
    pub(super) fn sleepers(&self, awaited: AwaitedKey) -> impl Iterator<Item = (u64, ClientId)> {
        let entries = self.queues.range((awaited, 0)..=(awaited, u64::MAX));
        entries.map(|((_, ticket), (id, _))| (*ticket, *id)).filter(|(_, id)| self.is_asleep(*id))
    }

    /// Returns the client directly ahead of this one in each of its queues.
    pub(super) fn predecessors(&self, id: ClientId) -> impl Iterator<Item = ClientId> {
        let Waiter { awaited, ticket, .. } = &self.by_client[&id];
        let ahead = |&it| self.queues.range((it, 0)..(it, *ticket)).next_back();
        awaited.iter().filter_map(ahead).map(|(_, (id, _))| *id)
    }

    pub(super) fn sleeping_ids(&self) -> impl Iterator<Item = RequestId> {
        self.deadlines.iter().map(|(_, id)| self.by_client[id].id)
    }

    pub(super) fn check_invariants(&self, clients: &ClientTable) {
        let mut caused_counts = FxHashMap::default();
        let mut sleeping_count = 0;
        for (&id, waiter) in &self.by_client {
            let client = clients.get(id).expect("a waiter is removed with its connection");
            let is_asleep = self.is_asleep(id);
            assert_eq!(client.connection.is_blocked, is_asleep, "`is_blocked` is wrong for {id:?}");
            let has_early_pop = client.connection.has_early_pop;
            assert_eq!(
                has_early_pop,
                self.has_early_pop(id),
                "`has_early_pop` is wrong for {id:?}"
            );
            assert!(!is_asleep || waiter.is_in_queues(), "no key can wake {id:?}");
            sleeping_count += usize::from(is_asleep);
            for awaited in &waiter.awaited {
                let has_place = self.queues.contains_key(&(*awaited, waiter.ticket));
                assert!(has_place, "{id:?} is missing from its key's queue");
            }
            if let Some(cause) = waiter.cause {
                *caused_counts.entry(cause).or_default() += 1;
            }
        }
        assert_eq!(self.deadlines.len(), sleeping_count, "a deadline has no waiter");
        assert_eq!(self.caused_counts, caused_counts, "the count of woken waiters is wrong");
        for ((_, ticket), (id, _)) in &self.queues {
            let is_current = self.of_client(*id).is_some_and(|waiter| waiter.ticket == *ticket);
            assert!(is_current, "a finished command of {id:?} is still in a queue");
        }
    }
}
