//! The message `+switch-master`, with which a Sentinel names a new master. Each node makes it for its own
//! subscribers, so it is not in the log.
//!
//! Most Sentinel clients do not log in. Such a *stranger* must not write to the log or get its messages.
//! So the subscriptions of strangers are kept apart, and get only this message.

use store::commands::SubscriptionChange;
use store::resp::Reply;
use store::{Publication, Topic};

use crate::data::Data;
use crate::data::clients::{Call, RequestId};
use crate::data::name_index::entry_bytes;

const CHANNEL: &[u8] = b"+switch-master";
/// Lettuce subscribes to this pattern. No other pattern gets the message.
const PATTERN: &[u8] = b"*";
/// Maximum memory of the subscriptions of a stranger: enough for a dozen channels.
const STRANGER_BYTES_MAX: usize = 2 << 10;

impl Data {
    /// `text` is `<master name> <old host> <old port> <new host> <new port>`.
    pub fn announce_master(&mut self, text: &str) {
        let (channel, payload) = (CHANNEL.into(), text.as_bytes().into());
        let message = Publication { topic: Topic::Channel, channel, payload, patterns: Vec::new() };
        for subscribers in [&self.messages.subscribers, &self.messages.strangers] {
            subscribers.deliver(&message, None, &mut self.clients);
            subscribers.deliver(&message, Some(PATTERN), &mut self.clients);
        }
    }

    /// Answers a command such as `SUBSCRIBE` of a stranger.
    pub(super) fn take_stranger_subscription(
        &mut self,
        id: RequestId,
        call: Call<'_>,
        change: SubscriptionChange,
    ) {
        // The names of all events of Sentinel begin with a sign.
        let is_of_sentinel = |name: &[u8]| match change.topic {
            Topic::Channel => name.starts_with(b"+") || name.starts_with(b"-"),
            _ => name == PATTERN,
        };
        let names = call.command.words_after(1);
        let added_bytes: usize = names.clone().map(entry_bytes).sum();
        let bytes = self.messages.strangers.bytes_of(id.client_id) + added_bytes;
        if change.subscribes && (bytes > STRANGER_BYTES_MAX || !names.clone().all(is_of_sentinel)) {
            return self.clients.complete(id, &Reply::error("NOAUTH Authentication required."));
        }
        self.change_subscriptions(id, call, change);
    }
}
