//! A follower for tests, without threads or sockets. It learns from other nodes which entries are
//! chosen, and its disks can be made to fail.

#![allow(unreachable_pub, reason = "a test module, not part of a library")]

use std::sync::Arc;

use api::crash::Position;
use faulty_disk::FaultyDisk;
use journal::{Disk, Journal, Options};
use node::consensus::Effects;
use node::disk::log_reader::{LogReader, ReadWorker};
use node::disk::log_writer::{Append, Appender};
use node::engine::Engine;
use node::loading::{LoadParams, load};
use node::log::entry::Head;
use node::log::order::ProcessId;
use node::settings;
use node::snapshot::{Files, PartSender, Snapshots, WorkerQueues};
use node::status::metrics::Metrics;
use node::wire::{PeerDisks, TransferMessage};
use paxos::{Configuration, Envelope, Member, Message, NodeId, Now, Slot, Value};

use crate::exactly_once::order::{entry, name};

pub const NOW: Now = Now { mono_us: 1_000_000, wall_ms: 1_000_000 };
pub const OPTIONS: Options = Options {
    segment_bytes: 16 << 10,
    reserve_bytes: 16 << 10,
    group_bytes_max: 64 << 10,
    keep_free_bytes: 0,
    keeps_trimmed: false,
};

pub fn members() -> Configuration {
    let members = (1..=3).map(|id| (NodeId(id), Member::default())).collect();
    Configuration { members, ..Configuration::default() }
}

struct NullSender;

impl PartSender for NullSender {
    fn send(&self, _to: NodeId, _message: TransferMessage) {}

    fn queued_bytes(&self, _to: NodeId) -> usize {
        0
    }
}

/// Node n2 in a three-node cluster. The tests tell it which slots are chosen.
pub struct Follower {
    pub journal: FaultyDisk,
    pub snapshot_disk: FaultyDisk,
    pub node: Engine,
    pub appender: Appender,
    log_reader: LogReader,
    reads: ReadWorker,
    /// The messages that the node has sent.
    pub sent: Vec<Message>,
    pub snapshots: Snapshots,
    pub tasks: WorkerQueues,
    pub files: Files,
    pub journal_bytes: u64,
    pub metrics: Arc<Metrics>,
    /// What the node knows about its peers' disks.
    pub disks: PeerDisks,
}

/// The minimum journal growth between two snapshots, in bytes.
const EVERY_BYTES: u64 = 1_000;
/// Journal growth, in bytes, that triggers a snapshot regardless of the data size.
pub const DUE_BYTES: u64 = 1 << 30;
/// The maximum total size of the applied log entries that stay in memory, in bytes.
pub const TAIL_BYTES: u64 = 32 << 10;

impl Follower {
    pub fn new() -> Follower {
        let journal = FaultyDisk::new(1);
        drop(Journal::create(Arc::new(journal.clone()), OPTIONS, &[]).expect("create"));
        journal.kill();
        Follower::start(journal, FaultyDisk::new(2))
    }

    /// Starts the node using the same loading code as a real node.
    pub fn start(journal: FaultyDisk, snapshot_disk: FaultyDisk) -> Follower {
        Follower::start_skipping(journal, snapshot_disk, Vec::new())
    }

    pub fn start_skipping(
        journal: FaultyDisk,
        snapshot_disk: FaultyDisk,
        skipped: Vec<Position>,
    ) -> Follower {
        Follower::try_start(journal, snapshot_disk, skipped)
            .unwrap_or_else(|error| panic!("{error:#}"))
    }

    pub fn try_start(
        journal: FaultyDisk,
        snapshot_disk: FaultyDisk,
        skipped: Vec<Position>,
    ) -> anyhow::Result<Follower> {
        let behaviour = config::Behaviour { window_bytes: TAIL_BYTES / 2, ..Default::default() };
        let origin = LoadParams {
            name: "n2".to_owned(),
            journal: Arc::new(journal.clone()),
            options: OPTIONS,
            snapshots: Arc::new(snapshot_disk.clone()),
            initial: members(),
            settings: settings::settings(&behaviour, NodeId(2), 7),
            granted_us: 0,
            behaviour,
            process: ProcessId { start: 2, nonce: 0 },
            skipped,
        };
        let start = load(origin, NOW, &mut |_| ())?;
        let metrics = Arc::new(Metrics::new("0", "0"));
        let shared: Arc<dyn Disk> = Arc::new(snapshot_disk.clone());
        let (mut snapshots, tasks) =
            Snapshots::new(Arc::clone(&shared), EVERY_BYTES, start.snapshots, Arc::clone(&metrics));
        if !start.corrupt_files.is_empty() {
            snapshots.renew(&start.engine.replica);
        }
        let (log_reader, reads) = LogReader::new(start.log);
        Ok(Follower {
            journal,
            snapshot_disk,
            node: start.engine,
            appender: Appender::new(start.journal),
            snapshots,
            tasks,
            log_reader,
            reads,
            sent: Vec::new(),
            files: Files::new(shared),
            journal_bytes: 0,
            metrics,
            disks: PeerDisks { changed: Vec::new(), all: start.peer_disks },
        })
    }

