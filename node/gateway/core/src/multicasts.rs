//! Multicast connections, on which a node sends each short Pub/Sub message once for many
//! subscribers. `client/membership.rs` is the subscriber's side.
//!
//! Each subscriber keeps its own upstream connection with its subscriptions, so the node counts,
//! lists and authorizes it as usual. A multicast connection is never rerouted. If it breaks, each
//! of its subscribers resumes from its own position.

use std::collections::BTreeMap;

use resp::gateway::{Frame, MulticastId, Request};

use crate::client::Shared;
use crate::clients::Clients;
use crate::shared_upstreams::connect;
use crate::sockets::{Role, Socket};
use crate::state::is_error;
use crate::upstream::Group;

/// A connection is opened once this many subscribers in a group are receiving messages.
const SUBSCRIBERS_MIN: usize = 3;
/// Maximum number of multicast connections per gateway.
pub const MULTICASTS_MAX: usize = 8;
/// Messages are acknowledged once they have this total length.
const ACKNOWLEDGED_BYTES_MIN: u32 = 64 << 10;
/// A connection is closed if it receives nothing for this many ticks, while it has no subscribers
/// or one of them is waiting for it.
const SILENT_TICKS: u64 = 10;
/// After a connection fails, no new one is opened for its group for this many ticks.
const PAUSE_TICKS: u64 = 10;

#[derive(Debug, Default)]
pub(crate) struct Multicasts {
    connections: BTreeMap<Socket, Connection>,
    /// The tick at which the pause ends, for each group whose connection failed.
    paused: BTreeMap<Group, u64>,
}

#[derive(Debug)]
struct Connection {
    group: Group,
    id: MulticastId,
    /// Subscribers can join once the node has replied to the whole handshake.
    awaited_count: usize,
    /// When the connection was opened or last received a frame.
    active_at_tick: u64,
    unacknowledged_bytes: u32,
}

impl Multicasts {
    pub(crate) fn tick(&mut self, clients: &mut Clients, shared: &mut Shared) {
        let tick = shared.nodes.current_tick();
        self.paused.retain(|_, ends_at_tick| tick < *ends_at_tick);
        let is_old = |since_tick| tick >= since_tick + SILENT_TICKS;
        let has_timed_out = |socket: Socket, connection: &Connection| {
            let members = || clients.iter().filter(|client| client.is_member_of(socket));
            is_old(connection.active_at_tick)
                && (members().next().is_none()
                    || members().any(|it| it.awaits_multicast_since().is_some_and(is_old)))
        };
        let ended = self.connections.iter().filter(|(socket, it)| has_timed_out(**socket, it));
        for socket in Vec::from_iter(ended.map(|(socket, _)| *socket)) {
            self.close(socket, clients, shared);
        }
        self.admit_subscribers(clients, shared);
    }

    /// Lets the subscribers that are receiving messages join their group's connection, or opens it.
    fn admit_subscribers(&mut self, clients: &mut Clients, shared: &mut Shared) {
        let mut groups = BTreeMap::<Group, Vec<Socket>>::new();
        for socket in clients.sockets_where(|client| client.multicast_group(shared).is_some()) {
            let group = clients.get(socket).and_then(|client| client.multicast_group(shared));
            groups.entry(group.expect("the client was just found")).or_default().push(socket);
        }
        for (group, subscribers) in groups {
            match self.connections.iter().find(|(_, connection)| connection.group == group) {
                Some((&socket, &Connection { id, awaited_count: 0, .. })) => {
                    for subscriber in subscribers {
                        clients
                            .change(subscriber, shared, |it, shared| it.join(socket, id, shared));
                    }
                }
                None if subscribers.len() >= SUBSCRIBERS_MIN => self.open(group, shared),
                _ => {}
            }
        }
    }

    fn open(&mut self, group: Group, shared: &mut Shared) {
        if self.connections.len() >= MULTICASTS_MAX || self.paused.contains_key(&group) {
            return;
        }
        let Some((socket, count)) = connect(Role::Multicast, group.node, &group.mode, shared)
        else {
            return;
        };
        let id = MulticastId(shared.sessions.new_id().0);
        shared.sockets.write(socket, |out| Request::Multicast(id).put(out));
        let active_at_tick = shared.nodes.current_tick();
        self.connections.insert(
            socket,
            Connection {
                group,
                id,
                awaited_count: count + 1,
                active_at_tick,
                unacknowledged_bytes: 0,
            },
        );
    }

    pub(crate) fn on_frame(
        &mut self,
        socket: Socket,
        frame: Frame<'_>,
        clients: &mut Clients,
        shared: &mut Shared,
    ) {
        let Some(connection) = self.connections.get_mut(&socket) else { return };
        connection.active_at_tick = shared.nodes.current_tick();
        match (connection.awaited_count, frame) {
            (2.., Frame::Reply(reply)) if !is_error(reply) => connection.awaited_count -= 1,
            (1, Frame::End) => {
                connection.awaited_count = 0;
                self.admit_subscribers(clients, shared);
            }
            (0, Frame::Multicast { tokens, frame }) => {
                if let Frame::Message(_, bytes) = *frame {
                    connection.unacknowledged_bytes += bytes.len() as u32;
                }
                if connection.unacknowledged_bytes >= ACKNOWLEDGED_BYTES_MIN {
                    let bytes = std::mem::take(&mut connection.unacknowledged_bytes);
                    shared.sockets.write(socket, |out| Request::Acknowledge { bytes }.put(out));
                }
                for token in tokens {
                    // A token names an upstream connection, so it ends when its client is rerouted.
                    let upstream = Socket(u64::from_le_bytes(*token));
                    if let Some(Role::Upstream { client }) = shared.sockets.role(upstream) {
                        clients.change(client, shared, |client, shared| {
                            if client.is_member_of(socket) {
                                client.on_multicast_frame((*frame).clone(), shared);
                            }
                        });
                    }
                }
            }
            _ => self.fail(socket, clients, shared),
        }
    }

    /// Call this when a multicast connection has broken.
    pub(crate) fn fail(&mut self, socket: Socket, clients: &mut Clients, shared: &mut Shared) {
        let Some(connection) = self.connections.get(&socket) else { return };
        self.paused.insert(connection.group.clone(), shared.nodes.current_tick() + PAUSE_TICKS);
        self.close(socket, clients, shared);
    }

    fn close(&mut self, socket: Socket, clients: &mut Clients, shared: &mut Shared) {
        self.connections.remove(&socket);
        shared.sockets.close(socket);
        for member in clients.sockets_where(|client| client.is_member_of(socket)) {
            clients.change(member, shared, |client, shared| client.on_multicast_lost(shared));
        }
    }
}
