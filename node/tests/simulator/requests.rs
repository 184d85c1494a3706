//! Carries requests and replies between clients and nodes, and drives each client's next step.

use bytes::{Bytes, BytesMut};
use paxos::NodeId;
use store::Reading;
use store::resp::Protocol;
use workload::history::Action;

use super::broken::Broken;
use super::clients::{Client, Next, Server};
use super::coverage::Rare;
use super::gateways::Direction;
use super::machine::Connection;
use super::request_generator::encode;
use super::simulation::{Event, Simulation};
use super::{MS, SECOND};

/// Delay before a node sees a client disconnect. It exceeds a request's transit time, so the
/// disconnect never overtakes a request.
pub const HANG_UP_US: u64 = 500;

impl Simulation {
    pub(super) fn act(&mut self, client: usize) {
        self.resend();
        if self.clients_enabled && !self.clients.waits(client) {
            if !self.is_up(self.clients.all[client].server) {
                return self.switch_to(client, None);
            }
            let bytes =
                self.clients.next_requests(client, self.time_us, &self.plan, &mut self.chance);
            self.send(client, bytes);
            self.shorten_timeout(client);
        }
    }

    /// Shortens the timeout of some clients that are running a long script, so that they disconnect
    /// while it runs. Draws no random numbers for other requests.
    fn shorten_timeout(&mut self, client: usize) {
        let allows_faults = !self.plan.has_single_faults && self.time_us < self.plan.faults_us;
        if !allows_faults || !self.clients.may_abandon_long_script(client) {
            return;
        }
        let Client { server, replies, .. } = self.clients.all[client];
        let timeout_us = match server {
            _ if self.chance.one_in(4) => {
                self.chance.between(1, 4 * (self.plan.delay_us.1 + self.plan.sync_us.1))
            }
            // A gateway cancels a request only if its client has waited for 100 ms.
            Server::Gateway(_) => self.chance.between(100 * MS, 150 * MS),
            Server::Node(_) => return,
        };
        self.coverage.count(Rare::LongScriptWithShortTimeout);
        self.after(timeout_us, Event::ClientTimeout { client, replies });
    }

    pub(super) fn ask_leader(&mut self, key: &Bytes, action: Action) {
        if let Some((leader, _)) = self.leaders().first().copied() {
            self.set_server(0, Server::Node(leader));
        }
        let bytes = self.clients.request_for(0, self.time_us, key, action);
        self.send(0, bytes);
    }

    fn send(&mut self, client: usize, bytes: Bytes) {
        let Client { server, connection, .. } = self.clients.all[client];
        if !self.is_up(server) {
            self.lose(client);
            return self.switch_to(client, None);
        }
        let connection = connection.unwrap_or_else(|| self.dial(server));
        self.clients.all[client].connection = Some(connection);
        self.clients.all[client].sent_us = self.time_us;
        self.transmit(self.process_at(server), connection, bytes);
        let replies = self.clients.all[client].replies;
        self.after(self.plan.client_timeout_us, Event::ClientTimeout { client, replies });
    }

    pub(super) fn draw_server(&mut self) -> Server {
        match self.plan.has_single_faults || (self.plan.gateways > 0 && self.chance.one_in(2)) {
            true => Server::Gateway(self.chance.below(self.plan.gateways as u64) as usize),
            false => Server::Node(*self.chance.pick(&self.ids())),
        }
    }

    pub(super) fn is_up(&self, server: Server) -> bool {
        matches!(server, Server::Gateway(_)) || self.process_at(server).is_some()
    }

    /// If the server is a running node, returns its id and the nonce that identifies its current
    /// process.
    pub(super) fn process_at(&self, server: Server) -> Option<(NodeId, u64)> {
        let Server::Node(node) = server else { return None };
        Some((node, self.machines[&node].nonce()?))
    }

    pub(super) fn dial(&mut self, server: Server) -> Connection {
        match server {
            Server::Node(_) => self.new_connection(),
            Server::Gateway(gateway) => self.dial_gateway(gateway),
        }
    }

