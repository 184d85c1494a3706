//! Node shutdown. After a failure, the node stops immediately. A graceful shutdown has four steps:
//! 1. The node reports that it is not ready (`consensus/service.rs`), so that new clients and
//!    gateways use other nodes.
//! 2. A leader transfers its leadership, while still serving its clients.
//! 3. The data thread replies to the remaining requests and closes the connections
//!    (`data_thread/stopping.rs`).
//! 4. The peers confirm the node's final state hash, so that the replay at the next startup can be
//!    verified up to the last write. Steps 3 and 4 together time out after one second.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use paxos::{NodeId, Note, Now, PeerView, Slot, TransferRejection};

use super::ConsensusThread;
use crate::consensus::{Consensus, Effects};
use crate::disk::lockout::{self, Diverged, LockoutError};
use crate::disk::recent_starts;
use crate::mailboxes::{ControlRequest, REJECT_AFTER_US};
use crate::os::{binary, clock};
use crate::peers::StaleDisk;

/// A leader that is shutting down waits at most this long for another node to take over.
const TRANSFER_TIMEOUT_US: u64 = 2_000_000;
/// Timeout for closing all client connections and having the peers confirm the final state hash.
const CLOSE_TIMEOUT_US: u64 = 1_000_000;
/// A removed node waits this long before exiting, so that its last replies are sent.
const REPLY_GRACE_PERIOD: Duration = Duration::from_millis(50);

/// The reason recorded in the data directory when a node is fenced because
/// [`Consensus::has_duplicate_process`] returned true.
const DUPLICATE_PROCESS: &str = "the log contains writes from another process of this node, which did not \
                          start before this one, so the machine was cloned or the data directory \
                          is stale";

#[derive(Debug, Default)]
pub struct NodeShutdown {
    /// Deadline for the leadership transfer. `None` if no shutdown was requested.
    deadline_us: Option<u64>,
    /// Whether to wait for another node to become leader. `false` if this node is not the leader,
    /// or if too few nodes remain to elect a new one.
    awaits_leader: bool,
    /// Whether the reason for delaying the leadership transfer has been logged.
    wait_is_logged: bool,
    /// Number of the configuration that removed this node from the cluster. `None` while other
    /// nodes still need this node.
    pub(super) removed_by: Option<u32>,
    /// When the node started closing client connections.
    closing_since_us: Option<u64>,
    /// The log's last slot at the time the last client connection closed.
    last_slot: Option<Slot>,
}

impl NodeShutdown {
    /// Starts a graceful shutdown. If this node is the leader, the next tick transfers its
    /// leadership.
    pub fn begin(&mut self, consensus: &mut Consensus, now: Now) {
        consensus.announce_stop();
        if self.deadline_us.is_none() {
            self.deadline_us = Some(now.mono_us + TRANSFER_TIMEOUT_US);
            self.awaits_leader = consensus.replica.leading().is_some()
                || consensus.replica.is_transferring_leadership();
        }
    }

    /// Transfers leadership away from a stopping node. Call this on every tick, because it may need
    /// to retry. Returns the next leader or an error, or `None` if there is nothing new to log.
    pub fn transfer(
        &mut self,
        consensus: &mut Consensus,
        now: Now,
    ) -> Option<Result<NodeId, TransferRejection>> {
        let is_leader = consensus.replica.leading().is_some()
            && !consensus.replica.is_transferring_leadership();
        if self.deadline_us.is_none() || !self.awaits_leader || !is_leader {
            return None;
        }
        match consensus.transfer_leadership(now, None) {
            // Keep retrying while the other voters form a quorum: one of them may soon be able to
            // take over.
            Err(rejection)
                if rejection == TransferRejection::ChangeUnderWay
                    || others_form_quorum(consensus, now) =>
            {
                let is_logged = std::mem::replace(&mut self.wait_is_logged, true);
                (!is_logged).then_some(Err(rejection))
            }
            result => {
                self.awaits_leader = result.is_ok();
                Some(result)
            }
        }
    }

    pub fn on_note(&mut self, consensus: &Consensus, now: Now, note: &Note) {
        match note {
            Note::Elected { .. } => self.awaits_leader = true,
            Note::Removed { number } => self.removed_by = Some(*number),
            Note::TransferTimedOut { .. } => {
                self.awaits_leader = others_form_quorum(consensus, now)
            }
            _ => {}
        }
    }

    pub(super) fn is_under_way(&self) -> bool {
        self.deadline_us.is_some() || self.removed_by.is_some()
    }

