//! The functions with which read commands look at the store. They change nothing.

use std::ops::Range;

use rules::rule;

use super::keyspace::Place;
use super::record::{Parts, Record};
use super::search::{Search, is_wanted, too_slow};
use super::{HASH_SLOTS, PastDeadline, Reading, Store, glob};
use crate::resp::Reply;

/// Maximum number of comparisons of bytes in one call of `SCAN`. More would delay other clients.
const SCAN_STEPS: u64 = 1 << 24;
/// A call of `SCAN` stops after this many bytes of keys, because it copies them. The next call
/// continues there.
const SCAN_BYTES: usize = 1 << 20;
/// Maximum size of the values in one reply, because a reply is built in memory (PITFALLS 42). All
/// replies of a transaction count together: a short transaction can read a long value many times.
pub const REPLY_BYTES_MAX: usize = 64 << 20;

impl Store {
    pub(crate) fn view(&self, reading: Reading) -> View<'_> {
        View { store: self, now_ms: reading.clock_ms.max(self.time_ms), seed: reading.seed }
    }
}

/// The store during one read command.
pub struct View<'a> {
    store: &'a Store,
    /// The time of this command by the leader's clock.
    pub(crate) now_ms: u64,
    seed: u64,
}

impl View<'_> {
    /// Wall time minus log time.
    pub(crate) fn behind_ms(&self) -> u64 {
        self.store.behind_ms
    }

    /// Returns the number of keys in one hash slot, or in all.
    pub(crate) fn count(&self, hash_slot: Option<u16>) -> Result<usize, PastDeadline> {
        self.store.nothing_past(self.now_ms)?;
        let in_hash_slot = |number: u16| self.store.keyspace.hash_slots.all[number.into()].len;
        Ok(hash_slot.map_or(self.store.len(), in_hash_slot))
    }

    /// Returns the record of a key, or `None` if the key does not exist or has expired by log time.
    /// Returns an error if the key has expired only by the leader's clock.
    pub(crate) fn find(&self, key: &[u8]) -> Result<Option<Parts<'_>>, PastDeadline> {
        let Some(record) = self.store.keyspace.find(key) else { return Ok(None) };
        if record.expires().is_never() {
            return Ok(Some(record.parts()));
        }
        match record.expires().log_ms(self.store.behind_ms) {
            deadline_ms if deadline_ms <= self.store.time_ms => Ok(None),
            deadline_ms if rule!(ReadWaitsForTimeMark, deadline_ms <= self.now_ms) => {
                Err(PastDeadline { deadline_ms })
            }
            _ => Ok(Some(record.parts())),
        }
    }

    /// Returns the value of a key. It is empty if the key does not exist.
    pub(crate) fn value(&self, key: &[u8]) -> Result<&[u8], PastDeadline> {
        Ok(self.find(key)?.map_or(b"", |record| record.value))
    }

    /// Finds all keys in a single step. The event loop uses [`Store::begin_search`] instead.
    pub(crate) fn search(&self, search: Search<'_>) -> Result<Reply, PastDeadline> {
        self.store.nothing_past(self.now_ms)?;
        let mut found = Vec::new();
        for record in self.live_in(search.places(), search.count_max) {
            match is_wanted(search.pattern, record.key()) {
                Ok((true, _)) => found.push(Reply::bulk(record.key())),
                Ok((false, _)) => {}
                Err(reply) => return Ok(reply),
            }
        }
        Ok(Reply::Array(found))
    }

    /// The cursor is a position in the store. So a key that exists during the whole scan is
    /// returned exactly once, even if other keys change or another node executes the next call.
    /// Looks at about `count` keys, and returns those that `pattern` and `filter` accept.
    pub(crate) fn scan(
        &self,
        cursor: u64,
        count: usize,
        pattern: Option<&[u8]>,
        filter: impl Fn(Parts<'_>) -> bool,
    ) -> Result<Reply, PastDeadline> {
        self.store.nothing_past(self.now_ms)?;
        let hash_slots = &self.store.keyspace.hash_slots;
        let mut place = Place(cursor);
        let (mut found, mut bytes) = (Vec::new(), 0);
        while found.len() < count && bytes < SCAN_BYTES && place < Place::END {
            place = hash_slots.visit_part(place..Place::END, |record| {
                bytes += record.key().len();
                found.push(record);
                bytes >= SCAN_BYTES
            });
        }
        let cursor = hash_slots.occupied(place.hash_slot()).next().map_or(0, |_| place.0);
        found.retain(|record| filter(record.parts()) && !self.store.has_expired(record.expires()));
        let mut steps = SCAN_STEPS;
        let mut wanted = Vec::new();
        for key in found.into_iter().map(Record::key) {
            let matches = |pattern| glob::matches_within(pattern, key, &mut steps);
            match pattern.map_or(Some(true), matches) {
                Some(true) => wanted.push(Reply::bulk(key)),
                Some(false) => {}
                None => return Ok(too_slow()),
            }
        }
        let keys = Reply::Array(wanted);
        Ok(Reply::Array(vec![Reply::bulk(cursor.to_string()), keys]))
    }

    /// Chooses a hash slot, then one of its keys. The same seed gives the same key on every node.
    pub(crate) fn random_key(&self) -> Result<Reply, PastDeadline> {
        self.store.nothing_past(self.now_ms)?;
        // If this many random hash slots are empty, use the next hash slot with keys.
        const TRIES: usize = 64;
        const FEW: usize = 16;
        let mut dice = self.seed;
        let mut random_below = |limit: usize| {
            // The random number generator SplitMix64 gives the same numbers in every release.
            dice = dice.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mixed = (dice ^ (dice >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            ((mixed ^ (mixed >> 31)) % limit as u64) as usize
        };
        let hash_slots = &self.store.keyspace.hash_slots;
        let tries = [0; TRIES].map(|_| random_below(HASH_SLOTS.into()));
        let tries = tries.into_iter().filter(|hash_slot| hash_slots.all[*hash_slot].len != 0);
        let start = random_below(HASH_SLOTS.into());
        let next = hash_slots
            .occupied(start)
            .chain(hash_slots.occupied(0))
            .map(|(hash_slot, _)| hash_slot);
        for hash_slot in tries.chain(next) {
            let (first, end) = (Place::new(hash_slot, 0), Place::new(hash_slot + 1, 0));
            let middle = Place(first.0 + random_below((end.0 - first.0) as usize) as u64);
            let mut live = self.live_in(middle..end, FEW);
            live.extend(self.live_in(first..middle, FEW - live.len()));
            if !live.is_empty() {
                return Ok(Reply::bulk(live[random_below(live.len())].key()));
            }
        }
        Ok(Reply::Null)
    }

    fn live_in(&self, range: Range<Place>, count: usize) -> Vec<&Record> {
        let mut live = Vec::new();
        self.store.keyspace.hash_slots.visit(range, |record| {
            if live.len() < count && !self.store.has_expired(record.expires()) {
                live.push(record);
            }
            live.len() >= count
        });
        live
    }
}
