//! The clients of `xtask` that measure speed. Those for the Redis protocol are in [`proof::speed`],
//! because `paxosctl bench` needs them too.
//!
//! [`etcd`] uses etcd's gRPC protocol, which is faster than its JSON gateway. [`greedy`] measures how much
//! one client can slow down the others. [`queues`] measures blocked clients and subscribers. [`relay`] adds
//! distance between nodes. [`commands`] measures single commands on large collections. [`jobs`] sends
//! the commands of job queues.

pub mod commands;
pub mod etcd;
pub mod floor;
pub mod greedy;
pub mod groups;
pub mod jobs;
pub mod queues;
pub mod relay;
