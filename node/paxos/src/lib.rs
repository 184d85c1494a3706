//! Multi-Paxos as a pure library: no I/O, no clock, no threads, and a seed for random numbers.
//!
//! # The problem
//! Several machines keep one log of commands. Machines crash and restart. Messages get lost,
//! duplicated, delayed and reordered, but no node sends false messages. Every slot of the log may
//! get only one value, and no command is lost after its client has received the answer.
//!
//! # The idea
//! One instance of Paxos decides each slot (Lamport, *Paxos Made Simple*, 2001):
//! - A value is **chosen** in a slot when a quorum of acceptors has **accepted** it under one
//!   **ballot**.
//! - Phase 1: before a node proposes under a ballot, a quorum **promises** to ignore lower ballots.
//!   Each acceptor also reports what it has accepted so far.
//! - Phase 2: for each slot, the new leader takes the reported value that has the highest ballot,
//!   and proposes this value again under its own ballot (rule P2c).
//!
//! Any two quorums share at least one acceptor. So if a value may have been chosen, the new leader
//! finds it in the reports and proposes it again. This argument holds on three conditions, and the
//! rest of the code ensures them:
//! - *One value per (slot, ballot)*: a ballot is never used twice, not even after a restart.
//! - *Promises are kept*: a node sends a promise or an acceptance only when it is on disk (see
//!   [`Output`]). It never reports a trimmed slot as empty.
//! - *Each voter counts once*: repeated answers do not count. Neither do answers of nodes that are
//!   not voters of the configuration in effect.
//!
//! # Many slots
//! Phase 1 runs once for all slots from the first unchosen one on. Then the leader puts each batch
//! of commands into the next slot, without waiting until earlier slots are chosen (*Paxos Made
//! Simple*, §3; *Paxos Made Moderately Complex*, van Renesse & Altinbuken, 2015).
//!
//! Every node gets the whole log, as in the lecture *Implementing Replicated Logs with Paxos*
//! (Ousterhout & Ongaro, 2013). The leader tells the followers which slots are chosen, and sends
//! [`Message::Chosen`] to a follower that lacks entries. `node/paxos/README.md` maps each term of
//! the lecture to this code.
//!
//! # Modules
//! - `acceptor`: promised ballot and accepted entries.
//! - `proposer`: phase 1 and phase 2.
//! - `learner`: chosen entries, in slot order.
//! - `election`: decides when this node tries to become leader.
//! - `lease`, `read_index`: two ways to prove before a read that no other node leads.
//! - `configuration`, `quorum`: the members, and how votes are counted.
//! - `replica`: combines the modules above. Its results leave through [`Output`].
//!
//! # Left out on purpose
//! - Protection against nodes that send false messages. The `node` crate authenticates the nodes.
//! - Fast or flexible quorums. Every quorum is a majority.
//! - Leases on clocks that may drift without limit (DESIGN §3, Leases).
//!
//! # In use
//! ```
//! use paxos::*;
//!
//! // A cluster of one node: an entry is chosen as soon as it is on this node's disk.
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
//!     written += std::mem::take(&mut output).records.len() as u64; // the journal would sync here
//!     replica.durable(now, Position(written), &mut output);
//! }
//! written += std::mem::take(&mut output).records.len() as u64;
//! replica.durable(now, Position(written), &mut output);
//! let id = replica.propose(now, "set x 1".into(), &mut output).expect("it leads");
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
    Addresses, Change, ChangeRefusal, ClusterSettings, Configuration, LeaseTerms, Member, Role,
};
pub use election::Work;
pub use evicted::Evicted;
pub use log_size::entry_bytes;
pub use message::{Accepted, BatchId, Envelope, Heartbeat, Message, Pace, PromisedEntry, Value};
pub use output::{Deposed, JournalRead, Note, Output, Position, ReadId, Record};
pub use replica::{HandoverRefusal, OnDisk, PeerView, Refusal, Replica};
#[cfg(debug_assertions)]
pub use rule::{Rule, break_rules, broken_rules, has_broken_rules};
pub use settings::{ElectionStrategy, Limits, Now, Settings, Timing};
