//! The bounds of each model for the model checker: which events may happen, and how often.

use std::collections::BTreeSet;

use paxos::{Change, NodeId};

use super::world::Action;

/// Which events may happen in a model, and how often.
#[derive(Clone, Debug)]
pub struct Bounds {
    pub name: &'static str,
    /// Fixed events that run before the search starts. They set up states that take too many events
    /// for the search to reach on its own.
    pub prelude: &'static [Action],
    pub voters: &'static [u32],
    pub learners: &'static [u32],
    /// Nodes that may start elections. A leader also starts a new ballot to remain leader after a
    /// configuration change, but it need not be listed here to do so.
    pub proposers: &'static [u32],
    /// The nodes that start the ballots, in order. If empty, any of the `proposers` may start the
    /// next ballot.
    pub order: &'static [u32],
    /// Maximum number of elections. The new ballot that a leader starts after a configuration
    /// change does not count as one.
    pub ballots: u8,
    /// Maximum number of client batches.
    pub batches: u8,
    /// The last slot in which a batch is proposed.
    pub last_slot: u64,
    /// Maximum number of power failures. Each has two steps: first a node's disk stops syncing,
    /// then the node restarts with an arbitrary prefix of its unsynced records.
    pub crashes: u8,
    /// Whether nodes learn chosen entries from each other. If true, each node may learn the next
    /// chosen entry at any time.
    pub learning: bool,
    /// Whether leaders tell the other nodes which entries are chosen (`chosen_below`).
    pub hints: bool,
    /// Maximum number of quorum reads.
    pub reads: u8,
    /// Whether a gateway sends a read, and runs the quorum round itself.
    pub tentative_read: bool,
    /// The configuration changes to propose, in order. Each is given as the new set of voters.
    pub changes: &'static [&'static [u32]],
    pub leases: Option<Leases>,
    /// Whether the search ignores state that cannot affect later events, which reduces the number
    /// of states. Set to `false` only to validate this reduction; the model then needs a bound for
    /// every kind of event.
    pub reduced: bool,
}

/// The bound for events that may happen any number of times.
pub const UNBOUNDED: u8 = u8::MAX;

/// Bounds for a model with leases. Leases depend on time, which a model advances in discrete steps.
/// Each step moves all nodes' clocks forward.
#[derive(Clone, Debug)]
pub struct Leases {
    /// Length of a lease in steps.
    pub steps: u64,
    /// Clock speeds of n1, n2 and so on. An accurate clock has speed 10, which is also the default
    /// for unlisted nodes.
    pub rates: &'static [u64],
    /// How many of each ballot's most recent heartbeats can still arrive. All older ones are lost.
    pub heartbeats: u64,
    /// Maximum number of heartbeats, in addition to the first heartbeat of each ballot.
    pub heartbeats_max: u8,
    /// Maximum number of time steps.
    pub time_steps_max: u8,
    /// Maximum number of leadership transfers.
    pub releases: u8,
    /// Whether a grant may arrive after its leader has sent newer heartbeats. If `false`, every
    /// grant arrives immediately. Unless a rule is broken, immediate delivery gives the longest
    /// possible leases.
    pub late_grants: bool,
    /// Whether a leader may read its store at one moment and check its lease at a later one.
    pub delayed_lease_checks: bool,
}

pub(super) const BASE: Bounds = Bounds {
    name: "",
    prelude: &[],
    voters: &[1, 2, 3],
    learners: &[],
    proposers: &[1, 2],
    order: &[],
    ballots: 2,
    batches: 0,
    last_slot: 2,
    crashes: 0,
    learning: false,
    hints: false,
    reads: 0,
    tentative_read: false,
    changes: &[],
    leases: None,
    reduced: true,
};

pub(super) const NO_DRIFT: Leases = Leases {
    steps: 1,
    rates: &[],
    heartbeats: 1,
    heartbeats_max: UNBOUNDED,
    time_steps_max: UNBOUNDED,
    releases: 0,
    late_grants: false,
    delayed_lease_checks: false,
};

impl Bounds {
    pub fn change(&self, number: u8) -> Option<Change> {
        let voters: BTreeSet<NodeId> =
            self.changes.get(usize::from(number))?.iter().copied().map(NodeId).collect();
        Some(Change::Voters(voters))
    }

    pub fn nodes(&self) -> u32 {
        (self.voters.len() + self.learners.len()) as u32
    }

