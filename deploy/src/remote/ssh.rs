//! Sends requests to hosts over ssh. No other module in this crate contacts a host.
//!
//! A [`Session`] is one connection made by the system's `ssh` (ControlMaster), so ssh-agent, jump
//! hosts, hardware keys and `~/.ssh/config` work as usual. Over this connection, the `openssh`
//! crate starts `paxos-host` (see [`loader`]), which handles the requests defined in
//! [`paxos_host::protocol`].
//!
//! - *Strict host key checking.* ssh verifies the keys of hosts and jump hosts against the
//!   known_hosts file next to the inventory, and against the user's own files (see
//!   [`known_hosts`]).
//! - *Requests are sent over stdin*, so they do not appear in the host's process list. Neither
//!   requests nor responses are logged.

mod channel;
mod configuration;
mod destination;
mod hops;
pub mod known_hosts;
mod loader;
mod login;
mod login_errors;
mod pool;
mod session;
pub mod sudo;
mod text;
mod uploads;

pub use configuration::{direct_address, resolve_alias};
pub use destination::Destination;
pub use hosts::{HostKeys, Ssh};
pub use paxos_host::site::Privileges;
pub(crate) use session::SuspendedSession;
pub use session::{OnProgress, Session};
pub(crate) use text::{excerpt, last_lines};
pub use text::{quote, quote_path};
pub use uploads::observe_logins;

/// Closes the shared sessions and the logins to jump hosts. Call this before the process exits.
pub fn close_all() {
    session::SHARED.clear();
    hops::close_all();
}
