//! The logic of a gateway, without I/O, clocks and threads. `paxosctl gateway` and the simulator both run it.
//!
//! A gateway stands between unchanged Redis clients and the nodes. Each client has its own *link* to a node
//! ([`resp::gateway`]). If the link breaks, the client *moves* to another node, and sees only a pause:
//!
//! 1. A command that never writes is sent *plainly*, without a number. After a move, it is sent
//!    again.
//! 2. Any other command begins a *chunk*, which has a session and a number. A chunk waits for all earlier
//!    replies, because a repeated read must not see a later write. The commands behind it join the chunk.
//!    A transaction that has arrived as a whole begins a chunk too.
//! 3. After a move, the gateway *settles* the chunk: it asks through the log whether the chunk was
//!    executed. If so, it gets the replies. Otherwise the number becomes void, and the gateway
//!    sends the commands again with a new number.
//! 4. The new link gets the login, the settings, the open transaction and the subscriptions of the client.
//! 5. The gateway closes the client if it cannot learn the outcome of a chunk, or if a subscriber
//!    would miss messages.
//! 6. If a client gives up while its chunk is blocked or postponed, the gateway settles the chunk at once.
//!
//! `client.rs` has these rules, and `nodes.rs` decides which node to use. Under load, short commands of many
//! clients travel together (`shared_links.rs`). [`Gateway`] is the interface.

#![forbid(unsafe_code)]

mod client;
mod clients;
mod events;
mod gateway;
mod link;
mod losses;
mod new_chunk;
mod nodes;
mod offers;
mod patience;
mod requests;
#[cfg(debug_assertions)]
mod rule;
mod search;
mod sent_chunk;
mod sessions;
mod shared_links;
mod sockets;
mod state;

pub use events::{Condition, Event, Reason};
pub use gateway::{Gateway, Settings, Stats};
pub use nodes::TICK_US;
#[cfg(debug_assertions)]
pub use rule::{Rule, break_rules, broken_rules};
pub use shared_links::SHARED_LINKS_MAX;
pub use sockets::{Output, Socket};
