//! Node metrics and cluster health.
//!
//! - [`metrics`]: the table of all metrics. [`exposition`]: their values, and the `/metrics`
//!   output.
//! - [`scrape`]: fetches the status of all nodes with [`http`]. [`sample`]: the result for one
//!   node.
//! - [`health`]: evaluates cluster health.
//! - [`overview`]: the data for the status page. [`timeline`], [`graphs`]: the last hour of
//!   history.
//! - [`monitor`]: generates the configuration of Prometheus, Alertmanager and Grafana.
//! - [`logging`]: log output for our binaries. [`date`]: formats dates.

pub mod date;
pub mod exposition;
pub mod graphs;
pub mod health;
pub mod http;
pub mod last_minute;
pub mod logging;
pub mod metrics;
pub mod monitor;
pub mod overview;
pub mod sample;
pub mod scrape;
pub mod timeline;

/// The runbook, in Markdown: what to do about each alert.
pub const RUNBOOK: &str = include_str!("../RUNBOOK.md");
