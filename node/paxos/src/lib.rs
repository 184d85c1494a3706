//! Multi-Paxos as a pure library: no I/O, no clock and no threads. All randomness comes from a
//! seed.
//!
//! # The problem
//! Several machines maintain a replicated log of commands. Machines can crash and restart. Messages
//! can be lost, duplicated, delayed and reordered, but there are no Byzantine faults. At most one
//! value may be chosen for each slot of the log, and a command must never be lost once its client
//! has received the reply.
//!
//! # The idea
//! Each slot is decided by a separate instance of Paxos (Lamport, *Paxos Made Simple*, 2001):
//! - A value is **chosen** in a slot when a quorum of acceptors has **accepted** it under the same
//!   **ballot** (proposal number).
//! - Phase 1: before a node proposes under a ballot, a quorum **promises** to ignore lower ballots.
//!   Each acceptor also reports what it has accepted so far.
//! - Phase 2: for each slot, the new leader takes the reported value with the highest ballot and
//!   re-proposes it under its own ballot (rule P2c).
//!
//! Any two quorums intersect, so if a value may have been chosen, the new leader finds it in the
//! promises and re-proposes it. This argument depends on three conditions, which the rest of the
//! code enforces:
//! - *One value per (slot, ballot)*: a ballot is never reused, not even after a restart.
//! - *Promises are kept*: a node sends a promise or an acceptance only after it is durable (see
//!   [`Output`]). It never reports a trimmed slot as empty.
//! - *Each voter counts once*: duplicate replies are ignored, as are replies from nodes that are
//!   not voters in the current configuration.
//!
//! # Many slots
//! Phase 1 runs once for all slots, starting at the first unchosen one. The leader then proposes
//! each batch of commands in the next slot, without waiting for earlier slots to be chosen (*Paxos
//! Made Simple*, §3; *Paxos Made Moderately Complex*, van Renesse & Altinbuken, 2015).
//!
//! Every node receives the whole log ("full disclosure"), as in the lecture *Implementing
//! Replicated Logs with Paxos* (Ousterhout & Ongaro, 2013). The leader tells the followers which
//! slots are chosen, and sends [`Message::Chosen`] to any follower that is missing entries.
//! `node/paxos/README.md` maps the lecture's terms to this code.
//!
//! # Modules
//! - `acceptor`: promised ballot and accepted entries.
//! - `proposer`: phase 1 and phase 2.
//! - `learner`: chosen entries, in slot order.
//! - `election`: decides when this node tries to become leader.
//! - `lease`, `read_index`: two ways to confirm leadership before serving a linearizable read.
//! - `configuration`, `quorum`: the members, and how votes are counted.
//! - `replica`: combines the modules above. It returns its effects in an [`Output`].
//!
//! # Non-goals
//! - Byzantine fault tolerance. The `node` crate authenticates peers.
//! - Fast or flexible quorums. Every quorum is a majority.
//! - Leases under unbounded clock drift (DESIGN §3, Leases).
//!
//! # Example
//! ```
//! use paxos::*;
//!
//! // A single-node cluster: an entry is chosen as soon as it is on this node's disk.
//! let member = Member { role: Role::Voter, ..Default::default() };
//! let configuration = Configuration { members: [(NodeId(1), member)].into(), ..Default::default() };
//! let mut now = Now::default();
//! let mut output = Output::default();
//! let settings = Settings::new(NodeId(1), 42, 0);
//! let mut replica = Replica::start(settings, configuration, OnDisk::default(), now, &mut output);
//! let mut written = 0;
//! while replica.leading().is_none() {
//!     now.mono_us += 5_000;
//!     replica.tick(now, &mut output);
//!     written += std::mem::take(&mut output).records.len() as u64; // the journal would fsync here
//!     replica.durable(now, Position(written), &mut output);
//! }
//! written += std::mem::take(&mut output).records.len() as u64;
//! replica.durable(now, Position(written), &mut output);
//! let id = replica.propose(now, "set x 1".into(), &mut output).expect("is leader");
//! written += std::mem::take(&mut output.records).len() as u64;
//! assert!(output.applicable.iter().all(|(_, value)| *value == Value::Noop), "not on disk yet");
//! replica.durable(now, Position(written), &mut output);
//! let (_slot, value) = output.applicable.pop().expect("now it is chosen");
//! assert_eq!(value, Value::Batch { id, payload: "set x 1".into() });
//! ```

#![cfg_attr(not(test), warn(clippy::disallowed_types))]
#![forbid(unsafe_code)]

mod acceptor;
mod ballot;
mod configuration;
mod election;
mod evicted;
mod learner;
mod lease;
mod log_size;
mod message;
mod output;
mod proposer;
mod quorum;
mod read_index;
mod replica;
#[cfg(debug_assertions)]
mod rule;
mod settings;

pub use acceptor::Trimmed;
pub use ballot::{Ballot, NodeId, Slot};
pub use configuration::{
    Addresses, Change, ChangeRejection, ClusterSettings, Configuration, LeaseTerms, Member, Role,
};
pub use election::ResourceUsage;
pub use evicted::Evicted;
pub use log_size::entry_bytes;
pub use message::{Accepted, BatchId, Envelope, Heartbeat, Message, Pace, PromisedEntry, Value};
pub use output::{Deposed, JournalRead, Note, Output, Position, ReadId, Record};
pub use replica::{OnDisk, PeerView, Rejection, Replica, TransferRejection};
#[cfg(debug_assertions)]
pub use rule::{Rule, break_rules, broken_rules, has_broken_rules};
pub use settings::{ElectionStrategy, Limits, Now, Settings, Timing};
