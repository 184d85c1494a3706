//! A test rig that runs a real gateway in front of three nodes. It has two clients: the one under
//! test and its *neighbor*. The test controls which bytes are delivered.

use std::collections::BTreeMap;

use config::Behaviour;
use gateway_core::{Event, Gateway, Output, Settings, Socket, TICK_US};
use node::data::clients::ClientId;
use store::resp::gateway::{Request, put_command};
use store::resp::{RequestLimits, RequestParser};

use crate::exactly_once::cluster::{Cluster, as_text, configuration, id_of};
use crate::exactly_once::dispatch;

/// The address of the client under test. The neighbor (the second client) connects without an
/// address.
pub(crate) const ADDRESS: &str = "10.0.0.9:4711";
const STEPS_MAX: usize = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    ToNode,
    FromNode,
}

/// A scheduled break: the upstream connection breaks after this many more bytes in this direction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Break {
    pub(crate) direction: Direction,
    pub(crate) after_bytes: usize,
}

pub(crate) struct Rig {
    pub(crate) cluster: Cluster,
    pub(crate) leader: usize,
    /// The scheduled breaks, consumed from last to first.
    pub(crate) breaks: Vec<Break>,
    /// The index of a node whose traffic to and from the gateway is held back.
    pub(crate) stalled: Option<usize>,
    /// The upstream connections on which the node's output is held back.
    pub(crate) delayed: Vec<Socket>,
    /// Whether new multicast connections are held back, so that no subscriber can join them.
    pub(crate) delays_multicasts: bool,
    /// Whether the followers' replies in read rounds are held back.
    pub(crate) delays_rounds: bool,
    pub(crate) failed_round_count: usize,
    /// Every multicast connection that the gateway has opened.
    pub(crate) multicasts: Vec<Socket>,
    /// The bytes that the client has received.
    pub(crate) received: Vec<u8>,
    pub(crate) is_closed: bool,
    pub(crate) settled_count: usize,
    pub(crate) doubt_count: usize,
    /// The reason of each [`Event::PopLost`].
    pub(crate) lost_pops: Vec<String>,
    received_by_neighbor: Vec<u8>,
    /// The bytes received by each client added with [`Rig::add_worker`].
    pub(crate) workers: BTreeMap<Socket, Vec<u8>>,
    /// Whether the client has closed its connection without the gateway having read the EOF yet.
    has_unread_eof: bool,
    client_reads: bool,
    gateway: Gateway,
    client: Socket,
    neighbor: Socket,
    wires: BTreeMap<Socket, Wire>,
    next_tick_us: u64,
}

/// A connection from the gateway to a node.
struct Wire {
    index: usize,
    id: ClientId,
    unread: Vec<u8>,
    /// Also true if `carries_rounds`.
    is_heartbeat: bool,
    carries_rounds: bool,
    /// Whether the gateway has closed the connection. The node still reads what was already sent.
    is_closed_by_gateway: bool,
}

impl Rig {
    pub(crate) fn new() -> Rig {
        Rig::with(Behaviour::default())
    }

    pub(crate) fn with(behaviour: Behaviour) -> Rig {
        let (cluster, leader) = Cluster::with_behaviour(behaviour);
        let seeds = configuration(3).members.into_values().map(|it| it.client_address).collect();
        let settings =
            Settings { seeds, hold_us: 15_000_000, memory_bytes_max: 1 << 30, secret: 7 };
        let mut gateway = Gateway::new(settings);
        let mut rig = Rig {
            cluster,
            leader,
            breaks: Vec::new(),
            stalled: None,
            delayed: Vec::new(),
            delays_multicasts: false,
            delays_rounds: false,
            failed_round_count: 0,
            multicasts: Vec::new(),
            client_reads: true,
            received: Vec::new(),
            is_closed: false,
            settled_count: 0,
            doubt_count: 0,
            lost_pops: Vec::new(),
            received_by_neighbor: Vec::new(),
            workers: BTreeMap::new(),
            has_unread_eof: false,
            client: gateway.accept_from(ADDRESS.parse().unwrap()),
            neighbor: gateway.accept(),
            gateway,
            wires: BTreeMap::new(),
            next_tick_us: 0,
        };
        // An initial write opens a gateway session, so that the test's first write is sent without
        // delay.
        rig.step();
        assert_eq!(rig.ask("DEL nothing"), ":0");
        rig
    }

    /// Sends commands, separated by "; ", as one pipeline.
    pub(crate) fn send(&mut self, lines: &str) {
        self.send_as(self.client, lines);
    }

