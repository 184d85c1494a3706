//! Tests of a leader change during a snapshot transfer, while clients write. Three nodes run the
//! real protocol in virtual time. The clients write more than the link to one of the peers can
//! carry.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use faulty_disk::FaultyDisk;
use paxos::{Envelope, Message, NodeId, Now};

use super::stream_tests::Outbox;
use super::tests::{new_node_of, snapshots_found};
use super::{Done, Files, Snapshots, WorkerQueues};
use crate::consensus::Effects;
use crate::data::clients::ClientId;
use crate::disk::log_writer::Append;
use crate::engine::Engine;
use crate::wire::{PeerDisks, TransferMessage};
use store::commands::ConnectionState;

const TICK_US: u64 = 5_000;
const SECOND: u64 = 1_000_000;
const EVERY_BYTES: u64 = 256 << 10;
const VALUE_BYTES: usize = 2_000;
const KEYS: u64 = 600;
const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);

enum Frame {
    Paxos(Message),
    Part(TransferMessage),
}

struct Machine {
    engine: Engine,
    snapshots: Snapshots,
    tasks: WorkerQueues,
    files: Files,
    outbox: Outbox,
    client_id: ClientId,
    journal_bytes: u64,
    installed: u32,
}

struct World {
    now_us: u64,
    machines: BTreeMap<NodeId, Machine>,
    in_flight: VecDeque<(u64, NodeId, NodeId, Frame)>,
    busy_until_us: BTreeMap<(NodeId, NodeId), u64>,
    /// Whether the link to node B is down.
    cut: bool,
    /// Capacity of the link to node B for snapshots and log entries, in bytes per second in each
    /// direction.
    rate: u64,
    /// Additional delay of heartbeats to node B.
    heartbeat_delay_us: u64,
    written: u64,
}

impl World {
    fn new() -> World {
        let machine = |id: NodeId| {
            let disk = FaultyDisk::new(u64::from(id.0));
            let (snapshots, tasks) = snapshots_found(&disk, Vec::new(), EVERY_BYTES);
            let mut engine = new_node_of(id);
            let state = |id| ConnectionState::new(id, String::new(), String::new(), true, 0);
            let client_id = engine.data.clients.table.open(state);
            let (files, outbox) = (Files::new(Arc::new(disk)), Outbox::default());
            let (journal_bytes, installed) = (0, 0);
            Machine { engine, snapshots, tasks, files, outbox, client_id, journal_bytes, installed }
        };
        World {
            now_us: SECOND,
            machines: [A, B, C].map(|id| (id, machine(id))).into(),
            in_flight: VecDeque::new(),
            busy_until_us: BTreeMap::new(),
            cut: true,
            rate: 200_000,
            heartbeat_delay_us: 0,
            written: 0,
        }
    }

    fn now(&self) -> Now {
        Now { mono_us: self.now_us, wall_ms: self.now_us / 1_000 }
    }

    fn at(&mut self, id: NodeId) -> &mut Machine {
        self.machines.get_mut(&id).expect("one of the three nodes")
    }

    fn below(&self, id: NodeId) -> u64 {
        self.machines[&id].engine.first_unapplied().0
    }

    fn leader(&self) -> Option<NodeId> {
        let leads = |machine: &Machine| machine.engine.log_time_ms(self.now()).is_some();
        self.machines.iter().find(|(_, machine)| leads(machine)).map(|(id, _)| *id)
    }

    fn send(&mut self, from: NodeId, to: NodeId, frame: Frame) {
        if self.cut && (from == B || to == B) {
            return;
        }
        let bulk_bytes = match &frame {
            Frame::Part(TransferMessage::Part { bytes, .. }) => bytes.len() as u64,
            Frame::Part(_) => 0,
            Frame::Paxos(Message::Chosen { values, .. }) => {
                values.iter().map(|value| value.len_bytes() as u64).sum()
            }
            Frame::Paxos(_) => 0,
        };
        let mut arrival_us = self.now_us + 100;
        if bulk_bytes > 0 && (from == B || to == B) {
            let free_us = self.busy_until_us.entry((from, to)).or_default();
            *free_us = (*free_us).max(self.now_us) + bulk_bytes * SECOND / self.rate;
            arrival_us += *free_us - self.now_us;
        }
        if to == B && matches!(frame, Frame::Paxos(Message::Heartbeat(_))) {
            arrival_us += self.heartbeat_delay_us;
        }
        let place = self.in_flight.partition_point(|(at_us, ..)| *at_us <= arrival_us);
        self.in_flight.insert(place, (arrival_us, from, to, frame));
    }

    /// Runs one iteration of node `id`. Its journal records become durable immediately.
    fn run_iteration(&mut self, id: NodeId) {
        let now = self.now();
        let Machine { engine, snapshots, outbox, journal_bytes, .. } = self.at(id);
        let mut effects = Effects::default();
        engine.run_iteration(now, &mut effects);
        if let Some(append) = Append::of(&mut effects, &PeerDisks::default()) {
            *journal_bytes += append.len_bytes();
            engine.synced(now, effects.position);
            engine.run_iteration(now, &mut effects);
        }
        for peer in effects.snapshot_for.drain(..) {
            snapshots.offer_to(now, peer, &engine.replica, outbox);
        }
        let parts = outbox.0.take();
        for Envelope { to, message, .. } in effects.sends {
            self.send(id, to, Frame::Paxos(message));
        }
        for (to, part) in parts {
            self.send(id, to, Frame::Part(part));
        }
    }

