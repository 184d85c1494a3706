//! Sends snapshots to lagging peers, which need log entries that this node has trimmed. If another
//! node already sends a snapshot to such a peer, this node only watches the progress. In both
//! cases, this node keeps the log entries after the snapshot (`log_retention.rs`).

use std::time::Duration;

use paxos::{NodeId, Now, PeerView, Slot};

use super::file::{FileId, name_of};
use super::log_retention::RetentionStep;
use super::log_share::Pace;
use super::sender::{BYTES_A_TICK, OutgoingTransfer, Stage, TransferFailure};
use super::{Job, PartSender, Snapshots};
use crate::consensus::Consensus;
use crate::metrics::SnapshotKind;

/// If a peer refuses a snapshot, this node waits for this time before it offers one again.
const PAUSE_US: u64 = 5_000_000;
/// Time between two offers to a peer that receives a file from another node. The peer answers each
/// offer with its progress in that transfer.
const ASK_US: u64 = 500_000;
/// If a peer has reported no progress for this time, this node assumes that the transfer from
/// another node has ended.
const SILENT_US: u64 = 3_000_000;
/// If a peer has received log entries from another node within this time, it gets no snapshot,
/// because the other node will also send it the remaining entries.
const PATIENCE_US: u64 = 2_000_000;

/// A peer that needs a snapshot, or has needed one before.
#[derive(Default)]
pub(super) struct LaggingPeer {
    pub(super) outgoing: Option<OutgoingTransfer>,
    /// The snapshot file that was last sent to the peer. The peer may still have a part of it.
    last_file: Option<Slot>,
    paused_until_us: u64,
    other_sender: Option<OtherSender>,
}

/// A snapshot transfer from another node to a peer, usually from the former leader.
///
/// Only the new leader can throttle writers to the speed of the peer (PITFALLS 68). To learn this
/// speed, it regularly offers its own file. The peer refuses the offer, and says how much of the
/// other file has arrived.
struct OtherSender {
    before: Report,
    newest: Report,
    /// The first slot that the peer lacks.
    reached: Slot,
    /// When the peer last got log entries. `None` if it has got none since this node learned of the
    /// transfer.
    forward_us: Option<u64>,
}

/// How many bytes of the snapshot file a peer has received, and the time of this report.
type Report = (u64, u64);

impl OtherSender {
    /// Estimates how many bytes of the file the peer has received. The estimate grows evenly
    /// between two reports of the peer. If it jumped with each report, throttled writers could
    /// write only in bursts, because the peer's progress determines how much they may write.
    fn received_bytes(&self, now_us: u64) -> u64 {
        let ((from, since_us), (to, told_us)) = (self.before, self.newest);
        let (step_us, passed_us) = (told_us - since_us, now_us.saturating_sub(told_us));
        let gained = to.saturating_sub(from);
        if passed_us >= step_us { to } else { to - gained + gained * passed_us / step_us }
    }

    /// Returns true if the peer has recently reported its progress, and still gets no log entries.
    fn is_under_way(&self, now_us: u64) -> bool {
        self.forward_us.is_none() && now_us.saturating_sub(self.newest.1) < SILENT_US
    }

    /// Returns true if the peer has recently received log entries from another node.
    /// `first_unchosen` is the first slot that the peer lacks now.
    fn catches_up(&mut self, first_unchosen: Slot, now_us: u64) -> bool {
        if first_unchosen > self.reached {
            (self.reached, self.forward_us) = (first_unchosen, Some(now_us));
        }
        self.forward_us.is_some_and(|at_us| now_us.saturating_sub(at_us) < PATIENCE_US)
    }
}

impl Snapshots {
    /// Returns the lagging peers for which writers are throttled now.
    pub fn slowed_for(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.retention.slowed_for()
    }

    /// Returns all transfers in which this node sends a file, with the receivers.
    pub(super) fn outgoing(&self) -> impl Iterator<Item = (NodeId, &OutgoingTransfer)> {
        self.lagging.iter().filter_map(|(peer, lagging)| Some((*peer, lagging.outgoing.as_ref()?)))
    }

