//! The plan for one simulator run: the shape of the cluster, its clients, and its faults. All
//! values are derived pseudorandomly from the run's seed.

use config::{Behaviour, Election, Reads};
use journal::Options;

use super::broken::Broken;
use super::chance::Chance;
use super::seeds::Omissions;
use super::{MS, SECOND};

#[derive(Clone, Debug)]
pub struct Plan {
    pub nodes: u32,
    /// Number of formatted nodes that are not members at first. Configuration changes may add them.
    pub spares: u32,
    /// Average interval between configuration changes in µs; 0 for no changes. Without spare nodes,
    /// only the cluster settings change.
    pub change_every_us: u64,
    pub behaviour: Behaviour,
    pub options: Options,
    /// Size of a disk block in bytes. A power failure during a write can leave a block partly old
    /// and partly new.
    pub block_bytes: usize,
    /// Whether the clocks run at different speeds.
    pub drift: bool,
    /// Whether one wall clock is off by up to a year.
    pub wild_wall_clock: bool,
    pub faults_us: u64,
    pub faults: Vec<Fault>,
    pub fault_every_us: u64,
    pub loss_ppm: u64,
    pub duplicate_ppm: u64,
    pub delay_us: (u64, u64),
    pub in_order: bool,
    /// Maximum bandwidth of a link for bulk data, in bytes per second; 0 means no limit. Bulk data
    /// means snapshots, and log entries for a peer that is catching up.
    pub bulk_bytes_per_s: u64,
    /// Whether peers notice immediately that a connection was closed.
    pub hints: bool,
    pub sync_us: (u64, u64),
    pub stall_ppm: u64,
    /// Time in µs for which a node collects input before it runs one event-loop iteration. With 0,
    /// each event has its own iteration.
    pub gather_us: u64,
    /// Factor by which the journal segments of even-numbered nodes are larger than those of the
    /// other nodes.
    pub larger_segments: u64,
    /// Maximum number of log bytes that a node sends to a peer in one piece.
    pub chunk_bytes: usize,
    /// Minimum and maximum duration of one snapshot file task, in µs.
    pub file_us: (u64, u64),
    pub clients: u32,
    pub pipeline: u64,
    pub think_us: u64,
    /// Time in µs after which a client without a reply closes its connection.
    pub client_timeout_us: u64,
    /// Whether clients send transactions (`MULTI`).
    pub transactions: bool,
    pub keys: u64,
    pub value_bytes: u64,
    /// Whether some clients frequently switch nodes.
    pub roaming: bool,
    /// If set, the clients use all data types and scripts. The number selects which data types
    /// represent the test's counters and registers.
    pub types: Option<u64>,
    /// Whether blocked clients and subscribers take part (`actors.rs`).
    pub has_actors: bool,
    /// Number of gateways. Half of the clients and actors use them.
    pub gateways: usize,
    /// How long a gateway holds a request, unless it is one of those with a short timeout.
    pub gateway_hold_us: u64,
    /// Whether the run has one fault at a time (`single_faults.rs`).
    pub has_single_faults: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Kill,
    PowerCut,
    PowerCutLeader,
    PowerCutAll,
    CutInWrite,
    CutInInstall,
    Isolate,
    IsolateLeader,
    OneWay,
    Split,
    RandomLinks,
    /// Each node stays connected only to the nodes with the next lower and the next higher id.
    Chain,
    /// One node stays connected to all others. All links between the other nodes are cut.
    QuorumLoss,
    /// Like `QuorumLoss`, but the node that stays connected is first partitioned from the leader
    /// for a while, so its log is behind.
    ConstrainedElection,
    HealLinks,
    Pause,
    PauseLeader,
    SuspendLeader,
    /// A hypervisor pauses the leader's virtual machine, and both of its clocks stand still. Leases
    /// are not safe under this fault, so only runs without them include it.
    FreezeLeader,
    /// The process stops as on SIGTERM. A leader transfers its leadership first.
    Stop,
    StopLeader,
    WallClockJumps,
    FullDisk,
    FullDiskLeader,
    /// For a few seconds, every fsync takes 50 ms to 2 s.
    SlowDisk,
    SlowDiskLeader,
    /// The next fsync takes 25 ms to 5 s.
    SlowSync,
    FailSync,
    /// Files on one or more nodes are modified, truncated, removed, made unreadable or replaced
    /// with foreign ones (`corruption.rs`).
    Corruption,
    CorruptSnapshot,
    /// Everything on the node's disks is lost. With `Reformat`, the disks are then reformatted.
    /// With `ForeignDisk`, they hold the data of another node.
    LoseDisk,
    Reformat,
    ForeignDisk,
    /// The node's disks are backed up. Later, they lose their newest records, for example by being
    /// restored from that backup (`fencing.rs`).
    StaleDisk,
    Transfer,
    /// For a while, connections between gateways and nodes break at any byte.
    BreakWires,
    /// For a while, no bytes pass between the gateways and the leader.
    PartitionGateways,
    /// For a while, the gateways receive nothing from any node. All nodes then restart, losing the
    /// replies and Pub/Sub messages that their snapshots cover.
    ForgetReplies,
    CrashGateway,
}

