//! The commands that a connection has sent after `MULTI`, and its watched keys.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::batch::{arguments, put_arguments};
use crate::command::{self, Transaction, Watch};
use crate::data::clients::{ARGUMENT_BYTES, Call, request_bytes};
use crate::resp::number::parse_u64;
use crate::resp::{Argv, Protocol, Reply};
use crate::types::listing::cost_bytes;

#[derive(Clone, Debug)]
enum Queued {
    /// A data command for the store. Its arguments are in [`Queue::data`].
    Data,
    /// The reply to a command that needs no store, such as `PING`. `EXEC` returns this reply.
    Answered(Reply),
}

#[derive(Clone, Debug, Default)]
pub struct Queue {
    commands: Vec<Queued>,
    /// The data commands, as in the log command: the number of arguments of each command, then its
    /// arguments.
    pub(super) data: Vec<u8>,
    /// Number of arguments in `data`.
    pub argument_count: usize,
    pub bytes: usize,
    /// Whether one of the commands could add data.
    pub may_grow: bool,
    pub refused: bool,
}

impl Queue {
    /// Queues a data command. Returns false if the queue would become larger than `bytes_max`.
    pub fn push(&mut self, call: Call<'_>, bytes_max: usize) -> bool {
        if !self.add_bytes(request_bytes(call.argv), bytes_max) {
            return false;
        }
        self.argument_count += 1 + call.argv.len();
        put_arguments(&mut self.data, &[call.argv.len().to_string()]);
        put_arguments(&mut self.data, call.argv);
        self.commands.push(Queued::Data);
        self.may_grow |= call.may_grow();
        true
    }

    /// Queues the reply to a command that was executed immediately. Returns false if the queue
    /// would become larger than `bytes_max`.
    pub fn push_answered(&mut self, reply: Reply, bytes_max: usize) -> bool {
        let bytes = ARGUMENT_BYTES + reply.to_bytes(Protocol::Resp3).len().max(cost_bytes(&reply));
        let has_room = self.add_bytes(bytes, bytes_max);
        if has_room {
            self.commands.push(Queued::Answered(reply));
        }
        has_room
    }

    fn add_bytes(&mut self, bytes: usize, bytes_max: usize) -> bool {
        let has_room = self.bytes + bytes <= bytes_max;
        if has_room {
            self.bytes += bytes;
        }
        has_room
    }

    /// Returns the data commands.
    fn data(&self) -> impl Iterator<Item = Argv<'_>> {
        let mut arguments = arguments(&self.data);
        std::iter::from_fn(move || {
            let count = parse_u64(arguments.next()?).expect("`push` has written a number");
            Some(arguments.by_ref().take(count as usize).collect())
        })
    }
}

/// The watched keys, each with the slot of its `WATCH`. The transaction aborts if a key was changed
/// after this slot.
#[derive(Clone, Debug, Default)]
pub struct Watches {
    keys: BTreeMap<Bytes, u64>,
    pub bytes: usize,
    /// Whether a `WATCH` has failed, so that the next `EXEC` must abort.
    pub failed: bool,
}

impl Watches {
    /// Returns how many keys the client would watch together with `keys`.
    pub fn count_with(&self, keys: &[&[u8]]) -> usize {
        let new = keys.iter().filter(|key| !self.keys.contains_key(**key));
        self.keys.len() + new.count()
    }

    /// Watches a key from `slot` on, unless it is already watched.
    pub fn add(&mut self, key: &[u8], slot: u64) {
        if !self.keys.contains_key(key) {
            self.keys.insert(Bytes::copy_from_slice(key), slot);
            self.bytes += key.len() + ARGUMENT_BYTES;
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Exec {
    pub queue: Queue,
    /// The watched keys. `None` until the `EXEC` is processed, because an earlier `WATCH` may still
    /// wait.
    pub watches: Option<Watches>,
}

impl Exec {
    pub fn data(&self) -> impl Iterator<Item = Argv<'_>> {
        self.queue.data()
    }

    fn watched(&self) -> impl Iterator<Item = Watch<Bytes>> {
        let keys = self.watches.iter().flat_map(|watches| &watches.keys);
        keys.map(|(key, slot)| Watch { key: key.clone(), slot: *slot })
    }

    /// False if the transaction has neither data commands nor watched keys.
    pub fn needs_the_log(&self) -> bool {
        self.queue.argument_count > 0 || self.watched().next().is_some()
    }

    pub fn hash_slot(&self) -> u16 {
        let in_commands = self
            .data()
            .find_map(|argv| Call::of(&argv).ok()?.carried().keys().next().map(command::hash_slot));
        let watched = || self.watched().next().map(|watch| command::hash_slot(&watch.key));
        in_commands.or_else(watched).unwrap_or(0)
    }

    /// Returns the encoded arguments that come before the queued commands in the log.
    pub fn log_command_head(&self) -> Vec<u8> {
        let mut encoded = Vec::new();
        put_arguments(&mut encoded, &Transaction::head(&self.watched().collect::<Vec<_>>()));
        encoded
    }

    /// Returns the reply to `EXEC`: the store's replies, and the replies to commands that were
    /// executed when they were queued. If the store returns an error, this is the reply to `EXEC`.
    pub fn reply(self, of_store: Reply) -> Reply {
        let Reply::Array(of_store) = of_store else { return of_store };
        let mut of_store = of_store.into_iter();
        let replies = self.queue.commands.into_iter().map(|command| match command {
            Queued::Answered(reply) => reply,
            Queued::Data => of_store.next().expect("the store returns a reply for each command"),
        });
        Reply::Array(replies.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_watched_from_the_first_time_on() {
        let mut watches = Watches::default();
        let key = Bytes::from_static(b"k");
        watches.add(&key, 5);
        let bytes = watches.bytes;
        watches.add(&key, 9);
        assert_eq!((watches.keys[&key], watches.bytes), (5, bytes));
        assert_eq!(bytes, request_bytes(&[key]));
    }

    #[test]
    fn a_queue_has_its_limit() {
        let mut queue = Queue::default();
        let ping = Call::of(&[b"PING"]).expect("a known command");
        assert!(queue.push(ping, 60));
        assert!(!queue.push(ping, 60));
        assert!(!queue.push_answered(Reply::bulk([b'x'; 99]), 200));
        assert!(!queue.push_answered(Reply::Set(vec![Reply::Null; 100]), 1_000));
        assert_eq!(queue.commands.len(), 1);
    }
}
