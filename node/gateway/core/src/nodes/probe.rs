//! Tests whether each serving node still accepts new connections.
//!
//! Heartbeats cannot tell, because their connection may be days old. It survives a new certificate,
//! a new firewall rule and a node that reaches its client limit, but the connection of a new client
//! does not. A *probe* is a new connection that carries a single heartbeat.

use resp::gateway::{Introduction, Request, put_heartbeat};

use super::{Node, NodeKey, Nodes, REPLACE_TICKS};
use crate::events::Condition;
use crate::sockets::{Role, Socket, Sockets};

const INTERVAL_TICKS: u64 = 50;
/// The interval after a failure.
const RETRY_TICKS: u64 = 10;
/// A node is avoided after this many failures in a row. A single one may be a lost packet.
const FAILURES_MAX: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct Probe {
    socket: Option<Socket>,
    /// When the running probe times out, or else when the next one starts.
    due_at_tick: u64,
    failure_count: u32,
    /// How the last probe failed, once [`FAILURES_MAX`] is reached.
    failure: Option<Condition>,
}

impl Probe {
    /// Records that a new connection has worked.
    pub(super) fn succeed(&mut self, tick: u64, sockets: &mut Sockets) {
        self.close(tick + INTERVAL_TICKS, sockets);
        (self.failure_count, self.failure) = (0, None);
    }

    fn fail(&mut self, why: Condition, tick: u64, sockets: &mut Sockets) {
        self.close(tick + RETRY_TICKS, sockets);
        self.failure_count = self.failure_count.saturating_add(1);
        self.failure = (self.failure_count >= FAILURES_MAX).then_some(why);
    }

    pub(super) fn close(&mut self, next_tick: u64, sockets: &mut Sockets) {
        if let Some(socket) = self.socket.take() {
            sockets.close(socket);
        }
        self.due_at_tick = next_tick;
    }

    pub(super) fn is_failing(&self) -> bool {
        self.failure.is_some()
    }
}

impl Nodes {
    pub(super) fn run_probes(&mut self, sockets: &mut Sockets) {
        let Some(introduction) = self.introduction else { return };
        for Node { address, condition, probe, .. } in self.by_key.values_mut() {
            if !condition.serves() {
                probe.close(probe.due_at_tick, sockets);
            } else if self.tick >= probe.due_at_tick && probe.socket.is_some() {
                probe.fail(Condition::Silent, self.tick, sockets);
            } else if self.tick >= probe.due_at_tick {
                let socket = sockets.connect(Role::Heartbeat, address);
                // Without this, a node of release 0.5 would list the probe as a standalone gateway.
                let unlisted = Introduction { is_installed: true, ..introduction };
                sockets.write(socket, |out| {
                    put_heartbeat(out, false, None);
                    Request::Introduce(unlisted).put(out);
                });
                (probe.socket, probe.due_at_tick) = (Some(socket), self.tick + REPLACE_TICKS);
            }
        }
    }

    /// Ends the probe that uses `socket`, if there is one.
    pub(super) fn end_probe(
        &mut self,
        socket: Socket,
        result: Result<(), &Condition>,
        sockets: &mut Sockets,
    ) {
        let found = self.by_key.values_mut().find(|node| node.probe.socket == Some(socket));
        match (found, result) {
            (Some(node), Ok(())) => node.probe.succeed(self.tick, sockets),
            (Some(node), Err(why)) => node.probe.fail(why.clone(), self.tick, sockets),
            (None, _) => {}
        }
    }

    pub(crate) fn is_probe(&self, socket: Socket) -> bool {
        self.by_key.values().any(|node| node.probe.socket == Some(socket))
    }

    pub(super) fn fails_probes(&self, key: NodeKey) -> bool {
        self.by_key.get(&key).is_some_and(|node| node.probe.is_failing())
    }

    pub(crate) fn probe_failures(&self) -> impl Iterator<Item = (&str, &Condition)> {
        let serving = self.by_key.values().filter(|node| node.condition.serves());
        serving.filter_map(|node| Some((&node.address[..], node.probe.failure.as_ref()?)))
    }

    pub(crate) fn set_obstacle(&mut self, code: Option<u8>) {
        self.obstacle = code;
    }
}
