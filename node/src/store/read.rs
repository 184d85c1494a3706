//! The functions with which read commands look at the store. They change nothing.

use std::ops::Range;

use rules::rule;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::record::Record;
use super::table::Place;
use super::{Limits, PastDeadline, Reading, Store};

/// Maximum size of the values in one reply, because a reply is built in memory (PITFALLS 42). All
/// replies of a transaction count together: a short transaction can read a long value many times.
pub const REPLY_BYTES_MAX: usize = 64 << 20;

impl Store {
    /// Like [`REPLY_BYTES_MAX`], but lower if a member has little memory: a quarter of the limit for
    /// data, and at least 16 MiB. While a reply is built, it needs memory for two or three copies.
    pub(crate) fn reply_bytes_max(&self) -> usize {
        let Limits { data_bytes_max, value_bytes_max } = self.limits;
        let share = if data_bytes_max == 0 { u64::MAX } else { data_bytes_max / 4 };
        (share.max(value_bytes_max) as usize).clamp(16 << 20, REPLY_BYTES_MAX)
    }

    pub(crate) fn view(&self, reading: Reading) -> View<'_> {
        let now_ms = reading.clock_ms.max(self.time_ms);
        View { store: self, reply_bytes_max: self.reply_bytes_max(), now_ms, seed: reading.seed }
    }
}

/// The store during one read command.
pub struct View<'a> {
    store: &'a Store,
    pub(crate) reply_bytes_max: usize,
    /// The time of this command by the leader's clock.
    pub(crate) now_ms: u64,
    seed: u64,
}

impl<'a> View<'a> {
    /// Wall time minus log time.
    pub(crate) fn behind_ms(&self) -> i64 {
        self.store.behind_ms
    }

    /// Returns the next random number, which is lower than `limit`.
    pub(crate) fn random_below(&mut self, limit: usize) -> usize {
        self.seed = self.seed.wrapping_add(1);
        xxh3_64_with_seed(b"", self.seed) as usize % limit
    }

    /// Returns the record of a key, or `None` if the key does not exist or has expired by log time.
    /// Returns an error if the key has expired only by the leader's clock.
    pub(crate) fn find(&self, key: &[u8]) -> Result<Option<&'a Record>, PastDeadline> {
        let record = self.store.keyspace.find(key);
        let live = record.filter(|record| !self.store.has_expired(record.expires()));
        let is_past = |record: &Record| record.expires().has_passed(self.now_ms, self.behind_ms());
        if rule!(ReadWaitsForTimeMark, live.is_some_and(is_past)) {
            Err(PastDeadline)
        } else {
            Ok(live)
        }
    }

    /// Returns the number of keys in one hash slot, or in all.
    pub(crate) fn count(&self, hash_slot: Option<u16>) -> Result<usize, PastDeadline> {
        Ok(self.ranks(hash_slot)?.len())
    }

    /// Returns the keys in one hash slot, or in all.
    pub(crate) fn keys(
        &self,
        hash_slot: Option<u16>,
    ) -> Result<impl Iterator<Item = &'a [u8]> + use<'a>, PastDeadline> {
        Ok(self.live_keys(self.ranks(hash_slot)?))
    }

    pub(crate) fn random_key(&mut self) -> Result<Option<&'a [u8]>, PastDeadline> {
        let count = self.count(None)?;
        let start = self.random_below(count.max(1));
        Ok(self.live_keys(start..count).chain(self.live_keys(0..start)).next())
    }

    /// Returns the next cursor, and about `count` records from `cursor` on. Another node can execute
    /// the next call.
    pub(crate) fn scan(
        &self,
        cursor: u64,
        count: usize,
    ) -> Result<(u64, Vec<&'a Record>), PastDeadline> {
        self.nothing_past()?;
        let table = &self.store.keyspace.table;
        let (cursor, mut records) = table.scan(cursor, count, |record| record.key().len());
        records.retain(|record| !self.store.has_expired(record.expires()));
        Ok((cursor, records))
    }

    fn ranks(&self, hash_slot: Option<u16>) -> Result<Range<usize>, PastDeadline> {
        self.nothing_past()?;
        let rank = |hash_slot| self.store.keyspace.table.rank(Place::first_of(hash_slot));
        Ok(hash_slot.map_or(0..self.store.len(), |number| rank(number)..rank(number + 1)))
    }

    fn live_keys(&self, ranks: Range<usize>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let store = self.store;
        let records = store.keyspace.table.iter_from(ranks.start).take(ranks.len());
        let live = records.filter(|(_, record)| !store.has_expired(record.expires()));
        live.map(|(_, record)| record.key())
    }

    /// Returns an error if any key has expired by the leader's clock, but not by log time.
    fn nothing_past(&self) -> Result<(), PastDeadline> {
        let next_ms = self.store.keyspace.deadlines.next_ms(self.store.time_ms, self.behind_ms());
        if next_ms.is_some_and(|ms| ms <= self.now_ms) { Err(PastDeadline) } else { Ok(()) }
    }
}
