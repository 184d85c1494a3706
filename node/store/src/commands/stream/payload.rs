//! The `DUMP` and `RESTORE` encoding of a stream: the nodes that hold its entries, then its
//! counters, its consumer groups and what it remembers for `XADD IDMP`.
//!
//! A *node* consists of a base ID and a listpack. The listpack starts with the counts of live and
//! deleted entries, the count of shared field names, those names and a 0. Each entry consists of
//! flags, the millisecond and sequence deltas from the base ID, its fields and the count of these
//! items. An entry that uses the shared names stores only its values.

use std::collections::BTreeMap;

use super::block::{Block, BlockBuf};
use super::editor::{StreamEditor, edit_silently};
use super::id::Id;
use super::idempotency::{Idempotency, Token};
use super::layout::{
    Clock, Consumer, Group, Header, NEVER, Pending, Section, Stream, UNKNOWN, corruption_error,
};
use crate::commands::prelude::*;
use crate::commands::rdb::listpack::{Items, Listpack};
use crate::commands::rdb::{BYTES_PER_STEP, Reader, Writer, bad_format, require};
use crate::resp::{Command, CommandBuf};

// Entry flags.
const DELETED: i64 = 1;
const SHARED_NAMES: i64 = 2;

/// A stream encoding, named after the first Redis release that writes it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::commands) enum Release {
    Redis5,
    /// Adds the counters for `entries-read` and `lag`.
    Redis7,
    /// Adds the active time to each consumer.
    Redis7_2,
    /// Adds the state for `XADD IDMP`.
    Redis8_6,
    /// Adds the unowned pending entries to each group.
    Redis8_8,
}

/// Returns the oldest encoding that can hold this stream.
pub(in crate::commands) fn release_for(
    view: View<'_>,
    elements: Collection<'_>,
) -> Outcome<Release> {
    let stream = Stream { elements, execution: view.execution };
    // This costs no steps, because `dump` charges for each group.
    let groups = elements.range(stream.ranks(&Section::Groups.name()));
    let mut groups = groups.filter_map(|[_, value]| borsh::from_slice::<Group>(value).ok());
    let has_unowned = groups.any(|group| !stream.ranks(&group.unowned()).is_empty());
    let is_new = has_unowned || Idempotency::find(stream)?.is_some();
    Ok(if is_new { Release::Redis8_8 } else { Release::Redis7_2 })
}

/// `release` is the result of [`release_for`].
pub(in crate::commands) fn dump(
    view: View<'_>,
    elements: Collection<'_>,
    release: Release,
    out: &mut Writer<'_>,
) -> Outcome {
    let stream = Stream { elements, execution: view.execution };
    out.count(stream.blocks().len());
    for block in stream.blocks() {
        view.spend(2 * block.len())?;
        write_node(block, out)?;
    }
    let counters = stream.counters()?;
    out.count(counters.header.len);
    for id in [counters.header.last_id, counters.first_id, counters.header.max_deleted_id] {
        write_id(id, out);
    }
    out.number(counters.header.entries_added as u64);
    let groups = stream.list_by_name::<Group>(&Section::Groups.name())?;
    out.count(groups.len());
    for (name, group) in groups {
        out.string(name)?;
        write_group(stream, group, Clock::of(view), out)?;
        if release == Release::Redis8_8 {
            write_unowned(stream, group, out)?;
        }
    }
    if release == Release::Redis8_8 {
        write_idempotency(stream, Clock::of(view), out)?;
    }
    Ok(())
}

/// Writes the IDs of the unowned pending entries, in the order in which they can be claimed.
fn write_unowned(stream: Stream<'_>, group: Group, out: &mut Writer<'_>) -> Outcome {
    let mut unowned = Vec::new();
    for id in stream.first_ids(stream.ranks(&group.unowned()), usize::MAX)? {
        stream.execution.budget().hold_items::<Id>(2)?;
        unowned.push((stream.pending(group, id)?.ok_or_else(corruption_error)?.delivered_ms, id));
    }
    unowned.sort_unstable();
    out.count(unowned.len());
    unowned.iter().try_for_each(|(_, id)| out.bytes(&id.to_bytes()))
}

