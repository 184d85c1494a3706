//! Benchmark clients and emulators for `xtask` and the end-to-end tests.
//!
//! [`cases`] is the table of loads that `cargo xtask bench` measures, and [`generator`] sends them.
//! [`cloud`] emulates network disks and zones. [`greedy`] has clients that try to starve the
//! others, and [`subscribers`] has subscribers that never read. [`relay`] adds network latency
//! between nodes, without root.

mod bullmq;
pub mod cases;
mod client;
pub mod cloud;
pub mod floor;
pub mod generator;
pub mod greedy;
pub mod groups;
pub mod relay;
pub mod subscribers;
mod template;
