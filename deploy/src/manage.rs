//! Operations on an existing cluster that install nothing: requests to the [`admin`] sockets, user
//! management, backups, and disaster recovery. Used by both commands and plan steps.

pub mod admin;
pub mod backup;
pub mod bundle;
pub mod history;
pub mod lost_members;
pub mod surviving_disks;
pub mod users;
