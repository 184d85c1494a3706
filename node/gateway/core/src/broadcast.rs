//! Makes a command such as `CLIENT LIST` cover the whole cluster. A node knows only its own
//! connections, and the clients of all gateways can be spread over several nodes.
//!
//! A *round* has three steps:
//!
//! 1. The *roll call* asks the caller's node where the clients of all gateways are. If the command
//!    would miss some ([`Gap`]), the gateway starts again after the next tick.
//! 2. The command goes to the other nodes, on connections with the caller's credentials.
//! 3. The command goes to the caller's node, whose reply decides the protocol and whether the
//!    command is valid. That node is the one that clients move to, and they leave a node only after
//!    they have arrived there. A client that moves during the round is therefore not missed.
//!
//! If a gap is still open at the client's timeout, the last round runs anyway. The caller then gets
//! an error that names the gap. No reply leaves this module without that check.

mod kind;
mod merge;
mod pool;

use resp::gateway::{BROADCAST_NAME, Frame, GatewayReport, put_command};
use resp::{Command, CommandBuf};

pub(crate) use self::kind::Kind;
use self::pool::Key;
pub(crate) use self::pool::Pool;
use crate::nodes::{Census, Gap, NodeKey, Nodes};
use crate::sockets::{Role, Socket, Sockets};
use crate::state::{State, is_error};

/// Maximum time to wait for [`Nodes::is_settled`], which a single flapping connection can prevent.
const SETTLE_TICKS_MAX: u64 = 12;
/// Time that the nodes get for their replies, even after the client's timeout.
const REPLY_TICKS: u64 = 10;
/// Maximum time that `INFO` waits for the other nodes.
const INFO_TICKS: u64 = 2;
/// Maximum number of times that a command is sent to a node.
const ROUNDS_MAX: u32 = 5;
const NO_REPLY: &str = "did not reply";

/// One command on its way to all nodes.
#[derive(Debug)]
pub(crate) struct Broadcast {
    kind: Kind,
    began_at_tick: u64,
    stage: Stage,
    /// Number of rounds that have sent the command.
    round_count: u32,
    pending: Vec<Pending>,
    replies: Vec<Vec<u8>>,
    /// What the current round has missed.
    gaps: Vec<Gap>,
}

#[derive(Debug)]
enum Stage {
    Waiting {
        until_tick: u64,
    },
    RollCall(Vec<GatewayReport>),
    OtherNodes {
        since_tick: u64,
        preferred: Option<NodeKey>,
        is_last: bool,
    },
    OwnNode,
    /// The caller lost its connection after a [`Kind::ById`] was sent.
    Interrupted,
}

#[derive(Debug)]
struct Pending {
    socket: Socket,
    key: Key,
    /// The number of replies that precede the command's own.
    handshake_count: usize,
}

/// The client whose command is broadcast.
pub(crate) struct Caller<'a> {
    pub(crate) socket: Socket,
    /// The node of its own upstream connection.
    pub(crate) node: NodeKey,
    pub(crate) state: &'a State,
    pub(crate) command: Command<'a>,
}

/// The parts of the gateway that a broadcast uses.
pub(crate) struct Network<'a> {
    pub(crate) nodes: &'a Nodes,
    pub(crate) sockets: &'a mut Sockets,
    pub(crate) pool: &'a mut Pool,
}

/// What the caller must do next on its own connection.
pub(crate) enum Step {
    Wait,
    /// Send the roll call, and pass its reply to [`Broadcast::on_roll_call`].
    CallRoll,
    /// Send the command, and pass its reply to [`Broadcast::merge`].
    Send,
    /// Do not send the command. Pass this to [`Broadcast::merge`] instead.
    Substitute(&'static [u8]),
}

impl Broadcast {
    pub(crate) fn new(kind: Kind, nodes: &Nodes) -> Broadcast {
        let (pending, replies, gaps) = Default::default();
        let (began_at_tick, stage) = (nodes.current_tick(), Stage::Waiting { until_tick: 0 });
        Broadcast { kind, began_at_tick, stage, round_count: 0, pending, replies, gaps }
    }

    /// Whether the caller may move to another node, because no round is under way.
    pub(crate) fn is_waiting(&self) -> bool {
        matches!(self.stage, Stage::Waiting { .. })
    }

