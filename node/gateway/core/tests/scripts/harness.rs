//! Test harness: a gateway whose heartbeat replies come from a table. The test inspects what the
//! gateway sends upstream, and supplies the replies.

use std::collections::{BTreeMap, BTreeSet};

use gateway_core::{Event, Gateway, Output, Reason, Settings, Socket, TICK_US};
use resp::gateway::{Capabilities, Frame, Request, Status};
use resp::{Command, RequestLimits, RequestParser};

pub(crate) const HOLD_TICKS: u64 = 50;
pub(crate) const MEMORY_BYTES_MAX: usize = 8 << 20;
pub(crate) const OK: &[u8] = b"+OK\r\n";

pub(crate) struct Harness {
    pub(crate) gateway: Gateway,
    /// The status that the simulated node at each address replies with. Any other address does not
    /// respond.
    pub(crate) nodes: BTreeMap<String, Status>,
    /// The addresses at which only the connections that are already open work.
    pub(crate) firewalled: BTreeSet<String>,
    now_us: u64,
    heartbeats: BTreeMap<Socket, String>,
    upstreams: BTreeMap<Socket, String>,
    closed: BTreeSet<Socket>,
    reasons: Vec<Reason>,
    /// Number of [`Event::LeftInDoubt`] events.
    doubt_count: usize,
    /// Number of heartbeats that got a reply.
    pub(crate) heartbeat_count: u64,
}

pub(crate) fn status(node: u32, members: &[u32]) -> Status {
    Status {
        cluster_uuid: "first".into(),
        cluster_name: "jobs".into(),
        node,
        serves: true,
        leads: node == members[0],
        is_open: true,
        command_bytes_max: 4 << 20,
        members: members.iter().map(|id| (*id, format!("n{id}"))).collect(),
        repeatable: vec!["get".into(), "object|encoding".into()],
        shareable: Vec::new(),
        capabilities: Capabilities::default(),
        pops: vec!["blpop".into()],
        roster: None,
        learners: Vec::new(),
    }
}

impl Harness {
    /// Creates a gateway for members n1 to n3, with n1 as the leader.
    pub(crate) fn new(seeds: &[&str]) -> Harness {
        let gateway = Gateway::new(Settings {
            seeds: seeds.iter().map(|seed| seed.to_string()).collect(),
            hold_us: HOLD_TICKS * TICK_US,
            memory_bytes_max: MEMORY_BYTES_MAX,
            secret: 0,
        });
        let (nodes, heartbeats, upstreams, closed, reasons, doubt_count) = Default::default();
        let mut harness = Harness {
            gateway,
            nodes,
            firewalled: BTreeSet::new(),
            now_us: 0,
            heartbeats,
            upstreams,
            closed,
            reasons,
            doubt_count,
            heartbeat_count: 0,
        };
        harness.set_members(&[1, 2, 3]);
        harness.run_ticks(2);
        harness
    }

    /// Like [`Harness::new`], with nodes that allow `GET` and `INCR` on shared upstream
    /// connections.
    pub(crate) fn sharing() -> Harness {
        let mut harness = Harness::new(&["n1"]);
        for status in harness.nodes.values_mut() {
            status.shareable = vec!["get".into(), "incr".into()];
        }
        harness.run_ticks(1);
        harness
    }

    /// Replaces the members. The first one is the leader.
    pub(crate) fn set_members(&mut self, members: &[u32]) {
        self.nodes = members.iter().map(|id| (format!("n{id}"), status(*id, members))).collect();
    }

