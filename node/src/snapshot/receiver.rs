//! The receiving side of a snapshot transfer. It fetches one file, one part at a time.
//!
//! During the transfer, the receiver reports its progress to all members, and those that have the
//! file reply with an offer. If a part is overdue, it asks the next node that offers the file. The
//! transfer thus survives a lost message, a partition or a sender crash.
//!
//! The disk may have space for only one partial file, so the receiver switches to another file only
//! when no peer offers the current one anymore (PITFALLS 68, 70).

use std::time::Duration;

use bytes::Bytes;
use paxos::{NodeId, Now, Replica, Slot};

use super::{PART_BYTES_MAX, PartSender, SnapshotTask, Snapshots};
use crate::status::metrics::SnapshotKind;
use crate::wire::{FileId, TransferMessage};

/// Size of the first piece requested in a snapshot transfer. The size then adapts so that each
/// piece takes about a second at most. Larger pieces would delay other messages too much.
const PART_BYTES_MIN: u64 = 8 << 10;
const REPORT_US: u64 = 250_000;
/// A requested piece of the snapshot is considered overdue after this time. The timeout grows on a
/// slow link.
const TIMEOUT_US_MIN: u64 = 1_000_000;
const TIMEOUT_US_MAX: u64 = 4_000_000;
/// During a transfer, offers of a different snapshot file are ignored for this long, because after
/// a partition another peer may reconnect before the original sender does. This is long enough for
/// two connection attempts over a slow link.
const OTHER_FILE_US: u64 = 4_000_000;
/// After a failed transfer, the sender's offers are ignored for this long.
const BACKOFF_US: u64 = 5_000_000;

pub(super) struct Incoming {
    file: FileId,
    from: NodeId,
    /// How many bytes of the file are on disk.
    received_bytes: u64,
    stage: Stage,
    part_bytes: u64,
    timeout_us: u64,
    /// When a peer first offered a different file. Reset to `None` if the current file turns out to
    /// be available.
    other_since_us: Option<u64>,
    started_us: u64,
    reported_us: u64,
}

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    /// The snapshot thread is checking how much of the file is left from an earlier transfer.
    Opening,
    /// Waiting for the next piece of the file, which was first and last requested at these times.
    Requested { first_us: u64, last_us: u64 },
    /// The snapshot thread is writing a received piece of the file.
    Writing,
    /// The whole file has arrived. The node backs up its current state if necessary
    /// (`last_copy.rs`), then verifies and loads the file.
    Loading,
}

impl Incoming {
    fn fetch(&self, peer: NodeId, length: u64, connections: &dyn PartSender) {
        connections.send(
            peer,
            TransferMessage::Fetch { file: self.file, offset: self.received_bytes, length },
        );
    }

    /// Handles a peer's offer of the snapshot that is already being fetched. If the next piece is
    /// overdue, requests it from this peer.
    fn on_same_offer(&mut self, now_us: u64, from: NodeId, connections: &dyn PartSender) {
        self.other_since_us = None;
        if let Stage::Requested { first_us, last_us } = self.stage
            && now_us >= last_us + self.timeout_us
        {
            self.stage = Stage::Requested { first_us, last_us: now_us };
            (self.from, self.part_bytes) = (from, PART_BYTES_MIN);
            self.timeout_us = (2 * self.timeout_us).min(TIMEOUT_US_MAX);
            self.fetch(from, self.part_bytes, connections);
        }
    }

    /// Handles an offer of a different snapshot file. Returns true if this node should switch to
    /// it.
    fn should_switch(&mut self, now_us: u64) -> bool {
        matches!(self.stage, Stage::Requested { .. })
            && now_us >= *self.other_since_us.get_or_insert(now_us) + OTHER_FILE_US
    }
}

impl Snapshots {
    pub fn is_installing(&self) -> bool {
        self.incoming.is_some()
    }

    /// Returns true if the snapshot thread is likely to have work for an incoming file soon.
    pub(super) fn is_receiving(&self, now: Now) -> bool {
        self.incoming.as_ref().is_some_and(|incoming| match incoming.stage {
            Stage::Requested { first_us, .. } => now.mono_us < first_us + TIMEOUT_US_MIN,
            _ => true,
        })
    }

    pub(super) fn is_loading(&self, file: FileId) -> bool {
        self.incoming.as_ref().is_some_and(|it| it.file == file && it.stage == Stage::Loading)
    }

    fn incoming_of(&mut self, file: FileId) -> Option<&mut Incoming> {
        self.incoming.as_mut().filter(|incoming| incoming.file == file)
    }