    /// Call this while the caller awaits no reply on its own connection.
    pub(crate) fn advance(&mut self, caller: &Caller<'_>, network: &mut Network<'_>) -> Step {
        let (nodes, tick) = (network.nodes, network.nodes.current_tick());
        let may_wait = self.kind != Kind::Info && !nodes.is_overdue(self.began_at_tick);
        loop {
            match &self.stage {
                Stage::Waiting { until_tick } => {
                    let is_settling =
                        tick < self.began_at_tick + SETTLE_TICKS_MAX && !nodes.is_settled();
                    if may_wait && (tick < *until_tick || is_settling) {
                        return Step::Wait;
                    }
                    self.stage = Stage::RollCall(Vec::new());
                    if nodes.has_roster(caller.node) {
                        return Step::CallRoll;
                    }
                }
                Stage::RollCall(reports) => {
                    let mut census = nodes.census(self.kind.scope(), caller.node, reports);
                    self.reserve_connections(&mut census, network);
                    let is_hopeless = census.gaps.iter().any(|gap| gap.is_lasting);
                    if may_wait && !is_hopeless && !census.gaps.is_empty() {
                        self.stage = Stage::Waiting { until_tick: tick + 1 };
                    } else {
                        self.send(caller, census, network);
                    }
                }
                &Stage::OtherNodes { since_tick, preferred, is_last } => {
                    let is_late = match self.kind {
                        Kind::Info => tick >= since_tick + INFO_TICKS,
                        _ => !may_wait && tick >= since_tick + REPLY_TICKS,
                    };
                    let failed =
                        self.pending.iter().filter(|it| is_late || !nodes.responds(it.key.node));
                    for socket in Vec::from_iter(failed.map(|pending| pending.socket)) {
                        self.fail(socket, NO_REPLY, network);
                    }
                    if !self.pending.is_empty() {
                        return Step::Wait;
                    }
                    let is_spoiled = !self.gaps.is_empty() || preferred != nodes.preferred();
                    self.stage = match may_wait && is_spoiled && !is_last {
                        true => Stage::Waiting { until_tick: tick + 1 },
                        false => Stage::OwnNode,
                    };
                }
                Stage::OwnNode => return Step::Send,
                Stage::Interrupted => return Step::Substitute(b":0\r\n"),
            }
        }
    }

    pub(crate) fn on_roll_call(&mut self, reports: Vec<GatewayReport>) {
        self.stage = Stage::RollCall(reports);
    }

    /// Turns the other nodes into a gap if the gateway has no file descriptors for them.
    fn reserve_connections(&self, census: &mut Census, network: &mut Network<'_>) {
        // `INFO` leaves some connections for the commands that must not skip a node.
        let count = census.others.len() * if self.kind == Kind::Info { 2 } else { 1 };
        if !network.pool.make_room(count, network.sockets) {
            let what = "was not asked, because the gateway has too many open files";
            census.gaps.extend(census.others.drain(..).map(|key| network.nodes.gap_at(key, what)));
        }
    }

    fn send(&mut self, caller: &Caller<'_>, census: Census, network: &mut Network<'_>) {
        let Network { nodes, sockets, pool } = network;
        self.round_count += 1;
        let is_last =
            !census.gaps.is_empty() || self.kind == Kind::ById || self.round_count >= ROUNDS_MAX;
        let (since_tick, preferred) = (nodes.current_tick(), nodes.preferred());
        self.stage = Stage::OtherNodes { since_tick, preferred, is_last };
        self.gaps = census.gaps;
        // The clients that were killed in earlier rounds still count.
        if self.kind != Kind::Kill {
            self.replies.clear();
        }
        let role = Role::Broadcast { client: caller.socket };
        let command = self.kind.for_other_nodes(caller.command);
        for node in census.others {
            let key = Key { node, credentials: caller.state.credentials().map(|it| it.to_buf()) };
            let mut handshake = Vec::new();
            let socket = pool.take(&key, sockets).unwrap_or_else(|| {
                handshake.extend(key.credentials.clone());
                handshake.push(CommandBuf::of(["HELLO", "2", "SETNAME", BROADCAST_NAME]));
                nodes.connect(node, role, sockets)
            });
            sockets.set_role(socket, role);
            for command in handshake.iter().chain([&command]) {
                sockets.write(socket, |out| put_command(out, command.as_command().words()));
            }
            self.pending.push(Pending { socket, key, handshake_count: handshake.len() });
        }
    }

