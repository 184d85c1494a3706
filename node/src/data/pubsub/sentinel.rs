//! The `+switch-master` message, with which Sentinel announces a new master. Each node generates it
//! for its own subscribers, so it is not in the log.
//!
//! Most Sentinel clients do not authenticate, and unauthenticated clients must neither write to the
//! log nor receive messages from it. Their subscriptions are therefore kept separately and receive
//! only this message.

use store::commands::SubscriptionChange;
use store::{Publication, Topic};

use crate::data::clients::Call;
use crate::data::name_index::entry_bytes;

const CHANNEL: &[u8] = b"+switch-master";
/// The Lettuce client library subscribes to this pattern. No other pattern gets the message.
const PATTERN: &[u8] = b"*";
/// The patterns of node-redis. It must not get the message, because it would resend the commands
/// that it has in flight.
const SILENT_PATTERNS: [&[u8]; 6] =
    [b"switch-master", b"[-+]sdown", b"[-+]odown", b"+slave", b"+sentinel", b"+slave-reconf-done"];
/// Maximum memory for an unauthenticated client's subscriptions: enough for a dozen channels.
const UNAUTHENTICATED_BYTES_MAX: usize = 2 << 10;

pub(super) fn switch_master(text: &str) -> Publication {
    let (channel, payload) = (CHANNEL.into(), text.as_bytes().into());
    Publication {
        topic: Topic::Channel,
        channel,
        payload,
        patterns: vec![PATTERN.into()],
        has_subscribers: true,
        is_payload_dropped: false,
    }
}

/// Whether an unauthenticated client may send this command. `bytes` is the memory used by its
/// existing subscriptions.
pub(super) fn allows(bytes: usize, call: Call<'_>, change: SubscriptionChange) -> bool {
    // All Sentinel event names start with `+` or `-`.
    let is_sentinel_event = |name: &[u8]| match change.topic {
        Topic::Channel => name.starts_with(b"+") || name.starts_with(b"-"),
        Topic::Pattern => name == PATTERN || SILENT_PATTERNS.contains(&name),
        Topic::ShardChannel => false,
    };
    let names = call.command.words_after(1);
    let added_bytes: usize = names.clone().map(entry_bytes).sum();
    !change.subscribes
        || (bytes + added_bytes <= UNAUTHENTICATED_BYTES_MAX
            && names.clone().all(is_sentinel_event))
}
