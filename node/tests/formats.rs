//! Tests every format that a node sends over the network or writes to disk. The `formats` directory
//! holds a sample file for each format. The current code must read each file correctly and write
//! exactly the same bytes.
//!
//! The bytes of a format version never change, because peers run other releases during an upgrade.
//! To change a format, give it a new version number (node/FORMATS.md explains how long to support
//! the old one). Then create a sample of the new version:
//! ```text
//! FORMATS=write cargo test -p node --test node formats
//! ```
//! This command only creates missing files. It never changes an existing one.

mod backups;
mod data_dirs;
mod disk;
mod gateway;
pub(crate) mod golden;
mod samples;
mod wire;