    /// Sends requests to a node's process, or to the connection's gateway if `to` is `None`.
    pub(super) fn transmit(
        &mut self,
        to: Option<(NodeId, u64)>,
        connection: Connection,
        bytes: Bytes,
    ) {
        let Some((node, nonce)) = to else {
            return self.write_wire(connection, Direction::ToGateway, &bytes);
        };
        let delay_us = self.chance.between(20, 400);
        self.after(delay_us, Event::Request { node, nonce, connection, bytes });
    }

    /// Closes a connection to a node's process, or to the connection's gateway if `to` is `None`.
    pub(super) fn hang_up(&mut self, to: Option<(NodeId, u64)>, connection: Connection) {
        match to {
            Some((node, nonce)) => {
                self.after(HANG_UP_US, Event::HangUp { node, nonce, connection })
            }
            None => self.close_wire_remotely(connection),
        }
    }

    fn client_hangs_up(&mut self, client: usize) {
        if let Client { server, connection: Some(connection), .. } = self.clients.all[client] {
            self.hang_up(self.process_at(server), connection);
        }
    }

    pub(super) fn new_connection(&mut self) -> Connection {
        self.connections += 1;
        Connection(self.connections)
    }

    fn client_of(&self, connection: Connection) -> Option<usize> {
        self.clients.all.iter().position(|client| client.connection == Some(connection))
    }

    pub(super) fn request(&mut self, node: NodeId, connection: Connection, bytes: &Bytes) {
        if self.fake_reply(node, connection) {
            return;
        }
        self.at(node, |process, now| process.request(now, connection, bytes));
    }

    pub(super) fn reply(&mut self, connection: Connection, bytes: &[u8]) {
        let Some(client) = self.client_of(connection) else {
            self.feed_receives(connection, bytes);
            return self.actor_receives(connection, bytes);
        };
        self.trace(|| format!("client {client} < {}", bytes.escape_ascii()));
        let leader = self.leaders().into_iter().map(|(_, ballot)| ballot).max();
        self.clients.note_leader(self.time_us, leader, self.injected_faults.len());
        match self.clients.receive(client, self.time_us, bytes) {
            Next::Wait => {}
            Next::Think => self.think(client),
            Next::SwitchTo(node) => self.switch_to(client, node),
        }
    }

    pub(super) fn closed(&mut self, connection: Connection) {
        self.disconnect_actor(connection);
        self.disconnect_from_feed(connection);
        if let Some(client) = self.client_of(connection) {
            self.lose(client);
            self.switch_to(client, None);
        }
    }

    /// Checks that no write is needlessly left with an unknown outcome: a running node may close a
    /// client's connection only after the request has timed out, or after installing a snapshot.
    pub(super) fn check_closing(&mut self, connection: Connection, has_installed: bool) {
        let Some(client) = self.client_of(connection) else {
            return self.check_closed_actor(connection);
        };
        let sent_us = self.clients.all[client].sent_us;
        if has_installed {
            self.coverage.count(Rare::ClosedForSnapshot);
        } else if !self.clients.has_waited(sent_us, self.time_us, 10 * SECOND) {
            self.checker.fail(format!("client {client} was left in doubt before its timeout"));
        }
    }

    /// A client that has waited too long closes its connection.
    pub(super) fn on_timeout(&mut self, client: usize, replies: u64) {
        if self.clients.all[client].replies == replies {
            self.abandon_requests(client);
        }
    }

    /// If the client is waiting for a reply, closes its connection and switches to a random node.
    pub(super) fn abandon_requests(&mut self, client: usize) {
        if !self.clients.waits(client) {
            return;
        }
        let server = self.clients.all[client].server;
        self.trace(|| format!("client {client} times out on {server:?}"));
        self.coverage.count(Rare::ClientTimedOut);
        if self.plan.has_single_faults {
            self.checker.fail(format!("a gateway client is stuck: client {client}"));
        }
        self.client_hangs_up(client);
        self.lose(client);
        self.switch_to(client, None);
    }

