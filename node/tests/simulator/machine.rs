//! One simulated machine, with two disks that may fail and two inaccurate clocks. While it is up,
//! it runs a process assembled from the parts of a real node, without sockets or threads.
//! Event-loop iterations, appends, fsyncs, snapshots and loading therefore all run production code.

mod process;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use bytes::{Bytes, BytesMut};
use config::Behaviour;
use faulty_disk::{FaultyDisk, Kept, Unsynced};
use journal::{Disk, Journal, Options, Owner};
use node::consensus::{self, Effects};
use node::consensus_thread::shutdown::NodeShutdown;
use node::data::{self, FinishedTask, clients::ClientId};
use node::disk::identity;
use node::disk::log_reader::{LogReader, ReadWorker};
use node::disk::log_writer::DiskFullPolicy;
use node::disk::log_writer::{Appender, SyncState};
use node::engine::Engine;
use node::loading::{self, LoadParams, LoadedNode};
use node::log::order::ProcessId;
use node::peers::{VotingState, WITNESS_WAIT_US};
use node::settings;
use node::snapshot::{Files, PartSender, SnapshotTask, Snapshots, WorkerQueues};
use node::status::metrics::Metrics;
use node::wire::{self, Frame, FrameDecoder, Hello, Lane};
use paxos::{Configuration, Message, NodeId, Now, Position, Record, Slot};
use store::resp::RequestParser;

use crate::broken::{Broken, LyingDisk};
use crate::chance::Chance;
use crate::clock::Clock;
use crate::clock_stops::ClockStops;
use crate::identities::{Backup, CLUSTER, Formatted, incarnation};
use crate::peer_connections::PeerConnections;
use crate::plan::CHUNK_BYTES;

/// The newest store version that the simulated binaries support. It is one higher than the newest
/// real version but behaves identically, so that runs can test raising the store version.
pub const STORE_VERSION_NEWEST: u32 = store::STORE_VERSION_NEWEST + 1;

/// A client connection, identified by a number that is unique within the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Connection(pub u64);

/// A machine. Its disks and clocks are not affected when its process restarts.
pub struct Machine {
    pub id: NodeId,
    pub clock: Clock,
    pub clock_stops: ClockStops,
    pub journal: FaultyDisk,
    pub snapshots: FaultyDisk,
    pub options: Options,
    pub block_bytes: usize,
    pub behaviour: Behaviour,
    pub chunk_bytes: usize,
    /// The node's identity as stored on its disk, or `None` if the disk was lost.
    pub identity: Option<Formatted>,
    /// An older copy of the machine's disks.
    pub older_backup: Option<Backup>,
    /// Identifies the last node process that was started on this disk, and counts how often the
    /// node has started.
    pub started: identity::Process,
    /// The longest lease in µs that this node may have granted, across restarts. A real node stores
    /// this value in a file.
    pub longest_lease_us: u64,
    pub process: Option<Process>,
    /// A newly started process that is still exchanging its startup handshakes with peers. It moves
    /// to `process` once they are done.
    pub handshaking: Option<Process>,
    pub witness_wait_us: u64,
    /// Why the node refused to start, or `None` if it did not. A node refuses to start if its disk
    /// has lost fsynced data.
    pub refusal_reason: Option<String>,
    /// Whether the node was removed from the cluster. A removed node never starts again.
    pub has_tombstone: bool,
    /// Whether one of the disks is set to stop during an upcoming write, after which the machine
    /// loses power.
    pub doomed: bool,
    /// Whether one of the next fsyncs will fail.
    pub sync_fails: bool,
    /// Until this time, every fsync is slow.
    pub slow_until_us: u64,
    /// Time in µs by which the next fsync is delayed; `None` if it is not delayed.
    pub slow_sync_us: Option<u64>,
    /// A copy of the journal's disk from before the last fsync, for [`Broken::ForgetsLastSync`].
    pub before_sync: Option<FaultyDisk>,
}

/// The metrics of all simulated machines. The machines can share them, because no test reads them.
/// Creating new metrics for each process would make the tests slower.
static METRICS: LazyLock<Arc<Metrics>> =
    LazyLock::new(|| Arc::new(Metrics::new("simulated", "none")));

