//! Decides whether a node may start despite a corrupt journal (DESIGN §4, "Repair at startup").
//!
//! A marker summarizes all earlier journal records (`consensus/marker.rs`). The first marker after
//! the last corrupt region therefore holds the node's promise, and a slot above all lost entries.
//! If all lower slots are chosen, the node has not forgotten a vote on any undecided slot. It then
//! treats those slots as trimmed: it never votes on them again, and fetches their values from a
//! peer.

use std::collections::BTreeSet;

use journal::Error;
use paxos::{Record, Slot};
use rules::{required, rule};

use crate::consensus::marker::Marker;

#[derive(Default)]
pub(super) struct Repair {
    /// The names of the corrupt files.
    pub(super) files: BTreeSet<String>,
    last_corruption: Option<Error>,
    /// The first marker (a summary of all earlier records) after the last corrupt region.
    marker: Option<Marker>,
    /// All slots below this one are chosen, as proven by an intact record.
    chosen_below: Slot,
}

impl Repair {
    pub(super) fn on_corruption(&mut self, error: Error) {
        let name = error.corrupt_file().and_then(|path| path.file_name()).unwrap_or_default();
        if self.files.insert(name.display().to_string()) {
            tracing::error!(%error, "found corruption in the journal at startup");
        }
        self.last_corruption = Some(error);
        rule!(MarkerFollowsLastCorruption, self.marker = None);
    }

    pub(super) fn on_record(&mut self, record: &Record) {
        // Slots are marked as chosen in order, so such a record proves that all earlier slots are
        // chosen too.
        if let Record::ChosenRange { below, .. } | Record::TrimmedBelow(below) = record {
            self.chosen_below = self.chosen_below.max(*below);
        }
        if self.last_corruption.is_some() {
            self.marker = self.marker.or(Marker::from_record(record));
        }
    }

    /// Returns the slot below which entries may be lost. Returns the corruption as an error if it
    /// may have destroyed the latest promise or a vote on an undecided slot.
    pub(super) fn lost_below(&mut self, snapshot_below: Slot) -> Result<Slot, Error> {
        let Some(corruption) = self.last_corruption.take() else { return Ok(Slot::FIRST) };
        let chosen_below = self.chosen_below.max(snapshot_below);
        match self.marker.map(|marker| marker.entries_below) {
            Some(below) if required!(RepairNeedsChosenSlots, below <= chosen_below) => Ok(below),
            _ => Err(corruption),
        }
    }
}