    fn receivers_of(&self, below: Slot) -> Vec<NodeId> {
        self.outgoing().filter(|(_, out)| out.below == below).map(|(peer, _)| peer).collect()
    }

    pub(super) fn outgoing_to(&mut self, peer: NodeId) -> Option<&mut OutgoingTransfer> {
        self.lagging.get_mut(&peer)?.outgoing.as_mut()
    }

    /// Starts to send a snapshot to `peer`, because the peer needs trimmed log entries.
    pub fn wanted(&mut self, now: Now, peer: NodeId, consensus: &Consensus, links: &dyn PartSender) {
        let lagging = self.lagging.entry(peer).or_default();
        if lagging.outgoing.is_some() || now.mono_us < lagging.paused_until_us {
            return;
        }
        if let Some(other) = &mut lagging.other_sender
            && other.catches_up(first_unchosen_of(peer, now, consensus), now.mono_us)
        {
            return;
        }
        let has_other_sender = lagging.other_sender.is_some();
        // Prefer the file that was last sent to this peer, because the peer may have a part of it.
        let last_file = lagging.last_file.filter(|below| self.kept.contains_key(below));
        let Some(below) = last_file.or(self.kept.keys().next_back().copied()) else {
            if self.writing.is_none() {
                let first_kept = consensus.replica.first_kept();
                tracing::error!(%first_kept, "a lagging peer needs a snapshot; writing one");
                self.schedule.retry_us.get_or_insert(now.mono_us);
            }
            return;
        };
        let handle = match self.disk.open(&name_of(below)) {
            Ok(handle) => handle,
            Err(error) => return self.is_bad(now, below, &error.to_string()),
        };
        let kept = self.kept[&below];
        if !has_other_sender {
            tracing::info!(%peer, %below, bytes = kept.bytes, "sending a snapshot");
        }
        let is_being_read =
            |(_, out): (_, &OutgoingTransfer)| out.below == below && out.file.is_none();
        if kept.file.is_none() && !self.outgoing().any(is_being_read) {
            self.worker.order(Job::Check { below });
        }
        let lagging = self.lagging.entry(peer).or_default();
        lagging.outgoing = Some(OutgoingTransfer::new(below, kept.file, handle, now.mono_us));
        lagging.last_file = Some(below);
        self.retention.begin(peer, (below, kept.bytes), now.mono_us);
        self.send_parts(now, peer, links);
    }

    pub(super) fn on_checked(&mut self, now: Now, file: FileId, links: &dyn PartSender) {
        let Some(kept) = self.kept.get_mut(&file.below) else { return };
        kept.file = Some(file);
        for peer in self.receivers_of(file.below) {
            if let Some(outgoing) = self.outgoing_to(peer) {
                outgoing.checked(file, now.mono_us);
            }
            self.send_parts(now, peer, links);
        }
    }

    /// Stops sending an unreadable snapshot file, and begins a new snapshot immediately. The
    /// damaged file stays on disk until the new snapshot is complete.
    pub(super) fn is_bad(&mut self, now: Now, below: Slot, error: &str) {
        tracing::error!(
            error,
            %below,
            "cannot read the snapshot that a peer needs; writing a new one"
        );
        if self.kept.remove(&below).is_some() {
            self.unreadable.push(below);
        }
        self.schedule.retry_us = Some(now.mono_us);
        for peer in self.receivers_of(below) {
            self.transfer_ended(now, peer, false);
        }
    }

    fn send_parts(&mut self, now: Now, peer: NodeId, links: &dyn PartSender) {
        let is_kept = self.retention.pins.contains_key(&peer);
        let Some(outgoing) = self.outgoing_to(peer) else { return };
        let (below, acked) = (outgoing.below, outgoing.acked);
        match outgoing.step(now.mono_us, peer, is_kept, links) {
            Ok(()) => {}
            Err(TransferFailure::Stalled) => {
                tracing::warn!(%peer, %below, acked, "a snapshot transfer stalled; retrying soon");
                self.transfer_ended(now, peer, false);
            }
            Err(TransferFailure::Unreadable(error)) => self.is_bad(now, below, &error.to_string()),
        }
    }

