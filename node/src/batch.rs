//! A batch: the commands that one node has collected from its clients, in the order in which they
//! are applied. The leader puts batches into log entries (`entry.rs`).
//!
//! Layout, with little-endian numbers: the name as node u32, start u64, nonce u64 and number u64;
//! the length of all commands u32. Each command begins with a u32 that holds its length and the bit
//! [`MAY_GROW`]. Then each argument has its length u32 and its bytes. A command without arguments
//! stands for a command that the leader has refused, because disks are full.

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::{Buf, BufMut, Bytes};

use crate::order::BatchName;
use crate::resp::Argv;

/// A batch of this size takes no more requests.
pub const BATCH_BYTES_MAX: usize = 1 << 20;
const HEADER_LEN: usize = 4 + 3 * 8 + 4;
/// Marks a command that could add data. When a disk is full, the leader and the followers all use
/// this mark. Otherwise the leader could propose an entry that is never accepted.
const MAY_GROW: u32 = 1 << 31;

#[derive(Debug)]
pub struct BatchBuilder {
    bytes: Vec<u8>,
}

impl Default for BatchBuilder {
    fn default() -> Self {
        let mut bytes = Vec::with_capacity(1024);
        bytes.resize(HEADER_LEN, 0);
        BatchBuilder { bytes }
    }
}

impl BatchBuilder {
    pub fn push(&mut self, argv: &[impl AsRef<[u8]>], may_grow: bool) {
        self.begin_command(encoded_len(argv), may_grow);
        put_arguments(&mut self.bytes, argv);
    }

    /// Adds a command whose arguments were written by [`put_arguments`], in one or more parts.
    pub fn push_encoded(&mut self, parts: &[&[u8]], may_grow: bool) {
        self.begin_command(parts.iter().map(|part| part.len()).sum(), may_grow);
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
    }

    fn begin_command(&mut self, len_bytes: usize, may_grow: bool) {
        self.bytes.reserve(size_of::<u32>() + len_bytes);
        self.bytes.put_u32_le(length(len_bytes) | if may_grow { MAY_GROW } else { 0 });
    }

    pub fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub fn finish(mut self, name: BatchName) -> Batch {
        let commands_bytes = length(self.bytes.len() - HEADER_LEN);
        let header = &mut &mut self.bytes[..HEADER_LEN];
        (name, commands_bytes).serialize(header).expect("the header has this length");
        Batch { name, bytes: self.bytes.into() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    pub name: BatchName,
    /// The encoded batch, with its header.
    pub bytes: Bytes,
}

impl Batch {
    /// Removes the first batch from `input`. Returns `None` if there is no complete one.
    pub fn take(input: &mut Bytes) -> Option<Batch> {
        let (name, commands_bytes) = <(BatchName, u32)>::deserialize(&mut &input[..]).ok()?;
        let len_bytes = HEADER_LEN + commands_bytes as usize;
        let bytes = (len_bytes <= input.len()).then(|| input.split_to(len_bytes))?;
        Some(Batch { name, bytes })
    }

    /// Returns the encoded arguments of each command, and whether it could add data. Ends at an
    /// incomplete command, so that all nodes treat even a wrong batch alike.
    fn encoded_commands(&self) -> impl Iterator<Item = (&[u8], bool)> {
        let mut rest = &self.bytes[HEADER_LEN..];
        std::iter::from_fn(move || {
            let header = rest.try_get_u32_le().ok()?;
            Some((rest.split_off(..(header & !MAY_GROW) as usize)?, header & MAY_GROW != 0))
        })
    }

    pub fn commands(&self) -> impl Iterator<Item = Argv<'_>> {
        self.encoded_commands().map(|(encoded, _)| arguments(encoded).collect())
    }

    pub fn may_grow(&self) -> bool {
        self.encoded_commands().any(|(_, may_grow)| may_grow)
    }

    /// Returns this batch with all commands refused that could add data.
    pub fn without_growth(self) -> Batch {
        let mut builder = BatchBuilder::default();
        for (encoded, may_grow) in self.encoded_commands() {
            builder.push_encoded(&[if may_grow { &[] } else { encoded }], false);
        }
        builder.finish(self.name)
    }
}

/// Number of bytes that [`put_arguments`] writes.
pub fn encoded_len(argv: &[impl AsRef<[u8]>]) -> usize {
    argv.iter().map(|argument| size_of::<u32>() + argument.as_ref().len()).sum()
}

pub fn put_arguments(out: &mut Vec<u8>, argv: &[impl AsRef<[u8]>]) {
    for argument in argv.iter().map(AsRef::as_ref) {
        out.put_u32_le(length(argument.len()));
        out.extend_from_slice(argument);
    }
}

/// Returns the arguments that [`put_arguments`] has written. Ends at an incomplete argument.
pub fn arguments(mut encoded: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = encoded.try_get_u32_le().ok()? as usize;
        encoded.split_off(..length)
    })
}

fn length(length: usize) -> u32 {
    let length = u32::try_from(length).ok().filter(|length| *length < MAY_GROW);
    length.expect("request validation refuses commands of 2 GiB")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_commands_keep_their_places() {
        let mut builder = BatchBuilder::default();
        builder.push(&["SET", "k", "v"], true);
        builder.push(&["DEL", "k"], false);
        let batch = builder.finish(BatchName::default());
        assert!(batch.may_grow());
        let batch = batch.without_growth();
        let commands = Vec::from_iter(batch.commands().map(|argv| argv.concat()));
        assert_eq!((commands, batch.may_grow()), (vec![vec![], b"DELk".to_vec()], false));
    }
}
