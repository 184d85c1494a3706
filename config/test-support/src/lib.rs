//! Helpers for the tests of all crates. No binary depends on this crate.

pub mod cargo;
pub mod samples;
pub mod wait;
