//! The words of the page `/` that a newcomer may not know. The page explains each in a tooltip.

use serde::Serialize;

#[derive(Clone, Copy, Debug, Serialize)]
pub struct Term {
    /// In lower case. The page also marks the word where it is written in capitals.
    pub word: &'static str,
    pub meaning: &'static str,
}

pub(super) const TERMS: &[Term] = &[
    Term {
        word: "ballot",
        meaning: "The number of a leadership in Paxos, like a term in Raft. c2/6.2 means \
                  configuration 2, round 6, started by the node with the id 2. Each election raises \
                  the round. Each change of the members or cluster settings raises the \
                  configuration; c0/ is left out.",
    },
    Term {
        word: "chosen",
        meaning: "The log is final up to this slot: a majority of the voters has these entries on \
                  disk. A slot is a position in the log, and can hold many writes.",
    },
    Term {
        word: "can lose",
        meaning: "How many more voters may fail while the cluster still serves requests. It needs a \
                  majority of its voters.",
    },
    Term {
        word: "insecure",
        meaning: "The settings switch off a protection. This is normal for a test on one machine. \
                  For production, see [security] in the inventory.",
    },
    Term {
        word: "clients=open",
        meaning: "Clients need no password. Any program that reaches a client port may read and \
                  write all data.",
    },
    Term {
        word: "peers=plain",
        meaning: "The nodes communicate without encryption, and do not check each other's keys.",
    },
    Term {
        word: "leader changes",
        meaning: "How often another node has become the leader since the cluster was created, after \
                  a failure or as planned.",
    },
    Term {
        word: "replication lag",
        meaning: "How many chosen slots the slowest follower lacks. The graph has the highest value \
                  of each five seconds.",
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
        meaning: "A member that gets all data, but has no vote. A new member is a learner until it \
                  has caught up.",
    },
    Term {
        word: "slots behind",
        meaning: "How many chosen slots of the log this node still lacks. A slot can hold many \
                  writes.",
    },
    Term {
        word: "sync",
        meaning: "The time that this node needs to make a write durable on its disk: 99 % of the \
                  syncs in the last minute were at least this fast.",
    },
    Term {
        word: "round trip",
        meaning: "The time that a message needs from the leader to this node and back.",
    },
];
