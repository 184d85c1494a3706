//! Tests of every format that a node sends over the network or writes to a disk. For each format,
//! the folder `formats` has a file with sample data. The current code must read each file
//! correctly, and write exactly the same bytes.
//!
//! The bytes of a format version never change, because peers run other releases during an upgrade.
//! To change a format, give it a new version number. node/FORMATS.md says how long the old
//! one stays. Then this command writes a file with an example of the new version:
//! ```text
//! FORMATS=write cargo test -p node --test node formats
//! ```
//! This command writes missing files, and never changes an existing one.

mod backups;
mod disk;
mod gateway;
pub(crate) mod golden;
mod samples;
mod wire;