    pub(crate) fn send_as_neighbor(&mut self, lines: &str) {
        self.send_as(self.neighbor, lines);
    }

    /// Connects one more client, which sends these commands.
    pub(crate) fn add_worker(&mut self, lines: &str) {
        let worker = self.gateway.accept();
        self.workers.insert(worker, Vec::new());
        self.send_as(worker, lines);
    }

    /// Sends commands from the neighbor and then from the client, at the same instant. Returns the
    /// replies to each.
    pub(crate) fn ask_both(&mut self, neighbor_lines: &str, own: &str) -> [String; 2] {
        self.send_as(self.neighbor, neighbor_lines);
        let own = self.ask(own);
        [as_text(std::mem::take(&mut self.received_by_neighbor)), own]
    }

    /// Sends these commands from all workers at the same instant.
    pub(crate) fn send_as_workers(&mut self, lines: &str) {
        for worker in Vec::from_iter(self.workers.keys().copied()) {
            self.send_as(worker, lines);
        }
    }

    /// Returns the number of commands that were sent on shared upstream connections.
    pub(crate) fn shared_count(&self) -> u64 {
        self.gateway.stats().shared_count
    }

    /// Like [`Rig::ask_both`], but the client's dedicated upstream connection breaks as the
    /// commands are sent. The neighbor sends its command twice.
    pub(crate) fn ask_both_and_break_own_upstream(
        &mut self,
        neighbor_lines: &str,
        own: &str,
    ) -> [String; 2] {
        self.send_as(self.neighbor, neighbor_lines);
        self.send(own);
        self.process_outputs();
        let oldest = self.upstreams()[0];
        self.gateway.on_error(self.now_us(), oldest, "reset");
        // The new connection is slow, and the neighbor writes again in the meantime.
        self.process_outputs();
        let newest = self.wires.values().last().expect("the client has a new upstream connection");
        self.stalled = Some(newest.index);
        self.await_neighbor();
        self.send_as(self.neighbor, neighbor_lines);
        self.await_neighbor();
        self.stalled = None;
        let own = self.replies();
        [as_text(std::mem::take(&mut self.received_by_neighbor)), own]
    }

    fn await_neighbor(&mut self) {
        let count = self.received_by_neighbor.len();
        for _ in 0..STEPS_MAX {
            if self.received_by_neighbor.len() > count {
                return;
            }
            self.step();
        }
    }

    pub(crate) fn send_as(&mut self, client: Socket, lines: &str) {
        let mut bytes = Vec::new();
        for line in lines.split("; ") {
            put_command(&mut bytes, Vec::from_iter(line.split(' ').map(str::as_bytes)).into_iter());
        }
        self.gateway.on_received(self.now_us(), client, &bytes);
    }

    pub(crate) fn ask(&mut self, lines: &str) -> String {
        self.send(lines);
        self.replies()
    }

    /// Waits one second, which is long enough for a reroute. Returns what the client has received.
    pub(crate) fn replies(&mut self) -> String {
        self.run_ticks(10);
        as_text(std::mem::take(&mut self.received))
    }

    pub(crate) fn run_ticks(&mut self, count: u64) {
        let end_us = self.now_us() + count * TICK_US;
        while self.now_us() < end_us {
            self.step();
        }
    }

    /// Runs until the client has received this many bytes and the rig is idle, for at most
    /// `STEPS_MAX` steps.
    pub(crate) fn await_bytes(&mut self, count: usize) {
        for _ in 0..STEPS_MAX {
            let is_busy = self.step() || self.gateway.stats().rerouting_count > 0;
            if !is_busy && self.received.len() >= count {
                return;
            }
        }
    }

    /// Sends commands from another client directly to the leader. The gateway does not run in the
    /// meantime.
    pub(crate) fn ask_directly(&mut self, lines: &str) -> String {
        let other = self.cluster.client(self.leader);
        let replies = self.cluster.ask(self.leader, other, lines);
        self.cluster.nodes[self.leader].data.close(other);
        replies
    }

    pub(crate) fn break_after(&mut self, direction: Direction, after_bytes: usize) {
        self.breaks.push(Break { direction, after_bytes });
    }

    pub(crate) fn retransmit_heartbeat(&mut self, index: usize) {
        let found = self.wires.iter().find(|(_, wire)| wire.is_heartbeat && wire.index == index);
        self.gateway.on_retransmission(*found.expect("each node gets heartbeats").0);
    }

