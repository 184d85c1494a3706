//! The per-client side of commands such as `CLIENT LIST`. The rules are in `broadcast.rs`.

use resp::CommandBuf;
use resp::gateway::{Frame, NAME, Request};

use super::{Client, Shared};
use crate::broadcast::{Broadcast, Caller, Kind, Network, Step};
use crate::sockets::Socket;
use crate::upstream::Awaited;

const NOT_IN_TRANSACTION: &[u8] =
    b"-ERR Command not allowed inside a transaction, where it would cover only one node\r\n";

/// Returns a command that every node rejects. Inside `MULTI`, it makes the `EXEC` fail.
pub(super) fn invalid_command() -> CommandBuf {
    CommandBuf::of([NAME])
}

impl Shared {
    pub(super) fn network(&mut self) -> Network<'_> {
        Network { nodes: &self.nodes, sockets: &mut self.sockets, pool: &mut self.broadcast_pool }
    }
}

impl Client {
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
        let (Some(upstream), Some(command)) = (&mut self.upstream, self.requests.get(0)) else {
            return true;
        };
        let caller =
            Caller { socket: self.socket, node: upstream.node, state: &self.state, command };
        let broadcast =
            self.broadcast.get_or_insert_with(|| Box::new(Broadcast::new(kind, &shared.nodes)));
        match broadcast.advance(&caller, &mut shared.network()) {
            Step::Send => return true,
            Step::Wait => {}
            Step::CallRoll => {
                let awaited = Some(Awaited::RollCall);
                upstream.send_request(&Request::RollCall, awaited, &mut shared.sockets);
            }
            Step::Substitute(reply) => {
                self.forward_reply(reply, shared);
                return self.advance_broadcast(shared);
            }
        }
        false
    }

    /// Handles the reply to the [`invalid_command`] that was sent for the oldest pending command.
    pub(super) fn reject_in_transaction(&mut self, reply: &[u8], shared: &mut Shared) {
        // After a reroute, the transaction is replayed and must fail again.
        self.requests.replace_first(invalid_command());
        self.forward_reply(if reply.is_empty() { reply } else { NOT_IN_TRANSACTION }, shared);
    }

    pub(crate) fn on_broadcast_frame(
        &mut self,
        socket: Socket,
        frame: &Frame<'_>,
        shared: &mut Shared,
    ) {
        if let Some(broadcast) = &mut self.broadcast {
            broadcast.on_frame(socket, frame, &mut shared.network());
        }
    }

    pub(crate) fn on_broadcast_error(&mut self, socket: Socket, shared: &mut Shared) {
        if let Some(broadcast) = &mut self.broadcast {
            broadcast.on_error(socket, &mut shared.network());
        }
    }
}
