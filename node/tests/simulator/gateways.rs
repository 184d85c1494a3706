//! Runs real gateways between some of the clients and the nodes, and injects gateway faults.

mod local_clients;
mod tap;
mod wires;

use std::collections::BTreeMap;

use gateway_core::{Event as Report, Gateway, Output, Reason, Settings, Socket, TICK_US};
use paxos::NodeId;

use super::coverage::Rare;
use super::machine::Connection;
use super::setup::{member, node_at};
use super::simulation::{Event, Simulation};
use super::{MS, SECOND};
use local_clients::Inbox;
pub use wires::Direction;
use wires::Wire;

#[derive(Default)]
pub struct Gateways {
    hosts: Vec<Host>,
    wires: BTreeMap<Connection, Wire>,
    /// Until this time, any write can break a connection between a gateway and a node.
    fragile_until_us: u64,
}

/// A gateway and its machine.
struct Host {
    gateway: Gateway,
    connections: BTreeMap<Socket, Connection>,
    /// The clients that have no wire (`local_clients.rs`).
    inboxes: BTreeMap<Socket, Inbox>,
    /// For each node and direction, the time until which no bytes pass between this machine and the
    /// node.
    cut_until_us: BTreeMap<(NodeId, Direction), u64>,
    /// The maximum duration of one iteration of the gateway's event loop. The longer an iteration,
    /// the more commands are sent together on a shared upstream connection.
    round_us_max: u64,
    is_in_round: bool,
}

impl Simulation {
    pub(super) fn start_gateways(&mut self) {
        for gateway in 0..self.plan.gateways {
            let host = self.new_host();
            self.gateways.hosts.push(host);
            let phase_us = self.chance.below(TICK_US);
            self.after(phase_us, Event::GatewayTick { gateway });
        }
    }

    /// Creates a gateway that is seeded with the addresses of some voters and has to discover the
    /// others.
    fn new_host(&mut self) -> Host {
        let voters = self.checker.configuration().voters().take(*self.chance.pick(&[1, 5, 5]));
        let has_random_faults = !self.plan.has_single_faults && !self.plan.faults.is_empty();
        let has_short_timeout = has_random_faults && self.chance.one_in(3);
        let gateway = Gateway::new(Settings {
            seeds: voters.map(|id| member(id).client_address).collect(),
            hold_us: if has_short_timeout { SECOND } else { self.plan.gateway_hold_us },
            memory_bytes_max: 64 << 20,
            secret: u128::from(self.chance.next()) << 64,
        });
        let round_us_max = *self.chance.pick(&[100, 5 * MS, 20 * MS]);
        let (connections, inboxes, cut_until_us) = Default::default();
        Host { gateway, connections, inboxes, cut_until_us, round_us_max, is_in_round: false }
    }

    pub(super) fn tick_gateway(&mut self, gateway: usize) {
        self.at_gateway(gateway, Gateway::tick);
        self.after(TICK_US, Event::GatewayTick { gateway });
    }

    /// Connects a client to a gateway.
    pub(super) fn dial_gateway(&mut self, gateway: usize) -> Connection {
        let socket = self.gateways.hosts[gateway].gateway.accept();
        self.add_wire(gateway, socket, None)
    }

    fn add_wire(&mut self, gateway: usize, socket: Socket, node: Option<NodeId>) -> Connection {
        let connection = self.new_connection();
        self.gateways.hosts[gateway].connections.insert(socket, connection);
        self.gateways.wires.insert(connection, Wire::new(gateway, socket, node));
        connection
    }

    fn gateway_receives(&mut self, connection: Connection, bytes: &[u8]) {
        let wire = self
            .gateways
            .wires
            .get_mut(&connection)
            .expect("the wire that delivered the bytes exists");
        let Wire { gateway, socket: Some(socket), node, .. } = *wire else { return };
        if node.is_some()
            && let Some(command) = wire.tap.gateway_reads(bytes, &mut self.coverage)
        {
            self.feed.note_blocked(command.as_command());
        }
        self.at_gateway(gateway, |gateway, now_us| gateway.on_received(now_us, socket, bytes));
    }

    /// Feeds input to a gateway and processes its output.
    fn at_gateway(&mut self, gateway: usize, what: impl FnOnce(&mut Gateway, u64)) {
        what(&mut self.gateways.hosts[gateway].gateway, self.time_us);
        let host = &mut self.gateways.hosts[gateway];
        if !std::mem::replace(&mut host.is_in_round, true) {
            let round_us = self.chance.below(host.round_us_max);
            self.after(round_us, Event::GatewayFlush { gateway });
        }
        self.process_gateway_output(gateway);
    }

    pub(super) fn flush_gateway(&mut self, gateway: usize) {
        let host = &mut self.gateways.hosts[gateway];
        host.is_in_round = false;
        host.gateway.flush();
        self.process_gateway_output(gateway);
    }

    fn process_gateway_output(&mut self, gateway: usize) {
        while let Some(output) = self.gateways.hosts[gateway].gateway.next_output() {
            match output {
                Output::Connect { socket, address } => {
                    let node = node_at(&address).expect("the address belongs to a member");
                    let connection = self.add_wire(gateway, socket, Some(node));
                    if self.process(node).is_none() {
                        self.close_wire_remotely(connection);
                    }
                }
                Output::Write(socket) => self.gateway_writes(gateway, socket),
                Output::Read(_) => {}
                Output::Close(socket) | Output::Release(socket) => {
                    self.gateway_closes(gateway, socket)
                }
                Output::Event(report) => self.note_report(gateway, &report),
            }
        }
    }

