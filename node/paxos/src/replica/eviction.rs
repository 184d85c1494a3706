//! Log eviction: keeps only the tail of the log in memory. Older entries are *evicted*, and exist
//! only in the journal.
//!
//! The acceptor treats an evicted slot like a trimmed one and replies with `Behind`. The value is
//! still available without a snapshot, however: the event loop reads it from the journal for a peer
//! that is missing it, or for this node's own store after a restart.

use super::Replica;
use crate::ballot::Slot;
use crate::evicted::Evicted;
use crate::message::Value;
use crate::output::{JournalRead, Output};
use crate::settings::Now;

impl Replica {
    /// Evicts the oldest applied entries (those below `applied_below`) from memory, until at most
    /// `tail_bytes` of applied entries remain. Call this regularly, because entries that are still
    /// waiting for an fsync are evicted only by a later call.
    pub fn evict(&mut self, applied_below: Slot, tail_bytes: u64, output: &mut Output) {
        let applied_below = applied_below.min(self.learner.first_unchosen);
        let tail_start = self.acceptor.start_of_tail(applied_below, tail_bytes);
        // Journal the fact that these slots are chosen. Otherwise a restart would have to reload
        // their entries into memory.
        if tail_start > self.journal.chosen_below {
            self.record_chosen(output);
        }
        // Evict only entries whose journal records are durable. Before the fsync, a journal read
        // could return an older, unchosen value for the slot.
        let (position, evictable_below) = self.journal.evictable;
        if !self.journal.is_synced(position) {
            return;
        }
        self.journal.evictable = (self.journal.written, self.journal.chosen_below);
        let below = tail_start.min(evictable_below);
        if below > Slot::FIRST {
            let bytes_before = self.log_memory_bytes();
            self.acceptor.trim(below);
            self.evicted.extend(below, bytes_before - self.log_memory_bytes());
        }
    }

    /// Returns the evicted slots that this node's own store needs next, if any.
    pub fn own_journal_read(&self) -> Option<JournalRead> {
        let (first, evicted) = (self.learner.first_unchosen, self.evicted.slots());
        let read = self.journal_read(self.settings.id, first..evicted.end);
        (self.learner.has_store && evicted.contains(&first)).then_some(read)
    }

    /// Completes the journal read `read`. `values` starts at the first requested slot, and may
    /// cover fewer slots than requested. They are sent to the peer that needs them, or delivered to
    /// this node's store.
    pub fn finish_journal_read(
        &mut self,
        now: Now,
        read: &JournalRead,
        values: Vec<Value>,
        output: &mut Output,
    ) {
        self.call(now, output, |replica| {
            if read.node != replica.settings.id {
                return replica.send_chosen(read.node, read.slots.start, values);
            }
            if replica.own_journal_read().as_ref() != Some(read) {
                return;
            }
            for (slot, value) in read.slots.start.until(read.slots.end).zip(&values) {
                replica.acceptor.learn(slot, value);
            }
            replica.deliver_within(None);
            replica.acceptor.trim(replica.learner.first_unchosen.min(read.slots.end));
        });
    }

    /// Handles a failed journal read. Returns false if the slots were trimmed in the meantime,
    /// which explains the failure. Otherwise the journal is corrupt, and peers that need any
    /// evicted slot get a snapshot from now on.
    pub fn fail_journal_read(&mut self, read: &JournalRead) -> bool {
        let is_corrupt = self.evicted.slots().contains(&read.slots.start);
        if is_corrupt {
            self.evicted = Evicted::none(self.acceptor.first_kept);
        }
        is_corrupt
    }
}