    fn step(&mut self) {
        self.now_us += TICK_US;
        while self.in_flight.front().is_some_and(|(at_us, ..)| *at_us <= self.now_us) {
            let (_, from, to, frame) = self.in_flight.pop_front().unwrap();
            let now = self.now();
            let Machine { engine, snapshots, outbox, .. } = self.at(to);
            match frame {
                Frame::Paxos(message) => engine.received(now, Envelope { from, to, message }),
                Frame::Part(part) => snapshots.received(now, from, part, &engine.replica, outbox),
            }
            self.run_iteration(to);
        }
        let now = self.now();
        for id in [A, B, C] {
            let machine = self.at(id);
            while let Ok(task) = machine.tasks.received.try_recv() {
                if let Some(done) = machine.files.work(task) {
                    machine.installed += u32::from(matches!(done, Done::RestoredState { .. }));
                    machine.tasks.results.send(done).expect("the event loop is running");
                }
            }
            let Machine { engine, snapshots, outbox, journal_bytes, .. } = machine;
            engine.tick(now);
            snapshots.tick(now, engine, outbox, *journal_bytes);
            self.run_iteration(id);
        }
    }

    /// Simulates a client that tries to write five times as much as the link can carry.
    fn write(&mut self) {
        let Some(leader) = self.leader() else { return };
        let (now, key) = (self.now(), format!("k{}", self.written % KEYS));
        let Machine { engine, client_id, .. } = self.at(leader);
        let client = engine.data.clients.table.get_mut(*client_id).expect("the connection is open");
        client.take_replies();
        if !client.has_pending() {
            let value = vec![b'v'; VALUE_BYTES];
            let argv: [&[u8]; 3] = [b"SET", key.as_bytes(), &value];
            engine.data.command(now, *client_id, store::resp::CommandBuf::of(argv).as_command());
            self.written += 1;
        }
    }

    /// Runs the cluster with a writing client until `holds` is true. Fails after `seconds`.
    fn until(&mut self, seconds: u64, what: &str, holds: impl Fn(&World) -> bool) -> u64 {
        let start_us = self.now_us;
        while !holds(self) {
            assert!(self.now_us < start_us + seconds * SECOND, "waited {seconds} s for {what}");
            self.write();
            self.step();
        }
        (self.now_us - start_us) / SECOND
    }

    fn pass(&mut self, seconds: u64) {
        let end_us = self.now_us + seconds * SECOND;
        self.until(seconds + 1, "time", |world| world.now_us >= end_us);
    }

    fn make_lead(&mut self, id: NodeId) {
        self.until(10, "another leader", |world| world.leader().is_some());
        while self.leader() != Some(id) {
            let (now, leader) = (self.now(), self.leader().expect("there is a leader"));
            let _ = self.at(leader).engine.transfer_leadership(now, Some(id));
            self.pass(1);
        }
    }

    /// Keeps node A as leader until the other nodes have trimmed log entries that node B needs.
    /// Then connects node B, which starts receiving a snapshot.
    fn begin_transfer(&mut self) {
        self.until(10, "a leader", |world| world.leader().is_some());
        self.make_lead(A);
        self.until(60, "a trimmed log", |world| {
            let is_trimmed = |id| world.machines[&id].engine.replica.first_kept().0 > KEYS;
            is_trimmed(A) && is_trimmed(C)
        });
        self.cut = false;
        let is_installing = |world: &World| world.machines[&B].snapshots.is_installing();
        self.until(10, "a snapshot transfer", is_installing);
    }
}

/// PITFALLS 68: after a leader change, a peer keeps fetching the old leader's file. The new leader
/// has also retained the log, and throttles writers, so one snapshot must be enough.
#[test]
fn one_snapshot_is_enough_despite_a_leader_change_during_the_transfer() {
    let mut world = World::new();
    world.begin_transfer();
    world.pass(3);
    assert!(world.machines[&B].snapshots.is_installing(), "the transfer ended too early");
    world.make_lead(C);
    let seconds =
        world.until(120, "a peer that has caught up", |world| world.below(B) + 5 > world.below(C));
    assert_eq!(world.machines[&B].installed, 1, "snapshots, in {seconds} s");
}

/// Clients write more than the link to a peer can carry, and the leader's heartbeats queue behind
/// those writes. The peer therefore appears disconnected even though it is receiving a snapshot.
/// The leader must throttle the writers, or the peer would never catch up.
#[test]
fn writers_are_throttled_although_heartbeats_to_the_peer_are_late() {
    let mut world = World::new();
    (world.rate, world.heartbeat_delay_us) = (20_000, SECOND);
    world.begin_transfer();
    world.until(40, "throttled writers", |world| {
        world.machines[&A].snapshots.peers_causing_throttle().any(|peer| peer == B)
    });
}
