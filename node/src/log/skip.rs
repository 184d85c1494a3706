//! Removes single requests from the log, because they crash the nodes.
//!
//! This changes a chosen value. It is safe, because no node has applied the value, and all nodes change
//! their copies alike when they read their journals. From then on, only the changed value travels
//! between nodes. So a member that joins later needs no list of these requests.
//!
//! A whole chunk of a gateway is one request. Its gateway must not learn that it was not executed, because
//! it would send the harmful command again. So a skipped request removes all sessions. The gateways then
//! close the clients whose writes were in flight.

use api::crash::Position;
use paxos::{Record, Value};
use store::apply::SessionAction;

use super::entry::Entry;
use super::order::BatchName;

/// Returns the position of the command with this `index` in a batch.
pub fn position(slot: u64, batch: BatchName, index: u64) -> Position {
    let BatchName { node, process, number } = batch;
    Position { slot, node: node.0.into(), start: process.start, batch: number, index }
}

/// Replaces the `skipped` requests in a record of the journal.
pub fn leave_out(record: &mut Record, skipped: &[Position]) {
    let (Record::Accepted { slot, value, .. } | Record::Chosen { slot, value }) = record else {
        return;
    };
    if skipped.iter().any(|position| position.slot == slot.0)
        && let Value::Batch { payload, .. } = value
        && let Ok(entry) = Entry::read(payload)
    {
        let clear = SessionAction::Clear.command();
        let batches = entry.batches().map(|batch| {
            batch.replacing(clear.as_command(), |index, _| {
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

    /// Returns an entry with one batch of each of two nodes.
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
    fn other_requests_of_the_batch_and_of_the_slot_stay() {
        let write: &[&[u8]] = &[b"INCR", b"n"];
        let clear = SessionAction::Clear.command();
        let clear = Vec::from_iter(clear.as_command().words());
        for (slot, expected) in [(7, &clear[..]), (8, write)] {
            let mut found = record(slot, [[write; 2]; 2]);
            leave_out(&mut found, &[position(7, name(2), 0)]);
            assert_eq!(found, record(slot, [[write, write], [expected, write]]));
        }
    }
}
