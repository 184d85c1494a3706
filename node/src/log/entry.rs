//! A log entry is the payload of a slot: a [`Head`] written by the leader, followed by batches from
//! one or more nodes (`batch.rs`). An entry without batches only advances time and is called a
//! *time mark*. The `paxos` crate treats the payload as opaque bytes.
//!
//! The head starts with a version (u8). Its fields are encoded as described in `wire.rs`.

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::{BufMut, Bytes};
use paxos::{Ballot, Value};

use crate::log::batch::Batch;
use crate::wire::{Versions, WireError};
use store::Limits;

const VERSION: u8 = 8;
pub const HEAD_LEN: usize = 1 + 16 + 7 * 8;

/// The inputs that must be identical on all nodes when they apply an entry's commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct Head {
    /// The ballot of the leader that created the entry. It does not change if a later leader
    /// re-proposes the entry.
    pub ballot: Ballot,
    /// The log time (`log/time.rs`).
    pub stamp_ms: u64,
    /// Wall time minus log time.
    pub wall_offset_ms: i64,
    /// Random seed for commands that need random numbers.
    pub seed: u64,
    pub limits: Limits,
}

impl Head {
    /// The leader's wall time, in milliseconds since the Unix epoch.
    pub fn wall_time_ms(&self) -> u64 {
        self.stamp_ms.saturating_add_signed(self.wall_offset_ms)
    }
}

#[derive(Clone, Debug)]
pub struct Entry {
    pub head: Head,
    batches: Bytes,
}

impl Entry {
    pub fn read(payload: &Bytes) -> Result<Entry, WireError> {
        let rest = &mut &payload[..];
        Versions::only(VERSION).check("log entry", u8::deserialize(rest)?)?;
        Ok(Entry { head: Head::deserialize(rest)?, batches: payload.slice(HEAD_LEN..) })
    }

    /// Encodes an entry with these batches as a slot payload.
    pub fn encode(head: Head, batches: &[Batch]) -> Bytes {
        // The payload stays in the log for a long time, so allocate exactly its size.
        let batches_bytes: usize = batches.iter().map(|batch| batch.bytes.len()).sum();
        let mut out = Vec::with_capacity(HEAD_LEN + batches_bytes);
        (VERSION, head).serialize(&mut out).expect("writing to a Vec cannot fail");
        batches.iter().for_each(|batch| out.put_slice(&batch.bytes));
        out.into()
    }

    pub fn batches(&self) -> impl Iterator<Item = Batch> + use<> {
        let mut rest = self.batches.clone();
        std::iter::from_fn(move || Batch::take(&mut rest))
    }
}

/// Whether applying this value could grow the data set. Also true for an invalid payload.
pub fn may_grow(value: &Value) -> bool {
    let Value::Batch { payload, .. } = value else { return false };
    let Ok(entry) = Entry::read(payload) else { return true };
    entry.batches().any(|batch| batch.may_grow())
}

#[cfg(test)]
mod tests {
    use paxos::NodeId;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::log::batch::BatchBuilder;
    use crate::log::order::{BatchName, ProcessId};

    proptest! {
        #[test]
        fn entry_round_trips(
            batches in vec(vec(vec(vec(any::<u8>(), 0..20), 1..5), 0..8), 0..4),
            numbers: [u64; 8], configuration: u32, node: u32, steps_max: u64, working_bytes: u64,
        ) {
            let [round, stamp_ms, wall_offset_ms, seed, data_bytes_max, value_bytes_max, start, nonce] =
                numbers;
            let (node, process) = (NodeId(node), ProcessId { start, nonce });
            let limits = Limits { data_bytes_max, value_bytes_max, steps_max, working_bytes };
            let ballot = Ballot { configuration, round, node };
            let head = Head { ballot, stamp_ms, wall_offset_ms: wall_offset_ms as i64, seed, limits };
            let built = batches.iter().zip(0..).map(|(commands, number)| {
                let mut builder = BatchBuilder::default();
                commands.iter().for_each(|argv| builder.push(argv, false));
                builder.finish(BatchName { node, process, number })
            });
            let entry = Entry::read(&Entry::encode(head, &Vec::from_iter(built))).expect("an encoded entry decodes");
            prop_assert_eq!(entry.head, head);
            prop_assert_eq!(entry.batches().count(), batches.len());
            for ((batch, expected), number) in entry.batches().zip(&batches).zip(0..) {
                prop_assert_eq!(batch.name, BatchName { node, process, number });
                let commands = Vec::from_iter(batch.commands().map(|it| Vec::from_iter(it.command.words())));
                prop_assert_eq!(&commands, expected);
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic(rest in vec(0..4_u8, 0..300)) {
            let payload = [&[VERSION], &rest[..]].concat().into();
            may_grow(&Value::Batch { id: Default::default(), payload });
        }
    }
}