    /// Returns the log entry for a slot. It increments the counter `n` and sets a per-slot key to a
    /// long value.
    pub fn value(slot: u64) -> Value {
        let lines = format!("SET k{slot} {}; INCR n", "v".repeat(3_000));
        entry(Head { stamp_ms: 1, ..Head::default() }, name(3, 1, slot - 1), &lines)
    }

    /// Tells the node that these slots are chosen.
    pub fn learn(&mut self, slots: std::ops::Range<u64>) {
        for slot in slots {
            self.receive(Message::Chosen {
                first: Slot(slot),
                values: vec![Follower::value(slot)],
            });
            self.run_iteration();
        }
    }

    /// Delivers a message from n3 to the node.
    pub fn receive(&mut self, message: Message) {
        self.node.received(NOW, Envelope { from: NodeId(3), to: NodeId(2), message });
    }

    pub fn run_iteration(&mut self) {
        self.try_run_iteration().expect("the disk is healthy");
    }

    pub fn try_run_iteration(&mut self) -> Result<(), journal::Error> {
        let mut effects = Effects::default();
        self.node.evict();
        self.reads.run_pending();
        self.log_reader.finish(NOW, &mut self.node);
        self.node.run_iteration(NOW, &mut effects);
        self.sent.extend(effects.sends.drain(..).map(|envelope| envelope.message));
        for read in effects.journal_reads.drain(..) {
            self.log_reader.begin(read);
        }
        for peer in effects.snapshot_for.drain(..) {
            self.snapshots.offer_to(NOW, peer, &self.node.replica, &NullSender);
        }
        if let Some(append) = Append::of(&mut effects, &self.disks) {
            self.disks.changed.clear();
            self.appender.enqueue(append);
        }
        self.appender.append_waiting()?;
        if self.appender.needs_sync() {
            assert!(self.appender.sync()?, "there is space");
        }
        if let Some(position) = self.appender.settle()?.synced {
            self.node.synced(NOW, position);
        }
        self.appender.run_idle_work().map(|_| ())
    }

    /// Writes a snapshot of the current state. Returns the name of the file.
    pub fn take_snapshot(&mut self) -> String {
        let name = format!("snapshot-{:020}", self.node.first_unapplied().0);
        self.journal_bytes += DUE_BYTES;
        for _ in 0..100 {
            assert!(self.run_tasks().expect("the disk is healthy"));
        }
        assert!(self.snapshot_disk.list().expect("list").contains(&name), "{name} does not exist");
        name
    }

    /// Executes the pending snapshot file tasks, and handles their results. Returns false if the
    /// node must stop because a snapshot fsync failed.
    pub fn run_tasks(&mut self) -> Result<bool, journal::Error> {
        self.snapshots.tick(NOW, &mut self.node, &NullSender, self.journal_bytes);
        while let Ok(task) = self.tasks.received.try_recv() {
            if let Some(done) = self.files.work(task) {
                self.tasks.results.send(done).expect("the receiver exists");
            }
        }
        if self.snapshots.failure.is_some() {
            return Ok(false);
        }
        self.try_run_iteration().map(|()| true)
    }

    /// Receives a part of a peer's snapshot. The part may contain arbitrary bytes.
    pub fn receive_part(&mut self, part: TransferMessage) {
        self.snapshots.received(NOW, NodeId(1), part, &self.node.replica, &NullSender);
    }

    /// Returns the first unapplied slot, and the hash of the state before it.
    pub fn state(&self) -> (Slot, u128) {
        (self.node.first_unapplied(), self.node.data.store.state_hash())
    }

    /// Simulates a power failure, and restarts the node.
    pub fn restart(self) -> Follower {
        let Follower { journal, snapshot_disk, .. } = self;
        for disk in [&journal, &snapshot_disk] {
            disk.crash_keeping_nothing();
        }
        Follower::start(journal, snapshot_disk)
    }
}
