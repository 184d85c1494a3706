//! A client's chunk whose outcome is not known yet. It decides which replies the client gets.

use std::ops::Range;

use resp::gateway::{ChunkId, FURTHER_COUNT_MAX, Request};
use rules::rule;

#[derive(Debug)]
pub(crate) struct SentChunk {
    pub(crate) id: ChunkId,
    /// Why the first command has no reply yet, if the node has said so.
    pub(crate) delay: Option<Delay>,
    /// The number of commands, up to the last one of this client.
    command_count: usize,
    /// How many replies to this chunk the client does not need: it has got them, or they belong to the
    /// clients before it in a shared chunk.
    answered_count: usize,
    /// The index of the command whose reply comes next. A new link gets the replies again.
    next_index: usize,
    was_executed: bool,
    is_shared: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delay {
    Blocked,
    Postponed,
}

/// What a reply means for the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Receipt {
    /// It answers the oldest command.
    New,
    /// The client has it already, or it belongs to another client.
    Needless,
    /// The node has sent more replies than the chunk has commands.
    Invalid,
}

impl SentChunk {
    pub(crate) fn own(id: ChunkId, command_count: usize) -> SentChunk {
        SentChunk {
            id,
            delay: None,
            command_count,
            answered_count: 0,
            next_index: 0,
            was_executed: false,
            is_shared: false,
        }
    }

    /// The commands of the client have these indexes in a chunk of several clients.
    pub(crate) fn shared(id: ChunkId, indexes: Range<usize>) -> SentChunk {
        let Range { start, end } = indexes;
        SentChunk {
            answered_count: start,
            next_index: start,
            is_shared: true,
            ..SentChunk::own(id, end)
        }
    }

    /// Returns the request that asks a node for the outcome.
    pub(crate) fn begin_settle(&mut self, node_settles_part: bool) -> Request {
        if rule!(ClientSettlesOnlyItsCommand, self.is_shared && node_settles_part) {
            self.next_index = self.answered_count;
            let indexes = self.answered_count as u32..self.command_count as u32;
            return Request::SettlePart { id: self.id, indexes };
        }
        self.next_index = 0;
        Request::Settle(self.id)
    }

    pub(crate) fn note_reply(&mut self) -> Receipt {
        assert!(
            self.next_index <= self.answered_count || self.is_shared,
            "the gateway has received a reply to a chunk, but has not passed it on to the client"
        );
        self.delay = None;
        self.was_executed = true;
        self.next_index += 1;
        if rule!(SettledRepliesArePassedOnOnce, self.next_index <= self.answered_count) {
            return Receipt::Needless;
        }
        if self.answered_count == self.command_count {
            return if self.is_shared { Receipt::Needless } else { Receipt::Invalid };
        }
        self.answered_count += 1;
        Receipt::New
    }

    /// Whether the next reply belongs to another client. A node of release 0.2 sends such replies.
    pub(crate) fn skips_next_reply(&self) -> bool {
        self.is_shared && !(self.answered_count..self.command_count).contains(&self.next_index)
    }

    /// Whether the client has the replies to all its commands.
    pub(crate) fn is_answered(&self) -> bool {
        self.answered_count == self.command_count
    }

    /// Whether any reply has arrived.
    pub(crate) fn was_executed(&self) -> bool {
        self.was_executed
    }

    /// Whether the chunk was sent on a shared link. Other clients may settle it too.
    pub(crate) fn is_shared(&self) -> bool {
        self.is_shared
    }

    /// Returns the limit for the further commands of the next chunk. This ended chunk had `count_max`.
    pub(crate) fn next_further_count_max(&self, count_max: usize) -> usize {
        let is_cut = self.answered_count < self.command_count;
        let count = if is_cut { self.answered_count } else { count_max };
        (2 * count + 1).min(FURTHER_COUNT_MAX)
    }
}
