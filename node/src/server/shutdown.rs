//! A planned stop of this node, in three steps:
//! 1. The page `/readyz` fails, so that load balancers send no new clients.
//! 2. A leader transfers its leadership. The node still serves its clients.
//! 3. The node accepts no more clients. It answers all requests that have arrived, and closes each
//!    connection immediately after its last reply. It exits after one second in any case.
//!
//! The node reads all requests before it closes a connection, because closing a socket with unread
//! data resets the connection. The client could then lose replies, and would not know whether its
//! request was executed.

use paxos::{HandoverRefusal, NodeId, Note, Now, PeerView};

use super::Server;
use super::connections::ClientSocket;
use crate::engine::clients::{Client, ClientId, Clients};
use crate::engine::{Engine, UnsupportedStoreVersion};

/// A stopping leader waits at most this long for a new leader.
const LEAVE_US_MAX: u64 = 2_000_000;
/// A stopping node waits this long for the next request of a client that waits for no reply. A busy
/// client sends it much sooner. Its connection then ends after a reply, not during a request.
const NEXT_REQUEST_US: u64 = 100_000;
/// Time limit for closing all client connections of a stopping node.
const CLOSES_US_MAX: u64 = 1_000_000;
/// After this part of [`CLOSES_US_MAX`], the node refuses the requests that still have to wait.
const HOLDS_US_MAX: u64 = 900_000;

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
    UnsupportedStoreVersion(UnsupportedStoreVersion),
}

impl NodeShutdown {
    /// Begins to stop the node. If it leads, the next tick transfers its leadership.
    pub fn begin(&mut self, engine: &Engine, now: Now) {
        if self.by_us.is_none() {
            self.by_us = Some(now.mono_us + LEAVE_US_MAX);
            self.awaits_leader =
                engine.replica.leading().is_some() || engine.replica.is_handing_over();
        }
    }

    /// Transfers the leadership of a stopping node. Call this function at each tick, because it may
    /// have to try again. Returns the next leader or an error, and `None` if there is nothing new
    /// to log.
    pub fn transfer(
        &mut self,
        engine: &mut Engine,
        now: Now,
    ) -> Option<Result<NodeId, HandoverRefusal>> {
        let leads = engine.replica.leading().is_some() && !engine.replica.is_handing_over();
        if self.by_us.is_none() || !self.awaits_leader || !leads {
            return None;
        }
        match engine.hand_over(now, None) {
            // Try again while the other voters form a quorum: one of them may be able to lead soon.
            Err(refusal)
                if refusal == HandoverRefusal::ChangeUnderWay || others_are_enough(engine, now) =>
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

    pub fn on_note(&mut self, engine: &Engine, now: Now, note: &Note) {
        match note {
            Note::Elected { .. } => self.awaits_leader = true,
            Note::HandoverGivenUp { .. } => self.awaits_leader = others_are_enough(engine, now),
            _ => {}
        }
    }

    pub(super) fn is_under_way(&self) -> bool {
        self.by_us.is_some() || self.removed_by.is_some()
    }

    pub(super) fn closes_connections(&self) -> bool {
        self.closes_since_us.is_some()
    }

    /// Returns true if the cluster can continue without this stopping node. This node should then
    /// not be elected again, and its peers should not rely on its vote.
    pub fn declines_leadership(&self, engine: &Engine, now: Now) -> bool {
        self.by_us.is_some() && other_leads(engine) && others_are_enough(engine, now)
    }

    /// Returns true if a node that was told to stop no longer has to wait for a new leader.
    pub fn is_over(&self, engine: &Engine, now: Now) -> bool {
        self.by_us
            .is_some_and(|by_us| !self.awaits_leader || other_leads(engine) || now.mono_us >= by_us)
    }
}

fn other_leads(engine: &Engine) -> bool {
    let replica = &engine.replica;
    replica.leader().is_some_and(|leader| leader != replica.id())
}

fn others_are_enough(engine: &Engine, now: Now) -> bool {
    let configuration = engine.configuration();
    let is_able =
        |peer: &PeerView| configuration.is_voter(peer.node) && peer.connected && peer.can_accept;
    let able = engine.replica.peer_views(now).iter().filter(|peer| is_able(peer)).count();
    able >= configuration.quorum_size()
}

impl Server {
    pub(super) fn begin_shutdown(&mut self, now: Now) {
        tracing::info!("stopping; if this node leads, it first transfers its leadership");
        self.latest_status.note_stop();
        self.shutdown.begin(&self.engine, now);
    }

    pub(super) fn transfer_before_stop(&mut self, now: Now) {
        match self.shutdown.transfer(&mut self.engine, now) {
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
            None if self.shutdown.is_over(&self.engine, now) => ExitReason::Asked,
            None => return None,
        };
        self.is_drained(now).then_some(reason)
    }

    /// Continues to disconnect the clients. Returns true when this is done or takes too long.
    fn is_drained(&mut self, now: Now) -> bool {
        let since_us = *self.shutdown.closes_since_us.get_or_insert_with(|| {
            // A removed node stops without a call of `begin_shutdown`.
            self.latest_status.note_stop();
            self.connections.stop_accepting.send_replace(true);
            now.mono_us
        });
        let closing_us = now.mono_us.saturating_sub(since_us);
        // No leader takes requests from a removed node.
        let has_leader =
            self.shutdown.removed_by.is_none() && self.engine.replica.happy_with(now).is_some();
        if !has_leader || closing_us >= HOLDS_US_MAX {
            // The clients then know that these requests were not executed.
            self.engine.refuse_unsent(now);
        }
        let clients = &mut self.engine.clients;
        for (id, socket) in &self.connections.sockets {
            if closing_us >= NEXT_REQUEST_US || clients.get(*id).is_some_and(Client::has_pending) {
                close_if_all_is_read(clients, *id, socket);
            }
        }
        let is_listening = self.connections.stop_accepting.receiver_count() > 0;
        (self.connections.sockets.is_empty() && !is_listening) || closing_us >= CLOSES_US_MAX
    }
}

/// Closes a connection after its last reply, unless the node still has to read bytes of a request.
pub(super) fn close_if_all_is_read(clients: &mut Clients, id: ClientId, socket: &ClientSocket) {
    let is_between_requests =
        |client: &Client| !client.is_ending() && !client.has_partial_request();
    let has_unread = || rustix::io::ioctl_fionread(&socket.stream).is_ok_and(|len| len > 0);
    if clients.get(id).is_some_and(is_between_requests) && !has_unread() {
        clients.close_after_replies(id);
    }
}
