//! A *marker* is a group of journal records that summarizes all earlier records. If those records
//! are corrupt, the node can still work out at startup which votes it may have forgotten
//! (`loading/repair.rs`).
//!
//! A marker consists of a checkpoint's records, what the node knows about its peers' disks, and two
//! slots. The slots are stored as an empty [`Record::ChosenRange`], which release 0.1 ignores. The
//! checkpoint of a new segment carries these slots too, so it also serves as a marker.

use paxos::{Now, Record, Replica, Slot};
use rules::rule;

use super::{Consensus, Effects};

/// Maximum delay between a journal record and the marker (summary record) that covers it. If a
/// record is corrupted before it is covered, an operator must intervene.
pub const MARKER_WITHIN_US: u64 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    /// All journal records before this marker are for slots below this one.
    pub entries_below: Slot,
    /// All slots below this one are chosen. Never above `entries_below`.
    pub chosen_below: Slot,
}

impl Marker {
    fn of(replica: &Replica) -> Marker {
        let chosen_below = replica.first_unchosen();
        let accepted_below = rule!(MarkerCoversOpenVotes, replica.last_slot()).map(Slot::next);
        let entries_below = accepted_below.unwrap_or_default().max(replica.first_kept());
        Marker { entries_below: entries_below.max(chosen_below), chosen_below }
    }

    pub(crate) fn record(self) -> Record {
        Record::ChosenRange { from: self.entries_below, below: self.chosen_below }
    }

    /// Decodes a marker. Returns `None` if the record does not represent one.
    pub fn from_record(record: &Record) -> Option<Marker> {
        match *record {
            Record::ChosenRange { from, below } if below <= from => {
                Some(Marker { entries_below: from, chosen_below: below })
            }
            _ => None,
        }
    }
}

impl Consensus {
    /// Requests a marker (a summary of the journal) in the next iteration.
    pub fn request_marker(&mut self) {
        self.marker_due_us = Some(0);
    }

    /// Adds a marker (a summary of the journal) to `effects` if one is due. Does nothing if the
    /// disk is full, because the remaining space is reserved for commands that delete data.
    pub(super) fn record_marker(&mut self, now: Now, effects: &mut Effects) {
        if effects.has_records() {
            self.marker_due_us.get_or_insert(now.mono_us + MARKER_WITHIN_US);
        }
        let slots = Marker::of(&self.replica);
        effects.marker_slots = Some(slots);
        // Like a checkpoint, a marker must not precede the records that it summarizes.
        let can_write = self.output.records.is_empty() && !self.data_limit.own_disk_is_full;
        if self.marker_due_us.take_if(|due_us| can_write && now.mono_us >= *due_us).is_none() {
            return;
        }
        if !effects.has_records() {
            effects.checkpoint = self.checkpoint.encoded.clone();
        }
        effects.marker = rule!(MarkerHasCheckpoint, self.replica.checkpoint());
        effects.marker.push(slots.record());
    }
}
