//! Redis keyspace notifications: Pub/Sub messages about modified keys. `write.rs` lists the events
//! that are published automatically on a command's behalf.
//!
//! An event is published like a `PUBLISH` message. However, it must never change the outcome of a
//! write, and removing an expired key cannot fail. Events therefore have their own step and memory
//! limits. Beyond those, events are *lost*, and the nodes disconnect their subscribers.
//!
//! Nodes also retain *unmatched* messages and events, which have no subscribers, because a gateway
//! may be in the middle of rerouting a subscriber to another node. Unmatched messages must not
//! change the outcome of a write either, so they have a separate limit.

use std::fmt;

use super::Store;
use super::execution::{Execution, Request};
use super::read::View;
use super::subscribers::publication;
use super::users::UserId;
use crate::activity::CallLog;
use crate::budget::Budget;
use crate::keyspace::{
    ExpiresAt, Kind, Publication, Record, SUBSCRIBERS, Topic, with_default_encoding,
};

/// The work budget, in steps, for one log entry's keyspace events.
const STEPS_MAX: usize = 1 << 25;
/// Maximum memory per command for messages without subscribers. Once half of it is used, further
/// messages are stored without their payloads.
const UNMATCHED_BYTES_MAX: usize = 4 << 20;
/// Approximate overhead per message without subscribers, excluding its bytes.
const UNMATCHED_OVERHEAD_BYTES: usize = 256;

/// The key of the [`EventFlags`] in the hidden subscribers database.
const FLAGS_KEY: &[u8] = b"notify-keyspace-events";

/// The flag characters, in the order in which Redis prints them. A character's index is its bit
/// number.
const LETTERS: &[u8] = b"g$lshzxetdnKEm";
/// The flags that the alias `A` enables: all flags before `n` in [`LETTERS`].
const ALL_BITS: u16 = (1 << Class::New as u16) - 1;
/// `K` enables messages on the key's channel, and `E` enables them on the event's channel.
const KEYSPACE_BIT: u16 = 1 << 11;
const KEYEVENT_BIT: u16 = 1 << 12;

/// A class of events, enabled by one flag. The discriminant is the flag's index in [`LETTERS`].
#[derive(Clone, Copy)]
pub(crate) enum Class {
    Generic = 0,
    String = 1,
    List = 2,
    Set = 3,
    Hash = 4,
    SortedSet = 5,
    Expired = 6,
    Stream = 8,
    New = 10,
}

impl From<Kind> for Class {
    fn from(kind: Kind) -> Class {
        match kind {
            Kind::Hash => Class::Hash,
            Kind::Set => Class::Set,
            Kind::List => Class::List,
            Kind::SortedSet => Class::SortedSet,
            Kind::Stream => Class::Stream,
        }
    }
}

/// The value of the `notify-keyspace-events` parameter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventFlags(u16);

impl EventFlags {
    /// Returns `None` if a character is not a valid flag.
    pub(crate) fn parse(letters: &[u8]) -> Option<EventFlags> {
        let mut bits = 0;
        for letter in letters {
            bits |= match letter {
                b'A' => ALL_BITS,
                _ => 1 << LETTERS.iter().position(|known| known == letter)?,
            };
        }
        Some(EventFlags(bits))
    }

    /// Whether any event can be published.
    pub(super) fn is_enabled(self) -> bool {
        self.0 & (KEYSPACE_BIT | KEYEVENT_BIT) != 0
    }

    pub(super) fn only(self, class: Class) -> EventFlags {
        EventFlags(self.0 & (KEYSPACE_BIT | KEYEVENT_BIT | 1 << class as u16))
    }

    fn has(self, class: Class) -> bool {
        self.0 & 1 << class as u16 != 0
    }
}

impl fmt::Display for EventFlags {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut first = 0;
        if self.0 & ALL_BITS == ALL_BITS {
            out.write_str("A")?;
            // Redis does not print `n` after `A`, although the flag is still in effect.
            first = Class::New as usize + 1;
        }
        for (bit, letter) in LETTERS.iter().enumerate().skip(first) {
            if self.0 & 1 << bit != 0 {
                write!(out, "{}", char::from(*letter))?;
            }
        }
        Ok(())
    }
}

