//! Finds the messages that a subscriber has missed while its gateway moved it to this node.

use rules::rule;
use store::Topic;
use store::resp::Protocol;
use store::resp::gateway::Frame;

use super::ring::Ring;
use super::subscribers::{Subscribers, encode};
use crate::data::clients::{ClientId, Resume};

/// The most work for the patterns of one subscriber, because all other clients wait meanwhile.
const COMPARISONS_MAX: usize = 1 << 25;

/// Returns the frames for a client that has its subscriptions again. Returns `None` if a message may be
/// missing, or if the frames would be longer than `bytes_max`.
///
/// The frames of a message have the same order as in the first delivery: the one for its channel, then
/// those for the sorted patterns. So a count says which of them the client has.
pub(super) fn frames(
    ring: &Ring,
    subscribers: &Subscribers,
    id: ClientId,
    resume: &Resume,
    protocol: Protocol,
    bytes_max: usize,
) -> Option<Vec<u8>> {
    let patterns = Vec::from_iter(subscribers.of(Topic::Pattern).names_of(id));
    let mut comparisons_left = COMPARISONS_MAX;
    let mut frames = Vec::new();
    for message in ring.since(resume.position)? {
        let mut matches = Vec::new();
        if subscribers.of(message.topic).has(id, &message.channel) {
            matches.push(None);
        }
        if message.topic == Topic::Channel {
            for pattern in &patterns {
                let (is_match, comparisons) = store::match_channel(pattern, &message.channel);
                comparisons_left = comparisons_left.checked_sub(1 + comparisons)?;
                if is_match {
                    matches.push(Some(*pattern));
                }
            }
        }
        let is_partly_seen = rule!(SeenFramesAreNotRepeated, message.position == resume.position);
        let seen_count = if is_partly_seen { resume.seen_count as usize } else { 0 };
        for pattern in matches.into_iter().skip(seen_count) {
            let payload = message.payload.as_ref()?;
            let bytes = encode(message.topic, pattern, &message.channel, payload, protocol);
            Frame::Message(message.position, &bytes).put(&mut frames);
            if frames.len() > bytes_max {
                return None;
            }
        }
    }
    Some(frames)
}