    /// Returns the node index of every upstream connection, whether dedicated or shared.
    pub(crate) fn upstream_nodes(&self) -> Vec<usize> {
        self.wires.values().filter(|wire| !wire.is_heartbeat).map(|wire| wire.index).collect()
    }

    /// Returns the upstream connections, oldest first.
    pub(crate) fn upstreams(&self) -> Vec<Socket> {
        let upstreams = self.wires.iter().filter(|(_, wire)| !wire.is_heartbeat);
        upstreams.map(|(socket, _)| *socket).collect()
    }

    pub(crate) fn client_id(&self, upstream: Socket) -> ClientId {
        self.wires[&upstream].id
    }

    /// Closes an upstream connection on its node, as `CLIENT KILL` does.
    pub(crate) fn kill(&mut self, upstream: Socket) {
        let Wire { index, id, .. } = self.wires[&upstream];
        self.cluster.nodes[index].data.clients.table.dismiss_now(id);
    }

    pub(crate) fn set_client_reads(&mut self, reads: bool) {
        self.client_reads = reads;
        self.write(self.client);
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.gateway.stats().memory_bytes
    }

    /// Returns the number of clients in the gateway, including stand-ins.
    pub(crate) fn client_count(&self) -> usize {
        self.gateway.stats().client_count
    }

    /// Lets the nodes execute what the clients have sent, but withholds all replies to it.
    pub(crate) fn execute_without_replies(&mut self) {
        self.process_outputs();
        self.delayed = self.upstreams();
        for _ in 0..10 {
            self.step();
        }
        self.delayed.clear();
    }

    pub(crate) fn hang_up(&mut self) {
        self.gateway.on_eof(self.now_us(), self.client);
    }

    /// Like [`Rig::hang_up`], but the gateway only notices when it next reads from the client.
    pub(crate) fn hang_up_after_input(&mut self) {
        self.has_unread_eof = true;
    }

    /// Restarts all nodes from snapshots, so that none retains an earlier reply or Pub/Sub message.
    /// The gateway does not run in the meantime.
    pub(crate) fn restart_all_from_snapshots(&mut self) {
        self.cluster.wait(200);
        for index in 0..3 {
            let snapshot = self.cluster.snapshot(index);
            self.cluster.restart_from(index, snapshot);
        }
        self.leader = self.cluster.leader();
        for socket in std::mem::take(&mut self.wires).into_keys() {
            self.gateway.on_eof(self.now_us(), socket);
        }
    }