    /// Closes each client connection that the node no longer knows about, for example after a
    /// restart, so that the client notices immediately instead of waiting for its timeout.
    pub(super) fn close_dead_connections(&mut self) {
        for client in 0..self.clients.all.len() {
            if let Client { server: Server::Node(node), connection: Some(connection), .. } =
                self.clients.all[client]
                && !self.process(node).is_some_and(|process| process.knows(connection))
            {
                self.closed(connection);
            }
        }
    }

    /// Schedules a client's next requests. A roaming client often switches to another server first.
    fn think(&mut self, client: usize) {
        if self.clients.all[client].roams
            && !self.clients.all[client].watching
            && self.chance.one_in(3)
        {
            let server = self.draw_server();
            self.set_server(client, server);
        }
        let delay_us = self.chance.between(1, 2 * self.plan.think_us);
        self.after(delay_us, Event::Act { client });
    }

    /// Connects the client to the given node, or to a random server if `node` is `None`. After a
    /// short delay, the client sends its next requests there.
    fn switch_to(&mut self, client: usize, node: Option<NodeId>) {
        let server = node.map_or_else(|| self.draw_server(), Server::Node);
        self.set_server(client, server);
        // Back off briefly. Otherwise the client would retry in a tight loop while there is no
        // leader.
        let delay_us = self.chance.between(MS, 20 * MS);
        self.after(delay_us, Event::Act { client });
    }

    fn set_server(&mut self, client: usize, server: Server) {
        if self.clients.all[client].server != server {
            self.client_hangs_up(client);
            self.clients.forget_connection(client);
            self.clients.all[client].server = server;
        }
    }

    fn lose(&mut self, client: usize) {
        let unknown = self.clients.lose_connection(client);
        if self.broken != Some(Broken::ResendsBlindly) {
            return;
        }
        self.resends.extend(unknown);
    }

    /// Simulates [`Broken::ResendsBlindly`]: retries a command with an unknown outcome. No client
    /// reads the reply.
    fn resend(&mut self) {
        let Some((node, _)) = self.leaders().last().copied() else { return };
        let Some(nonce) = self.machines[&node].nonce() else { return };
        let Some(argv) = self.resends.pop() else { return };
        let mut bytes = BytesMut::new();
        encode(&mut bytes, &argv);
        let connection = self.new_connection();
        let bytes = bytes.freeze();
        self.after(100, Event::Request { node, nonce, connection, bytes });
    }

    /// Simulates the leader bugs `RepliesBeforeApply` and `ReadsWithoutRound`, and the follower bug
    /// `FollowerServesStaleReads`. Returns true if this function sent the only reply, in which case
    /// the node must not receive the request.
    fn fake_reply(&mut self, node: NodeId, connection: Connection) -> bool {
        let Some(process) = self.process(node) else { return false };
        let Some(client) = self.client_of(connection) else { return false };
        let Some(argv) = self.clients.first_pending(client) else { return false };
        if process.node.replica.leading().is_none()
            != (self.broken == Some(Broken::FollowerServesStaleReads))
        {
            return false;
        }
        match self.broken {
            Some(Broken::RepliesBeforeApply)
                if argv[0] == b"SET" && !self.muted.contains(&connection) =>
            {
                self.muted.insert(connection);
                self.after(100, Event::Reply { connection, bytes: Bytes::from_static(b"+OK\r\n") });
                false
            }
            Some(Broken::ReadsWithoutRound | Broken::FollowerServesStaleReads)
                if argv[0] == b"GET" =>
            {
                let words: Vec<&[u8]> = argv.iter().map(|word| &word[..]).collect();
                let store = &process.node.data.store;
                let reading = Reading { clock_ms: store.time_ms(), seed: 0 };
                let Ok(reply) = store.read(reading, &words) else { return false };
                let bytes = reply.to_bytes(Protocol::Resp2);
                self.after(100, Event::Reply { connection, bytes: bytes.into() });
                true
            }
            _ => false,
        }
    }
}
