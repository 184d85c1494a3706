//! Watches the lists, sorted sets and streams whose names match the operator's patterns, for the
//! metrics. A slow scan finds the queues, and each is then looked up by its name, so writes need not
//! match any pattern. None of this is replicated state.

use std::collections::BTreeMap;

use super::blocking::{BlockingCall, item_count};
use super::prelude::*;
use super::stream::waiting;
use crate::keyspace::{DATABASES, KeyId, Value};
use crate::resp::glob;
use crate::state::Store;

/// Limits the number of series.
const QUEUES_MAX: usize = 250;
const NAME_BYTES_MAX: usize = 200;
/// A queue that has been empty and without consumers for this long is forgotten. A shorter time
/// would let queues with one-time names create series without bound.
const IDLE_MS_MAX: u64 = 24 * 3_600_000;
/// The same, while [`QUEUES_MAX`] is reached.
const IDLE_MS_MAX_WHEN_FULL: u64 = 300_000;
/// The scan reads a million keys a minute.
const KEYS_PER_MS: u64 = 17;
const KEYS_PER_UPDATE_MAX: u64 = 20_000;
/// Limits the work to match one name against one pattern.
const MATCH_STEPS_MAX: usize = 4_096;

#[derive(Default)]
pub struct QueueWatch {
    patterns: Vec<String>,
    /// By database and name.
    queues: BTreeMap<(u8, Vec<u8>), Queue>,
    /// The database and the cursor at which the scan continues.
    scan: (u8, u64),
    updated_ms: u64,
}

#[derive(Default)]
pub struct Queue {
    pub length: usize,
    /// This node's clients that are blocked on the key.
    pub blocked_count: usize,
    /// For how long the queue has had a backlog of which nothing was taken.
    pub unconsumed_ms: u64,
    backlog: Option<Backlog>,
    idle_ms: u64,
}

/// What shows that a consumer has been at work, apart from the pops that the store notes.
#[derive(Clone, Copy)]
enum Backlog {
    /// The length of a list or a sorted set.
    Length(usize),
    /// The position of a stream's slowest consumer group.
    Position(u64),
}

impl QueueWatch {
    pub fn new(patterns: Vec<String>) -> QueueWatch {
        QueueWatch { patterns, ..QueueWatch::default() }
    }

    pub fn is_enabled(&self) -> bool {
        !self.patterns.is_empty()
    }

    /// Whether further queues are left out.
    pub fn is_full(&self) -> bool {
        self.queues.len() == QUEUES_MAX
    }

    /// Returns the database, the name and the state of each queue.
    pub fn queues(&self) -> impl Iterator<Item = (u8, &[u8], &Queue)> {
        self.queues.iter().map(|((db, name), queue)| (*db, &name[..], queue))
    }

    /// Continues the scan, and reads all known queues. `blocked` has the first blocked command of
    /// each wait queue, with the position of the key in it, and the number of waiting clients. The
    /// scan would miss those keys, because they do not exist while consumers keep up.
    pub fn update<'a>(
        &mut self,
        store: &mut Store,
        blocked: impl Iterator<Item = (BlockingCall<'a>, usize, usize)>,
        now_ms: u64,
    ) {
        let elapsed_ms = now_ms.saturating_sub(std::mem::replace(&mut self.updated_ms, now_ms));
        let mut blocked_counts = BTreeMap::<KeyId, usize>::new();
        for (call, position, count) in blocked {
            let Some(key) = call.keys().nth(position) else { continue };
            if self.add(call.db, key) {
                *blocked_counts.entry(store.keyspace.key_id(call.db, key)).or_default() += count;
            }
        }
        self.continue_scan(store, (elapsed_ms * KEYS_PER_MS).min(KEYS_PER_UPDATE_MAX) as usize);

        let consumed = std::mem::take(&mut store.consumed_queues);
        let idle_ms_max = if self.is_full() { IDLE_MS_MAX_WHEN_FULL } else { IDLE_MS_MAX };
        self.queues.retain(|(db, key), queue| {
            let (length, backlog) =
                store.inspect(*db, |view| measure(view, key)).unwrap_or_default();
            let id = store.keyspace.key_id(*db, key);
            store.consumed_queues.insert(id, false);
            let is_unconsumed = match queue.backlog.zip(backlog) {
                Some((Backlog::Length(old), Backlog::Length(new))) => {
                    new >= old && consumed.get(&id) != Some(&true)
                }
                Some((Backlog::Position(old), Backlog::Position(new))) => new == old,
                _ => false,
            };
            let blocked_count = blocked_counts.get(&id).copied().unwrap_or(0);
            let is_idle = length + blocked_count + queue.length + queue.blocked_count == 0;
            *queue = Queue {
                length,
                blocked_count,
                unconsumed_ms: if is_unconsumed { queue.unconsumed_ms + elapsed_ms } else { 0 },
                backlog,
                idle_ms: if is_idle { queue.idle_ms + elapsed_ms } else { 0 },
            };
            queue.idle_ms < idle_ms_max
        });
    }

    /// Reads about `count` keys, but none twice.
    fn continue_scan(&mut self, store: &Store, mut count: usize) {
        while count > 0 {
            let (db, cursor) = self.scan;
            let table = &store.keyspace.database(db).table;
            let (cursor, records) = table.scan(cursor, count, |record| record.key().len());
            count = count.saturating_sub(records.len());
            for record in records.into_iter().filter(|record| kind_of(record).is_some()) {
                self.add(db, record.key());
            }
            self.scan = (if cursor == 0 { (db + 1) % DATABASES } else { db }, cursor);
            if self.scan == (0, 0) || cursor != 0 {
                return;
            }
        }
    }

    /// Returns whether the key is watched.
    fn add(&mut self, db: u8, key: &[u8]) -> bool {
        let matches = |pattern: &String| {
            glob::matches(pattern.as_bytes(), key, &mut { MATCH_STEPS_MAX }).unwrap_or(false)
        };
        if key.len() > NAME_BYTES_MAX || !self.patterns.iter().any(matches) {
            return false;
        }
        let name = (db, key.to_vec());
        let has_room = self.queues.len() < QUEUES_MAX || self.queues.contains_key(&name);
        if has_room {
            self.queues.entry(name).or_default();
        }
        has_room
    }
}

/// Returns `None` if the record cannot be a queue.
fn kind_of(record: &Record) -> Option<Kind> {
    let Value::Collection(collection) = record.value() else { return None };
    Some(collection.kind())
        .filter(|kind| matches!(kind, Kind::List | Kind::SortedSet | Kind::Stream))
}

/// Returns the length and the backlog of a queue, or `None` if the key is no queue.
fn measure(view: View<'_>, key: &[u8]) -> Option<(usize, Option<Backlog>)> {
    let record = view.find(key).ok()??;
    let collection = record.collection(kind_of(record)?).ok()?;
    let length = match collection.kind() {
        Kind::Stream => {
            let (length, position) = waiting::length_and_oldest_unread(view, key).ok()?;
            return Some((length, position.map(Backlog::Position)));
        }
        _ => item_count(collection),
    };
    Some((length, Some(Backlog::Length(length))))
}
