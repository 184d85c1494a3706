//! Decodes the commands in a log entry. Some are internal commands that nodes generate themselves;
//! their names never collide with client commands.
//!
//! The arguments of a gateway session command are `SESSION` and a [`SessionAction`]. For a chunk,
//! these are followed by one argument holding the locally computed replies of its transaction, one
//! argument holding all commands after the first, and finally the first command's own arguments.

use borsh::{BorshDeserialize, BorshSerialize};

use super::Patch;
use crate::commands::{LocalReply, SubscriberUpdate};
use crate::resp::gateway::{ChunkId, SessionId};
use crate::resp::{Args, Command, CommandBuf, Protocol, Reply, put_word};
use crate::state::{Part, UsersRequest};

pub(super) const SESSION: &[u8] = b"SESSION";

pub enum LogCommand<'a> {
    /// A write or a transaction from a direct client (one that does not use a gateway).
    Write(Command<'a>),
    /// See [`SessionAction::Postponable`].
    Postponable(Command<'a>, Option<DryRun>),
    /// The leader stripped this command's arguments because disks are full.
    Rejected,
    /// A [`Part::command`].
    Part(Command<'a>),
    /// A [`UsersRequest::command`].
    Users(Command<'a>),
    /// A [`Patch::command`].
    Patch(Command<'a>),
    /// A [`SubscriberUpdate`].
    Subscribers(Command<'a>),
    OpenSession(SessionId),
    Chunk(LoggedChunk<'a>),
    /// A chunk with missing arguments. No node ever writes one.
    MalformedChunk,
    Settle(ChunkId),
    /// See [`SessionAction::PutBack`].
    PutBack {
        id: ChunkId,
        index: u8,
        push: Command<'a>,
    },
    ClearSessions,
}

/// A chunk of commands as stored in the log: a write from a gateway's client, and the commands that
/// follow it.
pub struct LoggedChunk<'a> {
    pub head: ChunkHead,
    pub(super) first: Command<'a>,
    pub(super) local_replies: Vec<LocalReply>,
    /// Each argument is the encoded command of a [`Block`](crate::commands::Block).
    pub(super) subsequent: Args<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SessionAction {
    Open(SessionId),
    Chunk(ChunkHead),
    Settle(ChunkId),
    /// Removes all gateway sessions. It is applied in place of a request that an operator chose to
    /// skip.
    Clear,
    /// A prefix that marks a direct client's write as safe to postpone, because the log contains no
    /// later write from that client. Used since store version 3.
    Postponable(Option<DryRun>),
    /// A prefix for the write that returns the elements of the pop at this index in the chunk. Used
    /// since store version 5.
    PutBack(ChunkId, u8),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ChunkHead {
    pub id: ChunkId,
    pub kind: ChunkKind,
    /// Whether the replies are suppressed by `CLIENT REPLY`.
    pub is_muted: bool,
}

/// How the store treats the first command of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ChunkKind {
    /// The command has had no dry run. Since store version 2, it is postponed if it exceeds its
    /// work budget.
    NoDryRun,
    /// One attempt at a blocking command. If the attempt finds no data (a null reply), the next
    /// attempt reuses the chunk's sequence number.
    MayBlock,
    /// The command completed in a dry run on a copy of the store, so it gets a larger work budget.
    /// Requires store version 2.
    DryRun(DryRun),
    /// The first command gets no special treatment: as with any later command, the chunk may end
    /// without executing it. Requires store version 3.
    Blocks,
    /// Like `MayBlock`, but the attempt finds nothing while this chunk of an older blocked client
    /// can still be executed. Requires store version 5.
    Behind(ChunkId),
}

/// The result of running a write on a copy of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct DryRun {
    /// The dry run's cost, in budget steps. The real execution is postponed again if it needs more
    /// than about twice as many, because intervening writes may have turned it into an endless
    /// loop.
    pub steps: u64,
    /// The dry run's random seed, which the real execution reuses. A new seed per attempt would
    /// bias a script toward its cheap branches, because expensive attempts are rolled back.
    pub seed: u64,
}

impl<'a> LogCommand<'a> {
    /// Decodes one command from a log entry. Accepts arbitrary bytes, so that all nodes handle even
    /// a malformed command identically.
    #[inline]
    pub fn decode(command: Command<'a>) -> LogCommand<'a> {
        match command.name() {
            _ if command.is_empty() => LogCommand::Rejected,
            Part::NAME => LogCommand::Part(command),
            UsersRequest::NAME => LogCommand::Users(command),
            Patch::NAME => LogCommand::Patch(command),
            SubscriberUpdate::NAME => LogCommand::Subscribers(command),
            SESSION => match command.words().nth(1).and_then(|it| borsh::from_slice(it).ok()) {
                Some(SessionAction::Open(session)) => LogCommand::OpenSession(session),
                Some(SessionAction::Chunk(head)) => LoggedChunk::decode(head, command)
                    .map_or(LogCommand::MalformedChunk, LogCommand::Chunk),
                Some(SessionAction::Settle(chunk)) => LogCommand::Settle(chunk),
                Some(SessionAction::Clear) => LogCommand::ClearSessions,
                Some(SessionAction::Postponable(dry_run)) => {
                    LogCommand::Postponable(LogCommand::peek(command), dry_run)
                }
                Some(SessionAction::PutBack(id, index)) => {
                    LogCommand::PutBack { id, index, push: LogCommand::peek(command) }
                }
                None => LogCommand::Write(command),
            },
            _ => LogCommand::Write(command),
        }
    }

    /// Returns the first command in a gateway's chunk of commands, or the command itself if it is
    /// not a chunk. Faster than [`LogCommand::decode`], and intended for
    /// [`Store::prefetch`](crate::Store::prefetch).
    pub fn peek(command: Command<'a>) -> Command<'a> {
        if command.name() == SESSION { command.words_after(4).rest() } else { command }
    }
}

impl<'a> LoggedChunk<'a> {
    fn decode(head: ChunkHead, command: Command<'a>) -> Option<LoggedChunk<'a>> {
        let mut words = command.words_after(2);
        let [replies, subsequent] = words.words().ok()?;
        let mut local_replies = Vec::new();
        for [position, reply] in Command::decode(replies).words().groups()? {
            let position = u64::from_le_bytes(position.try_into().ok()?) as usize;
            local_replies
                .push(LocalReply { position, reply: Reply::Encoded(reply.to_vec().into()) });
        }
        let subsequent = Command::decode(subsequent).words();
        Some(LoggedChunk { head, first: words.rest(), local_replies, subsequent })
    }
}

impl SessionAction {
    pub fn command(self) -> CommandBuf {
        match self {
            // Pad with two empty arguments, so that the write starts at the same argument index as
            // a chunk's first command.
            SessionAction::Postponable(_) | SessionAction::PutBack(..) => {
                self.command_with(&[b"", b""])
            }
            _ => self.command_with(&[]),
        }
    }

    fn command_with(self, words: &[&[u8]]) -> CommandBuf {
        let mut action = Vec::with_capacity(ChunkHead::OVERHEAD_BYTES);
        self.serialize(&mut action).expect("serializing integers cannot fail");
        let words_bytes: usize = words.iter().map(|word| word.len()).sum();
        let mut command = CommandBuf::default();
        command.reserve(ChunkHead::OVERHEAD_BYTES + words_bytes);
        for word in [SESSION, &action].iter().chain(words) {
            command.push(word);
        }
        command
    }
}

impl ChunkHead {
    /// The maximum encoding overhead of a chunk in bytes, on top of its commands and replies.
    /// [`ChunkKind::Behind`], which has only one short command, takes 8 bytes more.
    pub const OVERHEAD_BYTES: usize = 66;

    /// Returns the log command arguments that precede the chunk's first command. Each argument in
    /// `subsequent` is an encoded command.
    pub fn command(
        self,
        local_replies: &[LocalReply],
        protocol: Protocol,
        subsequent: &[u8],
    ) -> CommandBuf {
        let mut replies = Vec::new();
        for LocalReply { position, reply } in local_replies {
            put_word(&mut replies, &(*position as u64).to_le_bytes());
            put_word(&mut replies, &reply.to_bytes(protocol));
        }
        SessionAction::Chunk(self).command_with(&[&replies, subsequent])
    }
}
