//! Determines which subscribers receive a Pub/Sub message.
//!
//! Subscriber counts are replicated state, because a script can store the reply of `PUBLISH`. The
//! store tracks only how many subscribers each node has for each channel or pattern, in a hidden
//! database:
//!
//! | key | value |
//! |---|---|
//! | a node id | an empty string with a deadline: the *lease* on that node's counts |
//! | a node id and a [`Topic`] | a hash that maps each channel or pattern to its subscriber count |
//! | `notify-keyspace-events` | the flags from `events.rs` |
//! | `patch-…` | the state of `apply/patch.rs` |

use std::collections::BTreeSet;

use super::Store;
use super::execution::Outcome;
use super::read::View;
use crate::budget::STEP_BYTES;
use crate::keyspace::{Collection, Kind, Publication, Record, SUBSCRIBERS, Topic};
use crate::resp::glob;

/// A pattern that needs more comparisons than this is treated as not matching the channel, so that
/// one subscriber cannot make every publish fail.
const MATCH_STEPS_MAX: usize = 1 << 14;
/// The command is charged one budget step per this many pattern-matching comparisons.
const COMPARISONS_PER_STEP: usize = 32;

pub(crate) fn leases(store: &Store) -> impl Iterator<Item = &Record> {
    let records = store.keyspace.database(SUBSCRIBERS).table.iter_from(0);
    records.map(|(_, record)| record).filter(|record| !record.expires().is_never())
}

pub(crate) fn counts_key(node: &[u8], topic: Topic) -> Vec<u8> {
    [node, &[topic as u8]].concat()
}

pub(crate) fn decode_count(bytes: &[u8]) -> usize {
    bytes.try_into().map_or(0, u32::from_le_bytes) as usize
}

/// Returns the subscriber counts of each node whose lease has not expired.
pub(crate) fn node_counts(view: View<'_>, topic: Topic) -> impl Iterator<Item = Collection<'_>> {
    let is_valid = move |lease: &&Record| !lease.expires().has_passed(view.now_ms(), 0);
    leases(view.store).filter(is_valid).filter_map(move |lease| {
        let record = view.store.keyspace.find(SUBSCRIBERS, &counts_key(lease.key(), topic))?;
        record.collection(Kind::Hash).ok()
    })
}

pub(crate) fn subscriber_count(view: View<'_>, topic: Topic, name: &[u8]) -> Outcome<usize> {
    view.spend(8 + name.len() / STEP_BYTES)?;
    Ok(node_counts(view, topic).filter_map(|numbers| numbers.get(name)).map(decode_count).sum())
}

/// Returns whether a pattern matches a channel, and the number of comparisons made.
pub fn match_channel(pattern: &[u8], channel: &[u8]) -> (bool, usize) {
    let mut steps = MATCH_STEPS_MAX;
    let matches = glob::matches(pattern, channel, &mut steps).unwrap_or(false);
    (matches, MATCH_STEPS_MAX - steps + pattern.len())
}

pub(crate) fn matches(view: View<'_>, pattern: &[u8], channel: &[u8]) -> Outcome<bool> {
    let (matches, comparisons) = match_channel(pattern, channel);
    view.spend(1 + comparisons / COMPARISONS_PER_STEP)?;
    Ok(matches)
}

/// Returns the message to publish and its number of receivers, or `None` if it has no subscribers.
pub(crate) fn publication(
    view: View<'_>,
    topic: Topic,
    channel: &[u8],
    payload: &[u8],
) -> Outcome<Option<(Publication, usize)>> {
    let mut count = subscriber_count(view, topic, channel)?;
    let mut patterns = BTreeSet::new();
    if topic == Topic::Channel {
        for [pattern, subscribers] in node_counts(view, Topic::Pattern).flat_map(Collection::iter) {
            if matches(view, pattern, channel)? {
                count += decode_count(subscribers);
                patterns.insert(pattern);
            }
        }
    }
    if count == 0 {
        return Ok(None);
    }
    let patterns = patterns.into_iter().map(Box::from).collect();
    let message = Publication {
        topic,
        channel: channel.into(),
        payload: payload.into(),
        patterns,
        has_subscribers: true,
        is_payload_dropped: false,
    };
    Ok(Some((message, count)))
}
