//! A connection's transaction state: the commands queued after `MULTI`, and the watched keys.

use std::collections::BTreeMap;

use store::Limit;
use store::commands::{self, ConnectionEffect, LocalReply, Transaction, Watch};
use store::resp::number::parse_u64;
use store::resp::{Command, CommandBuf, Protocol, Reply, longer_than, put_word, total_bytes_max};

use super::{Call, ClientId, Clients, Growth, REQUEST_BYTES};
use crate::status::metrics::Op;

const QUEUED: Reply = Reply::Simple(std::borrow::Cow::Borrowed("QUEUED"));

#[derive(Clone, Debug, Default)]
pub struct Queue {
    /// Precomputed replies to the commands that do not need the store.
    pub precomputed: Vec<LocalReply>,
    /// The data commands in log encoding: for each command, its argument count followed by its
    /// arguments.
    pub(in crate::data) data: Vec<u8>,
    /// Number of commands, and number of words, in `data`.
    command_count: usize,
    pub word_count: usize,
    /// The database chosen by the last `SELECT`. The connection switches to it if the transaction
    /// is executed.
    pub selected_db: Option<u8>,
    pub bytes: usize,
    pub growth: Growth,
    pub rejected: bool,
}

impl Queue {
    /// Queues a data command. Returns false if the queue would become larger than `bytes_max`.
    pub fn push(&mut self, call: Call<'_>, bytes_max: usize) -> bool {
        let count = call.command.len().to_string();
        if !self.add_bytes(size_of::<u32>() + count.len() + call.len_bytes(), bytes_max) {
            return false;
        }
        self.command_count += 1;
        self.word_count += 1 + call.command.len();
        put_word(&mut self.data, count.as_bytes());
        self.data.extend_from_slice(call.command.encoded());
        self.growth = self.growth.and(call.spec);
        true
    }

    /// Queues the reply to a command that was executed immediately. Returns false if the queue
    /// would become larger than `bytes_max`.
    pub fn push_precomputed(&mut self, reply: Reply, bytes_max: usize) -> bool {
        let bytes = REQUEST_BYTES + reply.to_bytes(Protocol::Resp3).len() + items_bytes(&reply);
        let has_room = self.add_bytes(bytes, bytes_max);
        if has_room {
            self.precomputed.push(LocalReply { position: self.command_count, reply });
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
    fn data(&self) -> impl Iterator<Item = Command<'_>> {
        let mut words = Command::decode(&self.data).words();
        std::iter::from_fn(move || {
            let count = parse_u64(words.next()?).expect("`push` wrote a number");
            words.take_command(count as usize)
        })
    }
}

/// Returns the memory overhead of a reply's items, on top of their bytes.
fn items_bytes(reply: &Reply) -> usize {
    let (Reply::Array(items) | Reply::Map(items) | Reply::Set(items)) = reply else { return 0 };
    items.iter().map(|item| size_of::<Reply>() + items_bytes(item)).sum()
}

/// The watched keys, by database and key, each with the slot at which it was watched. The
/// transaction aborts if a key was changed after its slot.
#[derive(Clone, Debug, Default)]
pub struct Watches {
    keys: BTreeMap<(u8, Vec<u8>), u64>,
    pub bytes: usize,
    /// Whether a `WATCH` failed, in which case the next `EXEC` must abort.
    pub failed: bool,
}

impl Watches {
    pub fn count(&self) -> usize {
        self.keys.len()
    }

    /// Watches a key from `slot` on, unless it is already watched.
    pub fn add(&mut self, db: u8, key: &[u8], slot: u64) {
        self.keys.entry((db, key.to_vec())).or_insert_with(|| {
            self.bytes += key.len() + REQUEST_BYTES;
            slot
        });
    }
}

#[derive(Clone, Debug, Default)]
pub struct Exec {
    pub queue: Queue,
    /// The watched keys. `None` until the `EXEC` is processed, because an earlier `WATCH` may still
    /// be pending.
    pub watches: Option<Watches>,
    /// Whether this transaction cannot grow the data set, but later commands in its chunk may. If
    /// so, the transaction's commands are retained, so that it can be retried alone if the chunk is
    /// rejected.
    pub begins_mixed_chunk: bool,
}

impl Exec {
    pub fn len_bytes(&self) -> usize {
        self.queue.bytes + self.watches.as_ref().map_or(0, |watches| watches.bytes)
    }