    /// Returns a description of the bounds.
    pub fn description(&self) -> String {
        let ids = |ids: &[u32]| {
            let ids: Vec<String> = ids.iter().map(u32::to_string).collect();
            format!("{{{}}}", ids.join(","))
        };
        let mut description = vec![format!("voters {}", ids(self.voters))];
        if !self.learners.is_empty() {
            description.push(format!("learners {}", ids(self.learners)));
        }
        description.push(match self.order {
            [] => format!("{} ballots started by any of {}", self.ballots, ids(self.proposers)),
            order => format!("{} ballots, started in this order by {order:?}", self.ballots),
        });
        if self.batches > 0 {
            description.push(format!("{} batches up to slot {}", self.batches, self.last_slot));
        }
        for voters in self.changes {
            description
                .push(format!("a change to voters {}, then the leader continues", ids(voters)));
        }
        if self.crashes > 0 {
            description
                .push(format!("{} power failures, any unsynced record may be lost", self.crashes));
        }
        if self.reads > 0 {
            description.push(format!("{} quorum reads", self.reads));
        }
        if self.tentative_read {
            description.push("a gateway's read, whose replies are sent at any times".to_owned());
        }
        if self.hints {
            description.push("reports of chosen slots at any time".to_owned());
        }
        if self.learning {
            description
                .push("any node may learn chosen entries at any time, in slot order".to_owned());
        }
        if let Some(leases) = &self.leases {
            description.push(format!("leases of {} steps", leases.steps));
            description.push(match (leases.heartbeats_max, leases.time_steps_max) {
                (UNBOUNDED, UNBOUNDED) => "unlimited heartbeats and time".to_owned(),
                (heartbeats_max, time_steps_max) => {
                    format!("{heartbeats_max} heartbeats after the first, {time_steps_max} steps")
                }
            });
            if !leases.rates.is_empty() {
                description.push(format!("clock speeds {:?} (10 is accurate)", leases.rates));
            }
            if leases.releases > 0 {
                description.push(format!("{} leadership transfers to any node", leases.releases));
            }
            if leases.late_grants {
                description.push("grants may arrive late".to_owned());
            }
            description
                .push(format!("the newest {} heartbeats of a ballot in flight", leases.heartbeats));
            if leases.delayed_lease_checks {
                description.push("one read whose lease is checked at any later time".to_owned());
            }
        }
        if !self.prelude.is_empty() {
            description.push(format!("the first {} events are fixed", self.prelude.len()));
        }
        description.push("messages may be lost, delayed, duplicated or reordered".to_owned());
        description.join("; ")
    }
}

/// A model, and the maximum number of states that `cargo xtask model` visits in it (0 means all).
#[derive(Debug)]
pub struct Model {
    pub bounds: Bounds,
    pub states_max: usize,
}

pub const PAXOS: &[Model] = &[
    Model { bounds: HINTS, states_max: 0 },
    Model { bounds: CRASH, states_max: 0 },
    Model { bounds: ALL_FAULTS, states_max: 30_000_000 },
    Model { bounds: THREE_BALLOTS, states_max: 30_000_000 },
    Model { bounds: READS, states_max: 30_000_000 },
    Model { bounds: TENTATIVE, states_max: 0 },
    Model { bounds: TENTATIVE_CRASH, states_max: 0 },
];

pub(super) const HINTS: Bounds =
    Bounds { name: "paxos: hints", batches: 2, learning: true, hints: true, ..BASE };
pub(super) const CRASH: Bounds =
    Bounds { name: "paxos: a power failure", batches: 2, crashes: 1, ..BASE };
pub(super) const ALL_FAULTS: Bounds = Bounds {
    name: "paxos: hints and a power failure",
    batches: 1,
    crashes: 1,
    learning: true,
    hints: true,
    ..BASE
};
pub(super) const THREE_BALLOTS: Bounds =
    Bounds { name: "paxos: three ballots", proposers: &[1, 2, 3], ballots: 3, batches: 1, ..BASE };
pub(super) const READS: Bounds = Bounds { name: "paxos: quorum reads", reads: 2, ..BASE };
pub(super) const TENTATIVE: Bounds =
    Bounds { name: "paxos: a gateway's read", batches: 1, tentative_read: true, ..BASE };
