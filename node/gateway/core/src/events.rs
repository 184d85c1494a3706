//! Events that the gateway reports for logging and metrics.

use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    NodeChanged {
        address: String,
        condition: Condition,
    },
    /// The network path to this node became lossy (it drops far more packets than another path), or
    /// recovered.
    PathChanged {
        address: String,
        is_lossy: bool,
    },
    /// A client's upstream connection broke, or its node is considered lost.
    UpstreamLost,
    /// A read round did not confirm the replies on an upstream connection.
    RoundFailed,
    Settled {
        was_executed: bool,
    },
    ClientClosed(Reason),
    /// A client stopped waiting for a write that was, or may have been, executed. Its library may
    /// retry the write.
    LeftInDoubt,
    /// A blocking pop took something after its client had left, and that has been reversed.
    PopPutBack,
    /// A client left during a blocking pop, and whatever the pop took cannot be put back. The reason
    /// may come from the network and is untrusted.
    PopLost {
        why: String,
    },
    /// The cluster has a new UUID, for example after `paxosctl restore`.
    ClusterReplaced,
}

/// A node's state, according to its heartbeat replies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The first heartbeat is still in flight.
    Unknown,
    Leads,
    Follows,
    CannotServe,
    Silent,
    /// The connection failed or was closed. The string is the reason.
    Unreachable(String),
    /// The server is not a node, or it rejects this gateway. The reason may come from the network
    /// and is untrusted.
    Rejects(String),
    OtherCluster {
        name: String,
    },
}

/// Why the gateway closed a client connection on its own initiative.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    UnknownOutcome,
    MissedMessages,
    NoService,
    CannotReroute,
    Rejected,
    Memory,
    ClusterReplaced,
}

impl Condition {
    pub fn serves(&self) -> bool {
        matches!(self, Condition::Leads | Condition::Follows)
    }

    pub(crate) fn is_responding(&self) -> bool {
        self.serves() || *self == Condition::CannotServe
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Condition::Unknown => write!(f, "has not responded yet"),
            Condition::Leads => write!(f, "is serving as the leader"),
            Condition::Follows => write!(f, "is serving as a follower"),
            Condition::CannotServe => write!(f, "is running but cannot serve"),
            Condition::Silent => write!(f, "is not responding"),
            Condition::Unreachable(why) => write!(f, "is not reachable: {why}"),
            Condition::Rejects(why) => write!(f, "rejects the gateway: {why}"),
            Condition::OtherCluster { name } => write!(f, "belongs to another cluster, {name:?}"),
        }
    }
}

impl Reason {
    pub const ALL: [Reason; 7] = [
        Reason::UnknownOutcome,
        Reason::MissedMessages,
        Reason::NoService,
        Reason::CannotReroute,
        Reason::Rejected,
        Reason::Memory,
        Reason::ClusterReplaced,
    ];

    pub fn label(self) -> &'static str {
        match self {
            Reason::UnknownOutcome => "unknown_outcome",
            Reason::MissedMessages => "missed_messages",
            Reason::NoService => "no_service",
            Reason::CannotReroute => "cannot_move",
            Reason::Rejected => "refused",
            Reason::Memory => "memory",
            Reason::ClusterReplaced => "cluster_replaced",
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Reason::UnknownOutcome => "no node could determine the outcome of its write",
            Reason::MissedMessages => "no node still has the Pub/Sub messages that it missed",
            Reason::NoService => "no node served it in time",
            Reason::CannotReroute => {
                "connections that use MONITOR, CLIENT REPLY or REDIRECT cannot be rerouted"
            }
            Reason::Rejected => "a node rejected its connection, credentials or settings",
            Reason::Memory => {
                "the memory limit for clients was reached and it used the most memory"
            }
            Reason::ClusterReplaced => "the cluster was restored or recreated",
        })
    }
}