#[derive(Clone, Copy, Default)]
pub(super) struct Events {
    /// A cached copy of the [`FLAGS_KEY`] record, so that writes need no lookup.
    pub(super) flags: EventFlags,
    /// The budget steps used so far by this log entry's keyspace events.
    pub(super) entry_steps: usize,
    /// The memory used so far by this command's events.
    pub(super) command_bytes: usize,
    /// The memory used so far by this command's messages without subscribers.
    pub(super) unmatched_bytes: usize,
}

impl Store {
    pub fn event_flags(&self) -> EventFlags {
        self.events.flags
    }

    pub(crate) fn set_event_flags(&mut self, flags: EventFlags) {
        let value = flags.0.to_le_bytes();
        let record = Record::new(with_default_encoding(FLAGS_KEY, &value, ExpiresAt::NEVER));
        self.keyspace.put(SUBSCRIBERS, FLAGS_KEY, record);
        self.events.flags = flags;
    }

    /// Restores the cached keyspace notification flags from their record. Call this after loading a
    /// snapshot's records.
    pub(super) fn load_event_flags(&mut self) {
        let saved = self.keyspace.find(SUBSCRIBERS, FLAGS_KEY).and_then(|it| it.string().ok());
        let bits = saved.and_then(|parts| parts.value.try_into().ok());
        self.events.flags = EventFlags(bits.map_or(0, u16::from_le_bytes));
    }

    /// Publishes the event `name` for a key in database `db`, if its class is enabled.
    #[inline]
    pub(crate) fn notify(&mut self, db: u8, class: Class, name: &str, key: &[u8]) {
        if self.events.flags.has(class) {
            self.publish_on_both_channels(db, name.as_bytes(), key);
        }
    }

    fn publish_on_both_channels(&mut self, db: u8, name: &[u8], key: &[u8]) {
        if self.events.flags.0 & KEYSPACE_BIT != 0 {
            self.publish_event(&[format!("__keyspace@{db}__:").as_bytes(), key].concat(), name);
        }
        if self.events.flags.0 & KEYEVENT_BIT != 0 {
            self.publish_event(&[format!("__keyevent@{db}__:").as_bytes(), name].concat(), key);
        }
    }

    pub(crate) fn publish_unmatched(&mut self, topic: Topic, channel: &[u8], payload: &[u8]) {
        let bytes = &mut self.events.unmatched_bytes;
        *bytes += UNMATCHED_OVERHEAD_BYTES + channel.len();
        if *bytes > UNMATCHED_BYTES_MAX {
            self.keyspace.effects.has_lost_unmatched = true;
            self.keyspace.effects.count += 1;
            return;
        }
        let is_payload_dropped = *bytes + payload.len() > UNMATCHED_BYTES_MAX / 2;
        let payload = if is_payload_dropped { b"" } else { payload };
        *bytes += payload.len();
        self.keyspace.publish_event(Publication {
            topic,
            channel: channel.into(),
            payload: payload.into(),
            patterns: Vec::new(),
            has_subscribers: false,
            is_payload_dropped,
        });
    }

    fn publish_event(&mut self, channel: &[u8], payload: &[u8]) {
        if self.events.command_bytes > self.reply_bytes_max() {
            return self.keyspace.record_lost_event();
        }
        let log = CallLog::default();
        let steps_left = STEPS_MAX - self.events.entry_steps;
        let request = Request::new(Budget::new(steps_left, usize::MAX), UserId::NOBODY, &log);
        let execution = Execution::new(0, self.time_ms, 0, &request);
        let view = View { store: self, execution: &execution };
        let outcome = publication(view, Topic::Channel, channel, payload);
        self.events.entry_steps = STEPS_MAX - request.budget.steps_left();
        match outcome {
            Ok(None) => self.publish_unmatched(Topic::Channel, channel, payload),
            Ok(Some((message, _))) => {
                self.events.command_bytes += message.memory_bytes();
                self.keyspace.publish_event(message);
            }
            Err(_) => self.keyspace.record_lost_event(),
        }
    }
}
