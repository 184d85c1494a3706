//! Finds the messages that a subscriber missed while its gateway rerouted it to this node.

use rules::rule;
use store::Topic;
use store::resp::Protocol;
use store::resp::gateway::Frame;

use super::ring::Ring;
use super::subscribers::{Subscribers, encode};
use crate::data::clients::{ClientId, Resume};

/// Maximum pattern-matching work to find one subscriber's missed messages. It is limited because
/// all other clients wait in the meantime.
const COMPARISONS_MAX: usize = 1 << 25;

/// Returns the missed frames for a client whose subscriptions have been restored. Returns `None` if
/// a message may be missing, or if the frames would exceed `bytes_max`.
///
/// A message's frames are in the same order as in the original delivery: first the one for its
/// channel, then those for the patterns in sorted order. A count is therefore enough to identify
/// the frames that the client already has.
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
