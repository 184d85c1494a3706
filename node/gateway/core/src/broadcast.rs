//! Makes the commands about clients cover the whole cluster. A node knows only its own connections,
//! and after a leader change, the clients of all gateways are spread over several nodes.
//!
//! The gateway first sends the command to every other serving node, on short-lived connections with
//! the client's credentials. It then sends the command on the client's own upstream connection, and
//! merges the replies. That last reply decides the protocol, and whether the command has failed. A
//! node that does not reply in time is left out.

mod merge;

use resp::gateway::{BROADCAST_NAME, Frame, put_command};
use resp::{Command, CommandBuf};

use crate::nodes::{NodeKey, Nodes};
use crate::sockets::{Role, Socket, Sockets};
use crate::state::{State, is_error};

/// Maximum time to wait for clients that are being rerouted, and thus registered on no node.
const SETTLE_TICKS_MAX: u64 = 12;
/// Maximum time to wait for a node that still replies to heartbeats.
const REPLY_TICKS_MAX: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    ClientList,
    /// `CLIENT KILL` by address, user or type. It is repeated if a node fails meanwhile, because its
    /// victims then move to a node that has already executed it.
    Kill,
    /// `CLIENT KILL ID` or `CLIENT UNBLOCK`. No node may receive it twice, and a rerouted client has
    /// a new id anyway.
    ById,
    /// `INFO` with the `clients` section. It never waits for rerouted clients or for a spare
    /// connection, because some libraries send it on each new connection.
    Info,
}

impl Kind {
    /// Returns `None` if one node can answer the command alone.
    pub(crate) fn of(command: Command<'_>) -> Option<Kind> {
        let is = |word: &[u8], names: &[&str]| {
            names.iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()))
        };
        if is(command.name(), &["info"]) {
            let has_clients = |section| is(section, &["clients", "default", "all", "everything"]);
            return (command.len() == 1 || command.words_after(1).any(has_clients))
                .then_some(Kind::Info);
        }
        if !is(command.name(), &["client"]) {
            return None;
        }
        match command.words_after(1).next()? {
            word if is(word, &["list"]) => Some(Kind::ClientList),
            word if is(word, &["unblock"]) => Some(Kind::ById),
            word if is(word, &["kill"]) => {
                let has_id = command.words_after(2).step_by(2).any(|filter| is(filter, &["id"]));
                Some(if has_id { Kind::ById } else { Kind::Kill })
            }
            _ => None,
        }
    }
}

/// The part of one command that goes to the other nodes.
#[derive(Debug)]
pub(crate) struct Broadcast {
    kind: Kind,
    began_at_tick: u64,
    /// `None` while the gateway waits for rerouted clients.
    sent_at_tick: Option<u64>,
    pending: Vec<Pending>,
    replies: Vec<Vec<u8>>,
    /// Whether the caller lost its own connection after a [`Kind::ById`] was sent.
    is_interrupted: bool,
}

#[derive(Debug)]
struct Pending {
    socket: Socket,
    node: NodeKey,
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

impl Broadcast {
    pub(crate) fn new(kind: Kind, nodes: &Nodes) -> Broadcast {
        let (pending, replies) = Default::default();
        Broadcast {
            kind,
            began_at_tick: nodes.current_tick(),
            sent_at_tick: None,
            pending,
            replies,
            is_interrupted: false,
        }
    }

    /// Sends the command when it is due, and gives up on nodes that have failed. Returns true once
    /// the command may be sent on the caller's own connection.
    pub(crate) fn advance(
        &mut self,
        caller: &Caller<'_>,
        nodes: &Nodes,
        sockets: &mut Sockets,
    ) -> bool {
        let tick = nodes.current_tick();
        let may_wait = tick < self.began_at_tick + SETTLE_TICKS_MAX && !nodes.is_settled();
        if may_wait && matches!(self.kind, Kind::ClientList | Kind::Kill) {
            self.cancel(sockets);
        }
        let sent_at_tick = match self.sent_at_tick {
            Some(tick) => tick,
            None if may_wait && self.kind != Kind::Info => return false,
            None => {
                let others = nodes.serving_members_except(caller.node);
                // `INFO` leaves some connections for the commands that must not skip a node.
                let reserve = if self.kind == Kind::Info { others.len() } else { 0 };
                if sockets.has_spare(others.len() + reserve) {
                    self.send(caller, others, nodes, sockets);
                } else if self.kind != Kind::Info {
                    return false;
                }
                self.sent_at_tick = Some(tick);
                tick
            }
        };
        self.pending.retain(|Pending { socket, node, .. }| {
            let is_awaited = nodes.serves(*node) && tick < sent_at_tick + REPLY_TICKS_MAX;
            if !is_awaited {
                sockets.close(*socket);
            }
            is_awaited
        });
        self.pending.is_empty()
    }