    pub(super) fn on_offer(
        &mut self,
        now: Now,
        from: NodeId,
        (file, first_kept): (FileId, Slot),
        replica: &Replica,
        connections: &dyn PartSender,
    ) {
        let now_us = now.mono_us;
        if let Some(incoming) = self.incoming_of(file) {
            return incoming.on_same_offer(now_us, from, connections);
        }
        // Check that the snapshot is still needed: since the offer was sent, this node may have
        // installed an older snapshot from which it can catch up through the log.
        let is_needed = replica.first_unchosen() < first_kept.min(file.below);
        if !is_needed
            || self.paused_until_us.get(&from).is_some_and(|until_us| now_us < *until_us)
            || self.incoming.as_mut().is_some_and(|incoming| !incoming.should_switch(now_us))
        {
            return;
        }
        self.incoming = Some(Incoming {
            file,
            from,
            received_bytes: 0,
            stage: Stage::Opening,
            part_bytes: PART_BYTES_MIN,
            timeout_us: TIMEOUT_US_MIN,
            other_since_us: None,
            started_us: now_us,
            reported_us: 0,
        });
        self.submit(SnapshotTask::Receive { file, offset: 0, bytes: Bytes::new() });
    }

    pub(super) fn on_part(&mut self, now: Now, file: FileId, offset: u64, bytes: Bytes) {
        let Some(incoming) = self.incoming_of(file) else { return };
        let Stage::Requested { first_us, .. } = incoming.stage else { return };
        if offset != incoming.received_bytes {
            return;
        }
        let took_us = now.mono_us.saturating_sub(first_us);
        let part_bytes = match took_us {
            ..500_000 => incoming.part_bytes * 2,
            1_000_000.. => incoming.part_bytes / 2,
            _ => incoming.part_bytes,
        };
        incoming.part_bytes = part_bytes.clamp(PART_BYTES_MIN, PART_BYTES_MAX);
        incoming.timeout_us = (4 * took_us).clamp(TIMEOUT_US_MIN, TIMEOUT_US_MAX);
        (incoming.stage, incoming.other_since_us) = (Stage::Writing, None);
        self.submit(SnapshotTask::Receive { file, offset, bytes });
    }

    /// Aborts the snapshot transfer if its sender no longer has the file. The partial file stays on
    /// disk.
    pub(super) fn on_file_unavailable(&mut self, from: NodeId, file: FileId) {
        self.incoming.take_if(|incoming| {
            (incoming.from, incoming.file) == (from, file) && incoming.stage != Stage::Loading
        });
    }

    /// Handles the snapshot thread's report that `received_bytes` bytes of the file are on disk.
    pub(super) fn on_received(
        &mut self,
        now: Now,
        file: FileId,
        received_bytes: u64,
        connections: &dyn PartSender,
    ) {
        let Some(incoming) = self.incoming_of(file) else { return };
        match incoming.stage {
            Stage::Opening => {
                let (peer, FileId { below, bytes, .. }) = (incoming.from, file);
                tracing::info!(%peer, %below, bytes, have = received_bytes, "fetching a snapshot");
            }
            Stage::Writing => {}
            // This result belongs to an earlier transfer of the same file.
            Stage::Requested { .. } | Stage::Loading => return,
        }
        incoming.received_bytes = received_bytes;
        if received_bytes == file.bytes {
            incoming.stage = Stage::Loading;
            let from = incoming.from;
            return self.last_copy.on_received(file, from);
        }
        incoming.stage = Stage::Requested { first_us: now.mono_us, last_us: now.mono_us };
        incoming.fetch(incoming.from, incoming.part_bytes, connections);
    }

    /// Reports the snapshot transfer's progress to all members. Aborts the transfer if this node no
    /// longer needs the file.
    pub(super) fn tick_incoming(
        &mut self,
        now: Now,
        replica: &Replica,
        connections: &dyn PartSender,
    ) {
        let Some(incoming) = &mut self.incoming else { return };
        if incoming.file.below <= replica.first_unchosen() {
            let below = incoming.file.below;
            self.submit(SnapshotTask::Forget { below });
            self.incoming = None;
        } else if now.mono_us >= incoming.reported_us + REPORT_US {
            incoming.reported_us = now.mono_us;
            // Always include the sender, because a node that was down for a long time may not know
            // yet that the sender is a member.
            let members = replica.peer_views(now).into_iter().map(|view| view.node);
            for peer in members.filter(|peer| *peer != incoming.from).chain([incoming.from]) {
                incoming.fetch(peer, 0, connections);
            }
        }
    }

    /// Ends the transfer of `file`. Returns its sender, or `None` if it had already ended.
    pub(super) fn end_incoming(&mut self, now: Now, file: FileId, is_ok: bool) -> Option<NodeId> {
        let incoming = self.incoming.take_if(|incoming| incoming.file == file)?;
        let took = Duration::from_micros(now.mono_us.saturating_sub(incoming.started_us));
        self.metrics.observe_snapshot(SnapshotKind::Install, took, is_ok);
        Some(incoming.from)
    }

    /// Ends a failed snapshot transfer. `is_corrupt` is true if the file's content is corrupt, and
    /// false if this node could not write the file.
    pub(super) fn on_receive_failed(
        &mut self,
        now: Now,
        file: FileId,
        is_corrupt: bool,
        connections: &dyn PartSender,
    ) {
        let Some(from) = self.end_incoming(now, file, false) else { return };
        self.paused_until_us.insert(from, now.mono_us + BACKOFF_US);
        if is_corrupt {
            connections.send(from, TransferMessage::Unusable(file));
        }
    }
}
