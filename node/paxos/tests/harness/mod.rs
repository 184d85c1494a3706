//! The protocol's test harness. The golden scripts, the seeded simulator and the mutation tests all
//! share the same [`Cluster`] of real `Replica`s and the same [`Checker`].

#![allow(dead_code, unused_imports, reason = "each test target uses only part of the harness")]
#![allow(unreachable_pub, reason = "this module is part of a test target, not a library")]

pub mod chance;
pub mod checker;
pub mod clock;
pub mod cluster;
pub mod coverage;
pub mod describe;
pub mod disk;
pub mod harness_bug;
pub mod rare;
pub mod schedules;
pub mod script;
pub mod seeds;
pub mod simulation;
pub mod store;
