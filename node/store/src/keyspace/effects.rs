//! The side effects of completed commands that waiting clients must be notified of: modified keys
//! and published messages. They are not part of the replicated state. A change that is undone
//! produces no effects.

use super::table::Position;

/// The capacity of a [`KeyList`]. A list that overflows is treated as containing all keys.
const KEYS_MAX: usize = 16_384;
const NAMES_BYTES_MAX: usize = 1 << 20;

/// Identifies a key without storing its name. Collisions are possible but very rare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId {
    pub(super) db: u8,
    pub(super) position: Position,
}

/// The keys that commands have modified or read. May contain duplicates.
#[derive(Clone, Debug, Default)]
pub struct KeyList {
    ids: Vec<KeyId>,
    /// The key name for each id. Empty if names are not recorded.
    names: Vec<Box<[u8]>>,
    names_bytes: usize,
    covers_all_keys: bool,
}

/// What the store records about modified keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Recording {
    #[default]
    Nothing,
    Ids,
    IdsAndNames,
}

/// The kind of a Pub/Sub subscription. Each kind has its own namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    Channel = 0,
    Pattern = 1,
    ShardChannel = 2,
}

/// A message from `PUBLISH` or `SPUBLISH`, or a keyspace event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publication {
    pub topic: Topic,
    pub channel: Box<[u8]>,
    pub payload: Box<[u8]>,
    /// The subscribed patterns that match the channel.
    pub patterns: Vec<Box<[u8]>>,
    /// False if the replicated subscriber counts showed no subscribers. Such a message is delivered
    /// only to subscribers that a gateway is rerouting to another node.
    pub has_subscribers: bool,
    /// Whether `payload` was dropped because the message had no subscribers and was too long.
    pub is_payload_dropped: bool,
}

#[derive(Clone, Default)]
pub(crate) struct Effects {
    pub(crate) recording: Recording,
    pub(crate) changed: KeyList,
    pub(crate) messages: Vec<Publication>,
    /// Whether keyspace events were dropped from `messages`.
    pub(crate) has_lost_events: bool,
    /// Whether messages without subscribers may have been dropped from `messages`.
    pub(crate) has_lost_unmatched: bool,
    /// See [`Store::effect_count`](crate::Store::effect_count).
    pub(crate) count: u64,
}

impl Topic {
    pub const ALL: [Topic; 3] = [Topic::Channel, Topic::Pattern, Topic::ShardChannel];
}

impl Publication {
    pub(crate) fn memory_bytes(&self) -> usize {
        /// Approximate overhead for each string in a message (channel, payload or pattern),
        /// excluding its bytes.
        const PART_BYTES: usize = 64;
        let parts = [&self.channel, &self.payload].into_iter().chain(&self.patterns);
        parts.map(|part| PART_BYTES + part.len()).sum()
    }
}

impl KeyList {
    pub fn ids(&self) -> impl Iterator<Item = KeyId> {
        self.ids.iter().copied()
    }

    pub fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.names.iter().map(|name| &name[..])
    }

    /// Whether the list represents all keys, either because of a command such as `FLUSHDB` or
    /// because it overflowed.
    pub fn covers_all_keys(&self) -> bool {
        self.covers_all_keys
    }

    pub(crate) fn add(&mut self, id: KeyId, name: Option<&[u8]>) {
        if self.ids.last() == Some(&id) && self.names.last().map(|last| &last[..]) == name {
            return;
        }
        self.names_bytes += name.map_or(0, <[u8]>::len);
        self.covers_all_keys |= self.ids.len() >= KEYS_MAX || self.names_bytes > NAMES_BYTES_MAX;
        if !self.covers_all_keys {
            self.ids.push(id);
            self.names.extend(name.map(Box::from));
        }
    }
}

impl Effects {
    pub(super) fn touch<'a>(&mut self, id: KeyId, name: impl FnOnce() -> Option<&'a [u8]>) {
        match self.recording {
            Recording::Nothing => {}
            Recording::Ids => self.changed.add(id, None),
            Recording::IdsAndNames => self.changed.add(id, name()),
        }
    }

    pub(super) fn touch_all(&mut self) {
        self.changed.covers_all_keys |= self.recording != Recording::Nothing;
    }
}
