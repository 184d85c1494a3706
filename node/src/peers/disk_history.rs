//! Detects a peer whose data directory was replaced by an older copy. Such an acceptor has
//! forgotten promises, so a chosen value could be lost.
//!
//! A copy has the same id, incarnation and key as the original (PITFALLS 9 and 10). So every node
//! remembers in its journal the last process that ran on each peer's disk, and the highest promise
//! and slot that the peer has reported as durable. A new process must be a successor of the
//! remembered one, and still know the remembered promise and slot.

use std::cell::Cell;

use paxos::{Ballot, Message, NodeId, Slot};
use rules::rule;

use crate::disk::identity::Process;
use crate::wire::{Hello, PeerDisk, PeerDisks, Refusal, RefusalCode};

#[derive(Debug, Default)]
pub struct DiskHistory {
    /// The id and the incarnation of the disk are filled in only for the journal.
    known: Cell<PeerDisk>,
    /// Whether `known` has changed since this node has written it to its journal.
    has_news: Cell<bool>,
}

impl DiskHistory {
    /// Restores what an earlier process of this node has recorded in the journal.
    pub fn recall(&self, disk: &PeerDisk) {
        rule!(KnownDisksSurviveRestart, self.known.set(*disk));
    }

    fn note(&self, known: PeerDisk) {
        if self.known.replace(known) != known {
            self.has_news.set(true);
        }
    }

    pub(super) fn has_news(&self) -> bool {
        self.has_news.get()
    }

    /// Remembers a promise or a log entry that the peer must have synced before it sent this
    /// message. Other messages prove nothing: the peer may have an entry only in a snapshot file.
    /// Leaders and learners do not send such messages, so each node also reports its promise and
    /// last slot regularly: see [`DiskHistory::stated`].
    pub fn heard(&self, message: &Message) {
        match message {
            Message::Promise { ballot, .. } => self.stated(*ballot, Slot::ZERO),
            Message::Accepted { ballot, slot, .. } => self.stated(*ballot, *slot),
            _ => {}
        }
    }

    /// Remembers the promise and the last slot that the peer has reported as durable.
    pub fn stated(&self, promised: Ballot, last_slot: Slot) {
        let known = self.known.get();
        let (promised, last_slot) = (known.promised.max(promised), known.last_slot.max(last_slot));
        self.note(PeerDisk { promised, last_slot, ..known });
    }

    /// Returns an error if the sender of `hello` runs on an old copy of this disk.
    pub fn check(&self, hello: &Hello, at: &str) -> Result<(), Refusal> {
        let (id, known) = (hello.id, self.known.get());
        // The `Hello` of a process always has the promise and the slot from its start.
        if hello.process == known.process {
            return Ok(());
        }
        check_successor(hello, known, at)?;
        let PeerDisk { promised, last_slot, .. } = known;
        if hello.promised < promised || hello.last_slot < last_slot {
            let text = format!(
                "{id} at {at} has a promise for ballot {} and entries up to slot {}, but earlier \
                 it reported ballot {promised} and slot {last_slot}: this is an older copy of its \
                 data directory, which must not vote",
                hello.promised, hello.last_slot
            );
            return Err(Refusal::new(RefusalCode::OlderCopy, text));
        }
        Ok(())
    }

    /// Remembers the sender of `hello`, which was accepted, as the last process on this disk. Call this
    /// only when it sends more than handshakes. Until then another witness may fence it, and the
    /// operator may put the right folder back, which does not know this process.
    pub fn met(&self, hello: &Hello) {
        self.note(PeerDisk { starts: hello.starts, process: hello.process, ..self.known.get() });
    }
}

/// Returns the peers' reports that the caller must write to the journal, and marks them as written.
pub fn for_journal<'a>(disks: impl Iterator<Item = ((NodeId, u64), &'a DiskHistory)>) -> PeerDisks {
    let mut found = PeerDisks::default();
    for ((node, incarnation), disk) in disks {
        let known = PeerDisk { node, incarnation, ..disk.known.get() };
        found.all.push(known);
        found.news.extend(disk.has_news.take().then_some(known));
    }
    found
}

/// Checks that `hello` comes from a later process than `seen`, on the same data directory.
fn check_successor(hello: &Hello, seen: PeerDisk, at: &str) -> Result<(), Refusal> {
    let process = Process { starts: hello.starts, nonce: hello.process, former: hello.former };
    let id = hello.id;
    if process.starts < seen.starts {
        let text = format!(
            "the disk of {id} at {at} has counted {} starts, but earlier it had counted {}: this \
             is an older copy of its data directory, which has forgotten promises",
            process.starts, seen.starts
        );
        return Err(Refusal::new(RefusalCode::OlderCopy, text));
    }
    let ancestor = process.ancestor(seen.starts).filter(|_| seen.starts > 0);
    if ancestor.is_some_and(|ancestor| ancestor != seen.process) {
        let text = format!(
            "the data directory of {id} was copied: process {:016x} at {at} does not know the \
             earlier process {:016x} (start {} of {id})",
            process.nonce, seen.process, seen.starts
        );
        return Err(Refusal::new(RefusalCode::OlderCopy, text));
    }
    Ok(())
}
