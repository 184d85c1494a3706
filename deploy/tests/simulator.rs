//! Runs the real driver against in-memory hosts, in virtual time.
//!
//! [`world`] is an independent model of the machines and their cluster, and checks every request
//! against the guarantees. [`host`], [`node`] and [`service`] answer the requests, and [`network`]
//! injects the faults. [`operator`] types a [`command`]. [`seeded`] runs random histories,
//! [`mutants`] tests the checks, and the other modules have fixed histories.

mod advice;
mod command;
mod failed_starts;
mod host;
mod interrupted;
mod locks;
mod members;
mod mutants;
mod network;
mod node;
mod operations;
mod operator;
mod releases;
mod seeded;
mod service;
mod services;
mod users;
mod world;
