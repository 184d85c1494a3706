//! Jepsen-style workloads and consistency checkers for the cluster. They detect acknowledged writes
//! that were lost, executed twice or read out of order. The clients use [`redis_client`], which
//! never retries a command with an unknown outcome.
//!
//! * [`load`], [`ledger`], [`history`]: the basic workload and two records of its results. The
//!   ledger tracks the values that each key may hold at the end, and covers the entire workload.
//!   The history holds every operation with its timestamps, and suits short runs.
//! * [`mixed_load`]: clients that use all kinds of commands, including transactions
//!   ([`transactions`]), pipelines and follower reads.
//! * [`encodings`], [`random_commands`]: scripts and commands on all data types. Encodings have
//!   results that the checker can model. Random commands test that all nodes reach the same state.
//! * [`delivery`]: blocking clients and subscribers, with a checker for what they receive.
//! * [`routes`]: direct and gateway connections. Clients behind a gateway must not notice any
//!   single fault.
//! * [`check`], [`verify`]: the linearizability checker, and the final check of all acknowledged
//!   writes. If too few operations succeeded or the search reached its limit, the verdict is
//!   *unknown*, never *holds*.
//! * [`speed`]: load generators that measure throughput and latency without checking results.

pub mod check;
pub mod commands;
pub mod delivery;
mod disconnect;
pub mod encodings;
pub mod history;
pub mod latencies;
pub mod ledger;
pub mod load;
pub mod mixed_load;
pub mod random_commands;
pub mod routes;
pub mod speed;
pub mod stats;
pub mod transactions;
pub mod verify;
