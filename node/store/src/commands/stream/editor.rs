//! Modifies a stream while keeping the sections described in `layout.rs` consistent with each
//! other.

use borsh::BorshSerialize;

use super::block::BlockBuf;
use super::id::Id;
use super::layout::{Clock, Consumer, Group, Header, NEVER, Name, Pending, Section, Stream};
use crate::commands::prelude::*;
use crate::keyspace::Editor;
use crate::resp::Command;
use crate::state::Execution;

pub(super) struct StreamEditor<'a, 'b> {
    elements: &'a mut Editor<'b>,
    execution: &'a Execution<'a>,
    pub(super) clock: Clock,
    store_version: u32,
    has_new_consumer: bool,
}

/// Modifies the stream at `key`. A missing key is created when `change` sets the header.
pub(super) fn edit<T>(
    db: &mut Db<'_>,
    key: &[u8],
    event: &str,
    change: impl FnOnce(&mut StreamEditor<'_, '_>) -> Outcome<T>,
) -> Outcome<T> {
    let (execution, clock, store_version) =
        (db.execution, Clock::of(db.view()), db.store.version());
    db.edit(key, Kind::Stream, event, |elements| {
        change(&mut StreamEditor {
            elements,
            execution,
            clock,
            store_version,
            has_new_consumer: false,
        })
    })
}

/// Like [`edit`], but emits no keyspace event.
pub(super) fn edit_silently<T>(
    db: &mut Db<'_>,
    key: &[u8],
    change: impl FnOnce(&mut StreamEditor<'_, '_>) -> Outcome<T>,
) -> Outcome<T> {
    let (execution, clock, store_version) =
        (db.execution, Clock::of(db.view()), db.store.version());
    db.edit_silently(key, Kind::Stream, |elements| {
        change(&mut StreamEditor {
            elements,
            execution,
            clock,
            store_version,
            has_new_consumer: false,
        })
    })
}

/// Like [`edit`], but for consumer commands, which emit a keyspace event only if they create a
/// consumer.
pub(super) fn edit_as_consumer<T>(
    db: &mut Db<'_>,
    key: &[u8],
    change: impl FnOnce(&mut StreamEditor<'_, '_>) -> Outcome<T>,
) -> Outcome<T> {
    let (result, has_new_consumer) =
        edit_silently(db, key, |editor| Ok((change(editor)?, editor.has_new_consumer)))?;
    if has_new_consumer {
        db.notify(Class::Stream, "xgroup-createconsumer", key);
    }
    Ok(result)
}