    fn gateway_writes(&mut self, gateway: usize, socket: Socket) {
        let host = &mut self.gateways.hosts[gateway];
        let bytes = host.gateway.unsent(socket).to_vec();
        host.gateway.on_sent(socket, bytes.len());
        if let Some(inbox) = host.inboxes.get_mut(&socket) {
            return inbox.bytes.extend_from_slice(&bytes);
        }
        let connection = host.connections[&socket];
        let wire = self.gateways.wires.get_mut(&connection).expect("an open socket has a wire");
        if wire.node.is_some() {
            wire.tap.gateway_writes(&bytes);
        }
        if !bytes.is_empty() {
            self.write_wire(connection, Direction::FromGateway, &bytes);
        }
    }

    fn gateway_closes(&mut self, gateway: usize, socket: Socket) {
        let Host { connections, inboxes, .. } = &mut self.gateways.hosts[gateway];
        if let Some(inbox) = inboxes.get_mut(&socket) {
            inbox.is_closed = true;
            return;
        }
        let connection = connections.remove(&socket).expect("a socket is closed once");
        if self.plan.has_single_faults && self.gateways.wires[&connection].has_client() {
            self.checker.fail(format!("a gateway closed a client: wire {}", connection.0));
        }
        self.close_wire(connection);
    }

    fn note_report(&mut self, gateway: usize, report: &Report) {
        self.trace(|| format!("gateway {gateway} {report:?}"));
        let rare = match report {
            Report::NodeChanged { .. }
            | Report::PathChanged { .. }
            | Report::UpstreamLost
            | Report::LeftInDoubt
            | Report::PopPutBack
            | Report::PopLost { .. } => return,
            Report::RoundFailed => Some(Rare::TentativeDiscarded),
            Report::Settled { was_executed: true } => Some(Rare::SettledExecuted),
            Report::Settled { was_executed: false } => Some(Rare::SettledVoid),
            _ if self.plan.has_single_faults => None,
            Report::ClientClosed(Reason::UnknownOutcome) => Some(Rare::ClosedInDoubt),
            Report::ClientClosed(Reason::MissedMessages) => Some(Rare::ClosedBeforeGap),
            Report::ClientClosed(Reason::NoService) => Some(Rare::ClosedWithoutService),
            Report::ClientClosed(_) | Report::ClusterReplaced => None,
        };
        match rare {
            Some(rare) => self.coverage.count(rare),
            None => self.checker.fail(format!("a gateway closed a client: {report:?}")),
        }
    }

    /// Whether every gateway sees all members as serving and has no client being rerouted.
    pub(super) fn have_gateways_converged(&self) -> bool {
        self.gateways.hosts.iter().all(|Host { gateway, .. }| {
            let serving = gateway.conditions().filter(|(_, condition)| condition.serves());
            serving.count() == self.checker.configuration().members.len()
                && gateway.stats().rerouting_count == 0
        })
    }

    /// Whether the gateways hold no state for disconnected clients.
    pub(super) fn gateways_leak_no_clients(&self) -> bool {
        let kept = self.gateways.hosts.iter().map(|host| host.gateway.stats().client_count);
        kept.sum::<usize>() == self.gateways.wires.values().filter(|wire| wire.has_client()).count()
    }

    // ---- faults -------------------------------------------------------------------------------

    /// Replaces a gateway with a new one.
    pub(super) fn crash_gateway(&mut self) {
        let gateway = self.chance.below(self.plan.gateways as u64) as usize;
        let host = self.new_host();
        let crashed = std::mem::replace(&mut self.gateways.hosts[gateway], host);
        for connection in crashed.connections.into_values() {
            self.break_wire(connection);
            self.close_wire(connection);
        }
        self.coverage.count(Rare::GatewayCrashed);
    }

    /// Partitions all gateways from a node. Sometimes the node can still receive from them. Returns
    /// the duration in µs.
    pub(super) fn cut_gateways(&mut self, node: NodeId) -> u64 {
        let cut_us = self.chance.between(100 * MS, 1_500 * MS);
        self.cut_direction(node, Direction::ToGateway, cut_us);
        if self.chance.one_in(2) {
            self.cut_direction(node, Direction::FromGateway, cut_us);
        }
        cut_us
    }

    pub(super) fn forget_replies(&mut self) {
        let cut_us = self.chance.between(200 * MS, SECOND);
        for node in self.ids() {
            let Some(nonce) = self.machines[&node].nonce() else { continue };
            if self.time_us + cut_us < self.plan.faults_us {
                self.cut_direction(node, Direction::ToGateway, cut_us);
                self.after(cut_us, Event::PowerCut { node, nonce });
            }
        }
    }

    fn cut_direction(&mut self, node: NodeId, direction: Direction, cut_us: u64) {
        for host in &mut self.gateways.hosts {
            host.cut_until_us.insert((node, direction), self.time_us + cut_us);
        }
    }

    /// Makes connections to nodes likely to break for a while. Returns the duration in µs.
    pub(super) fn make_wires_fragile(&mut self) -> u64 {
        let fragile_us = self.chance.between(20 * MS, 500 * MS);
        self.gateways.fragile_until_us = self.time_us + fragile_us;
        fragile_us
    }

    pub(super) fn heal_gateways(&mut self) {
        for host in &mut self.gateways.hosts {
            host.cut_until_us.clear();
        }
    }
}
