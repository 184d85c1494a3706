//! Runs long commands on another thread.
//!
//! A few commands take many milliseconds, such as `MSET` of 200 000 pairs. They would delay
//! heartbeats. Commands are atomic, so the event loop lends the whole store to another thread
//! ([`LongTask`]). Until the store is back, the node applies nothing and serves no read. Heartbeats
//! and votes continue, because they do not need the store.

use std::collections::HashMap;

use paxos::Now;

use super::apply::{LONG_STEPS, note_write, too_long};
use super::clients::{ClientId, Encoded, OUT_BYTES_REFUSE, RequestId};
use super::{Effects, Engine, IterationBudget};
use crate::resp::Protocol;
use crate::store::{Store, StoreFigures};

/// Work for another thread. Returns what the event loop must do when it has the store back.
type Work = Box<dyn FnOnce(&mut Store) -> Ending + Send>;
/// Called by the event loop after a task, to answer the requests of this task.
type Ending = Box<dyn FnOnce(&mut Engine, Now) + Send>;

/// The store, together with work for another thread.
pub struct LongTask {
    store: Store,
    work: Work,
}

pub struct FinishedTask {
    store: Store,
    ending: Ending,
}

impl LongTask {
    pub fn run(mut self) -> FinishedTask {
        let ending = (self.work)(&mut self.store);
        FinishedTask { store: self.store, ending }
    }
}

/// While the store is lent, `Engine::store` is empty.
#[derive(Debug, Default)]
pub(super) struct LentStore {
    /// Number of keys and memory of the store when it was lent. `None` while the store is not lent.
    figures: Option<StoreFigures>,
    /// Whether the last long task applied a slot. Long tasks for slots and for reads take turns.
    was_for_slot: bool,
}

impl Engine {
    pub fn has_lent_store(&self) -> bool {
        self.lent.figures.is_some()
    }

    /// Returns the number of keys and the memory of the store. While another thread has the store,
    /// returns the values from before it was lent.
    pub fn store_figures(&self) -> StoreFigures {
        self.lent.figures.unwrap_or_else(|| self.store.figures())
    }

    /// Lends the store to another thread, if the next slot or read would block the event loop.
    pub(super) fn lend_store(&mut self, now: Now, effects: &mut Effects) {
        let has_store = self.replica.has_store() && !self.has_lent_store();
        if !has_store || self.unsupported_store_version().is_some() {
            return;
        }
        let applied = self.first_unapplied();
        let work = match self.lent.was_for_slot {
            true => self.long_read().or_else(|| self.long_slot(now)),
            false => self.long_slot(now).or_else(|| self.long_read()),
        };
        // A long entry that is void needs no task. Then the slots after it are due.
        effects.more |= self.first_unapplied() > applied;
        if let Some(work) = work {
            self.lent.figures = Some(self.store.figures());
            effects.long_task = Some(LongTask { store: self.store.lend(), work });
        }
    }

    /// Returns the work of applying the next slot, if it has more than `LONG_STEPS` steps. Another
    /// thread does this work. It also encodes the replies, because this can take long.
    fn long_slot(&mut self, now: Now) -> Option<Work> {
        self.next_steps().filter(|steps| *steps > LONG_STEPS)?;
        let (slot, value) = self.unapplied.take_next()?;
        let Some(entry) = self.begin_entry(now, slot, &value) else {
            self.end_slot(slot, None);
            return None;
        };
        self.lent.was_for_slot = true;
        let began_us = self.counts.stopwatch.map(|now_us| now_us());
        // The protocol of each reply. The requests are answered in this order.
        let requests = entry.batches.iter().flat_map(|(_, requests)| requests);
        let protocols: Vec<Protocol> =
            requests.map(|request| self.protocol_of(request.id)).collect();
        let mut protocols = protocols.into_iter();
        // The total size of the replies to each connection in this entry. At `OUT_BYTES_REFUSE`
        // bytes, later reads get an error, so that the replies do not fill the memory.
        let mut reply_bytes: HashMap<ClientId, usize> = HashMap::new();
        Some(Box::new(move |store| {
            let mut replies = Vec::new();
            let mut reads_served = 0;
            entry.apply(store, now, &mut |id, is_write, reply| {
                let protocol = protocols.next().expect("each request is answered once");
                let bytes = reply_bytes.entry(id.client_id).or_default();
                let takes_replies = *bytes < OUT_BYTES_REFUSE;
                reads_served += u64::from(takes_replies && !is_write);
                let reply = if takes_replies || is_write { reply() } else { too_long() };
                *bytes += reply.value_bytes();
                replies.push((id, is_write, Encoded::of(&reply, protocol)));
            });
            Box::new(move |engine, now| {
                engine.counts.reads_served += reads_served;
                for (id, is_write, reply) in replies {
                    note_write(&mut engine.clients, id, is_write.then_some(slot));
                    engine.clients.complete_encoded(id, reply);
                }
                engine.measure_time(now);
                engine.end_slot(slot, began_us);
            })
        }))
    }

    fn long_read(&mut self) -> Option<Work> {
        let read = self.reads.confirmed.take_long(&mut self.clients)?;
        self.lent.was_for_slot = false;
        let (reading, protocol) = (self.reading(&read), self.protocol_of(read.id));
        Some(Box::new(move |store| {
            let reply = read.serve(store, reading).map(|reply| Encoded::of(&reply, protocol));
            Box::new(move |engine, _now| match reply {
                Ok(reply) => {
                    engine.counts.add_read(read.path);
                    engine.clients.complete_encoded(read.id, reply);
                }
                Err(_) => engine.reads.confirmed.put_back(read, engine.first_unapplied()),
            })
        }))
    }

    fn protocol_of(&self, id: RequestId) -> Protocol {
        let client = self.clients.get(id.client_id);
        client.map(|client| client.protocol(id.sequence)).unwrap_or_default()
    }

    /// Takes the store back after a task, and answers the requests of this task.
    pub fn take_store_back(&mut self, now: Now, task: FinishedTask) {
        assert!(self.has_lent_store(), "a thread has returned a store, but the store was not lent");
        self.lent.figures = None;
        self.store = task.store;
        self.clients.now_us = now.mono_us;
        (task.ending)(self, now);
        self.retry_held(now, &mut IterationBudget::full());
    }
}
