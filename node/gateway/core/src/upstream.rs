//! One client's upstream connection to a node, and the replies that the gateway expects on it.

use std::collections::VecDeque;
use std::sync::Arc;

use resp::Command;
use resp::gateway::{Frame, Request, SessionId};
use rules::rule;

use crate::new_chunk::Form;
use crate::nodes::{NodeKey, Nodes};
use crate::rounds::Allowance;
use crate::sockets::{Socket, Sockets, put_command};
use crate::state::{Mode, State};

/// The capacity of [`Upstream::awaited`] that an idle connection retains.
const AWAITED_KEPT: usize = 64;

#[derive(Debug)]
pub(crate) struct Upstream {
    pub(crate) socket: Socket,
    pub(crate) node: NodeKey,
    /// The preferred node at the time this connection was opened. Remembering it ensures that the
    /// client is rerouted at most once each time the preferred node changes.
    preferred: Option<NodeKey>,
    /// Whether the network path was already losing packets when this connection was opened, which
    /// means that there was no better node.
    was_lossy: bool,
    /// The replies that the gateway expects from the node, oldest first.
    pub(crate) awaited: VecDeque<Awaited>,
    pub(crate) has_state: bool,
    /// The tick at which input last arrived. `None` until the node has replied on this connection.
    pub(crate) input_tick: Option<u64>,
    /// Whether the connection will be inside `MULTI` after all commands sent so far, assuming that
    /// they succeed.
    pub(crate) is_in_multi: bool,
    /// The tick at which a Pub/Sub message last arrived.
    pub(crate) message_tick: Option<u64>,
    pub(crate) membership: Option<Membership>,
    pub(crate) allowance: Allowance,
}

/// What the subscribers on one multicast connection have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Group {
    pub(crate) node: NodeKey,
    pub(crate) mode: Arc<Mode>,
}

/// A subscriber's use of a multicast connection (`client/membership.rs`).
#[derive(Debug)]
pub(crate) struct Membership {
    pub(crate) multicast: Socket,
    pub(crate) stage: Stage,
    /// The frames from the connection whose turn is next.
    pub(crate) held: Vec<u8>,
    pub(crate) held_since_tick: u64,
    /// Whether the gateway has sent [`Request::Leave`].
    pub(crate) is_leaving: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It is still the turn of the subscriber's own connection.
    Joining,
    /// It is the multicast connection's turn.
    Joined,
    /// The multicast connection has broken, so the subscriber must resume.
    Lost { at_tick: u64 },
}

impl Membership {
    pub(crate) fn new(multicast: Socket) -> Membership {
        let (stage, held) = (Stage::Joining, Vec::new());
        Membership { multicast, stage, held, held_since_tick: 0, is_leaving: false }
    }

    pub(crate) fn hold(&mut self, frame: &Frame<'_>, nodes: &Nodes) {
        if self.held.is_empty() {
            self.held_since_tick = nodes.current_tick();
        }
        frame.put(&mut self.held);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    Plain,
    Chunk(Form),
    Settle,
    PutBack,
    Open(SessionId),
    /// The reply to a command that was replayed to restore the [`State`]. It is not forwarded to
    /// the client.
    Replayed {
        has_failed: bool,
    },
    Resume,
    RollCall,
    /// The error for an invalid command that the gateway sent instead of the client's.
    Rejection,
}

impl Upstream {
    pub(crate) fn new(socket: Socket, node: NodeKey, nodes: &Nodes) -> Upstream {
        Upstream {
            socket,
            node,
            preferred: nodes.preferred(),
            was_lossy: nodes.is_lossy(node),
            awaited: VecDeque::new(),
            has_state: false,
            input_tick: None,
            is_in_multi: false,
            message_tick: None,
            membership: None,
            allowance: Allowance::default(),
        }
    }

    /// Whether there is a new preferred node that this client has not tried yet.
    pub(crate) fn has_better_node(&self, nodes: &Nodes) -> bool {
        nodes.preferred().is_some_and(|node| node != self.node && Some(node) != self.preferred)
    }

    pub(crate) fn has_become_lossy(&self, nodes: &Nodes) -> bool {
        !self.was_lossy && nodes.is_lossy(self.node)
    }

    pub(crate) fn send(&mut self, command: Command<'_>, awaited: Awaited, sockets: &mut Sockets) {
        sockets.write(self.socket, |out| put_command(out, command));
        self.awaited.push_back(awaited);
    }

    pub(crate) fn send_request(
        &mut self,
        request: &Request,
        awaited: Option<Awaited>,
        sockets: &mut Sockets,
    ) {
        sockets.write(self.socket, |out| request.put(out));
        self.awaited.extend(awaited);
    }

    /// Frees the memory that a long pipeline has left behind.
    pub(crate) fn shrink(&mut self) {
        if self.awaited.is_empty() {
            self.awaited.shrink_to(AWAITED_KEPT);
        }
    }

    /// Tells the node how long the client has been connected. Nodes show ages in whole seconds.
    pub(crate) fn send_age(&mut self, ms: u64, nodes: &Nodes, sockets: &mut Sockets) {
        if ms >= 1_000 && nodes.has_roster(self.node) {
            self.send_request(&Request::Age { ms }, None, sockets);
        }
    }

    /// Offers the socket for reuse if nothing is on its way in either direction.
    pub(crate) fn release(&self, nodes: &Nodes, sockets: &mut Sockets) {
        let is_idle = self.input_tick.is_some()
            && self.awaited.is_empty()
            && self.membership.is_none()
            && sockets.buffered_bytes(self.socket) == 0;
        if is_idle && nodes.has_roster(self.node) {
            sockets.release(self.socket);
        }
    }

    /// Sends the commands that restore the client's state on this new connection.
    pub(crate) fn restore(&mut self, state: &State, sockets: &mut Sockets) {
        self.has_state = true;
        if rule!(RerouteBreaksWatch, state.is_watching()) {
            self.send_request(&Request::BreakWatch, None, sockets);
        }
        for (command, has_failed) in state.commands_to_replay() {
            self.send(command, Awaited::Replayed { has_failed }, sockets);
        }
        if let Some(resumption) = state.resumption() {
            self.send_request(&Request::Resume(resumption), Some(Awaited::Resume), sockets);
        }
    }
}
