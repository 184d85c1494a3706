//! Blocked clients and subscribers, called *actors*. [`workload::delivery`] generates their requests
//! and checks their replies. This module connects them to the simulated nodes and gateways.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use paxos::NodeId;
use redis_client::resp::{self, Reply};
use store::Reading;
use store::resp::Protocol;
use workload::delivery::{Actor, Effect, Finding, GATEWAY, Record};

use super::MS;
use super::clients::Server;
use super::coverage::Rare;
use super::machine::Connection;
use super::recovery::RECOVERY_US_MAX;
use super::requests::HANG_UP_US;
use super::simulation::{Event, Simulation};

const ROUND_INTERVAL_US: u64 = 120 * MS;
const CHECK_INTERVAL_US: u64 = 200 * MS;

#[derive(Default)]
pub struct Actors {
    record: Record,
    connected: BTreeMap<Connection, Connected>,
}

struct Connected {
    actor: Actor,
    server: Server,
    /// The actor's node and the nonce that identifies the node's current process, or `None` if the
    /// actor connects through a gateway.
    process: Option<(NodeId, u64)>,
    unread: BytesMut,
    sent_us: u64,
    block_state: BlockState,
    /// Whether the actor's node has dropped or replaced its store since the actor connected.
    has_seen_snapshot: bool,
    /// The coverage events to count if the actor later receives a queue element or a Pub/Sub
    /// message.
    survived: BTreeSet<Rare>,
}

/// Whether an actor's request is blocked on its node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BlockState {
    NotYet,
    Blocked,
    Woken,
}

impl Simulation {
    pub(super) fn begin_round(&mut self) {
        if self.is_recovering {
            return;
        }
        for actor in self.actors.record.begin_round(&mut |end| self.chance.below(end)) {
            let server = self.draw_server();
            self.connect(actor, server);
        }
        // In single-fault runs, blocked clients are never disconnected, so they accumulate and slow
        // down the run. Start rounds half as often there.
        let factor = if self.plan.has_single_faults { 2 } else { 1 };
        self.after(factor * ROUND_INTERVAL_US, Event::Round);
    }

    fn connect(&mut self, actor: Actor, server: Server) {
        if !self.is_up(server) {
            return;
        }
        let connection = self.dial(server);
        self.after(actor.think_ms * MS, Event::ActorSends { connection });
        self.after(actor.stay_ms * MS, Event::ActorLeaves { connection });
        let connected = Connected {
            actor,
            server,
            process: self.process_at(server),
            unread: BytesMut::new(),
            sent_us: self.time_us,
            block_state: BlockState::NotYet,
            has_seen_snapshot: false,
            survived: BTreeSet::new(),
        };
        self.actors.connected.insert(connection, connected);
    }

    pub(super) fn actor_sends(&mut self, connection: Connection) {
        let Actors { record, connected } = &mut self.actors;
        let Some(client) = connected.get_mut(&connection) else { return };
        let Connected { server, process, .. } = *client;
        let node = process.map_or(GATEWAY, |(node, _)| node.0 as usize);
        let Some(commands) = client.actor.send(record, node, self.time_us * 1_000) else {
            return self.disconnect_actor(connection);
        };
        client.sent_us = self.time_us;
        client.block_state = BlockState::NotYet;
        let mut out = BytesMut::new();
        commands.iter().for_each(|command| resp::encode(&mut out, command));
        self.trace(|| format!("actor {} > {server:?} {commands:?}", connection.0));
        self.transmit(process, connection, out.freeze());
    }

    pub(super) fn actor_receives(&mut self, connection: Connection, bytes: &[u8]) {
        let Actors { record, connected } = &mut self.actors;
        let Some(client) = connected.get_mut(&connection) else { return };
        client.unread.extend_from_slice(bytes);
        while let Some(reply) = resp::take(&mut client.unread).expect("a node speaks RESP") {
            self.clients.check_timeout(client.server, client.sent_us, self.time_us, &reply);
            client.actor.receive(record, self.time_us * 1_000, &reply);
            let survived = std::mem::take(&mut client.survived);
            if matches!(reply, Reply::Array(_) | Reply::Bulk(_)) {
                survived.into_iter().for_each(|rare| self.coverage.count(rare));
            }
        }
        if !client.actor.is_waiting() {
            let delay_us = client.actor.think_ms * MS;
            self.after(delay_us, Event::ActorSends { connection });
        }
        self.trace(|| format!("actor {} < {}", connection.0, bytes.escape_ascii()));
    }

    pub(super) fn actor_leaves(&mut self, connection: Connection) {
        let Actors { record, connected } = &self.actors;
        let Some(Connected { actor, .. }) = connected.get(&connection) else { return };
        // If a worker disconnects, it may legitimately lose a queue element, which could mask a bug
        // that loses elements. Workers therefore stay connected in single-fault runs.
        let must_stay = self.plan.has_single_faults && !actor.is_subscribed(record);
        if actor.may_leave(record) && !must_stay {
            self.disconnect_actor(connection);
        }
    }

    pub(super) fn disconnect_actor(&mut self, connection: Connection) {
        let Some(mut client) = self.actors.connected.remove(&connection) else { return };
        client.actor.close(&mut self.actors.record, self.time_us * 1_000);
        self.trace(|| format!("actor {} is disconnected", connection.0));
        self.hang_up(client.process, connection);
    }

