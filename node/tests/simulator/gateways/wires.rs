//! The gateways' simulated connections, called *wires*. Like TCP, they preserve byte order but may
//! delay the bytes and split them anywhere. If a connection breaks, any number of its trailing
//! bytes may be lost in each direction.

use bytes::BytesMut;
use gateway_core::Socket;
use paxos::NodeId;

use super::tap::Tap;
use crate::MS;
use crate::chance::Chance;
use crate::machine::Connection;
use crate::simulation::{Event, Simulation};

/// Maximum delay before retrying the delivery of bytes that cannot be delivered yet.
const RETRY_US: u64 = 40 * MS;
/// Maximum delay before a closed connection's last bytes reach the node, followed by the EOF.
const LATE_US: u64 = 150 * MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    ToGateway,
    FromGateway,
}

pub struct Wire {
    pub gateway: usize,
    /// `None` after the gateway has closed the connection, or has crashed.
    pub socket: Option<Socket>,
    /// The node at the other end, or `None` for a connection to a client.
    pub node: Option<NodeId>,
    pub tap: Tap,
    /// Whether the node or the client has closed the connection.
    is_closed_remotely: bool,
    /// The bytes in flight in each direction, indexed by [`Direction`].
    pipes: [Pipe; 2],
}

#[derive(Default)]
struct Pipe {
    bytes: BytesMut,
    /// Whether an EOF follows `bytes`.
    ends: bool,
    is_scheduled: bool,
}

impl Wire {
    pub fn new(gateway: usize, socket: Socket, node: Option<NodeId>) -> Wire {
        let (tap, pipes) = Default::default();
        let socket = Some(socket);
        Wire { gateway, socket, node, tap, is_closed_remotely: false, pipes }
    }

    pub fn has_client(&self) -> bool {
        self.node.is_none() && !self.is_closed_remotely
    }
}

impl Pipe {
    fn lose_tail(&mut self, chance: &mut Chance) {
        if chance.one_in(2) {
            self.bytes.truncate(chance.below(self.bytes.len() as u64) as usize);
        }
    }

    /// Removes and returns the bytes for the next delivery: usually all of them, sometimes a random
    /// prefix.
    fn take(&mut self, chance: &mut Chance) -> BytesMut {
        match chance.one_in(4) {
            true => self.bytes.split_to(chance.between(1, self.bytes.len() as u64) as usize),
            false => self.bytes.split(),
        }
    }
}

impl Simulation {
    pub(crate) fn is_wire(&self, connection: Connection) -> bool {
        self.gateways.wires.contains_key(&connection)
    }

    pub(crate) fn write_wire(
        &mut self,
        connection: Connection,
        direction: Direction,
        bytes: &[u8],
    ) {
        let Some(wire) = self.gateways.wires.get_mut(&connection) else { return };
        let pipe = &mut wire.pipes[direction as usize];
        if wire.socket.is_none() {
            wire.tap.node_writes_late(bytes, &mut self.coverage);
        } else if !pipe.ends {
            pipe.bytes.extend_from_slice(bytes);
            let is_fragile = wire.node.is_some() && !self.is_recovering;
            if is_fragile && self.time_us < self.gateways.fragile_until_us && self.chance.one_in(4)
            {
                self.break_wire(connection);
            }
            self.schedule_flow(connection, direction);
        }
    }

    /// The node or the client closes its connection to a gateway.
    pub(crate) fn close_wire_remotely(&mut self, connection: Connection) {
        let Some(wire) = self.gateways.wires.get_mut(&connection) else { return };
        wire.is_closed_remotely = true;
        self.end_pipe(connection, Direction::ToGateway);
    }

    /// The gateway closes a connection.
    pub(super) fn close_wire(&mut self, connection: Connection) {
        let wire = self.gateways.wires.get_mut(&connection).expect("an open socket has a wire");
        wire.socket = None;
        wire.tap.gateway_leaves(&mut self.coverage);
        self.end_pipe(connection, Direction::FromGateway);
    }

    pub(super) fn break_wire(&mut self, connection: Connection) {
        let wire = self.gateways.wires.get_mut(&connection).expect("the wire exists");
        for pipe in &mut wire.pipes {
            pipe.lose_tail(&mut self.chance);
        }
        self.trace(|| format!("wire {} breaks", connection.0));
        self.end_pipe(connection, Direction::ToGateway);
        self.end_pipe(connection, Direction::FromGateway);
    }

