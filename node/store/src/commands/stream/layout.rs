//! The storage layout of a stream. A stream is a single [`Collection`], ordered by element name.
//! The first byte of each name is a [`Section`]:
//!
//! | section | rest of the name | value |
//! |---|---|---|
//! | `Header` | empty | [`Header`] |
//! | `Entries` | ID | a [`Block`] of entries with this ID or higher |
//! | `Groups` | group name | [`Group`] |
//! | `Consumers` | group number, consumer name | [`Consumer`] |
//! | `ConsumerNames` | consumer number | consumer name |
//! | `PendingOfGroup` | group number, ID | [`Pending`] |
//! | `PendingOfConsumer` | consumer number, ID | empty |
//! | `PendingByTime` | group number, delivery time, ID | empty |
//! | `Released` | ID | empty |
//! | `Idempotency` | empty | the settings and counters for `XADD IDMP` |
//! | `Additions` | producer, idempotency ID | ID |
//! | `AdditionsOfProducer` | producer, ID, idempotency ID | empty |
//! | `AdditionsByTime` | ID, producer, idempotency ID | empty |
//!
//! The header keeps the key alive when the stream has no entries. A *pending* entry has been
//! delivered to a consumer but not yet acknowledged. Groups and consumers are referenced by number,
//! so that pending entries stay small even if the names are long. After `XNACK`, a pending entry is
//! *unowned*: the group's own number stands in for a consumer's.
//!
//! `PendingByTime` and `Released` are indexes that only avoid long scans. The first serves
//! `XREADGROUP … CLAIM` and may omit deleted entries, and `trim.rs` explains the second.
//! `idempotency.rs` explains the last four sections.

use std::ops::{Range, RangeInclusive};

use borsh::{BorshDeserialize, BorshSerialize};
use smallvec::SmallVec;

use super::block::{Block, Entry};
use super::id::Id;
use crate::commands::prelude::*;
use crate::state::Execution;

/// The budget steps charged for finding a block of entries and reading its IDs.
pub(super) const BLOCK_STEPS: usize = 16;
/// The value that Redis reports for an unknown [`Group::entries_read`], and for the active time of
/// a consumer that was never active ([`NEVER`]).
pub(super) const UNKNOWN: i64 = -1;
pub(super) const NEVER: i64 = i64::MIN;

/// The first byte of an element name, which identifies the kind of stream data that the element
/// holds. These discriminants are stored in snapshots.
#[derive(Clone, Copy)]
pub(super) enum Section {
    Header = 0,
    Entries = 1,
    Groups = 2,
    Consumers = 3,
    ConsumerNames = 4,
    PendingOfGroup = 5,
    PendingOfConsumer = 6,
    PendingByTime = 7,
    Released = 8,
    Idempotency = 9,
    Additions = 10,
    AdditionsOfProducer = 11,
    AdditionsByTime = 12,
}

/// An element name, or a prefix shared by several names.
#[derive(Clone)]
pub(super) struct Name(SmallVec<[u8; 36]>);

#[derive(Clone, Copy, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct Header {
    /// The number of entries.
    pub(super) len: usize,
    /// The stream's last generated ID. A new entry must have a higher one.
    pub(super) last_id: Id,
    /// The highest ID deleted by `XDEL`.
    pub(super) max_deleted_id: Id,
    /// The total number of entries ever added to the stream.
    pub(super) entries_added: i64,
    /// The most recently allocated group or consumer number.
    pub(super) last_number: u64,
    /// How far trimming with `ACKED` has scanned. Every entry up to this ID is either pending in
    /// some group or listed in [`Section::Released`].
    pub(super) checked_id: Id,
}

#[derive(Clone, Copy, BorshSerialize, BorshDeserialize)]
pub(super) struct Group {
    pub(super) number: u64,
    /// The ID of the last delivered entry.
    pub(super) last_id: Id,
    /// The group's read counter (`entries-read`), if known: the number of entries ever added to the
    /// stream with IDs up to `last_id`.
    pub(super) entries_read: Option<i64>,
}

impl Counted for Group {
    const BYTES: usize = 48;
}