/// A running instance of a node, from startup to exit.
pub struct Process {
    /// Distinguishes this process from earlier and later processes of the node.
    pub nonce: u64,
    pub node: Engine,
    pub appender: Appender,
    pub state: SyncState,
    disk_full_policy: DiskFullPolicy,
    log_reader: LogReader,
    pub reads: ReadWorker,
    files: Files,
    tasks: WorkerQueues,
    /// The next snapshot file task.
    task: Option<SnapshotTask>,
    shutdown: NodeShutdown,
    /// Whether the process was told to stop and is shutting down.
    pub is_stopping: bool,
    broken: Option<Broken>,
    /// Whether the process stops without a leadership transfer (see
    /// [`Broken::StopsWithoutTransfer`]).
    stops_immediately: bool,
    /// The last leader that this node's heartbeats named (see [`Broken::HappyForever`]).
    was_happy_with: Option<NodeId>,
    /// When this node next sends the hashes of its store's state to its peers.
    next_states_us: u64,
    pub snapshots: Snapshots,
    pub connections: PeerConnections,
    decoder: FrameDecoder,
    outbox: Outbox,
    effects: Effects,
    synced: Position,
    /// The next voting state (promise and last slot) to report to peers as durable. The node may
    /// send it once the journal is fsynced up to the paired position.
    claim: (Position, VotingState),
    /// Whether input has arrived and the next event-loop iteration is scheduled.
    pub gathers: bool,
    /// `data_is_woken`: the data thread has work. `data_is_scheduled`: its next iteration is
    /// already in the event queue.
    data_is_woken: bool,
    pub data_is_scheduled: bool,
    /// The result of a long-running read that ran as a background task. The data thread receives it
    /// in its next iteration.
    served: Option<FinishedTask>,
    /// Whether an append or fsync is in progress.
    pub writing: bool,
    /// Whether a snapshot file task is in progress.
    pub is_file_task_running: bool,
    pub last_write_us: u64,
    sessions: BTreeMap<ClientId, Connection>,
    clients: BTreeMap<Connection, Client>,
    /// Number of reads that arrived while the leader held no lease.
    reads_without_lease: u64,
}

/// What was found on the disks at startup.
pub struct Loaded {
    pub found: journal::ReplaySummary,
    /// The first slot after the snapshot.
    pub snapshot_below: Slot,
    /// The names of the corrupt files.
    pub corrupt: Vec<String>,
}

struct Client {
    session: ClientId,
    parser: RequestParser,
    unread: BytesMut,
}

/// The results of one event-loop iteration.
#[derive(Default)]
pub struct IterationResult {
    pub frames: Vec<Sent>,
    /// The messages in `frames`.
    pub messages: Vec<Message>,
    pub records: Vec<Record>,
    /// The journal position after `records`.
    pub position: Position,
    /// The journal position up to which all records are fsynced. `None` if this position has not
    /// changed in this iteration.
    pub synced: Option<Position>,
    /// The voting state (promise and last slot) that the node reports to its peers as durable from
    /// this iteration on. The disk must still hold this state after a restart.
    pub claimed: Option<VotingState>,
    pub notes: Vec<paxos::Note>,
    /// Whether the next iteration must follow immediately.
    pub more: bool,
    pub counts: consensus::Counters,
    /// Whether the node was removed and no other node needs it.
    pub is_removed: bool,
    /// Whether the process was told to stop and may stop now.
    pub may_exit: bool,
    pub records_hash: bool,
    /// Whether writers are throttled to let a peer catch up.
    pub throttles: bool,
    /// Whether the replica has requested entries from the journal.
    pub reads_journal: bool,
}

/// The result of one iteration of the data thread.
#[derive(Default)]
pub struct DataIterationResult {
    /// Whether the consensus thread has to wake up.
    pub is_urgent: bool,
    pub counts: data::Counters,
    /// Whether a snapshot from a peer has replaced the store.
    pub has_installed: bool,
    pub reads_without_lease: u64,
    pub replies: Vec<(Connection, Bytes)>,
    pub closed: Vec<Connection>,
}

/// An outgoing frame.
pub struct Sent {
    pub to: NodeId,
    pub frame: Bytes,
    /// Whether a real node sends this frame on the connection for bulk data (snapshots and long
    /// messages).
    pub is_bulk: bool,
}

#[derive(Default)]
struct Outbox {
    frames: RefCell<Vec<Sent>>,
}

impl Outbox {
    fn push(&self, to: NodeId, frame: Frame, is_bulk: bool) {
        let frame = frame.into_bytes(wire::WIRE_VERSION).into();
        self.frames.borrow_mut().push(Sent { to, frame, is_bulk });
    }
}

impl PartSender for Outbox {
    fn send(&self, to: NodeId, message: wire::TransferMessage) {
        let is_bulk = matches!(message, wire::TransferMessage::Part { .. });
        self.push(to, Frame::Snapshot(message), is_bulk);
    }

