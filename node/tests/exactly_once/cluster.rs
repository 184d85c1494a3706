//! An in-process test cluster that runs in virtual time, without sockets or disks. Messages arrive
//! instantly and records need no fsync. A test can drop messages, isolate or restart a node, send
//! it a snapshot, or report its disk as full.

use std::collections::{BTreeSet, VecDeque};

use config::{Behaviour, Reads};
use node::consensus::{Effects, RestoredState};
use node::data::clients::ClientId;
use node::disk::log_writer::DiskFullPolicy;
use node::disk::log_writer::{SyncOutcome, SyncState};
use node::engine::Engine;
use node::log::order::ProcessId;
use node::log::time::ClockHistory;
use store::commands::ConnectionState;
use store::resp::CommandBuf;

use journal::Headroom;
use node::settings;
use paxos::{
    Configuration, Envelope, Member, Message, NodeId, Now, OnDisk, Output, Record, Replica,
};
use store::{Loader, STORE_VERSION_NEWEST};

use super::dispatch;

const STEP_US: u64 = 5_000;
/// Maximum number of steps to wait for a leader or a reply. No election takes longer.
const STEPS_MAX: usize = 4_000;
const WALL_MS: u64 = 1_700_000_000_000;

/// Number of bytes that a node can still write after its disk is reported as full. Writes that grow
/// the dataset may use only half of this space, so that deletions are still possible.
const ROOM_BYTES: u64 = 2 << 20;

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Engine>,
    /// The records on the disk of each node.
    pub(crate) records: Vec<Vec<Record>>,
    /// Each node's disk state, and the policy that decides what it may still write when the disk is
    /// full.
    disks: Vec<(SyncState, DiskFullPolicy)>,
    /// Total size of the values that each node has written, in bytes.
    written_bytes: Vec<u64>,
    /// The value of `written_bytes` when the node's disk became full.
    full_at_bytes: Vec<u64>,
    partition: BTreeSet<usize>,
    /// The nodes whose data side (the store and client handling) is stalled. Their consensus side
    /// keeps running.
    pub(crate) stalled_data: BTreeSet<usize>,
    /// If set, long reads and dry runs are not run automatically, so the test controls when they
    /// run.
    pub(crate) holds_tasks: bool,
    /// Decides which messages between connected nodes are dropped.
    is_lost: Box<dyn Fn(&Envelope) -> bool>,
    /// The messages dropped by `is_lost`. A test can deliver them later.
    pub(crate) lost: Vec<Envelope>,
    /// Whether any node has written records or reported more work since this field was last
    /// cleared.
    is_busy: bool,
    behaviours: Vec<Behaviour>,
    /// Each node's wall clock skew, in milliseconds.
    wall_skew_ms: Vec<i64>,
    /// Whether each node's wall clock is synchronized, which says nothing about its skew.
    is_synchronized: Vec<bool>,
    /// What each node has stored about its clock.
    clock_histories: Vec<ClockHistory>,
    /// The true wall time at which the monotonic clock was zero.
    boot_ms: u64,
    mono_us: u64,
    starts: u64,
}

pub(crate) fn id_of(index: usize) -> NodeId {
    NodeId(index as u32 + 1)
}

pub(crate) fn configuration(count: usize) -> Configuration {
    let members = (0..count).map(|index| {
        let client_address = format!("host{}:7379", index + 1);
        (id_of(index), Member { client_address, ..Member::default() })
    });
    Configuration {
        members: members.collect(),
        store_version: STORE_VERSION_NEWEST,
        ..Configuration::default()
    }
}

/// Formats replies as text, omitting the lengths of bulk strings: `+OK :1 $value`.
pub(crate) fn as_text(bytes: Vec<u8>) -> String {
    let text = String::from_utf8(bytes).expect("test replies are valid UTF-8");
    let mut words = Vec::new();
    let mut lines = text.split("\r\n");
    while let Some(line) = lines.next() {
        match line.strip_prefix('$') {
            Some(length) if length != "-1" => {
                words.push(format!("${}", lines.next().expect("a bulk string")));
            }
            _ => words.push(line.to_owned()),
        }
    }
    words.join(" ").trim().to_owned()
}

