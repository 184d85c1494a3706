//! Test clients and checkers for the cluster. They show whether acknowledged writes were lost,
//! executed twice or read out of order. They use [`redis_client`], which never retries a command
//! with an unknown outcome.
//!
//! * [`load`], [`ledger`], [`history`]: the test workload, and two records of the results. The
//!   ledger holds the values that each key may have at the end, and covers the whole workload. The
//!   history holds every operation with its times, for short runs.
//! * [`mixed_load`]: clients that use all kinds of commands, also transactions ([`transactions`]),
//!   pipelines and reads at followers.
//! * [`encodings`], [`variety`]: commands of all types, and scripts. The first have results that
//!   the checker knows. The second are random, and test that all nodes reach the same state.
//! * [`delivery`]: blocked clients and subscribers, and the check of what they get.
//! * [`routes`]: some of these clients are behind a gateway, and must notice no single fault.
//! * [`check`], [`verify`]: the linearizability check, and the final check of all acknowledged
//!   writes. The verdict is *unknown*, never *holds*, if too few operations succeeded or if the
//!   search reached its limit.
//! * [`speed`]: clients that measure throughput and latency, and check nothing.

pub mod check;
pub mod commands;
pub mod delivery;
pub mod encodings;
pub mod history;
mod impatient;
pub mod latencies;
pub mod ledger;
pub mod load;
pub mod mixed_load;
pub mod routes;
pub mod speed;
pub mod stats;
pub mod transactions;
pub mod variety;
pub mod verify;
