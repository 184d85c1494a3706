//! What the node tells operators about itself: status pages, metrics and log files.

pub(crate) mod backup_files;
pub mod http;
pub mod logging;
pub mod metrics;
