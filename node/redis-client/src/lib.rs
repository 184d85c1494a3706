//! A small Redis client, for the commands of `paxosctl` and for the test clients.
//!
//! Other client libraries retry a write when its connection closes, so the server may execute the
//! write twice. This client never retries a command with an unknown outcome. It also limits the
//! time and the memory for each reply, because a server may be hostile.
//!
//! * [`resp`] encodes commands and parses replies, without I/O.
//! * [`Connection`] is one connection to one server.
//! * [`Target`] says how to reach a cluster. [`Client`] moves between the nodes of this cluster.

mod client;
mod connection;
pub mod resp;
mod stream;

pub use client::{
    Client, CommandResult, REDIRECTS_MAX, Target, find_redirect, is_cut_off, may_pass, result_of,
    word_of,
};
pub use connection::{Command, Connection, Lost, command};
pub use stream::Tls;
