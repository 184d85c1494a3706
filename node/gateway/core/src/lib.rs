//! The gateway's logic, free of I/O, clocks and threads. Both `paxosctl gateway` and the simulator
//! run it.
//!
//! A gateway is a proxy between unmodified Redis clients and the nodes. Each client has its own
//! *upstream connection* to a node ([`resp::gateway`]). If that connection breaks, the client is
//! *rerouted* to another node and notices only a pause:
//!
//! 1. A command that never writes is sent as a *plain* command, without a sequence number. After a
//!    reroute it is simply resent.
//! 2. Any other command starts a *chunk*, which is identified by a session and a sequence number. A
//!    chunk waits for all earlier replies, because a retried read must not observe a later write.
//!    Commands pipelined after it join the chunk. A transaction that has arrived in full also
//!    starts a chunk.
//! 3. After a reroute, the gateway *settles* the chunk: it determines through the log whether the
//!    chunk was executed. If so, it receives the replies. Otherwise the sequence number is voided,
//!    and the gateway resends the commands under a new one.
//! 4. The client's authentication, settings, open transaction and subscriptions are restored on the
//!    new connection.
//! 5. The gateway closes the client if it cannot determine the outcome of a chunk, or if a
//!    subscriber would miss messages.
//! 6. If a client disconnects while its chunk is blocked (as in `BLPOP`) or postponed (a long write
//!    awaiting a dry run), the gateway settles the chunk immediately. If a blocking pop has taken an
//!    element for it, the element is put back.
//! 7. A write that has waited in an outage never starts. Its client is closed instead.
//!
//! `client.rs` implements these rules, and `nodes.rs` decides which node to use. A read takes one
//! round trip, because the gateway asks the followers itself (`rounds.rs`). Under load, short
//! commands from many clients are batched together (`shared_upstreams.rs`), and many subscribers
//! share one copy of a message (`multicasts.rs`). Commands such as `CLIENT LIST` go to all nodes
//! (`broadcast.rs`), and fail if they cannot reach every client (`nodes/census.rs`). [`Gateway`] is
//! the entry point.

#![forbid(unsafe_code)]

mod abandonment;
mod broadcast;
mod client;
mod clients;
mod events;
mod gateway;
mod losses;
mod multicasts;
mod new_chunk;
mod nodes;
mod offers;
mod requests;
mod rounds;
#[cfg(debug_assertions)]
mod rule;
mod search;
mod sent_chunk;
mod sessions;
mod shared_upstreams;
mod sockets;
mod state;
mod upstream;

pub use events::{Condition, Event, Reason};
pub use gateway::{Gateway, Settings, Stats};
pub use multicasts::MULTICASTS_MAX;
pub use nodes::TICK_US;
pub use resp::gateway::{Frame, Introduction, Request};
#[cfg(debug_assertions)]
pub use rule::{Rule, break_rules, broken_rules};
pub use shared_upstreams::SHARED_UPSTREAMS_MAX;
pub use sockets::{Output, Queued, READ_BYTES_MAX, Socket};
