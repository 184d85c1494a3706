//! The interface between `paxos-node` and the toolkit: the settings and reports that they exchange.
//! The two sides can be of different releases, so the names of all fields must stay.
//!
//! - [`status`]: the page `/status` of a node. [`users`]: the list of users.
//! - [`admin`]: the requests of the admin socket, and their words.
//! - [`backup`]: the reports about backups and disks. [`backup_job`]: the job that sends backups.
//! - [`crash`]: the report about a request that crashes a node.
//! - [`start_error`]: why a node cannot start. [`node_texts`]: the same for nodes of release 0.3.
//! - [`service`]: the settings and the status of a gateway or monitor.
//! - [`alertmanager`]: where Prometheus sends alerts. [`receivers`]: where Alertmanager sends them.
//! - [`format`](mod@format): formats values for people, and makes the texts of a host safe to show.
//! - [`messages`]: problems and hints, with the commands that they suggest.

pub mod admin;
pub mod alertmanager;
pub mod backup;
pub mod backup_job;
pub mod crash;
pub mod format;
pub mod last_copy;
pub mod messages;
pub mod node_texts;
pub mod receivers;
pub mod service;
pub mod start_error;
pub mod status;
pub mod users;
