//! Terms on the status page that a newcomer may not know. The page explains each one in a tooltip.

use serde::Serialize;

#[derive(Clone, Copy, Debug, Serialize)]
pub struct Term {
    /// The term, in lowercase. The page matches it case-insensitively.
    pub word: &'static str,
    pub meaning: &'static str,
}

pub(super) const TERMS: &[Term] = &[
    Term {
        word: "ballot",
        meaning: "Identifies a period of leadership in Paxos, like a term in Raft. c2/6.2 means \
                  configuration 2, round 6, started by the node with id 2. Each election increases \
                  the round. Each change to the membership or cluster settings increases the \
                  configuration; c0/ is omitted.",
    },
    Term {
        word: "chosen slots",
        meaning: "The log is final up to this slot: a majority of the voters has these entries on \
                  disk. A slot is a position in the log, and can hold many writes.",
    },
    Term {
        word: "data limit",
        meaning: "How much of this node's limit the data uses. At 100% on any node, writes that add \
                  data are rejected.",
    },
    Term {
        word: "insecure",
        meaning: "The settings disable a security feature. This is normal for a test on one \
                  machine. For production, see [security] in the inventory.",
    },
    Term {
        word: "leader changes",
        meaning: "How many times the leader has changed since the cluster was created, whether \
                  planned or after a failure.",
    },
    Term {
        word: "replication lag",
        meaning: "How many chosen slots the slowest follower is missing. The graph shows the \
                  maximum of each five-second interval.",
    },
    Term {
        word: "leader",
        meaning: "The node that decides the order of all writes. If it fails, the voters elect \
                  another one.",
    },
    Term {
        word: "follower",
        meaning: "A voter that stores the writes that the leader proposes. It can become the leader.",
    },
    Term { word: "candidate", meaning: "A voter that is trying to become the leader." },
    Term {
        word: "learner",
        meaning: "A non-voting member that replicates all data. A new member is a learner until it \
                  has caught up.",
    },
    Term {
        word: "slots behind",
        meaning: "How many chosen slots of the log this node is still missing. A slot can hold \
                  many writes.",
    },
    Term {
        word: "fsync",
        meaning: "How long this node takes to make a write durable on disk: 99% of the fsyncs in \
                  the last minute were at least this fast.",
    },
    Term {
        word: "round trip",
        meaning: "How long a message takes to travel from the leader to this node and back.",
    },
];