#[derive(Clone, Copy, BorshSerialize, BorshDeserialize)]
pub(super) struct Consumer {
    pub(super) number: u64,
    /// The log time of the last attempt to read or claim.
    pub(super) seen_ms: i64,
    /// The log time at which the consumer last received a pending entry, or [`NEVER`]. This is not
    /// an `Option`, because changing `None` to `Some` would grow the encoded value, and a full
    /// store would reject that write.
    pub(super) active_ms: i64,
}

impl Counted for Consumer {
    const BYTES: usize = 24;
}

#[derive(Clone, Copy, BorshSerialize, BorshDeserialize)]
pub(super) struct Pending {
    /// The owning consumer's number, or the group's if the entry is unowned.
    pub(super) owner: u64,
    /// The log time of the last delivery. For an unowned entry, a time long before any other, which
    /// orders the entries by their `XNACK`.
    pub(super) delivered_ms: i64,
    pub(super) delivery_count: i64,
}

/// The time at which a command runs. Idle times are measured in log time (the clock recorded in log
/// entries), because the wall clock can jump.
#[derive(Clone, Copy)]
pub(super) struct Clock {
    pub(super) now_ms: i64,
    wall_offset_ms: i64,
}

/// A read-only view of a stream. A missing key has no elements.
#[derive(Clone, Copy)]
pub(super) struct Stream<'a> {
    pub(super) elements: Collection<'a>,
    pub(super) execution: &'a Execution<'a>,
}

impl Section {
    pub(super) fn name(self) -> Name {
        Name(SmallVec::from_slice(&[self as u8]))
    }

    /// Returns the element name prefix for one consumer group or consumer.
    pub(super) fn of(self, number: u64) -> Name {
        self.name().and(&number.to_be_bytes())
    }
}

impl Name {
    pub(super) fn and(&self, bytes: &[u8]) -> Name {
        // `clone` would copy byte by byte.
        let mut name = SmallVec::from_slice(&self.0);
        name.extend_from_slice(bytes);
        Name(name)
    }

    pub(super) fn and_id(&self, id: Id) -> Name {
        self.and(&id.to_bytes())
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl Group {
    pub(super) fn consumers(self) -> Name {
        Section::Consumers.of(self.number)
    }

    pub(super) fn pending(self) -> Name {
        Section::PendingOfGroup.of(self.number)
    }

    pub(super) fn unowned(self) -> Name {
        Section::PendingOfConsumer.of(self.number)
    }

    /// Returns the element name prefix for the pending entries delivered at this time.
    pub(super) fn delivered_at(self, time_ms: i64) -> Name {
        // Flip the sign bit so that the bytes sort in the same order as the times.
        Section::PendingByTime.of(self.number).and(&(time_ms ^ i64::MIN).to_be_bytes())
    }
}

impl Pending {
    pub(super) fn is_unowned(self, group: Group) -> bool {
        self.owner == group.number
    }

    /// Returns the wall time of the last delivery, or 0 if the entry is unowned.
    pub(super) fn delivered_unix_ms(self, group: Group, clock: Clock) -> i64 {
        if self.is_unowned(group) { 0 } else { clock.unix_ms(self.delivered_ms) }
    }
}

impl Consumer {
    pub(super) fn pending(self) -> Name {
        Section::PendingOfConsumer.of(self.number)
    }

    pub(super) fn active_unix_ms(self, clock: Clock) -> i64 {
        if self.active_ms == NEVER { UNKNOWN } else { clock.unix_ms(self.active_ms) }
    }

    pub(super) fn inactive_ms(self, clock: Clock) -> i64 {
        if self.active_ms == NEVER { UNKNOWN } else { clock.idle_ms(self.active_ms) }
    }
}

impl Clock {
    pub(super) fn of(view: View<'_>) -> Clock {
        Clock {
            now_ms: view.now_ms().try_into().unwrap_or(i64::MAX),
            wall_offset_ms: view.wall_offset_ms(),
        }
    }

    pub(super) fn unix_ms(self, log_ms: i64) -> i64 {
        log_ms.saturating_add(self.wall_offset_ms)
    }

    pub(super) fn wall_now_ms(self) -> i64 {
        self.unix_ms(self.now_ms).max(0)
    }

    pub(super) fn idle_ms(self, since_ms: i64) -> i64 {
        self.now_ms.saturating_sub(since_ms).max(0)
    }
}

fn decode<T: BorshDeserialize>(value: &[u8]) -> Outcome<T> {
    borsh::from_slice(value).map_err(|_| corruption_error())
}

pub(super) fn corruption_error() -> Stop {
    error("ERR the stream is damaged: delete its key")
}

impl<'a> Stream<'a> {
    pub(super) fn open(view: View<'a>, key: &[u8]) -> Outcome<Stream<'a>> {
        Ok(Stream { elements: view.collection(key, Kind::Stream)?, execution: view.execution })
    }

    pub(super) fn exists(self) -> bool {
        !self.elements.is_empty()
    }

    pub(super) fn get(self, name: &Name) -> Outcome<Option<&'a [u8]>> {
        self.execution.spend(TREE_STEPS + name.bytes().len() / STEP_BYTES)?;
        Ok(self.elements.get(name.bytes()))
    }

    pub(super) fn get_decoded<T: BorshDeserialize>(self, name: &Name) -> Outcome<Option<T>> {
        self.get(name)?.map(decode).transpose()
    }

    pub(super) fn header(self) -> Outcome<Header> {
        Ok(self.get_decoded(&Section::Header.name())?.unwrap_or_default())
    }

    pub(super) fn blocks(self) -> impl ExactSizeIterator<Item = Block<'a>> {
        // The blocks start right after the header. Search for that position, because a stream that
        // is still being created has no header yet.
        let start = self.elements.rank_after(Section::Header.name().bytes());
        self.elements.range(start..self.rank_after_block_of(Id::MAX)).map(Block::of)
    }

    /// Returns the number of elements up to and including the last block whose base ID is at most
    /// `id`.
    fn rank_after_block_of(self, id: Id) -> usize {
        self.elements.rank_after(Section::Entries.name().and_id(id).bytes())
    }

    /// Returns the only block that can contain this ID.
    pub(super) fn block_of(self, id: Id) -> Outcome<Option<Block<'a>>> {
        self.execution.spend(BLOCK_STEPS)?;
        let element = self.elements.at(self.rank_after_block_of(id).saturating_sub(1));
        let is_block = |[name, _]: &Element<'_>| name.starts_with(Section::Entries.name().bytes());
        Ok(element.filter(is_block).map(Block::of))
    }

