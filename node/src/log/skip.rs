//! Removes individual requests that crash the nodes from the log.
//!
//! This modifies a chosen value. It is safe because no node has applied the value, and every node
//! makes the same change when it reads its journal. From then on, only the modified value is
//! replicated, so a member that joins later does not need the list of skipped requests.
//!
//! A gateway's chunk counts as a single request. The gateway must not find out that the chunk was
//! not executed, because it would resend the offending command. A skipped request therefore clears
//! all sessions, which makes the gateways disconnect the clients that had writes in flight.

use api::crash::Position;
use paxos::{Record, Value};
use store::apply::SessionAction;

use super::entry::Entry;
use super::order::BatchName;

/// Returns the log position of the command at `index` in a batch.
pub fn position(slot: u64, batch: BatchName, index: u64) -> Position {
    let BatchName { node, process, number } = batch;
    Position { slot, node: node.0.into(), start: process.start, batch: number, index }
}

/// Replaces each `skipped` request in a journal record with a command that clears all sessions.
pub fn replace_skipped(record: &mut Record, skipped: &[Position]) {
    let (Record::Accepted { slot, value, .. } | Record::Chosen { slot, value }) = record else {
        return;
    };
    if skipped.iter().any(|position| position.slot == slot.0)
        && let Value::Batch { payload, .. } = value
        && let Ok(entry) = Entry::read(payload)
    {
        let clear = SessionAction::Clear.command();
        let batches = entry.batches().map(|batch| {
            batch.with_replaced_commands(clear.as_command(), |index, _| {
                skipped.contains(&position(slot.0, batch.name, index))
            })
        });
        *payload = Entry::encode(entry.head, &Vec::from_iter(batches));
    }
}

#[cfg(test)]
mod tests {
    use paxos::{NodeId, Slot};

    use super::*;
    use crate::log::batch::BatchBuilder;

    fn name(node: u32) -> BatchName {
        BatchName { node: NodeId(node), ..BatchName::default() }
    }

    /// Returns a record whose entry holds one batch from each of two nodes.
    fn record(slot: u64, commands: [[&[&[u8]]; 2]; 2]) -> Record {
        let batches = commands.iter().zip(1..).map(|(commands, node)| {
            let mut builder = BatchBuilder::default();
            commands.iter().for_each(|words| builder.push(words, words[0] == b"INCR"));
            builder.finish(name(node))
        });
        let payload = Entry::encode(Default::default(), &Vec::from_iter(batches));
        Record::Chosen { slot: Slot(slot), value: Value::Batch { id: Default::default(), payload } }
    }

    #[test]
    fn other_requests_in_batch_and_slot_are_kept() {
        let write: &[&[u8]] = &[b"INCR", b"n"];
        let clear = SessionAction::Clear.command();
        let clear = Vec::from_iter(clear.as_command().words());
        for (slot, expected) in [(7, &clear[..]), (8, write)] {
            let mut found = record(slot, [[write; 2]; 2]);
            replace_skipped(&mut found, &[position(7, name(2), 0)]);
            assert_eq!(found, record(slot, [[write, write], [expected, write]]));
        }
    }
}
