//! Scripted tests in which the test plays the role of the nodes. `node/tests` runs the gateway
//! against real nodes.

mod broadcasts;
mod durations;
mod harness;
mod idle;
mod limits;
mod members;
mod outages;
mod paths;
mod probes;
mod reroutes;
mod sharing;
