//! A small Redis client for `paxosctl` commands and for the test clients.
//!
//! Other client libraries retry a write when its connection closes, so the server may execute the
//! write twice. This client never retries a command with an unknown outcome. It also bounds the
//! time and memory spent on each reply, because the server may be malicious.
//!
//! * [`resp`] encodes commands and parses replies, without I/O.
//! * [`Connection`] is a connection to a single server.
//! * [`Target`] describes how to reach a cluster. [`Client`] switches between that cluster's nodes.

mod client;
mod connection;
pub mod resp;
mod stream;

pub use client::{
    Client, CommandResult, REDIRECTS_MAX, Target, error_code_of, find_redirect, is_transient,
    result_of, should_switch_node,
};
pub use connection::{Command, Connection, ConnectionError, command};
pub use stream::Tls;
