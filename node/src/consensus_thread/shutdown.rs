//! A planned stop of this node, in three steps:
//! 1. The page `/readyz` fails, so that load balancers send no new clients.
//! 2. A leader transfers its leadership. The node still serves its clients.
//! 3. The data thread answers the remaining requests and closes the connections
//!    (`data_thread/stopping.rs`). The node exits after one second in any case.

use std::sync::atomic::Ordering::Relaxed;

use paxos::{HandoverRefusal, NodeId, Note, Now, PeerView};

use super::ConsensusThread;
use crate::consensus::{Consensus, UnsupportedStoreVersion};
use crate::mailboxes::{Order, REFUSES_AFTER_US};

/// A stopping leader waits at most this long for a new leader.
const LEAVE_US_MAX: u64 = 2_000_000;
/// Time limit for closing all client connections of a stopping node.
const CLOSES_US_MAX: u64 = 1_000_000;

#[derive(Debug, Default)]
pub struct NodeShutdown {
    /// Deadline for the leadership transfer. `None` if the node was not told to stop.
    by_us: Option<u64>,
    /// Whether to wait until another node leads. `false` if this node does not lead, or if too few
    /// other nodes are left to elect a new leader.
    awaits_leader: bool,
    /// Whether the log already says why the leadership transfer has to wait.
    wait_is_logged: bool,
    /// Number of the configuration that removed this node from the cluster. `None` as long as other
    /// nodes still need this node.
    pub(super) removed_by: Option<u32>,
    /// When the node began to close the connections of its clients.
    closes_since_us: Option<u64>,
    /// Whether the node stops because its data thread is blocked.
    pub(super) is_blocked: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum ExitReason {
    Asked,
    /// This node was removed by the configuration with this number, and is no longer needed.
    Removed(u32),
    /// The journal or a snapshot file could not be written or read. The text contains the error.
    Disk(String),
    /// Divergence: the other members agree on another state. The text names both states.
    Outvoted(String),
    /// Divergence: there are too few members to decide which of two states is right.
    Divided(String),
    /// The log holds batches from another process of this node, with the same or a higher number of
    /// starts. So this machine was cloned, or its disk is an older copy.
    RunsTwice,
    /// The data thread neither works nor answers (`watchdog.rs`).
    Blocked,
    UnsupportedStoreVersion(UnsupportedStoreVersion),
}

impl NodeShutdown {
    /// Begins to stop the node. If it leads, the next tick transfers its leadership.
    pub fn begin(&mut self, consensus: &Consensus, now: Now) {
        if self.by_us.is_none() {
            self.by_us = Some(now.mono_us + LEAVE_US_MAX);
            self.awaits_leader =
                consensus.replica.leading().is_some() || consensus.replica.is_handing_over();
        }
    }

    /// Transfers the leadership of a stopping node. Call this function at each tick, because it may
    /// have to try again. Returns the next leader or an error, and `None` if there is nothing new
    /// to log.
    pub fn transfer(
        &mut self,
        consensus: &mut Consensus,
        now: Now,
    ) -> Option<Result<NodeId, HandoverRefusal>> {
        let leads = consensus.replica.leading().is_some() && !consensus.replica.is_handing_over();
        if self.by_us.is_none() || !self.awaits_leader || !leads {
            return None;
        }
        match consensus.hand_over(now, None) {
            // Try again while the other voters form a quorum: one of them may be able to lead soon.
            Err(refusal)
                if refusal == HandoverRefusal::ChangeUnderWay
                    || others_are_enough(consensus, now) =>
            {
                let is_logged = std::mem::replace(&mut self.wait_is_logged, true);
                (!is_logged).then_some(Err(refusal))
            }
            handed => {
                self.awaits_leader = handed.is_ok();
                Some(handed)
            }
        }
    }

    pub fn on_note(&mut self, consensus: &Consensus, now: Now, note: &Note) {
        match note {
            Note::Elected { .. } => self.awaits_leader = true,
            Note::HandoverGivenUp { .. } => self.awaits_leader = others_are_enough(consensus, now),
            _ => {}
        }
    }

    pub(super) fn is_under_way(&self) -> bool {
        self.by_us.is_some() || self.removed_by.is_some()
    }

    /// Returns true if the cluster can continue without this stopping node. This node should then
    /// not be elected again, and its peers should not rely on its vote.
    pub fn declines_leadership(&self, consensus: &Consensus, now: Now) -> bool {
        self.by_us.is_some() && other_leads(consensus) && others_are_enough(consensus, now)
    }

    /// Returns true if a node that was told to stop no longer has to wait for a new leader.
    pub fn is_over(&self, consensus: &Consensus, now: Now) -> bool {
        self.by_us.is_some_and(|by_us| {
            !self.awaits_leader || other_leads(consensus) || now.mono_us >= by_us
        })
    }
}

fn other_leads(consensus: &Consensus) -> bool {
    let replica = &consensus.replica;
    replica.leader().is_some_and(|leader| leader != replica.id())
}

fn others_are_enough(consensus: &Consensus, now: Now) -> bool {
    let configuration = consensus.configuration();
    let is_able =
        |peer: &PeerView| configuration.is_voter(peer.node) && peer.connected && peer.can_accept;
    let able = consensus.replica.peer_views(now).iter().filter(|peer| is_able(peer)).count();
    able >= configuration.quorum_size()
}

impl ConsensusThread {
    pub(super) fn begin_shutdown(&mut self, now: Now) {
        tracing::info!("stopping; if this node leads, it first transfers its leadership");
        self.setup.latest_status.note_stop();
        self.shutdown.begin(&self.consensus, now);
    }

    pub(super) fn transfer_before_stop(&mut self, now: Now) {
        match self.shutdown.transfer(&mut self.consensus, now) {
            None => {}
            Some(Ok(to)) => tracing::info!(%to, "transferring leadership before stopping"),
            Some(Err(refusal)) => {
                let why = self.refusal_text(refusal);
                if self.shutdown.awaits_leader {
                    tracing::info!(why, "cannot transfer leadership yet; trying again");
                } else {
                    tracing::info!(why, "stopping without a leadership transfer");
                }
            }
        }
    }

    /// Returns the reason for the stop if this node can exit now. Call this function at each tick.
    pub(super) fn finished_shutdown(&mut self, now: Now) -> Option<ExitReason> {
        let reason = match self.shutdown.removed_by {
            Some(number) => ExitReason::Removed(number),
            None if !self.shutdown.is_over(&self.consensus, now) => return None,
            None if self.shutdown.is_blocked => ExitReason::Blocked,
            None => ExitReason::Asked,
        };
        self.is_drained(now).then_some(reason)
    }

    /// Lets the data thread disconnect the clients. Returns true when this is done or takes too long.
    fn is_drained(&mut self, now: Now) -> bool {
        let since_us = *self.shutdown.closes_since_us.get_or_insert_with(|| {
            // A removed node stops without a call of `begin_shutdown`.
            self.setup.latest_status.note_stop();
            self.setup.mailboxes.order(Order::CloseConnections);
            now.mono_us
        });
        let closing_us = now.mono_us.saturating_sub(since_us);
        if closing_us >= REFUSES_AFTER_US {
            self.consensus.give_up_unsent_batches();
        }
        self.setup.mailboxes.has_closed_connections.load(Relaxed) || closing_us >= CLOSES_US_MAX
    }
}
