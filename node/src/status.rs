//! What the node tells operators about itself: status pages, metrics and traces.

pub(crate) mod backup_files;
pub mod http;
pub mod metrics;
pub mod trace;