    pub(crate) fn run_ticks(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.now_us += TICK_US;
            self.gateway.tick(self.now_us);
            self.reply_to_heartbeats();
        }
    }

    pub(crate) fn reply_to_heartbeats(&mut self) {
        self.take_outputs();
        for (socket, address) in self.heartbeats.clone() {
            let Some(status) = self.nodes.get(&address).cloned() else { continue };
            if !self.take(socket).is_empty() {
                self.heartbeat_count += 1;
                self.reply(socket, &[Frame::Status(Box::new(status))]);
            }
        }
    }

    /// Advances the clock without running the gateway.
    pub(crate) fn stall(&mut self, ticks: u64) {
        self.now_us += ticks * TICK_US;
    }

    pub(crate) fn retransmit_heartbeat(&mut self, address: &str) {
        let (socket, _) = self.heartbeats.iter().find(|(_, its)| *its == address).unwrap();
        self.gateway.on_retransmission(*socket);
    }

    fn take_outputs(&mut self) {
        self.gateway.flush();
        while let Some(output) = self.gateway.next_output() {
            match output {
                Output::Connect { address, .. } if self.firewalled.contains(&address) => {}
                Output::Connect { socket, address } => {
                    let is_upstream = show(self.gateway.unsent(socket)).starts_with("link");
                    let sockets =
                        if is_upstream { &mut self.upstreams } else { &mut self.heartbeats };
                    sockets.insert(socket, address);
                }
                Output::Close(socket) | Output::Release(socket) => {
                    self.upstreams.remove(&socket);
                    self.heartbeats.remove(&socket);
                    self.closed.insert(socket);
                }
                Output::Event(Event::ClientClosed(reason)) => self.reasons.push(reason),
                Output::Event(Event::LeftInDoubt) => self.doubt_count += 1,
                Output::Write(_) | Output::Read(_) | Output::Event(_) => {}
            }
        }
    }

    /// Sends inline commands, separated by `; `.
    pub(crate) fn send(&mut self, client: Socket, commands: &str) {
        let lines = commands.replace("; ", "\r\n") + "\r\n";
        self.gateway.on_received(self.now_us, client, lines.as_bytes());
    }

    pub(crate) fn reply(&mut self, socket: Socket, frames: &[Frame<'_>]) {
        let mut bytes = Vec::new();
        for frame in frames {
            frame.put(&mut bytes);
        }
        self.receive(socket, &bytes);
    }

    pub(crate) fn receive(&mut self, socket: Socket, bytes: &[u8]) {
        self.gateway.on_received(self.now_us, socket, bytes);
    }

    /// Returns the newest open upstream connection and its address.
    pub(crate) fn upstream(&mut self) -> (Socket, String) {
        self.take_outputs();
        let (socket, address) =
            self.upstreams.last_key_value().expect("an upstream connection is open");
        (*socket, address.clone())
    }

    /// Returns the open connections to `address`, except for the heartbeat, oldest first.
    pub(crate) fn upstreams_to(&mut self, address: &str) -> Vec<Socket> {
        self.take_outputs();
        self.upstreams
            .iter()
            .filter(|(_, its)| *its == address)
            .map(|(socket, _)| *socket)
            .collect()
    }

    /// Asserts what was sent on the newest upstream connection, and replies with `frames`.
    #[track_caller]
    pub(crate) fn expect(&mut self, requests: &str, frames: &[Frame<'_>]) {
        let (upstream, _) = self.upstream();
        assert_eq!(show(&self.take(upstream)), requests);
        self.reply(upstream, frames);
    }

    /// Returns what the gateway sent on this connection since the last call.
    pub(crate) fn sent_on(&mut self, upstream: Socket) -> String {
        self.take_outputs();
        show(&self.take(upstream))
    }

    pub(crate) fn break_upstream(&mut self) {
        let (upstream, _) = self.upstream();
        self.end(upstream);
    }

    pub(crate) fn end(&mut self, socket: Socket) {
        self.gateway.on_eof(self.now_us, socket);
    }

    fn take(&mut self, socket: Socket) -> Vec<u8> {
        let bytes = self.gateway.unsent(socket).to_vec();
        self.gateway.on_sent(socket, bytes.len());
        bytes
    }

    pub(crate) fn replies(&mut self, client: Socket) -> String {
        String::from_utf8(self.take(client)).expect("test replies are valid UTF-8")
    }

    pub(crate) fn is_closed(&mut self, socket: Socket) -> bool {
        self.take_outputs();
        self.closed.contains(&socket)
    }

    pub(crate) fn doubt_count(&mut self) -> usize {
        self.take_outputs();
        self.doubt_count
    }

    pub(crate) fn reasons(&mut self) -> &[Reason] {
        self.take_outputs();
        &self.reasons
    }
}

fn show(mut bytes: &[u8]) -> String {
    let (mut parser, limits) = (RequestParser::default(), RequestLimits::authenticated(1 << 30));
    let mut shown = Vec::new();
    while let Some(request) = parser.parse(bytes, &limits).expect("valid RESP") {
        shown.push(show_command(request.command));
        bytes = &bytes[request.consumed..];
    }
    shown.join("; ")
}

/// Formats a command. A chunk is shown as `chunk SESSION.NUMBER+FURTHER`.
fn show_command(command: Command<'_>) -> String {
    match Request::read(command) {
        None => Vec::from_iter(command.words().map(String::from_utf8_lossy)).join(" "),
        Some(Request::Upstream { .. }) => "link".into(),
        Some(Request::Open(session)) => format!("open {}", session.0),
        Some(Request::Chunk(chunk)) => {
            let further_count = Command::decode(&chunk.further).len();
            format!("chunk {}.{}+{further_count}", chunk.id.session.0, chunk.id.number)
        }
        Some(Request::Blocks(chunk)) => {
            let count = Command::decode(&chunk.further).len();
            format!("blocks {}.{}+{count}", chunk.id.session.0, chunk.id.number)
        }
        Some(Request::SettlePart { id, indexes }) => {
            format!("settle {}.{} {indexes:?}", id.session.0, id.number)
        }
        Some(Request::Settle(id)) => format!("settle {}.{}", id.session.0, id.number),
        Some(other) => format!("{other:?}"),
    }
}
