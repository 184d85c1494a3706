//! Derives the `entries-read` and `lag` of a consumer group.

use super::id::Id;
use super::layout::{Group, Header, Stream, UNKNOWN};
use crate::commands::prelude::*;

/// The values from which Redis derives a group's `entries-read` and `lag`.
pub(super) struct Counters {
    pub(super) header: Header,
    /// The ID of the first entry, or [`Id::ZERO`] if the stream is empty.
    pub(super) first_id: Id,
}

impl Stream<'_> {
    pub(super) fn counters(self) -> Outcome<Counters> {
        let first = self.blocks().next().and_then(|block| block.entries().next());
        Ok(Counters { header: self.header()?, first_id: first.map_or(Id::ZERO, |entry| entry.id) })
    }
}

// Clients can set these counters to any value, so the arithmetic wraps, as in Redis.
impl Counters {
    /// Returns true if `XDEL` removed an entry with this ID or a higher one.
    fn has_gap_from(&self, id: Id) -> bool {
        self.header.max_deleted_id != Id::ZERO && self.header.max_deleted_id >= id
    }

    /// Returns the number of entries ever added with IDs up to `id`. This can be derived only if
    /// `id` is at the start or end of the stream.
    pub(super) fn entries_added_up_to(&self, id: Id) -> Option<i64> {
        let Header { last_id, entries_added, .. } = self.header;
        if entries_added == 0 || (self.header.len == 0 && id <= last_id) {
            return Some(entries_added);
        }
        if id != Id::ZERO && id < self.header.max_deleted_id {
            return None;
        }
        if id == last_id {
            return Some(entries_added);
        }
        if id > last_id || id > self.first_id || self.has_gap_from(self.first_id) {
            return None;
        }
        let removed = entries_added.wrapping_sub(self.header.len as i64);
        Some(removed.wrapping_add((id == self.first_id).into()))
    }

    /// Advances a consumer group's read position to `id`, which must be the next entry in the
    /// stream.
    pub(super) fn advance(&self, group: &mut Group, id: Id) {
        let may_skip = group.last_id < self.first_id || self.has_gap_from(group.last_id);
        let entries_read = match group.entries_read {
            Some(count) if !may_skip => Some(count.wrapping_add(1)),
            _ => self.entries_added_up_to(id),
        };
        group.last_id = id;
        group.entries_read = entries_read.filter(|count| *count != UNKNOWN);
    }

    /// Returns the number of entries that the consumer group has not yet read, if known.
    pub(super) fn lag(&self, group: Group) -> Option<i64> {
        let Header { len, entries_added: added, .. } = self.header;
        if len == 0 || (group.last_id < self.first_id && !self.has_gap_from(self.first_id)) {
            return Some(len as i64);
        }
        let read = group.entries_read.filter(|_| !self.has_gap_from(group.last_id));
        Some(added.wrapping_sub(read.or_else(|| self.entries_added_up_to(group.last_id))?))
    }
}
