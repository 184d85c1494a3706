//! Executes `KEYS` and `CLUSTER GETKEYSINSLOT` in short steps, because a search through millions of
//! keys takes seconds. Between two steps, the leader can send heartbeats.
//!
//! The reply contains exactly the keys that existed when the search began. For this, the search
//! uses the epochs of records, as snapshots do (`snapshot_cursor.rs`). If a record is changed or
//! removed before the search reaches it, the store first gives its key to the search.

use std::collections::VecDeque;
use std::ops::Range;

use super::hash_slot::HashSlots;
use super::keyspace::Place;
use super::read::REPLY_BYTES_MAX;
use super::record::Record;
use super::{PastDeadline, Reading, Store, glob};
use crate::resp::{Reply, write_bulk, write_integer};

/// The keys that a command asks for.
#[derive(Clone, Copy, Debug)]
pub struct Search<'a> {
    pub pattern: &'a [u8],
    /// `None` for all hash slots.
    pub hash_slot: Option<u16>,
    pub count_max: usize,
}

impl<'a> Search<'a> {
    pub const fn matching(pattern: &'a [u8]) -> Search<'a> {
        Search { pattern, hash_slot: None, count_max: usize::MAX }
    }

    pub(super) fn places(&self) -> Range<Place> {
        match self.hash_slot.map(usize::from) {
            Some(hash_slot) => Place::new(hash_slot, 0)..Place::new(hash_slot + 1, 0),
            None => Place::FIRST..Place::END,
        }
    }
}

pub(super) struct KeySearch {
    pattern: Vec<u8>,
    /// The epoch in which the search began. Older records have a lower epoch.
    epoch: u32,
    /// Log time, and wall time minus log time, when the search began.
    began_ms: (u64, u64),
    rest: Range<Place>,
    count_max: usize,
    /// Keys of changed records that were not visited yet. They are compared with the pattern later.
    handed_over: Vec<Box<[u8]>>,
    found: KeyList,
}

/// Identifies a running search by the epoch in which it began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SearchId(u32);

/// The reply with the found keys, in parts, because sending it at once could block the event loop.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct KeyList {
    parts: VecDeque<Vec<u8>>,
    count: usize,
    bytes: usize,
}

const PART_BYTES: usize = 256 << 10;
/// Maximum number of comparisons of bytes for one key. Only a harmful pattern needs more.
const KEY_STEPS_MAX: u64 = 1 << 22;
/// The work of a search is counted in keys. This many comparisons of bytes count as one more key.
const STEPS_PER_UNIT: u64 = 64;

/// Returns whether `pattern` matches `key`, and the amount of work: 1 for a simple pattern. Returns
/// an error for the client if the comparison takes too long.
pub(super) fn is_wanted(pattern: &[u8], key: &[u8]) -> Result<(bool, usize), Reply> {
    if pattern == b"*" {
        return Ok((true, 1));
    }
    let mut steps = KEY_STEPS_MAX;
    let wanted = glob::matches_within(pattern, key, &mut steps).ok_or_else(too_slow)?;
    Ok((wanted, 1 + ((KEY_STEPS_MAX - steps) / STEPS_PER_UNIT) as usize))
}

pub(super) fn too_slow() -> Reply {
    Reply::error("ERR the pattern takes too long on these keys: use fewer `*`, or a longer prefix")
}

impl KeyList {
    fn push(&mut self, key: &[u8]) {
        if self.parts.back().is_none_or(|part| part.len() >= PART_BYTES) {
            self.parts.push_back(Vec::new());
        }
        let part = self.parts.back_mut().expect("there is at least one part");
        let before = part.len();
        write_bulk(part, key);
        self.bytes += part.len() - before;
        self.count += 1;
    }

    /// Completes the reply: puts the number of keys in front of the keys.
    fn close(mut self) -> KeyList {
        let mut head = Vec::new();
        write_integer(&mut head, b'*', self.count as i64);
        match self.parts.front_mut() {
            // Insert the number into the first part: a part of its own would need one more write to
            // the socket.
            Some(first) => drop(first.splice(..0, head)),
            None => self.parts.push_back(head),
        }
        self
    }

    pub fn len_bytes(&self) -> usize {
        self.parts.iter().map(Vec::len).sum()
    }

    pub fn take_part(&mut self) -> (Vec<u8>, bool) {
        let part = self.parts.pop_front().unwrap_or_default();
        (part, self.parts.is_empty())
    }
}