impl<'a> StreamEditor<'a, '_> {
    pub(super) fn budget(&self) -> &'a Budget {
        self.execution.budget()
    }

    pub(super) fn view(&self) -> Stream<'_> {
        Stream { elements: self.elements.view(), execution: self.execution }
    }

    pub(super) fn set(&mut self, name: &Name, value: &[u8]) -> Outcome {
        self.elements.set(name.bytes(), value)?;
        Ok(())
    }

    pub(super) fn encode(&mut self, name: &Name, value: impl BorshSerialize) -> Outcome {
        let mut bytes = Vec::with_capacity(64);
        value.serialize(&mut bytes).expect("writing to a Vec cannot fail");
        self.set(name, &bytes)
    }

    pub(super) fn remove(&mut self, name: &Name) -> Outcome<bool> {
        self.execution.spend(1 + name.bytes().len() / STEP_BYTES)?;
        Ok(self.elements.remove(name.bytes())?)
    }

    pub(super) fn set_header(&mut self, header: Header) -> Outcome {
        self.encode(&Section::Header.name(), header)
    }

    /// Stores a block of stream entries, or removes it if it is empty. The caller must update
    /// [`Header::len`].
    pub(super) fn set_block(&mut self, block: &BlockBuf) -> Outcome {
        let block = block.as_block();
        if block.len() == 0 {
            return self.remove_block(block.base);
        }
        self.set(&Section::Entries.name().and_id(block.base), block.bytes)
    }

    /// Removes the block of entries with this base ID. The caller must update [`Header::len`].
    pub(super) fn remove_block(&mut self, base: Id) -> Outcome {
        self.remove(&Section::Entries.name().and_id(base))?;
        Ok(())
    }

    /// Appends an entry, whose ID must be higher than all others in the stream. The caller must
    /// update [`Header::len`].
    pub(super) fn add_entry(&mut self, id: Id, fields: Command<'_>) -> Outcome {
        let mut block = match self.view().block_of(id)? {
            Some(last) if last.has_room(fields) => last.to_buf(),
            _ => BlockBuf::new(id, fields),
        };
        block.push(id, fields);
        self.set_block(&block)
    }

    /// Removes the entries with these sorted IDs and returns the IDs that existed. Does not update
    /// the pending entries lists. Writes each block only once, because the undo log retains a copy
    /// for every write. The caller must update [`Header::len`].
    pub(super) fn remove_entries(&mut self, mut ids: &[Id]) -> Outcome<Vec<Id>> {
        let mut removed = Vec::new();
        while let Some((&first, later)) = ids.split_first() {
            let has_first = self.view().has_entry(first)?;
            let Some(block) = self.view().block_of(first)?.filter(|_| has_first) else {
                ids = later;
                continue;
            };
            let is_named = |id: &Id| ids.binary_search(id).is_ok();
            removed.extend(block.entries().map(|entry| entry.id).filter(is_named));
            let rest = block.filtered(|id| !is_named(&id));
            self.set_block(&rest)?;
            ids = &ids[ids.partition_point(|id| Some(id) <= removed.last())..];
        }
        Ok(removed)
    }

    /// Allocates an internal ID for a consumer group or consumer. IDs are never reused within a
    /// stream.
    pub(super) fn allocate_id(&mut self) -> Outcome<u64> {
        let mut header = self.view().header()?;
        header.last_number = header.last_number.wrapping_add(1);
        self.set_header(header)?;
        Ok(header.last_number)
    }

    pub(super) fn set_group(&mut self, name: &[u8], group: Group) -> Outcome {
        self.encode(&Section::Groups.name().and(name), group)
    }

    /// Removes a consumer group along with its consumers and pending entries.
    pub(super) fn remove_group(&mut self, name: &[u8], group: Group) -> Outcome {
        let consumers = self.view().list_by_name::<Consumer>(&group.consumers())?;
        self.execution.budget().hold(consumers.iter().map(|(name, _)| name.len()).sum())?;
        for consumer in Vec::from_iter(consumers.into_iter().map(|(name, _)| name.to_vec())) {
            self.remove_consumer(group, &consumer)?;
        }
        for id in self.view().first_ids(self.view().ranks(&group.unowned()), usize::MAX)? {
            self.remove_pending(group, id)?;
        }
        self.remove(&Section::Groups.name().and(name))?;
        Ok(())
    }

    pub(super) fn set_consumer(
        &mut self,
        group: Group,
        name: &[u8],
        consumer: Consumer,
    ) -> Outcome {
        self.encode(&group.consumers().and(name), consumer)
    }

    /// Updates a consumer's seen time when it attempts to read or claim. Creates the consumer if it
    /// does not exist.
    pub(super) fn touch_consumer(&mut self, group: Group, name: &[u8]) -> Outcome<Consumer> {
        let seen_ms = self.clock.now_ms;
        let consumer = match self.view().consumer(group, name)? {
            Some(consumer) if consumer.seen_ms == seen_ms => return Ok(consumer),
            Some(consumer) => Consumer { seen_ms, ..consumer },
            None => {
                self.has_new_consumer = true;
                let number = self.allocate_id()?;
                self.set(&Section::ConsumerNames.of(number), name)?;
                Consumer { number, seen_ms, active_ms: NEVER }
            }
        };
        self.set_consumer(group, name, consumer)?;
        Ok(consumer)
    }

    /// Like [`Self::touch_consumer`], but also updates the consumer's active time. Call it when an
    /// entry becomes pending for that consumer. Returns the consumer's internal ID.
    pub(super) fn activate_consumer(&mut self, group: Group, name: &[u8]) -> Outcome<u64> {
        let (consumer, active_ms) = (self.touch_consumer(group, name)?, self.clock.now_ms);
        if consumer.active_ms != active_ms {
            self.set_consumer(group, name, Consumer { active_ms, ..consumer })?;
        }
        Ok(consumer.number)
    }

    /// Removes a consumer and its pending entries. Returns the number of those entries.
    pub(super) fn remove_consumer(&mut self, group: Group, name: &[u8]) -> Outcome<usize> {
        let stream = self.view();
        let Some(consumer) = stream.consumer(group, name)? else { return Ok(0) };
        let ids = stream.first_ids(stream.ranks(&consumer.pending()), usize::MAX)?;
        for id in &ids {
            self.remove_pending(group, *id)?;
        }
        self.remove(&Section::ConsumerNames.of(consumer.number))?;
        self.remove(&group.consumers().and(name))?;
        Ok(ids.len())
    }

    /// Adds an entry to the group's pending entries list, removing it from the consumer that owned
    /// it before, if any.
    pub(super) fn set_pending(&mut self, group: Group, id: Id, pending: Pending) -> Outcome {
        if let Some(old) = self.view().pending(group, id)? {
            self.remove_from_indexes(group, id, old)?;
        }
        self.set(&Section::PendingOfConsumer.of(pending.owner).and_id(id), &[])?;
        self.set(&group.delivered_at(pending.delivered_ms).and_id(id), &[])?;
        self.encode(&group.pending().and_id(id), pending)
    }

    /// Makes an entry pending without an owner. Any consumer can claim it at once, after the entries
    /// that became unowned earlier.
    pub(super) fn set_unowned(&mut self, group: Group, id: Id, delivery_count: i64) -> Outcome {
        let delivered_ms = i64::MIN.saturating_add_unsigned(self.allocate_id()?);
        self.set_pending(group, id, Pending { owner: group.number, delivered_ms, delivery_count })
    }

    /// Returns the delivery count after one more delivery. `XNACK FATAL` sets the highest count.
    pub(super) fn count_delivery(&self, count: i64) -> i64 {
        if self.store_version >= 4 { count.saturating_add(1) } else { count.wrapping_add(1) }
    }

    /// Removes an entry from the consumer group's pending entries list. Returns false if it was not
    /// pending.
    pub(super) fn remove_pending(&mut self, group: Group, id: Id) -> Outcome<bool> {
        let Some(pending) = self.view().pending(group, id)? else { return Ok(false) };
        self.remove_from_indexes(group, id, pending)?;
        if id <= self.view().header()?.checked_id && self.view().has_entry(id)? {
            self.set(&Section::Released.name().and_id(id), &[])?;
        }
        self.remove(&group.pending().and_id(id))
    }

    fn remove_from_indexes(&mut self, group: Group, id: Id, pending: Pending) -> Outcome {
        self.remove(&Section::PendingOfConsumer.of(pending.owner).and_id(id))?;
        self.remove(&group.delivered_at(pending.delivered_ms).and_id(id))?;
        Ok(())
    }
}
