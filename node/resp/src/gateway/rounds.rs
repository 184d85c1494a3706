//! The messages with which a gateway confirms reads itself (`node/design/leases.md`).

use borsh::{BorshDeserialize, BorshSerialize};

/// A Paxos ballot, which gateways only compare for equality.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct BallotId(pub u128);

/// Says that the following frames on an upstream connection may come from a deposed leader. They
/// are valid once `needed_count` followers have confirmed `ballot`, in `round` or in a later round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Tentative {
    pub round: u64,
    pub ballot: BallotId,
    /// The size of a quorum, without the leader.
    pub needed_count: u32,
}

/// A follower's reply in a gateway's read round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Confirmation {
    pub round: u64,
    pub node: u32,
    /// The ballot of its leader. `None` unless the node is a voter that has promised nothing higher.
    pub ballot: Option<BallotId>,
}
