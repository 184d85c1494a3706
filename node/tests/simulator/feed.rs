//! The *feed*: a workload for gateway clients whose connections carry a lot of state. A script
//! writes the numbers 1, 2, 3, … to a key, a stream and a channel. A caching client tracks the key,
//! a reader blocks with `XREAD … $`, and subscribers have overlapping patterns. Each of them
//! therefore knows exactly what it must receive next.

mod roles;

use std::collections::BTreeMap;
use std::mem::discriminant;

use bytes::BytesMut;
use redis_client::resp;
use store::resp::Command;

use super::MS;
use super::clients::forbidden_error;
use super::gateways::Direction;
use super::machine::Connection;
use super::recovery::RECOVERY_US_MAX;
use super::simulation::{Event, Simulation};
use roles::{COUNT_KEY, Role, Written, last_number};

const INTERVAL_US: u64 = 60 * MS;
/// The subscribers all use the first gateway, and are enough for a multicast connection.
const SUBSCRIBER_COUNT: usize = 3;

#[derive(Default)]
pub struct Feed {
    clients: BTreeMap<Connection, Client>,
    written: Written,
}

#[derive(Debug)]
struct Client {
    role: Role,
    unread: BytesMut,
    awaited_count: usize,
}

impl Feed {
    /// Call this when a gateway is told that a command is blocked.
    pub fn note_blocked(&mut self, command: Command<'_>) {
        let words = Vec::from_iter(command.words().map(String::from_utf8_lossy));
        let [.., key, id] = &words[..] else { return };
        for client in self.clients.values_mut().filter(|_| key == "feed:stream") {
            if let Role::Reader { blocked_at, .. } = &mut client.role {
                let number = id.strip_suffix("-0").and_then(|number| number.parse().ok());
                blocked_at.get_or_insert(number.expect("the node replaced the `$` with an id"));
            }
        }
    }
}

impl Simulation {
    /// Replaces the clients that were closed, and lets each client send its next commands.
    pub(super) fn step_feed(&mut self) {
        for role in Role::all() {
            let is_same = |client: &&Client| discriminant(&client.role) == discriminant(&role);
            let is_subscriber = matches!(role, Role::Subscriber { .. });
            let count = if is_subscriber { SUBSCRIBER_COUNT } else { 1 };
            if !self.is_recovering && self.feed.clients.values().filter(is_same).count() < count {
                let gateways = if is_subscriber { 1 } else { self.plan.gateways };
                let gateway = self.chance.below(gateways as u64) as usize;
                let connection = self.dial_gateway(gateway);
                let client = Client { role, unread: BytesMut::new(), awaited_count: 0 };
                self.feed.clients.insert(connection, client);
            }
        }
        for connection in Vec::from_iter(self.feed.clients.keys().copied()) {
            self.feed_sends(connection);
        }
        if !self.feed.clients.is_empty() {
            self.after(INTERVAL_US, Event::Feed);
        }
    }

    fn feed_sends(&mut self, connection: Connection) {
        let client = self.feed.clients.get_mut(&connection).expect("the client is connected");
        if client.awaited_count > 0 {
            return;
        }
        if self.is_recovering && matches!(client.role, Role::Writer) {
            return self.disconnect_from_feed(connection);
        }
        let lines = client.role.next_commands(&mut self.feed.written);
        client.awaited_count = lines.len();
        for line in lines {
            let mut out = BytesMut::new();
            resp::encode(&mut out, &Vec::from_iter(line.split(' ')));
            self.write_wire(connection, Direction::ToGateway, &out);
        }
    }

    pub(super) fn feed_receives(&mut self, connection: Connection, bytes: &[u8]) {
        let Some(client) = self.feed.clients.get_mut(&connection) else { return };
        client.unread.extend_from_slice(bytes);
        while let Some(reply) = resp::take(&mut client.unread).expect("a gateway speaks RESP") {
            if let Some(text) = forbidden_error(&reply) {
                return self.checker.fail(text);
            }
            let result = match reply.error_code() {
                Some("OOM") => return self.disconnect_from_feed(connection),
                Some(_) => Err("impossible reply"),
                None => client.role.receive(&reply, &mut self.feed.written),
            };
            match result {
                Ok(is_reply) => client.awaited_count -= usize::from(is_reply),
                Err(text) => self.checker.fail(format!("{text}: {client:?} got {reply:?}")),
            }
        }
    }

    pub(super) fn disconnect_from_feed(&mut self, connection: Connection) {
        if self.feed.clients.remove(&connection).is_some() {
            self.close_wire_remotely(connection);
        }
    }

    /// Expects the clients to catch up once the cluster has recovered, then disconnects them.
    pub(super) fn check_feed(&mut self) {
        let end_us = self.time_us + RECOVERY_US_MAX;
        while !self.has_violation() && !self.feed.clients.is_empty() {
            let reply = self.read_newest_store(&[b"GET", COUNT_KEY.as_bytes()]);
            let newest = last_number(&reply);
            match self.feed.clients.values().find(|client| !client.role.is_current(newest)) {
                None => break,
                Some(_) if self.time_us < end_us => self.run_for(INTERVAL_US),
                Some(it) => {
                    self.checker.fail(format!("a feed client did not catch up: {it:?} at {newest}"))
                }
            }
        }
        for connection in Vec::from_iter(self.feed.clients.keys().copied()) {
            self.disconnect_from_feed(connection);
        }
    }
}
