//! The cluster that a command operates on: finding it, selecting its hosts, and connecting to them.

pub mod auth;
pub mod ca_file;
mod connection;
pub mod created;
pub mod discovery;
mod inventory;
mod selection;

pub use connection::{
    connect, connect_all, connect_and_identify, connect_selected, connect_to_change,
    fail_if_skipped, max_parallel, skipped_json,
};
pub use inventory::{
    is_run_dir, load_inventory, load_inventory_quietly, load_inventory_with, parse_ssh_address,
    show_insecure,
};
pub use selection::{ensure_no_selection, select, select_all, select_by_kind, select_or_nodes};

use crate::error::{Result, internal};

/// Generates `bytes` random bytes and returns them as a hex string, for use as an identifier or
/// secret.
pub fn random_hex(bytes: usize) -> Result<String> {
    deploy::digest::random(bytes).map_err(internal("read random bytes from the system"))
}
