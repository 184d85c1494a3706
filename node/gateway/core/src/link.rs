//! The connection of one client to a node, and the answers that the gateway expects on it.

use std::collections::VecDeque;

use resp::Command;
use resp::gateway::{Request, SessionId, put_command};
use rules::rule;

use crate::new_chunk::Form;
use crate::nodes::{NodeKey, Nodes};
use crate::sockets::{Socket, Sockets};
use crate::state::State;

#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) socket: Socket,
    pub(crate) node: NodeKey,
    /// The preferred node when this link was opened. The client moves to each new one only once.
    preferred: Option<NodeKey>,
    /// Whether the path was lossy when this link was opened. The client then had no better node.
    was_lossy: bool,
    /// The answers that the gateway expects from the node, oldest first.
    pub(crate) awaited: VecDeque<Awaited>,
    pub(crate) has_state: bool,
    /// When bytes have last arrived. `None` until the node has answered on this link.
    pub(crate) input_tick: Option<u64>,
    /// Whether the link is inside `MULTI` after all sent commands, assuming that they succeed.
    pub(crate) queues: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    Plain,
    Chunk(Form),
    Settle,
    Open(SessionId),
    /// The reply to a command that restores the [`State`]. The client does not get this reply
    /// again.
    Repeated {
        has_failed: bool,
    },
    Resume,
}

impl Link {
    pub(crate) fn new(socket: Socket, node: NodeKey, nodes: &Nodes) -> Link {
        Link {
            socket,
            node,
            preferred: nodes.preferred(),
            was_lossy: nodes.is_lossy(node),
            awaited: VecDeque::new(),
            has_state: false,
            input_tick: None,
            queues: false,
        }
    }

    /// Whether another node is preferred, which this client has not tried yet.
    pub(crate) fn has_better_node(&self, nodes: &Nodes) -> bool {
        nodes.preferred().is_some_and(|node| node != self.node && Some(node) != self.preferred)
    }

    pub(crate) fn has_become_lossy(&self, nodes: &Nodes) -> bool {
        !self.was_lossy && nodes.is_lossy(self.node)
    }

    pub(crate) fn send(&mut self, command: Command<'_>, awaited: Awaited, sockets: &mut Sockets) {
        sockets.write(self.socket, |out| put_command(out, command.words()));
        self.awaited.push_back(awaited);
    }

    pub(crate) fn ask(
        &mut self,
        request: &Request,
        awaited: Option<Awaited>,
        sockets: &mut Sockets,
    ) {
        sockets.write(self.socket, |out| request.put(out));
        self.awaited.extend(awaited);
    }

    /// Sends the commands that give this new link the state of the client's connection.
    pub(crate) fn restore(&mut self, state: &State, sockets: &mut Sockets) {
        self.has_state = true;
        if rule!(MoveBreaksWatch, state.is_watching()) {
            self.ask(&Request::BreakWatch, None, sockets);
        }
        for (command, has_failed) in state.repeated() {
            self.send(command, Awaited::Repeated { has_failed }, sockets);
        }
        if let Some(resumption) = state.resumption() {
            self.ask(&Request::Resume(resumption), Some(Awaited::Resume), sockets);
        }
    }
}