impl Cluster {
    pub(crate) fn new(count: usize) -> Cluster {
        Cluster::with_clocks(&vec![0; count])
    }

    /// Returns a cluster, the index of its leader, and a client of the leader.
    pub(crate) fn with_client(count: usize) -> (Cluster, usize, ClientId) {
        let mut cluster = Cluster::new(count);
        let (leader, client) = cluster.client_of_leader();
        (cluster, leader, client)
    }

    /// Returns a three-node cluster with an established leader, plus the indexes of the leader and
    /// of one follower.
    pub(crate) fn with_follower() -> (Cluster, usize, usize) {
        let (cluster, leader) = Cluster::with_behaviour(Behaviour::default());
        (cluster, leader, (leader + 1) % 3)
    }

    /// Returns a three-node cluster with these settings and an established leader, plus the
    /// leader's index.
    pub(crate) fn with_behaviour(behaviour: Behaviour) -> (Cluster, usize) {
        let mut cluster = Cluster::start(&[0; 3], vec![behaviour; 3]);
        let leader = cluster.leader();
        cluster.wait(200);
        (cluster, leader)
    }

    /// Like [`Cluster::with_client`], for three nodes with leases. Their leader confirms a read at
    /// once, and is not replaced before its lease has expired.
    pub(crate) fn with_leases() -> (Cluster, usize, ClientId) {
        let (mut cluster, leader) =
            Cluster::with_behaviour(Behaviour { reads: Reads::Lease, ..Behaviour::default() });
        let client = cluster.client(leader);
        (cluster, leader, client)
    }

    /// Creates a cluster. `wall_skew_ms` holds each node's wall clock skew, in milliseconds.
    pub(crate) fn with_clocks(wall_skew_ms: &[i64]) -> Cluster {
        Cluster::start(wall_skew_ms, vec![Behaviour::default(); wall_skew_ms.len()])
    }

    /// Creates a cluster from each node's wall clock skew (in milliseconds) and settings.
    pub(crate) fn start(wall_skew_ms: &[i64], behaviours: Vec<Behaviour>) -> Cluster {
        let mut cluster = Cluster {
            nodes: Vec::new(),
            records: vec![Vec::new(); wall_skew_ms.len()],
            disks: wall_skew_ms.iter().map(|_| Default::default()).collect(),
            written_bytes: vec![0; wall_skew_ms.len()],
            full_at_bytes: vec![0; wall_skew_ms.len()],
            partition: BTreeSet::new(),
            stalled_data: BTreeSet::new(),
            holds_tasks: false,
            is_lost: Box::new(|_| false),
            lost: Vec::new(),
            is_busy: false,
            behaviours,
            wall_skew_ms: wall_skew_ms.to_vec(),
            is_synchronized: vec![true; wall_skew_ms.len()],
            clock_histories: vec![ClockHistory::Unknown; wall_skew_ms.len()],
            boot_ms: WALL_MS,
            mono_us: 1_000_000,
            starts: 0,
        };
        for index in 0..wall_skew_ms.len() {
            let node =
                cluster.build_node(index, RestoredState::empty(configuration(wall_skew_ms.len())));
            cluster.nodes.push(node);
        }
        cluster.connect_all();
        cluster
    }

    fn build_node(&mut self, index: usize, loaded: RestoredState) -> Engine {
        self.starts += 1;
        let behaviour = self.behaviours[index].clone();
        let settings = settings::settings(&behaviour, id_of(index), self.starts);
        let records = self.records[index].clone();
        let on_disk = OnDisk { snapshot_below: loaded.below, records, ..OnDisk::default() };
        let (now, mut output) = (self.now(index), Output::default());
        let configuration = loaded.configuration.clone();
        let replica = Replica::start(settings, configuration, on_disk, now, &mut output);
        let process = ProcessId { start: self.starts, nonce: self.starts };
        let mut node = Engine::new(replica, loaded, behaviour, process, output, now);
        node.assess_clock(now, self.is_synchronized[index], self.clock_histories[index]);
        node
    }

