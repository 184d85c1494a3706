//! Changes a stream, and keeps the sections of `layout.rs` consistent with each other.

use std::ops::Range;

use borsh::BorshSerialize;

use super::id::Id;
use super::layout::{Clock, Consumer, Group, Header, Name, Pending, Section, Stream};
use crate::commands::prelude::*;
use crate::keyspace::Editor;
use crate::state::Execution;

/// Setting an element costs one step for this many bytes of its name. The price is high, because
/// one command can replace the same element many times, and the undo keeps every copy.
const NAME_BYTES_PER_STEP: usize = 4;

pub(super) struct StreamEditor<'a, 'b> {
    elements: &'a mut Editor<'b>,
    execution: &'a Execution<'a>,
    pub(super) clock: Clock,
}

/// Changes the stream of a key. A missing key is created when `change` sets the header.
pub(super) fn edit<T>(
    db: &mut Db<'_>,
    key: &[u8],
    change: impl FnOnce(&mut StreamEditor<'_, '_>) -> Outcome<T>,
) -> Outcome<T> {
    let (execution, clock) = (db.execution, Clock::of(db.view()));
    db.edit(key, Kind::Stream, |elements| change(&mut StreamEditor { elements, execution, clock }))
}

impl StreamEditor<'_, '_> {
    pub(super) fn view(&self) -> Stream<'_> {
        Stream { elements: self.elements.view(), execution: self.execution }
    }

    fn set(&mut self, name: &Name, value: &[u8]) -> Outcome {
        let name_steps = name.bytes().len() / NAME_BYTES_PER_STEP;
        self.execution.spend(1 + name_steps + value.len() / STEP_BYTES)?;
        self.elements.set(name.bytes(), value);
        Ok(())
    }

    fn encode(&mut self, name: &Name, value: impl BorshSerialize) -> Outcome {
        self.set(name, &borsh::to_vec(&value).expect("a vector accepts all bytes"))
    }

    fn remove(&mut self, name: &Name) -> Outcome<bool> {
        self.execution.spend(1 + name.bytes().len() / STEP_BYTES)?;
        Ok(self.elements.remove(name.bytes()))
    }

    pub(super) fn set_header(&mut self, header: Header) -> Outcome {
        self.encode(&Section::Header.name(), header)
    }

    pub(super) fn add_entry(&mut self, id: Id, fields: &[u8]) -> Outcome {
        self.set(&Section::Entries.name().and_id(id), fields)
    }

    /// Returns false if there is no such entry. A pending entry stays pending.
    pub(super) fn remove_entry(&mut self, id: Id) -> Outcome<bool> {
        self.remove(&Section::Entries.name().and_id(id))
    }

    pub(super) fn remove_entries(&mut self, ranks: Range<usize>) -> Outcome {
        for id in self.view().first_ids(ranks, usize::MAX)? {
            self.remove_entry(id)?;
        }
        Ok(())
    }

    /// Returns a number that no group or consumer of this stream has had.
    pub(super) fn new_number(&mut self) -> Outcome<u64> {
        let mut header = self.view().header()?;
        header.last_number = header.last_number.wrapping_add(1);
        self.set_header(header)?;
        Ok(header.last_number)
    }

    pub(super) fn set_group(&mut self, name: &[u8], group: Group) -> Outcome {
        self.encode(&Section::Groups.name().and(name), group)
    }

    /// Removes a group with its consumers and pending entries.
    pub(super) fn remove_group(&mut self, name: &[u8], group: Group) -> Outcome {
        let consumers = self.view().named::<Consumer>(&group.consumers())?;
        for consumer in Vec::from_iter(consumers.into_iter().map(|(name, _)| name.to_vec())) {
            self.remove_consumer(group, &consumer)?;
        }
        self.remove(&Section::Groups.name().and(name))?;
        Ok(())
    }

    /// Records that a consumer is active now. Creates it if it is new.
    pub(super) fn see_consumer(&mut self, group: Group, name: &[u8]) -> Outcome<Consumer> {
        let number = match self.view().consumer(group, name)? {
            Some(consumer) if consumer.seen_ms == self.clock.now_ms => return Ok(consumer),
            Some(consumer) => consumer.number,
            None => {
                let number = self.new_number()?;
                self.set(&Section::ConsumerNames.of(number), name)?;
                number
            }
        };
        let consumer = Consumer { number, seen_ms: self.clock.now_ms };
        self.encode(&group.consumers().and(name), consumer)?;
        Ok(consumer)
    }

    /// Removes a consumer and its pending entries. Returns their number.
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

    /// Makes an entry pending, and takes it away from its former owner.
    pub(super) fn set_pending(&mut self, group: Group, id: Id, pending: Pending) -> Outcome {
        if self.view().pending(group, id)?.is_none_or(|old| old.owner != pending.owner) {
            self.remove_pending(group, id)?;
            self.set(&Section::PendingOfConsumer.of(pending.owner).and_id(id), &[])?;
        }
        self.encode(&group.pending().and_id(id), pending)
    }

    /// Returns false if the entry was not pending.
    pub(super) fn remove_pending(&mut self, group: Group, id: Id) -> Outcome<bool> {
        let Some(pending) = self.view().pending(group, id)? else { return Ok(false) };
        self.remove(&Section::PendingOfConsumer.of(pending.owner).and_id(id))?;
        self.remove(&group.pending().and_id(id))
    }
}
