//! Monitoring: metrics and status pages of a node, and the health of the cluster.
//!
//! - [`metrics`]: the table of all metrics. [`exposition`]: their values, and the metrics page.
//! - [`status`]: the `/status` page of a node. [`backup`]: the reports about backups and disks.
//! - [`backup_job`]: the settings and the report of the job that sends backups from a host.
//! - [`crash`]: the report about a request that crashes a node. [`users`]: the list of users.
//! - [`scrape`]: reads the pages of all nodes with [`http`]. [`sample`]: the result for one node.
//! - [`health`]: judges the cluster. [`membership`]: compares the members with the inventory.
//! - [`overview`]: the cluster for the page in the browser. [`timeline`], [`graphs`]: the last hour.
//! - [`monitor`]: runs Prometheus and Grafana on the operator's machine.
//! - [`alertmanager`]: where Prometheus sends alerts. [`receivers`]: where Alertmanager sends them.
//! - [`trace`]: the trace output of our programs. [`date`], [`format`](mod@format): format values.

pub mod alertmanager;
pub mod backup;
pub mod backup_job;
pub mod companion;
pub mod crash;
pub mod date;
pub mod exposition;
pub mod format;
pub mod graphs;
pub mod health;
pub mod http;
pub mod membership;
pub mod metrics;
pub mod monitor;
pub mod overview;
pub mod receivers;
pub mod sample;
pub mod scrape;
pub mod status;
pub mod timeline;
pub mod trace;
pub mod users;

/// What to do about each alert, as Markdown.
pub const RUNBOOK: &str = include_str!("../RUNBOOK.md");