    fn queued_bytes(&self, _to: NodeId) -> usize {
        0
    }
}

impl Machine {
    /// Returns a formatted machine with an empty journal, as `paxos-node format` creates it.
    pub fn formatted(
        id: NodeId,
        behaviour: Behaviour,
        options: Options,
        block_bytes: usize,
        seed: u64,
    ) -> Machine {
        let owner = Owner { cluster: CLUSTER.0, node: id.0, incarnation: incarnation(id) };
        let disk = |seed| FaultyDisk::with_block_bytes(seed, block_bytes).owned_by(owner);
        let journal = disk(seed ^ u64::from(id.0));
        let made = Journal::create(Arc::new(journal.clone()), options, &[]);
        made.expect("a journal can be created on an empty disk");
        Machine {
            id,
            clock: Clock::TRUE,
            clock_stops: ClockStops::default(),
            journal,
            snapshots: disk(seed),
            options,
            block_bytes,
            behaviour,
            chunk_bytes: CHUNK_BYTES,
            identity: Some(Formatted { id, incarnation: incarnation(id) }),
            older_backup: None,
            started: identity::Process { starts: 0, nonce: 0, previous: Default::default() },
            longest_lease_us: 0,
            process: None,
            handshaking: None,
            witness_wait_us: WITNESS_WAIT_US,
            refusal_reason: None,
            has_tombstone: false,
            doomed: false,
            sync_fails: false,
            slow_until_us: 0,
            slow_sync_us: None,
            before_sync: None,
        }
    }

    pub fn now(&self, time_us: u64) -> Now {
        self.clock.now(self.clock_stops.running_us(time_us))
    }

    pub fn nonce(&self) -> Option<u64> {
        self.process.as_ref().map(|process| process.nonce)
    }

    /// Returns the process that responds to handshakes, whether it is running or still starting.
    pub fn listening(&self) -> Option<&Process> {
        self.process.as_ref().or(self.handshaking.as_ref())
    }

    pub fn listening_mut(&mut self) -> Option<&mut Process> {
        self.process.as_mut().or(self.handshaking.as_mut())
    }

    /// Starts a process, which loads the node from the disks.
    pub fn start(
        &mut self,
        time_us: u64,
        nonce: u64,
        initial: Configuration,
        broken: Option<Broken>,
    ) -> anyhow::Result<Loaded> {
        // All simulated nodes run on one thread, so they share its cache of compiled scripts. After
        // the cache is cleared, only the first node that calls a script compiles it.
        store::commands::clear_compiled_scripts();
        let mut previous = [0; identity::PREVIOUS_COUNT];
        previous[0] = self.started.nonce;
        previous[1..].copy_from_slice(&self.started.previous[..identity::PREVIOUS_COUNT - 1]);
        self.started = identity::Process { starts: self.started.starts + 1, nonce, previous };
        let now = self.now(time_us);
        let lies = |disk: &FaultyDisk, lie: Broken| -> Arc<dyn Disk> {
            match broken == Some(lie) {
                true => Arc::new(LyingDisk(disk.clone())),
                false => Arc::new(disk.clone()),
            }
        };
        let snapshots = lies(&self.snapshots, Broken::SnapshotsNotSynced);
        let mut settings = settings::settings(&self.behaviour, self.id, nonce);
        settings.store_version_newest = STORE_VERSION_NEWEST;
        settings.limits.chunk_bytes = self.chunk_bytes;
        if settings.takes_part_in_leases {
            self.longest_lease_us = self.longest_lease_us.max(settings.lease_terms.lease_us);
        }
        let origin = LoadParams {
            name: self.id.to_string(),
            journal: lies(&self.journal, Broken::JournalNotSynced),
            options: self.options,
            snapshots: Arc::clone(&snapshots),
            initial: initial.clone(),
            granted_us: self.longest_lease_us,
            settings,
            behaviour: self.behaviour.clone(),
            process: ProcessId { start: self.started.starts, nonce },
            skipped: Vec::new(),
        };
        let listed = initial;
        let LoadedNode {
            journal,
            log,
            engine: mut node,
            snapshots: older_backup,
            snapshot_below,
            uncovered_bytes,
            took: _,
            peer_disks,
            found,
            corrupt_files,
        } = loading::load(origin, now, &mut |_| ())?;
        node.data.profile.node = self.id.0;
        node.data.profile.is_open = true;
        let remembered = VotingState::of(&node.replica);
        let own = Hello {
            versions: wire::Versions::OURS,
            cluster: CLUSTER.0,
            id: self.id,
            incarnation: self.identity.map_or(0, |identity| identity.incarnation),
            to: self.id,
            lane: Lane::Control,
            starts: self.started.starts,
            process: self.started.nonce,
            previous_processes: self.started.previous,
            promised: remembered.promised,
            last_slot: remembered.last_slot,
            store_version_newest: None,
            leader_activity: None,
        };
        let connections = PeerConnections::new(
            own,
            node.configuration(),
            listed,
            &peer_disks,
            now.mono_us + self.witness_wait_us,
        );
        let every_bytes = self.behaviour.snapshot_every_bytes;
        let metrics = Arc::clone(&METRICS);
        let (core, tasks) =
            Snapshots::new(Arc::clone(&snapshots), every_bytes, older_backup, metrics);
        let mut core = core.with_uncovered_bytes(uncovered_bytes);
        if !corrupt_files.is_empty() {
            core.renew(&node.replica);
        }
        let (log_reader, reads) = LogReader::new(log);
        let appender = Appender::new(journal);
        let state = SyncState::default();
        state.publish(&appender);
        self.handshaking = Some(Process {
            nonce,
            disk_full_policy: DiskFullPolicy::default(),
            shutdown: NodeShutdown::default(),
            is_stopping: false,
            broken,
            stops_immediately: false,
            was_happy_with: None,
            next_states_us: 0,
            task: None,
            node,
            appender,
            log_reader,
            reads,
            state,
            files: Files::new(snapshots),
            tasks,
            snapshots: core,
            connections,
            decoder: FrameDecoder::new(wire::FRAME_BYTES_MAX),
            outbox: Outbox::default(),
            effects: Effects::default(),
            synced: Position(0),
            claim: (Position(0), VotingState::default()),
            gathers: false,
            data_is_woken: false,
            data_is_scheduled: false,
            served: None,
            writing: false,
            is_file_task_running: false,
            last_write_us: time_us,
            sessions: BTreeMap::new(),
            clients: BTreeMap::new(),
            reads_without_lease: 0,
        });
        self.remember_lease();
        Ok(Loaded { found, snapshot_below, corrupt: corrupt_files })
    }

