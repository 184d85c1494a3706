//! Detects a peer whose data directory is stale, that is, replaced by an older copy. Such an
//! acceptor has forgotten promises, so a chosen value could be lost.
//!
//! A copy has the same id, incarnation and key as the original (PITFALLS 9 and 10). Every node
//! therefore records in its journal each peer's last *process* (one run of that node), along with
//! the highest promise and slot that the peer reported as durable. After the peer restarts, its
//! disk must still know the recorded process, and must still have that promise and slot.

use std::cell::Cell;

use paxos::{Ballot, Message, NodeId, Slot};
use rules::rule;

use crate::disk::identity::Process;
use crate::wire::{Hello, PeerDisk, PeerDisks, Rejection, RejectionCode};

#[derive(Debug, Default)]
pub struct DiskHistory {
    /// What is known about the peer's disk. The node id and incarnation are filled in only when
    /// writing to the journal.
    known: Cell<PeerDisk>,
    /// Whether `known` has changed since it was last written to the journal.
    is_dirty: Cell<bool>,
}

impl DiskHistory {
    /// Restores the state that this node recorded in its journal before it restarted.
    pub fn restore(&self, disk: &PeerDisk) {
        rule!(KnownDisksSurviveRestart, self.known.set(*disk));
    }

    fn set_known(&self, known: PeerDisk) {
        if self.known.replace(known) != known {
            self.is_dirty.set(true);
        }
    }

    pub(super) fn is_dirty(&self) -> bool {
        self.is_dirty.get()
    }

    /// Records the promise or log entry that the peer must have fsynced before sending this
    /// message. Only `Promise` and `Accepted` prove that: for other messages, the peer may have the
    /// entry only in a snapshot file. Leaders and learners send neither, so each node also reports
    /// its promise and last slot periodically: see [`DiskHistory::record_durable`].
    pub fn record_message(&self, message: &Message) {
        match message {
            Message::Promise { ballot, .. } => self.record_durable(*ballot, Slot::ZERO),
            Message::Accepted { ballot, slot, .. } => self.record_durable(*ballot, *slot),
            _ => {}
        }
    }

    /// Records the promise and last slot that the peer reported as durable.
    pub fn record_durable(&self, promised: Ballot, last_slot: Slot) {
        let known = self.known.get();
        let (promised, last_slot) = (known.promised.max(promised), known.last_slot.max(last_slot));
        self.set_known(PeerDisk { promised, last_slot, ..known });
    }

    /// Returns an error if the sender of `hello` is running on a stale copy of this disk.
    pub fn check(&self, hello: &Hello, at: &str) -> Result<(), Rejection> {
        let (id, known) = (hello.id, self.known.get());
        // A `Hello` always carries the promise and slot from the peer's startup. If the peer has
        // not restarted since it was accepted, these may be outdated, so do not check them again.
        if hello.process == known.process {
            return Ok(());
        }
        check_successor(hello, known, at)?;
        let PeerDisk { promised, last_slot, .. } = known;
        if hello.promised < promised || hello.last_slot < last_slot {
            let text = format!(
                "{id} at {at} has a promise for ballot {} and entries up to slot {}, but \
                 previously reported ballot {promised} and slot {last_slot}: its data directory is \
                 stale, so it must not vote",
                hello.promised, hello.last_slot
            );
            return Err(Rejection::new(RejectionCode::StaleDisk, text));
        }
        Ok(())
    }

    /// Records the sender of `hello` as the latest process that ran on the peer's disk. Call this
    /// only once the sender has been accepted and sends more than handshakes. Until then, another
    /// node may still reject its disk as stale. The operator may then restore the correct data
    /// directory, which has no record of this process and would be rejected here.
    pub fn record_process(&self, hello: &Hello) {
        self.set_known(PeerDisk {
            starts: hello.starts,
            process: hello.process,
            ..self.known.get()
        });
    }
}

/// Returns the peer disk records that the caller must write to the journal, and marks them as
/// written.
pub fn for_journal<'a>(disks: impl Iterator<Item = ((NodeId, u64), &'a DiskHistory)>) -> PeerDisks {
    let mut peer_disks = PeerDisks::default();
    for ((node, incarnation), disk) in disks {
        let known = PeerDisk { node, incarnation, ..disk.known.get() };
        peer_disks.all.push(known);
        peer_disks.changed.extend(disk.is_dirty.take().then_some(known));
    }
    peer_disks
}

/// Verifies that `hello` comes from a later run of the node than `seen`, and from the same data
/// directory.
fn check_successor(hello: &Hello, seen: PeerDisk, at: &str) -> Result<(), Rejection> {
    let process =
        Process { starts: hello.starts, nonce: hello.process, previous: hello.previous_processes };
    let id = hello.id;
    if process.starts < seen.starts {
        let text = format!(
            "the disk of {id} at {at} has counted {} starts, but previously had counted {}: its \
             data directory is stale and has forgotten promises",
            process.starts, seen.starts
        );
        return Err(Rejection::new(RejectionCode::StaleDisk, text));
    }
    let ancestor = process.ancestor(seen.starts).filter(|_| seen.starts > 0);
    if ancestor.is_some_and(|ancestor| ancestor != seen.process) {
        let text = format!(
            "the data directory of {id} was copied: process {:016x} at {at} has no record of the \
             earlier process {:016x} (start {} of {id})",
            process.nonce, seen.process, seen.starts
        );
        return Err(Rejection::new(RejectionCode::StaleDisk, text));
    }
    Ok(())
}