    pub(crate) fn on_frame(
        &mut self,
        socket: Socket,
        frame: &Frame<'_>,
        network: &mut Network<'_>,
    ) {
        let Some(index) = self.pending.iter().position(|it| it.socket == socket) else {
            // The connection was closed right after its reply, and must not be reused.
            return network.sockets.close(socket);
        };
        match (frame, self.pending[index].handshake_count) {
            (Frame::Reply(reply), 0) if !is_error(reply) || *reply == merge::NO_SUCH_CLIENT => {
                self.replies.push(reply.to_vec());
                let key = self.pending.remove(index).key;
                network.pool.put(socket, key, network.nodes.current_tick(), network.sockets);
            }
            (Frame::Reply(reply), _) if !is_error(reply) => {
                self.pending[index].handshake_count -= 1
            }
            (Frame::Reply(error) | Frame::Rejection(error), _) => {
                // The caller's node usually rejects the command too, so do not delay that reply.
                if let Stage::OtherNodes { is_last, .. } = &mut self.stage {
                    *is_last = true;
                }
                let what = format!("replied {}", error[1..].trim_ascii().escape_ascii());
                self.fail(socket, &what, network);
            }
            _ => self.fail(socket, NO_REPLY, network),
        }
    }

    pub(crate) fn on_error(&mut self, socket: Socket, network: &mut Network<'_>) {
        self.fail(socket, NO_REPLY, network);
    }

    fn fail(&mut self, socket: Socket, what: &str, network: &mut Network<'_>) {
        network.sockets.close(socket);
        for pending in self.pending.extract_if(.., |pending| pending.socket == socket) {
            self.gaps.push(network.nodes.gap_at(pending.key.node, what));
        }
    }

    /// Call this when the caller's connection to `node` is closed. The round is then repeated, if
    /// that is safe.
    pub(crate) fn cancel(&mut self, node: NodeKey, network: &mut Network<'_>) {
        for pending in self.pending.drain(..) {
            network.sockets.close(pending.socket);
        }
        if self.kind == Kind::ById && self.round_count > 0 {
            self.gaps.push(network.nodes.gap_at(node, NO_REPLY));
            self.stage = Stage::Interrupted;
        } else {
            self.stage = Stage::Waiting { until_tick: 0 };
        }
    }

    /// Returns the caller's reply, given that of its own node.
    pub(crate) fn merge(&self, own: &[u8]) -> Vec<u8> {
        // An empty reply was suppressed by `CLIENT REPLY`.
        if own.is_empty() || (is_error(own) && own != merge::NO_SUCH_CLIENT) {
            return own.to_vec();
        }
        let merged = match self.kind {
            Kind::ClientList => merge::lists(own, &self.replies),
            Kind::Kill | Kind::ById => merge::counts(own, &self.replies),
            Kind::Info => {
                let missing = Vec::from_iter(self.gaps.iter().map(|gap| &gap.label[..]));
                merge::info(own, &self.replies, &missing)
            }
            Kind::Statistics => None,
        };
        let merged = merged.unwrap_or_else(|| own.to_vec());
        let outcome = match (self.kind, &merged[..]) {
            _ if self.gaps.is_empty() => return merged,
            // Only one client has this id or address, and it was found.
            (Kind::Info, _) | (Kind::ById, b":1\r\n") | (Kind::Kill, b"+OK\r\n") => return merged,
            (Kind::ClientList, _) => "The list would be incomplete".to_owned(),
            (Kind::Kill, [b':', count @ ..]) => {
                format!(
                    "Killed {} clients, but may have missed others",
                    count.trim_ascii().escape_ascii()
                )
            }
            (Kind::Kill | Kind::ById, _) => "The client was not found, but may exist".to_owned(),
            (Kind::Statistics, _) => "Only some nodes executed the command".to_owned(),
        };
        let gaps = Vec::from_iter(self.gaps.iter().map(|gap| &gap.message[..])).join("; ");
        format!("-INCOMPLETE {outcome}: {}\r\n", gaps.replace(['\r', '\n'], " ")).into_bytes()
    }

    pub(crate) fn memory_bytes(&self, sockets: &Sockets) -> usize {
        let buffers = self.pending.iter().map(|pending| sockets.memory_bytes(pending.socket));
        buffers.chain(self.replies.iter().map(Vec::len)).sum()
    }
}