    /// Returns true if this node is stopping and the cluster can continue without it. The node
    /// should then not be reelected, and its peers should not rely on its vote.
    pub fn declines_leadership(&self, consensus: &Consensus, now: Now) -> bool {
        self.deadline_us.is_some()
            && another_node_leads(consensus)
            && others_form_quorum(consensus, now)
    }

    /// Returns true if a stopping node no longer has to wait for a new leader.
    pub fn is_transfer_wait_over(&self, consensus: &Consensus, now: Now) -> bool {
        self.deadline_us.is_some_and(|deadline_us| {
            !self.awaits_leader || another_node_leads(consensus) || now.mono_us >= deadline_us
        })
    }
}

fn another_node_leads(consensus: &Consensus) -> bool {
    let replica = &consensus.replica;
    replica.leader().is_some_and(|leader| leader != replica.id())
}

fn others_form_quorum(consensus: &Consensus, now: Now) -> bool {
    let configuration = consensus.configuration();
    let is_available_voter =
        |peer: &PeerView| configuration.is_voter(peer.node) && peer.connected && peer.can_accept;
    let available_voters =
        consensus.replica.peer_views(now).iter().filter(|peer| is_available_voter(peer)).count();
    available_voters >= configuration.quorum_size()
}

impl ConsensusThread {
    pub(super) fn begin_shutdown(&mut self, now: Now) {
        tracing::info!("stopping; if this node is the leader, it transfers leadership first");
        self.shutdown.begin(&mut self.consensus, now);
    }

    pub(super) fn transfer_before_stop(&mut self, now: Now) {
        match self.shutdown.transfer(&mut self.consensus, now) {
            None => {}
            Some(Ok(to)) => tracing::info!(%to, "transferring leadership before stopping"),
            Some(Err(rejection)) => {
                let why = self.rejection_message(rejection);
                if self.shutdown.awaits_leader {
                    tracing::info!(why, "cannot transfer leadership yet; retrying");
                } else {
                    tracing::info!(why, "stopping without a leadership transfer");
                }
            }
        }
    }

    /// Returns true once a graceful shutdown is complete. Tells the data thread to disconnect its
    /// clients, and waits until it has done so or times out. Call this on every tick.
    pub(super) fn has_shut_down(&mut self, now: Now) -> bool {
        if self.shutdown.removed_by.is_none()
            && !self.shutdown.is_transfer_wait_over(&self.consensus, now)
        {
            return false;
        }
        let since_us = *self.shutdown.closing_since_us.get_or_insert_with(|| {
            self.setup.mailboxes.request(ControlRequest::CloseConnections);
            now.mono_us
        });
        let closing_us = now.mono_us.saturating_sub(since_us);
        if closing_us >= REJECT_AFTER_US {
            self.consensus.abandon_unsent_batches();
        }
        let has_closed = self.setup.mailboxes.has_closed_connections.load(Relaxed);
        (has_closed && self.confirm_last_state(now)) || closing_us >= CLOSE_TIMEOUT_US
    }

    /// Returns true if a majority has confirmed this node's final state hash, or if too few members
    /// remain to confirm it. The final state must also cover slots that are accepted but not known
    /// to be chosen, because the leader may have acknowledged their writes.
    fn confirm_last_state(&mut self, now: Now) -> bool {
        self.consensus.ask_for_confirmation();
        self.send_states();
        let (consensus, replica) = (&self.consensus, &self.consensus.replica);
        let last_slot =
            *self.shutdown.last_slot.get_or_insert(replica.last_slot().unwrap_or_default());
        let running = 1 + replica.peer_views(now).iter().filter(|peer| peer.connected).count();
        // Even without a running majority, wait until all delivered slots are applied: a peer may
        // have sent its hash for one of them before it stopped.
        let can_confirm = running > consensus.configuration().members.len() / 2
            || consensus.first_unapplied() < consensus.first_undelivered();
        consensus.confirmed_slot() >= last_slot
            || !can_confirm
            || self.shutdown.removed_by.is_some()
    }

