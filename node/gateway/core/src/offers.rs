//! Which commands of clients may travel together on a shared link (`shared_links.rs`).

use std::sync::Arc;

use resp::gateway::Abilities;

use crate::new_chunk::{self, Form};
use crate::nodes::{NodeKey, Nodes};
use crate::requests::Requests;
use crate::state::{Effect, Mode};

/// The limits of an offer. A longer pipeline is worth a message of its own.
const BYTES_MAX: usize = 4 << 10;
const COUNT_MAX: usize = 32;
/// A longer reply delays the other clients of its batch.
pub(crate) const REPLY_BYTES_MAX: usize = 64 << 10;

/// What must be equal for all commands on a shared link.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    /// The node of the clients' own links.
    pub(crate) node: NodeKey,
    pub(crate) kind: Kind,
    pub(crate) mode: Arc<Mode>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// One read. It does not share a link with writes, because it would wait for their sync.
    Read,
    /// A write or a transaction, with the commands behind it.
    Write,
    /// One blocking pop. It does not share a link with writes, because an empty key ends its chunk.
    Pop,
}

/// The oldest commands of a client, which may join the next batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Offer {
    pub(crate) kind: Kind,
    /// The form of a chunk that begins with these commands.
    pub(crate) form: Form,
    pub(crate) count: usize,
    pub(crate) bytes: usize,
}

impl Offer {
    /// Returns `None` unless all unanswered commands of a client can share a link to this node.
    pub(crate) fn of(requests: &Requests, node: NodeKey, nodes: &Nodes) -> Option<Offer> {
        let (first, count) = (requests.get(0)?, requests.count());
        if count > COUNT_MAX {
            return None;
        }
        let bytes = requests.iter().map(new_chunk::further_bytes).sum();
        if bytes > BYTES_MAX {
            return None;
        }
        let has_blocks = || nodes.has(node, Abilities::BLOCKS);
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
            Kind::Read | Kind::Pop => 1,
        };
        (count <= count_max).then_some(Offer { kind, form, count, bytes })
    }
}
