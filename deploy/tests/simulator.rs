//! Runs the real driver against in-memory hosts, in virtual time.
//!
//! [`world`] is an independent model of the machines and their cluster, and checks every request
//! against the guarantees. [`host`] answers the requests, and [`network`] injects the faults.
//! [`operator`] stands for `paxosctl`. [`seeded`] runs random histories, [`mutants`] tests the
//! checks, and the other modules have fixed histories.

mod host;
mod interrupted;
mod members;
mod mutants;
mod network;
mod node;
mod operations;
mod operator;
mod seeded;
mod users;
mod world;
