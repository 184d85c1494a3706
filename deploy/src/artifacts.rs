//! The files that go to the hosts: programs, settings, certificates and backups. This module reads
//! or generates them on the machine of the operator, and reaches no host.

pub mod backup_file;
pub mod backup_job;
pub mod carried;
pub mod certificates;
pub(crate) mod environment;
pub mod portable;
pub mod release;
pub mod render;