const FAULTS: [Fault; 35] = [
    Fault::Kill,
    Fault::PowerCut,
    Fault::PowerCutLeader,
    Fault::PowerCutAll,
    Fault::CutInWrite,
    Fault::CutInInstall,
    Fault::Isolate,
    Fault::IsolateLeader,
    Fault::IsolateLeader,
    Fault::OneWay,
    Fault::Split,
    Fault::RandomLinks,
    Fault::Chain,
    Fault::QuorumLoss,
    Fault::ConstrainedElection,
    Fault::HealLinks,
    Fault::Pause,
    Fault::PauseLeader,
    Fault::SuspendLeader,
    Fault::Stop,
    Fault::StopLeader,
    Fault::WallClockJumps,
    Fault::FullDisk,
    Fault::FullDiskLeader,
    Fault::SlowDisk,
    Fault::SlowDiskLeader,
    Fault::SlowSync,
    Fault::FailSync,
    Fault::Corruption,
    Fault::CorruptSnapshot,
    Fault::LoseDisk,
    Fault::Reformat,
    Fault::ForeignDisk,
    Fault::StaleDisk,
    Fault::Transfer,
];

/// The value of `chunk_bytes` in a real node.
pub const CHUNK_BYTES: usize = 256 << 10;

/// Properties of a run, such as lost messages or clock drift. When a failing run is shrunk, each
/// one is disabled if the run still fails without it.
pub const FEATURES: [&str; 16] = [
    "loss",
    "changes",
    "duplicates",
    "delays",
    "drift",
    "wild",
    "stalls",
    "gathering",
    "sizes",
    "transactions",
    "pipeline",
    "roaming",
    "types",
    "actors",
    "gateways",
    "experiment",
];

impl Plan {
    pub fn of(seed: u64, broken: Option<Broken>, less: &Omissions, chance: &mut Chance) -> Plan {
        let mut plan = Plan::draw(chance);
        // These values are derived directly from the seed. Drawing them from `chance` would shift
        // all later random numbers, and so change the run for every existing seed.
        plan.gather_us = [0, 0, 0, 50, 0, 0, 1_000, 0][seed as usize % 8];
        plan.larger_segments = [1, 1, 4, 1, 1, 16, 1, 1][seed as usize % 8];
        if matches!(seed % 8, 1 | 6) {
            plan.chunk_bytes = 1_000;
        }
        plan.types = types_of(seed);
        plan.has_actors = has_actors(seed) && broken.is_none();
        if plan.has_actors && favors_snapshots(seed) {
            plan.favor_snapshots();
        }
        if plan.behaviour.reads == Reads::Quorum && broken.is_none() && seed.is_multiple_of(2) {
            plan.faults.extend([Fault::FreezeLeader; 3]);
        }
        if favors_stale_disks(seed) {
            plan.favor_stale_disks(seed);
        }
        if broken.is_none() && !less.omits("gateways") {
            plan.gateways = gateways_of(seed);
            if has_single_faults(seed) {
                plan.keep_faults_single();
            }
        }
        plan.disable_traits(less);
        if plan.gateways > 0 {
            plan.add_gateway_faults();
        }
        // These three bugs can only be simulated with one pending request per client, so clients
        // must wait for each reply instead of pipelining.
        if matches!(
            broken,
            Some(
                Broken::RepliesBeforeApply
                    | Broken::ReadsWithoutRound
                    | Broken::FollowerServesStaleReads
            )
        ) {
            plan.pipeline = 1;
            plan.transactions = false;
            plan.types = None;
        }
        plan
    }

    fn disable_traits(&mut self, less: &Omissions) {
        for name in &less.without {
            match name.as_str() {
                "loss" => self.loss_ppm = 0,
                "duplicates" => self.duplicate_ppm = 0,
                "delays" => self.delay_us = (40, 120),
                "drift" => self.drift = false,
                "wild" => self.wild_wall_clock = false,
                "stalls" => self.stall_ppm = 0,
                "gathering" => self.gather_us = 0,
                "sizes" => (self.larger_segments, self.chunk_bytes) = (1, CHUNK_BYTES),
                "transactions" => self.transactions = false,
                "changes" => self.change_every_us = 0,
                "pipeline" => self.pipeline = 1,
                "roaming" => self.roaming = false,
                "types" => self.types = None,
                "actors" => self.has_actors = false,
                _kind_of_fault => {}
            }
        }
        self.clients = less.clients.unwrap_or(self.clients);
    }

