//! Decides which client commands can be batched on a shared upstream connection (see
//! `shared_upstreams.rs`).

use std::sync::Arc;

use resp::gateway::Capabilities;

use crate::new_chunk::{self, Form};
use crate::nodes::{NodeKey, Nodes};
use crate::requests::Requests;
use crate::state::{Effect, Mode};

/// Limits on the commands that one client can contribute to a batch. A longer pipeline gains little
/// from batching, and is sent on the client's dedicated connection.
const BYTES_MAX: usize = 4 << 10;
const COUNT_MAX: usize = 32;
/// Replies above this size noticeably delay the other clients in the batch.
pub(crate) const REPLY_BYTES_MAX: usize = 64 << 10;

/// The properties that all commands on a shared connection must have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    /// The node that the clients' dedicated upstream connections go to.
    pub(crate) node: NodeKey,
    pub(crate) kind: Kind,
    pub(crate) mode: Arc<Mode>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// Reads. They are not batched with writes, because they would have to wait for the writes'
    /// fsync.
    Read,
    /// A write or transaction, and the commands pipelined after it.
    Write,
    /// A single blocking pop, such as `BLPOP`. Pops are not batched with writes, because a pop on
    /// an empty key ends the chunk early, and the commands after it must be resent.
    Pop,
}

impl Kind {
    /// Returns the maximum number of shared connections per [`Key`]. If all are busy, commands wait
    /// for one to become free. That makes batches larger, but can cost a write a second fsync.
    pub(crate) fn upstreams_max(self) -> usize {
        match self {
            Kind::Read => 4,
            Kind::Write | Kind::Pop => 8,
        }
    }
}

/// A client's oldest pending commands, which are eligible for the next batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Offer {
    pub(crate) kind: Kind,
    /// The request type to use if these commands are the first in a chunk.
    pub(crate) form: Form,
    pub(crate) count: usize,
    pub(crate) bytes: usize,
}

impl Offer {
    /// Describes the client's pending commands as a candidate for batching. Returns `None` unless
    /// all of them can be sent on a shared connection to `node`.
    pub(crate) fn of(requests: &Requests, node: NodeKey, nodes: &Nodes) -> Option<Offer> {
        let (first, count) = (requests.get(0)?, requests.count());
        if count > COUNT_MAX {
            return None;
        }
        let bytes = requests.iter().map(new_chunk::further_bytes).sum();
        if bytes > BYTES_MAX {
            return None;
        }
        let has_blocks = || nodes.has_capabilities(node, Capabilities::BLOCKS);
        let can_share = |command| match Effect::of(command) {
            Effect::Multi | Effect::Exec => has_blocks(),
            _ => nodes.is_shareable(command),
        };
        let (kind, form) = if !requests.iter().all(can_share) {
            (nodes.is_pop(first) && has_blocks()).then_some((Kind::Pop, Form::Blocks))?
        } else if Effect::of(first) != Effect::None {
            (Kind::Write, Form::Blocks)
        } else if nodes.is_repeatable(first) {
            (Kind::Read, Form::Command)
        } else {
            (Kind::Write, Form::Command)
        };
        let count_max = match kind {
            Kind::Write => new_chunk::further_count(requests.iter(), nodes.further_bytes_max()),
            Kind::Read => requests.iter().take_while(|it| nodes.is_shareable_read(*it)).count(),
            Kind::Pop => 1,
        };
        (count <= count_max).then_some(Offer { kind, form, count, bytes })
    }
}
