//! Filters out hash fields that have expired but are still in memory. Fields are stored in this
//! order:
//! ```text
//! | deadlines in log time | deadlines in wall time | no deadline |
//! | expired |  unexpired  | expired |         unexpired          |
//! ```
//! Three searches therefore locate all unexpired fields, even among a million expired ones.

use std::ops::Range;

use super::collection::Collection;
use super::expires::ExpiresAt;
use super::kind::Element;

/// The elements of a collection that have not expired as of a given time.
#[derive(Clone)]
pub(crate) struct Unexpired<'a> {
    all: Collection<'a>,
    /// The ranks of the unexpired elements with deadlines in log time.
    front: Range<usize>,
    /// The ranks of the remaining unexpired elements: those with deadlines in wall time, and those
    /// without a deadline.
    back: Range<usize>,
}

/// Wraps a collection that has no deadlines, so all of its elements are unexpired.
impl<'a> From<Collection<'a>> for Unexpired<'a> {
    fn from(all: Collection<'a>) -> Self {
        Unexpired { all, front: 0..0, back: 0..all.len() }
    }
}

impl<'a> Unexpired<'a> {
    /// Selects the elements that have not expired at log time `time_ms`. `wall_offset_ms` is wall time
    /// minus log time.
    pub(crate) fn new(all: Collection<'a>, time_ms: u64, wall_offset_ms: i64) -> Self {
        if !all.has_deadlines() {
            return all.into();
        }
        let has_passed = |expires: ExpiresAt| expires.has_passed(time_ms, wall_offset_ms);
        let front_start = all.count_deadlines(|it| !it.is_in_wall_time() && has_passed(it));
        let front_end = all.count_deadlines(|it| !it.is_in_wall_time());
        let back_start = all.count_deadlines(|it| !it.is_in_wall_time() || has_passed(it));
        Unexpired { all, front: front_start..front_end, back: back_start..all.len() }
    }

    pub(crate) fn len(&self) -> usize {
        self.front.len() + self.back.len()
    }

    /// Returns the element at index `rank`, counting only unexpired elements.
    pub(crate) fn at(&self, rank: usize) -> Option<Element<'a>> {
        self.all.at(self.front.clone().chain(self.back.clone()).nth(rank)?)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Element<'a>> + use<'a> {
        self.all.range(self.front.clone()).chain(self.all.range(self.back.clone()))
    }

    /// Iterates over the deadlines in the order of [`Self::iter`]. Elements with deadlines sort
    /// first, so iteration stops at the first element without one.
    pub(crate) fn deadlines(&self) -> impl Iterator<Item = ExpiresAt> + use<'a> {
        let front = self.all.deadlines_from(self.front.start).take(self.front.len());
        front.chain(self.all.deadlines_from(self.back.start))
    }

    /// Returns the expired elements.
    pub(crate) fn expired(&self) -> impl Iterator<Item = Element<'a>> + use<'a> {
        self.all.range(0..self.front.start).chain(self.all.range(self.front.end..self.back.start))
    }
}
