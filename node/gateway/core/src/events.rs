//! What a gateway reports for its log and its metrics.

use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    NodeChanged {
        address: String,
        condition: Condition,
    },
    /// The path to this node has begun or has stopped to lose far more packets than another path.
    PathChanged {
        address: String,
        is_lossy: bool,
    },
    /// The link of a client has broken, or its node is lost.
    LinkLost,
    Settled {
        was_executed: bool,
    },
    ClientClosed(Reason),
    /// A client has given up its wait, and its write was executed or may have been. Its library may repeat it.
    LeftInDoubt,
    /// The cluster has a new uuid, as after `paxosctl restore`.
    ClusterReplaced,
}

/// The state of the node at an address, as its heartbeats show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The first heartbeat is on its way.
    Unknown,
    Leads,
    Follows,
    CannotServe,
    Silent,
    /// The connection has failed or ended, for this reason.
    Unreachable(String),
    /// The server is not a node, or refuses this gateway. The reason may come from the network, and
    /// is not trusted.
    Refuses(String),
    OtherCluster {
        name: String,
    },
}

/// Why the gateway has closed a client that wanted to stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    UnknownOutcome,
    MissedMessages,
    NoService,
    CannotMove,
    Refused,
    Memory,
    ClusterReplaced,
}

impl Condition {
    pub fn serves(&self) -> bool {
        matches!(self, Condition::Leads | Condition::Follows)
    }

    pub(crate) fn answers(&self) -> bool {
        self.serves() || *self == Condition::CannotServe
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Condition::Unknown => write!(f, "has not answered yet"),
            Condition::Leads => write!(f, "serves as the leader"),
            Condition::Follows => write!(f, "serves as a follower"),
            Condition::CannotServe => write!(f, "runs, but cannot serve"),
            Condition::Silent => write!(f, "does not answer"),
            Condition::Unreachable(why) => write!(f, "is not reachable: {why}"),
            Condition::Refuses(why) => write!(f, "does not take the gateway: {why}"),
            Condition::OtherCluster { name } => write!(f, "belongs to another cluster, {name:?}"),
        }
    }
}

impl Reason {
    pub const ALL: [Reason; 7] = [
        Reason::UnknownOutcome,
        Reason::MissedMessages,
        Reason::NoService,
        Reason::CannotMove,
        Reason::Refused,
        Reason::Memory,
        Reason::ClusterReplaced,
    ];

    pub fn label(self) -> &'static str {
        match self {
            Reason::UnknownOutcome => "unknown_outcome",
            Reason::MissedMessages => "missed_messages",
            Reason::NoService => "no_service",
            Reason::CannotMove => "cannot_move",
            Reason::Refused => "refused",
            Reason::Memory => "memory",
            Reason::ClusterReplaced => "cluster_replaced",
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Reason::UnknownOutcome => "no node could tell the outcome of its write",
            Reason::MissedMessages => "no node has the messages that it has missed",
            Reason::NoService => "no node has served it in time",
            Reason::CannotMove => "MONITOR, CLIENT REPLY and REDIRECT cannot move to another node",
            Reason::Refused => "a node has refused its connection, its login or its settings",
            Reason::Memory => "the memory for clients is full, and it had the largest part",
            Reason::ClusterReplaced => "the cluster was restored or created again",
        })
    }
}