    /// Updates the longest lease that this machine may have granted. A real node stores it on disk
    /// before it grants leases under a new configuration.
    pub fn remember_lease(&mut self) {
        let Some(Process { node, .. }) = self.listening() else { return };
        if node.replica.takes_part_in_leases() {
            let lease_us = node.replica.lease_terms().lease_us;
            self.longest_lease_us = self.longest_lease_us.max(lease_us);
        }
    }

    /// Returns the first slot that the newest snapshot file does not cover. The file may be
    /// corrupt.
    pub fn newest_snapshot_file(&self) -> Option<Slot> {
        let names = self.snapshots.list().expect("the disk is readable");
        let slot = |name: &String| name.strip_prefix("snapshot-")?.parse().ok().map(Slot);
        names.iter().filter_map(slot).max()
    }

    /// Kills the process. The machine stays up. Returns the client connections that close.
    pub fn kill(&mut self) -> Vec<Connection> {
        self.journal.kill();
        self.snapshots.kill();
        self.end()
    }

    /// Cuts the power. Any part of the unsynced data may survive.
    pub fn crash(&mut self, seed: u64) -> Vec<Connection> {
        if let Some(before) = self.before_sync.take() {
            self.journal = before;
        }
        match self.doomed {
            true => tear(&self.journal, seed),
            false => self.journal.crash(seed),
        }
        self.snapshots.crash(seed.rotate_left(32));
        self.end()
    }

    fn end(&mut self) -> Vec<Connection> {
        self.doomed = false;
        self.sync_fails = false;
        self.handshaking = None;
        let process = self.process.take();
        process.map(|process| process.clients.into_keys().collect()).unwrap_or_default()
    }
}

/// Cuts the power in the middle of a write, so that each unsynced block may hold a mix of old and
/// new data.
fn tear(disk: &FaultyDisk, seed: u64) {
    let mut chance = Chance::new(seed);
    disk.crash_with(&mut |unsynced| {
        let mut any = || chance.below(unsynced.versions() as u64 + 1) as usize;
        match unsynced {
            Unsynced::Block { bytes, .. } => {
                let (head, tail) = (any(), any());
                Kept::Torn { head, at: chance.below(*bytes as u64) as usize, tail }
            }
            Unsynced::Length { .. } | Unsynced::Name { .. } => Kept::Version(any()),
        }
    });
}
