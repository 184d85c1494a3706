//! The limits of each model.

use std::collections::BTreeSet;

use paxos::{Change, NodeId};

use super::world::Action;

/// Which events may happen in a model, and how often.
#[derive(Clone, Debug)]
pub struct Bounds {
    pub name: &'static str,
    /// Events that happen before the search begins. They lead to situations that the search could
    /// not reach by itself, because it would have to try too many events.
    pub opening: &'static [Action],
    pub voters: &'static [u32],
    pub learners: &'static [u32],
    /// Nodes that may start elections. A leader that continues to lead after a configuration change
    /// also gets a new ballot, but does not have to be in this list.
    pub proposers: &'static [u32],
    /// The nodes that begin the ballots, in this order. If the list is empty, any of the
    /// `proposers` may begin the next ballot.
    pub order: &'static [u32],
    /// Maximum number of elections. If a leader continues to lead after a configuration change, it
    /// also gets a new ballot, but this is not an election.
    pub ballots: u8,
    /// Maximum number of client batches.
    pub batches: u8,
    /// The last slot in which a batch is proposed.
    pub last_slot: u64,
    /// Maximum number of power failures. First the disk of a node stops syncing. Then the node
    /// stops, and restarts with any part of its unsynced records.
    pub crashes: u8,
    /// Whether nodes learn chosen entries from each other. If true, each node may learn the next
    /// chosen entry at any time.
    pub learning: bool,
    /// Whether leaders tell the other nodes which entries are chosen (`chosen_below`).
    pub hints: bool,
    /// Maximum number of quorum reads.
    pub reads: u8,
    /// The voters of the next configurations, in this order.
    pub changes: &'static [&'static [u32]],
    pub leases: Option<Leases>,
    /// Whether the search ignores state that has no effect. `false` is only used to check the
    /// result of the reduced search. A model with `false` needs a limit for every kind of event.
    pub reduced: bool,
}

/// The value of a limit for events that may happen any number of times.
pub const ENDLESS: u8 = u8::MAX;

/// Limits of a model with leases. Leases depend on time. In a model, time passes in steps, and each
/// step moves the clocks of all nodes forward.
#[derive(Clone, Debug)]
pub struct Leases {
    /// Length of a lease in steps.
    pub steps: u64,
    /// Speed of the clocks of n1, n2 and so on. The correct speed is 10, which is also the speed of
    /// clocks that are not listed.
    pub rates: &'static [u64],
    /// Number of newest heartbeats of each ballot that can still arrive. All older heartbeats are
    /// lost.
    pub heartbeats: u64,
    /// Maximum number of heartbeats, in addition to the first heartbeat of each ballot.
    pub beats: u8,
    /// Maximum number of time steps.
    pub passes: u8,
    /// Maximum number of leadership transfers.
    pub releases: u8,
    /// Whether a grant may arrive after its leader has sent newer heartbeats. If `false`, every
    /// grant arrives immediately. In correct code, this gives the longest possible leases.
    pub late_grants: bool,
    /// Whether a leader may read its store at one moment and check its lease at a later one.
    pub torn_reads: bool,
}

pub(super) const NOTHING: Bounds = Bounds {
    name: "",
    opening: &[],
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
    changes: &[],
    leases: None,
    reduced: true,
};

