//! An in-memory index for looking up durable records by label. Replay builds it at startup.
//!
//! A journal may hold a billion records, so the index does not list individual records. It lists
//! *spans*: parts of a segment that consist of whole groups. Most labels in a span are consecutive,
//! so a few ranges are enough to describe them.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Range, RangeInclusive};

/// Maximum length of a span (an indexed byte range of a segment) that contains more than one record
/// group.
const SPAN_BYTES: u64 = 256 << 10;
/// When a label is added to a span, the index tries to extend this many of the span's most recent
/// label ranges before starting a new range. One is not enough, because several sequences of labels
/// may be interleaved.
const OPEN_RUNS: usize = 4;

#[derive(Default)]
pub(crate) struct Index {
    /// Oldest first.
    segments: VecDeque<SegmentIndex>,
    /// For each untrimmed segment, maps its number to the offset up to which it is durable.
    pub(crate) synced_ends: BTreeMap<u64, u64>,
    /// The number of the newest segment known to be corrupt, or 0 if there is none.
    pub(crate) newest_corrupt: u64,
    /// Corrupt segments that
    /// [`Reader::take_corrupt_segments`](crate::Reader::take_corrupt_segments) has not returned
    /// yet.
    pub(crate) unreported: Vec<u64>,
    /// See [`Reader::release_below`](crate::Reader::release_below).
    pub(crate) released_below: u64,
}

struct SegmentIndex {
    number: u64,
    /// The lowest and highest label in the segment.
    labels: RangeInclusive<u64>,
    spans: Vec<Span>,
}

pub(crate) struct Span {
    pub(crate) offsets: Range<u64>,
    /// The span contains a record for every label in these ranges, and for no other label except 0.
    pub(crate) runs: Vec<RangeInclusive<u64>>,
}

impl Index {
    /// Indexes a record with this label. `number` is its segment, and `group` is the byte range of
    /// its record group. Records must be added in journal order.
    pub(crate) fn add(&mut self, number: u64, group: Range<u64>, label: u64) {
        if label == 0 {
            return;
        }
        if self.segments.back().is_none_or(|segment| segment.number != number) {
            self.segments.push_back(SegmentIndex { number, labels: label..=label, spans: vec![] });
        }
        let SegmentIndex { labels, spans, .. } =
            self.segments.back_mut().expect("a segment was just added");
        *labels = label.min(*labels.start())..=label.max(*labels.end());
        let can_hold_group = |span: &&mut Span| {
            span.offsets.end == group.end || group.end - span.offsets.start <= SPAN_BYTES
        };
        let Some(span) = spans.last_mut().filter(can_hold_group) else {
            return spans.push(Span { offsets: group, runs: vec![label..=label] });
        };
        span.offsets.end = group.end;
        match span.runs.iter_mut().rev().take(OPEN_RUNS).find(|run| *run.end() == label - 1) {
            Some(run) => *run = *run.start()..=label,
            None => span.runs.push(label..=label),
        }
    }

    /// Queues a corrupt segment to be reported to the journal's caller. Skips the segment if it or
    /// a newer one is already known to be corrupt, because trimming a segment also removes all
    /// older ones.
    pub(crate) fn report_corruption(&mut self, number: u64) {
        if number > self.newest_corrupt && self.synced_ends.contains_key(&number) {
            self.newest_corrupt = number;
            rules::rule!(DetectedCorruptionIsReported, self.unreported.push(number));
        }
    }

    pub(crate) fn forget_records(&mut self) {
        self.segments.clear();
    }

    pub(crate) fn trim(&mut self, first_number: u64) {
        self.segments.retain(|segment| segment.number >= first_number);
        self.synced_ends.retain(|number, _| *number >= first_number);
    }

    /// Returns the spans (byte ranges within segments) that contain any of these labels, oldest
    /// first, each with its segment number.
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
