//! Keeps a client visible to commands such as `CLIENT LIST`, and runs those commands for it.
//!
//! Such a command finds a client only through its upstream connection. An idle client therefore
//! reconnects when that connection breaks, and a client that moves to a new leader keeps its
//! previous connection until the new one has had time to open.

use resp::CommandBuf;
use resp::gateway::Frame;

use super::{Client, Phase, Shared};
use crate::broadcast::{Broadcast, Caller, Kind};
use crate::nodes::Nodes;
use crate::sockets::{Role, Socket};
use crate::upstream::Awaited;

/// How long the previous upstream connection stays open.
const OVERLAP_TICKS: u64 = 3;

/// An idle upstream connection to the previous leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Previous {
    socket: Socket,
    closes_at_tick: u64,
}

impl Client {
    /// Gives up an idle upstream connection in favor of a better node.
    pub(super) fn retire_upstream(&mut self, shared: &mut Shared) {
        self.close_previous(shared);
        let Some(upstream) = self.upstream.take() else { return };
        self.is_unlisted = true;
        if !shared.sockets.has_spare(1) {
            return shared.sockets.close(upstream.socket);
        }
        shared.sockets.set_role(upstream.socket, Role::PreviousUpstream { client: self.socket });
        let closes_at_tick = shared.nodes.current_tick() + OVERLAP_TICKS;
        self.previous = Some(Previous { socket: upstream.socket, closes_at_tick });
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
        self.previous.is_some_and(|previous| nodes.current_tick() >= previous.closes_at_tick)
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

    /// Opens an upstream connection for an idle client. A failure is not a reason to close it.
    pub(crate) fn reconnect(&mut self, shared: &mut Shared) {
        // Nodes soon close an unauthenticated connection.
        if !self.has_access(shared) {
            self.is_unlisted = false;
        } else if self.open_upstream(shared) {
            // A connection counts as opening until its first reply. Every user may send `HELLO`.
            let hello = CommandBuf::of(["HELLO"]);
            let upstream = self.upstream.as_mut().expect("it was just opened");
            upstream.send(
                hello.as_command(),
                Awaited::Replayed { has_failed: false },
                &mut shared.sockets,
            );
        }
    }

    /// Starts or continues the broadcast of the oldest pending command, if it needs one. Returns
    /// true once that command may be sent on the client's own connection.
    pub(super) fn advance_broadcast(&mut self, shared: &mut Shared) -> bool {
        let Some(kind) = self.requests.get(0).and_then(Kind::of) else { return true };
        // The other nodes would execute a command that the client's own node queues or rejects.
        if self.state.is_in_transaction()
            || self.state.accepts_only_subscriptions()
            || !self.has_access(shared)
        {
            return true;
        }
        // Otherwise the previous node would count or kill the caller as if it were another client.
        self.close_previous(shared);
        let (Some(upstream), Some(command)) = (&self.upstream, self.requests.get(0)) else {
            return true;
        };
        let caller =
            Caller { socket: self.socket, node: upstream.node, state: &self.state, command };
        let broadcast =
            self.broadcast.get_or_insert_with(|| Box::new(Broadcast::new(kind, &shared.nodes)));
        if let Some(reply) = broadcast.substitute_reply() {
            self.forward_reply(&reply, shared);
            return false;
        }
        broadcast.advance(&caller, &shared.nodes, &mut shared.sockets)
    }

    pub(crate) fn on_broadcast_frame(
        &mut self,
        socket: Socket,
        frame: &Frame<'_>,
        shared: &mut Shared,
    ) {
        if let Some(broadcast) = &mut self.broadcast {
            broadcast.on_frame(socket, frame, &mut shared.sockets);
        }
    }

    pub(crate) fn on_broadcast_error(&mut self, socket: Socket, shared: &mut Shared) {
        shared.nodes.note_reroutes();
        if let Some(broadcast) = &mut self.broadcast {
            broadcast.close(socket, &mut shared.sockets);
        }
    }
}