    /// Call this when a node's process has exited.
    pub(crate) fn break_wires_of(&mut self, node: NodeId) {
        let wires = self.gateways.wires.iter().filter(|(_, wire)| wire.node == Some(node));
        for connection in Vec::from_iter(wires.map(|(connection, _)| *connection)) {
            self.break_wire(connection);
            self.close_wire_remotely(connection);
        }
    }

    fn end_pipe(&mut self, connection: Connection, direction: Direction) {
        let wire = self.gateways.wires.get_mut(&connection).expect("the wire exists");
        if !std::mem::replace(&mut wire.pipes[direction as usize].ends, true) {
            self.schedule_flow(connection, direction);
        }
    }

    fn schedule_flow(&mut self, connection: Connection, direction: Direction) {
        let wire = self.gateways.wires.get_mut(&connection).expect("the wire exists");
        if std::mem::replace(&mut wire.pipes[direction as usize].is_scheduled, true) {
            return;
        }
        let longest_us = match direction {
            _ if wire.node.is_none() || self.is_recovering => 200,
            Direction::FromGateway if wire.pipes[direction as usize].ends => {
                *self.chance.pick(&[MS, LATE_US, LATE_US])
            }
            _ => self.plan.delay_us.1,
        };
        let delay_us = self.chance.between(20, longest_us);
        self.after(delay_us, Event::Flow { connection, direction });
    }

    fn is_stalled(&self, wire: &Wire, direction: Direction) -> bool {
        let host = &self.gateways.hosts[wire.gateway];
        let is_cut = |node| {
            // Unless the plan sets `hints` (closed connections are noticed immediately), a
            // connection to a dead node process goes silent instead of closing.
            let is_dead = !self.plan.hints && self.process(node).is_none() && wire.socket.is_some();
            is_dead || host.cut_until_us.get(&(node, direction)) > Some(&self.time_us)
        };
        wire.node.is_some_and(is_cut)
            || match direction {
                Direction::ToGateway => {
                    wire.socket.is_some_and(|socket| !host.gateway.may_read(socket))
                }
                Direction::FromGateway => {
                    wire.node.is_some_and(|it| self.paused_until_us.contains_key(&it))
                }
            }
    }

    /// Delivers some bytes, or the EOF.
    pub(crate) fn flow(&mut self, connection: Connection, direction: Direction) {
        let Some(wire) = self.gateways.wires.get(&connection) else { return };
        if self.is_stalled(wire, direction) {
            let delay_us = self.chance.between(MS, RETRY_US);
            return self.after(delay_us, Event::Flow { connection, direction });
        }
        let wire = self.gateways.wires.get_mut(&connection).expect("the wire exists");
        let pipe = &mut wire.pipes[direction as usize];
        pipe.is_scheduled = false;
        if pipe.bytes.is_empty() {
            return self.deliver_eof(connection, direction);
        }
        let bytes = pipe.take(&mut self.chance);
        let Wire { node, is_closed_remotely, .. } = *wire;
        let pipe = &wire.pipes[direction as usize];
        if pipe.ends || !pipe.bytes.is_empty() {
            self.schedule_flow(connection, direction);
        }
        let start = bytes[..bytes.len().min(160)].escape_ascii();
        self.trace(|| format!("wire {} of {node:?} {direction:?} {start}", connection.0));
        match (direction, node) {
            (Direction::ToGateway, _) => self.gateway_receives(connection, &bytes),
            _ if is_closed_remotely => {}
            (_, Some(node)) => {
                self.at(node, |process, now| process.request(now, connection, &bytes))
            }
            (_, None) => self.reply(connection, &bytes),
        }
    }

    fn deliver_eof(&mut self, connection: Connection, direction: Direction) {
        let Wire { gateway, socket, node, is_closed_remotely, .. } =
            self.gateways.wires[&connection];
        match (direction, socket) {
            (Direction::ToGateway, None) => {}
            (Direction::ToGateway, Some(socket)) => {
                self.trace(|| format!("wire {} EOF at the gateway", connection.0));
                self.at_gateway(gateway, |gateway, now_us| gateway.on_eof(now_us, socket));
            }
            // Postpone the node's EOF until the gateway has closed its end, so that the gateway
            // notices a broken connection first.
            (Direction::FromGateway, Some(_)) => self.schedule_flow(connection, direction),
            (Direction::FromGateway, None) => {
                self.gateways.wires.remove(&connection);
                match node {
                    _ if is_closed_remotely => {}
                    Some(node) => self.at(node, |process, _| process.hang_up(connection)),
                    None => self.closed(connection),
                }
            }
        }
    }
}
