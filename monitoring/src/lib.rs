//! Monitoring: the metrics of a node, and the health of the cluster.
//!
//! - [`metrics`]: the table of all metrics. [`exposition`]: their values, and the metrics page.
//! - [`scrape`]: reads the pages of all nodes with [`http`]. [`sample`]: the result for one node.
//! - [`health`]: judges the cluster. [`membership`]: compares the members with the inventory.
//! - [`overview`]: the cluster for the page in the browser. [`timeline`], [`graphs`]: the last hour.
//! - [`monitor`]: runs Prometheus and Grafana on the operator's machine.
//! - [`logging`]: the log output of our programs. [`date`]: formats dates.

pub mod date;
pub mod exposition;
pub mod graphs;
pub mod health;
pub mod http;
pub mod logging;
pub mod membership;
pub mod metrics;
pub mod monitor;
pub mod overview;
pub mod sample;
pub mod scrape;
pub mod timeline;

/// What to do about each alert, as Markdown.
pub const RUNBOOK: &str = include_str!("../RUNBOOK.md");
