//! The log command for the sessions of gateways (`resp::gateway`).
//!
//! Its words are [`NAME`] and a [`SessionAction`]. A chunk has more: one word with the replies that its
//! transaction has got without the store, one word with its further commands, and then the words of its
//! first command.

use borsh::{BorshDeserialize, BorshSerialize};
use store::commands::Answered;
use store::resp::gateway::{ChunkId, SessionId};
use store::resp::{Command, CommandBuf, Protocol, Reply, put_word};

/// No command of a client has this name.
pub const NAME: &[u8] = b"SESSION";
/// The most bytes that a chunk adds to its commands and replies.
pub const OVERHEAD_BYTES: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SessionAction {
    Open(SessionId),
    Chunk(ChunkHead),
    Settle(ChunkId),
    /// Removes all sessions (`skip.rs`).
    Clear,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ChunkHead {
    pub id: ChunkId,
    /// Whether the chunk is an attempt of a blocking command. After a null reply, the next attempt has
    /// the same number.
    pub may_sleep: bool,
    /// Whether the replies are empty, because of `CLIENT REPLY`.
    pub is_muted: bool,
}

/// The words of a chunk behind its head.
pub struct ChunkBody<'a> {
    pub first: Command<'a>,
    pub answered: Vec<Answered>,
    further: &'a [u8],
}

impl SessionAction {
    pub fn command(self) -> CommandBuf {
        self.command_with(&[])
    }

    fn command_with(self, words: &[&[u8]]) -> CommandBuf {
        let mut action = Vec::with_capacity(OVERHEAD_BYTES);
        self.serialize(&mut action).expect("these are only numbers");
        let mut command = CommandBuf::default();
        command.reserve(OVERHEAD_BYTES + words.iter().map(|word| word.len()).sum::<usize>());
        for word in [NAME, &action].iter().chain(words) {
            command.push(word);
        }
        command
    }

    /// Returns `None` for any other log command.
    pub fn read(command: Command<'_>) -> Option<SessionAction> {
        if command.name() != NAME {
            return None;
        }
        borsh::from_slice(command.words().nth(1)?).ok()
    }
}

impl ChunkHead {
    /// Returns the words before the first command.
    pub fn command(self, answered: &[Answered], protocol: Protocol, further: &[u8]) -> CommandBuf {
        let mut replies = Vec::new();
        for Answered { position, reply } in answered {
            put_word(&mut replies, &(*position as u64).to_le_bytes());
            put_word(&mut replies, &reply.to_bytes(protocol));
        }
        SessionAction::Chunk(self).command_with(&[&replies, further])
    }
}

impl<'a> ChunkBody<'a> {
    pub fn read(command: Command<'a>) -> Option<ChunkBody<'a>> {
        let mut words = command.words_after(2);
        let [replies, further] = words.words().ok()?;
        let mut answered = Vec::new();
        for [position, reply] in Command::decode(replies).words().groups()? {
            let position = u64::from_le_bytes(position.try_into().ok()?) as usize;
            answered.push(Answered { position, reply: Reply::Encoded(reply.to_vec().into()) });
        }
        Some(ChunkBody { first: words.rest(), answered, further })
    }

    pub fn further(&self) -> impl Iterator<Item = Command<'a>> + use<'a> {
        further_commands(self.further)
    }
}

/// Returns the first command of a chunk, or any other log command itself.
pub fn first_command(command: Command<'_>) -> Command<'_> {
    if command.name() == NAME { command.words_after(4).rest() } else { command }
}

/// Reads the commands that `Chunk::push` has written.
pub fn further_commands(further: &[u8]) -> impl Iterator<Item = Command<'_>> {
    Command::decode(further).words().map(Command::decode)
}
