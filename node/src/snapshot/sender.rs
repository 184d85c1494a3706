//! The sending side of a snapshot transfer: offers a file and serves requests for its parts. The
//! receiver drives the transfer (`receiver.rs`), so this side has no timers and no window.

use std::io;
use std::time::Duration;

use paxos::{NodeId, Now, Replica, Slot};

use super::file::name_of;
use super::lagging::LaggingPeer;
use super::{Check, PART_BYTES_MAX, PartSender, SnapshotTask, Snapshots};
use crate::status::metrics::SnapshotKind;
use crate::wire::{FileId, TransferMessage};

impl Snapshots {
    /// Offers a snapshot to `peer`, which needs trimmed log entries. The replica repeats this
    /// request until the peer has caught up.
    pub fn offer_to(
        &mut self,
        now: Now,
        peer: NodeId,
        replica: &Replica,
        connections: &dyn PartSender,
    ) {
        // After journal corruption, there may be a gap between the newest snapshot and the start of
        // the log. The peer then needs a new snapshot.
        let first = replica.first_available();
        if self.writing.is_none()
            && self.newest_below() < first
            && first <= replica.first_unchosen()
        {
            self.schedule.retry_us.get_or_insert(now.mono_us);
        }
        // Prefer the file that the peer was last fetching, because it may already have part of it.
        let in_progress = self.lagging.get(&peer).and_then(LaggingPeer::fetched_below);
        let in_progress = in_progress.filter(|below| self.kept.contains_key(below));
        match in_progress.or(self.kept.keys().next_back().copied()) {
            Some(below) => self.offer(peer, below, replica, connections),
            None if self.writing.is_some() => {}
            None => {
                tracing::error!(
                    "{peer} needs a snapshot, but this node has no readable snapshot; writing a \
                     new one"
                );
                self.schedule.retry_us.get_or_insert(now.mono_us);
            }
        }
    }

    /// Offers the snapshot file for slot `below` if this node has it. The snapshot thread verifies
    /// it first.
    fn offer(
        &mut self,
        peer: NodeId,
        below: Slot,
        replica: &Replica,
        connections: &dyn PartSender,
    ) {
        let Some(kept) = self.kept.get_mut(&below) else { return };
        match kept.check {
            Check::Passed(file) => {
                connections.send(
                    peer,
                    TransferMessage::Offer { file, first_kept: replica.first_available() },
                );
            }
            Check::Running(_) => {}
            Check::Missing => {
                kept.check = Check::Running(peer);
                self.submit(SnapshotTask::Check { below });
            }
        }
    }

    /// Offers a snapshot file as soon as it is verified, because under heavy load it may soon be
    /// too old.
    pub(super) fn on_checked(
        &mut self,
        file: FileId,
        replica: &Replica,
        connections: &dyn PartSender,
    ) {
        let Some(kept) = self.kept.get_mut(&file.below) else { return };
        if let Check::Running(peer) = std::mem::replace(&mut kept.check, Check::Passed(file)) {
            self.offer(peer, file.below, replica, connections);
        }
    }

    /// Handles `peer`'s request for `length` bytes of `file`. A length of 0 is only a progress
    /// report.
    pub(super) fn on_fetch(
        &mut self,
        now: Now,
        peer: NodeId,
        (file, offset, length): (FileId, u64, u64),
        replica: &Replica,
        connections: &dyn PartSender,
    ) {
        if self.lagging.get(&peer).is_none_or(|lagging| lagging.file != file) {
            let (below, lag_bytes) = (file.below, replica.log_bytes(file.below));
            tracing::info!(%peer, %below, "the peer is fetching a snapshot; retaining the log for it");
            let lagging = LaggingPeer::new(now.mono_us, file, offset, &self.log_share, lag_bytes);
            self.lagging.insert(peer, lagging);
        }
        let lagging = self.lagging.get_mut(&peer).expect("it was just inserted");
        lagging.on_report(now.mono_us, offset);
        let took = Duration::from_micros(now.mono_us.saturating_sub(lagging.started_us));
        if length == 0 {
            return self.offer(peer, file.below, replica, connections);
        }
        if self.kept.get(&file.below).is_none_or(|kept| kept.check != Check::Passed(file)) {
            return connections.send(peer, TransferMessage::Unusable(file));
        }
        let length = length.min(PART_BYTES_MAX).min(file.bytes.saturating_sub(offset));
        match self.read_part(file.below, offset.min(file.bytes), length) {
            Ok(bytes) => {
                connections.send(peer, TransferMessage::Part { file, offset, bytes: bytes.into() });
                if offset + length == file.bytes {
                    self.metrics.observe_snapshot(SnapshotKind::Send, took, true);
                }
            }
            Err(error) => self.mark_unreadable(now, file.below, &error.to_string()),
        }
    }

    fn read_part(&self, below: Slot, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        let (file, mut bytes) = (self.disk.open(&name_of(below))?, vec![0; length as usize]);
        file.read_at(offset, &mut bytes)?;
        // Read ahead, so that the event loop does not block on the disk when the next piece is
        // requested.
        file.read_ahead(offset + length, PART_BYTES_MAX);
        Ok(bytes)
    }

    /// Handles a peer's report that `file` arrived corrupt. The local file may be corrupt too, so
    /// it is verified again before the next offer.
    pub(super) fn on_corrupt(&mut self, peer: NodeId, file: FileId) {
        tracing::warn!(%peer, below = %file.below, "the peer cannot read a snapshot from this node");
        self.metrics.observe_snapshot(SnapshotKind::Send, Duration::ZERO, false);
        self.lagging.remove(&peer);
        self.kept.entry(file.below).and_modify(|kept| kept.check = Check::Missing);
    }

    /// Stops offering an unreadable snapshot file, and starts a new snapshot immediately. The
    /// corrupt file stays on disk until the new snapshot is complete.
    pub(super) fn mark_unreadable(&mut self, now: Now, below: Slot, error: &str) {
        if self.kept.remove(&below).is_some() {
            tracing::error!(
                error,
                %below,
                "cannot read the snapshot that a peer needs; writing a new one"
            );
            self.unreadable.push(below);
            self.schedule.retry_us = Some(now.mono_us);
        }
    }
}
