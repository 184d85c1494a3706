//! A batch holds the commands that one node collected from its clients, in the order in which they
//! are applied. The leader packs batches into log entries (`entry.rs`).
//!
//! Layout (little-endian): the batch name (node u32, start u64, nonce u64, number u64), then the
//! total length of the commands (u32). Each command starts with a u32 that holds its length and the
//! [`MAY_GROW`] bit, followed by its [`Mode`] (u8 and u32). Each argument is a length (u32)
//! followed by its bytes. [`store::apply::LogCommand`] defines what the arguments mean.

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::{Buf, BufMut, Bytes};

use crate::log::order::BatchName;
use store::resp::{Command, CommandBuf, Protocol};
use store::{Sender, UserId};

/// A batch is full at this size.
pub const BATCH_BYTES_MAX: usize = 1 << 20;
/// This many small batches count as one toward `window_batches`. A burst of writes arrives in
/// several pieces, and a piece that finds the window full has to wait for a second round.
pub const SMALL_BATCHES_PER_BATCH: u64 = 4;
const HEADER_LEN: usize = 4 + 3 * 8 + 4;
/// Flags a command that could grow the data set. When a disk is full, the leader and the followers
/// all use this flag to decide which commands to reject. If they disagreed, the leader could
/// propose an entry that is never accepted.
const MAY_GROW: u32 = 1 << 31;

/// A connection's settings at the time it sent a request. A later `SELECT` or `AUTH` does not
/// affect them. The RESP version is written to the log too, because every node computes the replies
/// to a gateway's commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mode {
    pub db: u8,
    pub protocol: Protocol,
    pub user_id: UserId,
}

impl Mode {
    const RESP3: u8 = 1 << 7;
    const LEN: usize = 1 + 4;

    pub fn sender(self) -> Sender {
        Sender { user_id: self.user_id, db: self.db }
    }

    fn put(self, bytes: &mut Vec<u8>) {
        bytes.put_u8(self.db | if self.protocol == Protocol::Resp3 { Mode::RESP3 } else { 0 });
        bytes.put_u32_le(self.user_id.0);
    }

    fn take(bytes: &mut &[u8]) -> Option<Mode> {
        let byte = bytes.try_get_u8().ok()?;
        let user_id = UserId(bytes.try_get_u32_le().ok()?);
        let protocol = if byte & Mode::RESP3 == 0 { Protocol::Resp2 } else { Protocol::Resp3 };
        Some(Mode { db: (byte & !Mode::RESP3) % store::DATABASES, protocol, user_id })
    }
}

#[derive(Clone, Copy, Debug)]
pub struct BatchedCommand<'a> {
    pub mode: Mode,
    pub command: Command<'a>,
}

#[derive(Debug)]
pub struct BatchBuilder {
    bytes: Vec<u8>,
    /// Where the arguments of the last command start in `bytes`.
    last_start: usize,
}

impl Default for BatchBuilder {
    fn default() -> Self {
        BatchBuilder::with_capacity(1024)
    }
}

impl BatchBuilder {
    pub fn with_capacity(capacity_bytes: usize) -> BatchBuilder {
        let mut bytes = Vec::with_capacity(capacity_bytes);
        bytes.resize(HEADER_LEN, 0);
        BatchBuilder { bytes, last_start: HEADER_LEN }
    }

    /// For tests and tools: adds a command for database 0.
    pub fn push(&mut self, words: &[impl AsRef<[u8]>], may_grow: bool) {
        let command = CommandBuf::of(words);
        self.push_encoded(Mode::default(), &[command.as_command().encoded()], may_grow);
    }

    /// Adds a command whose [encoding](Command::encoded) is the concatenation of `parts`.
    pub fn push_encoded(&mut self, mode: Mode, parts: &[&[u8]], may_grow: bool) {
        let len_bytes = parts.iter().map(|part| part.len()).sum();
        self.bytes.reserve(size_of::<u32>() + Mode::LEN + len_bytes);
        self.bytes.put_u32_le(checked_length(len_bytes) | if may_grow { MAY_GROW } else { 0 });
        mode.put(&mut self.bytes);
        self.last_start = self.bytes.len();
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
    }