    fn connect_all(&mut self) {
        for one in 0..self.nodes.len() {
            for other in (0..self.nodes.len()).filter(|other| *other != one) {
                let now = self.now(one);
                if self.are_connected(one, other) {
                    let peer_time = self.nodes[other].measured_time();
                    self.nodes[one].adopt_peer_time(peer_time);
                    self.nodes[one].connected(now, id_of(other));
                } else {
                    self.nodes[one].disconnected(now, id_of(other));
                }
            }
        }
    }

    fn are_connected(&self, one: usize, other: usize) -> bool {
        !self.partition.contains(&one) && !self.partition.contains(&other)
    }

    pub(crate) fn now(&self, index: usize) -> Now {
        let wall_ms = self.boot_ms + self.mono_us / 1_000;
        Now {
            mono_us: self.mono_us,
            wall_ms: wall_ms.saturating_add_signed(self.wall_skew_ms[index]),
        }
    }

    /// Sets a node's wall clock skew, in milliseconds.
    pub(crate) fn set_wall_clock(&mut self, index: usize, skew_ms: i64) {
        self.wall_skew_ms[index] = skew_ms;
    }

    /// Reboots all hosts, so that no node can tell how long they were down. `clocks` holds each
    /// wall clock's skew in milliseconds, and whether it is synchronized.
    pub(crate) fn reboot_all(&mut self, down_ms: u64, clocks: &[(i64, bool)]) {
        self.boot_ms += self.mono_us / 1_000 + down_ms;
        self.mono_us = 1_000_000;
        (self.wall_skew_ms, self.is_synchronized) = clocks.iter().copied().unzip();
        for index in 0..self.nodes.len() {
            let state = RestoredState::empty(configuration(self.nodes.len()));
            self.nodes[index] = self.build_node(index, state);
        }
        self.connect_all();
    }

    /// Corrects a node's wall clock, as NTP does.
    pub(crate) fn synchronize_clock(&mut self, index: usize) {
        (self.wall_skew_ms[index], self.is_synchronized[index]) = (0, true);
        self.nodes[index].on_clock_synchronized();
    }

    pub(crate) fn partition(&mut self, index: usize) {
        self.partition.insert(index);
        self.connect_all();
    }

    /// Isolates a node as if it had lost power. No sockets are closed, so it takes the other nodes
    /// a while to notice that it has gone silent.
    pub(crate) fn lose_power(&mut self, index: usize) {
        self.partition.insert(index);
    }

    /// From now on, drops the messages for which `is_lost` returns true.
    pub(crate) fn lose(&mut self, is_lost: impl Fn(&Envelope) -> bool + 'static) {
        self.is_lost = Box::new(is_lost);
    }

    /// From now on, drops the batches that followers forward to the leader.
    pub(crate) fn lose_forwards(&mut self) {
        self.lose(|envelope| matches!(envelope.message, Message::Forward { .. }));
    }

    pub(crate) fn deliver(&mut self, envelope: Envelope) {
        let to = envelope.to.0 as usize - 1;
        let now = self.now(to);
        self.nodes[to].received(now, envelope);
    }

    /// Marks a node's disk as full, or as having free space again.
    pub(crate) fn set_full(&mut self, index: usize, full: bool) {
        self.full_at_bytes[index] = self.written_bytes[index];
        self.update_headroom(index);
        self.disks[index].0.set_full(full);
    }