    /// Returns an error if the node must stop immediately, without sending anything more: its disk
    /// failed, it is fenced, or it has diverged.
    pub(super) fn check_failures(&mut self, now: Now) -> Result<()> {
        let duplicate_process =
            || self.consensus.has_duplicate_process().then(|| DUPLICATE_PROCESS.to_owned());
        if let Some(reason) = self.connections.fence_reason().or_else(duplicate_process) {
            bail!(lockout::fence(
                &self.setup.scrubber.data_dir(),
                &self.setup.config.name,
                &reason
            ));
        }
        let journal_failure = self.log_writer.state.failure();
        if let Some(failure) = journal_failure.or_else(|| self.snapshots.failure.clone()) {
            let what = "the disk failed, so its contents are unknown; stopping this node";
            return Err(anyhow!(failure).context(what));
        }
        if let Some(mismatch) = self.consensus.replay.failure() {
            bail!(mismatch);
        }
        let name_and_data_dir =
            || (self.setup.config.name.clone(), self.setup.config.data_dir.clone());
        if let Some(divergence) = self.consensus.divergence.diverged() {
            let ((name, data_dir), contradiction) = (name_and_data_dir(), divergence.to_string());
            bail!(LockoutError::Diverged { name, data_dir, contradiction });
        }
        if let Some(divergence) = self.consensus.divergence.expired_dispute(now.mono_us) {
            let ((name, data_dir), contradiction) = (name_and_data_dir(), divergence.to_string());
            // If a peer ran on a stale disk, this node may hold the only copy of the writes that
            // the peer lost. Prevent a restart, because a snapshot from the diverged nodes could
            // then overwrite that copy.
            if let Some(stale_peer) = self.peer_with_stale_disk() {
                let contradiction =
                    format!("{stale_peer} ran on a stale disk, and {contradiction}");
                let confirmed = self.consensus.first_undelivered().previous();
                let lockout_record =
                    Diverged { release: binary::RELEASE.clone(), confirmed, contradiction };
                if let Err(error) = lockout_record.write(&self.setup.scrubber.data_dir()) {
                    tracing::error!(%error, "cannot record the divergence on disk; do not restart this node");
                }
                return Err(lockout_record.into_error(&data_dir, &name));
            }
            bail!(LockoutError::Disputed { name, data_dir, contradiction });
        }
        Ok(())
    }

    /// Returns the name of a member that this node rejected because of a stale disk.
    fn peer_with_stale_disk(&self) -> Option<String> {
        let has_stale_disk = |id: &&NodeId| {
            matches!(self.connections.disk_rejection(**id), Some((_, Some(StaleDisk::Peer))))
        };
        self.consensus
            .configuration()
            .members
            .keys()
            .find(has_stale_disk)
            .map(|id| self.member_name(*id))
    }

    /// Fsyncs the last records of a node that has not failed. Returns an error unless the node was
    /// asked to stop or was removed from the cluster.
    pub(super) async fn finish(&mut self) -> Result<()> {
        self.consensus.request_marker();
        self.run_consensus(&mut Effects::default());
        self.log_writer.finish();
        let data_dir = &self.setup.scrubber.data_dir();
        if let Some(unsupported) = self.consensus.unsupported_store_version() {
            bail!(unsupported);
        } else if let Some(number) = self.shutdown.removed_by {
            tokio::time::sleep(REPLY_GRACE_PERIOD).await;
            lockout::mark_removed(data_dir, number)
                .context("cannot record on disk that this node was removed")?;
            tracing::warn!(
                number,
                "this node was removed from the cluster; it is stopping and will not start again"
            );
        } else {
            recent_starts::note_planned_stop(data_dir);
            tracing::info!("node stopped");
        }
        Ok(())
    }

    /// If this node diverged from the majority, records that on disk so that the same release
    /// cannot start again. A different release may start only if its replay reproduces the
    /// majority's state.
    pub(super) fn record_failure(&mut self, failure: anyhow::Error) -> anyhow::Error {
        let (Some(LockoutError::Diverged { .. }), Some(divergence)) =
            (failure.downcast_ref(), self.consensus.divergence.diverged().cloned())
        else {
            return failure;
        };
        let lockout_record = Diverged {
            release: binary::RELEASE.clone(),
            confirmed: self.consensus.confirmed_slot().min(divergence.slot.previous()),
            contradiction: divergence.to_string(),
        };
        if let Err(error) = lockout_record.write(&self.setup.scrubber.data_dir()) {
            return failure.context(format!(
                "this node must not be restarted, but could not record that on disk ({error}): do \
                 not start it manually"
            ));
        }
        let mut effects = Effects::default();
        self.consensus.record_state(divergence.most_common(), &mut effects);
        self.append(clock::now(), &mut effects);
        self.log_writer.finish();
        failure
    }
}