    /// Adjusts the plan so that running nodes often fall behind and receive a snapshot while they
    /// have blocked clients and subscribers. This is rare in other runs, where a node usually falls
    /// behind by restarting, which closes all its connections.
    fn favor_snapshots(&mut self) {
        self.nodes = self.nodes.max(3);
        self.faults = vec![Fault::Isolate, Fault::OneWay, Fault::HealLinks, Fault::HealLinks];
        self.fault_every_us = 500 * MS;
        self.faults_us = 5 * SECOND;
        self.behaviour.snapshot_every_bytes = 4 << 10;
        self.behaviour.redirect = false;
        self.file_us = (50, 5_000);
        self.bulk_bytes_per_s = 0;
        self.value_bytes = 1_000;
        self.think_us = 40 * MS;
    }

    /// Adjusts the plan so that nodes often lose their newest records when only a few peers have
    /// seen them.
    fn favor_stale_disks(&mut self, seed: u64) {
        self.nodes = [3, 5][seed as usize % 2];
        self.faults = vec![Fault::StaleDisk; 3];
        self.faults.extend([Fault::Kill, Fault::PowerCut, Fault::RandomLinks, Fault::HealLinks]);
        self.fault_every_us = 300 * MS;
        self.faults_us = 6 * SECOND;
    }

    /// Adjusts the plan for a run with one fault at a time: removes everything that could act as a
    /// second fault, and enables every kind of client.
    fn keep_faults_single(&mut self) {
        self.has_single_faults = true;
        self.gateways = self.gateways.max(1);
        self.nodes = self.nodes.max(3);
        self.spares = 0;
        self.change_every_us = 0;
        self.wild_wall_clock = false;
        self.loss_ppm = 0;
        self.stall_ppm = 0;
        self.bulk_bytes_per_s = 0;
        self.in_order = true;
        self.has_actors = true;
        self.transactions = true;
        self.clients = self.clients.max(2);
        self.pipeline = 4;
        self.think_us = 40 * MS;
        self.value_bytes = self.value_bytes.min(1_000);
        self.client_timeout_us = 5 * SECOND;
    }

    /// Makes about a quarter of the faults target the gateways.
    fn add_gateway_faults(&mut self) {
        let kinds = [
            Fault::ForgetReplies,
            Fault::BreakWires,
            Fault::PartitionGateways,
            Fault::BreakWires,
            Fault::CrashGateway,
        ];
        self.faults.extend(kinds.into_iter().cycle().take(self.faults.len() / 3));
    }