    fn update_headroom(&self, index: usize) {
        let urgent_bytes = (ROOM_BYTES / 2).saturating_sub(self.bytes_since_full(index));
        let deferrable_bytes = urgent_bytes.saturating_sub(ROOM_BYTES / 4);
        self.disks[index].0.set_headroom(Headroom { urgent_bytes, deferrable_bytes });
    }

    /// Returns the number of bytes that this node has written since its disk became full.
    fn bytes_since_full(&self, index: usize) -> u64 {
        self.written_bytes[index] - self.full_at_bytes[index]
    }

    #[track_caller]
    pub(crate) fn assert_has_room(&self, index: usize) {
        let bytes_since_full = self.bytes_since_full(index);
        assert!(
            bytes_since_full <= ROOM_BYTES,
            "{bytes_since_full} bytes written, but only {ROOM_BYTES} fit on the full disk"
        );
    }

    /// Advances the clock without running any node.
    pub(crate) fn pause_all(&mut self, ms: u64) {
        self.mono_us += ms * 1_000;
    }

    pub(crate) fn heal(&mut self) {
        self.partition.clear();
        self.connect_all();
    }

    /// Restarts a node's process on the same disk. Its client connections are closed.
    pub(crate) fn restart(&mut self, index: usize) {
        self.restart_from(index, RestoredState::empty(configuration(self.nodes.len())));
    }

    /// Like `restart`, for a node with a snapshot on its disk.
    pub(crate) fn restart_from(&mut self, index: usize, loaded: RestoredState) {
        self.nodes[index] = self.build_node(index, loaded);
        self.connect_all();
    }

    /// Transfers one node's state to another as a snapshot. A real node needs a snapshot once its
    /// peers have trimmed the log entries that it is missing.
    pub(crate) fn transfer_snapshot(&mut self, from: usize, to: usize) {
        let loaded = self.snapshot(from);
        self.drop_store(to, &loaded);
        let now = self.now(to);
        self.nodes[to].install(now, loaded);
        self.nodes[to].run_data_iteration(now, &mut Default::default());
    }

    /// Drops a node's store from memory to make room for the store in a snapshot.
    pub(crate) fn drop_store(&mut self, index: usize, loaded: &RestoredState) {
        let now = self.now(index);
        let is_behind = self.nodes[index].discard_store(now, loaded.below, &loaded.configuration);
        assert!(is_behind, "the node is not behind the snapshot");
    }

    pub(crate) fn snapshot(&mut self, from: usize) -> RestoredState {
        let state = self.nodes[from].snapshot();
        let order = state.head().1;
        let RestoredState { below, store: copy, configuration, .. } = state;
        let mut loader = Loader::new(copy.snapshot_head(), configuration.store_version);
        copy.snapshot_chunks(|chunk| loader.add(chunk)).expect("the snapshot chunks are intact");
        let store = loader.finish().expect("the snapshot matches its header");
        RestoredState { below, configuration, order, store }
    }

    /// Runs the cluster for 5 ms.
    pub(crate) fn step(&mut self) {
        self.mono_us += STEP_US;
        for index in 0..self.nodes.len() {
            let now = self.now(index);
            let (node, (disk, room)) = (&mut self.nodes[index], &mut self.disks[index]);
            let can_accept = room.can_accept(disk, &node.replica, now);
            node.set_can_accept(can_accept, disk.is_full());
            node.tick(now);
            if let Some(history) = node.update_clock_history(now) {
                self.clock_histories[index] = history;
            }
        }
        // Each round delivers the messages sent since the previous round. Each delivery can trigger
        // further messages, so one round is not enough.
        for _ in 0..20 {
            let sent: Vec<Envelope> =
                (0..self.nodes.len()).flat_map(|index| self.run_iteration(index)).collect();
            if !std::mem::take(&mut self.is_busy) && sent.is_empty() {
                return;
            }
            for envelope in sent {
                let (from, to) = (envelope.from.0 as usize - 1, envelope.to.0 as usize - 1);
                if (self.is_lost)(&envelope) {
                    self.lost.push(envelope);
                    continue;
                }
                let (disk, replica) = (&self.disks[to].0, &self.nodes[to].replica);
                let is_admitted = disk.admits(&envelope.message, replica);
                if self.are_connected(from, to) && is_admitted {
                    self.deliver(envelope);
                }
            }
        }
    }