    fn transfer_ended(&mut self, now: Now, peer: NodeId, succeeded: bool) {
        let Some(lagging) = self.lagging.get_mut(&peer) else { return };
        let Some(outgoing) = lagging.outgoing.take() else { return };
        let took = Duration::from_micros(now.mono_us.saturating_sub(outgoing.started_us));
        // Do not count the transfer in the metrics if the peer has caught up without any part of
        // the file.
        if !succeeded || outgoing.acked > 0 {
            self.metrics.observe_snapshot(SnapshotKind::Send, took, succeeded);
        }
        match succeeded {
            true => {
                lagging.last_file = None;
                // An old snapshot file may have been kept only for this transfer.
                self.forget_old();
            }
            false => self.end_retention(peer),
        }
    }

    fn end_retention(&mut self, peer: NodeId) {
        if let Some(lagging) = self.lagging.get_mut(&peer) {
            lagging.other_sender = None;
        }
        self.retention.end(peer);
    }

    pub fn peer_lost(&mut self, now: Now, peer: NodeId) {
        if let Some(outgoing) = self.outgoing_to(peer) {
            outgoing.link_lost();
        }
        self.incoming.link_lost(peer, now.mono_us);
    }

    /// Continues all transfers to peers, and updates which log entries are kept for them. Returns
    /// the limits for writers if they are throttled.
    pub(super) fn tick_outgoing(
        &mut self,
        now: Now,
        consensus: &Consensus,
        links: &dyn PartSender,
    ) -> Option<Pace> {
        if self.outgoing().next().is_none() && self.retention.pins.is_empty() {
            return None;
        }
        let views = consensus.replica.peer_views(now);
        for view in &views {
            if self.outgoing_to(view.node).is_some_and(|out| view.first_unchosen >= out.below) {
                self.transfer_ended(now, view.node, true);
            }
        }
        let peers: Vec<NodeId> = self.outgoing().map(|(peer, _)| peer).collect();
        let allowed = BYTES_A_TICK / peers.len().max(1) as u64;
        for peer in peers {
            if let Some(outgoing) = self.outgoing_to(peer) {
                outgoing.allowed = allowed;
            }
            self.send_parts(now, peer, links);
        }
        self.tick_retention(now, consensus, &views)
    }

    fn tick_retention(&mut self, now: Now, consensus: &Consensus, views: &[PeerView]) -> Option<Pace> {
        self.retention.mark(consensus.first_unpassed());
        let leading = consensus.replica.leading().is_some();
        let mut slowed: Option<u64> = None;
        let peers: Vec<NodeId> = self.retention.pins.keys().copied().collect();
        for peer in peers {
            let Some(view) = views.iter().find(|view| view.node == peer) else {
                // The peer is no longer a member, so stop keeping log entries for it.
                self.end_retention(peer);
                continue;
            };
            let (stream, takes_in) = self.file_progress(now, view);
            let may_slow = leading && takes_in;
            let was_slowed = self.retention.slowed_for().any(|slowed_for| slowed_for == peer);
            let step =
                self.retention.tick(peer, now.mono_us, stream, view.first_unchosen, may_slow);
            let reason = match step {
                RetentionStep::Held => continue,
                RetentionStep::Slowed(bytes) => {
                    if !was_slowed {
                        tracing::warn!(%peer, "throttling writes, so that the peer can catch up");
                    }
                    slowed = Some(slowed.map_or(bytes, |least| least.min(bytes)));
                    continue;
                }
                RetentionStep::EndLevel => {
                    tracing::info!(%peer, "the peer has nearly caught up with the log");
                    self.end_retention(peer);
                    continue;
                }
                RetentionStep::EndStalled => "the peer is not catching up",
                RetentionStep::EndTooLong => "clients write faster than the peer can catch up",
            };
            tracing::warn!(
                %peer,
                reason,
                "no longer keeping log entries for the peer, so the peer needs a snapshot"
            );
            self.end_retention(peer);
        }
        slowed.map(|bytes| (bytes, self.retention.batch_bytes_max()))
    }

