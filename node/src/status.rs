//! What the node tells operators about itself: status pages, metrics and traces.

pub mod http;
pub mod metrics;
pub mod trace;
