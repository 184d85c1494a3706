//! Keeps broadcast connections open between commands. Otherwise a client that polls `CLIENT LIST`
//! would cost each node a TLS handshake per command, and would use up the gateway's local ports.

use resp::CommandBuf;

use crate::nodes::NodeKey;
use crate::sockets::{Role, Socket, Sockets};

/// How long an unused connection stays open.
const IDLE_TICKS: u64 = 20;

#[derive(Debug, Default)]
pub(crate) struct Pool {
    /// The most recently used connection comes last.
    idle: Vec<Idle>,
}

/// The node and the `AUTH` command of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Key {
    pub(super) node: NodeKey,
    pub(super) credentials: Option<CommandBuf>,
}

#[derive(Debug)]
struct Idle {
    socket: Socket,
    key: Key,
    since_tick: u64,
}

impl Pool {
    pub(super) fn put(&mut self, socket: Socket, key: Key, tick: u64, sockets: &mut Sockets) {
        sockets.set_role(socket, Role::IdleBroadcast);
        self.idle.push(Idle { socket, key, since_tick: tick });
    }

    pub(super) fn take(&mut self, key: &Key, sockets: &Sockets) -> Option<Socket> {
        let is_usable = |idle: &Idle| idle.key == *key && sockets.role(idle.socket).is_some();
        Some(self.idle.remove(self.idle.iter().rposition(is_usable)?).socket)
    }

    /// Closes idle connections until there is room for `count` new ones. Returns false if that is
    /// not enough.
    pub(super) fn make_room(&mut self, count: usize, sockets: &mut Sockets) -> bool {
        while !sockets.has_spare(count) && !self.idle.is_empty() {
            sockets.close(self.idle.remove(0).socket);
        }
        sockets.has_spare(count)
    }

    pub(crate) fn tick(&mut self, tick: u64, sockets: &mut Sockets) {
        let expired_count = self.idle.partition_point(|idle| tick >= idle.since_tick + IDLE_TICKS);
        for idle in self.idle.drain(..expired_count) {
            sockets.close(idle.socket);
        }
        self.make_room(0, sockets);
    }
}
