//! The files that are deployed to the hosts: binaries, settings, certificates and backups. This
//! module reads or generates them on the operator's machine and never contacts a host.

pub mod backup_file;
pub mod backup_job;
pub mod certificates;
pub(crate) mod custom_files;
pub mod embedded;
pub mod environment;
pub mod passwords;
pub mod portable;
pub mod release;
pub mod render;
