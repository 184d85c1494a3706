//! Appends records to the journal, and reports the synced promise and last slot to the peers. If
//! this node knows less after a restart, the peers can tell that its disk is an older copy.

use paxos::{Now, Position};

use super::ConsensusThread;
use crate::consensus::Effects;
use crate::disk::log_writer::Append;
use crate::peers::Remembered;

#[derive(Default)]
pub(super) struct SyncedJournal {
    /// The journal position that was last reported to the consensus as synced.
    position: Position,
    /// The next report to the peers. It may be sent only when the journal is synced up to the
    /// position.
    next_report: (Position, Remembered),
}

impl ConsensusThread {
    /// Gives new records to the sync thread, which writes them to the journal. Sometimes adds a
    /// record with the peers' latest reports about their own disks.
    pub(super) fn append(&mut self, now: Now, effects: &mut Effects) {
        let with_records = effects.has_records();
        if !with_records && self.log_writer.state.is_full() {
            return;
        }
        let disks = self.links.disks_for_journal(now.mono_us, with_records);
        if !with_records && !disks.news.is_empty() {
            effects.checkpoint = self.consensus.checkpoint.encoded.clone();
        }
        if let Some(append) = Append::of(effects, &disks) {
            self.log_writer.append(append);
        }
    }

    pub(super) fn take_synced(&mut self, now: Now) {
        if self.log_writer.state.synced() > self.synced.position {
            self.synced.position = self.log_writer.state.synced();
            self.consensus.synced(now, self.synced.position);
            self.report_synced();
        }
    }

    /// Reports the replica's promise and last slot to the peers when `position` is synced. Does
    /// nothing while an earlier report waits for its sync: a later call reports the newer values.
    pub(super) fn report_when_synced(&mut self, position: Position) {
        if self.synced.next_report.0 <= self.synced.position {
            self.synced.next_report = (position, Remembered::durable(&self.consensus.replica));
            self.report_synced();
        }
    }

    fn report_synced(&self) {
        let (position, remembered) = self.synced.next_report;
        if position <= self.synced.position {
            self.links.note_durable(remembered);
        }
    }
}