impl KeySearch {
    /// Called before a record is changed or removed. Keeps its key if the search still needs it.
    pub(super) fn keep(&mut self, place: Place, record: &Record) {
        if self.rest.contains(&place) && self.was_there(record) {
            self.handed_over.push(record.key().into());
        }
    }

    /// Whether the record is unchanged since the search began, and had not expired at that time.
    fn was_there(&self, record: &Record) -> bool {
        let (time_ms, behind_ms) = self.began_ms;
        record.epoch() < self.epoch && !record.expires().has_passed(time_ms, behind_ms)
    }

    /// `FLUSHALL` has removed all records. The search then returns no keys.
    pub(super) fn clear(&mut self) {
        self.rest.start = self.rest.end;
        self.handed_over = Vec::new();
        self.found = KeyList::default();
    }

    /// Adds a key to the result if the pattern matches it. Returns the amount of work, counted in
    /// keys.
    fn consider(&mut self, key: &[u8]) -> Result<usize, Reply> {
        let (wanted, cost) = is_wanted(&self.pattern, key)?;
        if wanted {
            self.found.push(key);
        }
        if self.found.bytes > REPLY_BYTES_MAX {
            return Err(Reply::error(format!(
                "ERR the reply would have more than {REPLY_BYTES_MAX} bytes: use SCAN"
            )));
        }
        Ok(cost)
    }

    fn go_on(&mut self, hash_slots: &HashSlots, keys_max: usize) -> Result<bool, Reply> {
        let mut seen = 0;
        while seen < keys_max
            && self.found.count < self.count_max
            && let Some(key) = self.handed_over.pop()
        {
            seen += self.consider(&key)?;
        }
        if seen < keys_max && self.found.count < self.count_max {
            let mut result = Ok(());
            self.rest.start = hash_slots.visit(self.rest.clone(), |record| {
                let work = if self.was_there(record) { self.consider(record.key()) } else { Ok(1) };
                match work {
                    Ok(work) => seen += work,
                    Err(reply) => result = Err(reply),
                }
                result.is_err() || seen >= keys_max || self.found.count >= self.count_max
            });
            result?;
        }
        let has_seen_all = self.rest.is_empty() && self.handed_over.is_empty();
        Ok(has_seen_all || self.found.count >= self.count_max)
    }
}

impl Store {
    /// Begins a search for the keys that `search` asks for and that exist now.
    pub fn begin_search(
        &mut self,
        reading: Reading,
        search: Search<'_>,
    ) -> Result<SearchId, PastDeadline> {
        self.nothing_past(reading.clock_ms)?;
        let epoch = self.keyspace.next_epoch();
        self.keyspace.searches.push(KeySearch {
            pattern: search.pattern.to_vec(),
            epoch,
            began_ms: (self.time_ms, self.behind_ms),
            rest: search.places(),
            count_max: search.count_max,
            handed_over: Vec::new(),
            found: KeyList::default(),
        });
        Ok(SearchId(epoch))
    }

    /// Looks at about `keys_max` more keys. Returns the reply if the search is complete, and `None`
    /// if the caller must call this function again. Commands may be applied between the calls.
    pub fn search_on(&mut self, id: SearchId, keys_max: usize) -> Option<Result<KeyList, Reply>> {
        let mut search = self.take_search(id)?;
        match search.go_on(&self.keyspace.hash_slots, keys_max) {
            Ok(true) => Some(Ok(search.found.close())),
            Ok(false) => {
                self.keyspace.searches.push(search);
                None
            }
            Err(reply) => Some(Err(reply)),
        }
    }

    /// Stops a search whose client has disconnected.
    pub fn end_search(&mut self, id: SearchId) {
        self.take_search(id);
    }

    fn take_search(&mut self, id: SearchId) -> Option<KeySearch> {
        let searches = &mut self.keyspace.searches;
        let place = searches.iter().position(|search| search.epoch == id.0)?;
        Some(searches.swap_remove(place))
    }

    /// Returns an error if any key has expired by the leader's clock, but not by log time.
    pub(super) fn nothing_past(&self, clock_ms: u64) -> Result<(), PastDeadline> {
        match self.keyspace.first_deadline_after(self.time_ms, self.behind_ms) {
            Some(deadline_ms) if deadline_ms <= clock_ms => Err(PastDeadline { deadline_ms }),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
