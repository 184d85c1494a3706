//! Returns the elements of a blocking pop to their key, because its client has left without them.
//!
//! A node builds the write from the reply that it has cached, never from a client's input. The write
//! can therefore bypass the user's permissions and the data limit: it only restores what the store
//! held a moment ago.

use rules::rule;

use super::{Applied, Origin, Output};
use crate::resp::gateway::ChunkId;
use crate::resp::{Command, CommandBuf, Reply};
use crate::state::{PutBackClaim, Sender, Settled, Store, UserId};

/// The first store version in which a pop can be put back.
pub const PUT_BACK_SINCE: u32 = 5;

/// Where a blocking pop takes its elements from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pop {
    Left,
    Right,
    SortedSet,
}

impl Pop {
    /// Returns `None` unless `command` is a blocking pop that leaves no copy in the store, as
    /// `BLMOVE` does.
    pub fn of(command: Command<'_>) -> Option<Pop> {
        if !matches!(command.name().first(), Some(b'b' | b'B')) {
            return None;
        }
        match &command.words().keyword()?[..] {
            b"blpop" => Some(Pop::Left),
            b"brpop" => Some(Pop::Right),
            b"bzpopmin" | b"bzpopmax" | b"bzmpop" => Some(Pop::SortedSet),
            // `BLMPOP timeout numkeys key [key …] LEFT | RIGHT`
            b"blmpop" => {
                let mut args = command.words_after(2);
                let key_count = usize::try_from(args.integer().ok()?).ok()?;
                args.take_command(key_count)?;
                Some(if args.flag("left") { Pop::Left } else { Pop::Right })
            }
            _ => None,
        }
    }

    /// Returns the write that reverses a pop with this reply, or `None` if the pop took nothing. A
    /// member that has been added again meanwhile keeps its newer score.
    pub fn reverse(self, reply: &[u8]) -> Option<CommandBuf> {
        let words = reply_words(reply);
        let (key, taken) = words.split_first()?;
        let mut push = match self {
            Pop::Left => CommandBuf::of([&b"LPUSH"[..], key]),
            Pop::Right => CommandBuf::of([&b"RPUSH"[..], key]),
            Pop::SortedSet => CommandBuf::of([&b"ZADD"[..], key, b"NX"]),
        };
        // Reversing restores the order of a list, and puts each score before its member.
        for word in taken.iter().rev() {
            push.push(word);
        }
        Some(push)
    }
}

/// Returns the strings and scores in an encoded reply.
pub(crate) fn reply_words(mut reply: &[u8]) -> Vec<bytes::Bytes> {
    let mut words = Vec::new();
    flatten(Reply::take(&mut reply).unwrap_or(Reply::Null), &mut words);
    words
}

fn flatten(reply: Reply, words: &mut Vec<bytes::Bytes>) {
    match reply {
        Reply::Bulk(word) => words.push(word),
        Reply::Double(score) => words.push(format!("{score:e}").into()),
        Reply::Array(items) | Reply::Set(items) => {
            for item in items {
                flatten(item, words);
            }
        }
        _ => {}
    }
}

impl Store {
    /// Executes `push` for the pop at `index` in a chunk, unless that has been done before.
    pub(super) fn put_back<'a>(
        &mut self,
        Origin { applying, sender, protocol, .. }: Origin,
        (id, index): (ChunkId, u8),
        push: Command<'a>,
        Output { reply, reply_bytes_max, log, .. }: Output<'_>,
    ) -> Applied<'a> {
        let claim = match self.version() {
            PUT_BACK_SINCE.. => self.claim_put_back(id, index),
            _ => PutBackClaim::Unknown,
        };
        match claim {
            PutBackClaim::Granted => {}
            PutBackClaim::AlreadyDone => return Applied::VoidChunk(push),
            PutBackClaim::Unknown => return Applied::Settled(id, Settled::Unknown),
        }
        reply.restart(protocol, reply_bytes_max);
        let mut write = |store: &mut Store, sender| {
            store.apply_command(applying, (sender, push), &[], log, reply)
        };
        let unrestricted = Sender { user_id: UserId::OPEN, ..sender };
        let cost = rule!(
            PutBackIgnoresLimitAndPermissions,
            self.without_data_limit(|store| write(store, unrestricted)),
            instead_of = write(self, sender)
        );
        Applied::Write(push, cost)
    }
}
