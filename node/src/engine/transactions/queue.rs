//! The commands that a connection has sent after `MULTI`, and its watched keys.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::command::{self, Transaction, Watch};
use crate::engine::arguments::{Arguments, LONG_BYTES, put_argument, take_argument};
use crate::engine::clients::{ARGUMENT_BYTES, Call, request_bytes};
use crate::resp::number::parse_u64;
use crate::resp::{Argv, Protocol, Reply};

#[derive(Clone, Debug)]
enum Queued {
    /// A data command for the store. Its arguments are in [`Queue::data`].
    Data,
    /// The reply to a command that needs no store, such as `PING`. `EXEC` returns this reply.
    Answered(Reply),
}

/// The data commands are encoded when they are queued. A transaction can have 100 000 commands, and
/// encoding all of them at `EXEC` would block the event loop.
#[derive(Clone, Debug, Default)]
pub struct Queue {
    commands: Vec<Queued>,
    /// The data commands, as in the log command: the number of arguments of each command, then its
    /// arguments.
    data: Vec<Arguments>,
    /// The encoded arguments that follow `data`. They are moved to `data` when they are long.
    data_end: Vec<u8>,
    /// Number of arguments in `data` and `data_end`.
    pub argument_count: usize,
    pub bytes: usize,
    /// Whether one of the commands could add data.
    pub may_grow: bool,
    pub refused: bool,
}

impl Queue {
    /// Queues a data command. Returns false if the queue would become larger than `bytes_max`.
    pub fn push(&mut self, argv: &[&[u8]], received: &Arguments, bytes_max: usize) -> bool {
        if !self.add_bytes(request_bytes(argv), bytes_max) {
            return false;
        }
        self.argument_count += 1 + argv.len();
        put_argument(&mut self.data_end, argv.len().to_string().as_bytes());
        let shared = received.part(argv);
        if shared.is_none() {
            argv.iter().for_each(|argument| put_argument(&mut self.data_end, argument));
        }
        if shared.is_some() || self.data_end.len() > LONG_BYTES {
            self.data.push(Arguments::Payload(std::mem::take(&mut self.data_end).into()));
        }
        self.data.extend(shared);
        self.commands.push(Queued::Data);
        self.may_grow = self.may_grow || Call::of(argv).is_ok_and(Call::may_grow);
        true
    }

    /// Queues the reply to a command that was executed immediately. Returns false if the queue
    /// would become larger than `bytes_max`.
    pub fn push_answered(&mut self, reply: Reply, bytes_max: usize) -> bool {
        let bytes = ARGUMENT_BYTES + reply.to_bytes(Protocol::Resp3).len();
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
        let mut end = &self.data_end[..];
        let end = std::iter::from_fn(move || take_argument(&mut end));
        let mut arguments = self.data.iter().flat_map(Arguments::iter).chain(end);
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

    /// Returns the log command of the transaction in parts, and the number of its arguments.
    pub fn log_command(&self) -> (Vec<Arguments>, usize) {
        let watches = Transaction::head(&self.watched().collect::<Vec<_>>());
        let Queue { data, data_end, argument_count, .. } = &self.queue;
        let mut parts = vec![Arguments::new(&watches, &Arguments::default())];
        parts.extend_from_slice(data);
        parts.push(Arguments::Payload(Bytes::copy_from_slice(data_end)));
        (parts, watches.len() + argument_count)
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
        let received = Arguments::default();
        assert!(queue.push(&[b"PING"], &received, 60));
        assert!(!queue.push(&[b"PING"], &received, 60));
        assert!(!queue.push_answered(Reply::bulk([b'x'; 99]), 200));
        assert_eq!(queue.commands.len(), 1);
    }
}
