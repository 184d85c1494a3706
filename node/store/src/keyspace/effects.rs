//! What finished commands mean for the clients that wait: changed keys, and published messages. This
//! is not a part of the state. A change that is undone has no effect.

use super::table::Place;

/// The node takes the changed keys after each log entry. Beyond this number, all keys count as changed.
const KEYS_MAX: usize = 4_096;

/// Identifies a key without its bytes. Very rarely, two keys have the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId {
    pub(super) db: u8,
    pub(super) place: Place,
}

#[derive(Clone, Debug, Default)]
pub struct ChangedKeys {
    pub keys: Vec<KeyId>,
    /// Whether any other key may have changed too.
    pub are_all: bool,
}

/// The names to which a client can subscribe. Each kind has its own names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    Channel = 0,
    Pattern = 1,
    ShardChannel = 2,
}

/// A message of `PUBLISH` or `SPUBLISH`, or a keyspace event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publication {
    pub topic: Topic,
    pub channel: Box<[u8]>,
    pub payload: Box<[u8]>,
    /// The subscribed patterns that match the channel.
    pub patterns: Vec<Box<[u8]>>,
}

#[derive(Clone, Default)]
pub(crate) struct Effects {
    /// `None` while no client waits for a key.
    pub(crate) changed: Option<ChangedKeys>,
    pub(crate) messages: Vec<Publication>,
    /// Whether `messages` lacks keyspace events.
    pub(crate) has_lost_events: bool,
}

impl Topic {
    pub const ALL: [Topic; 3] = [Topic::Channel, Topic::Pattern, Topic::ShardChannel];
}

impl Publication {
    pub(crate) fn memory_bytes(&self) -> usize {
        /// About the memory of a message or a pattern without its bytes.
        const PART_BYTES: usize = 64;
        let parts = [&self.channel, &self.payload].into_iter().chain(&self.patterns);
        parts.map(|part| PART_BYTES + part.len()).sum()
    }
}

impl Effects {
    pub(super) fn touch(&mut self, key: KeyId) {
        match &mut self.changed {
            Some(changed) if changed.keys.len() >= KEYS_MAX => changed.are_all = true,
            Some(changed) if changed.keys.last() != Some(&key) => changed.keys.push(key),
            _ => {}
        }
    }

    pub(super) fn touch_all(&mut self) {
        if let Some(changed) = &mut self.changed {
            changed.are_all = true;
        }
    }
}