    /// Delivers messages one at a time until none are left, running one event-loop iteration on the
    /// receiver after each. `Accepted` messages arrive last, because a real sender has to fsync
    /// first. `before` is called before each delivery.
    pub(crate) fn deliver_one_by_one(&mut self, mut before: impl FnMut(&mut Cluster, &Envelope)) {
        let mut sent: VecDeque<Envelope> =
            (0..self.nodes.len()).flat_map(|index| self.run_iteration(index)).collect();
        let waits_for_disk =
            |envelope: &Envelope| matches!(envelope.message, Message::Accepted { .. });
        while !sent.is_empty() {
            let first = sent.iter().position(|envelope| !waits_for_disk(envelope));
            let envelope = sent.remove(first.unwrap_or(0)).expect("the index is in range");
            before(self, &envelope);
            let to = envelope.to.0 as usize - 1;
            self.deliver(envelope);
            sent.extend(self.run_iteration(to));
        }
    }

    fn run_iteration(&mut self, index: usize) -> Vec<Envelope> {
        let (now, mut effects) = (self.now(index), Effects::default());
        let is_stalled = self.stalled_data.contains(&index);
        let holds_tasks = self.holds_tasks;
        let run_iteration = |node: &mut Engine, effects: &mut Effects| match is_stalled {
            true => node.consensus.run_iteration(now, effects),
            false if holds_tasks => node.run_iteration_without_tasks(now, effects),
            false => node.run_iteration(now, effects),
        };
        run_iteration(&mut self.nodes[index], &mut effects);
        if self.write(index, &effects.records) {
            self.nodes[index].synced(now, effects.position);
        }
        let written = effects.records.len();
        run_iteration(&mut self.nodes[index], &mut effects);
        self.write(index, &effects.records[written..]);
        dispatch::resume_deferred(&mut self.nodes[index].data, now);
        self.nodes[index].check_invariants();
        self.is_busy |= effects.more || !effects.records.is_empty();
        self.records[index].extend(effects.records);
        effects.sends
    }

    /// Writes records to a node's disk. Returns false if there is no space, in which case the
    /// records must wait. Promises are always written, because space is reserved for them.
    fn write(&mut self, index: usize, records: &[Record]) -> bool {
        let values = records.iter().filter_map(|record| match record {
            Record::Accepted { value, .. } | Record::Chosen { value, .. } => Some(value),
            _ => None,
        });
        self.written_bytes[index] += values.map(|value| value.len_bytes() as u64).sum::<u64>();
        self.update_headroom(index);
        let disk = &self.disks[index].0;
        let is_promise = |record: &Record| matches!(record, Record::Promised(_));
        if disk.is_full()
            && self.bytes_since_full(index) > ROOM_BYTES
            && !records.iter().any(is_promise)
        {
            disk.sync_found_no_space();
            return false;
        }
        disk.settle(&SyncOutcome { full: disk.is_full(), ..SyncOutcome::default() }, false, 0);
        true
    }

    pub(crate) fn wait(&mut self, ms: u64) {
        for _ in 0..ms * 1_000 / STEP_US {
            self.step();
        }
    }

    /// Waits until a node that is not isolated is the leader. Returns its index.
    #[track_caller]
    pub(crate) fn leader(&mut self) -> usize {
        for _ in 0..STEPS_MAX {
            if let Some(leader) = self.current_leader() {
                return leader;
            }
            self.step();
        }
        panic!("no leader");
    }

    pub(crate) fn current_leader(&self) -> Option<usize> {
        let mut indexes = (0..self.nodes.len()).filter(|index| !self.partition.contains(index));
        indexes.find(|index| self.nodes[*index].log_time_ms(self.now(*index)).is_some())
    }