    fn watched(&self) -> impl Iterator<Item = Watch<&[u8]>> {
        let keys = self.watches.iter().flat_map(|watches| &watches.keys);
        keys.map(|((db, key), slot)| Watch { db: *db, key: &key[..], slot: *slot })
    }

    pub fn has_failed_watch(&self) -> bool {
        self.watches.as_ref().is_some_and(|watches| watches.failed)
    }

    /// False if the transaction has neither data commands nor watched keys.
    pub fn needs_log_entry(&self) -> bool {
        self.queue.command_count > 0 || self.watched().next().is_some()
    }

    pub fn hash_slot(&self) -> u16 {
        let in_commands = self.queue.data().find_map(|command| Call::of(command).ok()?.hash_slot());
        let watched = || self.watched().next().map(|watch| store::hash_slot(watch.key));
        in_commands.or_else(watched).unwrap_or(0)
    }

    /// Returns the arguments that precede the queued commands in the log.
    pub fn log_command_head(&self) -> CommandBuf {
        Transaction::head(&Vec::from_iter(self.watched()))
    }
}

impl Clients {
    /// Sends an error for a rejected command. Inside `MULTI`, this also makes the next `EXEC` fail.
    pub(in crate::data) fn reject(&mut self, id: ClientId, reply: &Reply) {
        if let Some(queue) = self.queue_of(id) {
            queue.rejected = true;
        }
        self.reply_immediately(id, Op::Invalid, reply);
    }

    pub(in crate::data) fn queue_of(&mut self, id: ClientId) -> Option<&mut Queue> {
        self.table.get_mut(id)?.queue.as_mut()
    }

    /// Queues or rejects a command inside `MULTI`. Returns false if the command must be executed
    /// immediately; its reply then goes to [`Clients::queue_precomputed`]. `bytes_max` is the size
    /// limit of one command.
    pub(in crate::data) fn queue_command(
        &mut self,
        id: ClientId,
        call: Call<'_>,
        bytes_max: usize,
    ) -> bool {
        let Call { spec, command } = call;
        let database = || commands::database(spec.arguments(command).next()?).ok();
        let selected_db =
            (spec.connection_effect == ConnectionEffect::Selects).then(database).flatten();
        if spec.is_data() || selected_db.is_some() {
            self.queue(id, bytes_max, |queue, total_max| {
                queue.selected_db = selected_db.or(queue.selected_db);
                queue.push(call, total_max)
            });
        } else if spec.connection_effect == ConnectionEffect::Changes {
            self.reject(id, &Reply::error("ERR Command not allowed inside a transaction"));
        } else {
            return false;
        }
        true
    }

    pub(in crate::data) fn queue_precomputed(
        &mut self,
        id: ClientId,
        reply: Reply,
        bytes_max: usize,
    ) {
        self.queue(id, bytes_max, |queue, total_max| queue.push_precomputed(reply, total_max));
    }

    /// Calls `push` with this client's queue and its maximum size in bytes. Replies with `QUEUED`,
    /// or with an error if the queue would become too large.
    fn queue(
        &mut self,
        id: ClientId,
        bytes_max: usize,
        push: impl FnOnce(&mut Queue, usize) -> bool,
    ) {
        let Some(queue) = self.queue_of(id) else { return };
        if push(queue, total_bytes_max(bytes_max)) {
            self.reply_immediately(id, Op::Local, &QUEUED);
        } else {
            self.statistics.count_rejection(Limit::Size);
            let reply = Reply::error(format!("ERR the transaction is {}", longer_than(bytes_max)));
            self.reject(id, &reply);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watching_a_key_again_keeps_its_first_slot() {
        let mut watches = Watches::default();
        watches.add(0, b"k", 5);
        watches.add(0, b"k", 9);
        assert_eq!((watches.keys[&(0, b"k".to_vec())], watches.bytes), (5, 1 + REQUEST_BYTES));
    }

    #[test]
    fn queue_rejects_commands_beyond_its_size_limit() {
        let mut queue = Queue::default();
        let ping = CommandBuf::of(["PING"]);
        let ping = Call::of(ping.as_command()).expect("a known command");
        assert!(queue.push(ping, 20));
        assert!(!queue.push(ping, 20));
        assert!(!queue.push_precomputed(Reply::bulk([b'x'; 99]), 200));
        assert!(!queue.push_precomputed(Reply::Set(vec![Reply::Null; 100]), 1_000));
        assert_eq!((queue.command_count, queue.precomputed.len()), (1, 0));
    }
}
