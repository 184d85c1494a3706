//! Operating system interfaces: clocks, memory, sockets, threads and crash handling.

pub(crate) mod binary;
pub mod clock;
pub(crate) mod crash;
pub(crate) mod descriptors;
pub(crate) mod held_dir;
pub mod memory;
pub(crate) mod sockets;
pub mod threads;
pub mod tick_timer;
pub(crate) mod watchdog;
