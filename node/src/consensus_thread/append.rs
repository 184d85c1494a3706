//! Appends records to the journal, and tells the peers which promise and last slot this node has
//! made durable. If the node restarts with an older promise or slot than it reported, the peers can
//! tell that its disk is stale.

use paxos::{Now, Position};

use super::ConsensusThread;
use crate::consensus::Effects;
use crate::disk::log_writer::Append;
use crate::peers::VotingState;

#[derive(Default)]
pub(super) struct SyncedJournal {
    /// The journal position last reported to the consensus logic as durable.
    position: Position,
    /// The voting state to report to the peers next, and the journal position that must be fsynced
    /// before it may be sent.
    next_report: (Position, VotingState),
}

impl ConsensusThread {
    /// Passes new records to the sync thread, which writes them to the journal. Occasionally adds a
    /// record of the voting state that each peer last reported as durable.
    pub(super) fn append(&mut self, now: Now, effects: &mut Effects) {
        let with_records = effects.has_records();
        if !with_records && self.log_writer.state.is_full() {
            return;
        }
        let disks = self.connections.disks_for_journal(now.mono_us, with_records);
        if !with_records && !disks.changed.is_empty() {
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

    /// Reports the replica's promise and last slot to the peers once `position` is fsynced. Does
    /// nothing while an earlier report is still waiting for its fsync; a later call reports the
    /// newer values.
    pub(super) fn report_when_synced(&mut self, position: Position) {
        if self.synced.next_report.0 <= self.synced.position {
            self.synced.next_report = (position, VotingState::durable(&self.consensus.replica));
            self.report_synced();
        }
    }

    fn report_synced(&self) {
        let (position, voting_state) = self.synced.next_report;
        if position <= self.synced.position {
            self.connections.note_durable(voting_state);
        }
    }
}
