//! Finds the synced records with given labels. The index is only in memory, and replay builds it.
//!
//! A journal may have a billion records. So the index does not list records, but *spans*: parts of
//! a segment with whole groups. Most labels in a span are consecutive, so a few ranges describe them.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Range, RangeInclusive};

/// Maximum length of a span with more than one group.
const SPAN_BYTES: u64 = 256 << 10;
/// A new label may extend one of this many ranges. Records of several sequences may alternate.
const OPEN_RUNS: usize = 4;

#[derive(Default)]
pub(crate) struct Index {
    /// Oldest first.
    segments: VecDeque<SegmentIndex>,
    /// The number of each segment that a replay needs, and the offset up to which it is synced.
    pub(crate) synced_ends: BTreeMap<u64, u64>,
    /// The newest segment that is known to be damaged, or 0.
    pub(crate) damaged: u64,
    /// Damaged segments that [`Reader::take_damaged`](crate::Reader::take_damaged) has not returned yet.
    pub(crate) unreported: Vec<u64>,
}

struct SegmentIndex {
    number: u64,
    /// The lowest and the highest label.
    labels: RangeInclusive<u64>,
    spans: Vec<Span>,
}

pub(crate) struct Span {
    pub(crate) offsets: Range<u64>,
    /// The span has a record for each label in these ranges, and for no other label except 0.
    pub(crate) runs: Vec<RangeInclusive<u64>>,
}

impl Index {
    /// Adds a record of the group at the offsets `group`. Call this in the order of the journal.
    pub(crate) fn add(&mut self, number: u64, group: Range<u64>, label: u64) {
        if label == 0 {
            return;
        }
        if self.segments.back().is_none_or(|segment| segment.number != number) {
            self.segments.push_back(SegmentIndex { number, labels: label..=label, spans: vec![] });
        }
        let SegmentIndex { labels, spans, .. } = self.segments.back_mut().expect("it was added");
        *labels = label.min(*labels.start())..=label.max(*labels.end());
        let takes_group = |span: &&mut Span| {
            span.offsets.end == group.end || group.end - span.offsets.start <= SPAN_BYTES
        };
        let Some(span) = spans.last_mut().filter(takes_group) else {
            return spans.push(Span { offsets: group, runs: vec![label..=label] });
        };
        span.offsets.end = group.end;
        match span.runs.iter_mut().rev().take(OPEN_RUNS).find(|run| *run.end() == label - 1) {
            Some(run) => *run = *run.start()..=label,
            None => span.runs.push(label..=label),
        }
    }

    /// Notes damage that the caller of the journal has not been told of. A segment before a damaged one
    /// needs no report, because the same trim removes both.
    pub(crate) fn report_damage(&mut self, number: u64) {
        if number > self.damaged && self.synced_ends.contains_key(&number) {
            self.damaged = number;
            rules::rule!(SeenDamageIsReported, self.unreported.push(number));
        }
    }

    pub(crate) fn forget_records(&mut self) {
        self.segments.clear();
    }

    pub(crate) fn trim(&mut self, first_number: u64) {
        self.segments.retain(|segment| segment.number >= first_number);
        self.synced_ends.retain(|number, _| *number >= first_number);
    }

    /// Returns the spans with any of these labels, oldest first, each with its segment's number.
    pub(crate) fn spans(&self, labels: &RangeInclusive<u64>) -> Vec<(u64, &Span)> {
        let overlaps =
            |run: &RangeInclusive<u64>| run.start() <= labels.end() && labels.start() <= run.end();
        let mut found = Vec::new();
        for segment in self.segments.iter().filter(|segment| overlaps(&segment.labels)) {
            let spans = segment.spans.iter().filter(|span| span.runs.iter().any(overlaps));
            found.extend(spans.map(|span| (segment.number, span)));
        }
        found
    }
}
