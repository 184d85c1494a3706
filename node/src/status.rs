//! Observability: HTTP endpoints, metrics and log files.

pub(crate) mod backup_files;
pub mod http;
pub mod logging;
pub mod metrics;
pub mod presence;