    /// Returns the entries in this ID range. The caller must charge the step budget for each entry
    /// that it consumes.
    pub(super) fn entries(
        self,
        ids: RangeInclusive<Id>,
    ) -> Outcome<impl DoubleEndedIterator<Item = Entry<'a>> + use<'a>> {
        self.execution.spend(BLOCK_STEPS)?;
        // Start at rank 1 or later, to skip the header, which is the only element before the
        // blocks.
        let start = self.rank_after_block_of(*ids.start()).saturating_sub(1).max(1);
        let blocks = self.elements.range(start..self.rank_after_block_of(*ids.end()).max(start));
        Ok(blocks.map(Block::of).flat_map(move |block| {
            Vec::from_iter(block.entries().filter(|entry| ids.contains(&entry.id)))
        }))
    }

    pub(super) fn entries_after(
        self,
        id: Id,
    ) -> Outcome<impl Iterator<Item = Entry<'a>> + use<'a>> {
        Ok(self.entries(id..=Id::MAX)?.filter(move |entry| entry.id > id))
    }

    pub(super) fn last_entry(self) -> Outcome<Option<Entry<'a>>> {
        Ok(self.block_of(Id::MAX)?.and_then(|block| block.entries().last()))
    }

    pub(super) fn entry(self, id: Id) -> Outcome<Option<Entry<'a>>> {
        Ok(self.block_of(id)?.and_then(|block| block.entries().find(|entry| entry.id == id)))
    }

    pub(super) fn has_entry(self, id: Id) -> Outcome<bool> {
        Ok(self.entry(id)?.is_some())
    }

    pub(super) fn group(self, name: &[u8]) -> Outcome<Option<Group>> {
        self.get_decoded(&Section::Groups.name().and(name))
    }

    pub(super) fn consumer(self, group: Group, name: &[u8]) -> Outcome<Option<Consumer>> {
        self.get_decoded(&group.consumers().and(name))
    }

    pub(super) fn pending(self, group: Group, id: Id) -> Outcome<Option<Pending>> {
        self.get_decoded(&group.pending().and_id(id))
    }

    pub(super) fn owner_name(self, group: Group, pending: Pending) -> Outcome<&'a [u8]> {
        if pending.is_unowned(group) {
            return Ok(b"");
        }
        let name =
            self.get(&Section::ConsumerNames.of(pending.owner))?.ok_or_else(corruption_error)?;
        self.execution.spend(name.len() / STEP_BYTES)?;
        Ok(name)
    }

    /// Returns the ranks of the elements whose names start with `prefix`.
    pub(super) fn ranks(self, prefix: &Name) -> Range<usize> {
        self.ranks_between(prefix.bytes(), prefix.bytes())
    }

    /// Returns the ranks of the elements whose names consist of `prefix` and one of `ids`.
    pub(super) fn ranks_of(self, prefix: &Name, ids: RangeInclusive<Id>) -> Range<usize> {
        self.ranks_between(prefix.and_id(*ids.start()).bytes(), prefix.and_id(*ids.end()).bytes())
    }

    /// Like [`Self::ranks_of`], but for all IDs greater than `id`.
    pub(super) fn ranks_after(self, prefix: &Name, id: Id) -> Range<usize> {
        id.next().map_or(0..0, |next| self.ranks_of(prefix, next..=Id::MAX))
    }

    /// Returns the ranks of the pending entries delivered at or before this time, oldest first.
    pub(super) fn ranks_delivered_until(self, group: Group, time_ms: i64) -> Range<usize> {
        self.ranks_between(
            group.delivered_at(i64::MIN).bytes(),
            group.delivered_at(time_ms).bytes(),
        )
    }

    fn ranks_between(self, first: &[u8], last: &[u8]) -> Range<usize> {
        let start = self.elements.partition_point(|[name, _]| name < first);
        let end = self.elements.partition_point(|[name, _]| name < last || name.starts_with(last));
        start..end.max(start)
    }

    /// Returns the entry ID that ends each element name in `ranks`. Charges nothing to the step
    /// budget.
    pub(super) fn ids(self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = Id> + use<'a> {
        self.elements.range(ranks).map(|[name, _]| Id::at_end_of(name))
    }

    /// Returns the entry IDs of the first `count` elements in `ranks`.
    pub(super) fn first_ids(self, ranks: Range<usize>, count: usize) -> Outcome<Vec<Id>> {
        self.execution.spend(ranks.len().min(count))?;
        self.execution.budget().hold_items::<Id>(ranks.len().min(count))?;
        Ok(self.ids(ranks).take(count).collect())
    }

    /// Returns all consumer groups, or all of one group's consumers, sorted by name.
    pub(super) fn list_by_name<T: BorshDeserialize + Counted>(
        self,
        prefix: &Name,
    ) -> Outcome<Vec<(&'a [u8], T)>> {
        let mut all = Vec::new();
        for [name, value] in self.elements.range(self.ranks(prefix)) {
            self.execution.spend(4 + name.len() / STEP_BYTES)?;
            self.execution
                .budget()
                .push(&mut all, (&name[prefix.bytes().len()..], decode(value)?))?;
        }
        Ok(all)
    }

    /// Writes an entry's ID and fields. A deleted entry's fields are null.
    pub(super) fn write_entry(self, id: Id, reply: &mut ReplyWriter) -> Outcome {
        reply.array(2);
        self.write_fields(id, self.entry(id)?, reply)
    }

    /// Writes an array of entries.
    pub(super) fn write_entries(
        self,
        entries: impl Iterator<Item = Entry<'a>>,
        reply: &mut ReplyWriter,
    ) -> Outcome {
        let (position, mut count) = (reply.len_bytes(), 0);
        for entry in entries {
            reply.array(2);
            self.write_fields(entry.id, Some(entry), reply)?;
            count += 1;
        }
        reply.insert_array(position, count);
        Ok(())
    }

    /// Writes two array elements: the ID and the fields.
    pub(super) fn write_fields(
        self,
        id: Id,
        entry: Option<Entry<'_>>,
        reply: &mut ReplyWriter,
    ) -> Outcome {
        id.write(reply);
        let Some(entry) = entry else {
            reply.null_array();
            return Ok(());
        };
        let word_count = 2 * entry.fields().count();
        self.execution.spend(1 + word_count + entry.len_bytes() / STEP_BYTES)?;
        reply.array(word_count);
        for word in entry.fields().flatten() {
            reply.bulk(word);
        }
        Ok(())
    }
}