    pub fn last_command(&self) -> Command<'_> {
        Command::decode(&self.bytes[self.last_start..])
    }

    pub fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub fn finish(mut self, name: BatchName) -> Batch {
        let commands_bytes = checked_length(self.bytes.len() - HEADER_LEN);
        let header = &mut &mut self.bytes[..HEADER_LEN];
        (name, commands_bytes).serialize(header).expect("the header fits in HEADER_LEN");
        Batch { name, bytes: self.bytes.into() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    pub name: BatchName,
    /// The encoded batch, including its header.
    pub bytes: Bytes,
}

impl Batch {
    /// Splits the first batch off `input`. Returns `None` if `input` does not hold a complete
    /// batch.
    pub fn take(input: &mut Bytes) -> Option<Batch> {
        let (name, commands_bytes) = <(BatchName, u32)>::deserialize(&mut &input[..]).ok()?;
        let len_bytes = HEADER_LEN + commands_bytes as usize;
        let bytes = (len_bytes <= input.len()).then(|| input.split_to(len_bytes))?;
        Some(Batch { name, bytes })
    }

    /// Returns each command's encoded arguments and whether it could grow the data set. Stops at a
    /// truncated command, so that all nodes handle even a malformed batch identically.
    fn encoded_commands(&self) -> impl Iterator<Item = (Mode, &[u8], bool)> {
        let mut rest = &self.bytes[HEADER_LEN..];
        std::iter::from_fn(move || {
            let header = rest.try_get_u32_le().ok()?;
            let mode = Mode::take(&mut rest)?;
            Some((mode, rest.split_off(..(header & !MAY_GROW) as usize)?, header & MAY_GROW != 0))
        })
    }

    pub fn commands(&self) -> impl Iterator<Item = BatchedCommand<'_>> {
        self.encoded_commands()
            .map(|(mode, encoded, _)| BatchedCommand { mode, command: Command::decode(encoded) })
    }

    pub fn may_grow(&self) -> bool {
        self.encoded_commands().any(|(.., may_grow)| may_grow)
    }

    /// Returns a copy of this batch in which every command that could grow the data set is
    /// rejected.
    pub fn without_growth(self) -> Batch {
        self.with_replaced_commands(Command::default(), |_, may_grow| may_grow)
    }

    /// Returns a copy of this batch with some commands replaced by `substitute`. `is_replaced`
    /// receives each command's index and whether it could grow the data set.
    pub fn with_replaced_commands(
        &self,
        substitute: Command<'_>,
        is_replaced: impl Fn(u64, bool) -> bool,
    ) -> Batch {
        let mut builder = BatchBuilder::default();
        for ((mode, encoded, may_grow), index) in self.encoded_commands().zip(0..) {
            match is_replaced(index, may_grow) {
                true => builder.push_encoded(mode, &[substitute.encoded()], false),
                false => builder.push_encoded(mode, &[encoded], may_grow),
            }
        }
        builder.finish(self.name)
    }
}

fn checked_length(length: usize) -> u32 {
    let length = u32::try_from(length).ok().filter(|length| *length < MAY_GROW);
    length.expect("request validation rejects commands of 2 GiB or more")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_commands_keep_their_positions() {
        let mut builder = BatchBuilder::default();
        builder.push(&["SET", "k", "v"], true);
        builder.push(&["DEL", "k"], false);
        let batch = builder.finish(BatchName::default());
        assert!(batch.may_grow());
        let batch = batch.without_growth();
        let commands =
            Vec::from_iter(batch.commands().map(|it| Vec::from_iter(it.command.words()).concat()));
        assert_eq!((commands, batch.may_grow()), (vec![vec![], b"DELk".to_vec()], false));
    }
}