    fn draw(chance: &mut Chance) -> Plan {
        let segment_bytes = *chance.pick(&[16 << 10, 16 << 10, 64 << 10, 256 << 10]);
        let nodes = *chance.pick(&[1, 2, 3, 3, 3, 3, 3, 4, 5, 5]);
        let mut plan = Plan {
            nodes,
            spares: 0,
            change_every_us: 0,
            behaviour: draw_behaviour(chance, segment_bytes),
            options: Options {
                segment_bytes,
                reserve_bytes: segment_bytes,
                keep_free_bytes: 0,
                ..Options::default()
            },
            block_bytes: *chance.pick(&[512, 512, 4096]),
            drift: chance.one_in(3),
            wild_wall_clock: nodes >= 3 && chance.one_in(3),
            faults_us: chance.between(1, 7) * SECOND,
            faults: draw_faults(chance),
            fault_every_us: *chance.pick(&[50 * MS, 150 * MS, 500 * MS, 1_000 * MS]),
            loss_ppm: *chance.pick(&[0, 0, 1_000, 20_000, 100_000]),
            duplicate_ppm: *chance.pick(&[0, 0, 10_000, 100_000]),
            delay_us: *chance.pick(&[(40, 120), (40, 3_000), (1_000, 20_000)]),
            in_order: chance.one_in(2),
            bulk_bytes_per_s: 0,
            hints: chance.one_in(2),
            sync_us: *chance.pick(&[(80, 200), (80, 5_000), (2_000, 25_000)]),
            gather_us: 0,
            larger_segments: 1,
            chunk_bytes: CHUNK_BYTES,
            stall_ppm: *chance.pick(&[0, 0, 1_000, 5_000]),
            file_us: *chance.pick(&[(50, 5_000), (1_000, 100_000)]),
            clients: chance.between(1, 5) as u32,
            pipeline: *chance.pick(&[1, 1, 2, 4]),
            client_timeout_us: *chance.pick(&[SECOND, 5 * SECOND, 15 * SECOND]),
            think_us: *chance.pick(&[2 * MS, 10 * MS, 40 * MS]),
            transactions: chance.one_in(2),
            keys: chance.between(1, 4),
            value_bytes: *chance.pick(&[0, 0, 0, 100, 100, 1_000, 1_000, 1_000, 60_000]),
            roaming: !chance.one_in(4),
            types: None,
            has_actors: false,
            gateways: 0,
            gateway_hold_us: 8 * SECOND,
            has_single_faults: false,
        };
        if chance.one_in(4) {
            plan.bulk_bytes_per_s = *chance.pick(&[10_000, 40_000, 160_000]);
            plan.behaviour.snapshot_every_bytes = *chance.pick(&[4 << 10, 20 << 10]);
            // With values of this size, sending a snapshot takes longer than writing the next one.
            plan.value_bytes = *chance.pick(&[1_000, 5_000, 20_000]);
            plan.faults_us = 7 * SECOND;
            plan.faults.extend([Fault::Isolate, Fault::Isolate, Fault::PowerCut, Fault::Kill]);
        }
        if plan.value_bytes >= 20_000 && plan.keys > 2 {
            // A small window limits the batch size, so that these large values are sent in parts.
            plan.behaviour.window_bytes = 128 << 10;
        }
        if chance.one_in(3) {
            plan.spares = chance.between(1, 3) as u32;
            plan.change_every_us = *chance.pick(&[80 * MS, 300 * MS, 800 * MS]);
            // A configuration change may leave the node whose wall clock is far off as the only
            // voter. The log's time would then be wrong too, and the checks would report a
            // violation. Runs with membership changes therefore keep all wall clocks close to true
            // time.
            plan.wild_wall_clock = false;
            // A spare node is not a member yet, so its clients always wait until their requests
            // time out. Keep that timeout short.
            plan.behaviour.hold_ms = 1_000;
        } else if chance.one_in(4) {
            plan.change_every_us = *chance.pick(&[300 * MS, 800 * MS]);
        }
        plan
    }
}

/// Returns [`Plan::types`] for a seed: `Some` for every third seed. Runs with `None` use only
/// strings, which is faster.
pub fn types_of(seed: u64) -> Option<u64> {
    (seed % 3 == 2).then_some(seed / 3)
}

/// Returns [`Plan::has_actors`] for a seed.
fn has_actors(seed: u64) -> bool {
    matches!(seed % 5, 1 | 2)
}

/// Whether a seed uses [`Plan::favor_snapshots`]. All these seeds have actors.
pub fn favors_snapshots(seed: u64) -> bool {
    seed % 15 == 7
}

/// Whether a seed uses [`Plan::favor_stale_disks`].
pub fn favors_stale_disks(seed: u64) -> bool {
    seed % 17 == 4 && !favors_snapshots(seed) && !has_single_faults(seed)
}

/// Returns [`Plan::gateways`] for a seed.
fn gateways_of(seed: u64) -> usize {
    [0, 1, 2, 1, 0, 2, 1][seed as usize % 7]
}

/// Whether a seed uses [`Plan::keep_faults_single`].
pub fn has_single_faults(seed: u64) -> bool {
    matches!(seed % 13, 3 | 8) && !favors_snapshots(seed)
}

/// Chooses about half of the fault kinds at random. A kind that should occur more often appears
/// several times in the result.
fn draw_faults(chance: &mut Chance) -> Vec<Fault> {
    let mut faults = Vec::new();
    for fault in FAULTS {
        let weight = *chance.pick(&[0, 0, 0, 1, 1, 4]);
        faults.extend(std::iter::repeat_n(fault, weight));
    }
    faults
}

fn draw_behaviour(chance: &mut Chance, segment_bytes: u64) -> Behaviour {
    Behaviour {
        election: if chance.one_in(5) { Election::HighestId } else { Election::Ballot },
        reads: if chance.one_in(3) { Reads::Quorum } else { Reads::Lease },
        window_slots: *chance.pick(&[1, 4, 256]),
        window_batches: *chance.pick(&[1, 4, 4, 256]),
        snapshot_every_bytes: *chance.pick(&[4 << 10, 4 << 10, 20 << 10, 100 << 10, 1 << 30]),
        segment_bytes,
        priority: chance.below(2) as u32,
        // A configuration change may later make the lease longer or shorter.
        lease_ms: *chance.pick(&[100, 100, 70]),
        redirect: chance.one_in(10),
        // With the 30 s timeout, all faults in a run end before any request can time out and be
        // rejected.
        hold_ms: *chance.pick(&[1_000, 1_000, 30_000]),
        ..Behaviour::default()
    }
}
