//! The commands of a log entry, decoded. Nodes write some of them by themselves. These have names that no
//! command of a client has.
//!
//! The words of a command for the sessions of gateways are `SESSION` and a [`SessionAction`]. A chunk has
//! more: one word with the replies that its transaction has got without the store, one word with its further
//! commands, and then the words of its first command.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::commands::{Answered, SubscriberUpdate};
use crate::resp::gateway::{ChunkId, SessionId};
use crate::resp::{Args, Command, CommandBuf, Protocol, Reply, put_word};
use crate::state::{Part, UsersRequest};

pub(super) const SESSION: &[u8] = b"SESSION";

pub enum LogCommand<'a> {
    /// A write or a transaction of a client without a gateway.
    Write(Command<'a>),
    /// See [`SessionAction::Postponable`].
    Postponable(Command<'a>, Option<DryRun>),
    /// The leader has removed the words of this command, because disks are full.
    Refused,
    /// A [`Part::command`].
    Part(Command<'a>),
    /// A [`UsersRequest::command`].
    Users(Command<'a>),
    /// A [`SubscriberUpdate`].
    Subscribers(Command<'a>),
    OpenSession(SessionId),
    Chunk(LoggedChunk<'a>),
    /// A chunk whose words are incomplete. No node writes this.
    BrokenChunk,
    Settle(ChunkId),
    ClearSessions,
}

/// A write of a gateway's client, with the commands behind it.
pub struct LoggedChunk<'a> {
    pub head: ChunkHead,
    pub(super) first: Command<'a>,
    pub(super) answered: Vec<Answered>,
    /// Each word is the encoded command of a [`Block`](crate::commands::Block).
    pub(super) further: Args<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SessionAction {
    Open(SessionId),
    Chunk(ChunkHead),
    Settle(ChunkId),
    /// Removes all sessions. It stands in place of a request that an operator has skipped.
    Clear,
    /// The write of a direct client follows, and no later write of this client is in the log. So the store
    /// may postpone it. Nodes write this since store version 3.
    Postponable(Option<DryRun>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ChunkHead {
    pub id: ChunkId,
    pub kind: ChunkKind,
    /// Whether the replies are empty, because of `CLIENT REPLY`.
    pub is_muted: bool,
}

/// How the store treats the first command of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ChunkKind {
    /// Since store version 2, the command is postponed if it needs many steps.
    Untried,
    /// An attempt of a blocking command. After a null reply, the next attempt has the same number.
    MaySleep,
    /// The command has ended on a copy of the store, so it gets more steps. It needs store version 2.
    Tried(DryRun),
    /// Like a further command, so the chunk may end before it. It needs store version 3.
    Blocks,
}

/// How a write has run on a copy of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct DryRun {
    /// Other writes may have made it endless since then. So it is postponed again after twice these steps.
    pub steps: u64,
    /// With new random numbers for each attempt, the short branches of a script would win too often.
    pub seed: u64,
}

impl<'a> LogCommand<'a> {
    /// Accepts any bytes, so that all nodes treat even a wrong command alike.
    #[inline]
    pub fn decode(command: Command<'a>) -> LogCommand<'a> {
        match command.name() {
            _ if command.is_empty() => LogCommand::Refused,
            Part::NAME => LogCommand::Part(command),
            UsersRequest::NAME => LogCommand::Users(command),
            SubscriberUpdate::NAME => LogCommand::Subscribers(command),
            SESSION => match command.words().nth(1).and_then(|it| borsh::from_slice(it).ok()) {
                Some(SessionAction::Open(session)) => LogCommand::OpenSession(session),
                Some(SessionAction::Chunk(head)) => LoggedChunk::decode(head, command)
                    .map_or(LogCommand::BrokenChunk, LogCommand::Chunk),
                Some(SessionAction::Settle(chunk)) => LogCommand::Settle(chunk),
                Some(SessionAction::Clear) => LogCommand::ClearSessions,
                Some(SessionAction::Postponable(dry_run)) => {
                    LogCommand::Postponable(LogCommand::peek(command), dry_run)
                }
                None => LogCommand::Write(command),
            },
            _ => LogCommand::Write(command),
        }
    }

    /// Returns the first command of a chunk, or any other command itself. It is quicker than
    /// [`LogCommand::decode`], and is meant for [`Store::prefetch`](crate::Store::prefetch).
    pub fn peek(command: Command<'a>) -> Command<'a> {
        if command.name() == SESSION { command.words_after(4).rest() } else { command }
    }
}

impl<'a> LoggedChunk<'a> {
    fn decode(head: ChunkHead, command: Command<'a>) -> Option<LoggedChunk<'a>> {
        let mut words = command.words_after(2);
        let [replies, further] = words.words().ok()?;
        let mut answered = Vec::new();
        for [position, reply] in Command::decode(replies).words().groups()? {
            let position = u64::from_le_bytes(position.try_into().ok()?) as usize;
            answered.push(Answered { position, reply: Reply::Encoded(reply.to_vec().into()) });
        }
        let further = Command::decode(further).words();
        Some(LoggedChunk { head, first: words.rest(), answered, further })
    }
}

impl SessionAction {
    pub fn command(self) -> CommandBuf {
        match self {
            // The write begins at the same word as in a chunk.
            SessionAction::Postponable(_) => self.command_with(&[b"", b""]),
            _ => self.command_with(&[]),
        }
    }

    fn command_with(self, words: &[&[u8]]) -> CommandBuf {
        let mut action = Vec::with_capacity(ChunkHead::OVERHEAD_BYTES);
        self.serialize(&mut action).expect("these are only numbers");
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
    /// The most bytes that a chunk adds to its commands and replies.
    pub const OVERHEAD_BYTES: usize = 66;

    /// Returns the words before the first command. Each word of `further` is an encoded command.
    pub fn command(self, answered: &[Answered], protocol: Protocol, further: &[u8]) -> CommandBuf {
        let mut replies = Vec::new();
        for Answered { position, reply } in answered {
            put_word(&mut replies, &(*position as u64).to_le_bytes());
            put_word(&mut replies, &reply.to_bytes(protocol));
        }
        SessionAction::Chunk(self).command_with(&[&replies, further])
    }
}