    /// Returns the connections of the actors (blocked clients and subscribers) on a node, including
    /// connections that the node has not seen yet.
    pub(super) fn actors_at(&self, node: NodeId) -> Vec<Connection> {
        let here =
            self.actors.connected.iter().filter(|(_, client)| client.server == Server::Node(node));
        here.map(|(connection, _)| *connection).collect()
    }

    /// Checks that a node had a valid reason to disconnect an actor: a snapshot install, the node's
    /// removal, or a timeout. A leader change is not a valid reason.
    pub(super) fn check_closed_actor(&mut self, connection: Connection) {
        let Some(client) = self.actors.connected.get(&connection) else { return };
        if client.has_seen_snapshot {
            let is_subscribed = client.actor.is_subscribed(&self.actors.record);
            self.coverage.add(Rare::SubscriberClosedForSnapshot, is_subscribed.into());
        } else if client
            .process
            .is_some_and(|(node, _)| self.checker.configuration().contains(node))
            && !self.clients.has_waited(client.sent_us, self.time_us, 0)
        {
            self.checker
                .fail(format!("actor {} was disconnected before its timeout", connection.0));
        }
    }

    /// Updates the state of a node's actors. Call this after each data thread iteration.
    pub(super) fn watch_actors(&mut self, node: NodeId, has_installed: bool) {
        let Some(process) = &self.machines[&node].process else { return };
        let has_dropped_store = process.node.data.to_consensus.report.has_dropped_store;
        let actors = self.actors.connected.iter_mut();
        for (connection, client) in actors.filter(|(_, client)| client.server == Server::Node(node))
        {
            client.has_seen_snapshot |= has_installed || has_dropped_store;
            if has_installed && client.block_state == BlockState::Blocked {
                client.survived.insert(Rare::WaiterSurvivedSnapshot);
            }
            let is_blocked = process.is_blocked(*connection);
            self.coverage.add(
                Rare::BlockedAgain,
                (is_blocked && client.block_state == BlockState::Woken).into(),
            );
            client.block_state = match (is_blocked, client.block_state) {
                (true, _) => BlockState::Blocked,
                (false, BlockState::NotYet) => BlockState::NotYet,
                (false, _) => BlockState::Woken,
            };
        }
    }

    pub(super) fn note_election(&mut self) {
        let Actors { record, connected } = &mut self.actors;
        for client in connected.values_mut() {
            if client.block_state == BlockState::Blocked {
                client.survived.insert(Rare::WaiterSurvivedElection);
            } else if client.actor.is_subscribed(record) {
                client.survived.insert(Rare::SubscriberSurvivedElection);
            }
        }
    }

    pub(super) fn end_rounds(&mut self) {
        self.actors.record.end();
    }

    /// Checks the actors once the cluster has recovered, then disconnects them.
    pub(super) fn check_actors(&mut self) {
        if !self.plan.has_actors || self.has_violation() {
            return;
        }
        self.expect_deliveries();
        if let Some((leader, _)) = self.leaders().first().copied() {
            self.connect(self.actors.record.last_producer(), Server::Node(leader));
        }
        self.expect_deliveries();
        for connection in Vec::from_iter(self.actors.connected.keys().copied()) {
            self.disconnect_actor(connection);
        }
        for (effect, count) in self.actors.record.effects() {
            self.coverage.add(rare_of(effect), count);
        }
        self.run_for(2 * HANG_UP_US);
    }

    /// Runs the simulation until no reply and no message is overdue.
    fn expect_deliveries(&mut self) {
        let end_us = self.time_us + RECOVERY_US_MAX;
        while !self.has_violation() {
            self.run_for(CHECK_INTERVAL_US);
            let replies = self.read_queues();
            self.actors.record.record_remaining(&replies);
            match self.actors.record.check() {
                Ok(()) => return,
                Err(Finding::Overdue(_)) if self.time_us < end_us => {}
                Err(finding) => self.checker.fail(finding.to_string()),
            }
        }
    }

    /// Reads the queues directly from the most up-to-date store. Reading them through a client
    /// request could wake a blocked client and so mask a missed wake-up.
    fn read_queues(&self) -> Vec<Reply> {
        let mut replies = Vec::new();
        for command in self.actors.record.queue_read_commands() {
            let words = Vec::from_iter(command.iter().map(|word| &word[..]));
            replies.push(self.read_newest_store(&words));
        }
        replies
    }

    pub(super) fn read_newest_store(&self, words: &[&[u8]]) -> Reply {
        let data_sides = self.up().map(|(_, process)| &process.node.data);
        let store = &data_sides
            .max_by_key(|data| data.first_unapplied())
            .expect("at least one node is running")
            .store;
        let reading = Reading { clock_ms: store.time_ms(), seed: 0 };
        let reply = store.read(reading, words).expect("these keys do not expire");
        let parsed = resp::take(&mut BytesMut::from(&reply.to_bytes(Protocol::Resp2)[..]));
        parsed.ok().flatten().expect("the store speaks RESP")
    }
}

fn rare_of(effect: Effect) -> Rare {
    match effect {
        Effect::WokenBlpop => Rare::WokenBlpop,
        Effect::WokenBlmove => Rare::WokenBlmove,
        Effect::WokenBzpopmin => Rare::WokenBzpopmin,
        Effect::WokenXreadgroup => Rare::WokenXreadgroup,
        Effect::WokenFromOtherNode => Rare::WokenFromOtherNode,
        Effect::LostRace => Rare::LostRace,
        Effect::TimedOut => Rare::PopTimedOut,
        Effect::ChannelMessage => Rare::ChannelMessage,
        Effect::PatternMessage => Rare::PatternMessage,
    }
}
