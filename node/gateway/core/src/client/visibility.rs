//! Keeps a client visible to commands such as `CLIENT LIST`.
//!
//! Such a command finds a client only through its upstream connection. An idle client therefore
//! reconnects when that connection breaks, and a client that moves to a new leader keeps its
//! previous connection until the new node has registered it.

use resp::CommandBuf;
use resp::gateway::Frame;

use super::{Client, Phase, Shared};
use crate::nodes::{NodeKey, Nodes};
use crate::sockets::{Role, Socket};
use crate::upstream::Awaited;

/// The minimum time that the previous upstream connection stays open.
const OVERLAP_TICKS: u64 = 3;

/// An idle upstream connection to the previous leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Previous {
    socket: Socket,
    node: NodeKey,
    closes_at_tick: u64,
}

impl Client {
    /// Gives up an idle upstream connection in favor of a better node.
    pub(super) fn retire_upstream(&mut self, shared: &mut Shared) {
        self.close_previous(shared);
        let Some(upstream) = self.upstream.take() else { return };
        let was_unlisted = std::mem::replace(&mut self.is_unlisted, true);
        if was_unlisted || !shared.sockets.has_spare(1) {
            return shared.sockets.close(upstream.socket);
        }
        shared.sockets.set_role(upstream.socket, Role::PreviousUpstream { client: self.socket });
        let closes_at_tick = shared.nodes.current_tick() + OVERLAP_TICKS;
        self.previous =
            Some(Previous { socket: upstream.socket, node: upstream.node, closes_at_tick });
    }

    pub(crate) fn on_previous_frame(&mut self, frame: &Frame<'_>, shared: &mut Shared) {
        if self.previous.is_some() && *frame == Frame::Close {
            self.close_previous(shared);
            self.leave(shared);
        }
    }

    pub(crate) fn close_previous(&mut self, shared: &mut Shared) {
        if let Some(previous) = self.previous.take() {
            shared.sockets.close(previous.socket);
        }
    }

    pub(super) fn is_previous_due(&self, nodes: &Nodes) -> bool {
        self.previous.is_some_and(|previous| {
            let is_needed = self.is_unlisted && nodes.serves(previous.node);
            nodes.current_tick() >= previous.closes_at_tick && !is_needed
        })
    }

    /// Whether the client has lost its upstream connection, and no command will open another.
    pub(crate) fn needs_reconnect(&self) -> bool {
        self.is_unlisted
            && self.upstream.is_none()
            && self.phase == Phase::Open
            && !self.is_searching()
    }

    pub(crate) fn has_name(&self) -> bool {
        !self.state.name().is_empty()
    }

    /// Opens an upstream connection for an idle client.
    pub(crate) fn reconnect(&mut self, shared: &mut Shared) {
        // Nodes soon close an unauthenticated connection.
        if !self.has_access(shared) {
            self.is_unlisted = false;
        } else if !self.open_upstream(shared) {
            // The remaining nodes may never serve, so try them all again.
            self.search.end();
        }
    }

    /// Determines whether the node of a new upstream connection has registered the client, with its
    /// user, name and subscriptions. Call this after sending.
    pub(super) fn confirm_listing(&mut self, shared: &mut Shared) {
        let Some(upstream) = self.upstream.as_mut().filter(|_| self.is_unlisted) else { return };
        if upstream.input_tick.is_some() {
            let is_replay = |it: &Awaited| matches!(it, Awaited::Replayed { .. } | Awaited::Resume);
            self.is_unlisted = !upstream.has_state || upstream.awaited.iter().any(is_replay);
        } else if upstream.awaited.is_empty() {
            // Only a reply proves it. Every user may send `HELLO`.
            let hello = CommandBuf::of(["HELLO"]);
            let awaited = Awaited::Replayed { has_failed: false };
            upstream.send(hello.as_command(), awaited, &mut shared.sockets);
        }
    }

    /// Returns the node on which the client is registered, or `Some(None)` if it is displaced.
    /// Returns `None` for a client that no command needs to find.
    pub(crate) fn location(&self) -> Option<Option<NodeKey>> {
        match (self.is_unlisted, self.previous) {
            _ if self.phase != Phase::Open => None,
            (true, previous) => Some(previous.map(|previous| previous.node)),
            (false, _) => self.upstream.as_ref().map(|upstream| Some(upstream.node)),
        }
    }
}