fn write_idempotency(stream: Stream<'_>, clock: Clock, out: &mut Writer<'_>) -> Outcome {
    let idempotency = Idempotency::of(stream)?;
    out.number(idempotency.duration_s);
    out.number(idempotency.additions_max);
    let producers = idempotency.producers(stream, clock)?;
    out.count(producers.len());
    for producer in producers {
        out.string(producer.name)?;
        out.count(producer.additions(stream).len());
        for addition in producer.additions(stream) {
            let (token, id) = addition?;
            out.string(token.idempotency_id)?;
            write_id(id, out);
        }
    }
    out.number(idempotency.added_count);
    out.number(idempotency.duplicate_count);
    Ok(())
}

/// Writes one block of entries as an RDB stream node.
fn write_node(block: Block<'_>, out: &mut Writer<'_>) -> Outcome {
    let (base, mut node) = (block.base, Listpack::default());
    for number in [block.len(), 0, block.shared_names().count()] {
        node.integer(number as i64);
    }
    for name in block.shared_names() {
        node.string(name);
    }
    node.integer(0);
    for entry in block.entries() {
        let (id, uses_shared_names) = (entry.id, entry.has_shared_names());
        let pair_count = entry.fields().count() as i64;
        node.integer(if uses_shared_names { SHARED_NAMES } else { 0 });
        node.integer(id.ms().wrapping_sub(base.ms()) as i64);
        node.integer(id.sequence().wrapping_sub(base.sequence()) as i64);
        if !uses_shared_names {
            node.integer(pair_count);
        }
        for [name, value] in entry.fields() {
            if !uses_shared_names {
                node.string(name);
            }
            node.string(value);
        }
        node.integer(if uses_shared_names { 3 + pair_count } else { 4 + 2 * pair_count });
    }
    out.string(&base.to_bytes())?;
    out.string(&node.finish())
}

fn write_id(id: Id, out: &mut Writer<'_>) {
    out.number(id.ms());
    out.number(id.sequence());
}

fn write_group(stream: Stream<'_>, group: Group, clock: Clock, out: &mut Writer<'_>) -> Outcome {
    write_id(group.last_id, out);
    out.number(group.entries_read.unwrap_or(UNKNOWN) as u64);
    let ranks = stream.ranks(&group.pending());
    out.count(ranks.len());
    for id in stream.ids(ranks) {
        let pending = stream.pending(group, id)?.ok_or_else(corruption_error)?;
        out.bytes(&id.to_bytes())?;
        out.bytes(&pending.delivered_unix_ms(group, clock).to_le_bytes())?;
        out.number(pending.delivery_count as u64);
    }
    let consumers = stream.list_by_name::<Consumer>(&group.consumers())?;
    out.count(consumers.len());
    for (name, consumer) in consumers {
        out.string(name)?;
        out.bytes(&clock.unix_ms(consumer.seen_ms).to_le_bytes())?;
        out.bytes(&consumer.active_unix_ms(clock).to_le_bytes())?;
        let ranks = stream.ranks(&consumer.pending());
        out.count(ranks.len());
        for id in stream.ids(ranks) {
            out.bytes(&id.to_bytes())?;
        }
    }
    Ok(())
}

/// Creates the stream at `key`, which must not exist.
pub(in crate::commands) fn restore(
    db: &mut Db<'_>,
    key: &[u8],
    release: Release,
    input: &mut Reader<'_>,
) -> Outcome {
    let mut builder = Builder { db, key, release, last_block: None, top_id: Id::ZERO, len: 0 };
    for _ in 0..input.number()? {
        let base = input.string()?;
        require(base.len() == size_of::<u128>())?;
        builder.add_node(Id::at_end_of(&base), &input.string()?)?;
    }
    builder.finish_block()?;
    let (len, last_id) = (input.number()? as usize, read_id(input)?);
    require(len == builder.len && last_id >= builder.top_id)?;
    let mut header = Header { len, last_id, entries_added: len as i64, ..Header::default() };
    if release >= Release::Redis7 {
        let _first_id = read_id(input)?;
        header.max_deleted_id = read_id(input)?;
        header.entries_added = input.number()? as i64;
    }
    builder.edit(|editor| editor.set_header(header))?;
    for _ in 0..input.number()? {
        builder.add_group(input)?;
    }
    if release >= Release::Redis8_6 {
        builder.add_idempotency(input)?;
    }
    Ok(())
}

