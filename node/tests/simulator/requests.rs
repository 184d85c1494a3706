//! Requests and replies between clients and nodes, and the next step of each client.

use bytes::{Bytes, BytesMut};
use paxos::NodeId;
use proof::history::Action;
use store::Reading;
use store::resp::Protocol;

use super::asking::encode;
use super::broken::Broken;
use super::clients::{Client, Next};
use super::coverage::Rare;
use super::machine::Connection;
use super::simulation::{Event, Simulation};
use super::{MS, SECOND};

impl Simulation {
    pub(super) fn act(&mut self, client: usize) {
        self.resend();
        if self.clients_work && !self.clients.waits(client) {
            let (plan, chance) = (&self.plan, &mut self.chance);
            let Some(_) = self.machines[&self.clients.all[client].node].nonce() else {
                return self.turn_to(client, None);
            };
            let bytes = self.clients.ask(client, self.time_us, plan, chance);
            self.send(client, bytes);
        }
    }

    pub(super) fn ask_leader(&mut self, key: &Bytes, action: Action) {
        if let Some((leader, _)) = self.leaders().first().copied() {
            self.move_to(0, leader);
        }
        let bytes = self.clients.ask_for(0, self.time_us, key, action);
        self.send(0, bytes);
    }

    fn send(&mut self, client: usize, bytes: Bytes) {
        let node = self.clients.all[client].node;
        let Some(nonce) = self.machines[&node].nonce() else {
            self.lose(client);
            return self.turn_to(client, None);
        };
        let connection = match self.clients.all[client].connection {
            Some(connection) => connection,
            None => self.new_connection(),
        };
        self.clients.all[client].connection = Some(connection);
        self.clients.all[client].asked_us = self.time_us;
        let delay_us = self.chance.between(20, 400);
        self.after(delay_us, Event::Request { node, nonce, connection, bytes });
        let replies = self.clients.all[client].replies;
        self.after(self.plan.patience_us, Event::Impatient { client, replies });
    }

    pub(super) fn new_connection(&mut self) -> Connection {
        self.connections += 1;
        Connection(self.connections)
    }

    fn client_of(&self, connection: Connection) -> Option<usize> {
        self.clients.all.iter().position(|client| client.connection == Some(connection))
    }

    pub(super) fn request(&mut self, node: NodeId, connection: Connection, bytes: &Bytes) {
        if self.lies_to(node, connection) {
            return;
        }
        self.at(node, |process, now| process.request(now, connection, bytes));
    }

    pub(super) fn reply(&mut self, connection: Connection, bytes: &[u8]) {
        let Some(client) = self.client_of(connection) else {
            return self.actor_receives(connection, bytes);
        };
        self.trace(|| format!("client {client} < {}", bytes.escape_ascii()));
        let leader = self.leaders().into_iter().map(|(_, ballot)| ballot).max();
        self.clients.note_leader(self.time_us, leader, self.strikes.len());
        match self.clients.receive(client, self.time_us, bytes) {
            Next::Wait => {}
            Next::Think => self.think(client),
            Next::TurnTo(node) => self.turn_to(client, node),
        }
    }

    pub(super) fn closed(&mut self, connection: Connection) {
        self.disconnect_actor(connection);
        if let Some(client) = self.client_of(connection) {
            self.lose(client);
            self.turn_to(client, None);
        }
    }

    /// No write in doubt: a running node closes a connection only after the waiting time, or when
    /// it has installed a snapshot.
    pub(super) fn check_closing(&mut self, connection: Connection, has_installed: bool) {
        let Some(client) = self.client_of(connection) else {
            return self.check_closed_actor(connection);
        };
        let asked_us = self.clients.all[client].asked_us;
        if has_installed {
            self.coverage.count(Rare::ClosedForSnapshot);
        } else if !self.clients.has_waited(asked_us, self.time_us, 10 * SECOND) {
            self.checker.fail(format!("client {client} is left in doubt before its waiting time"));
        }
    }

    /// A client that has waited too long closes its connection.
    pub(super) fn impatient(&mut self, client: usize, replies: u64) {
        if self.clients.all[client].replies == replies {
            self.give_up(client);
        }
    }

    /// If the client waits for a reply, it closes its connection and turns to a random node.
    pub(super) fn give_up(&mut self, client: usize) {
        if !self.clients.waits(client) {
            return;
        }
        self.coverage.count(Rare::ClientGaveUp);
        let node = self.clients.all[client].node;
        let connection = self.clients.all[client].connection;
        if let (Some(connection), Some(nonce)) = (connection, self.machines[&node].nonce()) {
            self.after(100, Event::HangUp { node, nonce, connection });
        }
        self.lose(client);
        self.turn_to(client, None);
    }

    /// Closes every connection that the node no longer knows, for example after a restart. So the
    /// client notices this at once, and does not have to wait for its timeout.
    pub(super) fn close_dead_connections(&mut self) {
        for client in 0..self.clients.all.len() {
            let Client { node, connection, .. } = &self.clients.all[client];
            if let Some(connection) = *connection
                && !self.process(*node).is_some_and(|process| process.knows(connection))
            {
                self.closed(connection);
            }
        }
    }

    /// Schedules the next requests of a client. If the client roams, it often connects
    /// to another node first.
    fn think(&mut self, client: usize) {
        if self.clients.all[client].roams
            && !self.clients.all[client].watching
            && self.chance.one_in(3)
        {
            let node = *self.chance.pick(&self.ids());
            self.move_to(client, node);
        }
        let delay_us = self.chance.between(1, 2 * self.plan.think_us);
        self.after(delay_us, Event::Act { client });
    }

    /// Connects the client to the given node, or to a random one if there is none. After a short
    /// delay, the client sends its next requests there.
    fn turn_to(&mut self, client: usize, node: Option<NodeId>) {
        let ids = self.ids();
        let node = match node {
            Some(node) => node,
            None => *self.chance.pick(&ids),
        };
        self.move_to(client, node);
        // The client waits a little. Otherwise it would send requests without a pause while there
        // is no leader.
        let delay_us = self.chance.between(MS, 20 * MS);
        self.after(delay_us, Event::Act { client });
    }

    fn move_to(&mut self, client: usize, node: NodeId) {
        let from = self.clients.all[client].node;
        if from == node {
            return;
        }
        self.clients.all[client].node = node;
        let connection = self.clients.all[client].connection;
        self.clients.forget_connection(client);
        if let Some(connection) = connection
            && let Some(nonce) = self.machines[&from].nonce()
        {
            self.after(100, Event::HangUp { node: from, nonce, connection });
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

    /// Simulates the defects `RepliesBeforeApply` and `ReadsWithoutRound` of a leader, and
    /// `StaleTakenForNew` of a follower. Returns true
    /// if this function has sent the only reply, and the node must not get the request.
    fn lies_to(&mut self, node: NodeId, connection: Connection) -> bool {
        let Some(process) = self.process(node) else { return false };
        let Some(client) = self.client_of(connection) else { return false };
        let Some(argv) = self.clients.first_asked(client) else { return false };
        if process.node.replica.leading().is_none()
            != (self.broken == Some(Broken::StaleTakenForNew))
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
            Some(Broken::ReadsWithoutRound | Broken::StaleTakenForNew) if argv[0] == b"GET" => {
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
