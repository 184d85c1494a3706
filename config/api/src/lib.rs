//! The interface between `paxos-node` and the operator tools: the settings and reports they
//! exchange. The two sides may be from different releases, so serialized field names must never
//! change.
//!
//! - [`status`]: a node's `/status` endpoint. [`users`]: the user list.
//! - [`admin`]: admin socket requests and their encoding.
//! - [`backup`]: reports about backups and disks. [`backup_job`]: the scheduled backup job.
//! - [`history`]: the files that a host keeps of the past, and the replay that reads them.
//! - [`crash`]: the report about a request that crashes a node.
//! - [`start_error`]: why a node cannot start. [`process`]: the environment that it starts in.
//! - [`service`]: the settings and status of a gateway or monitor.
//! - [`shutdown`]: how long a gateway keeps serving when its machine shuts down.
//! - [`alertmanager`]: where Prometheus sends alerts. [`receivers`]: where Alertmanager sends them.
//! - [`silence`]: alerts that are not sent. [`custom_files`]: the operator's additions to a monitor.
//! - [`format`](mod@format): formats values for display, and sanitizes strings from hosts.
//! - [`messages`]: problems and hints, with the commands they suggest.

pub mod admin;
pub mod alertmanager;
pub mod backup;
pub mod backup_job;
pub mod crash;
pub mod custom_files;
pub mod format;
pub mod history;
pub mod last_copy;
pub mod messages;
pub mod process;
pub mod receivers;
pub mod service;
pub mod shutdown;
pub mod silence;
pub mod start_error;
pub mod status;
pub mod undo;
pub mod users;
