//! Work on an existing cluster that installs nothing: requests to the [`admin`] sockets, users,
//! backups, and the rescue of data. Commands and steps both call it.

pub mod admin;
pub mod backup;
pub mod bundle;
pub mod lost_members;
pub mod survivors;
pub mod users;