const TENTATIVE_CRASH: Bounds =
    Bounds { name: "paxos: a gateway's read, a power failure", crashes: 1, ..TENTATIVE };

pub const MEMBERSHIP: &[Model] = &[
    Model { bounds: SHRINK, states_max: 0 },
    Model { bounds: SHRINK_CRASH, states_max: 0 },
    Model { bounds: SMALL_GROUP, states_max: 0 },
    Model { bounds: REPLACE, states_max: 0 },
    Model { bounds: REPLACE_TAKEN_OVER, states_max: 30_000_000 },
    Model { bounds: TWO_CHANGES, states_max: 30_000_000 },
    Model { bounds: TENTATIVE_SHRINK, states_max: 0 },
    Model { bounds: TENTATIVE_REPLACE, states_max: 0 },
];

pub(super) const SHRINK: Bounds = Bounds {
    name: "membership: {1,2,3} to {1,2}",
    proposers: &[1, 2, 3],
    batches: 1,
    last_slot: 4,
    changes: &[&[1, 2]],
    learning: true,
    ..BASE
};
pub(super) const SHRINK_CRASH: Bounds = Bounds {
    name: "membership: {1,2,3} to {1,2}, a power failure",
    batches: 0,
    crashes: 1,
    ..SHRINK
};
pub(super) const SMALL_GROUP: Bounds = Bounds {
    name: "membership: {1,2} to {1,3,4}",
    voters: &[1, 2],
    learners: &[3, 4],
    proposers: &[1, 2, 3],
    batches: 1,
    last_slot: 4,
    changes: &[&[1, 3, 4]],
    learning: true,
    ..BASE
};
/// Replaces two of three voters. The old leader makes the change and remains leader, and then a new
/// voter starts a ballot.
pub(super) const REPLACE: Bounds = Bounds {
    name: "membership: {1,2,3} to {1,4,5}",
    learners: &[4, 5],
    order: &[1, 4],
    changes: &[&[1, 4, 5]],
    learning: true,
    ..BASE
};
/// Replaces voters 2 and 3 with 4 and 5. Node 1 starts the first ballot and makes the change. Node
/// 2, which the change removes, starts the second ballot.
pub(super) const REPLACE_TAKEN_OVER: Bounds = Bounds {
    name: "membership: {1,2,3} to {1,4,5}, two old voters propose",
    order: &[1, 2],
    ..REPLACE
};
/// Two consecutive configuration changes. The same leader makes both, and remains leader after
/// each.
pub(super) const TWO_CHANGES: Bounds = Bounds {
    name: "membership: {1,2,3} to {1,2,4} to {1,4}",
    learners: &[4],
    order: &[1],
    ballots: 1,
    changes: &[&[1, 2, 4], &[1, 4]],
    learning: true,
    ..BASE
};

const TENTATIVE_SHRINK: Bounds = Bounds {
    name: "membership: {1,2,3} to {1,2}, a gateway's read",
    tentative_read: true,
    ..SHRINK
};
/// The new quorum does not overlap the old one.
const TENTATIVE_REPLACE: Bounds = Bounds {
    name: "membership: {1,2,3} to {1,4,5}, a gateway's read",
    tentative_read: true,
    ..REPLACE
};

pub const LEASES: &[Model] = &[
    Model { bounds: LEASE, states_max: 0 },
    Model { bounds: LEASE_TWO_STEPS, states_max: 0 },
    Model { bounds: LEASE_RESTART, states_max: 0 },
    Model { bounds: LEASE_TRANSFER, states_max: 0 },
    Model { bounds: LEASE_TRANSFER_LATE, states_max: 10_500_000 },
    Model { bounds: LEASE_TRANSFER_RESTART, states_max: 30_000_000 },
    Model { bounds: LEASE_DRIFT, states_max: 0 },
    Model { bounds: LEASE_DRIFT_TWO_STEPS, states_max: 0 },
    Model { bounds: LEASE_LATE, states_max: 0 },
    Model { bounds: LEASE_DELAYED_CHECK, states_max: 30_000_000 },
    Model { bounds: LEASE_CHANGE, states_max: 30_000_000 },
    Model { bounds: LEASE_SHRINK, states_max: 30_000_000 },
];

pub(super) const LEASE: Bounds = Bounds { name: "leases", leases: Some(NO_DRIFT), ..BASE };
pub(super) const LEASE_TWO_STEPS: Bounds =
    Bounds { name: "leases: two steps", leases: Some(Leases { steps: 2, ..NO_DRIFT }), ..BASE };