    /// Runs the gateway for some ticks during which no node reads or replies.
    pub(crate) fn tick_without_nodes(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.cluster.wait(TICK_US / 1_000);
            self.gateway.tick(self.now_us());
            self.process_outputs();
        }
    }

    fn now_us(&self) -> u64 {
        self.cluster.now(0).mono_us
    }

    /// Performs one round trip. Returns whether any node sent something.
    pub(crate) fn step(&mut self) -> bool {
        if self.now_us() >= self.next_tick_us {
            self.gateway.tick(self.now_us());
            self.next_tick_us = self.now_us() + TICK_US;
        }
        for index in 0..3 {
            let (now, node) = (self.cluster.now(index), &mut self.cluster.nodes[index]);
            let peers = node.replica.peer_views(now).into_iter().filter(|peer| peer.connected);
            node.data.profile.connected_peers = peers.map(|peer| peer.node.0).collect();
        }
        self.process_outputs();
        for wire in self.wires.values_mut() {
            if self.stalled != Some(wire.index) {
                wire.deliver(&mut self.cluster);
            }
        }
        self.cluster.step();
        let mut is_busy = false;
        for socket in Vec::from_iter(self.wires.keys().copied()) {
            is_busy |= self.read(socket);
        }
        self.process_outputs();
        is_busy
    }

    fn process_outputs(&mut self) {
        if self.has_unread_eof && self.gateway.may_read(self.client) {
            self.has_unread_eof = false;
            self.hang_up();
        }
        self.gateway.flush();
        while let Some(output) = self.gateway.next_output() {
            match output {
                Output::Connect { socket, address } => self.connect(socket, &address),
                Output::Write(socket) => self.write(socket),
                Output::Close(socket) if socket == self.client => self.is_closed = true,
                Output::Close(socket) | Output::Release(socket) => {
                    if let Some(wire) = self.wires.get_mut(&socket) {
                        wire.is_closed_by_gateway = true;
                    }
                }
                Output::Event(Event::Settled { .. }) => self.settled_count += 1,
                Output::Event(Event::RoundFailed) => self.failed_round_count += 1,
                Output::Event(Event::LeftInDoubt) => self.doubt_count += 1,
                Output::Event(Event::PopLost { why }) => self.lost_pops.push(why),
                Output::Read(_) | Output::Event(_) => {}
            }
        }
    }

    fn connect(&mut self, socket: Socket, address: &str) {
        let members = configuration(3).members;
        let index = members.values().position(|it| it.client_address == address).unwrap();
        let (mut unsent, mut requests) = (self.gateway.unsent(socket), Vec::new());
        while let Some(parsed) = RequestParser::default().parse(unsent, &limits()).unwrap() {
            requests.push(Request::read(parsed.command));
            unsent = &unsent[parsed.consumed..];
        }
        let carries_rounds = matches!(requests.first(), Some(Some(Request::Rounds { .. })));
        let is_heartbeat =
            carries_rounds || matches!(requests.first(), Some(Some(Request::Status { .. })));
        if matches!(requests.last(), Some(Some(Request::Multicast(_)))) {
            self.multicasts.push(socket);
            self.delayed.extend(self.delays_multicasts.then_some(socket));
        }
        let profile = &mut self.cluster.nodes[index].data.profile;
        profile.node = id_of(index).0;
        profile.is_open = true;
        let id = self.cluster.client(index);
        self.wires.insert(
            socket,
            Wire {
                index,
                id,
                unread: Vec::new(),
                is_heartbeat,
                carries_rounds,
                is_closed_by_gateway: false,
            },
        );
    }

    fn write(&mut self, socket: Socket) {
        if socket == self.client && !self.client_reads {
            return;
        }
        let mut bytes = self.gateway.unsent(socket).to_vec();
        self.gateway.on_sent(socket, bytes.len());
        if socket == self.client {
            return self.received.extend(bytes);
        }
        if socket == self.neighbor {
            return self.received_by_neighbor.extend(bytes);
        }
        if let Some(received) = self.workers.get_mut(&socket) {
            return received.extend(bytes);
        }
        if self.cut_at_break(socket, Direction::ToNode, &mut bytes) {
            self.gateway.on_error(self.now_us(), socket, "reset");
        }
        self.wires.get_mut(&socket).unwrap().unread.extend(bytes);
    }

    fn read(&mut self, socket: Socket) -> bool {
        let Wire { index, id, is_closed_by_gateway, carries_rounds, .. } = self.wires[&socket];
        let data = &mut self.cluster.nodes[index].data;
        if self.stalled == Some(index) {
            return false;
        }
        if is_closed_by_gateway {
            data.close(id);
            self.wires.remove(&socket);
            return false;
        }
        if self.delayed.contains(&socket)
            || (self.delays_rounds && carries_rounds)
            || !self.gateway.may_read(socket)
        {
            return false;
        }
        let client = data.clients.table.get_mut(id).expect("the client is connected");
        let (is_closing, mut bytes) = (client.is_closing(), client.take_replies());
        data.clients.table.recount(id);
        let breaks = self.cut_at_break(socket, Direction::FromNode, &mut bytes);
        self.gateway.on_received(self.now_us(), socket, &bytes);
        if breaks || is_closing {
            self.gateway.on_eof(self.now_us(), socket);
        }
        !bytes.is_empty()
    }

    /// Truncates `bytes` at the next scheduled break. Returns whether the connection breaks now.
    fn cut_at_break(&mut self, socket: Socket, direction: Direction, bytes: &mut Vec<u8>) -> bool {
        let counts = !self.wires[&socket].is_heartbeat && !bytes.is_empty();
        let Some(next) = self.breaks.last_mut().filter(|it| counts && it.direction == direction)
        else {
            return false;
        };
        bytes.truncate(next.after_bytes);
        next.after_bytes -= bytes.len();
        self.breaks.pop_if(|next| next.after_bytes == 0).is_some()
    }
}

impl Wire {
    fn deliver(&mut self, cluster: &mut Cluster) {
        let now = cluster.now(self.index);
        let (data, mut parser) = (&mut cluster.nodes[self.index].data, RequestParser::default());
        while data.clients.table.has_room(self.id)
            && let Some(parsed) = parser.parse(&self.unread, &limits()).unwrap()
        {
            let consumed = parsed.consumed;
            dispatch::send(data, now, self.id, parsed.command);
            self.unread.drain(..consumed);
        }
    }
}

fn limits() -> RequestLimits {
    RequestLimits::authenticated(1 << 20)
}
