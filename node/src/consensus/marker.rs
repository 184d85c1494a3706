//! A *marker* is a group of the journal that sums up all earlier records. If these are damaged, the next
//! start can still know which votes the node may have forgotten (`loading/repair.rs`).
//!
//! A marker has the records of a checkpoint, what the node knows about the disks of its peers, and two
//! slots. The slots are stored as an empty [`Record::ChosenRange`], which release 0.1 ignores. The
//! checkpoint of a new segment gets these slots too, so it is also a marker.

use paxos::{Now, Record, Replica, Slot};
use rules::rule;

use super::{Consensus, Effects};

/// A marker follows a record after at most this time. Until then, damage to the record needs an operator.
pub const MARKER_WITHIN_US: u64 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    /// All earlier records have lower slots than this.
    pub entries_below: Slot,
    /// All slots below this one are chosen. It is not above `entries_below`.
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

    /// Returns `None` for all other records.
    pub fn in_record(record: &Record) -> Option<Marker> {
        match *record {
            Record::ChosenRange { from, below } if below <= from => {
                Some(Marker { entries_below: from, chosen_below: below })
            }
            _ => None,
        }
    }
}

impl Consensus {
    /// Lets the next iteration write a marker.
    pub fn want_marker(&mut self) {
        self.marker_due_us = Some(0);
    }

    /// Adds a marker to `effects`, if one is due. A full disk keeps its last space for deletions.
    pub(super) fn record_marker(&mut self, now: Now, effects: &mut Effects) {
        if effects.has_records() {
            self.marker_due_us.get_or_insert(now.mono_us + MARKER_WITHIN_US);
        }
        let slots = Marker::of(&self.replica);
        effects.marker_slots = Some(slots);
        // Like a checkpoint, a marker must not come before the records that it sums up.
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