pub(super) const LEASE_RESTART: Bounds =
    Bounds { name: "leases: a power failure", crashes: 1, leases: Some(NO_DRIFT), ..BASE };
pub(super) const LEASE_TRANSFER: Bounds = Bounds {
    name: "leases: a leadership transfer",
    leases: Some(Leases { releases: 1, ..NO_DRIFT }),
    ..BASE
};
/// The leader transfers leadership and then becomes leader again while its Release message is still
/// in flight.
pub(super) const LEASE_TRANSFER_LATE: Bounds =
    Bounds { name: "leases: a late Release", order: &[1, 1, 2], ballots: 3, ..LEASE_TRANSFER };
pub(super) const LEASE_TRANSFER_RESTART: Bounds = Bounds {
    name: "leases: a leadership transfer and a power failure",
    order: &[1, 2],
    crashes: 1,
    ..LEASE_TRANSFER
};
pub(super) const LEASE_DRIFT: Bounds = Bounds {
    name: "leases: drift at the bound",
    leases: Some(Leases { rates: &[8], ..NO_DRIFT }),
    ..BASE
};
/// The leader's clock is as slow as the 20% drift bound allows: it advances 16 ms while the other
/// clocks advance 20 ms. The leader may therefore rely on a 20 ms lease for only 15 ms by its own
/// clock: 20% less for drift, and 1 ms less as a margin.
pub(super) const LEASE_DRIFT_TWO_STEPS: Bounds = Bounds {
    name: "leases: drift at the bound, two steps",
    leases: Some(Leases { steps: 2, rates: &[8], ..NO_DRIFT }),
    ..BASE
};
pub(super) const LEASE_LATE: Bounds = Bounds {
    name: "leases: late grants",
    leases: Some(Leases { heartbeats: 2, late_grants: true, ..NO_DRIFT }),
    ..BASE
};
/// A leader reads its store, loses its lease, and gets a new one under another ballot. Only then
/// does it check the lease for its read.
pub(super) const LEASE_DELAYED_CHECK: Bounds = Bounds {
    name: "leases: a read with a delayed lease check",
    order: &[1, 2, 1],
    ballots: 3,
    leases: Some(Leases { delayed_lease_checks: true, ..NO_DRIFT }),
    ..BASE
};
/// A configuration change while the leader holds a lease. In the new configuration, nodes that
/// never granted this lease can form a quorum by themselves.
pub(super) const LEASE_CHANGE: Bounds = Bounds {
    name: "leases: {1,2} to {1,3,4}",
    voters: &[1, 2],
    learners: &[3, 4],
    order: &[1, 3],
    changes: &[&[1, 3, 4]],
    learning: true,
    leases: Some(NO_DRIFT),
    ..BASE
};
pub(super) const LEASE_SHRINK: Bounds = Bounds {
    name: "leases: {1,2,3} to {1,2}",
    order: &[1, 2],
    changes: &[&[1, 2]],
    learning: true,
    leases: Some(NO_DRIFT),
    ..BASE
};

/// Models small enough for the full search, which does not merge equivalent states. A test checks
/// that the reduced search, which does merge them, gives the same result.
pub const COMPARED: &[Bounds] = &[
    Bounds {
        name: "compared: one ballot",
        order: &[1],
        ballots: 1,
        leases: Some(Leases { heartbeats_max: 1, time_steps_max: 2, ..NO_DRIFT }),
        ..BASE
    },
    Bounds {
        name: "compared: two ballots",
        voters: &[1, 2],
        leases: Some(Leases { heartbeats_max: 1, time_steps_max: 2, ..NO_DRIFT }),
        ..BASE
    },
    Bounds {
        name: "compared: a leadership transfer",
        voters: &[1, 2],
        order: &[1, 2],
        leases: Some(Leases { heartbeats_max: 0, time_steps_max: 1, releases: 1, ..NO_DRIFT }),
        ..BASE
    },
    Bounds {
        name: "compared: late grants",
        voters: &[1, 2],
        order: &[1],
        ballots: 1,
        leases: Some(Leases {
            heartbeats_max: 2,
            time_steps_max: 2,
            heartbeats: 2,
            late_grants: true,
            ..NO_DRIFT
        }),
        ..BASE
    },
];
