//! The read-only interface through which commands access the store.

use std::ops::Range;

use rules::rule;

use super::Store;
use super::execution::{Execution, Outcome, Stop};
use crate::budget::{Budget, Counted, STEP_BYTES, TREE_STEPS};
use crate::keyspace::{Collection, Database, ExpiresAt, Field, Kind, Position, Record, Unexpired};
use crate::permissions::Permissions;

/// A read-only view of the selected database, for the duration of one command.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub(crate) store: &'a Store,
    pub(crate) execution: &'a Execution<'a>,
}

impl<'a> View<'a> {
    /// The requesting user's current permissions.
    pub(crate) fn permissions(self) -> &'a Permissions {
        self.store.users.permissions(self.execution.request.user_id)
    }

    pub(crate) fn user_name(self) -> &'a str {
        self.store.users.name(self.execution.request.user_id)
    }

    /// The time of this command, in log time.
    pub(crate) fn now_ms(self) -> u64 {
        self.execution.now_ms
    }

    /// Wall time minus log time.
    pub(crate) fn wall_offset_ms(self) -> i64 {
        self.store.wall_offset_ms
    }

    /// Charges `steps` units of work to the request's budget. Call this, with one step per element,
    /// before doing work that scales with the data or with a numeric argument. A read that exhausts
    /// its budget is restarted on a background thread.
    pub(crate) fn spend(self, steps: usize) -> Outcome {
        self.execution.spend(steps)
    }

    /// Returns the request's budget. Use it to charge for memory that scales with the data or with
    /// a numeric argument.
    pub(crate) fn budget(self) -> &'a Budget {
        self.execution.budget()
    }

    /// Like `collect`, but charges for the memory, plus one budget step per item.
    pub(crate) fn gather<T: Counted>(self, items: impl IntoIterator<Item = T>) -> Outcome<Vec<T>> {
        let mut list = Vec::new();
        for item in items {
            self.spend(1)?;
            self.budget().push(&mut list, item)?;
        }
        Ok(list)
    }

    /// Returns the next random number in `0..limit`.
    pub(crate) fn random_below(self, limit: usize) -> usize {
        if limit > 1 {
            self.execution.log().note_chance();
        }
        self.execution.random() as usize % limit.max(1)
    }

    fn database(self) -> &'a Database {
        self.store.keyspace.database(self.execution.db.get())
    }

    fn is_live(self, record: &Record) -> bool {
        !record.has_expired(self.store.time_ms, self.wall_offset_ms())
    }

    /// Returns a key's record, or `None` if the key does not exist or has expired by log time.
    /// Returns [`Stop::PastDeadline`] if the key has expired by the leader's clock but not yet by
    /// log time.
    pub(crate) fn find(self, key: &[u8]) -> Outcome<Option<&'a Record>> {
        self.spend(2 + key.len() / STEP_BYTES)?;
        let record = self.store.keyspace.find(self.execution.db.get(), key);
        let live = record.filter(|record| self.is_live(record));
        let is_past = |record: &Record| record.has_expired(self.now_ms(), self.wall_offset_ms());
        if rule!(ReadWaitsForTimeMark, live.is_some_and(is_past)) {
            return Err(Stop::PastDeadline);
        }
        if self.execution.log().record_lookup(live.is_some()) {
            // The client may cache this key, so record it for `CLIENT TRACKING`.
            self.execution.log().with_read_keys(|list| {
                list.add(self.store.keyspace.key_id(self.execution.db.get(), key), Some(key));
            });
        }
        Ok(live)
    }

    pub(crate) fn string(self, key: &[u8]) -> Outcome<Option<&'a [u8]>> {
        Ok(self.find(key)?.map(Record::string).transpose()?.map(|parts| parts.value))
    }

    /// Returns an empty collection if the key does not exist. A hash still contains its expired
    /// fields, so read it through [`View::field`] or [`View::unexpired`].
    pub(crate) fn collection(self, key: &[u8], kind: Kind) -> Outcome<Collection<'a>> {
        Ok(self.find(key)?.map_or(Ok(Collection::empty(kind)), |it| it.collection(kind))?)
    }

    /// Whether a field's deadline has passed. Returns [`Stop::PastDeadline`] if it has passed by
    /// the leader's clock but not yet by log time.
    pub(crate) fn has_passed(self, expires: ExpiresAt) -> Outcome<bool> {
        let has_passed = self.store.has_expired(expires);
        if !has_passed && expires.has_passed(self.now_ms(), self.wall_offset_ms()) {
            return Err(Stop::PastDeadline);
        }
        Ok(has_passed)
    }

    /// Like [`View::find`], for a hash field.
    pub(crate) fn field(self, hash: Collection<'a>, name: &[u8]) -> Outcome<Option<Field<'a>>> {
        let Some(field) = hash.field(name) else { return Ok(None) };
        Ok((!self.has_passed(field.expires)?).then_some(field))
    }

    /// Returns a hash's unexpired fields, or [`Stop::PastDeadline`] if any field has expired by the
    /// leader's clock but not yet by log time.
    pub(crate) fn unexpired(self, hash: Collection<'a>) -> Outcome<Unexpired<'a>> {
        if !hash.has_deadlines() {
            return Ok(hash.into());
        }
        self.spend(TREE_STEPS)?;
        let fields = Unexpired::new(hash, self.store.time_ms, self.wall_offset_ms());
        if Unexpired::new(hash, self.now_ms(), self.wall_offset_ms()).len() < fields.len() {
            return Err(Stop::PastDeadline);
        }
        Ok(fields)
    }

    /// Returns the number of keys in one hash slot, or in all hash slots.
    pub(crate) fn count(self, hash_slot: Option<u16>) -> Outcome<usize> {
        Ok(self.ranks(hash_slot)?.len())
    }

    /// Returns the keys in one hash slot, or in all hash slots.
    pub(crate) fn keys(self, hash_slot: Option<u16>) -> Outcome<impl Iterator<Item = &'a [u8]>> {
        let ranks = self.ranks(hash_slot)?;
        self.spend(ranks.len())?;
        let records = self.database().table.tree().range(ranks).map(|(_, record)| record);
        Ok(records.filter(move |it| self.is_live(it)).map(Record::key))
    }

    pub(crate) fn random_key(self) -> Outcome<Option<&'a [u8]>> {
        let (count, tree) = (self.count(None)?, self.database().table.tree());
        let start = self.random_below(count);
        for (_, record) in tree.range(start..count).chain(tree.range(0..start)) {
            self.spend(1)?;
            if self.is_live(record) {
                return Ok(Some(record.key()));
            }
        }
        Ok(None)
    }

    /// Returns the next cursor, and about `count` records starting at `cursor`. The cursor is valid
    /// on any node.
    pub(crate) fn scan(self, cursor: u64, count: usize) -> Outcome<(u64, Vec<&'a Record>)> {
        self.check_no_pending_expiry()?;
        let table = &self.database().table;
        let (cursor, mut records) = table.scan(cursor, count, |record| record.key().len());
        records.retain(|record| self.is_live(record));
        Ok((cursor, records))
    }

    fn ranks(self, hash_slot: Option<u16>) -> Outcome<Range<usize>> {
        self.check_no_pending_expiry()?;
        let table = &self.database().table;
        let rank = |hash_slot| table.rank(Position::first_of(hash_slot));
        Ok(hash_slot.map_or(0..table.len(), |number| rank(number)..rank(number + 1)))
    }

    /// Returns an error if any key may have expired by the leader's clock, but not by log time.
    fn check_no_pending_expiry(self) -> Outcome {
        // A hash disappears when its last field expires, but the index has only each hash's
        // earliest field deadline. Conservatively treat any expired field as a possibly expired
        // key.
        let field_ms = self.database().field_deadlines.first_ms(self.wall_offset_ms());
        if self.now_ms() > self.store.time_ms && field_ms.is_some_and(|ms| ms <= self.now_ms()) {
            return Err(Stop::PastDeadline);
        }
        let next_ms = self.database().deadlines.next_ms(self.store.time_ms, self.wall_offset_ms());
        if next_ms.is_some_and(|ms| ms <= self.now_ms()) { Err(Stop::PastDeadline) } else { Ok(()) }
    }
}