    /// Returns how many bytes of a snapshot file the peer has received, or `None` if no node is
    /// sending it a file. Also returns whether the peer can receive data now.
    fn file_progress(&mut self, now: Now, view: &PeerView) -> (Option<u64>, bool) {
        let lagging = self.lagging.entry(view.node).or_default();
        if let Some(other) = &mut lagging.other_sender {
            other.catches_up(view.first_unchosen, now.mono_us);
            if other.is_under_way(now.mono_us) {
                // If the last two reports are equal, the peer probably has the complete file and
                // reads it.
                let is_moving = other.newest.0 > other.before.0;
                return (Some(other.received_bytes(now.mono_us)), is_moving);
            }
        }
        match &lagging.outgoing {
            Some(outgoing) => (Some(outgoing.acked), outgoing.stage == Stage::Sending),
            // If clients write more than the link carries, heartbeats wait behind these writes.
            // Then the peer seems to be unconnected, although it receives log entries.
            None => (None, view.connected || self.retention.has_progress(view.node, now.mono_us)),
        }
    }

    pub(super) fn on_have(&mut self, now: Now, from: NodeId, bytes: u64, links: &dyn PartSender) {
        let Some(lagging) = self.lagging.get_mut(&from) else { return };
        let Some(outgoing) = &mut lagging.outgoing else { return };
        lagging.other_sender = None;
        outgoing.on_have(bytes, now.mono_us);
        self.send_parts(now, from, links);
    }

    pub(super) fn on_refused(&mut self, now: Now, from: NodeId) {
        let Some(lagging) = self.lagging.get_mut(&from) else { return };
        tracing::debug!(peer = %from, "the peer refuses a snapshot; trying again later");
        lagging.outgoing = None;
        lagging.paused_until_us = now.mono_us + PAUSE_US;
        self.end_retention(from);
    }

    /// Handles the answer of a peer that has `have` bytes of a file from another node.
    pub(super) fn on_busy(&mut self, now: Now, from: NodeId, have: u64, consensus: &Consensus) {
        let Some(lagging) = self.lagging.get_mut(&from) else { return };
        if lagging.outgoing.take().is_none() {
            return;
        }
        lagging.paused_until_us = now.mono_us + ASK_US;
        let report = (have, now.mono_us);
        if let Some(other) = &mut lagging.other_sender {
            other.before = std::mem::replace(&mut other.newest, report);
            return;
        }
        tracing::info!(peer = %from, "the peer receives a snapshot from another node; waiting");
        let reached = first_unchosen_of(from, now, consensus);
        lagging.other_sender =
            Some(OtherSender { before: report, newest: report, reached, forward_us: None });
        self.retention.is_of_another(from, reached);
    }

    /// Handles the answer of a peer that has received the whole file, but cannot read it.
    pub(super) fn on_failed(&mut self, now: Now, from: NodeId, below: Slot) {
        tracing::warn!(
            peer = %from,
            %below,
            "the peer cannot read the snapshot from this node; checking the file"
        );
        self.transfer_ended(now, from, false);
        if let Some(lagging) = self.lagging.get_mut(&from) {
            lagging.last_file = None;
        }
        // The file on this node may be damaged too. Delete its identity, so that the file is
        // checked before it is sent again.
        if let Some(kept) = self.kept.get_mut(&below) {
            kept.file = None;
        }
    }
}

fn first_unchosen_of(peer: NodeId, now: Now, consensus: &Consensus) -> Slot {
    let views = consensus.replica.peer_views(now);
    views.iter().find(|view| view.node == peer).map_or(Slot::FIRST, |view| view.first_unchosen)
}
