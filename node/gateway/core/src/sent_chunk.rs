//! A client's in-flight chunk, whose outcome is not known yet. Tracks which of its replies must be
//! forwarded to the client.

use std::ops::Range;

use resp::gateway::{ChunkId, FURTHER_COUNT_MAX, Request};
use rules::rule;

#[derive(Debug)]
pub(crate) struct SentChunk {
    pub(crate) id: ChunkId,
    /// Why the first command has no reply yet, if the node reported a reason.
    pub(crate) delay: Option<Delay>,
    /// Number of commands in the chunk, up to and including this client's last one.
    command_count: usize,
    /// Number of leading replies that the client does not need: it already has them, or they belong
    /// to earlier clients in a shared chunk.
    handled_count: usize,
    /// Index of the command whose reply comes next. It is rewound when the gateway asks for the
    /// chunk's outcome after a broken connection, because the node then resends the replies.
    next_index: usize,
    was_executed: bool,
    is_shared: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delay {
    Blocked,
    Postponed,
}

/// What to do with a reply to the chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyStatus {
    /// It is the reply to the client's oldest pending command.
    New,
    /// The client already has it, or it belongs to another client.
    Unneeded,
    /// The node sent more replies than the chunk has commands.
    Invalid,
}

impl SentChunk {
    pub(crate) fn own(id: ChunkId, command_count: usize) -> SentChunk {
        SentChunk {
            id,
            delay: None,
            command_count,
            handled_count: 0,
            next_index: 0,
            was_executed: false,
            is_shared: false,
        }
    }

    /// Creates the record of a chunk that several clients share. This client's commands are at
    /// `indexes`.
    pub(crate) fn shared(id: ChunkId, indexes: Range<usize>) -> SentChunk {
        let Range { start, end } = indexes;
        SentChunk {
            handled_count: start,
            next_index: start,
            is_shared: true,
            ..SentChunk::own(id, end)
        }
    }

    /// Returns the request that asks a node whether this chunk of commands was executed and, if so,
    /// to resend its replies.
    pub(crate) fn begin_settle(&mut self) -> Request {
        if rule!(ClientSettlesOnlyItsCommand, self.is_shared) {
            self.next_index = self.handled_count;
            let indexes = self.handled_count as u32..self.command_count as u32;
            return Request::SettlePart { id: self.id, indexes };
        }
        self.next_index = 0;
        Request::Settle(self.id)
    }

    pub(crate) fn note_reply(&mut self) -> ReplyStatus {
        assert!(
            self.next_index <= self.handled_count,
            "the gateway received a reply to a chunk but did not forward it to the client"
        );
        self.delay = None;
        self.was_executed = true;
        self.next_index += 1;
        if rule!(SettledRepliesAreForwardedOnce, self.next_index <= self.handled_count) {
            return ReplyStatus::Unneeded;
        }
        if self.handled_count == self.command_count {
            return if self.is_shared { ReplyStatus::Unneeded } else { ReplyStatus::Invalid };
        }
        self.handled_count += 1;
        ReplyStatus::New
    }

    /// Like [`SentChunk::note_reply`], if the client is gone. Returns the index of the reply.
    pub(crate) fn skip_reply(&mut self) -> usize {
        self.was_executed = true;
        self.next_index += 1;
        self.next_index - 1
    }

    /// Returns the index of the client's oldest pending command, if that is in this chunk.
    pub(crate) fn awaited_index(&self) -> Option<usize> {
        (!self.is_complete()).then_some(self.handled_count)
    }

    /// Whether the client has received replies to all its commands in this chunk.
    pub(crate) fn is_complete(&self) -> bool {
        self.handled_count == self.command_count
    }

    /// Whether the chunk is known to have been executed, because at least one reply has arrived.
    pub(crate) fn was_executed(&self) -> bool {
        self.was_executed
    }

    /// Whether the chunk was sent on a shared upstream connection, in which case other clients may
    /// ask for its outcome too.
    pub(crate) fn is_shared(&self) -> bool {
        self.is_shared
    }

    /// Returns how many commands may follow the first one in the next chunk. `count_max` is the
    /// limit that applied to this completed chunk. If the node ended this chunk early, the new
    /// limit is based on how many commands it executed.
    pub(crate) fn next_further_count_max(&self, count_max: usize) -> usize {
        let ended_early = self.handled_count < self.command_count;
        let count = if ended_early { self.handled_count } else { count_max };
        (2 * count + 1).min(FURTHER_COUNT_MAX)
    }
}