pub(super) const NO_DRIFT: Leases = Leases {
    steps: 1,
    rates: &[],
    heartbeats: 1,
    beats: ENDLESS,
    passes: ENDLESS,
    releases: 0,
    late_grants: false,
    torn_reads: false,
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

    /// Returns a description of the limits.
    pub fn words(&self) -> String {
        let ids = |ids: &[u32]| {
            let ids: Vec<String> = ids.iter().map(u32::to_string).collect();
            format!("{{{}}}", ids.join(","))
        };
        let mut words = vec![format!("voters {}", ids(self.voters))];
        if !self.learners.is_empty() {
            words.push(format!("learners {}", ids(self.learners)));
        }
        words.push(match self.order {
            [] => format!("{} ballots begun by any of {}", self.ballots, ids(self.proposers)),
            order => format!("{} ballots, begun in this order by {order:?}", self.ballots),
        });
        if self.batches > 0 {
            words.push(format!("{} batches up to slot {}", self.batches, self.last_slot));
        }
        for voters in self.changes {
            words.push(format!("a change to voters {}, then the leader continues", ids(voters)));
        }
        if self.crashes > 0 {
            words.push(format!("{} power failures, any unsynced record may be lost", self.crashes));
        }
        if self.reads > 0 {
            words.push(format!("{} quorum reads", self.reads));
        }
        if self.hints {
            words.push("reports of chosen slots at any time".to_owned());
        }
        if self.learning {
            words.push("any node may learn chosen entries at any time, in slot order".to_owned());
        }
        if let Some(leases) = &self.leases {
            words.push(format!("leases of {} steps", leases.steps));
            words.push(match (leases.beats, leases.passes) {
                (ENDLESS, ENDLESS) => "no limit for heartbeats and time".to_owned(),
                (beats, passes) => format!("{beats} heartbeats besides the first, {passes} steps"),
            });
            if !leases.rates.is_empty() {
                words.push(format!("clock speeds {:?} (10 is correct)", leases.rates));
            }
            if leases.releases > 0 {
                words.push(format!("{} leadership transfers to any node", leases.releases));
            }
            if leases.late_grants {
                words.push("grants may arrive late".to_owned());
            }
            words
                .push(format!("the newest {} heartbeats of a ballot in flight", leases.heartbeats));
            if leases.torn_reads {
                words.push("one read whose lease is checked at any later time".to_owned());
            }
        }
        if !self.opening.is_empty() {
            words.push(format!("the first {} events are fixed", self.opening.len()));
        }
        words.push("messages may be lost, late, repeated, or in any order".to_owned());
        words.join("; ")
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
];

pub(super) const HINTS: Bounds =
    Bounds { name: "paxos: hints", batches: 2, learning: true, hints: true, ..NOTHING };
pub(super) const CRASH: Bounds =
    Bounds { name: "paxos: a power failure", batches: 2, crashes: 1, ..NOTHING };
pub(super) const ALL_FAULTS: Bounds = Bounds {
    name: "paxos: hints and a power failure",
    batches: 1,
    crashes: 1,
    learning: true,
    hints: true,
    ..NOTHING
};
pub(super) const THREE_BALLOTS: Bounds = Bounds {
    name: "paxos: three ballots",
    proposers: &[1, 2, 3],
    ballots: 3,
    batches: 1,
    ..NOTHING
};
pub(super) const READS: Bounds = Bounds { name: "paxos: quorum reads", reads: 2, ..NOTHING };

pub const MEMBERSHIP: &[Model] = &[
    Model { bounds: SHRINK, states_max: 0 },
    Model { bounds: SHRINK_CRASH, states_max: 0 },
    Model { bounds: SMALL_GROUP, states_max: 0 },
    Model { bounds: REPLACE, states_max: 0 },
    Model { bounds: REPLACE_TAKEN_OVER, states_max: 30_000_000 },
    Model { bounds: TWO_CHANGES, states_max: 30_000_000 },
];

pub(super) const SHRINK: Bounds = Bounds {
    name: "membership: {1,2,3} to {1,2}",
    proposers: &[1, 2, 3],
    batches: 1,
    last_slot: 4,
    changes: &[&[1, 2]],
    learning: true,
    ..NOTHING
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
    ..NOTHING
};
/// Replaces two of three voters. The old leader makes the change and continues to lead. Then a new
/// voter begins a ballot.
pub(super) const REPLACE: Bounds = Bounds {
    name: "membership: {1,2,3} to {1,4,5}",
    learners: &[4, 5],
    order: &[1, 4],
    changes: &[&[1, 4, 5]],
    learning: true,
    ..NOTHING
};
/// Replaces the voters 2 and 3 by 4 and 5. Node 1 begins the first ballot and makes the change.
/// Node 2, which the change removes, begins the second ballot.
pub(super) const REPLACE_TAKEN_OVER: Bounds =
    Bounds { name: "membership: {1,2,3} to {1,4,5}, two of the old", order: &[1, 2], ..REPLACE };
/// Two configuration changes, one after the other. The same leader makes both, and continues to
/// lead after each of them.
pub(super) const TWO_CHANGES: Bounds = Bounds {
    name: "membership: {1,2,3} to {1,2,4} to {1,4}",
    learners: &[4],
    order: &[1],
    ballots: 1,
    changes: &[&[1, 2, 4], &[1, 4]],
    learning: true,
    ..NOTHING
};

pub const LEASES: &[Model] = &[
    Model { bounds: LEASE, states_max: 0 },
    Model { bounds: LEASE_TWO_STEPS, states_max: 0 },
    Model { bounds: LEASE_RESTART, states_max: 0 },
    Model { bounds: LEASE_HANDOVER, states_max: 0 },
    Model { bounds: LEASE_HANDOVER_LATE, states_max: 10_500_000 },
    Model { bounds: LEASE_HANDOVER_RESTART, states_max: 30_000_000 },
    Model { bounds: LEASE_DRIFT, states_max: 0 },
    Model { bounds: LEASE_DRIFT_TWO_STEPS, states_max: 0 },
    Model { bounds: LEASE_LATE, states_max: 0 },
    Model { bounds: LEASE_TORN, states_max: 30_000_000 },
    Model { bounds: LEASE_CHANGE, states_max: 30_000_000 },
    Model { bounds: LEASE_SHRINK, states_max: 30_000_000 },
];

pub(super) const LEASE: Bounds = Bounds { name: "leases", leases: Some(NO_DRIFT), ..NOTHING };
pub(super) const LEASE_TWO_STEPS: Bounds =
    Bounds { name: "leases: two steps", leases: Some(Leases { steps: 2, ..NO_DRIFT }), ..NOTHING };
pub(super) const LEASE_RESTART: Bounds =
    Bounds { name: "leases: a power failure", crashes: 1, leases: Some(NO_DRIFT), ..NOTHING };
pub(super) const LEASE_HANDOVER: Bounds = Bounds {
    name: "leases: a handover",
    leases: Some(Leases { releases: 1, ..NO_DRIFT }),
    ..NOTHING
};
/// The leader transfers its leadership and then leads again, while its Release message is still in
/// flight.
pub(super) const LEASE_HANDOVER_LATE: Bounds =
    Bounds { name: "leases: a late Release", order: &[1, 1, 2], ballots: 3, ..LEASE_HANDOVER };
pub(super) const LEASE_HANDOVER_RESTART: Bounds = Bounds {
    name: "leases: a handover and a power failure",
    order: &[1, 2],
    crashes: 1,
    ..LEASE_HANDOVER
};
pub(super) const LEASE_DRIFT: Bounds = Bounds {
    name: "leases: drift at the bound",
    leases: Some(Leases { rates: &[8], ..NO_DRIFT }),
    ..NOTHING
};
/// The leader's clock is as slow as the drift limit of 20 % allows: it advances by 16 ms while the
/// clocks of the other nodes advance by 20 ms. So the leader must use a lease of 20 ms for only 15
/// ms of its own clock: 20 % less for the drift, and 1 ms less as a margin.
pub(super) const LEASE_DRIFT_TWO_STEPS: Bounds = Bounds {
    name: "leases: drift at the bound, two steps",
    leases: Some(Leases { steps: 2, rates: &[8], ..NO_DRIFT }),
    ..NOTHING
};
pub(super) const LEASE_LATE: Bounds = Bounds {
    name: "leases: late grants",
    leases: Some(Leases { heartbeats: 2, late_grants: true, ..NO_DRIFT }),
    ..NOTHING
};
/// A leader reads its store, loses its lease, and gets a new one under another ballot. Only then
/// does it check the lease for its read.
pub(super) const LEASE_TORN: Bounds = Bounds {
    name: "leases: a read apart from its check",
    order: &[1, 2, 1],
    ballots: 3,
    leases: Some(Leases { torn_reads: true, ..NO_DRIFT }),
    ..NOTHING
};
/// A configuration change while the leader holds a lease. The new configuration has a quorum
/// without any node that has granted this lease.
pub(super) const LEASE_CHANGE: Bounds = Bounds {
    name: "leases: {1,2} to {1,3,4}",
    voters: &[1, 2],
    learners: &[3, 4],
    order: &[1, 3],
    changes: &[&[1, 3, 4]],
    learning: true,
    leases: Some(NO_DRIFT),
    ..NOTHING
};
pub(super) const LEASE_SHRINK: Bounds = Bounds {
    name: "leases: {1,2,3} to {1,2}",
    order: &[1, 2],
    changes: &[&[1, 2]],
    learning: true,
    leases: Some(NO_DRIFT),
    ..NOTHING
};

/// Models that are small enough for the full search, which ignores no state. A test compares its
/// result with that of the normal search.
pub const COMPARED: &[Bounds] = &[
    Bounds {
        name: "compared: one ballot",
        order: &[1],
        ballots: 1,
        leases: Some(Leases { beats: 1, passes: 2, ..NO_DRIFT }),
        ..NOTHING
    },
    Bounds {
        name: "compared: two ballots",
        voters: &[1, 2],
        leases: Some(Leases { beats: 1, passes: 2, ..NO_DRIFT }),
        ..NOTHING
    },
    Bounds {
        name: "compared: a handover",
        voters: &[1, 2],
        order: &[1, 2],
        leases: Some(Leases { beats: 0, passes: 1, releases: 1, ..NO_DRIFT }),
        ..NOTHING
    },
    Bounds {
        name: "compared: late grants",
        voters: &[1, 2],
        order: &[1],
        ballots: 1,
        leases: Some(Leases { beats: 2, passes: 2, heartbeats: 2, late_grants: true, ..NO_DRIFT }),
        ..NOTHING
    },
];
