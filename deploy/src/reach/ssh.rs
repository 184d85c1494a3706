//! Sends requests to hosts. No other module of this crate reaches a host.
//!
//! A [`Session`] is one connection of the system's own `ssh` (ControlMaster). So agents, jump hosts,
//! hardware keys and `~/.ssh/config` work as usual. On this connection, the crate `openssh` starts the
//! program `paxos-host` ([`loader`]), which answers the requests of [`paxos_host::protocol`].
//!
//! - *Strict host keys.* ssh compares the keys of hosts and jump hosts with the known_hosts file
//!   beside the inventory, and with the user's own files (see [`known_hosts`]).
//! - *Requests are sent through stdin*, so process lists on the host do not show them. Neither
//!   requests nor answers are written to the log.

mod channel;
mod configuration;
mod destination;
pub mod known_hosts;
mod loader;
mod login;
mod login_errors;
mod session;
pub mod sudo;
mod text;

pub(crate) use configuration::direct_address;
pub use destination::Destination;
pub use hosts::{HostKeys, Ssh};
pub use paxos_host::site::Rights;
pub(crate) use session::Absence;
pub use session::{OnProgress, Session};
pub(crate) use text::{excerpt, last_lines};
pub use text::{quote, quote_path};
