//! The I/O layer of the gateway: sockets, clock and HTTP endpoints. [`gateway_core`] makes all
//! decisions about clients.
//!
//! [`start`] runs `event_loop.rs` on a dedicated thread. No public function is generic or `async`,
//! because such a function would be compiled as part of `ctl`, which is built without optimization.

mod connection;
mod endpoints;
mod event_loop;
mod listener;
mod memory;
mod metrics;
mod misconfiguration;
mod new_upstreams;
mod options;
mod os;
mod report;
mod resolver;
mod running;
mod spare_upstreams;
mod turns;

pub use endpoints::Endpoints;
pub use listener::listen_at_path;
pub use metrics::Health;
pub use misconfiguration::Misconfiguration;
pub use options::{Options, Update};
pub use os::listen;
pub use running::{Running, StartError, start, start_at};