fn read_id(input: &mut Reader<'_>) -> Outcome<Id> {
    Ok(Id::new(input.number()?, input.number()?))
}

fn read_raw_id(input: &mut Reader<'_>) -> Outcome<Id> {
    Ok(Id::at_end_of(&input.bytes::<16>()?))
}

fn read_integer(items: &mut Items<'_>) -> Outcome<i64> {
    items.integer().ok_or_else(bad_format)
}

struct Builder<'a, 'b> {
    db: &'a mut Db<'b>,
    key: &'a [u8],
    release: Release,
    /// The block currently being filled. It is written to the store only once it is complete.
    last_block: Option<BlockBuf>,
    /// The ID of the last entry so far.
    top_id: Id,
    len: usize,
}

impl Builder<'_, '_> {
    fn edit<T>(
        &mut self,
        change: impl FnOnce(&mut StreamEditor<'_, '_>) -> Outcome<T>,
    ) -> Outcome<T> {
        const EDIT_STEPS: usize = 16;
        self.db.view().spend(EDIT_STEPS + self.key.len() / BYTES_PER_STEP)?;
        edit_silently(self.db, self.key, change)
    }

    fn add_node(&mut self, base: Id, listpack: &[u8]) -> Outcome {
        let items = &mut Items::of(listpack, self.db.store.version()).ok_or_else(bad_format)?;
        let (live_count, _deleted_count) = (read_integer(items)?, read_integer(items)?);
        let (shared_count, shared_names) = (read_integer(items)?, items.clone());
        for _ in 0..shared_count {
            self.db.view().spend(1)?;
            items.string().ok_or_else(bad_format)?;
        }
        require(read_integer(items)? == 0)?;
        let len_before = self.len;
        while !items.is_empty() {
            let flags = read_integer(items)?;
            let ms = base.ms().wrapping_add_signed(read_integer(items)?);
            let id = Id::new(ms, base.sequence().wrapping_add_signed(read_integer(items)?));
            let fields = if flags & SHARED_NAMES == 0 {
                self.read_fields(read_integer(items)?, None, items)?
            } else {
                self.read_fields(shared_count, Some(shared_names.clone()), items)?
            };
            let _item_count = read_integer(items)?;
            if flags & DELETED == 0 {
                self.add_entry(id, fields.as_command())?;
            }
        }
        require(usize::try_from(live_count) == Ok(self.len - len_before))
    }

    fn add_entry(&mut self, id: Id, fields: Command<'_>) -> Outcome {
        require(id > self.top_id)?;
        if self.last_block.as_ref().is_some_and(|block| !block.as_block().has_room(fields)) {
            self.finish_block()?;
        }
        self.last_block.get_or_insert_with(|| BlockBuf::new(id, fields)).push(id, fields);
        self.top_id = id;
        self.len += 1;
        Ok(())
    }

    fn finish_block(&mut self) -> Outcome {
        let Some(block) = self.last_block.take() else { return Ok(()) };
        self.edit(|editor| editor.set_block(&block))
    }