    fn send(
        &mut self,
        caller: &Caller<'_>,
        others: Vec<NodeKey>,
        nodes: &Nodes,
        sockets: &mut Sockets,
    ) {
        let name = CommandBuf::of(["HELLO", "2", "SETNAME", BROADCAST_NAME]);
        let handshake =
            Vec::from_iter(caller.state.credentials().into_iter().chain([name.as_command()]));
        let command = self.for_other_nodes(caller.command);
        for node in others {
            let socket = nodes.connect(node, Role::Broadcast { client: caller.socket }, sockets);
            for command in handshake.iter().chain([&command.as_command()]) {
                sockets.write(socket, |out| put_command(out, command.words()));
            }
            self.pending.push(Pending { socket, node, handshake_count: handshake.len() });
        }
    }

    fn for_other_nodes(&self, command: Command<'_>) -> CommandBuf {
        let is_kill_with_filters = command.len() > 3
            && command.words_after(1).next().is_some_and(|it| it.eq_ignore_ascii_case(b"kill"));
        match self.kind {
            Kind::Info => CommandBuf::of(["INFO", "clients"]),
            // `SKIPME no` refers to the caller, not to the broadcast connection. The last one counts.
            Kind::Kill | Kind::ById if is_kill_with_filters => {
                CommandBuf::of(command.words().chain([&b"SKIPME"[..], b"yes"]))
            }
            Kind::Kill | Kind::ById | Kind::ClientList => command.to_buf(),
        }
    }

    pub(crate) fn on_frame(&mut self, socket: Socket, frame: &Frame<'_>, sockets: &mut Sockets) {
        let Some(pending) = self.pending.iter_mut().find(|it| it.socket == socket) else { return };
        match frame {
            Frame::Reply(reply) if pending.handshake_count == 0 => {
                self.replies.push(reply.to_vec())
            }
            Frame::Reply(reply) if !is_error(reply) => {
                pending.handshake_count -= 1;
                return;
            }
            _ => {}
        }
        self.close(socket, sockets);
    }

    /// Stops waiting for the reply on `socket`.
    pub(crate) fn close(&mut self, socket: Socket, sockets: &mut Sockets) {
        sockets.close(socket);
        self.pending.retain(|pending| pending.socket != socket);
    }

    /// Closes all connections. The command is then sent again, if that is safe.
    pub(crate) fn cancel(&mut self, sockets: &mut Sockets) {
        for pending in self.pending.drain(..) {
            sockets.close(pending.socket);
        }
        if self.kind == Kind::ById {
            self.is_interrupted = self.sent_at_tick.is_some();
            return;
        }
        self.sent_at_tick = None;
        // The clients that were killed so far still count.
        if self.kind != Kind::Kill {
            self.replies.clear();
        }
    }

    /// Returns what to use as the reply of the caller's node, if the command must not be sent there.
    pub(crate) fn substitute_reply(&self) -> Option<Vec<u8>> {
        let error = self.replies.iter().find(|reply| is_error(reply));
        self.is_interrupted.then(|| error.cloned().unwrap_or(b":0\r\n".to_vec()))
    }

    /// Adds the other nodes' replies to that of the caller's node.
    pub(crate) fn merge(&self, own: &[u8]) -> Vec<u8> {
        let merged = match self.kind {
            Kind::ClientList => merge::lists(own, &self.replies),
            Kind::Kill | Kind::ById => merge::counts(own, &self.replies),
            Kind::Info => merge::info(own, &self.replies),
        };
        merged.unwrap_or_else(|| own.to_vec())
    }

    pub(crate) fn memory_bytes(&self, sockets: &Sockets) -> usize {
        let buffers = self.pending.iter().map(|pending| sockets.memory_bytes(pending.socket));
        buffers.chain(self.replies.iter().map(Vec::len)).sum()
    }
}
