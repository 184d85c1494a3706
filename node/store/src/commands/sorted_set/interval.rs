//! Parses a range by rank, score or member name, and finds the ranks of the members within it.

use std::ops::Range;

use crate::commands::prelude::*;
use crate::commands::scores::parse_decimal;
use crate::keyspace::score;

/// What the bounds of a range refer to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    Name,
}

#[derive(Clone, Copy)]
pub(super) enum Interval<'a> {
    /// The first and the last rank. Negative ranks count from the end.
    Ranks(i64, i64),
    Between(Cut<'a>, Cut<'a>),
}

/// A range bound, expressed as a position between two members.
#[derive(Clone, Copy)]
pub(super) enum Cut<'a> {
    Start,
    BeforeScore(f64),
    AfterScore(f64),
    BeforeName(&'a [u8]),
    AfterName(&'a [u8]),
    End,
}

#[derive(Clone, Copy)]
enum Side {
    Min,
    Max,
}

impl<'a> Interval<'a> {
    pub(super) fn parse(by: By, [min, max]: [&'a [u8]; 2]) -> Outcome<Interval<'a>> {
        Ok(match by {
            By::Rank => Interval::Ranks(integer(min)?, integer(max)?),
            By::Score => Interval::Between(score_cut(min, Side::Min)?, score_cut(max, Side::Max)?),
            By::Name => Interval::Between(name_cut(min, Side::Min)?, name_cut(max, Side::Max)?),
        })
    }

    /// Returns the ranks of the members in this interval. The range is never inverted and never
    /// extends past `set.len()`.
    pub(super) fn ranks(self, set: Collection<'_>) -> Range<usize> {
        let (start, end) = match self {
            Interval::Ranks(first, last) => {
                let len = set.len() as i64;
                let absolute = |rank: i64| if rank < 0 { rank + len } else { rank };
                let inside = |rank: i64| rank.clamp(0, len) as usize;
                (inside(absolute(first)), inside(absolute(last).saturating_add(1)))
            }
            Interval::Between(min, max) => (min.rank(set), max.rank(set)),
        };
        start..end.max(start)
    }
}

/// Parses `1.5`, or `(1.5` to exclude that score.
fn score_cut(text: &[u8], side: Side) -> Outcome<Cut<'static>> {
    let excluded = text.strip_prefix(b"(");
    let score =
        parse_decimal(excluded.unwrap_or(text)).ok_or(error("ERR min or max is not a float"))?;
    Ok(match (excluded, side) {
        (None, Side::Min) | (Some(_), Side::Max) => Cut::BeforeScore(score),
        (Some(_), Side::Min) | (None, Side::Max) => Cut::AfterScore(score),
    })
}

/// Parses `-`, `+`, `[name`, or `(name` to exclude that name.
fn name_cut(text: &[u8], side: Side) -> Outcome<Cut<'_>> {
    Ok(match (text, side) {
        (b"-", _) => Cut::Start,
        (b"+", _) => Cut::End,
        ([b'[', name @ ..], Side::Min) | ([b'(', name @ ..], Side::Max) => Cut::BeforeName(name),
        ([b'(', name @ ..], Side::Min) | ([b'[', name @ ..], Side::Max) => Cut::AfterName(name),
        _ => return Err(error("ERR min or max not valid string range item")),
    })
}

impl Cut<'_> {
    /// Returns the number of members before this range bound.
    fn rank(self, set: Collection<'_>) -> usize {
        match self {
            Cut::Start => 0,
            Cut::BeforeScore(limit) => set.partition_point(|[_, value]| score(value) < limit),
            Cut::AfterScore(limit) => set.partition_point(|[_, value]| score(value) <= limit),
            Cut::BeforeName(limit) => search_names(set, |name| name < limit),
            Cut::AfterName(limit) => search_names(set, |name| name <= limit),
            Cut::End => set.len(),
        }
    }
}

/// Binary-searches for a member name by rank. Names are sorted only if all scores are equal.
/// Otherwise Redis leaves the result unspecified, but ours must still be identical on all nodes.
/// That rules out [`Collection::partition_point`], whose result would depend on the shape of the
/// tree.
fn search_names(set: Collection<'_>, is_before: impl Fn(&[u8]) -> bool) -> usize {
    let (mut low, mut high) = (0, set.len());
    while low < high {
        let middle = low.midpoint(high);
        if set.at(middle).is_some_and(|[name, _]| is_before(name)) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}