    /// Reads an entry's field-value pairs. Without shared field `names`, each value in `items` is
    /// preceded by its name.
    fn read_fields<'i>(
        &self,
        pair_count: i64,
        mut names: Option<Items<'i>>,
        items: &mut Items<'i>,
    ) -> Outcome<CommandBuf> {
        require(pair_count > 0)?;
        let mut fields = CommandBuf::default();
        for _ in 0..pair_count {
            let name = names.as_mut().unwrap_or(&mut *items).string();
            for word in [name, items.string()] {
                let word = word.ok_or_else(bad_format)?;
                self.db.view().spend(1 + word.len() / BYTES_PER_STEP)?;
                self.db.store.check_length(fields.as_command().encoded().len() + word.len())?;
                fields.push(&word);
            }
        }
        Ok(fields)
    }

    /// Restores one consumer group from the payload. Each of its pending entries must belong to
    /// exactly one consumer, or be listed as unowned.
    fn add_group(&mut self, input: &mut Reader<'_>) -> Outcome {
        let (name, last_id) = (input.string()?, read_id(input)?);
        let entries_read = if self.release >= Release::Redis7 {
            Some(input.number()? as i64).filter(|count| *count != UNKNOWN)
        } else {
            Stream::open(self.db.view(), self.key)?.counters()?.entries_added_up_to(last_id)
        };
        let group = self.edit(|editor| {
            require(editor.view().group(&name)?.is_none())?;
            let group = Group { number: editor.allocate_id()?, last_id, entries_read };
            editor.set_group(&name, group)?;
            Ok(group)
        })?;
        let mut unowned = BTreeMap::new();
        for _ in 0..input.number()? {
            let (id, delivered_ms) = (read_raw_id(input)?, self.read_time(input)?);
            let pending =
                Pending { owner: 0, delivered_ms, delivery_count: input.number()? as i64 };
            require(unowned.insert(id, pending).is_none())?;
        }
        for _ in 0..input.number()? {
            let (name, seen_ms) = (input.string()?, self.read_time(input)?);
            let active_ms = if self.release >= Release::Redis7_2 {
                self.read_active_time(input)?
            } else {
                seen_ms
            };
            self.edit(|editor| {
                require(editor.view().consumer(group, &name)?.is_none())?;
                let owner = editor.touch_consumer(group, &name)?.number;
                editor.set_consumer(
                    group,
                    &name,
                    Consumer { number: owner, seen_ms, active_ms },
                )?;
                for _ in 0..input.number()? {
                    let id = read_raw_id(input)?;
                    let pending = unowned.remove(&id).ok_or_else(bad_format)?;
                    editor.set_pending(group, id, Pending { owner, ..pending })?;
                }
                Ok(())
            })?;
        }
        if self.release >= Release::Redis8_8 {
            for _ in 0..input.number()? {
                let id = read_raw_id(input)?;
                let pending = unowned.remove(&id).ok_or_else(bad_format)?;
                self.edit(|editor| editor.set_unowned(group, id, pending.delivery_count))?;
            }
        }
        require(unowned.is_empty())
    }

    fn add_idempotency(&mut self, input: &mut Reader<'_>) -> Outcome {
        let (duration_s, additions_max) = (input.number()?, input.number()?);
        let settings = Idempotency { duration_s, additions_max, ..Idempotency::default() };
        require(settings.has_valid_settings())?;
        let producer_count = input.number()?;
        for _ in 0..producer_count {
            let producer = input.string()?;
            for _ in 0..input.number()? {
                let (idempotency_id, id) = (input.string()?, read_id(input)?);
                let token = Token { producer: &producer, idempotency_id: &idempotency_id };
                self.edit(|editor| settings.add(editor, token, id))?;
            }
        }
        let (added_count, duplicate_count) = (input.number()?, input.number()?);
        let idempotency = Idempotency { added_count, duplicate_count, ..settings };
        if producer_count > 0 || idempotency != Idempotency::default() {
            self.edit(|editor| idempotency.store(editor))?;
        }
        Ok(())
    }

    fn read_active_time(&self, input: &mut Reader<'_>) -> Outcome<i64> {
        let time_ms = self.read_time(input)?;
        Ok(if Clock::of(self.db.view()).unix_ms(time_ms) == UNKNOWN { NEVER } else { time_ms })
    }

    /// Reads a wall-clock time and converts it to log time.
    fn read_time(&self, input: &mut Reader<'_>) -> Outcome<i64> {
        Ok(i64::from_le_bytes(input.bytes()?).saturating_sub(self.db.view().wall_offset_ms()))
    }
}