    /// Returns the peers that, in this node's view, can currently accept new entries.
    pub(crate) fn accepting_peers(&self, index: usize) -> impl Iterator<Item = usize> {
        let views = self.nodes[index].replica.peer_views(self.now(index)).into_iter();
        views.filter(|peer| peer.connected && peer.can_accept).map(|peer| peer.node.0 as usize - 1)
    }

    /// Transfers leadership to this node.
    #[track_caller]
    pub(crate) fn make_leader(&mut self, index: usize) {
        for _ in 0..20 {
            let leader = self.leader();
            if leader == index {
                return;
            }
            let now = self.now(leader);
            let _ = self.nodes[leader].transfer_leadership(now, Some(id_of(index)));
            self.wait(300);
        }
        panic!("node {} did not become leader", index + 1);
    }

    pub(crate) fn client(&mut self, index: usize) -> ClientId {
        let state = |id| ConnectionState::new(id, String::new(), String::new(), true, 0);
        self.nodes[index].data.clients.table.open(state)
    }

    pub(crate) fn client_of_leader(&mut self) -> (usize, ClientId) {
        let leader = self.leader();
        (leader, self.client(leader))
    }

    pub(crate) fn is_closing(&self, index: usize, client: ClientId) -> bool {
        self.nodes[index]
            .data
            .clients
            .table
            .get(client)
            .expect("the client is connected")
            .is_closing()
    }

    /// Sends commands, separated by "; ", as one pipeline.
    pub(crate) fn send(&mut self, index: usize, client: ClientId, lines: &str) {
        let now = self.now(index);
        let mut lines = lines.split("; ").peekable();
        while let Some(line) = lines.next() {
            self.nodes[index].data.has_more_input = lines.peek().is_some();
            let command = CommandBuf::of(line.split(' '));
            dispatch::send(&mut self.nodes[index].data, now, client, command.as_command());
        }
    }

    /// Returns all replies received so far, formatted by [`as_text`].
    pub(crate) fn replies(&mut self, index: usize, client: ClientId) -> String {
        let session =
            self.nodes[index].data.clients.table.get_mut(client).expect("the client is connected");
        as_text(session.take_replies())
    }

    /// Sends commands as one pipeline, and returns the replies when all have arrived.
    #[track_caller]
    pub(crate) fn ask(&mut self, index: usize, client: ClientId, lines: &str) -> String {
        self.send(index, client, lines);
        for _ in 0..STEPS_MAX {
            let session =
                self.nodes[index].data.clients.table.get(client).expect("the client is connected");
            if !session.has_pending() {
                return self.replies(index, client);
            }
            self.step();
        }
        panic!("no reply to {lines}");
    }

    /// Makes each node send its new state hashes to all the others. A real node's event loop does
    /// this periodically.
    pub(crate) fn exchange_states(&mut self) {
        for from in 0..self.nodes.len() {
            self.nodes[from].ask_for_confirmation();
            let states = self.nodes[from].take_unsent_states();
            if states.is_empty() {
                continue;
            }
            for to in (0..self.nodes.len()).filter(|to| *to != from) {
                self.nodes[to].receive_states(id_of(from), states.clone());
            }
        }
    }

    /// Checks that all nodes have applied the same slots and have the same state.
    #[track_caller]
    pub(crate) fn assert_equal(&mut self) {
        self.wait(2_000);
        let first = (self.nodes[0].first_unapplied(), self.nodes[0].data.store.state_hash());
        for index in 0..self.nodes.len() {
            let node = &self.nodes[index];
            assert_eq!((node.first_unapplied(), node.data.store.state_hash()), first);
            // `snapshot` also verifies the store: it creates and loads a snapshot, and loading
            // fails if the records do not match the state hash.
            assert_eq!(self.snapshot(index).order, self.snapshot(0).order);
        }
    }
}
