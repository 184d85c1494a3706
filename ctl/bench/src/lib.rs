//! Benchmark clients for `xtask`. The general Redis protocol load generator is in [`workload::speed`],
//! because `paxosctl bench` uses it too.
//!
//! [`etcd`] uses etcd's gRPC protocol, which is faster than its JSON gateway. [`greedy`] measures
//! how much one client can slow down the others. [`queues`] measures blocked clients and
//! subscribers. [`relay`] adds network latency between nodes. [`commands`] measures individual
//! commands on large collections. [`jobs`] replays the commands of job queue libraries.

pub mod commands;
pub mod etcd;
pub mod floor;
pub mod greedy;
pub mod groups;
pub mod jobs;
pub mod queues;
pub mod relay;
