//! Benchmark clients and emulators for `xtask`.
//!
//! [`cases`] is the table of loads that `cargo xtask bench` measures, and [`generator`] sends them.
//! [`cloud`] emulates network disks and zones. [`greedy`] measures how much one client can slow
//! down the others. [`relay`] adds network latency between nodes, without root.

mod bullmq;
pub mod cases;
mod client;
pub mod cloud;
pub mod floor;
pub mod generator;
pub mod greedy;
pub mod groups;
pub mod relay;
mod template;
