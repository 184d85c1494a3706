//! All protocol tests. They form a single binary because they share the harness, which takes longer
//! to compile than the tests themselves.

mod deposed;
mod harness;
mod leadership_transfer;
mod liveness;
mod model;
mod models;
#[cfg(debug_assertions)]
mod mutants;
mod pauses;
mod removed_members;
mod scripts;
mod simulator;
mod slowness;
mod startup;
mod trimming;
